//! Queries about application scopes: service grants, and the state of jobs.

use crate::machine::Machine;
use crate::model::application::{JobState, ServiceGrants};
use crate::model::refusal::Refusal;
use crate::model::report::ScopeReport;
use crate::model::roster::Roster;
use crate::model::scope::{KeptUntil, Scope, ScopeId};
use crate::model::users::OperatorId;
use crate::types::region::RegionName;
use crate::types::time::LogTime;

impl Machine {
    /// Checks that a service may hold an application scope in a region.
    ///
    /// # Errors
    /// The scope is unknown or not granted to the service, or the region is not a member.
    pub fn may_hold(
        &self,
        service: &str,
        id: &ScopeId,
        region: &RegionName,
    ) -> Result<(), Refusal> {
        let config = &self.cluster().ok_or(Refusal::NotFounded)?.config;
        let Some(policy) = config.scopes.get(id) else {
            let known = config.scopes.keys().filter(|it| it.is_application()).cloned().collect();
            return Err(Refusal::NoScope { scope: id.clone(), known });
        };
        if !self.is_granted(service, id) {
            return Err(Refusal::NotGranted { service: service.to_owned(), scope: id.clone() });
        }
        if !policy.members.contains(region) {
            let (region, scope, members) = (region.clone(), id.clone(), policy.members.clone());
            return Err(Refusal::NotAMember { region, scope, members });
        }
        Ok(())
    }

    /// Returns whether a job holds a scope or was the last to hold it.
    pub fn is_job(&self, scope: &Scope) -> bool {
        let holder = scope.lease.as_ref().and_then(|lease| self.sessions().get(&lease.holder));
        let report = holder.and_then(|session| session.report.scopes.get(&scope.id));
        scope.id.is_application()
            && (scope.kept_until == Some(KeptUntil::NextRun)
                || report.is_some_and(|it| it.job.is_some()))
    }

    /// Returns since when a process has been waiting for the lease of a scope whose job is between two runs. Processes
    /// whose job has already been granted the scope in the current period are ignored.
    pub fn awaited_since(&self, scope: &Scope) -> Option<LogTime> {
        let is_waiting = |report: &ScopeReport| report.job != Some(JobState::Granted);
        let sessions = self.live_sessions();
        let waiting = sessions.filter(|it| it.report.scopes.get(&scope.id).is_some_and(is_waiting));
        waiting.map(|session| session.opened_at.max(scope.phase_since)).min()
    }

    /// Returns whether a service is granted any application scope.
    pub fn is_granted_a_scope(&self, service: &str) -> bool {
        let mut scopes = self.cluster().into_iter().flat_map(|it| it.config.services.keys());
        scopes.any(|id| self.is_granted(service, id))
    }

    /// Returns whether the configuration grants a service a scope, and the roster has not withdrawn that.
    fn is_granted(&self, service: &str, id: &ScopeId) -> bool {
        let names = |grants: &ServiceGrants| grants.get(id).is_some_and(|it| it.contains(service));
        let is_withdrawn = |roster: &Roster| {
            roster.listed.as_ref().is_some_and(|it| !names(&it.services))
                || roster.is_suspended(&OperatorId::of_service(service))
        };
        self.cluster().is_some_and(|it| names(&it.config.services))
            && !(self.roster().is_some_and(is_withdrawn))
    }
}
