//! Tracks lease changes for clients that route traffic by them.
//!
//! A [`LeaseWatch`] compares the leases after each batch of applied entries, and keeps the last [`EVENTS_MAX`] changes
//! with their indexes. A watcher that resumes from an older index gets the full state instead of a gap. Renewals are
//! not changes.
//!
//! Invariants: an event shows the exact state at its index, and indexes never decrease. A change that is undone within
//! one batch may be omitted, but the resulting state never is.

use crate::log::{ReplicatedLog, read_machine};
use crate::validity::LogClock;
use crate::views::live_holder;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::scope::{Scope, ScopeId};
use cryptorun_core::wire::LeaseState;
use cryptorun_platform::lock;
use cryptorun_platform::spawn::Spawn;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;

/// Number of changes kept for watchers that reconnect.
pub const EVENTS_MAX: usize = 4096;

/// The maximum time between updates of the log index up to which watchers know that they have seen every lease change.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// This node's recent lease changes. Clones share the same state.
#[derive(Clone, Default)]
pub struct LeaseWatch(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<LeaseEvents>,
    /// The last log index that was checked for changes.
    checked_index: watch::Sender<u64>,
    clock: LogClock,
}

#[derive(Default)]
struct LeaseEvents {
    current: BTreeMap<ScopeId, LeaseState>,
    events: VecDeque<(u64, LeaseState)>,
    /// Every change after this index is in `events`.
    complete_from: u64,
}

/// The first data that a watcher receives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchStart {
    /// Every change after the requested index.
    Changes(Vec<(u64, LeaseState)>),
    /// The full state, because the watcher gave no index.
    Fresh(u64, Vec<LeaseState>),
    /// The full state, because the requested index is too old.
    Gone(u64, Vec<LeaseState>),
}

impl LeaseWatch {
    /// Spawns a task that tracks lease changes until the log stops.
    pub fn follow(&self, log: Arc<dyn ReplicatedLog>, spawn: &dyn Spawn) {
        let this = self.clone();
        let first = read_machine(&*log, |machine, index| (index, lease_states(machine)));
        {
            let mut tracked = this.state();
            tracked.current = first.1;
            tracked.complete_from = first.0;
            this.0.checked_index.send_replace(first.0);
        }
        let mut last_change = log.last_change();
        let task = async move {
            loop {
                tokio::select! {
                    changed = last_change.changed() => if changed.is_err() { return },
                    () = tokio::time::sleep(PROGRESS_INTERVAL) => {}
                }
                let (index, now) =
                    read_machine(&*log, |machine, index| (index, lease_states(machine)));
                this.record(index, now);
            }
        };
        spawn.spawn("lease watch", Box::pin(task));
    }

    /// Records the lease states at `index`, and adds an event for each one that changed.
    pub fn record(&self, index: u64, now: BTreeMap<ScopeId, LeaseState>) {
        let mut tracked = self.state();
        let changed: Vec<LeaseState> = now
            .values()
            .filter(|state| tracked.current.get(&state.scope) != Some(*state))
            .cloned()
            .collect();
        for state in changed {
            if tracked.events.len() == EVENTS_MAX
                && let Some((dropped, _)) = tracked.events.pop_front()
            {
                tracked.complete_from = dropped;
            }
            tracked.events.push_back((index, state));
        }
        tracked.current = now;
        drop(tracked);
        self.0.checked_index.send_replace(index);
    }

    /// Returns the data for a watcher that has seen every change up to `from`.
    pub fn start(&self, from: Option<u64>) -> WatchStart {
        let tracked = self.state();
        let index = *self.0.checked_index.borrow();
        let state = || tracked.current.values().cloned().collect();
        match from {
            None => WatchStart::Fresh(index, state()),
            Some(from) if from < tracked.complete_from => WatchStart::Gone(index, state()),
            Some(from) => WatchStart::Changes(
                tracked.events.iter().filter(|(at, _)| *at > from).cloned().collect(),
            ),
        }
    }

    /// Watches the index up to which changes are known.
    pub fn checked_index(&self) -> watch::Receiver<u64> {
        self.0.checked_index.subscribe()
    }

    /// Returns the clock by which the remaining validity of leases is computed.
    pub fn clock(&self) -> &LogClock {
        &self.0.clock
    }

    fn state(&self) -> MutexGuard<'_, LeaseEvents> {
        lock(&self.0.state)
    }
}

/// Returns the lease state of every scope.
pub fn lease_states(machine: &Machine) -> BTreeMap<ScopeId, LeaseState> {
    let state = |scope: &Scope| {
        let holder = live_holder(machine, scope);
        LeaseState {
            scope: scope.id.clone(),
            phase: scope.phase.clone(),
            holder: holder.map(|session| session.region.clone()),
            session: holder.map(|session| session.key.clone()),
            token: scope.epoch().map(|epoch| epoch.token).unwrap_or_default(),
            assigned: scope.assigned.clone(),
        }
    };
    machine.scopes().values().map(|scope| (scope.id.clone(), state(scope))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_core::model::scope::{Phase, Tier};
    use cryptorun_core::types::token::Token;

    fn leases_at_epoch(epoch: u64) -> BTreeMap<ScopeId, LeaseState> {
        let scope = ScopeId::new(Tier::Warm, "global");
        let state = LeaseState {
            scope: scope.clone(),
            phase: Phase::Active,
            holder: None,
            session: None,
            token: Token { incarnation: 0, epoch },
            assigned: "us-east-1".into(),
        };
        BTreeMap::from([(scope, state)])
    }

    #[test]
    fn watcher_gets_all_changes_or_the_full_state() {
        let watch = LeaseWatch::default();
        for epoch in 1..=EVENTS_MAX as u64 + 10 {
            watch.record(epoch * 2, leases_at_epoch(epoch));
        }
        let last = EVENTS_MAX as u64 + 10;
        let resumed = watch.start(Some(last * 2 - 4));
        let WatchStart::Changes(events) = resumed else { panic!("{resumed:?}") };
        assert_eq!(events.iter().map(|(i, _)| *i).collect::<Vec<_>>(), [last * 2 - 2, last * 2]);
        assert!(matches!(watch.start(Some(19)), WatchStart::Gone(index, _) if index == last * 2));
        assert!(matches!(watch.start(Some(20)), WatchStart::Changes(_)));
        assert!(matches!(watch.start(None), WatchStart::Fresh(_, state) if state.len() == 1));
    }

    #[test]
    fn unchanged_state_produces_no_event() {
        let watch = LeaseWatch::default();
        watch.record(1, leases_at_epoch(1));
        watch.record(2, leases_at_epoch(1));
        let first = leases_at_epoch(1).into_values().next().unwrap();
        assert_eq!(watch.start(Some(0)), WatchStart::Changes(vec![(1, first)]));
    }
}
