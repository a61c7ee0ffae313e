//! Enforces the venues' documented rate limits for each named client.
//!
//! On loopback all clients share one address, so `?client=NAME` takes the place of the IP address. Unnamed clients are
//! exempt, so that scenarios can read the venues' trade lists.

use crate::protocol::Exchange;
use cryptorun_platform::clock::{BootTime, Clock};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The grace period for requests that were already in flight when a client was throttled.
const IN_FLIGHT_GRACE_PERIOD: Duration = Duration::from_secs(2);
/// Binance's shortest ban for a client that ignores a 429 response.
const BAN_DURATION: Duration = Duration::from_secs(120);
/// When the limiter tracks this many sliding windows, it removes the expired ones.
const WINDOWS_MAX: usize = 10_000;

/// Under a limit for the whole address, this many requests may come at once, and then one each second.
const ADDRESS_BURST: Duration = Duration::from_secs(30);
const ADDRESS_INTERVAL: Duration = Duration::from_secs(1);

/// A rate limit: a total of at most `weight` within any `window`.
#[derive(Clone, Copy, Debug)]
pub struct Limit {
    pub name: &'static str,
    pub weight: u32,
    pub window: Duration,
}

impl Limit {
    pub const fn new(name: &'static str, weight: u32, window_secs: u64) -> Self {
        Self { name, weight, window: Duration::from_secs(window_secs) }
    }
}

/// The rejection of a REST request by a rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Throttled {
    pub retry_after: Duration,
    /// Whether the client is banned rather than only throttled.
    pub is_ban: bool,
}

pub struct VenueRateLimiter {
    clock: Arc<dyn Clock>,
    state: Mutex<Usage>,
}

#[derive(Default)]
struct Usage {
    /// The recent requests for each limit name and key. Each entry holds the time when the request leaves the sliding
    /// window, and the request's weight.
    windows: BTreeMap<(&'static str, String), VecDeque<(BootTime, u32)>>,
    /// For each venue, an injected rate limit fault: its end time, and whether it is a ban.
    injected: BTreeMap<Exchange, (BootTime, bool)>,
    /// For each venue with a limit for the whole address: its end time, and when its allowance is full again.
    by_address: BTreeMap<Exchange, (BootTime, BootTime)>,
    /// For each throttled client: the start time, the end time, and whether it is banned.
    throttled: BTreeMap<(Exchange, String), (BootTime, BootTime, bool)>,
    exceeded: BTreeMap<&'static str, u64>,
}

impl VenueRateLimiter {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, state: Mutex::default() }
    }

    /// Charges `weight` against the rate limit, which is counted separately for each `key`. If the limit would be
    /// exceeded, returns how long the client has to wait.
    pub fn spend(&self, limit: Limit, key: &str, weight: u32) -> Result<(), Duration> {
        let (now, mut usage) = (self.clock.boot(), self.lock());
        if usage.windows.len() >= WINDOWS_MAX {
            usage.windows.retain(|_, spent| spent.back().is_some_and(|(until, _)| *until > now));
        }
        let spent = usage.windows.entry((limit.name, key.to_owned())).or_default();
        while spent.pop_front_if(|(until, _)| *until <= now).is_some() {}
        if spent.iter().map(|(_, weight)| weight).sum::<u32>() + weight <= limit.weight {
            spent.push_back((now + limit.window, weight));
            return Ok(());
        }
        let wait = spent.front().map_or(limit.window, |(until, _)| *until - now);
        drop(usage);
        self.count_exceeded(limit.name);
        Err(wait)
    }

    /// Admits or rejects a REST request that costs `weight` of `limit`. The limit is counted separately for each client
    /// and `subject`, such as a pair or a route.
    pub fn admit_request(
        &self,
        exchange: Exchange,
        client: &str,
        (limit, subject, weight): (Limit, &str, u32),
    ) -> Result<(), Throttled> {
        let (now, key) = (self.clock.boot(), (exchange, client.to_owned()));
        let throttled =
            self.lock().throttled.get(&key).copied().filter(|(_, until, _)| now < *until);
        let injected =
            self.lock().injected.get(&exchange).copied().filter(|(until, _)| now < *until);
        let (since, until, is_ban) = match (throttled, injected) {
            (Some((since, until, _)), _) if now - since > IN_FLIGHT_GRACE_PERIOD => {
                self.count_exceeded("requests before Retry-After");
                (since, until.max(now + BAN_DURATION), true)
            }
            (Some(throttled), _) => throttled,
            (None, Some((until, is_ban))) => (now, until, is_ban),
            (None, None) => match self.spend(limit, &format!("{client} {subject}"), weight) {
                Ok(()) => return Ok(()),
                Err(wait) => (now, now + wait, false),
            },
        };
        // Kraken sends no `Retry-After`, so its clients cannot be banned for ignoring it.
        if exchange != Exchange::Kraken {
            self.lock().throttled.insert(key, (since, until, is_ban));
        }
        Err(Throttled { retry_after: until - now, is_ban })
    }

    /// Rejects all REST requests to a venue for `span`, as if another program had used up the limit.
    pub fn throttle(&self, exchange: Exchange, span: Duration, is_ban: bool) {
        self.lock().injected.insert(exchange, (self.clock.boot() + span, is_ban));
    }

    /// Counts all REST requests to a venue together for `span`.
    pub fn limit_address(&self, exchange: Exchange, span: Duration) {
        let now = self.clock.boot();
        self.lock().by_address.insert(exchange, (now + span, now));
    }

    pub fn admit_by_address(&self, exchange: Exchange) -> Result<(), Throttled> {
        let (now, mut usage) = (self.clock.boot(), self.lock());
        let limit = usage.by_address.get_mut(&exchange).filter(|(until, _)| now < *until);
        let Some((_, full_at)) = limit else { return Ok(()) };
        if *full_at - now + ADDRESS_INTERVAL <= ADDRESS_BURST {
            *full_at = now.max(*full_at) + ADDRESS_INTERVAL;
            return Ok(());
        }
        drop(usage);
        self.count_exceeded("requests of the address");
        Err(Throttled { retry_after: ADDRESS_INTERVAL, is_ban: false })
    }

    pub fn count_exceeded(&self, limit: &'static str) {
        tracing::warn!(limit, "a client exceeded a limit");
        *self.lock().exceeded.entry(limit).or_default() += 1;
    }

    /// Returns the number of times that clients exceeded each limit.
    pub fn exceeded(&self) -> BTreeMap<String, u64> {
        self.lock().exceeded.iter().map(|(name, count)| ((*name).to_owned(), *count)).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Usage> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_core::types::time::WallTime;
    use cryptorun_platform::clock::TokioClock;

    #[tokio::test(start_paused = true)]
    async fn client_that_ignores_retry_after_is_banned_and_others_are_not_affected() {
        let limits = VenueRateLimiter::new(Arc::new(TokioClock::new(WallTime(0))));
        let cost = (Limit::new("weight", 10, 60), "", 5);
        let request = |client| limits.admit_request(Exchange::Binance, client, cost);
        assert_eq!((request("a"), request("a")), (Ok(()), Ok(())));
        let retry_after = Duration::from_secs(60);
        assert_eq!(request("a"), Err(Throttled { retry_after, is_ban: false }));
        assert_eq!(request("b"), Ok(()));
        tokio::time::advance(Duration::from_secs(10)).await;
        assert_eq!(request("a"), Err(Throttled { retry_after: BAN_DURATION, is_ban: true }));
        tokio::time::advance(BAN_DURATION).await;
        assert_eq!(request("a"), Ok(()));
        assert_eq!(limits.exceeded().into_values().collect::<Vec<_>>(), [1, 1]);
    }
}
