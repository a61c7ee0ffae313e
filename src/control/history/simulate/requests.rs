//! Finds the promotions that the controller would have requested, under the recorded or an alternative policy.

use cryptorun_core::controller::steps::{SuggestedMove, suggest_move};
use cryptorun_core::machine::Machine;
use cryptorun_core::machine::decide::{MoveRequest, Requester, decide};
use cryptorun_core::machine::diagnose::failover_cause;
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::model::loss::Loss;
use cryptorun_core::model::record::Record;
use cryptorun_core::model::scope::{Mode, Scope, ScopeId};
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::{Afterwards, SimulatedAsk};

/// Collects the promotions that the controller would have requested, from a sequence of state machine states.
pub(super) struct RequestTracker<'w> {
    scope: &'w ScopeId,
    /// An alternative configuration that replaces the recorded one.
    alternative_config: Option<&'w ClusterConfig>,
    /// The scope's assignment version at the time of the last request in `found`, or `None` if that request is no
    /// longer open. A different version means that the scope has moved.
    open_request_version: Option<u64>,
    found: Vec<SimulatedAsk>,
}

impl<'w> RequestTracker<'w> {
    pub fn new(scope: &'w ScopeId, alternative_config: Option<&'w ClusterConfig>) -> Self {
        Self { scope, alternative_config, open_request_version: None, found: Vec::new() }
    }

    pub fn observe(&mut self, at: WallTime, machine: &Machine) {
        match self.alternative_config {
            Some(config) => self.track(at, &with_config(machine, self.scope, config)),
            None => self.track(at, machine),
        }
    }

    pub fn finish(self) -> Vec<SimulatedAsk> {
        self.found
    }

    fn track(&mut self, at: WallTime, machine: &Machine) {
        let Some(scope) = machine.scopes().get(self.scope) else { return };
        if let (Some(version), Some(last)) = (self.open_request_version, self.found.last_mut()) {
            last.until = at;
            let moved = scope.assignment_version != version;
            last.then = match (moved, failover_cause(machine, scope)) {
                (true, _) => Afterwards::Moved,
                (false, None) => Afterwards::CameBack,
                (false, Some(_)) => return,
            };
            self.open_request_version = None;
        }
        if let Some(wanted) = suggest_move(machine, scope) {
            self.open_request_version = Some(scope.assignment_version);
            self.found.push(simulate_request(at, machine, scope, wanted));
        }
    }
}

fn simulate_request(
    at: WallTime,
    machine: &Machine,
    scope: &Scope,
    wanted: SuggestedMove,
) -> SimulatedAsk {
    let SuggestedMove { kind, to, cause } = wanted;
    let ask = MoveRequest {
        kind,
        scope: scope.id.clone(),
        to: to.clone(),
        by: Requester::Controller,
        promotion: None,
    };
    SimulatedAsk {
        at,
        until: at,
        kind,
        to,
        alone: scope.mode == Mode::Auto,
        reason: cause.to_summary_line(),
        loss: decide(machine, &ask).map_or_else(|_| Loss::unknown(), |decision| decision.loss),
        then: Afterwards::Open,
    }
}

/// Returns a copy of the state machine with the limits and the scope's policy taken from `config`.
fn with_config(machine: &Machine, id: &ScopeId, config: &ClusterConfig) -> Machine {
    let mut other = machine.clone_without_history();
    if let Some(cluster) = machine.cluster() {
        let mut cluster = cluster.clone();
        cluster.config.limits = config.limits;
        other.load(Record::Cluster(cluster));
    }
    if let (Some(scope), Some(policy)) = (machine.scopes().get(id), config.scopes.get(id)) {
        let scope = Scope { policy: policy.clone(), mode: policy.mode, ..scope.clone() };
        other.load(Record::Scope(scope));
    }
    other
}
