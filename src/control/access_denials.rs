//! Audits requests that this node rejected before they reached the log: a missing role, a rejected certificate, or a
//! command in another identity's name. The state machine audits its own refusals.
//!
//! Invariants:
//!  1. The response never waits for the audit. A separate task proposes the entries.
//!  2. An identity gets at most [`MAX_PER_WINDOW`] distinct entries per [`WINDOW`], so that repeated attempts cannot
//!     fill the log. The first entry of its next window says how many were dropped.
//!  3. Without a leader, only the newest [`MAX_PENDING`] denials are kept.

use crate::api::Api;
use cryptorun_core::model::command::{Command, TurnedAway};
use cryptorun_core::model::users::Actor;
use cryptorun_platform::boxed;
use cryptorun_platform::clock::BootTime;
use cryptorun_platform::tls::DeniedLogin;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, mpsc};

const WINDOW: Duration = Duration::from_secs(60);
const MOST: usize = 10;
const WAITING_MAX: usize = 256;
/// Number of tracked identities at which expired windows are evicted. A cluster has fewer identities.
const IDENTITIES_MAX: usize = 1024;
const RETRY: Duration = Duration::from_secs(1);

/// Access denials that are not in the log yet.
#[derive(Default)]
pub(crate) struct AccessDenialLog {
    state: Mutex<State>,
    told: Notify,
}

#[derive(Default)]
struct State {
    recent: BTreeMap<Actor, RecentDenials>,
    waiting: VecDeque<TurnedAway>,
}

/// One identity's denials in its current window.
struct RecentDenials {
    since: BootTime,
    said: BTreeSet<(String, String)>,
    left_out: u64,
}

impl AccessDenialLog {
    pub fn note(&self, now: BootTime, who: Actor, subject: &str, why: &str) {
        let mut state = self.state();
        let over = |recent: &RecentDenials| now - recent.since >= WINDOW;
        if state.recent.len() >= IDENTITIES_MAX {
            state.recent.retain(|_, recent| !over(recent));
        }
        let begun = || RecentDenials { since: now, said: BTreeSet::new(), left_out: 0 };
        let recent = state.recent.entry(who.clone()).or_insert_with(begun);
        let mut why = why.to_owned();
        if over(recent) {
            if recent.left_out > 0 {
                why = format!("{why}; {} before it were not written down", recent.left_out);
            }
            *recent = begun();
        }
        let said = (subject.to_owned(), why.clone());
        if recent.said.contains(&said) {
            return;
        }
        if recent.said.len() == MOST {
            recent.left_out += 1;
            return;
        }
        recent.said.insert(said);
        if state.waiting.len() == WAITING_MAX {
            state.waiting.pop_front();
        }
        state.waiting.push_back(TurnedAway::new(who, subject, &why));
        drop(state);
        self.told.notify_one();
    }

    async fn next(&self) -> TurnedAway {
        loop {
            if let Some(next) = self.state().waiting.pop_front() {
                return next;
            }
            self.told.notified().await;
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Api {
    /// Queues an access denial for the audit log.
    pub(crate) fn record_denial(&self, who: Actor, subject: &str, why: &str) {
        self.access_denials().note(self.parts().platform.clock.boot(), who, subject, why);
    }
}

/// Proposes queued denials to the log until the task is aborted.
#[boxed]
pub async fn run(api: Api) {
    let me = Actor::Node(api.log().node());
    loop {
        let command = Command::TurnedAway(api.access_denials().next().await);
        // A retry after an unknown outcome is safe: the denial is audited only once.
        while let Err(error) = api.propose(me.clone(), None, command.clone()).await {
            if !error.may_pass() {
                tracing::warn!(%error, "cannot audit an access denial");
                break;
            }
            tokio::time::sleep(RETRY).await;
        }
    }
}

/// Queues an audit entry for each certificate rejected at this process's ports, until the channel closes.
pub async fn watch_logins(api: Api, mut logins: mpsc::Receiver<DeniedLogin>) {
    let me = Actor::Node(api.log().node());
    while let Some(login) = logins.recv().await {
        api.record_denial(me.clone(), "login", &login.to_string());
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

    fn waiting(access_denials: &AccessDenialLog) -> Vec<(String, String)> {
        let state = access_denials.state();
        state.waiting.iter().map(|away| (away.subject.clone(), away.why.clone())).collect()
    }

    #[test]
    fn the_same_refusal_is_told_once_a_minute_and_another_identity_has_its_own() {
        let (access_denials, clock) = (AccessDenialLog::default(), ManualClock::new(WallTime(1)));
        for _ in 0..3 {
            access_denials.note(clock.boot(), eve(), "P-1", "not_allowed: no approver");
        }
        access_denials.note(
            clock.boot(),
            Actor::Person("ben".into()),
            "P-1",
            "not_allowed: no approver",
        );
        assert_eq!(waiting(&access_denials).len(), 2);
        clock.advance(WINDOW);
        access_denials.note(clock.boot(), eve(), "P-1", "not_allowed: no approver");
        assert_eq!(waiting(&access_denials).len(), 3);
    }

    #[test]
    fn who_knocks_all_day_is_told_of_within_bounds_and_counted_beyond() {
        let (access_denials, clock) = (AccessDenialLog::default(), ManualClock::new(WallTime(1)));
        for n in 0..100 {
            access_denials.note(clock.boot(), eve(), &format!("/v1/{n}"), "no");
        }
        assert_eq!(waiting(&access_denials).len(), MOST);
        clock.advance(WINDOW);
        access_denials.note(clock.boot(), eve(), "P-1", "no");
        let last = waiting(&access_denials).pop();
        let text = "no; 90 before it were not written down";
        assert_eq!(last, Some(("P-1".to_owned(), text.to_owned())));
    }

    #[test]
    fn without_a_leader_the_newest_wait() {
        let (access_denials, clock) = (AccessDenialLog::default(), ManualClock::new(WallTime(1)));
        for n in 0..=WAITING_MAX {
            access_denials.note(clock.boot(), Actor::Worker(format!("w-{n}")), "login", "no");
        }
        let waiting = waiting(&access_denials);
        assert_eq!(waiting.len(), WAITING_MAX);
        assert_eq!(
            access_denials.state().waiting.front().map(|a| a.who.clone()),
            Some(Actor::Worker("w-1".into()))
        );
    }
}
