//! Tracks lease changes for clients that route traffic by them.
//!
//! A [`LeaseWatch`] compares the leases after each batch of applied entries, and keeps the last [`EVENTS_MAX`] changes
//! with their indexes. A watcher that resumes from an older index gets the full state instead of a gap. Renewals are
//! not changes.
//!
//! Invariants: an event shows the exact state at its index, and indexes never decrease. A change that is undone within
//! one batch may be omitted, but the resulting state never is.

use crate::log::{Log, read_machine};
use crate::validity::LogClock;
use crate::views::live_holder;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::wire::LeaseState;
use cryptorun_platform::spawn::Spawn;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;

/// Number of changes kept for watchers that reconnect.
pub const EVENTS_MAX: usize = 4096;

/// Maximum time between updates of the index that watchers see.
const SEEN_EVERY: Duration = Duration::from_secs(1);

/// This node's recent lease changes. Clones share the same state.
#[derive(Clone)]
pub struct LeaseWatch(Arc<Shared>);

struct Shared {
    kept: Mutex<Kept>,
    /// The last log index that was checked for changes.
    seen: watch::Sender<u64>,
    clock: LogClock,
}

#[derive(Default)]
struct Kept {
    now: BTreeMap<ScopeId, LeaseState>,
    events: VecDeque<(u64, LeaseState)>,
    /// Every change after this index is in `events`.
    complete_from: u64,
}

/// The first data that a watcher receives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// Every change after the requested index.
    Changes(Vec<(u64, LeaseState)>),
    /// The full state, because the watcher gave no index.
    Fresh(u64, Vec<LeaseState>),
    /// The full state, because the requested index is too old.
    Gone(u64, Vec<LeaseState>),
}

impl Default for LeaseWatch {
    fn default() -> Self {
        Self(Arc::new(Shared {
            kept: Mutex::default(),
            seen: watch::Sender::new(0),
            clock: LogClock::default(),
        }))
    }
}

impl LeaseWatch {
    /// Spawns a task that tracks lease changes until the log stops.
    pub fn follow(&self, log: Arc<dyn Log>, spawn: &dyn Spawn) {
        let this = self.clone();
        let first = read_machine(&*log, |machine, index| (index, states(machine)));
        {
            let mut kept = this.kept();
            kept.now = first.1;
            kept.complete_from = first.0;
            this.0.seen.send_replace(first.0);
        }
        let mut last_change = log.last_change();
        let task = async move {
            loop {
                tokio::select! {
                    changed = last_change.changed() => if changed.is_err() { return },
                    () = tokio::time::sleep(SEEN_EVERY) => {}
                }
                let (index, now) = read_machine(&*log, |machine, index| (index, states(machine)));
                this.note(index, now);
            }
        };
        spawn.spawn("lease watch", Box::pin(task));
    }

    /// Records the lease states at `index`, and adds an event for each one that changed.
    pub fn note(&self, index: u64, now: BTreeMap<ScopeId, LeaseState>) {
        let mut kept = self.kept();
        let changed: Vec<LeaseState> = now
            .values()
            .filter(|state| kept.now.get(&state.scope) != Some(*state))
            .cloned()
            .collect();
        for state in changed {
            if kept.events.len() == EVENTS_MAX
                && let Some((dropped, _)) = kept.events.pop_front()
            {
                kept.complete_from = dropped;
            }
            kept.events.push_back((index, state));
        }
        kept.now = now;
        drop(kept);
        self.0.seen.send_replace(index);
    }

    /// Returns the data for a watcher that has seen every change up to `from`.
    pub fn start(&self, from: Option<u64>) -> Start {
        let kept = self.kept();
        let index = *self.0.seen.borrow();
        let state = || kept.now.values().cloned().collect();
        match from {
            None => Start::Fresh(index, state()),
            Some(from) if from < kept.complete_from => Start::Gone(index, state()),
            Some(from) => {
                Start::Changes(kept.events.iter().filter(|(at, _)| *at > from).cloned().collect())
            }
        }
    }

    /// Watches the index up to which changes are known.
    pub fn seen(&self) -> watch::Receiver<u64> {
        self.0.seen.subscribe()
    }

    /// Returns the clock that the validity of leases is counted on.
    pub fn clock(&self) -> &LogClock {
        &self.0.clock
    }

    fn kept(&self) -> MutexGuard<'_, Kept> {
        self.0.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the lease state of every scope.
pub fn states(machine: &Machine) -> BTreeMap<ScopeId, LeaseState> {
    machine
        .scopes()
        .values()
        .map(|scope| {
            let holder = live_holder(machine, scope);
            let state = LeaseState {
                scope: scope.id.clone(),
                phase: scope.phase.clone(),
                holder: holder.map(|session| session.region.clone()),
                session: holder.map(|session| session.key.clone()),
                token: scope.epoch().map(|epoch| epoch.token).unwrap_or_default(),
                assigned: scope.assigned.clone(),
            };
            (scope.id.clone(), state)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_core::model::scope::{Phase, Tier};
    use cryptorun_core::types::token::Token;

    fn at(epoch: u64) -> BTreeMap<ScopeId, LeaseState> {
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
    fn a_watcher_misses_nothing_or_is_told_so() {
        let watch = LeaseWatch::default();
        for epoch in 1..=EVENTS_MAX as u64 + 10 {
            watch.note(epoch * 2, at(epoch));
        }
        let last = EVENTS_MAX as u64 + 10;
        match watch.start(Some(last * 2 - 4)) {
            Start::Changes(events) => {
                assert_eq!(
                    events.iter().map(|(i, _)| *i).collect::<Vec<_>>(),
                    [last * 2 - 2, last * 2]
                );
            }
            other => panic!("{other:?}"),
        }
        assert!(matches!(watch.start(Some(19)), Start::Gone(index, _) if index == last * 2));
        assert!(matches!(watch.start(Some(20)), Start::Changes(_)));
        assert!(matches!(watch.start(None), Start::Fresh(_, state) if state.len() == 1));
    }

    #[test]
    fn the_same_state_again_is_no_event() {
        let watch = LeaseWatch::default();
        watch.note(1, at(1));
        watch.note(2, at(1));
        assert_eq!(
            watch.start(Some(0)),
            Start::Changes(vec![(1, at(1).into_values().next().unwrap())])
        );
    }
}
