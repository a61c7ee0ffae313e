//! The kinds and states of imports. A fetch from a venue is an import too.

use cryptorun_core::types::time::WallTime;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// More rows are expected.
pub const RUNNING: &str = "running";
/// The import stopped before its end. The rows up to that point are stored.
pub const UNFINISHED: &str = "unfinished";
/// All trades are stored, and their candles are being computed.
pub const BUILDING_CANDLES: &str = "building_candles";
pub const STORED: &str = "stored";
pub const REVERTING: &str = "reverting";
pub const REVERTED: &str = "reverted";

/// The source of an import's rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ImportKind {
    /// Files of trades.
    #[default]
    Trades,
    /// Files of candles.
    Candles,
    /// A venue's history that a user requested.
    Fetch,
    /// A venue's history that the holder fetched for the scope's `lookback`.
    Lookback,
}

impl ImportKind {
    /// Returns whether the scope's holder supplies the rows, so that the import continues after a failover.
    pub fn is_run_by_holder(self) -> bool {
        matches!(self, Self::Fetch | Self::Lookback)
    }
}

impl fmt::Display for ImportKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Trades => "trades",
            Self::Candles => "candles",
            Self::Fetch => "fetch",
            Self::Lookback => "look-back",
        })
    }
}

/// How far an import has come, as a version states it. An import that has ended does not open again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ImportPhase {
    /// A later version will state the end.
    Open,
    Finished,
    /// The import ended before all of its rows were stored.
    Stopped,
}

/// `GET /v1/cold/imports`: an import or a fetch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ImportStatus {
    /// The import's id, such as `I-3f9a1c27e0`.
    pub id: String,
    #[serde(default)]
    pub kind: ImportKind,
    /// The user who ran the import.
    pub by: String,
    /// When the import first wrote to a table.
    pub at: WallTime,
    /// When the import or its revert last wrote to a table.
    #[serde(default)]
    pub updated: Option<WallTime>,
    /// The names of the imported files, or a description of the fetch.
    pub name: String,
    /// The number of rows that the import added, by source.
    pub rows: BTreeMap<String, u64>,
    /// How many of these rows are candles. The others are trades.
    #[serde(default)]
    pub candles: u64,
    /// The number of rows that a revert has removed.
    pub removed: u64,
    /// The import's state: `running`, `unfinished`, `building_candles`, `stored`, `reverting` or `reverted`.
    pub state: String,
    /// The user who reverted the import.
    pub reverted_by: Option<String>,
}
