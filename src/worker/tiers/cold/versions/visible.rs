//! The sets of ids and minutes that readers see. They grow with the whole history, so all reads share one copy until the
//! tables change.

use super::{IMPORTED_MINUTES, IdsBySource, MinutesBySource, VersionEntry, VersionStore};
use crate::ingest::range_set::{RangeSet, Unit};
use crate::storage::fenced_log::store::StoreError;
use crate::tiers::cold::{CANDLES, TRADES};
use cryptorun_core::types::token::Token;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The first versions of `trades` and of `candles` that readers do not see, or `None` if they see all.
pub type FirstHidden = Option<[u64; 2]>;

#[derive(Clone)]
pub struct VisibleSets {
    first_hidden: FirstHidden,
    pub ids: Arc<IdsBySource>,
    /// By fencing token.
    pub warm_records: Arc<BTreeMap<String, RangeSet<u64>>>,
    pub imported_minutes: Arc<MinutesBySource>,
    pub stale_minutes: Arc<MinutesBySource>,
}

impl VersionStore {
    pub fn visible_sets(&self, first_hidden: FirstHidden) -> Result<VisibleSets, StoreError> {
        let cached = self.observer().replace_visible_sets(None);
        let cached = cached.filter(|it| it.first_hidden == first_hidden);
        let sets = cached.map_or_else(|| self.read_visible_sets(first_hidden), Ok)?;
        self.observer().replace_visible_sets(Some(sets.clone()));
        Ok(sets)
    }

    fn read_visible_sets(&self, first_hidden: FirstHidden) -> Result<VisibleSets, StoreError> {
        let from = |table, first| self.versions(table, first, u64::MAX, usize::MAX);
        let (trades, candles) = match first_hidden {
            Some([trades, candles]) => (from(TRADES, trades)?, from(CANDLES, candles)?),
            None => Default::default(),
        };
        let mut warm_records = without_those_of(self.sets(CANDLES)?, &candles);
        warm_records.retain(|name, _| name.parse::<Token>().is_ok());
        Ok(VisibleSets {
            first_hidden,
            ids: Arc::new(without_those_of(self.trade_ids()?, &trades)),
            warm_records: Arc::new(warm_records),
            imported_minutes: Arc::new(self.sets(IMPORTED_MINUTES)?),
            stale_minutes: Arc::new(self.stale_minutes_before(&trades)?),
        })
    }
}

/// Removes from each source's set what these versions added to it.
fn without_those_of<T: Unit>(
    mut sets: BTreeMap<String, RangeSet<T>>,
    versions: &[VersionEntry],
) -> BTreeMap<String, RangeSet<T>> {
    for (source, added) in versions.iter().flat_map(VersionEntry::ids) {
        sets.entry(source.clone()).and_modify(|it| *it = it.without(&added.cast()));
    }
    sets
}
