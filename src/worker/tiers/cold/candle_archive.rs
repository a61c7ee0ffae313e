//! Tells the warm tier which of its candles the cold tables have.

use super::versions::SharedVersionStore;
use crate::storage::fenced_log::store::StoreError;
use crate::tiers::cold::{CANDLES, partition_date};
use crate::tiers::warm::retention::CandleArchive;
use async_trait::async_trait;
use cryptorun_client::session::state::SessionState;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::time::WallTime;
use cryptorun_ingest::ids::MinuteSet;
use std::collections::BTreeMap;
use std::sync::Arc;

pub struct ArchivedCandles {
    pub warm: ScopeId,
    pub versions: SharedVersionStore,
    pub session: Arc<SessionState>,
}

#[async_trait]
impl CandleArchive for ArchivedCandles {
    async fn minutes(&self, at: WallTime) -> Result<BTreeMap<String, MinuteSet>, StoreError> {
        let members = |scope: &ScopeId| self.session.directive(scope).map(|it| it.members.clone());
        let cold = members(&ScopeId::new(Tier::Cold, self.warm.group.as_str())).unwrap_or_default();
        // Readers in a region without the cold scope could not get the expired candles.
        if !members(&self.warm).is_some_and(|all| all.iter().all(|it| cold.contains(it))) {
            return Ok(BTreeMap::new());
        }
        let date = partition_date(at);
        let read = self.versions.run_query(move |store| {
            match store.lost_files_of(CANDLES, &date)?.is_empty() {
                true => store.sets(CANDLES),
                false => Ok(BTreeMap::new()),
            }
        });
        read.await
    }
}
