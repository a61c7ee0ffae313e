//! A rate-limited client for a venue's REST API.
//!
//! Each venue has one request budget, which is spent in the order of [`Priority`]. Each pair also has its own rate
//! limit. When the venue reports a rate limit, no request is sent until the pause has passed, and the budget shrinks
//! (`slowdown.rs`).

mod response;
mod slowdown;

pub use response::{BodyErrors, requested_pause};
pub(crate) use response::{HttpResponse, Outcome, region_note};

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::RestLimit;
use cryptorun_platform::backoff::exponential_delay;
use cryptorun_platform::clock::{BootTime, Clock};
use cryptorun_platform::dial::{Endpoint, UrlError};
use cryptorun_platform::web::Web;
use hyper::Request;
use hyper::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_TYPE};
use tokio::time::sleep;

use super::pace::Budget;
use response::{BODY_MAX, DEFAULT_PAUSE, named_pause};
use slowdown::Slowdown;

/// The timeout of a request, from connecting to the last byte.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Connections to one venue share a list of pairs that is at most this old. The age grows with the slowdown, up to
/// the second value.
const LISTING_MAX_AGE: Duration = Duration::from_secs(10);
const SLOW_LISTING_MAX_AGE: Duration = Duration::from_secs(60);
/// A list of pairs is reused for this long while the venue's stream shows that no pair has changed.
const UNCHANGED_LISTING_MAX_AGE: Duration = Duration::from_secs(600);
/// Tickers that prove quiet pairs are shared for this long.
const TICKERS_MAX_AGE: Duration = Duration::from_secs(2);

/// The first pause after a rate limit without `Retry-After`. It doubles while the refusals continue.
const PAUSE_FIRST: Duration = Duration::from_secs(10);

/// Errors for this many pairs in a row count as a rate limit, whatever their text.
const FAILING_PAIRS_MAX: usize = 3;
/// How long such errors are reported after the last one.
const REPEATED_ERROR_SHOWN: Duration = Duration::from_secs(120);

/// Recurring checks for missed trades may use at most the built-in budget divided by this value. While books or history
/// wait, they also leave those that share of a smaller budget.
const CONFIRMATION_BUDGET_DIVISOR: u32 = 2;
/// The divisor while the venue allows less than half of the built-in pace, and the scan lacks candles.
const SCARCE_CONFIRMATION_BUDGET_DIVISOR: u32 = 8;

/// Requests for history leave a burst divided by this value to live requests.
const LIVE_BURST_DIVISOR: u32 = 2;

/// The purpose of a REST request, most urgent first. A request is not sent while a more urgent request is waiting,
/// except that order books and history may use the part of the budget that recurring checks may not.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    Listing,
    GapRepair,
    /// The first check of a pair's latest trades after subscribing to the pair.
    Subscription,
    /// A check of a pair's latest trades that is needed to show that a finished candle lacks no trade.
    Candle,
    /// The periodic check that no trade of a quiet pair was missed.
    Refresh,
    /// The snapshot of a book that has no quote without it.
    Book,
    /// The candles without which a pair has no RSI, VWAP or returns up to a day.
    Scan,
    /// A snapshot that only extends a sound book.
    Depth,
    /// The other candles of a scope's look-back.
    LookBack,
    /// The trades of a gap that takes many requests. Until they arrive, the look-back's candles serve readers.
    LongGap,
    /// History that a user has requested.
    Bulk,
}

impl Priority {
    const ALL: [Self; 11] = [
        Self::Listing,
        Self::GapRepair,
        Self::Subscription,
        Self::Candle,
        Self::Refresh,
        Self::Book,
        Self::Scan,
        Self::Depth,
        Self::LookBack,
        Self::LongGap,
        Self::Bulk,
    ];

    fn is_recurring(self) -> bool {
        matches!(self, Self::Candle | Self::Refresh)
    }

    fn is_history(self) -> bool {
        self >= Self::Scan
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
    pub body_errors: BodyErrors,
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
            body_errors: BodyErrors::NONE,
        }
    }

    /// Returns the limits for one of `clients` processes that share an IP address.
    pub fn shared_by(self, clients: u32) -> Self {
        let (per_pair, interval_per_weight_unit) =
            (self.per_pair * clients, self.interval_per_weight_unit * clients);
        Self { per_pair, interval_per_weight_unit, burst: self.burst / clients, ..self }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestRequest {
    pub path: String,
    /// The JSON of a POST request.
    pub body: Option<String>,
    /// The units of the venue's rate limit that the request uses.
    pub weight: u32,
}

#[derive(Debug, Clone)]
pub struct RestResponse {
    pub body: Bytes,
    /// When the body was current by the venue's clock, or by ours if the response has no date.
    pub at: WallTime,
}

#[derive(Debug, thiserror::Error)]
pub enum RestError {
    #[error("request to {to} failed: {cause}")]
    Failed { to: String, cause: io::Error },
    #[error("no answer from {to} within {} s", REQUEST_TIMEOUT.as_secs())]
    TimedOut { to: String },
    #[error("{to} answered {status}{}", region_note(*status))]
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
    slowdown: Slowdown,
    last_check_at: Option<BootTime>,
    paused_until: BootTime,
    /// The number of refusals since the last accepted request.
    refusals: u32,
    /// The path of the list of pairs, and the time since which the stream has shown no change of it.
    unchanged_listing: Option<(&'static str, BootTime)>,
    last_error: Option<String>,
    /// The pairs whose bodies were errors since the last accepted request.
    failing_pairs: BTreeSet<String>,
    repeated_error: Option<(BootTime, String)>,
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
            slowdown: Slowdown::new(1.0, clock.boot()),
            last_check_at: None,
            refusals: 0,
            unchanged_listing: None,
            last_error: None,
            failing_pairs: BTreeSet::new(),
            repeated_error: None,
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

    /// Requests a list of pairs or tickers, or returns a recent cached response.
    pub async fn cached_listing(&self, path: &str) -> Result<RestResponse, RestError> {
        self.listing(path, LISTING_MAX_AGE.mul_f64(self.slowdown()).min(SLOW_LISTING_MAX_AGE)).await
    }

    /// Requests the tickers of all pairs, unless another connection has just received them.
    pub async fn latest_tickers(&self, path: &str) -> Result<RestResponse, RestError> {
        self.listing(path, TICKERS_MAX_AGE).await
    }

    /// Records since when the venue's stream has shown no change of the list of pairs at `path`, or that it cannot tell.
    pub fn set_listing_unchanged(&self, path: &'static str, since: Option<BootTime>) {
        self.pacing().unchanged_listing = since.map(|since| (path, since));
    }

    async fn listing(&self, path: &str, max_age: Duration) -> Result<RestResponse, RestError> {
        let mut cached = self.cached_listing.lock().await;
        let (now, unchanged) = (self.clock.boot(), self.pacing().unchanged_listing);
        cached.retain(|_, (at, _)| now - *at < UNCHANGED_LISTING_MAX_AGE);
        // REST may show a change later than the stream, so a list from just after the change does not count.
        let is_unchanged = |at: BootTime| {
            unchanged.is_some_and(|(of, since)| of == path && at >= since + LISTING_MAX_AGE)
        };
        let usable = cached.get(path).filter(|(at, _)| now - *at < max_age || is_unchanged(*at));
        if let Some((_, response)) = usable {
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
        self.send(priority, pair, &self.request(path)).await
    }

    /// Works like [`Self::get`], for any request.
    pub async fn send(
        &self,
        priority: Priority,
        pair: &str,
        request: &RestRequest,
    ) -> Result<RestResponse, RestError> {
        Ok(self.send_in_turn(priority, pair, request).await?.0)
    }

    pub(crate) fn request(&self, path: &str) -> RestRequest {
        RestRequest { path: path.to_owned(), body: None, weight: (self.limits.weight)(path) }
    }

    /// Sends a request like [`Self::get`], but fails if the response lacks the venue's time. The result therefore
    /// never depends on this host's clock.
    pub async fn get_dated(
        &self,
        priority: Priority,
        pair: &str,
        path: &str,
    ) -> Result<RestResponse, RestError> {
        match self.send_in_turn(priority, pair, &self.request(path)).await? {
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
        request: &RestRequest,
    ) -> Result<(RestResponse, bool), RestError> {
        let response = self.exchange(priority, pair, request).await.and_then(
            |(response, outcome, sent_at)| {
                // The venue's adapter reports any other error in a body.
                if matches!(outcome, Outcome::Failed | Outcome::RateLimit) {
                    self.check_pause()?;
                    let (to, status) = (self.endpoint.authority(), response.status.as_u16());
                    return Err(RestError::Status { to, status });
                }
                let dated = response.current_at();
                let at = dated.unwrap_or(sent_at - response.age());
                Ok((RestResponse { body: response.body, at }, dated.is_some()))
            },
        );
        if !priority.is_history() {
            self.pacing().last_error = match &response {
                Ok(_) | Err(RestError::RateLimited { .. }) => None,
                Err(error) => Some(error.to_string()),
            };
        }
        response
    }

    /// Sends a request when its turn comes. Returns the response of any status, and our time before the request.
    pub(crate) async fn exchange(
        &self,
        priority: Priority,
        pair: &str,
        request: &RestRequest,
    ) -> Result<(HttpResponse, Outcome, WallTime), RestError> {
        let weight = request.weight;
        self.wait_for_turn(priority, pair, weight).await?;
        let (sent_at, to) = (self.clock.wall(), self.endpoint.authority());
        let response = match tokio::time::timeout(REQUEST_TIMEOUT, self.send_request(request)).await
        {
            Ok(Ok(response)) => response,
            Ok(Err(cause)) => return Err(RestError::Failed { to, cause }),
            Err(_) => return Err(RestError::TimedOut { to }),
        };
        let outcome = self.count_repeats(pair, response.outcome(&self.limits.body_errors));
        self.adapt_pace(&response, &outcome, weight, sent_at);
        Ok((response, outcome, sent_at))
    }

    /// Returns how many times slower than the built-in pace requests are sent.
    pub fn slowdown(&self) -> f64 {
        self.pacing().slowdown.factor()
    }

    /// Continues with the [`Self::slowdown`] of an earlier process.
    pub fn restore_slowdown(&self, factor: f64) {
        self.pacing().slowdown = Slowdown::new(factor, self.clock.boot());
    }

    /// Returns the current pace if refusals have lowered it.
    pub fn rest_limit(&self) -> Option<RestLimit> {
        let built_in = 60.0 / self.limits.interval_per_weight_unit.as_secs_f64();
        let [per_minute, built_in_per_minute] =
            [built_in / self.slowdown(), built_in].map(|it| it.ceil() as u32);
        (per_minute < built_in_per_minute).then_some(RestLimit { per_minute, built_in_per_minute })
    }

    pub(crate) fn wall_time(&self) -> WallTime {
        self.clock.wall()
    }

    /// Returns why the last request for live data failed, unless it was for a documented rate limit.
    pub fn last_error(&self) -> Option<String> {
        let (now, pacing) = (self.clock.boot(), self.pacing());
        let repeated =
            pacing.repeated_error.as_ref().filter(|it| now - it.0 < REPEATED_ERROR_SHOWN);
        pacing
            .last_error
            .clone()
            .or(repeated.map(|it| format!("several pairs got the error '{}'", it.1)))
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
        // History waits longer for a pair, so that a more urgent request for the same pair is in its queue by then.
        let steps = u32::from(priority.is_history()) + u32::from(priority > Priority::LookBack);
        let deference = self.limits.interval_per_weight_unit * steps;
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

    /// Returns whether a more urgent request is waiting. Books and history ignore recurring checks that have used up
    /// their share, because with many quiet pairs such a check is always waiting.
    fn must_yield(&self, priority: Priority) -> bool {
        let ignores_checks =
            priority >= Priority::Book && !self.time_until_next_check(&self.pacing()).is_zero();
        Priority::ALL[..priority as usize]
            .iter()
            .any(|higher| !(ignores_checks && higher.is_recurring()) && self.is_waiting(*higher))
    }

    fn is_waiting(&self, priority: Priority) -> bool {
        self.priority_queues[priority as usize].try_lock().is_err()
    }

    /// Returns how long a recurring check must wait for its share of the budget.
    fn time_until_next_check(&self, pacing: &Pacing) -> Duration {
        let (built_in, factor) = (self.limits.interval_per_weight_unit, pacing.slowdown.factor());
        let divisor = match () {
            () if factor > 2.0 && self.is_waiting(Priority::Scan) => {
                SCARCE_CONFIRMATION_BUDGET_DIVISOR
            }
            () if Priority::ALL
                .into_iter()
                .any(|it| it >= Priority::Book && self.is_waiting(it)) =>
            {
                CONFIRMATION_BUDGET_DIVISOR
            }
            () => 1,
        };
        let interval =
            (built_in.mul_f64(factor) * divisor).max(built_in * CONFIRMATION_BUDGET_DIVISOR);
        pacing.last_check_at.map_or(Duration::ZERO, |at| at + interval - self.clock.boot())
    }

    /// Charges a request to the rate limits and returns zero, or returns how long to wait if the limits do not allow it
    /// yet.
    fn take_budget(&self, priority: Priority, pair: &str, weight: u32) -> Duration {
        let (now, mut pacing) = (self.clock.boot(), self.pacing());
        let interval = self.limits.interval_per_weight_unit.mul_f64(pacing.slowdown.factor());
        pacing.weight_budget.set_interval(interval);
        let reserve =
            if priority.is_history() { self.limits.burst / LIVE_BURST_DIVISOR } else { 0 };
        let mut wait = pacing.weight_budget.available_in(now, weight + reserve);
        if priority.is_recurring() {
            wait = wait.max(self.time_until_next_check(&pacing));
        }
        if wait.is_zero() {
            pacing.weight_budget.take_many(now, weight);
            pacing.last_check_at = priority.is_recurring().then_some(now).or(pacing.last_check_at);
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

    async fn send_request(
        &self,
        RestRequest { path, body, .. }: &RestRequest,
    ) -> io::Result<HttpResponse> {
        let mut url = format!("{}{path}", self.endpoint.origin());
        if let Some(query) = &self.query {
            url = format!("{url}{}{query}", if path.contains('?') { '&' } else { '?' });
        }
        let request = match body {
            Some(_) => Request::post(url).header(CONTENT_TYPE, "application/json"),
            None => Request::get(url),
        };
        let request = request.header(ACCEPT, "application/json").header(ACCEPT_ENCODING, "gzip");
        let request = request.body(Bytes::from(body.clone().unwrap_or_default()));
        HttpResponse::read(self.web.send(request.map_err(io::Error::other)?, BODY_MAX).await?)
    }

    /// Turns an error that repeats across pairs into a rate limit.
    fn count_repeats(&self, pair: &str, outcome: Outcome) -> Outcome {
        let mut pacing = self.pacing();
        match &outcome {
            Outcome::Accepted => pacing.failing_pairs.clear(),
            Outcome::OtherError(text) => {
                pacing.failing_pairs.insert(pair.to_owned());
                if pacing.failing_pairs.len() >= FAILING_PAIRS_MAX {
                    pacing.repeated_error = Some((self.clock.boot(), text.clone()));
                    return Outcome::RateLimit;
                }
            }
            _ => {}
        }
        outcome
    }

    /// Pauses and slows down after a refusal, and speeds up after a while without one.
    fn adapt_pace(
        &self,
        response: &HttpResponse,
        outcome: &Outcome,
        weight: u32,
        sent_at: WallTime,
    ) {
        let is_limit = *outcome == Outcome::RateLimit;
        let (now, mut pacing) = (self.clock.boot(), self.pacing());
        let named = named_pause(response.status, &response.headers, sent_at);
        if now < pacing.paused_until {
            // The request was already in flight when the pause began.
            pacing.paused_until = pacing.paused_until.max(now + named.unwrap_or_default());
            return;
        }
        let unnamed = exponential_delay(PAUSE_FIRST, pacing.refusals, DEFAULT_PAUSE);
        let Some(pause) = named.or(is_limit.then_some(unnamed)) else {
            if *outcome == Outcome::Accepted {
                pacing.refusals = 0;
                pacing.slowdown.on_accepted(now, self.limits.interval_per_weight_unit * weight);
            }
            return;
        };
        pacing.paused_until = now + pause.max(self.limits.interval_per_weight_unit);
        if is_limit {
            pacing.refusals = pacing.refusals.saturating_add(1);
            pacing.slowdown.on_refused(now, now + pause);
        }
        tracing::warn!(
            to = self.endpoint.authority(),
            status = response.status.as_u16(),
            pause_s = pause.as_secs(),
            pace_percent = (100.0 / pacing.slowdown.factor()) as u32,
            "pausing REST requests at the venue's request"
        );
    }

    fn pacing(&self) -> MutexGuard<'_, Pacing> {
        self.pacing.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
