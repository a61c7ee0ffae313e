//! Applies approved configuration changes.

use super::{ApplyContext, Machine};
use crate::model::config::ClusterConfig;
use crate::model::config::edit::Edit;
use crate::model::promotion::{Difference, Promotion, State};
use crate::model::record::RecordKey;
use crate::model::refusal::Refusal;
use crate::model::rules::{RuleChange, RuleId};
use crate::model::users::{Actor, OperatorId, Role};

impl Machine {
    /// Returns the configuration that the edits would produce.
    ///
    /// # Errors
    /// An edit does not fit the current configuration, the edits change nothing, or too few users would be left to move
    /// a scope or to change the configuration again.
    pub fn edited(&self, edits: &[Edit]) -> Result<ClusterConfig, Refusal> {
        let invalid = |why: String| Refusal::Invalid { what: "configuration".to_owned(), why };
        let cluster = self.cluster.as_ref().ok_or(Refusal::NotFounded)?;
        let mut config = cluster.config.clone();
        edits.iter().try_for_each(|edit| edit.apply(&mut config)).map_err(invalid)?;
        if config == cluster.config {
            return Err(invalid("nothing would change".to_owned()));
        }
        match config.stuck().into_iter().chain(config.closed()).next() {
            Some(why) => Err(invalid(why)),
            None => Ok(config),
        }
    }

    pub(super) fn configure(&mut self, context: &mut ApplyContext, edits: &[Edit], rule: RuleId) {
        let Ok(mut config) = self.edited(edits) else { return };
        config.version += 1;
        for edit in edits {
            match edit {
                Edit::Scope { id, becomes, .. } => self.change_scope(context, id, |scope| {
                    becomes.rule(&mut scope.policy);
                    scope.mode = becomes.mode;
                }),
                Edit::NewScope { id, policy } => self.add_scope(context, id, policy),
                Edit::RetireScope { id, .. } => self.begin_retirement(context, id, rule),
                Edit::Placement { id, becomes, .. } => {
                    self.change_scope(context, id, |scope| becomes.place(&mut scope.policy));
                    let is_gone =
                        |it: &Promotion| it.scope == *id && !becomes.members.contains(&it.to);
                    self.void_promotions(context, is_gone, &format!("scopes.{id}.members"));
                }
                Edit::Region { name, was: None, .. } => self.add_region(context, name),
                Edit::Region { name, becomes: None, .. } => self.remove_region(context, name),
                _ => {}
            }
        }
        let version = config.version;
        if let Some(cluster) = &mut self.cluster {
            cluster.config = config;
        }
        context.touch(RecordKey::Cluster);
        let masks = self.has_cluster_version(3); // Older releases audit addresses with their secrets.
        let shown = |edit: &Edit| if masks { edit.shown_in(rule).lines() } else { edit.lines() };
        for line in edits.iter().flat_map(shown) {
            self.note(context, "configure", &version.to_string(), &format!("{line} ({rule})"));
        }
        self.finish_retirements(context);
        self.void_what_it_changed(context);
    }

    /// Voids the waiting promotions that can no longer be approved. Such a request would keep the controller from
    /// opening one that the new configuration allows.
    fn void_what_it_changed(&mut self, context: &mut ApplyContext) {
        let waiting = self.open_promotions().filter(|p| p.state == State::Waiting);
        for id in waiting.map(|p| p.id).collect::<Vec<_>>() {
            let _ = self.void_if_facts_changed(context, id); // A promotion that is refused for another reason may proceed later.
        }
    }

    /// Returns a difference if a user who approved the promotion has lost the required role.
    pub(super) fn revoked_approver(&self, promotion: &Promotion) -> Option<Difference> {
        let asked = |who: &OperatorId| {
            promotion.requester == Actor::Person(who.clone()) || promotion.was_agreed_before()
        };
        let may = |who: &OperatorId| {
            let role = if asked(who) { Role::Operator } else { Role::Approver };
            self.allowed(who, role, &promotion.scope, Some(&promotion.to)).is_ok()
        };
        let gone = promotion.approvals.keys().find(|who| !may(who))?;
        Some(gone_person(gone))
    }

    /// Returns a difference if a user who approved the rule change has lost the required role.
    pub(super) fn revoked_rule_approver(&self, rule: &RuleChange) -> Option<Difference> {
        let may = |who: &OperatorId| {
            let asked = rule.requester == Actor::Person(who.clone());
            let role = if asked { rule.change.asked_by() } else { Role::Approver };
            self.allowed_everywhere(who, role).is_ok()
        };
        rule.approvals.keys().find(|who| !may(who)).map(gone_person)
    }
}

fn gone_person(who: &OperatorId) -> Difference {
    let (bound, now) = ("may agree to it".to_owned(), "may not any more".to_owned());
    Difference { field: format!("people.{who}"), bound, now }
}
