//! Computes how long each lease remains valid, for clients that watch the leases.
//!
//! The state machine knows only the time of its last entry, and that time stops advancing without a quorum. The node
//! therefore asks the leader for the current [`LogTime`], and adds the time that has elapsed since just before it sent
//! the request.
//!
//! Invariant: a lease is never reported as valid when it could have expired.

use crate::log::{ReplicatedLog, read_machine};
use crate::peer_rpc::{PeerReply, PeerRequest, ask};
use crate::views::holder_session;
use cryptorun_core::model::scope::Scope;
use cryptorun_core::types::time::{LogTime, Millis};
use cryptorun_core::wire::ValidLease;
use cryptorun_platform::clock::{BootTime, Clock};
use cryptorun_platform::lock;
use std::sync::Mutex;
use std::time::Duration;

/// How long a reading of the leader's time is reused for all watchers before it is requested again.
const READING_MAX_AGE: Duration = Duration::from_secs(1);
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// A clock that gives an upper bound on the cluster's current [`LogTime`].
#[derive(Default)]
pub struct LogClock {
    /// The leader's LogTime, and the local time just before it was requested.
    reading: Mutex<Option<(LogTime, BootTime)>>,
    refreshing: tokio::sync::Mutex<()>,
}

impl LogClock {
    /// Requests the leader's time, unless the last reading is recent. A failure keeps the last reading.
    pub async fn refresh(&self, log: &dyn ReplicatedLog, clock: &dyn Clock) {
        let Ok(_guard) = tokio::time::timeout(LEADER_TIMEOUT, self.refreshing.lock()).await else {
            return;
        };
        let requested_at = clock.boot();
        if self.reading().is_some_and(|(_, at)| requested_at - at < READING_MAX_AGE) {
            return;
        }
        let leader = log.leadership().borrow().leader;
        let time = match leader.filter(|leader| *leader != log.node()) {
            None => log.log_time(),
            Some(leader) => match ask(log, leader, &PeerRequest::LogTime, LEADER_TIMEOUT).await {
                Ok(PeerReply::LogTime(time)) => time,
                _ => None,
            },
        };
        if let Some(time) = time {
            *lock(&self.reading) = Some((time, requested_at));
        }
    }

    /// Returns the leases that are certain not to have expired at `now`.
    pub fn valid_leases(&self, log: &dyn ReplicatedLog, now: BootTime) -> Vec<ValidLease> {
        let Some((then, at)) = self.reading() else { return Vec::new() };
        read_machine(log, |machine, _| {
            let Some(timing) = machine.timing() else { return Vec::new() };
            // Allow for clock drift in both directions: the leader's clock may run fast while this node's clock runs
            // slow.
            let elapsed = Millis::from(now - at).0;
            let drift = (elapsed * 2 * u64::from(timing.rate_error_permille)).div_ceil(1000);
            let latest = then + Millis(elapsed + drift);
            // A lease holder stops using its lease this long before the cluster considers the lease expired.
            let margin = Millis(timing.expiry().0 - timing.holder_span().0);
            let valid = |scope: &Scope| {
                let left = machine.lease_expires(scope)?.since(latest + margin);
                let (token, holder) =
                    (scope.lease.as_ref()?.token, holder_session(machine, scope)?);
                (left > Millis::ZERO).then(|| ValidLease {
                    scope: scope.id.clone(),
                    holder: holder.region.clone(),
                    token,
                    fencing_token: token.to_integer(),
                    valid_for_ms: left.0,
                })
            };
            machine.scopes().values().filter_map(valid).collect()
        })
    }

    fn reading(&self) -> Option<(LogTime, BootTime)> {
        *lock(&self.reading)
    }
}
