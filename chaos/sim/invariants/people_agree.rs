//! Invariant: a scope changes region only with the approvals that its policy requires. They must come from distinct
//! users, refer to this promotion at the current assignment version, arrive in time, and be used once.
//!
//! Approvals are counted from the log entries, not taken from the product's totals. The approval of a region drain
//! covers each switchover that follows from it, and that of a scheduled switchover covers that switchover. With a
//! roster, only a signature counts, and only while its key is in the roster and its user is not suspended.

use super::{Context, Event, Invariant, Violation, entry_of};
use cryptorun_core::machine::Machine;
use cryptorun_core::model::command::Command;
use cryptorun_core::model::command::signing::Sign;
use cryptorun_core::model::drain::Drain;
use cryptorun_core::model::notify::NoticeEvent;
use cryptorun_core::model::promotion::{Promotion, PromotionId};
use cryptorun_core::model::rules::{RuleChange, RuleDiff, RuleId};
use cryptorun_core::model::scope::{Mode, Scope, ScopeId};
use cryptorun_core::model::statement::{ProposalId, Purpose};
use cryptorun_core::model::users::{Actor, OperatorId};
use cryptorun_core::types::ssh::PublicKey;
use cryptorun_core::types::time::LogTime;
use cryptorun_core::types::token::Token;
use std::collections::{BTreeMap, BTreeSet};

/// The assignment version and target region that a user approved.
struct ObservedApproval {
    version: u64,
    target_region: String,
    /// The key that signed the promotion's own statement, if any.
    key: Option<PublicKey>,
}

#[derive(Default)]
pub struct RequiredApprovals {
    approvals: BTreeMap<PromotionId, BTreeMap<OperatorId, ObservedApproval>>,
    requests: BTreeMap<PromotionId, (Actor, LogTime)>,
    granted_tokens: BTreeMap<PromotionId, Token>,
    /// The promotions that a user has started alone by break-glass.
    broken_glass: BTreeSet<PromotionId>,
    /// The approvers of each rule change.
    rule_approvers: BTreeMap<RuleId, BTreeSet<OperatorId>>,
    /// When the first notification of each promotion request was delivered.
    first_notified_at: BTreeMap<PromotionId, LogTime>,
    /// Each scope's assignment version, as of the previous entry.
    assignment_versions: BTreeMap<ScopeId, u64>,
    granted_token_by_scope: BTreeMap<ScopeId, Token>,
    reserved_token_by_scope: BTreeMap<ScopeId, Token>,
}

impl RequiredApprovals {
    fn record_approval(&mut self, machine: &Machine, id: PromotionId, user: &OperatorId) {
        let Some(promotion) = machine.promotions().get(&id) else { return };
        if !promotion.approvals.contains_key(user) {
            return; // The approval was rejected.
        }
        let version = self.assignment_versions.get(&promotion.scope).copied().unwrap_or(0);
        let name = ObservedApproval { version, target_region: promotion.to.to_string(), key: None };
        self.approvals.entry(id).or_default().entry(user.clone()).or_insert(name);
    }

    /// Records the approval that a command gives after the request, and checks that it came in time.
    fn record_timely_approval(
        &mut self,
        machine: &Machine,
        id: PromotionId,
        user: &OperatorId,
    ) -> Result<(), Violation> {
        let before = self.approvals.get(&id).map_or(0, BTreeMap::len);
        self.record_approval(machine, id, user);
        let late = self.requests.get(&id).is_some_and(|(_, at)| {
            let limit = machine.limits().approval;
            machine.now().log.since(*at) >= limit
        });
        let after = self.approvals.get(&id).map_or(0, BTreeMap::len);
        if after > before && late {
            return Err(format!("{id} took {user}'s name after its time"));
        }
        Ok(())
    }

    /// Records a signature that the state machine has stored, and checks it against the promotion's statement.
    fn record_signature(
        &mut self,
        machine: &Machine,
        id: PromotionId,
        user: &OperatorId,
        sign: &Sign,
    ) -> Result<(), Violation> {
        let stored = machine.signed_statement(sign.request);
        let Some(stored) = stored.filter(|it| it.signatures.get(user) == Some(&sign.signature))
        else {
            return Ok(()); // The signature was rejected.
        };
        let key = sign.signature.verify(&stored.statement.0);
        let key = key.map_err(|error| format!("{id} took a signature of {user}: {error}"))?;
        match sign.purpose {
            Purpose::Approve => self.record_timely_approval(machine, id, user)?,
            Purpose::BreakGlass | Purpose::Review => self.record_approval(machine, id, user),
        }
        if let Some(approval) = self.approvals.get_mut(&id).and_then(|it| it.get_mut(user)) {
            approval.key = Some(key);
        }
        Ok(())
    }

    fn record_rule_approval(&mut self, machine: &Machine, id: RuleId, user: &OperatorId) {
        if machine.rules().get(&id).is_some_and(|rule| rule.approvals.contains_key(user)) {
            self.rule_approvers.entry(id).or_default().insert(user.clone());
        }
    }

    /// Records the approvals that a promotion inherits from a drain or a scheduled switchover, and checks that each
    /// user approved that rule change.
    fn inherit_approvals(&mut self, machine: &Machine, id: PromotionId) -> Result<(), Violation> {
        let Some(promotion) = machine.promotions().get(&id) else { return Ok(()) };
        for user in promotion.approvals.keys() {
            let signed = |rule: &RuleId| {
                self.rule_approvers.get(rule).is_some_and(|names| names.contains(user))
            };
            let drains = |drain: &Drain| {
                [&promotion.from, &promotion.to].contains(&&drain.region) && signed(&drain.rule)
            };
            let moves = |rule: &RuleChange| match &rule.change {
                RuleDiff::Switchover { scope, to, at } => {
                    (scope, to) == (&promotion.scope, &promotion.to)
                        && *at <= promotion.opened.wall
                        && signed(&rule.id)
                }
                RuleDiff::Drill(plan) => {
                    let ends = [&promotion.from, &promotion.to];
                    plan.scope == promotion.scope
                        && (ends == [&plan.home, &plan.to] || ends == [&plan.to, &plan.home])
                        && plan.at <= promotion.opened.wall
                        && signed(&rule.id)
                }
                _ => false,
            };
            if !machine.drains().values().any(drains) && !machine.rules().values().any(moves) {
                return Err(format!("{id} names {user}, who did not agree to it before"));
            }
            self.record_approval(machine, id, user);
        }
        Ok(())
    }

    fn check_approvals(
        &self,
        scope: &Scope,
        id: PromotionId,
        machine: &Machine,
    ) -> Result<(), Violation> {
        let version = self.assignment_versions.get(&scope.id).copied().unwrap_or(0);
        let requester = self.requests.get(&id).map(|(actor, _)| actor);
        if requester == Some(&Actor::Controller) && scope.mode == Mode::Auto {
            return Ok(());
        }
        let names = self.approvals.get(&id);
        let is_current = |(user, name): &(&OperatorId, &ObservedApproval)| {
            let is_enrolled = |key| machine.roster().is_some_and(|it| it.owner(key) == Some(*user));
            name.version == version
                && !machine.is_suspended(user)
                && name.key.as_ref().is_none_or(is_enrolled)
        };
        let count = names.map_or(0, |names| names.iter().filter(is_current).count());
        // The review of a break-glass move may come before its grant.
        let alone = machine.unreviewed_break_glass().contains_key(&id)
            || self.broken_glass.contains(&id) && count > 0;
        let enough = count >= scope.policy.people as usize || alone;
        if !enough && !self.is_allowed_on_silence(scope, id, machine, count) {
            let all: Vec<_> =
                names.into_iter().flatten().map(|(user, n)| (user, n.version)).collect();
            return Err(format!(
                "{id} goes at {} with {count} of {} people at version {version}: {all:?}",
                machine.now().log,
                scope.policy.people
            ));
        }
        Ok(())
    }

    /// Returns whether the `on_silence` policy accepts `count` approvals, because the other approvers have not
    /// responded for long enough.
    fn is_allowed_on_silence(
        &self,
        scope: &Scope,
        id: PromotionId,
        machine: &Machine,
        count: usize,
    ) -> bool {
        let Some((policy, notified)) =
            scope.policy.on_silence.as_ref().zip(self.first_notified_at.get(&id))
        else {
            return false;
        };
        let most = |p: &Promotion| p.bound.loss_ceiling.rows <= policy.max_loss_rows;
        machine.now().log.since(*notified) >= policy.after
            && count >= policy.people as usize
            && machine.promotions().get(&id).is_some_and(most)
    }
}

impl Invariant for RequiredApprovals {
    fn observe(&mut self, _: &mut Context<'_>, event: &Event<'_>) -> Result<(), Violation> {
        let Event::Applied { seen, is_first: true, .. } = event else { return Ok(()) };
        let (machine, mut wrong) = (seen.machine, Ok(()));
        let Some(entry) = entry_of(seen) else { return Ok(()) };
        let is_signed = machine.roster().is_some();
        self.broken_glass.extend(machine.unreviewed_break_glass().keys());
        match (&entry.command, &entry.actor) {
            (Command::RequestPromotion(_), actor) => {
                let newest = machine.promotions().last_key_value();
                if let Some((id, promotion)) = newest
                    && !self.requests.contains_key(id)
                {
                    self.requests.insert(*id, (actor.clone(), entry.stamp.log));
                    if promotion.requester != *actor {
                        wrong = Err(format!("{id} was asked by {actor}, not by the one it names"));
                    }
                    match actor {
                        Actor::Person(_) if is_signed => {}
                        Actor::Person(user) => self.record_approval(machine, *id, user),
                        _ => wrong = wrong.and(self.inherit_approvals(machine, *id)),
                    }
                }
            }
            (Command::Sign(sign), Actor::Person(user)) => match sign.request {
                ProposalId::Promotion(id) => wrong = self.record_signature(machine, id, user, sign),
                ProposalId::Rule(id) => self.record_rule_approval(machine, id, user),
            },
            (Command::Approve(it), Actor::Person(user)) if !is_signed => {
                wrong = self.record_timely_approval(machine, it.promotion, user);
            }
            // A break-glass override also counts as that user's approval, which may bring the approvals to the required
            // number.
            (Command::BreakGlass(it), Actor::Person(user)) if !is_signed => {
                self.record_approval(machine, it.promotion, user);
            }
            (Command::ProposeRules(_), Actor::Person(user)) if !is_signed => {
                let newest =
                    machine.rules().last_key_value().filter(|(_, r)| r.requester == entry.actor);
                if let Some((id, _)) = newest {
                    self.rule_approvers.entry(*id).or_default().insert(user.clone());
                }
            }
            (Command::ApproveRules(it), Actor::Person(user)) if !is_signed => {
                self.record_rule_approval(machine, it.rule, user);
            }
            (Command::NotificationResult(it), Actor::Controller) if it.failed.is_none() => {
                let notice = &it.call.notice;
                if let (NoticeEvent::Asked, Ok(id)) = (notice.event, notice.subject.parse()) {
                    self.first_notified_at.entry(id).or_insert(entry.stamp.log);
                }
            }
            _ => {}
        }
        for scope in machine.scopes().values() {
            let reserved = scope.reservation.as_ref().map_or(Token::NONE, |r| r.token);
            let last = self.reserved_token_by_scope.insert(scope.id.clone(), reserved);
            if let Some(r) = &scope.reservation
                && last != Some(r.token)
                && let Some(id) = r.promotion
            {
                wrong = wrong.and(self.check_approvals(scope, id, machine));
            }
            let token = scope.epoch().map_or(Token::NONE, |epoch| epoch.token);
            let before = self.granted_token_by_scope.insert(scope.id.clone(), token);
            if before.is_some_and(|before| before != token)
                && let Some(id) = scope.epoch().and_then(|epoch| epoch.promotion)
            {
                wrong = wrong.and(self.check_approvals(scope, id, machine));
                let to = scope.epoch().map(|epoch| epoch.region.to_string()).unwrap_or_default();
                let names = self.approvals.get(&id).into_iter().flatten();
                if let Some((user, name)) =
                    names.into_iter().find(|(_, name)| name.target_region != to)
                {
                    wrong =
                        Err(format!("{id} went to {to}; {user} agreed to {}", name.target_region));
                }
                if let Some(first) = self.granted_tokens.insert(id, token) {
                    wrong = Err(format!("{id} was used for {first} and for {token}"));
                }
            }
            let moved = self.assignment_versions.insert(scope.id.clone(), scope.assignment_version);
            let by_promotion = scope.epoch().is_some_and(|epoch| epoch.promotion.is_some());
            if moved.is_some_and(|v| v != scope.assignment_version) && !by_promotion {
                wrong = Err(format!("{} was assigned anew without a promotion", scope.id));
            }
        }
        wrong
    }
}
