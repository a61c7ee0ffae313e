//! Gives holders time to find a new leader before it blames them.
//!
//! Each election adds a little to `LogTime`, and so does each commit that stalls. After several in a row, a scope can
//! have been vacant for the whole detection time although its holder never had a chance to return.

use crate::log::{ReplicatedLog, read_machine};
use cryptorun_core::machine::Machine;
use cryptorun_core::machine::diagnose::region_lost;
use cryptorun_core::model::command::Command;
use cryptorun_core::model::scope::{Phase, ScopeId};
use cryptorun_core::types::time::LogTime;

/// The first part of a leadership, as long as a lease lasts.
#[derive(Clone, Copy)]
pub(crate) struct GracePeriod {
    since: LogTime,
}

impl GracePeriod {
    /// Starts the period. Call this when the node has become the leader.
    pub fn begin(log: &dyn ReplicatedLog) -> Self {
        let applied = || read_machine(log, |machine, _| machine.now().log);
        Self { since: log.log_time().unwrap_or_else(applied) }
    }

    /// Returns whether a command of the controller must wait, because it blames a holder that may be about to return.
    pub fn delays(self, machine: &Machine, command: &Command) -> bool {
        let is_new =
            machine.timing().is_some_and(|it| machine.now().log.since(self.since) < it.ttl);
        is_new
            && match command {
                Command::RequestPromotion(request) => may_return(machine, &request.scope),
                Command::OpenIncident(incident) if incident.cause == "holder_lost" => {
                    incident.scopes.iter().any(|scope| may_return(machine, scope))
                }
                _ => false,
            }
    }
}

/// Returns whether a scope is vacant in a region that is not lost. A program that has released its lease has left.
fn may_return(machine: &Machine, scope: &ScopeId) -> bool {
    machine.scopes().get(scope).is_some_and(|scope| {
        scope.phase == Phase::Vacant
            && !(scope.id.is_application() && scope.kept_until.is_some())
            && region_lost(machine, &scope.assigned).is_none()
    })
}
