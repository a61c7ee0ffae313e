//! The inputs and outputs of the functions that assemble a tier for a scope.

use super::sources::ScopeSources;
use crate::ingest::funding::FundingClient;
use crate::ingest::history::TradeHistory;
use crate::replication::follower::BlobCopier;
use crate::replication::peers::Regions;
use crate::scope::refill::Refill;
use crate::scope::tier::TierWriter;
use crate::scope::validation::{CheckResults, PeerRegions, Validator};
use crate::scope::{ScopeContext, ScopeWorker, ScopeWorkerStatus};
use crate::storage::event_log::EventLog;
use crate::storage::fenced_log::fence::Sink;
use crate::supervisor::Job;
use crate::tiers::coverage::{CoveredScope, StoredIds};
use crate::tiers::hot::HotTier;
use crate::tiers::prover::Prover;
use cryptorun_client::session::client::SessionClient;
use cryptorun_client::session::state::SessionState;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::model::slo::Objective;
use cryptorun_core::types::region::RegionName;
use cryptorun_platform::Platform;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// A trade is overdue in a tier after this many of its write intervals, plus [`GRACE_MIN`].
const GRACE_INTERVALS: u32 = 3;
/// The minimum time that a trade may take to reach a tier. It allows for the lease being granted again, and for the
/// network delay between two regions.
const GRACE_MIN: Duration = Duration::from_secs(5);

/// The values of `worker.yaml` that apply to one scope's tier.
pub(crate) struct TierSettings {
    pub region: RegionName,
    pub seal_every: Duration,
    pub commit_every: Duration,
    pub sync_every: Duration,
    pub replaced_file_retention: Duration,
    pub copy_rate: Option<u64>,
    pub csv: bool,
    pub bucket_region: Option<String>,
}

pub(crate) struct TierContext<'a> {
    pub settings: &'a TierSettings,
    pub platform: &'a Platform,
    pub id: &'a ScopeId,
    pub sources: &'a ScopeSources,
    pub sink: &'a Sink,
    pub session: &'a Arc<SessionState>,
    pub client: &'a Arc<SessionClient>,
    pub regions: &'a Arc<Regions>,
    pub log: &'a EventLog,
    pub hot: &'a Arc<HotTier>,
    /// The REST APIs of all enabled venues, also of those that no scope lists.
    pub history: &'a Arc<dyn TradeHistory>,
    pub funding: &'a [Arc<FundingClient>],
    pub status: watch::Sender<ScopeWorkerStatus>,
    pub results: Arc<CheckResults>,
}

pub(crate) struct AssembledScope {
    /// The job that carries out the control plane's instructions (directives) for the scope.
    pub scope_job: Job,
    pub validator: Option<Arc<dyn Validator>>,
    pub coverage: Option<CoveredScope>,
    pub jobs: Vec<(&'static str, Job)>,
}

impl TierContext<'_> {
    /// Creates the prover, which computes how far the scope's data is known to be complete while this worker holds the
    /// lease.
    pub fn prover(&self) -> Prover {
        Prover::new(Arc::clone(self.hot.ledger()), Arc::clone(self.session), self.sink.clone())
    }

    /// Returns the job that carries out the scope's directives with the writer `tier`.
    pub fn scope_job(
        &self,
        tier: impl TierWriter,
        seal_every: Duration,
        blob_copier: Option<Arc<dyn BlobCopier>>,
    ) -> Job {
        let context = ScopeContext {
            platform: self.platform.clone(),
            sink: self.sink.clone(),
            session: Arc::clone(self.session),
            client: Arc::clone(self.client),
            regions: Arc::clone(self.regions),
            status: self.status.clone(),
            seal_every,
            blob_copier,
        };
        Box::new(|stop| ScopeWorker::new(context, tier).run(stop))
    }

    pub fn peer_replicas(&self) -> PeerRegions {
        let (regions, session) = (Arc::clone(self.regions), Arc::clone(self.session));
        let region = self.settings.region.clone();
        PeerRegions { scope: self.id.clone(), region, regions, session }
    }

    /// Describes the scope to the coverage tracker. `interval` is the time between the tier's writes, and `lag` is the
    /// service level objective for the tier's lag.
    pub fn covered_scope(
        &self,
        store: Arc<dyn StoredIds>,
        refills: mpsc::Sender<Refill>,
        interval: Duration,
        lag: Objective,
    ) -> CoveredScope {
        // The time that a trade may take to reach the tier is capped at the tier's lag target.
        let target = Duration::from_millis(lag.thresholds().target).max(interval + GRACE_MIN);
        let grace = (interval * GRACE_INTERVALS + GRACE_MIN).min(target);
        let (sources, sink, results) =
            (self.sources.clone(), self.sink.clone(), self.results.clone());
        CoveredScope { sources, store, sink, refills, grace, results }
    }
}
