//! The parts of a running worker that queries, the API and the metrics read.

use crate::query::budget::ReadBudget;
use crate::query::cache::FileCache;
use crate::query::read_health::ReadHealth;
use crate::query::service_levels::ServiceLevels;
use crate::replication::access::Access;
use crate::replication::outlets::Outlet;
use crate::replication::peers::Regions;
use crate::scope::roster::RosterGuard;
use crate::storage::event_log::EventLog;
use crate::supervisor::Supervisor;
use crate::tiers::coverage::CoverageTracker;
use crate::tiers::handle::{ScopeData, ScopeHandle};
use crate::tiers::hot::HotTier;
use cryptorun_client::session::client::SessionClient;
use cryptorun_client::session::state::SessionState;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Millis;
use cryptorun_platform::Platform;
use cryptorun_platform::metrics::Metrics;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Handles to a running worker's components. Clones share the components.
#[derive(Clone)]
pub struct WorkerState {
    pub region: RegionName,
    /// Its `spawn` is the supervisor.
    pub platform: Platform,
    pub supervisor: Arc<Supervisor>,
    pub session: Arc<SessionState>,
    pub client: Arc<SessionClient>,
    pub roster: Arc<RosterGuard>,
    pub access: Arc<Access>,
    pub outlets: Arc<[Outlet]>,
    pub regions: Arc<Regions>,
    pub log: EventLog,
    pub hot: Arc<HotTier>,
    pub coverage: Arc<CoverageTracker>,
    pub service_levels: Arc<ServiceLevels>,
    pub budget: ReadBudget,
    pub file_cache: Arc<FileCache>,
    pub read_health: Arc<ReadHealth>,
    pub handles: Arc<BTreeMap<ScopeId, ScopeHandle>>,
    pub metrics: Metrics,
    /// The delivery delays above which a link counts as lagging: for active-active and for active-passive links.
    pub lag_thresholds: (Millis, Millis),
}

impl WorkerState {
    /// Flushes pending writes and closes the scopes' logs and the event log.
    pub async fn close(&self) {
        for handle in self.handles.values() {
            if let Err(error) = handle.sink.close().await {
                tracing::warn!(scope = %handle.sink.scope(), %error, "a scope's log did not close cleanly");
            }
        }
        if let Err(error) = self.log.close().await {
            tracing::warn!(%error, "the event log did not close cleanly");
        }
    }

    /// Closes the cold tables' storage, which cancels pending bucket operations.
    pub fn close_tables(&self) {
        for handle in self.handles.values() {
            if let ScopeData::Tables(replica) = &handle.rows {
                replica.cold.folder.close();
            }
        }
    }
}
