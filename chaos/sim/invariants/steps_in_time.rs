//! Invariant: a node that remains leader ends any promotion step that has passed its deadline.
//!
//! The leader gets time to react. A violation is reported only after the same leader has written two later entries,
//! timestamped seconds apart, because those must come after anything that it proposed about the overdue step.

use super::{AppliedIndexTracker, Context, Event, Invariant, Violation};
use cryptorun_core::machine::Machine;
use cryptorun_core::model::plan::Step;
use cryptorun_core::model::promotion::{PromotionId, State};
use cryptorun_core::types::time::{LogTime, Millis};
use std::collections::BTreeMap;
use std::time::Duration;

/// The time that a leader gets to notice an overdue step. It checks open promotions at least once a second.
const REACTION_TIME: Millis = Millis::secs(2);

/// Returns a step's deadline. Defined independently of the product, so that a deadline missing there is caught.
const fn step_deadline(step: Step, lease_expiry: Millis) -> Millis {
    match step {
        Step::Preflight | Step::Reserve | Step::Report => Millis::secs(10),
        Step::Drain | Step::Seal | Step::InvalidateCaches | Step::Redirect => Millis::secs(30),
        Step::FetchTail => Millis::secs(120),
        Step::Grant => Millis(lease_expiry.0 + 10_000),
        Step::Activate | Step::Validate => Millis::secs(60),
    }
}

/// An attempt at a step that is overdue under one leader.
#[derive(Debug)]
struct OverdueStep {
    step: (PromotionId, Step, u32),
    leader: (u64, u64),
    /// An upper bound on the leader's LogTime when the step was first seen overdue.
    first_seen_at: LogTime,
    /// The timestamp of the first entry that is more than [`REACTION_TIME`] after `first_seen_at`.
    first_late_entry_at: Option<LogTime>,
}

#[derive(Default)]
pub struct OverdueStepsEnd {
    first_by_leader: AppliedIndexTracker,
    /// The LogTime of the last entry that each node applied.
    last_applied_times: BTreeMap<u64, LogTime>,
    /// The current leader's node and term, the true time of its election, and its LogTime at that moment.
    current_leader: Option<((u64, u64), Duration, LogTime)>,
    overdue: Vec<OverdueStep>,
}

impl OverdueStepsEnd {
    fn check_deadlines(
        &mut self,
        now: Duration,
        machine: &Machine,
        stamp: LogTime,
    ) -> Result<(), Violation> {
        let Some((leader, won, base)) = self.current_leader else { return Ok(()) };
        // Estimate the leader's current LogTime, allowing for a clock that is 1% fast.
        let elapsed = u64::try_from((now - won).as_millis()).unwrap_or(u64::MAX);
        let first_seen_at = base + Millis(elapsed + elapsed / 100);
        let mut still = Vec::new();
        for promotion in machine.promotions().values().filter(|p| p.state == State::Running) {
            let Some(record) = promotion.current_step() else { continue };
            let Some(started) = record.started else { continue };
            if machine.now().log.since(started.log)
                <= step_deadline(record.step, machine.session_expiry())
            {
                continue;
            }
            let step = (promotion.id, record.step, record.attempt);
            let known = self.overdue.iter().position(|o| o.step == step && o.leader == leader);
            let mut overdue = match known {
                Some(at) => self.overdue.swap_remove(at),
                None => OverdueStep { step, leader, first_seen_at, first_late_entry_at: None },
            };
            match overdue.first_late_entry_at {
                None if stamp.since(overdue.first_seen_at) > REACTION_TIME => {
                    overdue.first_late_entry_at = Some(stamp)
                }
                Some(first) if stamp.since(first) > REACTION_TIME => {
                    return Err(format!("{overdue:?} still goes on at {}", machine.now().log));
                }
                _ => {}
            }
            still.push(overdue);
        }
        self.overdue = still;
        Ok(())
    }
}

impl Invariant for OverdueStepsEnd {
    fn observe(&mut self, context: &mut Context<'_>, event: &Event<'_>) -> Result<(), Violation> {
        let now = context.now;
        match event {
            Event::BecameLeader { node, term } => {
                let base = self.last_applied_times.get(node).copied().unwrap_or_default();
                self.current_leader = Some(((*node, *term), now, base));
                Ok(())
            }
            Event::Applied { node, seen, .. } => {
                self.last_applied_times.insert(*node, seen.machine.now().log);
                let leads = self.current_leader.is_some_and(|((leader, term), ..)| {
                    leader == *node && term == seen.log_id.leader_id.term
                });
                match leads && self.first_by_leader.is_new(seen) {
                    true => self.check_deadlines(now, seen.machine, seen.machine.now().log),
                    false => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }
}
