//! A venue's REST API, called no faster than the venue allows.
//!
//! Requests about different pairs wait in separate queues, so 300 pairs are repaired side by side.
//! When the venue reports a rate limit, no request is sent until the time it names has passed.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use cryptorun_core::time::WallTime;
use cryptorun_platform::clock::{BootTime, Clock};
use cryptorun_platform::dial::{Endpoint, UrlError};
use cryptorun_platform::web::{Web, retry_after, server_time};
use hyper::header::{ACCEPT, HeaderMap};
use hyper::{Request, StatusCode};

use super::pace::{Budget, RequestQueues};

/// A thousand trades are about 100 kB; a list of every pair is 1 MB.
const BODY_MAX: usize = 8 << 20;

/// From dialling to the last byte.
const REQUEST_MAX: Duration = Duration::from_secs(10);

/// Connections to one venue share a list of pairs that is at most this old.
const LISTING_MAX_AGE: Duration = Duration::from_secs(10);

/// The pause when a venue reports a rate limit without `Retry-After`.
const DEFAULT_PAUSE: Duration = Duration::from_secs(30);
/// Binance's longest ban.
const PAUSE_MAX: Duration = Duration::from_secs(3 * 24 * 3_600);

/// A venue's REST limits for one IP address, with a margin.
#[derive(Debug, Clone, Copy)]
pub struct RestLimits {
    /// Time between two requests about the same pair.
    pub per_pair: Duration,
    /// Time per unit of weight, over all requests.
    pub per_weight: Duration,
    /// Weight that may be spent at once.
    pub burst: u32,
    /// Returns the weight of a request by its path.
    pub weight: fn(&str) -> u32,
    /// Returns whether a body with status 200 reports a rate limit.
    pub is_throttled: fn(&[u8]) -> bool,
}

impl RestLimits {
    /// Eight requests a second, all of equal weight: Coinbase and OKX allow ten.
    pub const fn per_pair(per_pair: Duration) -> Self {
        let per_weight = Duration::from_millis(125);
        Self { per_pair, per_weight, burst: 1, weight: |_| 1, is_throttled: |_| false }
    }

    /// Returns the share of one of `clients` programs behind the same address.
    pub fn shared_by(self, clients: u32) -> Self {
        let (per_pair, per_weight) = (self.per_pair * clients, self.per_weight * clients);
        Self { per_pair, per_weight, burst: self.burst / clients, ..self }
    }
}

#[derive(Debug, Clone)]
pub struct RestResponse {
    pub body: Bytes,
    /// The venue's clock when it answered; ours before the request if the venue did not say.
    pub at: WallTime,
}

#[derive(Debug, thiserror::Error)]
pub enum RestError {
    #[error("request to {to} failed: {cause}")]
    Failed { to: String, cause: io::Error },
    #[error("no answer from {to} within {} s", REQUEST_MAX.as_secs())]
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
    /// The last list of pairs: its path, when it arrived, and the response.
    listing: tokio::sync::Mutex<Option<(String, BootTime, RestResponse)>>,
}

struct Pacing {
    pairs: RequestQueues,
    weight: Budget,
    paused_until: BootTime,
}

impl RestClient {
    pub fn new(
        clock: Arc<dyn Clock>,
        web: Arc<dyn Web>,
        url: &str,
        limits: RestLimits,
    ) -> Result<Self, UrlError> {
        let pacing = Pacing {
            pairs: RequestQueues::default(),
            weight: Budget::new(limits.per_weight, limits.burst),
            paused_until: BootTime::default(),
        };
        Ok(Self {
            web,
            clock,
            endpoint: Endpoint::of(url)?,
            query: url.split_once('?').map(|(_, query)| query.to_owned()),
            limits,
            pacing: Mutex::new(pacing),
            listing: tokio::sync::Mutex::default(),
        })
    }

    /// Requests a list of pairs, unless another caller has just done so.
    pub async fn listing(&self, path: &str) -> Result<RestResponse, RestError> {
        let mut cached = self.listing.lock().await;
        if let Some((known, at, response)) = &*cached
            && known == path
            && self.clock.boot() - *at < LISTING_MAX_AGE
        {
            return Ok(response.clone());
        }
        let response = self.get("", path).await?;
        *cached = Some((path.to_owned(), self.clock.boot(), response.clone()));
        Ok(response)
    }

    /// Sends a request about `pair` when its turn comes. Fails at once during a rate-limit pause.
    pub async fn get(&self, pair: &str, path: &str) -> Result<RestResponse, RestError> {
        self.check_pause()?;
        let wait = self.pacing().pairs.take(self.clock.boot(), pair, self.limits.per_pair);
        tokio::time::sleep(wait).await;
        let wait = self.pacing().weight.take_many(self.clock.boot(), (self.limits.weight)(path));
        tokio::time::sleep(wait).await;
        self.check_pause()?;
        let response = tokio::time::timeout(REQUEST_MAX, self.exchange(path)).await;
        response.unwrap_or_else(|_| Err(RestError::TimedOut { to: self.endpoint.authority() }))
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

    async fn exchange(&self, path: &str) -> Result<RestResponse, RestError> {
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
        let asked = requested_pause(head.status, &head.headers, sent_at);
        if let Some(left) = asked.or((self.limits.is_throttled)(&body).then_some(DEFAULT_PAUSE)) {
            let (status, pause_s) = (head.status.as_u16(), left.as_secs());
            tracing::warn!(to, status, pause_s, "pausing REST requests at the venue's request");
            let mut pacing = self.pacing();
            pacing.paused_until = pacing.paused_until.max(self.clock.boot() + left);
            return Err(RestError::RateLimited { to, left });
        }
        if !head.status.is_success() {
            return Err(RestError::Status { to, status: head.status.as_u16() });
        }
        Ok(RestResponse { body, at: server_time(&head.headers).unwrap_or(sent_at) })
    }

    fn pacing(&self) -> MutexGuard<'_, Pacing> {
        self.pacing.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns how long a response asks the client to stay away: 429, Binance's 418 for a banned
/// address, or any error with `Retry-After`.
pub fn requested_pause(status: StatusCode, headers: &HeaderMap, now: WallTime) -> Option<Duration> {
    let is_limit = matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::IM_A_TEAPOT);
    let named = retry_after(headers, now).filter(|_| !status.is_success());
    named.or(is_limit.then_some(DEFAULT_PAUSE)).map(|pause| pause.min(PAUSE_MAX))
}
