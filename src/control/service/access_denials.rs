//! Audits requests that this node rejected before they reached the log: a missing role, a rejected certificate, or a
//! command in another identity's name. The state machine audits its own refusals.
//!
//! Invariants:
//!  1. The response never waits for the audit. A separate task proposes the entries.
//!  2. An identity gets at most [`MAX_PER_WINDOW`] distinct entries per [`WINDOW`], so that repeated attempts cannot
//!     fill the log. The first entry of its next window says how many were dropped.
//!  3. Without a leader, only the newest [`MAX_PENDING`] denials are kept.

use crate::service::Service;
use cryptorun_core::model::command::{Command, TurnedAway};
use cryptorun_core::model::users::Actor;
use cryptorun_platform::clock::BootTime;
use cryptorun_platform::tls::DeniedLogin;
use cryptorun_platform::{boxed, lock};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{Notify, mpsc};

const WINDOW: Duration = Duration::from_secs(60);
const MAX_PER_WINDOW: usize = 10;
const MAX_PENDING: usize = 256;
/// When this many identities are tracked, those whose rate-limit window has expired are evicted. A real cluster has
/// fewer identities.
const IDENTITIES_MAX: usize = 1024;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Access denials that are not in the log yet.
#[derive(Default)]
pub(crate) struct AccessDenialLog {
    state: Mutex<State>,
    queued: Notify,
}

#[derive(Default)]
struct State {
    recent: BTreeMap<Actor, RecentDenials>,
    queued_denials: VecDeque<TurnedAway>,
}

/// One identity's access denials in its current rate-limit window.
struct RecentDenials {
    since: BootTime,
    recorded: BTreeSet<(String, String)>,
    dropped: u64,
}

impl AccessDenialLog {
    pub fn record(&self, now: BootTime, actor: Actor, subject: &str, reason: &str) {
        let mut state = self.state();
        let is_expired = |recent: &RecentDenials| now - recent.since >= WINDOW;
        if state.recent.len() >= IDENTITIES_MAX {
            state.recent.retain(|_, recent| !is_expired(recent));
        }
        let new_window = || RecentDenials { since: now, recorded: BTreeSet::new(), dropped: 0 };
        let recent = state.recent.entry(actor.clone()).or_insert_with(new_window);
        let mut reason = reason.to_owned();
        if is_expired(recent) {
            if recent.dropped > 0 {
                reason = format!("{reason}; {} before it were not written down", recent.dropped);
            }
            *recent = new_window();
        }
        let denial = (subject.to_owned(), reason.clone());
        if recent.recorded.contains(&denial) {
            return;
        }
        if recent.recorded.len() == MAX_PER_WINDOW {
            recent.dropped += 1;
            return;
        }
        recent.recorded.insert(denial);
        if state.queued_denials.len() == MAX_PENDING {
            state.queued_denials.pop_front();
        }
        state.queued_denials.push_back(TurnedAway::new(actor, subject, &reason));
        drop(state);
        self.queued.notify_one();
    }

    async fn next_denial(&self) -> TurnedAway {
        loop {
            if let Some(next) = self.state().queued_denials.pop_front() {
                return next;
            }
            self.queued.notified().await;
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

impl Service {
    /// Queues an access denial for the audit log.
    pub(crate) fn record_denial(&self, actor: Actor, subject: &str, reason: &str) {
        self.state.access_denials.record(self.boot_time(), actor, subject, reason);
    }
}

/// Proposes queued denials to the log until the task is aborted.
#[boxed]
pub async fn run(service: Service) {
    let me = Actor::Node(service.log().node());
    loop {
        let command = Command::TurnedAway(service.state.access_denials.next_denial().await);
        // A retry after an unknown outcome is safe: the denial is audited only once.
        while let Err(error) = service.propose(me.clone(), None, command.clone()).await {
            if !error.is_retryable() {
                tracing::warn!(%error, "cannot audit an access denial");
                break;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Queues an audit entry for each certificate rejected at this process's ports, until the channel closes.
pub async fn watch_logins(service: Service, mut logins: mpsc::Receiver<DeniedLogin>) {
    let me = Actor::Node(service.log().node());
    while let Some(login) = logins.recv().await {
        service.record_denial(me.clone(), "login", &login.to_string());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_core::types::time::WallTime;
    use cryptorun_platform::clock::{Clock, ManualClock};

    fn eve() -> Actor {
        Actor::Person("eve".into())
    }

    fn queued_denials(access_denials: &AccessDenialLog) -> Vec<(String, String)> {
        let state = access_denials.state();
        state.queued_denials.iter().map(|away| (away.subject.clone(), away.why.clone())).collect()
    }

    #[test]
    fn identical_denial_is_recorded_once_per_window_and_identity() {
        let (access_denials, clock) = (AccessDenialLog::default(), ManualClock::new(WallTime(1)));
        for _ in 0..3 {
            access_denials.record(clock.boot(), eve(), "P-1", "not_allowed: no approver");
        }
        let ben = Actor::Person("ben".into());
        access_denials.record(clock.boot(), ben, "P-1", "not_allowed: no approver");
        assert_eq!(queued_denials(&access_denials).len(), 2);
        clock.advance(WINDOW);
        access_denials.record(clock.boot(), eve(), "P-1", "not_allowed: no approver");
        assert_eq!(queued_denials(&access_denials).len(), 3);
    }

    #[test]
    fn denials_beyond_the_limit_are_only_counted() {
        let (access_denials, clock) = (AccessDenialLog::default(), ManualClock::new(WallTime(1)));
        for n in 0..100 {
            access_denials.record(clock.boot(), eve(), &format!("/v1/{n}"), "no");
        }
        assert_eq!(queued_denials(&access_denials).len(), MAX_PER_WINDOW);
        clock.advance(WINDOW);
        access_denials.record(clock.boot(), eve(), "P-1", "no");
        let last = queued_denials(&access_denials).pop();
        let text = "no; 90 before it were not written down";
        assert_eq!(last, Some(("P-1".to_owned(), text.to_owned())));
    }

    #[test]
    fn full_queue_keeps_the_newest_denials() {
        let (access_denials, clock) = (AccessDenialLog::default(), ManualClock::new(WallTime(1)));
        for n in 0..=MAX_PENDING {
            access_denials.record(clock.boot(), Actor::Worker(format!("w-{n}")), "login", "no");
        }
        assert_eq!(queued_denials(&access_denials).len(), MAX_PENDING);
        assert_eq!(access_denials.state().queued_denials[0].who, Actor::Worker("w-1".into()));
    }
}
