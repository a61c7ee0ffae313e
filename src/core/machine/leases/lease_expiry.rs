//! Lease expiry: which session may write a scope, and until when.
//!
//! A grant names one holder, under a token that was reserved for it. The holder renews its session. When it stops, the
//! lease expires and the scope may be granted to another session. A takeover never waits for the old holder to respond:
//! its late writes are rejected because of their token.
//!
//! Invariants:
//!  1. A scope has at most one lease.
//!  2. A later grant has a higher token.
//!  3. A lease expires by `LogTime` alone, with or without a `Tick`, so every node agrees on the moment. An expired
//!     lease never becomes live again.
//!
//! Expiry deliberately uses no wall clock. No expiry time is stored per lease, so that a renewal costs the same however
//! many leases its session holds.

use crate::machine::Machine;
use crate::model::scope::{Lease, Scope, ScopeId};
use crate::model::session::{Session, SessionKey};
use crate::types::time::{LogTime, Timing};

/// Returns when a session expires: its last renewal plus `TTL·(1+ρ)`, where ρ is the tolerated clock rate error.
pub fn session_expires(session: &Session, timing: &Timing) -> LogTime {
    session.renewed_at + timing.expiry()
}

/// Returns when a lease expires: together with its session, or earlier if the latest renewals did not extend this
/// lease.
pub fn lease_expiry_time(lease: &Lease, session: &Session, timing: &Timing) -> LogTime {
    lease.withheld_from.unwrap_or(session.renewed_at) + timing.expiry()
}

impl Machine {
    /// Returns when a scope's lease expires unless it is renewed, or `None` if the scope has no holder.
    pub fn lease_expires(&self, scope: &Scope) -> Option<LogTime> {
        let lease = scope.lease.as_ref()?;
        let session = self.leases.sessions.get(&lease.holder)?;
        Some(lease_expiry_time(lease, session, self.timing()?))
    }

    /// Returns a scope's lease, if it has not expired at the state machine's time.
    pub fn live_lease(&self, id: &ScopeId) -> Option<&Lease> {
        let scope = self.leases.scopes.get(id)?;
        let now = self.clock.now.log;
        self.lease_expires(scope).filter(|end| now < *end).and(scope.lease.as_ref())
    }

    /// Returns a session, if it is still allowed to renew and has not expired.
    pub fn live_session(&self, key: &SessionKey) -> Option<&Session> {
        self.leases.sessions.get(key).filter(|session| self.is_live(session))
    }

    /// Returns the sessions that are still allowed to renew and have not expired.
    pub fn live_sessions(&self) -> impl Iterator<Item = &Session> {
        self.leases.sessions.values().filter(|session| self.is_live(session))
    }

    /// Returns the live sessions of workers, without those of applications.
    pub fn live_workers(&self) -> impl Iterator<Item = &Session> {
        self.live_sessions().filter(|session| session.key.is_worker())
    }

    fn is_live(&self, session: &Session) -> bool {
        let now = self.clock.now.log;
        let in_time = |timing| now < session_expires(session, timing);
        !session.barred && self.timing().is_some_and(in_time)
    }

    /// Returns a session's unexpired leases.
    pub fn held_by<'a>(
        &'a self,
        key: &'a SessionKey,
    ) -> impl Iterator<Item = (&'a Scope, &'a Lease)> {
        let (now, timing) = (self.clock.now.log, self.timing());
        let session = self.leases.sessions.get(key);
        self.index.scopes_held_by(key).filter_map(move |id| {
            let scope = self.leases.scopes.get(id)?;
            let lease = scope.lease.as_ref()?;
            (now < lease_expiry_time(lease, session?, timing?)).then_some((scope, lease))
        })
    }

    /// Returns the configured lease timing, or `None` before initialization.
    pub fn timing(&self) -> Option<&Timing> {
        self.cluster.as_ref().map(|cluster| &cluster.config.timing)
    }
}
