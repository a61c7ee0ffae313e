//! Audit entries about the data plane: validation results, and destructive requests to workers with their permits.

use super::{ApplyContext, Machine};
use crate::model::checks::Check;
use crate::model::command::{AuditDataAct, CommandResult, Outcome};
use crate::model::data_act::{
    DECIDE_BREAK, DESTRUCTIVE_ACTIONS, DataAct, DataPermit, IMPORT, MARK_LOST, REVERT_IMPORT,
    REVERT_OWN_IMPORT, ROLL_BACK,
};
use crate::model::refusal::{Refusal, invalid};
use crate::model::report::ScopeReport;
use crate::model::roster::Roster;
use crate::model::rules::{RuleDiff, RuleId};
use crate::model::scope::ScopeId;
use crate::types::feature::{
    CHECKS_SINCE, COMPLETE_ROSTER_SINCE, PAST_FAILURES_SINCE, PRICE_BREAKS_SINCE,
};
use crate::types::region::RegionName;

const AUDITABLE_DATA_ACTIONS: [&str; 4] = [IMPORT, REVERT_IMPORT, MARK_LOST, ROLL_BACK];
const TEXT_BYTES_MAX: usize = 2_000;
/// The most changes in one permit. Each is repeated in the statement and in several audit entries.
const PERMIT_DETAILS_MAX: usize = 100;

impl Machine {
    pub(super) fn audit_destructive_request(
        &mut self,
        context: &mut ApplyContext,
        request: &AuditDataAct,
    ) -> CommandResult {
        self.require_own_session(context, &request.session)?;
        let DataAct { scope, action, by, detail } = &request.act;
        self.scope(scope)?;
        let is_own = action == REVERT_OWN_IMPORT && self.has_cluster_version(COMPLETE_ROSTER_SINCE);
        let action = if is_own { REVERT_IMPORT } else { action };
        let is_known = AUDITABLE_DATA_ACTIONS.contains(&action)
            || action == DECIDE_BREAK && self.has_cluster_version(PRICE_BREAKS_SINCE);
        if !is_known || !fits(by) || !fits(detail) {
            let why = format!(
                "must be one of {}, in at most {TEXT_BYTES_MAX} bytes",
                AUDITABLE_DATA_ACTIONS.join(", ")
            );
            return Err(invalid("the act", why));
        }
        let mut detail = format!("by {by}: {detail}");
        if DESTRUCTIVE_ACTIONS.contains(&action) && !is_own && self.guards_history() {
            detail += &format!(" ({})", self.require_data_permit(&request.act)?);
        }
        self.append_audit(context, action, &scope.to_string(), &detail);
        Ok(Outcome::Done)
    }

    pub(super) fn validate_data_permit(&self, permit: &DataPermit) -> Result<(), Refusal> {
        let DataPermit { scope, action, details } = permit;
        self.scope(scope)?;
        let why = if !self.guards_history() {
            "this cluster needs none".to_owned()
        } else if !DESTRUCTIVE_ACTIONS.contains(&action.as_str()) {
            format!("its action must be one of {}", DESTRUCTIVE_ACTIONS.join(", "))
        } else if !(1..=PERMIT_DETAILS_MAX).contains(&details.len())
            || !details.iter().all(|it| fits(it))
        {
            format!(
                "it must name 1 to {PERMIT_DETAILS_MAX} changes, each in at most {TEXT_BYTES_MAX} bytes"
            )
        } else {
            return Ok(());
        };
        Err(invalid("the permit", why))
    }

    fn guards_history(&self) -> bool {
        self.has_cluster_version(COMPLETE_ROSTER_SINCE)
            && self.roster().is_some_and(Roster::binds_each_user)
    }

    /// Returns the rule change that allows an act. A permit is not used up, so that an interrupted act can be repeated.
    fn require_data_permit(&self, act: &DataAct) -> Result<RuleId, Refusal> {
        let permit = self.rules.values().rev().find(|rule| {
            matches!(&rule.change, RuleDiff::Data(it) if it.covers(act))
                && rule.is_valid_permit(self.clock.now)
        });
        permit.map(|it| it.id).ok_or_else(|| Refusal::PermitRequired { permit: act.permit() })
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

fn fits(text: &str) -> bool {
    text.len() <= TEXT_BYTES_MAX && !text.contains(char::is_control)
}
