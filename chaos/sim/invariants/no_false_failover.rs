//! Invariant: the controller requests a failover only if the holder's own deadline has passed or its disk has failed or
//! hangs, if it has repeatedly lost its lease, or, for an emergency, if the holder has written nothing for the whole detection time. The controller does not
//! mark a region as lost if its holder renewed during the detection time.

use super::{Context, Event, Invariant, Violation, entry_of};
use cryptorun_core::model::command::{Command, SetLink};
use cryptorun_core::model::promotion::Kind;
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::region::Link;
use cryptorun_core::types::token::Token;
use cryptorun_raft::probe::AppliedEntry;
use std::collections::BTreeMap;
use std::time::Duration;

/// A tolerance for failure detector clocks that run up to 1% fast, and for the network delay of a health report.
const SLACK: Duration = Duration::from_millis(500);
/// A holder that cannot write tries again after this time.
const WRITE_RETRY: Duration = Duration::from_secs(1);
/// A disk hangs once a sync has taken this long.
const HUNG_AFTER: Duration = Duration::from_secs(15);

#[derive(Default)]
pub struct NoFalseFailover {
    promotion_count: usize,
    /// The write deadline of each worker that holds the lease.
    deadlines: BTreeMap<u64, Duration>,
    /// For each worker, the times at which it began to hold the lease under a new token.
    tenures: BTreeMap<u64, BTreeMap<Token, Duration>>,
    sink_ends: BTreeMap<u64, SinkEnd>,
    /// The disks that have failed, each with the time of its recovery, if any.
    failed_disks: BTreeMap<u64, Option<Duration>>,
    /// The disks that hang, each with the period in which that is so.
    hangs: Vec<(u64, std::ops::Range<Duration>)>,
}

/// A sink's end position and the times at which it changed, oldest first.
struct SinkEnd {
    at: Position,
    change_times: Vec<Duration>,
}

impl Invariant for NoFalseFailover {
    fn observe(&mut self, context: &mut Context<'_>, event: &Event<'_>) -> Result<(), Violation> {
        let now = context.now;
        match event {
            Event::HoldsLease { worker, until, token, .. } => {
                self.tenures.entry(*worker).or_default().entry(*token).or_insert(now);
                self.deadlines.insert(*worker, *until);
            }
            Event::StoppedHolding { worker } | Event::Died { worker } => {
                self.deadlines.remove(worker);
            }
            Event::DiskFails { address } => {
                self.failed_disks.insert(*address, None);
            }
            Event::SlowSync { address, takes } if *takes + SLACK > HUNG_AFTER => {
                self.hangs.push((*address, now + HUNG_AFTER.mul_f64(0.9) - SLACK..now + *takes));
            }
            Event::DiskWorks { address } => {
                self.failed_disks.entry(*address).and_modify(|since| *since = since.or(Some(now)));
            }
            Event::SinkChanged { worker, view, .. } => {
                let first = || SinkEnd { at: view.end, change_times: vec![now] };
                let end = self.sink_ends.entry(*worker).or_insert_with(first);
                if std::mem::replace(&mut end.at, view.end) != view.end {
                    end.change_times.push(now);
                }
            }
            Event::Applied { seen, is_first: true, .. } => {
                let count = seen.machine.promotions().len();
                let grew = std::mem::replace(&mut self.promotion_count, count) < count;
                let Some(entry) = entry_of(seen) else { return Ok(()) };
                if entry.actor != Actor::Controller {
                    return Ok(());
                }
                let holder = self.deadlines.iter().find(|(_, until)| **until > now);
                let Some((worker, until)) = holder else { return Ok(()) };
                return match &entry.command {
                    Command::RequestPromotion(request) if request.scope != *context.scope => Ok(()),
                    Command::RequestPromotion(request)
                        if request.kind == Kind::Emergency && self.is_idle(*worker, now, seen) =>
                    {
                        Ok(())
                    }
                    Command::RequestPromotion(_) if self.is_read_only(*worker, now, seen) => {
                        context.tally.add("failed_disk_failover", 1);
                        Ok(())
                    }
                    // The controller requests a switchover only for an approved region drain, which the `people_agree`
                    // invariant checks.
                    Command::RequestPromotion(request) if request.kind == Kind::Switchover => {
                        Ok(())
                    }
                    Command::RequestPromotion(_) if self.keeps_failing(*worker, now, seen) => {
                        Ok(())
                    }
                    Command::RequestPromotion(_) if grew => Err(format!(
                        "the controller asks for a promotion; {worker} may write until {until:?}"
                    )),
                    Command::SetLink(SetLink { region, link: Link::Isolated { .. } }) => {
                        let machine = seen.machine;
                        let scope = machine.scopes().get(context.scope);
                        let holds = scope.is_some_and(|scope| scope.assigned == *region);
                        let span = machine.timing().map(|it| it.holder_span().to_duration());
                        let begun =
                            now.saturating_sub(machine.limits().detection.to_duration()) + SLACK;
                        let renewed = until.saturating_sub(span.unwrap_or(Duration::MAX));
                        match holds && renewed > begun {
                            true => Err(format!(
                                "{region} is called lost since {begun:?}; {worker} renewed at {renewed:?}"
                            )),
                            false => Ok(()),
                        }
                    }
                    _ => Ok(()),
                };
            }
            _ => {}
        }
        Ok(())
    }
}

impl NoFalseFailover {
    /// Returns whether a holder has had to take the lease twice within three detection times. The log's time stands
    /// still without a leader, so the window is doubled.
    fn keeps_failing(&self, worker: u64, now: Duration, seen: &AppliedEntry<'_>) -> bool {
        let window = seen.machine.limits().detection.to_duration() * 6;
        let begun = self.tenures.get(&worker).into_iter().flat_map(|it| it.values());
        begun.filter(|at| **at + window > now).count() >= 2
    }

    /// Returns whether a holder's disk has failed, or recovered too recently for its last renewal to report it.
    fn is_read_only(&self, worker: u64, now: Duration, seen: &AppliedEntry<'_>) -> bool {
        let is_recent = |since| now < since + WRITE_RETRY + max_report_delay(seen);
        self.failed_disks.get(&worker).is_some_and(|works_since| works_since.is_none_or(is_recent))
            || self
                .hangs
                .iter()
                .any(|(of, hang)| *of == worker && hang.start <= now && is_recent(hang.end))
    }

    /// Returns whether a holder has written nothing for the detection time, or resumed after such a pause too recently
    /// for its last renewal to report it.
    fn is_idle(&self, worker: u64, now: Duration, seen: &AppliedEntry<'_>) -> bool {
        let detection = seen.machine.limits().detection.to_duration();
        let Some(SinkEnd { change_times, .. }) = self.sink_ends.get(&worker) else { return true };
        let mut pauses = change_times.iter().zip(change_times.iter().skip(1).chain([&now]));
        pauses.any(|(from, to)| {
            *to - *from + SLACK > detection && now - *to <= max_report_delay(seen)
        })
    }
}

/// Returns the time within which a holder's renewal reports a change.
fn max_report_delay(seen: &AppliedEntry<'_>) -> Duration {
    seen.machine.timing().map_or(Duration::ZERO, |timing| timing.ttl.to_duration())
}
