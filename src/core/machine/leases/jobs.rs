//! Records the results of scheduled jobs.

use crate::machine::{ApplyContext, Machine};
use crate::model::job::{JobResult, JobRun};
use crate::model::record::RecordKey;
use crate::model::report::ScopeReport;
use crate::model::scope::{Scope, ScopeId};
use crate::types::region::RegionName;

impl Machine {
    /// Returns the last period of a scope's job, unless the scope has since been given to a service.
    pub fn last_job_run(&self, scope: &Scope) -> Option<&JobRun> {
        self.leases.job_runs.get(&scope.id).filter(|_| scope.lease.is_none() || self.is_job(scope))
    }

    /// Records the result that is new in a session's report. Only a change of the exit code is audited.
    pub(super) fn record_job_result(
        &mut self,
        context: &mut ApplyContext,
        (id, region): (&ScopeId, &RegionName),
        before: Option<&ScopeReport>,
        after: &ScopeReport,
    ) {
        if !id.is_application() {
            return;
        }
        let is_new = before.and_then(|it| it.job_result).is_none();
        let Some((result, scope)) =
            after.job_result.filter(|_| is_new).zip(self.leases.scopes.get(id))
        else {
            return;
        };
        let (exit_code, detail) = match result {
            JobResult::Exited(code) => (Some(code), format!("exit code {code} in {region}")),
            JobResult::Skipped => (None, format!("skipped, as reported by {region}")),
        };
        let (last, now) = (self.leases.job_runs.get(id), context.at.wall);
        let has_changed = last.map_or(Some(0), |it| it.exit_code) != exit_code;
        let succeeded_at = (exit_code == Some(0)).then_some(now);
        let run = JobRun {
            scope: id.clone(),
            region: region.clone(),
            started_at: scope.epoch().map(|epoch| epoch.at.wall),
            ended_at: now,
            exit_code,
            succeeded_at: succeeded_at.or(last.and_then(|it| it.succeeded_at)),
        };
        self.leases.job_runs.insert(id.clone(), run);
        context.mark_record_changed(RecordKey::Job(id.clone()));
        if has_changed {
            self.append_audit(context, "job_result", &id.to_string(), &detail);
        }
    }

    /// Drops the results of scopes that have left the configuration.
    pub(in crate::machine) fn forget_job_runs(&mut self, context: &mut ApplyContext) {
        for (id, _) in
            self.leases.job_runs.extract_if(.., |id, _| !self.leases.scopes.contains_key(id))
        {
            context.mark_record_changed(RecordKey::Job(id));
        }
    }
}
