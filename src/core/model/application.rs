//! Application scopes: leases that users' own programs hold.
//!
//! Application scopes use the sessions, directives and promotion steps of the data tiers, with a chain that stays
//! empty. A session belongs to one service and one scope, and its key names both. A region may have any number of
//! standby sessions.
//!
//! Invariant: an application's session has no effect on any other scope, or on the diagnosis of its region's workers.

use crate::model::checks::{Check, CheckResult, bounded};
use crate::model::report::{ScopeReport, WorkerReport};
use crate::model::scope::{KeptUntil, Phase, Scope, ScopeId, Tier};
use crate::model::session::SessionKey;
use crate::types::name::Name;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Shown instead of an application scope's data age and loss.
pub const NOT_TRACKED: &str = "not tracked";
/// The prefix of an application's session key. No worker id contains a colon.
const KEY_PREFIX: &str = "app:";

/// The services that may hold each application scope.
pub type ServiceGrants = BTreeMap<ScopeId, BTreeSet<String>>;

/// The state of a process that runs a program once per period.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum JobState {
    /// No region has been granted the scope in this period.
    Due,
    /// A region has been granted the scope in this period.
    Granted,
}

impl Scope {
    /// Returns whether this is a job's scope between two runs.
    pub fn is_idle(&self) -> bool {
        self.phase == Phase::Vacant && self.kept_until == Some(KeptUntil::NextRun)
    }
}

impl SessionKey {
    /// Returns the key of a service's session for an application scope.
    pub fn of_application(scope: &ScopeId, service: &str, boot: u64) -> Self {
        Self { worker: Name::from(format!("{KEY_PREFIX}{}:{service}", scope.group)), boot }
    }

    /// Returns the scope and the service, unless this is a worker's session.
    pub fn application(&self) -> Option<(ScopeId, &str)> {
        let (group, service) = self.worker.strip_prefix(KEY_PREFIX)?.split_once(':')?;
        Some((ScopeId::new(Tier::App, group), service))
    }

    /// Returns whether this is a worker's session.
    pub fn is_worker(&self) -> bool {
        !self.worker.starts_with(KEY_PREFIX)
    }

    /// Returns whether this session can be a candidate for a scope.
    pub fn may_serve(&self, scope: &ScopeId) -> bool {
        self.application().map_or(!scope.is_application(), |(own, _)| own == *scope)
    }
}

impl WorkerReport {
    /// Returns the report of an application, which has only its own scope.
    pub fn of_application(scope: ScopeId, report: ScopeReport) -> Self {
        Self { scopes: BTreeMap::from([(scope, report)]), ..Self::default() }
    }

    /// Returns whether this report contains no data and covers no scope other than `scope`.
    pub fn is_of_application(&self, scope: &ScopeId) -> bool {
        let Some(own) = self.scopes.get(scope) else { return *self == Self::default() };
        let has_data =
            own.end != Default::default() || !own.forks.is_empty() || own.carried.is_some();
        !has_data && *self == Self::of_application(scope.clone(), own.clone())
    }
}

/// The name under which the API lists a program's failure among the checks.
pub const PROGRAM_CHECK: &str = "program";

impl ScopeReport {
    /// Records that an application's program has failed. If `keeps_failing` is set, the holder counts as degraded, and
    /// the scope can be moved at once.
    pub fn set_program_failure(&mut self, cause: &str, keeps_failing: bool) {
        self.program_failure = Some(bounded(cause));
        if keeps_failing {
            self.set_check(Check::Writable, &CheckResult::Fail(cause.to_owned()));
        }
    }
}
