//! Kills a leader at a chosen entry of its log.
//!
//! The [`Trap`] intercepts the commands that the control plane proposes. A matching command is proposed as usual, and
//! its leader dies either once the entry is appended, or once it is applied and before the leader sends anything else.
//! The controller proposes several steps at once, so in the second case its later commands are held back and the log
//! ends at the chosen entry.
//!
//! The trap only cuts the node's I/O. The run then applies the crash to the node's disk.

use super::CrashPoint;
use crate::world::World;
use cryptorun_control::log::{Committed, Proposal, ProposeError, ReplicatedLog};
use cryptorun_core::model::command::Command;
use cryptorun_core::model::promotion::Kind;
use cryptorun_core::model::users::Actor;
use cryptorun_platform::lock;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::Notify;

/// The log entry at which the leader is killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trigger {
    At(CrashPoint),
    /// The promotion's next entry, of any kind.
    NextEntry,
}

/// How far the entry must have progressed when the leader dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EntryStage {
    Appended,
    Applied,
}

/// Intercepts a leader's proposals, and kills the leader at a chosen entry of a promotion.
pub(crate) struct Trap {
    kind: Kind,
    state: Mutex<State>,
    caught: Notify,
}

#[derive(Default)]
struct State {
    trigger: Option<(Trigger, EntryStage)>,
    /// The lifetime id of the leader process whose controller commands are held back until the chosen entry is applied.
    held_lifetime: Option<u64>,
    caught_node: Option<u64>,
}

/// Proposes a command to the log. Never returns if the trap kills the proposer.
pub(crate) async fn propose(
    world: &Arc<World>,
    log: &dyn ReplicatedLog,
    lifetime_id: u64,
    proposal: Proposal,
) -> Result<Committed, ProposeError> {
    let Some(trap) = &world.trap else { return log.propose(proposal).await };
    while proposal.actor == Actor::Controller && trap.state().held_lifetime == Some(lifetime_id) {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let one = TrappedProposal { trap, world, log, lifetime_id };
    match trap.match_command(log, &proposal.command) {
        Some((point, EntryStage::Appended)) => one.crash_when_appended(point, proposal).await,
        Some((point, EntryStage::Applied)) => one.crash_when_applied(point, proposal).await,
        None => log.propose(proposal).await,
    }
}

impl Trap {
    pub fn new(kind: Kind) -> Arc<Self> {
        Arc::new(Self { kind, state: Mutex::default(), caught: Notify::new() })
    }

    pub(super) fn arm(&self, trigger: Trigger, stage: EntryStage) {
        self.state().trigger = Some((trigger, stage));
    }

    pub(super) fn disarm(&self) {
        self.state().trigger = None;
    }

    /// Waits until a leader has been cut off at the chosen entry, and returns its node id.
    pub(super) async fn wait_for_caught_leader(&self) -> u64 {
        loop {
            if let Some(node) = self.state().caught_node.take() {
                return node;
            }
            self.caught.notified().await;
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    fn match_command(
        &self,
        log: &dyn ReplicatedLog,
        command: &Command,
    ) -> Option<(CrashPoint, EntryStage)> {
        let (trigger, stage) = self.state().trigger?;
        let mut point = None;
        log.with_machine(&mut |machine, _| point = CrashPoint::of(command, machine, self.kind));
        let point = point?;
        (trigger == Trigger::NextEntry || trigger == Trigger::At(point)).then_some((point, stage))
    }
}

/// The proposal at which the leader is to be killed, with the leader that made it.
struct TrappedProposal<'a> {
    trap: &'a Trap,
    world: &'a Arc<World>,
    log: &'a dyn ReplicatedLog,
    lifetime_id: u64,
}

impl TrappedProposal<'_> {
    async fn crash_when_appended(
        &self,
        point: CrashPoint,
        proposal: Proposal,
    ) -> Result<Committed, ProposeError> {
        let command = proposal.command.clone();
        let mut appended = self.log.appended();
        let proposing = self.log.propose(proposal);
        tokio::pin!(proposing);
        loop {
            tokio::select! {
                biased;
                done = &mut proposing => return done,
                seen = appended.changed() => {
                    let in_flight = self.log.in_flight();
                    if seen.is_ok() && in_flight.values().any(|entry| entry.command == command) {
                        break;
                    }
                }
            }
        }
        // Pick when the leader dies: immediately, when the entry is written but not synced, or when the entry is in
        // flight to the followers.
        let wait = Duration::from_micros(*self.world.pick(&[0, 200, 2500]));
        tokio::select! {
            biased;
            done = &mut proposing => return done,
            () = tokio::time::sleep(wait) => {}
        }
        match self.kill_leader(point, EntryStage::Appended) {
            true => std::future::pending().await,
            false => proposing.await,
        }
    }

    async fn crash_when_applied(
        &self,
        point: CrashPoint,
        proposal: Proposal,
    ) -> Result<Committed, ProposeError> {
        self.trap.state().held_lifetime = Some(self.lifetime_id);
        let done = self.log.propose(proposal).await;
        let taken = matches!(&done, Ok(Committed { answer: Ok(_), .. }));
        if taken && self.kill_leader(point, EntryStage::Applied) {
            std::future::pending::<()>().await;
        }
        self.trap.state().held_lifetime = None;
        done
    }

    /// Cuts the leader's I/O and returns whether it is dead. Does nothing if the trap has been disarmed.
    fn kill_leader(&self, point: CrashPoint, stage: EntryStage) -> bool {
        let node = self.log.node();
        if !self.world.is_alive(node, self.lifetime_id) {
            return true;
        }
        if self.trap.state().trigger.take().is_none() {
            return false;
        }
        self.world.trace(format_args!("n{node} DIES as {point} is {stage:?}"));
        {
            let mut state = self.world.state();
            state.lifetime_ids.remove(&node);
            state.services.remove(&node);
        }
        self.trap.state().caught_node = Some(node);
        self.trap.caught.notify_one();
        true
    }
}
