//! Audit entries about the data plane: validation results, and destructive requests to workers.

use super::{ApplyContext, Machine};
use crate::model::checks::Check;
use crate::model::command::{AuditDataAct, CommandResult, Outcome};
use crate::model::data_act::DataAct;
use crate::model::refusal::invalid;
use crate::model::report::ScopeReport;
use crate::model::scope::ScopeId;
use crate::types::feature::{CHECKS_SINCE, PAST_FAILURES_SINCE, PRICE_BREAKS_SINCE};
use crate::types::region::RegionName;

const AUDITABLE_DATA_ACTIONS: [&str; 4] = ["import", "revert_import", "mark_lost", "roll_back"];
const TEXT_BYTES_MAX: usize = 2_000;

impl Machine {
    pub(super) fn audit_destructive_request(
        &mut self,
        context: &mut ApplyContext,
        request: &AuditDataAct,
    ) -> CommandResult {
        self.require_own_session(context, &request.session)?;
        let DataAct { scope, action, by, detail } = &request.act;
        self.scope(scope)?;
        let fits = |text: &String| text.len() <= TEXT_BYTES_MAX && !text.contains(char::is_control);
        let is_known = AUDITABLE_DATA_ACTIONS.contains(&action.as_str())
            || action == "decide_break" && self.has_cluster_version(PRICE_BREAKS_SINCE);
        if !is_known || !fits(by) || !fits(detail) {
            let why = format!(
                "must be one of {}, in at most {TEXT_BYTES_MAX} bytes",
                AUDITABLE_DATA_ACTIONS.join(", ")
            );
            return Err(invalid("the act", why));
        }
        self.append_audit(context, action, &scope.to_string(), &format!("by {by}: {detail}"));
        Ok(Outcome::Done)
    }

    /// Audits each check that starts or stops failing. A failure that began and ended between two reports gets both
    /// entries at once.
    pub(super) fn audit_checks(
        &mut self,
        context: &mut ApplyContext,
        (scope, region): (&ScopeId, &RegionName),
        before: Option<&ScopeReport>,
        after: &ScopeReport,
    ) {
        let is_unchanged = before.is_some_and(|before| before.checks == after.checks);
        if is_unchanged || !self.has_cluster_version(CHECKS_SINCE) {
            return;
        }
        let has_past_failures = self.has_cluster_version(PAST_FAILURES_SINCE);
        let is_audited = |check: Check| check.is_about_integrity() || check == Check::Writable;
        for (check, result) in after.results().filter(|(check, _)| is_audited(*check)) {
            let failed = before.and_then(|it| it.check(check)).is_some_and(|it| it.is_failure());
            let past = after.past_failure(check).filter(|_| has_past_failures);
            let cause = if result.is_failure() { Some(result.cause()) } else { past };
            let subject = scope.to_string();
            if let Some(cause) = cause.filter(|_| !failed) {
                let detail = format!("{check} in {region}: {cause}");
                self.append_audit(context, "check_failed", &subject, &detail);
            }
            if (failed || past.is_some()) && !result.is_failure() {
                let detail = match result.cause() {
                    "" => format!("{check} in {region} passes"),
                    cause => format!("{check} in {region} is inconclusive: {cause}"),
                };
                self.append_audit(context, "check_cleared", &subject, &detail);
            }
        }
    }
}
