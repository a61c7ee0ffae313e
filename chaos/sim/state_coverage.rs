//! Counts the rare states that a run reaches, by observing log entries and sinks. Never reports a violation.

use crate::cluster::warm_scope;
use crate::invariants::{Context, Event, Invariant, Violation, entry_of};
use cryptorun_core::machine::Machine;
use cryptorun_core::model::command::signing::Sign;
use cryptorun_core::model::command::{Command, Done, Entry};
use cryptorun_core::model::promotion::{Promotion, PromotionId, PromotionOutcome, State, StepNote};
use cryptorun_core::model::reconcile::{End, Reconciliation};
use cryptorun_core::model::record::RequestKey;
use cryptorun_core::model::report::Fork;
use cryptorun_core::model::scope::{Lease, Withheld};
use cryptorun_core::model::statement::{ProposalId, Purpose};
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::region::Link;
use cryptorun_core::types::token::Token;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct RareStateCounter {
    reached_states: Vec<&'static str>,
    lease: Option<Lease>,
    lease_expired: bool,
    granted_token: Token,
    paused: bool,
    is_regrant_reserved: bool,
    ended_promotions: BTreeSet<PromotionId>,
    seen_promotions: BTreeSet<PromotionId>,
    leaders_by_promotion: BTreeMap<PromotionId, BTreeSet<(u64, u64)>>,
    request_keys: BTreeSet<RequestKey>,
    leader: (u64, u64),
    fork_counts: BTreeMap<u64, usize>,
    last_merge_id: u64,
}

impl Invariant for RareStateCounter {
    fn observe(&mut self, context: &mut Context<'_>, event: &Event<'_>) -> Result<(), Violation> {
        match event {
            Event::Applied { seen, is_first: true, .. } => {
                let id = seen.log_id.leader_id;
                self.observe_leader((id.term, id.node_id));
                if let Some(entry) = entry_of(seen) {
                    self.observe_command(entry, seen.machine, (id.term, id.node_id));
                    self.observe_scope(entry, seen.machine);
                    self.observe_promotions(seen.machine);
                }
            }
            Event::SinkChanged { worker, view, .. } => {
                let before = self.fork_counts.insert(*worker, view.forks.len()).unwrap_or(0);
                if view.forks.len() > before {
                    self.reached_states.push("fork_kept");
                    if view.forks.iter().any(Fork::is_isolated) {
                        self.reached_states.push("written_apart");
                    }
                }
            }
            _ => {}
        }
        self.reached_states.drain(..).for_each(|state| context.tally.add(state, 1));
        Ok(())
    }
}

impl RareStateCounter {
    fn observe_leader(&mut self, by: (u64, u64)) {
        if self.leader != by {
            if self.leader.0 > 0 {
                self.reached_states.push("leader_change");
                if by.0 > self.leader.0 + 1 {
                    self.reached_states.push("same_term_other_leader");
                }
            }
            self.leader = by;
        }
    }

    fn observe_command(&mut self, entry: &Entry, machine: &Machine, by: (u64, u64)) {
        if let Some(key) = &entry.request
            && !self.request_keys.insert(key.clone())
        {
            self.reached_states.push("key_answered_again");
        }
        match &entry.command {
            command
                if let Some((session, _)) = command.renewal()
                    && machine.live_session(session).is_none() =>
            {
                let barred = machine.sessions().get(session).is_some_and(|s| s.barred);
                self.reached_states.push(if barred {
                    "barred_session"
                } else {
                    "renewal_too_late"
                });
            }
            Command::OpenSession(open) => {
                let mut siblings = machine.sessions().values();
                if siblings.any(|s| s.barred && s.key.worker == open.session.worker) {
                    self.reached_states.push("barred_session");
                }
            }
            Command::BreakGlass(it)
                if machine.unreviewed_break_glass().contains_key(&it.promotion) =>
            {
                self.reached_states.push("glass_broken");
            }
            Command::Sign(sign) => self.observe_signature(sign, machine),
            Command::StepStarted(it) => self.observe_step(it.promotion, by),
            Command::StepDone(it) => {
                self.observe_step(it.promotion, by);
                if matches!(it.done, Done::Note(StepNote::Fetched { records: 1.. })) {
                    self.reached_states.push("tail_fetched");
                }
            }
            Command::SetLink(set) => match set.link {
                Link::Isolated { .. } => self.reached_states.push("region_isolated"),
                Link::Reconciling { .. } => self.reached_states.push("region_reconciling"),
                Link::Connected => {}
            },
            _ => {}
        }
    }

    fn observe_signature(&mut self, sign: &Sign, machine: &Machine) {
        let index = machine.audit().values().next_back().map(|entry| entry.index);
        let newest = machine.audit().values().rev().take_while(|it| Some(it.index) == index);
        let actions: Vec<&str> = newest.map(|entry| entry.action.as_str()).collect();
        let is_broken = matches!(sign.request, ProposalId::Promotion(id) if machine.unreviewed_break_glass().contains_key(&id));
        let states = [
            (sign.purpose == Purpose::BreakGlass && is_broken, "glass_broken"),
            (sign.purpose == Purpose::Review && actions.contains(&"signed"), "review_signed"),
            (actions.contains(&"roster") && !machine.sessions().is_empty(), "roster_changed"),
            (actions.contains(&"unsigned"), "signature_dropped"),
        ];
        self.reached_states.extend(states.iter().filter(|it| it.0).map(|it| it.1));
    }

    fn observe_step(&mut self, promotion: PromotionId, by: (u64, u64)) {
        let drivers = self.leaders_by_promotion.entry(promotion).or_default();
        if drivers.insert(by) && drivers.len() == 2 {
            self.reached_states.push("promotion_across_leaders");
        }
    }

    fn observe_scope(&mut self, entry: &Entry, machine: &Machine) {
        let Some(scope) = machine.scopes().get(&warm_scope()) else { return };
        let before = self.lease.take();
        let gone = before.as_ref().is_some_and(|before| {
            scope.lease.as_ref().is_none_or(|lease| lease.token != before.token)
        });
        let given = matches!(
            entry.command,
            Command::Release(_) | Command::EndSession(_) | Command::Handover(_)
        );
        if gone && !given {
            self.lease_expired = true;
        }
        match entry.command {
            Command::Release(_) if gone => self.reached_states.push("released"),
            Command::Handover(_) if gone => self.reached_states.push("handover"),
            _ => {}
        }
        let withheld_reason =
            |lease: &Option<Lease>| lease.as_ref().and_then(|lease| lease.withheld_why);
        if withheld_reason(&scope.lease) != withheld_reason(&before) {
            match withheld_reason(&scope.lease) {
                Some(Withheld::Reserved) => self.reached_states.push("withheld_reserved"),
                Some(Withheld::NoProgress) => self.reached_states.push("withheld_stalled"),
                Some(Withheld::Expired) | None => {}
            }
        }
        self.lease = scope.lease.clone();
        if let Some(epoch) = scope.epoch().filter(|epoch| epoch.token > self.granted_token) {
            self.granted_token = epoch.token;
            self.reached_states.push("grants");
            if std::mem::take(&mut self.lease_expired) {
                self.reached_states.push("grant_after_run_out");
            }
            self.reached_states.push(match (epoch.promotion, scope.history.len()) {
                (None, 1) => "grant_first",
                (None, _) => "regrant",
                (Some(_), _) => "granted_to_promotion",
            });
        }
        let regrant = scope.reservation.as_ref().is_some_and(|r| r.promotion.is_none());
        if std::mem::replace(&mut self.is_regrant_reserved, regrant)
            && !regrant
            && matches!(entry.command, Command::Rollback(_))
        {
            self.reached_states.push("regrant_undone");
        }
        let last = machine.reconciliations().get(&warm_scope());
        if let Some(Reconciliation { order, ended: Some((End::Settled { .. }, _)), .. }) = last
            && std::mem::replace(&mut self.last_merge_id, order.id) != order.id
        {
            self.reached_states.push("reconciled");
        }
        let paused = scope.pause.is_some();
        if !std::mem::replace(&mut self.paused, paused) && paused {
            self.reached_states.push("paused");
        }
    }

    fn observe_promotions(&mut self, machine: &Machine) {
        for (id, promotion) in machine.promotions().iter().rev() {
            if self.seen_promotions.insert(*id) {
                self.reached_states.push("promotions");
            }
            if let State::Ended(outcome) = &promotion.state
                && self.ended_promotions.insert(*id)
            {
                let policy = machine.scopes().get(&promotion.scope).map(|s| s.policy.people);
                let fewer = policy.is_some_and(|people| promotion.people_needed < people)
                    && !machine.unreviewed_break_glass().contains_key(id);
                if *outcome == PromotionOutcome::Done && fewer && promotion.people_needed > 0 {
                    self.reached_states.push("went_in_silence");
                }
                self.observe_outcome(promotion, outcome);
            }
        }
    }

    fn observe_outcome(&mut self, promotion: &Promotion, outcome: &PromotionOutcome) {
        if !promotion.unsealed.is_empty() {
            self.reached_states.push("unsealed_sink");
        }
        match outcome {
            PromotionOutcome::Done => {
                self.reached_states.push("promotion_done");
                self.reached_states.push(match promotion.kind.as_str() {
                    "switchover" => "done_switchover",
                    "failover" => "done_failover",
                    _ => "done_emergency",
                });
                if promotion.requester == Actor::Controller {
                    self.reached_states.push("by_controller");
                }
            }
            PromotionOutcome::RolledBack { .. } => {
                self.reached_states.push("promotion_rolled_back");
                if promotion.token.is_some() {
                    self.reached_states.push("rolled_back_past_reserve");
                }
            }
            PromotionOutcome::Superseded { .. } => self.reached_states.push("promotion_superseded"),
            PromotionOutcome::Denied { .. } => self.reached_states.push("promotion_denied"),
            PromotionOutcome::Cancelled { .. } => self.reached_states.push("promotion_cancelled"),
            PromotionOutcome::Expired => self.reached_states.push("promotion_expired"),
            PromotionOutcome::Void { .. } => self.reached_states.push("promotion_void"),
        }
    }
}
