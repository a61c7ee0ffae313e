//! Audit entries about the data plane: validation results, and destructive requests to workers with their permits.

use crate::machine::{ApplyContext, Machine};
use crate::model::checks::Check;
use crate::model::command::{AuditDataAct, CommandResult, Outcome};
use crate::model::data_act::{
    DECIDE_BREAK, DESTRUCTIVE_ACTIONS, DataAct, DataPermit, IMPORT, MARK_LOST, REVERT_IMPORT,
    REVERT_OWN_IMPORT, ROLL_BACK,
};
use crate::model::refusal::{Operation, Problem, Refusal};
use crate::model::report::ScopeReport;
use crate::model::roster::Roster;
use crate::model::rules::{RuleDiff, RuleId};
use crate::model::scope::ScopeId;
use crate::types::region::RegionName;

const AUDITABLE_DATA_ACTIONS: [&str; 5] =
    [IMPORT, REVERT_IMPORT, MARK_LOST, ROLL_BACK, DECIDE_BREAK];
const TEXT_BYTES_MAX: usize = 2_000;
/// The most changes in one permit. Each is repeated in the statement and in several audit entries.
const PERMIT_DETAILS_MAX: usize = 100;

impl Machine {
    pub(in crate::machine) fn audit_destructive_request(
        &mut self,
        context: &mut ApplyContext,
        request: &AuditDataAct,
    ) -> CommandResult {
        self.require_own_session(context, &request.session)?;
        let DataAct { scope, action, by, detail } = &request.act;
        self.scope(scope)?;
        let is_own = action == REVERT_OWN_IMPORT;
        let action = if is_own { REVERT_IMPORT } else { action };
        Operation::Record.require(
            AUDITABLE_DATA_ACTIONS.contains(&action),
            unknown_action(&AUDITABLE_DATA_ACTIONS),
        )?;
        Operation::Record
            .require(fits(by) && fits(detail), Problem::TooLong { max_bytes: TEXT_BYTES_MAX })?;
        let mut detail = format!("by {by}: {detail}");
        if DESTRUCTIVE_ACTIONS.contains(&action) && !is_own && self.guards_history() {
            detail += &format!(" ({})", self.require_data_permit(&request.act)?);
        }
        self.append_audit(context, action, &scope.to_string(), &detail);
        Ok(Outcome::Done)
    }

    pub(in crate::machine) fn validate_data_permit(
        &self,
        permit: &DataPermit,
    ) -> Result<(), Refusal> {
        let DataPermit { scope, action, details } = permit;
        self.scope(scope)?;
        Operation::Permit.require(self.guards_history(), Problem::NoPermitNeeded)?;
        Operation::Permit.require(
            DESTRUCTIVE_ACTIONS.contains(&action.as_str()),
            unknown_action(&DESTRUCTIVE_ACTIONS),
        )?;
        let is_bounded =
            (1..=PERMIT_DETAILS_MAX).contains(&details.len()) && details.iter().all(|it| fits(it));
        Operation::Permit.require(
            is_bounded,
            Problem::PermitSize { changes: PERMIT_DETAILS_MAX, max_bytes: TEXT_BYTES_MAX },
        )
    }

    fn guards_history(&self) -> bool {
        self.roster().is_some_and(Roster::binds_each_user)
    }

    /// Returns the rule change that allows an act. A permit is not used up, so that an interrupted act can be repeated.
    fn require_data_permit(&self, act: &DataAct) -> Result<RuleId, Refusal> {
        let permit = self.rules.changes.values().rev().find(|rule| {
            matches!(&rule.change, RuleDiff::Data(it) if it.covers(act))
                && rule.is_valid_permit(self.clock.now)
        });
        permit.map(|it| it.id).ok_or_else(|| Refusal::PermitRequired { permit: act.permit() })
    }

    /// Audits each check that starts or stops failing. A failure that began and ended between two reports gets both
    /// entries at once.
    pub(in crate::machine) fn audit_checks(
        &mut self,
        context: &mut ApplyContext,
        (scope, region): (&ScopeId, &RegionName),
        before: Option<&ScopeReport>,
        after: &ScopeReport,
    ) {
        let is_audited = |check: Check| check.is_about_integrity() || check == Check::Writable;
        if before.is_some_and(|it| {
            (&it.results, &it.past_failures) == (&after.results, &after.past_failures)
        }) {
            return;
        }
        for (check, result) in after.results.iter().filter(|(check, _)| is_audited(**check)) {
            let failed = before.is_some_and(|it| it.fails(*check));
            let past = after.past_failures.get(check).map(String::as_str);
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

fn unknown_action(known: &[&str]) -> Problem {
    Problem::UnknownAction { known: known.iter().map(ToString::to_string).collect() }
}

fn fits(text: &str) -> bool {
    text.len() <= TEXT_BYTES_MAX && !text.contains(char::is_control)
}
