//! The periods during which this process believed that it held a lease, per token and by its own clock.
//!
//! The write journals show only when a process wrote, but it may still hold the lease between two writes. Measuring the
//! gap between two holders therefore needs these periods. They are kept only in memory, because a process that has
//! exited holds no lease.

use cryptorun_core::model::held_leases::{BootNs, HeldLease};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::token::Token;
use serde::{Deserialize, Serialize};

/// Maximum number of lease-holding periods kept; the oldest are dropped. An epoch normally has one such period.
pub const SPANS_MAX: usize = 1_000;

/// An unbroken period of holding a lease under one token, in nanoseconds of `CLOCK_BOOTTIME`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseSpan {
    pub scope: ScopeId,
    pub token: Token,
    /// When the first response that listed the lease arrived.
    pub from_boot_ns: BootNs,
    /// The lease's deadline, or the time at which it was given up.
    pub until_boot_ns: BootNs,
    /// Whether the span ended before its deadline, through a handover, a release or the end of the session.
    pub let_go: bool,
}

#[derive(Debug, Default)]
pub struct LeaseHistory(Vec<LeaseSpan>);

impl LeaseHistory {
    /// Records that a renewal response granted or extended this lease.
    pub fn holds(&mut self, now: BootNs, scope: &ScopeId, held: &HeldLease) {
        let same =
            |b: &&mut LeaseSpan| b.token == held.token && !b.let_go && now <= b.until_boot_ns;
        let last = self.0.iter_mut().rev().find(|span| span.scope == *scope);
        if let Some(last) = last.filter(same) {
            last.until_boot_ns = held.deadline;
            return;
        }
        if held.deadline <= now {
            return; // The lease expired before the response arrived.
        }
        if self.0.len() >= SPANS_MAX {
            self.0.remove(0);
        }
        self.0.push(LeaseSpan {
            scope: scope.clone(),
            token: held.token,
            from_boot_ns: now,
            until_boot_ns: held.deadline,
            let_go: false,
        });
    }

    /// Ends the current lease-holding period of `scope` at `now`. If `scope` is `None`, ends the periods of all scopes.
    pub fn record_release(&mut self, now: BootNs, scope: Option<&ScopeId>) {
        let of = |span: &&mut LeaseSpan| scope.is_none_or(|scope| span.scope == *scope);
        for span in self.0.iter_mut().filter(of).filter(|span| now < span.until_boot_ns) {
            (span.until_boot_ns, span.let_go) = (now, true);
        }
    }

    /// Returns all lease-holding periods in the order in which they began.
    pub fn all(&self) -> Vec<LeaseSpan> {
        self.0.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_core::model::scope::Tier;
    use cryptorun_core::types::position::Position;

    fn warm_scope() -> ScopeId {
        ScopeId::new(Tier::Warm, "global")
    }

    fn held_lease(epoch: u64, deadline: BootNs) -> HeldLease {
        HeldLease { token: Token { incarnation: 0, epoch }, start: Position::START, deadline }
    }

    fn spans(history: &LeaseHistory) -> Vec<(u64, BootNs, BootNs, bool)> {
        let all = history.all();
        all.iter().map(|b| (b.token.epoch, b.from_boot_ns, b.until_boot_ns, b.let_go)).collect()
    }

    #[test]
    fn renewals_make_one_span_that_ends_with_the_last_deadline() {
        let mut history = LeaseHistory::default();
        history.holds(10, &warm_scope(), &held_lease(1, 100));
        history.holds(60, &warm_scope(), &held_lease(1, 150));
        assert_eq!(spans(&history), [(1, 10, 150, false)]);
        // After the deadline has passed, a renewal starts a new span even under the same token.
        history.holds(160, &warm_scope(), &held_lease(1, 250));
        assert_eq!(spans(&history), [(1, 10, 150, false), (1, 160, 250, false)]);
    }

    #[test]
    fn release_ends_a_span_and_a_renewal_starts_another() {
        let mut history = LeaseHistory::default();
        history.holds(10, &warm_scope(), &held_lease(1, 100));
        history.record_release(40, Some(&warm_scope()));
        history.record_release(50, None);
        assert_eq!(spans(&history), [(1, 10, 40, true)]);
        history.holds(70, &warm_scope(), &held_lease(1, 170));
        assert_eq!(spans(&history), [(1, 10, 40, true), (1, 70, 170, false)]);
    }

    #[test]
    fn response_after_its_deadline_records_no_span() {
        let mut history = LeaseHistory::default();
        history.holds(100, &warm_scope(), &held_lease(1, 100));
        assert_eq!(spans(&history), []);
    }
}
