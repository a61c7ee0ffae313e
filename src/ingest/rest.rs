//! A rate-limited client for a venue's REST API.
//!
//! Each venue has one request budget, which is spent in the order of [`Priority`]. Each pair also has its own rate
//! limit. When the venue reports a rate limit, no request is sent until the time it names has passed.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::clock::{BootTime, Clock};
use cryptorun_platform::dial::{Endpoint, UrlError};
use cryptorun_platform::web::{Web, retry_after, server_time};
use hyper::header::{ACCEPT, HeaderMap};
use hyper::{Request, StatusCode};
use tokio::time::sleep;

use super::pace::Budget;

/// The maximum size of a response. A thousand trades are about 100 kB, and the list of all pairs is 1 MB.
const BODY_MAX: usize = 8 << 20;

/// The timeout of a request, from connecting to the last byte.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Connections to one venue share a list of pairs that is at most this old.
const LISTING_MAX_AGE: Duration = Duration::from_secs(10);

/// The pause when a venue reports a rate limit without `Retry-After`.
const DEFAULT_PAUSE: Duration = Duration::from_secs(30);
/// The maximum rate-limit pause, which equals Binance's longest ban.
const PAUSE_MAX: Duration = Duration::from_secs(3 * 24 * 3_600);

/// Recurring checks for missed trades may use at most the venue's request budget divided by this value.
const CONFIRMATION_BUDGET_DIVISOR: u32 = 2;

/// Requests for history leave a burst divided by this value to live requests.
const LIVE_BURST_DIVISOR: u32 = 2;

/// The purpose of a REST request, most urgent first. A request is not sent while a more urgent request is waiting,
/// except that history may use the part of the budget that recurring checks may not.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    Listing,
    GapRepair,
    Book,
    /// The first check of a pair's latest trades after subscribing to the pair.
    Subscription,
    /// A check of a pair's latest trades that is needed to show that a finished candle lacks no trade.
    Candle,
    /// The periodic check that no trade of a quiet pair was missed.
    Refresh,
    /// The candles that fill a scope's look-back.
    LookBack,
    /// History that a user has requested.
    Bulk,
}

impl Priority {
    const ALL: [Self; 8] = [
        Self::Listing,
        Self::GapRepair,
        Self::Book,
        Self::Subscription,
        Self::Candle,
        Self::Refresh,
        Self::LookBack,
        Self::Bulk,
    ];

    fn is_recurring(self) -> bool {
        matches!(self, Self::Candle | Self::Refresh)
    }

    fn is_history(self) -> bool {
        self >= Self::LookBack
    }
}

/// A venue's REST limits for one IP address, with a margin.
#[derive(Debug, Clone, Copy)]
pub struct RestLimits {
    /// Time between two requests about the same pair.
    pub per_pair: Duration,
    /// The time that one unit of request weight (the venue's measure of a request's cost) takes to replenish. All
    /// requests share this limit.
    pub interval_per_weight_unit: Duration,
    /// The total request weight, in the venue's rate-limit units, that may be used in one burst.
    pub burst: u32,
    /// Returns how many of the venue's rate-limit units a request for the given path uses.
    pub weight: fn(&str) -> u32,
    /// Returns whether a body with status 200 reports a rate limit.
    pub is_throttled: fn(&[u8]) -> bool,
}

impl RestLimits {
    /// Returns limits of eight requests a second, all of equal weight. Coinbase and OKX allow ten.
    pub const fn per_pair(per_pair: Duration) -> Self {
        let interval_per_weight_unit = Duration::from_millis(125);
        Self {
            per_pair,
            interval_per_weight_unit,
            burst: 1,
            weight: |_| 1,
            is_throttled: |_| false,
        }
    }

    /// Returns the limits for one of `clients` processes that share an IP address.
    pub fn shared_by(self, clients: u32) -> Self {
        let (per_pair, interval_per_weight_unit) =
            (self.per_pair * clients, self.interval_per_weight_unit * clients);
        Self { per_pair, interval_per_weight_unit, burst: self.burst / clients, ..self }
    }
}

#[derive(Debug, Clone)]
pub struct RestResponse {
    pub body: Bytes,
    /// The venue's time of the response, or our time before the request if the response has no date.
    pub at: WallTime,
}

#[derive(Debug, thiserror::Error)]
pub enum RestError {
    #[error("request to {to} failed: {cause}")]
    Failed { to: String, cause: io::Error },
    #[error("no answer from {to} within {} s", REQUEST_TIMEOUT.as_secs())]
    TimedOut { to: String },
    #[error("{to} answered {status}")]
    Status { to: String, status: u16 },
    #[error("{to} reported a rate limit; requests resume in {} s", left.as_secs())]
    RateLimited { to: String, left: Duration },
}

pub struct RestClient {
    web: Arc<dyn Web>,
    clock: Arc<dyn Clock>,
    endpoint: Endpoint,
    /// The query of the configured URL, sent with every request.
    query: Option<String>,
    limits: RestLimits,
    pacing: Mutex<Pacing>,
    /// One lock per priority, held by the first request of that priority that waits for the budget.
    priority_queues: [tokio::sync::Mutex<()>; Priority::ALL.len()],
    /// The recent lists of pairs and tickers by path, with the time at which each arrived.
    cached_listing: tokio::sync::Mutex<BTreeMap<String, (BootTime, RestResponse)>>,
}

struct Pacing {
    /// The earliest time of the next request for each pair.
    next_request_at_by_pair: BTreeMap<String, BootTime>,
    weight_budget: Budget,
    confirmation_budget: Budget,
    paused_until: BootTime,
    last_error: Option<String>,
}

impl RestClient {
    pub fn new(
        clock: Arc<dyn Clock>,
        web: Arc<dyn Web>,
        url: &str,
        limits: RestLimits,
    ) -> Result<Self, UrlError> {
        let pacing = Pacing {
            next_request_at_by_pair: BTreeMap::new(),
            confirmation_budget: Budget::new(
                limits.interval_per_weight_unit * CONFIRMATION_BUDGET_DIVISOR,
                1,
            ),
            last_error: None,
            weight_budget: Budget::new(limits.interval_per_weight_unit, limits.burst),
            paused_until: BootTime::default(),
        };
        Ok(Self {
            web,
            clock,
            endpoint: Endpoint::of(url)?,
            query: url.split_once('?').map(|(_, query)| query.to_owned()),
            limits,
            pacing: Mutex::new(pacing),
            priority_queues: Default::default(),
            cached_listing: tokio::sync::Mutex::default(),
        })
    }

    /// Requests a list of pairs, or returns a recent cached response.
    pub async fn cached_listing(&self, path: &str) -> Result<RestResponse, RestError> {
        let mut cached = self.cached_listing.lock().await;
        cached.retain(|_, (at, _)| self.clock.boot() - *at < LISTING_MAX_AGE);
        if let Some((_, response)) = cached.get(path) {
            return Ok(response.clone());
        }
        let response = self.get(Priority::Listing, "", path).await?;
        cached.insert(path.to_owned(), (self.clock.boot(), response.clone()));
        Ok(response)
    }

    /// Sends a request about `pair` when its turn comes. Fails at once during a rate-limit pause.
    pub async fn get(
        &self,
        priority: Priority,
        pair: &str,
        path: &str,
    ) -> Result<RestResponse, RestError> {
        Ok(self.send_in_turn(priority, pair, path).await?.0)
    }

    /// Sends a request like [`Self::get`], but fails if the response lacks the venue's time. The result therefore
    /// never depends on this host's clock.
    pub async fn get_dated(
        &self,
        priority: Priority,
        pair: &str,
        path: &str,
    ) -> Result<RestResponse, RestError> {
        match self.send_in_turn(priority, pair, path).await? {
            (response, true) => Ok(response),
            (_, false) => {
                let cause = io::Error::other("the response has no Date header; check the proxy");
                Err(RestError::Failed { to: self.endpoint.authority(), cause })
            }
        }
    }

    /// Returns the response, and whether its time is the venue's.
    async fn send_in_turn(
        &self,
        priority: Priority,
        pair: &str,
        path: &str,
    ) -> Result<(RestResponse, bool), RestError> {
        self.wait_for_turn(priority, pair, (self.limits.weight)(path)).await?;
        let response = tokio::time::timeout(REQUEST_TIMEOUT, self.send_request(path)).await;
        let response =
            response.unwrap_or_else(|_| Err(RestError::TimedOut { to: self.endpoint.authority() }));
        if !priority.is_history() {
            self.pacing().last_error = match &response {
                Ok(_) | Err(RestError::RateLimited { .. }) => None,
                Err(error) => Some(error.to_string()),
            };
        }
        response
    }

    /// Returns why the last request for live data failed, unless it was for a rate limit.
    pub fn last_error(&self) -> Option<String> {
        self.pacing().last_error.clone()
    }

    /// Waits until the rate limits allow a request. Nothing is reserved while waiting, so that a more urgent request
    /// can overtake.
    async fn wait_for_turn(
        &self,
        priority: Priority,
        pair: &str,
        weight: u32,
    ) -> Result<(), RestError> {
        let own = &self.priority_queues[priority as usize];
        // History waits longer for a pair, so that a live request for the same pair is in its queue by then.
        let deference = self.limits.interval_per_weight_unit * u32::from(priority.is_history());
        let mut head = None;
        loop {
            self.check_pause()?;
            let pair_wait = self
                .pacing()
                .next_request_at_by_pair
                .get(pair)
                .map_or(Duration::ZERO, |at| *at + deference - self.clock.boot());
            if !pair_wait.is_zero() {
                head = None; // Leave the queue, so that requests for other pairs do not wait for this pair's rate limit.
                sleep(pair_wait).await;
            } else if head.is_none() {
                head = Some(own.lock().await);
            } else if self.must_yield(priority) {
                sleep(self.limits.interval_per_weight_unit).await;
            } else {
                match self.take_budget(priority, pair, weight) {
                    Duration::ZERO => return Ok(()),
                    wait => sleep(wait).await,
                }
            }
        }
    }

    /// Returns whether a more urgent request is waiting. History ignores recurring checks that have used up their
    /// share, because with many quiet pairs such a check is always waiting.
    fn must_yield(&self, priority: Priority) -> bool {
        let ignores_checks = priority.is_history()
            && !self.pacing().confirmation_budget.available_in(self.clock.boot(), 1).is_zero();
        Priority::ALL[..priority as usize]
            .iter()
            .filter(|higher| !(ignores_checks && higher.is_recurring()))
            .any(|higher| self.priority_queues[*higher as usize].try_lock().is_err())
    }

    /// Charges a request to the rate limits and returns zero, or returns how long to wait if the limits do not allow it
    /// yet.
    fn take_budget(&self, priority: Priority, pair: &str, weight: u32) -> Duration {
        let (now, mut pacing) = (self.clock.boot(), self.pacing());
        let is_recurring = priority.is_recurring();
        let reserve =
            if priority.is_history() { self.limits.burst / LIVE_BURST_DIVISOR } else { 0 };
        let mut wait = pacing.weight_budget.available_in(now, weight + reserve);
        if is_recurring {
            wait = wait.max(pacing.confirmation_budget.available_in(now, 1));
        }
        if wait.is_zero() {
            pacing.weight_budget.take_many(now, weight);
            pacing.confirmation_budget.take_many(now, u32::from(is_recurring));
            pacing.next_request_at_by_pair.insert(pair.to_owned(), now + self.limits.per_pair);
        }
        wait
    }

    /// Returns when the last rate-limit pause ends or ended.
    pub fn paused_until(&self) -> BootTime {
        self.pacing().paused_until
    }

    fn check_pause(&self) -> Result<(), RestError> {
        match self.paused_until() - self.clock.boot() {
            Duration::ZERO => Ok(()),
            left => Err(RestError::RateLimited { to: self.endpoint.authority(), left }),
        }
    }

    async fn send_request(&self, path: &str) -> Result<(RestResponse, bool), RestError> {
        let to = self.endpoint.authority();
        let mut url = format!("{}{path}", self.endpoint.origin());
        if let Some(query) = &self.query {
            url = format!("{url}{}{query}", if path.contains('?') { '&' } else { '?' });
        }
        let sent_at = self.clock.wall();
        let send = async {
            let request = Request::get(url).header(ACCEPT, "application/json").body(Bytes::new());
            self.web.send(request.map_err(io::Error::other)?, BODY_MAX).await
        };
        let (head, body) = match send.await {
            Ok(response) => response.into_parts(),
            Err(cause) => return Err(RestError::Failed { to, cause }),
        };
        let pause_in_headers = requested_pause(head.status, &head.headers, sent_at);
        if let Some(left) =
            pause_in_headers.or((self.limits.is_throttled)(&body).then_some(DEFAULT_PAUSE))
        {
            let (status, pause_s) = (head.status.as_u16(), left.as_secs());
            tracing::warn!(to, status, pause_s, "pausing REST requests at the venue's request");
            let mut pacing = self.pacing();
            pacing.paused_until = pacing.paused_until.max(self.clock.boot() + left);
            return Err(RestError::RateLimited { to, left });
        }
        if !head.status.is_success() {
            return Err(RestError::Status { to, status: head.status.as_u16() });
        }
        let dated = server_time(&head.headers);
        Ok((RestResponse { body, at: dated.unwrap_or(sent_at) }, dated.is_some()))
    }

    fn pacing(&self) -> MutexGuard<'_, Pacing> {
        self.pacing.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the pause that a response demands: for 429, Binance's 418 for a banned address, or any error with
/// `Retry-After`.
pub fn requested_pause(status: StatusCode, headers: &HeaderMap, now: WallTime) -> Option<Duration> {
    let is_limit = matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::IM_A_TEAPOT);
    let named = retry_after(headers, now).filter(|_| !status.is_success());
    named.or(is_limit.then_some(DEFAULT_PAUSE)).map(|pause| pause.min(PAUSE_MAX))
}
