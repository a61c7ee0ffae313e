//! The leader's control loop: advances promotions, regrants leases and requests failovers.
//!
//! [`due_commands`] computes the next commands from the state machine alone, so a new leader continues where the old
//! leader stopped, and a duplicate command is refused. The loop remembers only pending and recently refused commands,
//! to avoid repeating them immediately.
//!
//! During a promotion, a worker's status report can enable the next steps. Their commands are proposed as soon as the
//! report is appended to the log, without waiting for the report to commit (`steps::plan_ahead`).

use crate::grace::GracePeriod;
use crate::log::{Committed, Proposal, ProposeError, ReplicatedLog, read_machine};
use crate::service::Service;
use cryptorun_core::controller::steps::{due_commands, is_any_promotion_under_way, plan_ahead};
use cryptorun_core::machine::Machine;
use cryptorun_core::machine::diagnose::next_confirmation;
use cryptorun_core::machine::diagnose::{are_copies_verified, region_lost};
use cryptorun_core::model::command::{Command, SetLink};
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::region::{Link, RegionName};
use cryptorun_core::types::time::Millis;
use cryptorun_platform::Platform;
use cryptorun_platform::boxed;
use cryptorun_platform::clock::BootTime;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

/// Maximum time between evaluations, because deadlines can pass without any new log entry.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The same in the last [`FAILOVER_NEAR`] before an automatic failover.
const FAILOVER_POLL_INTERVAL: Duration = Duration::from_millis(20);
const FAILOVER_NEAR: Millis = Millis(1_500);
/// Prevents a busy loop while the log still reports leadership but rejects proposals, as during shutdown or just after
/// losing an election.
const STEP_DOWN_DELAY: Duration = Duration::from_millis(50);
/// Minimum delay before a refused command is proposed again.
const REFUSAL_BACKOFF: Duration = Duration::from_secs(1);

/// Runs the controller whenever this node is the leader, until the log stops.
#[boxed]
pub async fn run_controller_loop(service: Service) {
    tokio::select! {
        biased;
        () = while_leading(&service) => {}
        () = service.state.vacancy_timers.run(service.log()) => {}
    }
}

async fn while_leading(service: &Service) {
    let (log, platform) = (service.log(), &service.deps().platform);
    let mut leadership = log.leadership();
    loop {
        if leadership.wait_for(|now| now.may_propose).await.is_err() {
            return;
        }
        tracing::info!(node = log.node(), "leading");
        match lead(log, platform, GracePeriod::begin(log, &service.state.vacancy_timers)).await {
            Err(LeadershipEnd::Stopped) => return,
            Err(LeadershipEnd::Deposed) => {}
            Ok(never) => match never {},
        }
        tracing::info!(node = log.node(), "no longer the leader");
        tokio::time::sleep(STEP_DOWN_DELAY).await;
    }
}

/// The reason why [`lead`] returned.
enum LeadershipEnd {
    /// The log has stopped.
    Stopped,
    /// This node is no longer the leader.
    Deposed,
}

async fn lead(
    log: &dyn ReplicatedLog,
    platform: &Platform,
    grace: GracePeriod<'_>,
) -> Result<Infallible, LeadershipEnd> {
    let stopped = |_| LeadershipEnd::Stopped;
    let (mut leadership, mut last_change) = (log.leadership(), log.last_change());
    let mut appended = log.appended();
    let mut memory = RecentProposals::default();
    let mut under_way = FuturesUnordered::new();
    loop {
        last_change.mark_unchanged();
        let now = platform.clock.boot();
        let in_flight = log.in_flight();
        let mut seen = in_flight.keys().next_back().copied().unwrap_or_default();
        let (commands, is_promoting) = read_machine(log, |machine, index| {
            let commands = plan_ahead(machine, index, in_flight.values(), |machine| {
                let mut commands = all_commands(machine);
                commands.retain(|it| memory.may_try(it, now) && !grace.delays(machine, it));
                commands
            });
            (commands, is_any_promotion_under_way(machine))
        });
        // Propose all commands without waiting for each to commit. They are appended in order, so consecutive promotion
        // steps can share one commit.
        for command in commands {
            memory.pending.insert(dedup_key(&command));
            under_way.push(propose(log, command));
        }
        let rest =
            tokio::time::sleep(match read_machine(log, |machine, _| next_confirmation(machine)) {
                Some(span) if span <= FAILOVER_NEAR => FAILOVER_POLL_INTERVAL,
                _ => POLL_INTERVAL,
            });
        tokio::pin!(rest);
        loop {
            let idle = under_way.is_empty();
            tokio::select! {
                Some((proposed, outcome)) = under_way.next() => {
                    record_outcome(&mut memory, proposed, outcome, platform)?;
                }
                changed = last_change.changed(), if idle => {
                    changed.map_err(stopped)?;
                    break;
                }
                () = &mut rest, if idle => break,
                changed = appended.changed(), if is_promoting => {
                    changed.map_err(stopped)?;
                    if has_new_input(log, &mut seen) {
                        break;
                    }
                }
                changed = leadership.changed() => {
                    changed.map_err(stopped)?;
                    if !leadership.borrow().may_propose {
                        return Err(LeadershipEnd::Deposed);
                    }
                }
            }
        }
    }
}

/// Returns whether another actor appended an entry after `seen` that may change the state. Advances `seen`.
fn has_new_input(log: &dyn ReplicatedLog, seen: &mut u64) -> bool {
    let mut in_flight = log.in_flight();
    let new = in_flight.split_off(&(*seen + 1));
    *seen = new.keys().next_back().copied().unwrap_or(*seen);
    read_machine(log, |machine, _| {
        let mut others = new.values().filter(|entry| entry.actor != Actor::Controller);
        others.any(|entry| machine.may_change_state(&entry.command))
    })
}

/// Records the result of a proposal. Fails if leadership was lost or the log has stopped.
fn record_outcome(
    memory: &mut RecentProposals,
    proposed: ProposedCommand,
    outcome: Result<Committed, ProposeError>,
    platform: &Platform,
) -> Result<(), LeadershipEnd> {
    memory.pending.remove(&proposed.key);
    match outcome {
        Ok(committed) => match committed.answer {
            Ok(_) => tracing::debug!(command = proposed.name, index = committed.index, "did"),
            Err(refusal) => {
                tracing::debug!(command = proposed.name, %refusal, "was refused");
                memory.refused(proposed.key, platform.clock.boot());
            }
        },
        Err(ProposeError::Stopped) => return Err(LeadershipEnd::Stopped),
        Err(ProposeError::NotLeader { .. } | ProposeError::NoLeader) => {
            return Err(LeadershipEnd::Deposed);
        }
        Err(
            error @ (ProposeError::NoSpace { .. }
            | ProposeError::Overloaded
            | ProposeError::OutcomeUnknown
            | ProposeError::TooLarge { .. }),
        ) => {
            tracing::warn!(command = proposed.name, %error, "could not be proposed");
            memory.refused(proposed.key, platform.clock.boot());
        }
    }
    Ok(())
}

/// The name and deduplication key of a proposed command.
struct ProposedCommand {
    name: &'static str,
    key: String,
}

async fn propose(
    log: &dyn ReplicatedLog,
    command: Command,
) -> (ProposedCommand, Result<Committed, ProposeError>) {
    let proposed = ProposedCommand { name: command.as_str(), key: dedup_key(&command) };
    (proposed, log.propose(Proposal::new(Actor::Controller, command)).await)
}

fn all_commands(machine: &Machine) -> Vec<Command> {
    let mut commands = due_commands(machine);
    commands.extend(link_commands(machine));
    commands
}

/// Returns a command for each region whose connection state has changed. A lost region becomes "isolated". When the
/// region sends reports again, it becomes "reconciling". It becomes "connected" once its workers' replication backlog
/// is small and their copies are verified.
fn link_commands(machine: &Machine) -> Vec<Command> {
    /// The normal amount of data in transit. A region with a larger backlog is still catching up.
    const CAUGHT_UP_BACKLOG_BYTES: u64 = 1 << 20;
    /// A region that is catching up after an outage counts as isolated again if it makes no progress for this long.
    const RECONCILE_STALL_TIMEOUT: Millis = Millis::mins(10);
    let is_lost = |region: &RegionName| {
        region_lost(machine, region).is_some_and(|diagnosis| diagnosis.confirmed)
    };
    let lost: Vec<_> = machine.regions().keys().filter(|region| is_lost(region)).collect();
    let now = machine.now().log;
    let mut commands = Vec::new();
    for (name, record) in machine.regions() {
        let has_fresh_report = machine.fresh_report_time(record).is_some();
        let queued = || {
            let own = machine.live_workers().filter(|session| session.region == *name);
            own.map(|session| session.report.queue_bytes).sum::<u64>()
        };
        let link = match record.link {
            Link::Connected | Link::Reconciling { .. } if lost.contains(&name) => {
                Link::Isolated { since: now }
            }
            Link::Isolated { .. } if has_fresh_report && !lost.contains(&name) => {
                Link::Reconciling { queued: queued(), progress: now }
            }
            Link::Reconciling { queued: before, progress } => {
                let queued = queued();
                if has_fresh_report
                    && queued <= CAUGHT_UP_BACKLOG_BYTES
                    && are_copies_verified(machine, name)
                {
                    Link::Connected
                } else if now.since(progress) > RECONCILE_STALL_TIMEOUT {
                    Link::Isolated { since: now }
                } else if queued < before {
                    Link::Reconciling { queued, progress: now }
                } else {
                    continue;
                }
            }
            Link::Connected | Link::Isolated { .. } => continue,
        };
        commands.push(Command::SetLink(SetLink { region: name.clone(), link }));
    }
    commands
}

/// Pending and recently refused commands, which must not be proposed again yet.
#[derive(Default)]
struct RecentProposals {
    pending: BTreeSet<String>,
    refused: BTreeMap<String, BootTime>,
}

impl RecentProposals {
    fn may_try(&self, command: &Command, now: BootTime) -> bool {
        let key = dedup_key(command);
        let is_backing_off = self.refused.get(&key).is_some_and(|at| now - *at < REFUSAL_BACKOFF);
        !is_backing_off && !self.pending.contains(&key)
    }

    fn refused(&mut self, key: String, now: BootTime) {
        self.refused.retain(|_, at| now - *at < REFUSAL_BACKOFF);
        self.refused.insert(key, now);
    }
}

/// Returns a key that identifies a command, ignoring fields that change constantly, such as times and reasons.
fn dedup_key(command: &Command) -> String {
    let name = command.as_str();
    match command {
        Command::RequestPromotion(c) => format!("{name} {} {} {}", c.kind, c.scope, c.to),
        Command::Rollback(c) => format!("{name} {} {:?}", c.scope, c.promotion),
        Command::StepFailed(c) => format!("{name} {} {} {}", c.promotion, c.step, c.attempt),
        Command::StepDone(c) => format!("{name} {} {} {}", c.promotion, c.step, c.attempt),
        Command::RecordDrill(c) => {
            format!("{name} {} {} {:?}", c.scope, c.due, std::mem::discriminant(&c.event))
        }
        Command::SetLink(c) => format!("{name} {}", c.region),
        other => format!("{other:?}"),
    }
}
