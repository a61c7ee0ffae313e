//! Applies approved configuration changes.

use crate::machine::{ApplyContext, Machine};
use crate::model::config::ClusterConfig;
use crate::model::config::edit::Edit;
use crate::model::promotion::{Difference, Promotion, State, TermChange};
use crate::model::record::RecordKey;
use crate::model::refusal::{Operation, Problem, Refusal};
use crate::model::rules::{RuleChange, RuleId};
use crate::model::users::{Actor, OperatorId, Role};

impl Machine {
    /// Returns the configuration that the edits would produce.
    ///
    /// # Errors
    /// An edit does not fit the current configuration, the edits change nothing, or too few users would be left to move
    /// a scope or to change the configuration again.
    pub fn edited_config(&self, edits: &[Edit]) -> Result<ClusterConfig, Refusal> {
        let refusal = |why| Operation::Configure.refuse(why);
        let cluster = self.cluster.as_ref().ok_or(Refusal::NotFounded)?;
        let mut config = cluster.config.clone();
        let applied = edits.iter().try_for_each(|edit| edit.apply(&mut config));
        applied.map_err(|error| refusal(Problem::Edit { error }))?;
        if config == cluster.config {
            return Err(refusal(Problem::NoChange));
        }
        match config.unmovable_scopes().into_iter().chain(config.lockout_reason()).next() {
            Some(why) => Err(refusal(why)),
            None => Ok(config),
        }
    }

    pub(in crate::machine) fn configure(
        &mut self,
        context: &mut ApplyContext,
        edits: &[Edit],
        rule: RuleId,
    ) {
        let Ok(mut config) = self.edited_config(edits) else { return };
        config.version += 1;
        for edit in edits {
            match edit {
                Edit::Scope { id, becomes, .. } => self.change_scope(context, id, |scope| {
                    becomes.apply_to(&mut scope.policy);
                    scope.mode = becomes.mode;
                }),
                Edit::NewScope { id, policy } => self.add_scope(context, id, policy),
                Edit::RetireScope { id, .. } => self.begin_retirement(context, id, rule),
                Edit::Placement { id, becomes, .. } => {
                    self.change_scope(context, id, |scope| becomes.apply_to(&mut scope.policy));
                    let is_gone =
                        |it: &Promotion| it.scope == *id && !becomes.members.contains(&it.to);
                    self.void_promotions(
                        context,
                        is_gone,
                        TermChange::TargetRemoved { scope: id.clone() },
                    );
                }
                Edit::Region { name, was: None, .. } => self.add_region(context, name),
                Edit::Region { name, becomes: None, .. } => self.remove_region(context, name),
                _ => {}
            }
        }
        let version = config.version;
        let before = self.cluster.as_mut().map(|it| std::mem::replace(&mut it.config, config));
        context.mark_record_changed(RecordKey::Cluster);
        for line in edits.iter().flat_map(|edit| edit.redacted_for_rule(rule).describe_changes()) {
            let detail = format!("{line} ({rule})");
            self.append_audit(context, "configure", &version.to_string(), &detail);
        }
        self.configure_universes(context, before.as_ref());
        self.finish_retirements(context);
        self.void_outdated_promotions(context);
    }

    /// Voids the waiting promotions that can no longer be approved. Such a request would keep the controller from
    /// opening one that the new configuration allows.
    fn void_outdated_promotions(&mut self, context: &mut ApplyContext) {
        let waiting = self.open_promotions().filter(|p| p.state == State::Waiting);
        for id in waiting.map(|p| p.id).collect::<Vec<_>>() {
            let _ = self.void_if_approvals_outdated(context, id); // Ignore the refusal: a promotion that is only blocked, and not void, may proceed later.
        }
    }

    /// Returns the change that voids a promotion's approvals, if one of its approvers has lost the required role.
    pub(in crate::machine) fn revoked_approver(&self, promotion: &Promotion) -> Option<Difference> {
        let is_requester = |who: &OperatorId| {
            promotion.requester == Actor::Person(who.clone()) || promotion.is_preapproved()
        };
        let has_role = |who: &OperatorId| {
            let role = if is_requester(who) { Role::Operator } else { Role::Approver };
            self.require_role(who, role, &promotion.scope, Some(&promotion.to)).is_ok()
        };
        let gone = promotion.approvals.keys().find(|who| !has_role(who))?;
        Some(TermChange::ApproverLeft { user: gone.clone() }.into())
    }

    /// Returns the change that voids a rule change's approvals, if one of its approvers has lost the required role.
    pub(super) fn revoked_rule_approver(&self, rule: &RuleChange) -> Option<Problem> {
        let has_role = |who: &OperatorId| {
            // The requester's signature counts only as an approver's.
            if rule.requester == Actor::Person(who.clone()) && !self.is_signed_change(&rule.change)
            {
                self.may_propose(who, &rule.change).is_ok()
            } else {
                self.require_rule_approver(who, rule.id).is_ok()
            }
        };
        rule.approvals
            .keys()
            .find(|who| !has_role(who))
            .map(|user| Problem::ApproverLeft { user: user.clone() })
    }
}
