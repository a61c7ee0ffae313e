//! The reason for a table version, and its form in the log entry.

use crate::break_decisions::BreakDecision;
use crate::fetch::FetchPlan;
use crate::imports::{ImportKind, ImportPhase};
use cryptorun_core::wire::IdSpan;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Ranges of the numbers that identify a table's rows, keyed by source, such as `kraken:BTC/USD`. The numbers are trade
/// ids for trades, seconds for quotes, and minutes for candles. For external candles, the key is a
/// [`crate::delta::external_spans::SpanKey`].
///
/// For candles, the map also has one key per fencing token, with the sequence numbers of the warm log records that the
/// candles came from.
pub type Ids = BTreeMap<String, Vec<IdSpan>>;

static NO_IDS: Ids = Ids::new();

/// The reason for a version. `released` holds the ids that the table may store again. `stale` holds, by source, the
/// minutes since 1970 whose candles must be rebuilt from trades.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredNote", into = "StoredNote")]
pub enum VersionNote {
    /// Adds recorded rows, or compacts files.
    #[default]
    Plain,
    /// Removes files of which no copy is left.
    Loss {
        released: Ids,
    },
    /// Corrects or removes rows of the replaced files.
    Correction {
        released: Ids,
        stale: Ids,
    },
    /// Adds an import's rows, or records its start, its plan or its end.
    Import {
        import: ImportNote,
        stale: Ids,
    },
    /// Removes an import's rows.
    Revert {
        import: ImportNote,
        released: Ids,
        stale: Ids,
    },
    /// States that other versions of the same log record rebuild the candles of these minutes.
    Rebuilt {
        minutes: Ids,
    },
    PriceBreak(BreakNote),
}

/// The part of an import that one version adds or reverts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportNote {
    pub id: String,
    /// The user who imported or reverted.
    pub by: String,
    /// The names of the imported files.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reverts: bool,
    /// The rows that were added or removed, by source.
    pub rows: BTreeMap<String, u64>,
    /// Absent in the notes of releases before 0.4.0, whose imports are all of trades.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<ImportKind>,
    /// Absent if the client does not announce the import's end. In a revert of candles, it marks the last step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<ImportPhase>,
    /// The request of a fetch, which the next holder continues. It replaces the plan of an earlier version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fetch: Option<FetchPlan>,
}

/// A user's decision about a price break.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BreakNote {
    pub id: String,
    pub by: String,
    pub summary: String,
    pub decision: BreakDecision,
}

impl VersionNote {
    /// Returns the import whose rows the version adds or removes.
    pub fn import(&self) -> Option<&ImportNote> {
        match self {
            Self::Import { import, .. } | Self::Revert { import, .. } => Some(import),
            _ => None,
        }
    }

    pub fn released(&self) -> &Ids {
        match self {
            Self::Loss { released }
            | Self::Correction { released, .. }
            | Self::Revert { released, .. } => released,
            _ => &NO_IDS,
        }
    }

    pub fn stale(&self) -> &Ids {
        match self {
            Self::Correction { stale, .. }
            | Self::Import { stale, .. }
            | Self::Revert { stale, .. } => stale,
            _ => &NO_IDS,
        }
    }

    pub fn rebuilt(&self) -> &Ids {
        match self {
            Self::Rebuilt { minutes } => minutes,
            _ => &NO_IDS,
        }
    }

    /// Returns whether the added files hold the rows of the replaced files with some rows corrected or removed.
    pub fn corrects(&self) -> bool {
        matches!(self, Self::Correction { .. } | Self::Revert { .. })
    }

    /// Returns the note of a version that corrects rows if it replaces files, and otherwise adds them.
    pub fn correction_if(replaces_files: bool) -> Self {
        if replaces_files { Self::removal(Ids::new()) } else { Self::Plain }
    }

    /// Returns the note of a version that removes rows on which no candle depends.
    pub fn removal(released: Ids) -> Self {
        Self::Correction { released, stale: Ids::new() }
    }
}

impl From<ImportNote> for VersionNote {
    fn from(import: ImportNote) -> Self {
        Self::Import { import, stale: Ids::new() }
    }
}

/// The optional fields of `commitInfo.cryptorun`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct StoredNote {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    released: Ids,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    corrects: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    import: Option<StoredImport>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    stale: Ids,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    rebuilt: Ids,
}

#[derive(Serialize, Deserialize)]
struct StoredImport {
    #[serde(flatten)]
    import: ImportNote,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    price_break: Option<BreakDecision>,
}

impl From<StoredNote> for VersionNote {
    fn from(StoredNote { released, corrects, import, stale, rebuilt }: StoredNote) -> Self {
        match import {
            Some(StoredImport { import, price_break: Some(decision) }) => {
                Self::PriceBreak(BreakNote {
                    id: import.id,
                    by: import.by,
                    summary: import.name,
                    decision,
                })
            }
            Some(StoredImport { import, .. }) if corrects => {
                Self::Revert { import, released, stale }
            }
            Some(StoredImport { import, .. }) => Self::Import { import, stale },
            None if corrects => Self::Correction { released, stale },
            None if !released.is_empty() => Self::Loss { released },
            None if !rebuilt.is_empty() => Self::Rebuilt { minutes: rebuilt },
            None => Self::Plain,
        }
    }
}

impl From<VersionNote> for StoredNote {
    fn from(note: VersionNote) -> Self {
        let import = match note.clone() {
            VersionNote::PriceBreak(BreakNote { id, by, summary: name, decision }) => {
                let import = ImportNote { id, by, name, ..ImportNote::default() };
                Some(StoredImport { import, price_break: Some(decision) })
            }
            _ => note.import().cloned().map(|import| StoredImport { import, price_break: None }),
        };
        let [released, stale, rebuilt] =
            [note.released(), note.stale(), note.rebuilt()].map(Ids::clone);
        Self { released, corrects: note.corrects(), import, stale, rebuilt }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn notes_of_every_release_keep_all_their_fields() {
        let ids = json!({ "kraken:BTC/USD": [{ "first": 1, "last": 9 }] });
        let import = json!({ "id": "a1", "by": "ana", "rows": { "kraken:BTC/USD": 9 } });
        let decision = json!({ "venue": "kraken", "symbol": "BTC/USD", "time": 60_000, "verdict": "confirmed" });
        let price_break =
            json!({ "id": "a2", "by": "ben", "name": "x", "rows": {}, "price_break": decision });
        for stored in [
            json!({}),
            json!({ "corrects": true }),
            json!({ "released": ids }),
            json!({ "released": ids, "corrects": true, "stale": ids }),
            json!({ "import": import, "stale": ids }),
            json!({ "import": import, "released": ids, "corrects": true, "stale": ids }),
            json!({ "rebuilt": ids }),
            json!({ "import": price_break }),
        ] {
            let note: VersionNote = serde_json::from_value(stored.clone()).unwrap();
            assert_eq!(serde_json::to_value(note).unwrap_or(Value::Null), stored);
        }
    }
}
