//! Commands that request, approve, deny and cancel rule changes. A rule change is applied with its last approval.

mod configure;
mod node_addresses;
mod topology;

use super::{ApplyContext, Machine};
use crate::model::approvals::Approvals;
use crate::model::audit::sentence::AuditFact;
use crate::model::command::{
    ApproveRules, CancelRules, CommandResult, DenyRules, Outcome, ProposeRules,
};
use crate::model::drill::DrillPlan;
use crate::model::record::RecordKey;
use crate::model::refusal::{Operation, Problem, Refusal};
use crate::model::restore::Progress;
use crate::model::roster::change::RosterChange;
use crate::model::rules::{self, RuleChange, RuleDiff, RuleId, RuleState};
use crate::model::statement::ProposalId;
use crate::model::users::{Actor, OperatorId, Role};
use crate::types::region::RegionName;
use crate::types::text::{FreeText, raw_reason};
use crate::types::time::Millis;
use std::collections::BTreeMap;

/// Maximum number of rule changes in the state machine. Older ended ones remain only in the audit log.
const MAX_RULES_KEPT: usize = 1000;
/// How long a recovery stays open after its delay, so that an outage at that moment does not void it.
const RECOVERY_GRACE: Millis = Millis::days(1);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RulesState {
    pub(super) changes: BTreeMap<RuleId, RuleChange>,
    pub(super) preferred_leader_regions: Vec<RegionName>,
}

impl Machine {
    pub fn rules(&self) -> &BTreeMap<RuleId, RuleChange> {
        &self.rules.changes
    }

    /// Checks that a user may request a change. Any approver may request changes of their own keys.
    ///
    /// # Errors
    /// The refusal that the request would get.
    pub fn may_propose(&self, who: &OperatorId, change: &RuleDiff) -> Result<(), Refusal> {
        match change {
            RuleDiff::Roster(RosterChange::Found { .. }) => {
                Err(Operation::ChangeRoster.refuse(Problem::SingleKey))
            }
            RuleDiff::ClusterVersion { .. } => {
                Err(Operation::Upgrade.refuse(Problem::UpgradesItself))
            }
            RuleDiff::Roster(
                RosterChange::AddKey { user, .. } | RosterChange::RemoveKey { user, .. },
            ) if user == who && self.is_approver_anywhere(who) && !self.is_suspended(who) => Ok(()),
            _ => self.require_global_role(who, change.proposer_role()),
        }
    }

    /// Checks that a user may approve a rule change.
    pub(super) fn require_rule_approver(
        &self,
        who: &OperatorId,
        id: RuleId,
    ) -> Result<(), Refusal> {
        let Some(rule) = self.rules.changes.get(&id) else {
            return self.require_global_role(who, Role::Approver);
        };
        let signed = self.roster().zip(self.signed_statement(ProposalId::Rule(id)));
        match &rule.change {
            RuleDiff::Roster(RosterChange::Suspend { .. })
                if rule.requester != Actor::Person(who.clone()) =>
            {
                let requester = rule.requester.clone();
                Err(Operation::Approve { request: ProposalId::Rule(id) }
                    .refuse(Problem::OnlyRequesterSigns { requester }))
            }
            RuleDiff::Roster(RosterChange::Reinstate { user })
                if user == who
                    && signed
                        .is_some_and(|(roster, it)| roster.may_sign_own_reinstatement(who, it)) =>
            {
                Ok(())
            }
            _ => self.require_global_role(who, Role::Approver),
        }
    }

    pub(super) fn propose_rules(
        &mut self,
        context: &mut ApplyContext,
        proposal: &ProposeRules,
    ) -> CommandResult {
        if *context.actor != Actor::Controller
            || self.missing_protection().as_ref() != Some(&proposal.change)
        {
            self.may_propose(
                &context.require_user(proposal.change.proposer_role())?,
                &proposal.change,
            )?;
        }
        self.validate_change(&proposal.change)?;
        self.roster_after(&proposal.change, context.actor)?;
        if let (RuleDiff::Drain { region, .. }, Actor::Person(who)) =
            (&proposal.change, context.actor)
        {
            self.require_drain_targets(region, who)?;
        }
        let same = |rule: &&RuleChange| rule.is_open() && rule.change.blocks(&proposal.change);
        if let Some(waiting) = self.rules.changes.values().find(same) {
            return Err(Refusal::RuleWaits { rule: waiting.id });
        }
        if proposal.change == RuleDiff::Adopt {
            self.adopt_roster(context);
        }
        let id = self.open_rule(
            context,
            context.actor.clone(),
            proposal.change.clone(),
            proposal.reason.clone(),
        );
        self.apply_rule_if_approved(context, id)
    }

    /// Opens a rule change. Without signed approvals, the requester is its first approver.
    pub(crate) fn open_rule(
        &mut self,
        context: &mut ApplyContext,
        requester: Actor,
        change: RuleDiff,
        reason: Option<String>,
    ) -> RuleId {
        let id = RuleId(self.rules.changes.last_key_value().map_or(1, |(last, _)| last.0 + 1));
        let limits = self.limits();
        let lifetime = match (&change, self.roster()) {
            // These never expire, because the cluster needs them until they are approved.
            (RuleDiff::Restore { .. } | RuleDiff::Roster(RosterChange::Found { .. }), _) => None,
            _ if requester == Actor::Controller => None,
            (_, Some(roster)) if change.is_recovery() => {
                Some(Millis(roster.settings.recovery_delay.0 + RECOVERY_GRACE.0))
            }
            _ => Some(limits.approval),
        };
        let expires = lifetime.map(|span| (context.now() + span, context.at.wall + span));
        let is_signed = self.is_signed_change(&change);
        let reason = reason.filter(|reason| !reason.trim().is_empty()).map(FreeText::from);
        let approvals = match &requester {
            Actor::Person(user) => {
                Approvals::of_requester(user, reason.clone(), context.at, is_signed)
            }
            _ => Approvals::default(),
        };
        let config = self.cluster.as_ref().map(|cluster| &cluster.config);
        let rule = RuleChange {
            id,
            change,
            requester,
            reason,
            opened: context.at,
            expires,
            people_needed: config.map_or(0, |it| it.approvals_for_rule_change()),
            approvals,
            state: RuleState::Waiting,
            ended: None,
        };
        let asked = format!("{}: {}", rule.change.redacted(rule.id), raw_reason(&rule.reason));
        context.mark_record_changed(RecordKey::Rule(id));
        self.rules.changes.insert(id, rule);
        self.restate_rule(context, id);
        let missing = self.rules.changes.get(&id).map_or(0, RuleChange::approvals_missing);
        let detail = format!("{asked}; needs {missing} more");
        self.append_audit(context, "request", &id.to_string(), &detail);
        id
    }

    pub(super) fn approve_rules(
        &mut self,
        context: &mut ApplyContext,
        approve: &ApproveRules,
    ) -> CommandResult {
        let request = ProposalId::Rule(approve.rule);
        let (operator, approval) =
            self.check_approval(context, request, &approve.reason, &approve.certificate)?;
        let rule = self.waiting_rule(approve.rule)?.clone();
        let revoked =
            self.revoked_rule_approver(&rule).map(|why| Operation::Approve { request }.refuse(why));
        if let Some(refusal) = revoked.or(self.validate_change(&rule.change).err()) {
            self.end_rule(context, rule.id, refusal.clone().into());
            return Err(refusal);
        }
        self.record_signature(context, request);
        let mut missing = 0;
        self.change_rule(context, rule.id, |rule| {
            rule.approvals.insert(operator, approval);
            missing = rule.approvals_missing();
        });
        let reason = approve.reason.as_deref().unwrap_or("none given");
        let detail = format!("{}: {reason}; {missing} more needed", rule.change.redacted(rule.id));
        self.append_audit(context, "approve", &rule.id.to_string(), &detail);
        self.apply_rule_if_approved(context, rule.id)
    }

    /// Applies a rule change if it has all its approvals, and returns the number still missing.
    pub(crate) fn apply_rule_if_approved(
        &mut self,
        context: &mut ApplyContext,
        id: RuleId,
    ) -> CommandResult {
        let rule = self.rules.changes.get(&id).ok_or(Refusal::NoRule { rule: id })?.clone();
        let people_missing = rule.approvals_missing();
        if people_missing == 0 && rule.is_open() {
            self.carry_out_rule(context, &rule);
        }
        Ok(Outcome::Rule { id, people_missing })
    }

    pub(super) fn apply_rule(&mut self, context: &mut ApplyContext, rule: &RuleChange) {
        if let Some(change) = rule.change.member_change() {
            self.set_pending_node_change(context, change.region(), Some(rule.id));
        }
        match &rule.change {
            RuleDiff::Restore { .. } => {
                self.approve_restore(context);
                self.record_all_proofs(context, rule.id);
            }
            RuleDiff::Adopt => {
                self.adopt(context, rule);
                self.record_all_proofs(context, rule.id);
            }
            // The roster's entry is in the statement.
            RuleDiff::Roster(change) => self.remove_tls_keys(context, change),
            // A permit is the applied rule change itself.
            RuleDiff::Data(permit) => {
                self.change_scope(context, &permit.scope, |it| it.last_permit = Some(rule.id))
            }
            RuleDiff::Members(_) | RuleDiff::ClusterVersion { .. } => {}
            RuleDiff::Drain { region, span } => self.begin_drain(context, rule, region, *span),
            RuleDiff::Switchover { scope, to, at } => {
                self.add_scheduled(context, rule, (scope, to, *at))
            }
            RuleDiff::Drill(plan) => self.add_drill(context, rule, plan),
            RuleDiff::Configuration { edits } => self.configure(context, edits, rule.id),
        }
    }

    pub(super) fn deny_rules(
        &mut self,
        context: &mut ApplyContext,
        deny: &DenyRules,
    ) -> CommandResult {
        let by = context.require_user(Role::Approver)?;
        self.require_global_role(&by, Role::Approver)?;
        let id = self.waiting_rule(deny.rule)?.id;
        Operation::Deny { request: ProposalId::Rule(id) }.require_reason(&deny.reason)?;
        self.end_rule(context, id, rules::RuleOutcome::Denied { by, why: deny.reason.clone() });
        Ok(Outcome::Done)
    }

    pub(super) fn cancel_rules(
        &mut self,
        context: &mut ApplyContext,
        cancel: &CancelRules,
    ) -> CommandResult {
        let by = context.require_user(Role::Operator)?;
        if !self.cancel_scheduled(context, &by, cancel.rule)?
            && !self.cancel_drill(context, &by, cancel.rule)?
        {
            if self.waiting_rule(cancel.rule)?.requester != *context.actor {
                self.require_global_role(&by, Role::Approver)?;
            }
            self.end_rule(context, cancel.rule, rules::RuleOutcome::Cancelled { by });
        }
        self.append_cancel_reason(context, cancel.rule, cancel.reason.as_deref());
        Ok(Outcome::Done)
    }

    /// Ends the rule changes that were not approved in time or can no longer be applied, and prunes old ones.
    pub(super) fn expire_rules(&mut self, context: &mut ApplyContext) {
        let now = context.at;
        let over = |rule: &&RuleChange| {
            rule.is_open()
                && rule.expires.is_some_and(|(log, wall)| now.log >= log || now.wall >= wall)
        };
        let expired: Vec<RuleId> =
            self.rules.changes.values().filter(over).map(|rule| rule.id).collect();
        for id in expired {
            self.end_rule(context, id, rules::RuleOutcome::Expired);
        }
        let waiting = self.rules.changes.values().filter(|rule| rule.is_open());
        let inapplicable = waiting
            .filter_map(|rule| Some((rule.id, self.outcome_if_inapplicable(context, rule)?)));
        for (id, outcome) in inapplicable.collect::<Vec<_>>() {
            self.end_rule(context, id, outcome);
        }
        while self.rules.changes.len() > MAX_RULES_KEPT {
            // Prune the oldest first. The newest must stay, because the next id is derived from it.
            let Some((&id, _)) = self.rules.changes.iter().find(|(_, rule)| !rule.is_open()) else {
                break;
            };
            self.rules.changes.remove(&id);
            context.mark_record_changed(RecordKey::Rule(id));
        }
    }

    /// Returns the outcome of a waiting rule change that could not be applied even if approved, or `None` if it could.
    fn outcome_if_inapplicable(
        &self,
        context: &ApplyContext,
        rule: &RuleChange,
    ) -> Option<rules::RuleOutcome> {
        match &rule.change {
            RuleDiff::Switchover { at, .. } | RuleDiff::Drill(DrillPlan { at, .. })
                if context.at.wall >= *at =>
            {
                Some(rules::RuleOutcome::Expired)
            }
            RuleDiff::Configuration { edits } => self.edited_config(edits).err().map(Into::into),
            // A restore request waits indefinitely. `restate_rule` checks a change of the roster.
            RuleDiff::Restore { .. } | RuleDiff::Roster(_) => None,
            RuleDiff::ClusterVersion { .. }
            | RuleDiff::Drain { .. }
            | RuleDiff::Switchover { .. }
            | RuleDiff::Drill(_)
            | RuleDiff::Members(_)
            | RuleDiff::Data(_)
            | RuleDiff::Adopt => self.revoked_rule_approver(rule).map(Into::into),
        }
    }

    /// Sets a rule change's outcome without auditing it. This is also used to replace the outcome `applied` when a
    /// scheduled switchover is cancelled or missed.
    pub(super) fn set_rule_outcome(
        &mut self,
        context: &mut ApplyContext,
        id: RuleId,
        outcome: rules::RuleOutcome,
    ) {
        let at = context.at;
        self.change_rule(context, id, |rule| {
            rule.state = RuleState::Ended(outcome);
            rule.ended = Some(at);
        });
    }

    pub(super) fn end_rule(
        &mut self,
        context: &mut ApplyContext,
        id: RuleId,
        outcome: rules::RuleOutcome,
    ) {
        let (action, detail) = (outcome.as_str(), (context.wording)(AuditFact::RuleEnd(&outcome)));
        self.set_rule_outcome(context, id, outcome);
        self.append_end_audit(context, action, id, &detail);
    }

    pub(super) fn change_rule(
        &mut self,
        context: &mut ApplyContext,
        id: RuleId,
        change: impl FnOnce(&mut RuleChange),
    ) {
        if let Some(rule) = self.rules.changes.get_mut(&id) {
            change(rule);
            context.mark_record_changed(RecordKey::Rule(id));
        }
    }

    /// Returns a rule change that waits for approval. Also checks its expiry, which may have passed without a tick.
    pub(super) fn waiting_rule(&self, id: RuleId) -> Result<&RuleChange, Refusal> {
        let rule = self.rules.changes.get(&id).ok_or(Refusal::NoRule { rule: id })?;
        let ended = |outcome| Refusal::RuleEnded { rule: id, outcome };
        match &rule.state {
            RuleState::Ended(outcome) => Err(ended(outcome.clone())),
            RuleState::Waiting => match rule.expires {
                Some((log, wall)) if self.clock.now.log >= log || self.clock.now.wall >= wall => {
                    Err(ended(rules::RuleOutcome::Expired))
                }
                _ => Ok(rule),
            },
        }
    }

    /// Checks that a change is valid in the current state.
    fn validate_change(&self, change: &RuleDiff) -> Result<(), Refusal> {
        match change {
            RuleDiff::ClusterVersion { .. } => Ok(()),
            RuleDiff::Restore { backup, .. } => match &self.recovery.restored {
                Some(restored)
                    if restored.backup == *backup
                        && matches!(restored.progress, Progress::Waiting { .. }) =>
                {
                    Ok(())
                }
                _ => Err(Operation::Restore.refuse(Problem::NoRestoreWaits)),
            },
            RuleDiff::Drain { region, span } => self.may_drain(region, *span),
            RuleDiff::Switchover { scope, to, at } => self.may_schedule(scope, to, *at),
            RuleDiff::Configuration { edits } => {
                self.validate_placement(&self.edited_config(edits)?)
            }
            RuleDiff::Drill(plan) => self.may_add_drill(plan),
            RuleDiff::Adopt => self.may_adopt(),
            RuleDiff::Members(change) => self.validate_member_change(change),
            RuleDiff::Data(permit) => self.validate_data_permit(permit),
            // `roster_after` checks the rest.
            RuleDiff::Roster(_) => {
                change.member_change().map_or(Ok(()), |it| self.validate_member_change(&it))
            }
        }
    }

    /// Checks that a user has a role without a tier or region restriction, as cluster-wide actions require.
    pub(super) fn require_global_role(&self, who: &OperatorId, role: Role) -> Result<(), Refusal> {
        if self.user(who).is_some_and(|person| person.has_global_role(role)) {
            return Ok(());
        }
        Err(Refusal::NotAllowed { who: who.to_string(), role })
    }
}
