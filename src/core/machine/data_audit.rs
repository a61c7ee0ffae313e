//! Audit entries about the data plane: validation results, and destructive requests to workers.

use super::{ApplyContext, Machine};
use crate::model::checks::Check;
use crate::model::command::{AuditDataAct, CommandResult, Outcome};
use crate::model::data_act::DataAct;
use crate::model::refusal::invalid;
use crate::model::report::ScopeReport;
use crate::model::scope::ScopeId;
use crate::types::feature::CHECKS_SINCE;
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
        if !AUDITABLE_DATA_ACTIONS.contains(&action.as_str()) || !fits(by) || !fits(detail) {
            let why = format!(
                "must be one of {}, in at most {TEXT_BYTES_MAX} bytes",
                AUDITABLE_DATA_ACTIONS.join(", ")
            );
            return Err(invalid("the act", why));
        }
        self.append_audit(context, action, &scope.to_string(), &format!("by {by}: {detail}"));
        Ok(Outcome::Done)
    }

    /// Audits each check that starts or stops failing.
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
        let is_audited = |check: Check| check.is_about_integrity() || check == Check::Writable;
        for (check, result) in after.results().filter(|(check, _)| is_audited(*check)) {
            let failed = before.and_then(|it| it.check(check)).is_some_and(|it| it.is_failure());
            let (action, detail) = match (failed, result.is_failure(), result.cause()) {
                (false, true, cause) => ("check_failed", format!("{check} in {region}: {cause}")),
                (true, false, "") => ("check_cleared", format!("{check} in {region} passes")),
                (true, false, cause) => {
                    ("check_cleared", format!("{check} in {region} is inconclusive: {cause}"))
                }
                _ => continue,
            };
            self.append_audit(context, action, &scope.to_string(), &detail);
        }
    }
}
