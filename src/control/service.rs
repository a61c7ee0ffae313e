//! The service layer: the admin API's operations, independent of HTTP and TLS. The HTTP handlers and the simulator both call them.
//!
//! An operation takes a `Caller` with a verified certificate, and either reads the state machine or proposes a
//! command. A successful response reflects committed state, and an unknown outcome is reported as unknown. This module
//! keeps no state that must survive a restart.

pub mod access_denials;
mod approved_members;
mod audit;
mod backup;
pub(crate) mod certificates;
mod certs;
mod cluster;
mod drains;
pub(crate) mod every_node;
pub(crate) mod expiries;
mod history;
mod init;
mod invitations;
mod members;
mod nodes;
mod notify;
mod outside_commits;
mod promotions;
mod read;
mod region_failover;
mod reviews;
mod roster;
mod rules;
mod sessions;
mod statements;
mod submit;

pub use audit::AuditQuery;
pub use history::{OfflineSimulationError, simulate_offline};
pub use read::ReadQuery;
pub(crate) use read::StatusInputs;
pub use sessions::KnownVersions;

use crate::drivers::NotificationSender;
use crate::grace::VacancyTimers;
use crate::history::ReportHistory;
use crate::log::{ReplicatedLog, read_machine};
use crate::peer_directory::PeerDirectory;
use crate::problem::{ApiResult, RequestFailure};
use crate::views::CandidateCache;
use crate::watch::LeaseWatch;
use access_denials::AccessDenialLog;
use cryptorun_core::controller::incident::Tracker;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::config::ClusterId;
use cryptorun_core::model::refusal::Refusal;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::link_stats::INBOUND_PROBE_AGE_MAX;
use cryptorun_core::types::region::{RegionName, resolve};
use cryptorun_core::types::time::{Profile, WallTime};
use cryptorun_platform::clock::{BootTime, Clock};
use cryptorun_platform::metrics::Metrics;
use cryptorun_platform::tls::TlsStore;
use cryptorun_platform::{Platform, lock};
use expiries::Expiries;
use outside_commits::OutsideCommits;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

/// Runs the admin API's operations on one node. Cheap to clone.
#[derive(Clone)]
pub struct Service {
    deps: Arc<ServiceDeps>,
    pub(crate) state: Arc<LocalState>,
}

/// This node's in-memory state, which is lost on restart.
#[derive(Default)]
pub(crate) struct LocalState {
    candidate_cache: CandidateCache,
    /// When the last probe from each other node arrived, by node id.
    last_probes: Mutex<BTreeMap<u64, BootTime>>,
    pub access_denials: AccessDenialLog,
    pub expiries: Expiries,
    pub incident_tracker: Mutex<Tracker>,
    /// Held during a change of the voters.
    pub member_change: tokio::sync::Mutex<()>,
    /// The controller's task advances them, and the notifier also reads them.
    pub vacancy_timers: VacancyTimers,
    pub outside_commits: Mutex<OutsideCommits>,
}

/// The components and settings from which a [`Service`] is built.
pub struct ServiceDeps {
    pub log: Arc<dyn ReplicatedLog>,
    pub platform: Platform,
    pub region: RegionName,
    /// The id in this node's certificate.
    pub name: String,
    /// The timing profile of this node's Raft instance.
    pub profile: Profile,
    pub peer_directory: Arc<dyn PeerDirectory>,
    /// This node's certificate and trusted CAs; `None` without TLS.
    pub tls: Option<Arc<TlsStore>>,
    /// The other nodes' client-facing addresses, by node id.
    pub peers: BTreeMap<u64, PeerAddress>,
    pub leases: LeaseWatch,
    pub history: Arc<ReportHistory>,
    pub metrics: Metrics,
    pub notification_sender: Arc<dyn NotificationSender>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAddress {
    pub region: RegionName,
    /// The admin API's address, as `host:port`.
    pub api: String,
}

impl Service {
    pub fn new(deps: ServiceDeps) -> Self {
        Self { deps: Arc::new(deps), state: Arc::default() }
    }

    pub fn log(&self) -> &dyn ReplicatedLog {
        &*self.deps.log
    }

    pub fn region(&self) -> &RegionName {
        &self.deps.region
    }

    /// Returns the wall time on which the nodes agree. The host's own wall clock is used only to measure clock offsets.
    pub(crate) fn cluster_time(&self) -> WallTime {
        self.log().clock().wall()
    }

    pub(crate) fn deps(&self) -> &ServiceDeps {
        &self.deps
    }

    /// Returns the time on this host's monotonic clock.
    pub(crate) fn boot_time(&self) -> BootTime {
        self.deps.platform.clock.boot()
    }

    /// Returns the cluster's id, or `None` if this node's state machine is not initialized.
    pub(crate) fn cluster_id(&self) -> Option<ClusterId> {
        self.read_machine(|machine, _| machine.cluster().map(|cluster| cluster.id))
    }

    /// Records that a probe from `node` has arrived.
    pub(crate) fn record_probe(&self, node: u64) {
        self.last_probes().insert(node, self.boot_time());
    }

    /// Returns the ids of the nodes that have probed this node recently.
    pub(crate) fn recent_probers(&self) -> Vec<u64> {
        let (now, age_max) = (self.boot_time(), INBOUND_PROBE_AGE_MAX.to_duration());
        let probes = self.last_probes();
        probes.iter().filter(|(_, at)| now - **at <= age_max).map(|(node, _)| *node).collect()
    }

    pub(crate) fn last_probes(&self) -> MutexGuard<'_, BTreeMap<u64, BootTime>> {
        lock(&self.state.last_probes)
    }

    /// Calls `with` on the local state machine and its applied index.
    pub(crate) fn read_machine<R>(&self, with: impl FnOnce(&Machine, u64) -> R) -> R {
        read_machine(&*self.deps.log, with)
    }

    /// Returns the address of a node's admin API, from `node.yaml` or else the cluster configuration.
    pub(crate) fn api_address_of(&self, node: u64) -> Option<String> {
        self.deps.peers.get(&node).map(|peer| peer.api.clone()).or_else(|| {
            self.read_machine(|machine, _| {
                let config = &machine.cluster()?.config;
                config.regions.values().find(|r| r.node == node).map(|r| r.api.clone())
            })
        })
    }

    /// Returns the error that redirects a client to the leader `node`.
    pub(crate) fn redirect_to_leader(&self, node: u64) -> RequestFailure {
        RequestFailure::NotLeader { node, api: self.api_address_of(node) }
    }

    /// Fails unless this node is the leader, for operations that must be authorized against the latest state.
    pub(crate) fn require_leader(&self) -> ApiResult<()> {
        let leadership = *self.deps.log.leadership().borrow();
        match leadership.leader {
            _ if leadership.may_propose => Ok(()),
            Some(leader) if leader != self.deps.log.node() => Err(self.redirect_to_leader(leader)),
            _ => Err(RequestFailure::NoLeader),
        }
    }
}

/// Resolves a region's name or alias. The error lists the known regions.
pub(crate) fn resolve_region(machine: &Machine, typed: &str) -> ApiResult<RegionName> {
    let cluster = machine.cluster().ok_or_else(RequestFailure::no_local_state)?;
    resolve(typed, &cluster.config.region_aliases()).map_err(RequestFailure::bad_request)
}

/// Resolves a scope by tier and group. The error lists the known scopes.
pub(crate) fn resolve_scope(machine: &Machine, tier: Tier, group: &str) -> ApiResult<ScopeId> {
    let id = ScopeId::new(tier, group);
    if let Ok(named) = id.resolve(machine.scopes().keys()) {
        return Ok(named);
    }
    machine.cluster().ok_or_else(RequestFailure::no_local_state)?;
    Err(Refusal::NoScope { scope: id, known: machine.scopes().keys().cloned().collect() }.into())
}
