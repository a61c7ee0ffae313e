//! Tracks which rows belong to which import, and which candles must be rebuilt.
//!
//! This state is stored as id sets in the `ids` table, under names that no history table can have. It is therefore
//! rolled back, compacted and copied together with the versions that changed it.

use super::{REMOVED_IDS_PREFIX, VersionEntry, VersionStore, add_ids, ids::ranges};
use crate::ingest::ids::IdSet;
use crate::ingest::ids::MinuteSet;
use crate::ingest::model::IdRange;
use crate::ingest::range_set::RangeSet;
use crate::ingest::range_set::Unit;
use crate::storage::fenced_log::store::StoreError;
use crate::tiers::cold::TRADES;
use cryptorun_archive::delta::version::Version;
use rusqlite::Transaction;
use std::collections::BTreeMap;

/// Name of the set of trade ids that each import owns, keyed by `"IMPORT_ID SOURCE"`.
const OWNED_IDS: &str = "import.ids";
/// Name of the set of versions of `trades` that each import wrote, keyed by import id.
pub(super) const IMPORT_VERSIONS: &str = "import.versions";
/// Name of the set of minutes whose candles must be rebuilt, keyed by source.
pub const STALE_MINUTES: &str = "import.stale";
/// Name of the set that contains every minute with imported trades, and possibly other minutes, keyed by source.
pub const IMPORTED_MINUTES: &str = "import.minutes";

pub type MinutesBySource = BTreeMap<String, MinuteSet>;
pub type IdsBySource = BTreeMap<String, IdSet>;

/// Changes the unit of each set. A version stores trade ids and minutes in the same field.
pub fn cast_sets<T: Unit, U: Unit>(
    sets: BTreeMap<String, RangeSet<T>>,
) -> BTreeMap<String, RangeSet<U>> {
    sets.into_iter().map(|(source, set)| (source, set.cast())).collect()
}

/// The trade ids that each import owns. An import owns the ids of the rows that it added.
#[derive(Clone, Default)]
pub struct ImportOwnership(IdsBySource);

impl ImportOwnership {
    /// Returns the ids that one import owns, or that all imports own if `import` is `None`.
    pub fn ids_owned_by(&self, import: Option<&str>) -> IdsBySource {
        let mut all = IdsBySource::new();
        for (_, source, ids) in self.entries().filter(|(id, ..)| import.is_none_or(|it| it == *id))
        {
            all.entry(source.to_owned()).or_default().insert_all(ids);
        }
        all
    }

    pub fn owns_any(&self, import: &str) -> bool {
        self.entries().any(|(id, ..)| id == import)
    }

    /// Returns the subset of `ids` that imports own, keyed by `"IMPORT_ID SOURCE"`.
    pub fn owned_among(&self, ids: &IdsBySource) -> IdsBySource {
        let shared = |(import, source, owned): (&str, &str, &IdSet)| {
            let shared = owned.within(ids.get(source)?);
            (!shared.is_empty()).then(|| (format!("{import} {source}"), shared))
        };
        self.entries().filter_map(shared).collect()
    }

    /// Returns the imports that own any of `ids`.
    pub fn owners(&self, ids: &IdsBySource) -> Vec<String> {
        self.owned_among(ids)
            .keys()
            .filter_map(|key| Some(key.split_once(' ')?.0.to_owned()))
            .collect()
    }

    fn entries(&self) -> impl Iterator<Item = (&str, &str, &IdSet)> {
        let owned = self.0.iter().filter(|(_, ids)| !ids.is_empty());
        owned.filter_map(|(key, ids)| {
            key.split_once(' ').map(|(import, source)| (import, source, ids))
        })
    }
}

pub(super) fn put(
    tx: &Transaction<'_>,
    prefix: &str,
    seq: u64,
    entry: &VersionEntry,
) -> rusqlite::Result<()> {
    let Version { note, disowned, .. } = &entry.version;
    for (name, released) in [(OWNED_IDS, disowned), (STALE_MINUTES, note.rebuilt())] {
        for (key, ids) in released {
            add_ids(tx, prefix, seq, (name, &format!("{REMOVED_IDS_PREFIX}{key}")), ranges(ids))?;
        }
    }
    for (source, minutes) in note.stale() {
        add_ids(tx, prefix, seq, (STALE_MINUTES, source), ranges(minutes))?;
        add_ids(tx, prefix, seq, (IMPORTED_MINUTES, source), ranges(minutes))?;
    }
    let Some(import) = note.import().filter(|_| entry.table == TRADES) else { return Ok(()) };
    for (source, ids) in &entry.version.ids {
        add_ids(tx, prefix, seq, (OWNED_IDS, &format!("{} {source}", import.id)), ranges(ids))?;
    }
    let number = IdRange { first: entry.version.number.into(), last: entry.version.number.into() };
    add_ids(tx, prefix, seq, (IMPORT_VERSIONS, &import.id), [number].into_iter())
}

impl VersionStore {
    pub fn ownership(&self) -> Result<ImportOwnership, StoreError> {
        self.sets(OWNED_IDS).map(ImportOwnership)
    }

    /// Returns the minutes whose candles needed a rebuild before the `latest` versions were written.
    pub(super) fn stale_minutes_before(
        &self,
        latest: &[VersionEntry],
    ) -> Result<MinutesBySource, StoreError> {
        let mut stale = self.sets(STALE_MINUTES)?;
        for (source, rebuilt) in latest.iter().flat_map(|it| it.version.note.rebuilt()) {
            let minutes = stale.entry(source.clone()).or_default();
            ranges(rebuilt).for_each(|range| minutes.insert_range(range));
        }
        Ok(stale)
    }

    /// Returns the versions that added or removed an import's trades.
    pub fn versions_of_import(&self, id: &str) -> Result<Vec<VersionEntry>, StoreError> {
        self.versions_by_number(&self.sets(IMPORT_VERSIONS)?.remove(id).unwrap_or_default())
    }

    pub(super) fn versions_by_number(
        &self,
        numbers: &RangeSet<u64>,
    ) -> Result<Vec<VersionEntry>, StoreError> {
        let mut entries = Vec::new();
        for range in numbers.ranges() {
            entries.extend(self.versions(TRADES, range.first, u64::MAX, range.count() as usize)?);
        }
        Ok(entries)
    }
}
