//! Gives holders time to find a new leader before it blames them.
//!
//! Each election adds a little to `LogTime`, and so does each commit that stalls. After several in a row, a scope can
//! have been vacant for the whole detection time although its holder never had a chance to return.
//!
//! Leaders that change quickly must not postpone a failover forever. Every node therefore measures for how long a
//! vacancy has lasted while the cluster worked, and as a leader does not wait once that reaches the detection time.

use crate::log::{ReplicatedLog, read_machine};
use cryptorun_core::machine::Machine;
use cryptorun_core::machine::diagnose::region_lost;
use cryptorun_core::model::command::Command;
use cryptorun_core::model::diagnosis::IncidentCause;
use cryptorun_core::model::promotion::Kind;
use cryptorun_core::model::scope::{Phase, Scope, ScopeId, Tier};
use cryptorun_core::types::time::{LogTime, Millis};
use cryptorun_platform::lock;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

const OBSERVATION_INTERVAL: Duration = Duration::from_secs(1);

/// For each vacancy, identified by its scope and its start, the time in which its holder could have returned.
#[derive(Default)]
pub(crate) struct VacancyTimers(Mutex<BTreeMap<(ScopeId, LogTime), Millis>>);

impl VacancyTimers {
    /// Advances the timers forever, whether or not this node leads. Elections and stalled commits do not count.
    pub async fn run(&self, log: &dyn ReplicatedLog) {
        let mut before = (0, LogTime::default());
        loop {
            tokio::time::sleep(OBSERVATION_INTERVAL).await;
            let term = log.leadership().borrow().term;
            read_machine(log, |machine, _| {
                let now = machine.now().log;
                let (term_before, time_before) = std::mem::replace(&mut before, (term, now));
                let passed = now.since(time_before);
                let is_steady =
                    term == term_before && machine.timing().is_some_and(|it| passed < it.ttl);
                let counted =
                    if is_steady { passed.min(OBSERVATION_INTERVAL.into()) } else { Millis::ZERO };
                self.advance(machine, counted);
            });
        }
    }

    fn advance(&self, machine: &Machine, passed: Millis) {
        let mut timers = lock(&self.0);
        let vacant = machine.scopes().values().filter(|it| it.phase == Phase::Vacant);
        *timers = vacant
            .map(|scope| (scope.id.clone(), scope.phase_since))
            .map(|key| {
                let total = timers.get(&key).map_or(Millis::ZERO, |it| Millis(it.0 + passed.0));
                (key, total)
            })
            .collect();
    }

    fn elapsed(&self, scope: &Scope) -> Millis {
        lock(&self.0).get(&(scope.id.clone(), scope.phase_since)).copied().unwrap_or_default()
    }
}

/// The first part of a leadership, as long as a lease lasts.
#[derive(Clone, Copy)]
pub(crate) struct GracePeriod<'a> {
    since: LogTime,
    vacancies: &'a VacancyTimers,
}

impl<'a> GracePeriod<'a> {
    /// Starts the period. Call this when the node has become the leader.
    pub fn begin(log: &dyn ReplicatedLog, vacancies: &'a VacancyTimers) -> Self {
        let applied = || read_machine(log, |machine, _| machine.now().log);
        Self { since: log.log_time().unwrap_or_else(applied), vacancies }
    }

    /// Returns whether a command of the controller must wait, because it blames a holder that may be about to return,
    /// or rests on reports of feeds that may be from before the election.
    pub fn delays(self, machine: &Machine, command: &Command) -> bool {
        let is_new =
            machine.timing().is_some_and(|it| machine.now().log.since(self.since) < it.ttl);
        is_new
            && match command {
                Command::RequestPromotion(request) => {
                    request.scope.tier == Tier::Hot && request.kind == Kind::Switchover
                        || self.may_return(machine, &request.scope)
                }
                // Its effects may be due to the nodes, and a page keeps the cause with which it was opened.
                Command::OpenIncident(incident) if incident.cause == IncidentCause::HolderLost => {
                    incident.scopes.iter().any(|scope| self.may_return(machine, scope))
                }
                _ => false,
            }
    }

    /// Returns whether a scope is vacant in a region that is not lost, and its holder has not had its full chance yet. A
    /// program that has released its lease has left.
    fn may_return(self, machine: &Machine, scope: &ScopeId) -> bool {
        machine.scopes().get(scope).is_some_and(|scope| {
            scope.phase == Phase::Vacant
                && !(scope.id.is_application() && scope.kept_until.is_some())
                && region_lost(machine, &scope.assigned).is_none()
                && self.vacancies.elapsed(scope) < machine.detection_time(&scope.id)
        })
    }
}
