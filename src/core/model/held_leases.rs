//! Lease tracking on the holder's side, as a pure function of the renewals sent, the responses and the clock.
//!
//! The caller passes in times as nanoseconds of the host's CLOCK_BOOTTIME, and handles the network, retries and the end
//! of a lease. The right to write comes only from the response to the session's own outstanding renewal, never from a
//! replica or a pushed update.
//!
//! Invariants:
//!  1. A lease's deadline is counted from the *first* attempt of the renewal that extended it.
//!  2. Only a response that matches the outstanding (cluster, session, seq) is accepted, and it extends only the leases
//!     that it lists.
//!  3. Once a release or handover is sent, the holder never acts under that token again, unless the Raft log shows that
//!     the request was refused.
//!  4. After its deadline, a lease is revived only by a later renewal that lists it.

use crate::model::command::Renewed;
use crate::model::config::ClusterId;
use crate::model::scope::ScopeId;
use crate::model::session::SessionKey;
use crate::types::time::Timing;
use crate::types::token::Token;
use std::collections::{BTreeMap, BTreeSet};

/// A reading of the host's CLOCK_BOOTTIME, in nanoseconds.
pub type BootNs = u64;

/// A lease as its holder sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeldLease {
    /// The fencing token to send with every write.
    pub token: Token,
    /// The position after which this lease's first record is written.
    pub start: crate::types::position::Position,
    /// The holder may act only strictly before this time.
    pub deadline: BootNs,
}

/// A renewal that is waiting for its response.
#[derive(Clone, Debug, PartialEq, Eq)]
struct OutstandingRenewal {
    seq: u64,
    /// The clock reading from before the first attempt was sent. Retries do not change it.
    first_sent: BootNs,
}

/// The leases of one session, with the deadlines until which the holder may act on them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldLeases {
    timing: Timing,
    cluster: ClusterId,
    session: SessionKey,
    seq: u64,
    outstanding: Option<OutstandingRenewal>,
    held: BTreeMap<ScopeId, HeldLease>,
    /// The deadline of the leases that the last response extended.
    session_deadline: BootNs,
    /// Relinquished tokens, which a late response must not revive.
    relinquished: BTreeSet<(ScopeId, Token)>,
}

impl HeldLeases {
    /// Creates the state for a newly opened session, which holds no lease yet.
    pub fn new(timing: Timing, opened: &Renewed) -> Self {
        Self {
            timing,
            cluster: opened.cluster,
            session: opened.session.clone(),
            seq: opened.seq,
            outstanding: None,
            held: BTreeMap::new(),
            session_deadline: 0,
            relinquished: BTreeSet::new(),
        }
    }

    pub fn session(&self) -> &SessionKey {
        &self.session
    }

    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Starts a renewal attempt and returns the sequence number to send. `now` must be read before sending. If a
    /// renewal is outstanding, this is a retry and keeps the first attempt's number and time.
    pub fn begin_attempt(&mut self, now: BootNs) -> u64 {
        let next = self.seq + 1;
        self.outstanding.get_or_insert(OutstandingRenewal { seq: next, first_sent: now }).seq
    }

    /// Applies a renewal response. Returns `false` and changes nothing unless it matches the outstanding renewal.
    pub fn apply_response(&mut self, response: &Renewed) -> bool {
        let is_own_session = response.cluster == self.cluster && response.session == self.session;
        let Some(sent) = self.outstanding.take_if(|o| is_own_session && o.seq == response.seq)
        else {
            return false;
        };
        self.seq = sent.seq;
        let span = self.timing.holder_span().0.saturating_mul(1_000_000);
        let deadline = sent.first_sent.saturating_add(span);
        for lease in &response.extended {
            let key = (lease.scope.clone(), lease.token);
            if !self.relinquished.contains(&key) {
                let held = HeldLease { token: lease.token, start: lease.start, deadline };
                self.held.insert(lease.scope.clone(), held);
            }
        }
        // A lease that the response does not list expires at its previous deadline.
        self.held.retain(|_, held| held.deadline > sent.first_sent);
        self.session_deadline = deadline;
        true
    }

    /// Moves all deadlines earlier, because the clock has missed this much time.
    pub fn shorten(&mut self, missed: BootNs) {
        let held = self.held.values_mut().map(|held| &mut held.deadline);
        let outstanding = self.outstanding.as_mut().map(|it| &mut it.first_sent);
        for time in held.chain(outstanding).chain([&mut self.session_deadline]) {
            *time = time.saturating_sub(missed);
        }
    }

    /// Returns whether the session's leases have expired because the cluster stopped responding. A single lease that
    /// the cluster declined to extend does not count: it expires without affecting the session's other leases.
    pub fn has_session_expired(&self, now: BootNs) -> bool {
        now >= self.session_deadline && !self.held.is_empty()
    }

    /// Returns the token under which a write may be made visible, or `None` without a live lease. `now` must be read at
    /// the time of the check, and the token must accompany the write.
    pub fn may_act(&self, scope: &ScopeId, now: BootNs) -> Option<Token> {
        self.held.get(scope).filter(|held| now < held.deadline).map(|held| held.token)
    }

    /// Returns the scope's lease, even if its deadline has passed.
    pub fn held(&self, scope: &ScopeId) -> Option<HeldLease> {
        self.held.get(scope).copied()
    }

    /// Returns all leases, including any whose deadline has passed.
    pub fn all(&self) -> impl Iterator<Item = (&ScopeId, &HeldLease)> {
        self.held.iter()
    }

    /// Gives up a lease, so that the holder never acts under its token again. Must be called before a release or
    /// handover is sent.
    pub fn relinquish(&mut self, scope: &ScopeId) -> Option<Token> {
        let held = self.held.remove(scope)?;
        self.relinquished.insert((scope.clone(), held.token));
        Some(held.token)
    }

    /// Allows a later renewal to revive a relinquished token. Call this only once the Raft log shows that the release
    /// or handover was refused.
    pub fn undo_relinquish(&mut self, scope: &ScopeId, token: Token) {
        self.relinquished.remove(&(scope.clone(), token));
    }

    /// Relinquishes all leases and returns their scopes. Used when the session ends or is suspended.
    pub fn relinquish_all(&mut self) -> Vec<ScopeId> {
        let all: Vec<ScopeId> = self.held.keys().cloned().collect();
        for scope in &all {
            self.relinquish(scope);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::command::Extended;
    use crate::model::scope::Tier;
    use crate::types::position::Position;
    use crate::types::time::{LogTime, Profile};
    use proptest::prelude::*;

    const MS: u64 = 1_000_000;
    const TOKEN: Token = Token { incarnation: 0, epoch: 1 };

    fn warm() -> ScopeId {
        ScopeId::new(Tier::Warm, "global")
    }

    fn response(seq: u64, leases: &[Token]) -> Renewed {
        Renewed {
            cluster: ClusterId(7),
            session: SessionKey { worker: "w1".into(), boot: 1 },
            seq,
            now: LogTime(0),
            extended: leases
                .iter()
                .map(|token| Extended { scope: warm(), token: *token, start: Position::START })
                .collect(),
            withheld: Vec::new(),
        }
    }

    fn leases() -> HeldLeases {
        HeldLeases::new(Timing::of(Profile::Wan), &response(0, &[]))
    }

    #[test]
    fn a_retry_keeps_the_time_of_the_first_attempt() {
        let mut leases = leases();
        assert_eq!(leases.begin_attempt(1000 * MS), 1);
        assert_eq!(leases.begin_attempt(5000 * MS), 1);
        assert!(leases.apply_response(&response(1, &[TOKEN])));
        assert_eq!(leases.held(&warm()).unwrap().deadline, (1000 + 9400) * MS);
    }

    #[test]
    fn only_the_response_to_the_outstanding_renewal_is_accepted() {
        let mut leases = leases();
        assert!(!leases.apply_response(&response(1, &[TOKEN])), "nothing was sent");
        leases.begin_attempt(0);
        let mut other = response(1, &[TOKEN]);
        other.cluster = ClusterId(8);
        assert!(!leases.apply_response(&other), "response from another cluster");
        assert!(!leases.apply_response(&response(2, &[TOKEN])), "wrong sequence number");
        assert!(leases.apply_response(&response(1, &[TOKEN])));
        assert!(!leases.apply_response(&response(1, &[TOKEN])), "duplicate response");
    }

    #[test]
    fn late_response_does_not_revive_a_relinquished_lease() {
        let mut leases = leases();
        leases.begin_attempt(0);
        leases.apply_response(&response(1, &[TOKEN]));
        leases.begin_attempt(1);
        assert_eq!(leases.relinquish(&warm()), Some(TOKEN));
        leases.apply_response(&response(2, &[TOKEN]));
        assert_eq!(leases.may_act(&warm(), 2), None);
        leases.undo_relinquish(&warm(), TOKEN);
        leases.begin_attempt(3);
        leases.apply_response(&response(3, &[TOKEN]));
        assert_eq!(leases.may_act(&warm(), 4), Some(TOKEN));
    }

    #[test]
    fn unlisted_lease_expires_at_its_previous_deadline() {
        let mut leases = leases();
        leases.begin_attempt(0);
        leases.apply_response(&response(1, &[TOKEN]));
        leases.begin_attempt(2000 * MS);
        leases.apply_response(&response(2, &[]));
        assert_eq!(leases.may_act(&warm(), 9400 * MS - 1), Some(TOKEN));
        assert_eq!(leases.may_act(&warm(), 9400 * MS), None);
    }

    #[derive(Clone, Debug)]
    enum Event {
        Attempt,
        Response(u64),
        GiveUp,
    }

    proptest! {
        /// Whichever messages are lost, delayed or duplicated, no deadline is later than the first attempt of an
        /// acknowledged renewal plus [`Timing::holder_span`].
        #[test]
        fn deadline_is_bounded_by_first_attempt_plus_holder_span(
            events in prop::collection::vec(
                (0u64..3000, prop_oneof![
                    3 => Just(Event::Attempt),
                    3 => (0u64..12).prop_map(Event::Response),
                    1 => Just(Event::GiveUp),
                ]), 1..60),
        ) {
            let mut leases = leases();
            let (mut now, mut first) = (0u64, BTreeMap::new());
            let mut gone = false;
            for (step, event) in events {
                now += step * MS;
                match event {
                    Event::Attempt => {
                        let seq = leases.begin_attempt(now);
                        first.entry(seq).or_insert(now);
                    }
                    Event::Response(seq) => {
                        leases.apply_response(&response(seq, &[TOKEN]));
                    }
                    Event::GiveUp => gone |= leases.relinquish(&warm()).is_some(),
                }
                prop_assert!(!(gone && leases.may_act(&warm(), now).is_some()));
                if let Some(held) = leases.held(&warm()) {
                    let last = first.range(..=leases.seq).next_back().map(|(_, at)| *at).unwrap();
                    prop_assert!(held.deadline <= last + 9400 * MS);
                }
            }
        }
    }
}
