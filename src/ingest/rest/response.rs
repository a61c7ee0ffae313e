//! Interprets the status, the headers and the errors of a venue's HTTP response.

use bytes::Bytes;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_platform::web::{retry_after, server_time};
use flate2::read::MultiGzDecoder;
use hyper::header::{AGE, CONTENT_ENCODING, HeaderMap};
use hyper::{Response, StatusCode};
use std::io::{self, Read};
use std::time::Duration;

/// The maximum size of a response. A thousand trades are about 100 kB, and the list of all pairs at binance.com
/// is several megabytes.
pub(super) const BODY_MAX: usize = 32 << 20;
/// The longest pause after a rate limit without `Retry-After`.
pub(super) const DEFAULT_PAUSE: Duration = Duration::from_secs(30);
/// The maximum rate-limit pause, which equals Binance's longest ban.
const PAUSE_MAX: Duration = Duration::from_secs(3 * 24 * 3_600);

/// A response of any status, with its body decompressed.
pub(crate) struct HttpResponse {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
    /// The size of the body as it was sent.
    pub sent_bytes: usize,
}

/// The errors that a venue sends with status 200.
#[derive(Debug, Clone, Copy)]
pub struct BodyErrors {
    /// Returns the text of a body's error.
    pub read: fn(&[u8]) -> Option<String>,
    /// How the documented refusals for a rate limit begin.
    pub rate_limits: &'static [&'static str],
    /// How the errors begin that a request itself causes, as with an unknown pair.
    pub of_the_request: &'static [&'static str],
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Accepted,
    RateLimit,
    /// The status is another error.
    Failed,
    InvalidRequest,
    /// The body is an error that may be a rate limit in unknown words.
    OtherError(String),
}

impl BodyErrors {
    pub const NONE: Self = Self { read: |_| None, rate_limits: &[], of_the_request: &[] };
}

impl HttpResponse {
    pub(super) fn read(response: Response<Bytes>) -> io::Result<Self> {
        let (head, sent) = response.into_parts();
        let encoding = head.headers.get(CONTENT_ENCODING).map(|it| it.as_bytes());
        let body = match encoding.is_some_and(|it| it.eq_ignore_ascii_case(b"gzip")) {
            true if !sent.is_empty() => decompress(&sent)?,
            _ => sent.clone(),
        };
        Ok(Self { status: head.status, headers: head.headers, body, sent_bytes: sent.len() })
    }

    /// Returns how long a cache has held the response.
    pub fn age(&self) -> Millis {
        let seconds = |text: &str| text.split(',').next()?.trim().parse::<u32>().ok();
        let seconds = self.headers.get(AGE).and_then(|it| seconds(it.to_str().ok()?));
        Millis::secs(seconds.unwrap_or(0).into())
    }

    /// Returns a time at which the body was current, by the venue's clock. Some caches renew `Date`, so the age is
    /// always subtracted.
    pub fn current_at(&self) -> Option<WallTime> {
        server_time(&self.headers).map(|date| date - self.age())
    }

    pub fn outcome(&self, body_errors: &BodyErrors) -> Outcome {
        match self.status {
            status if is_limit_status(status) => return Outcome::RateLimit,
            status if !status.is_success() => return Outcome::Failed,
            _ => {}
        }
        let Some(text) = (body_errors.read)(&self.body) else { return Outcome::Accepted };
        let code = text.replace(": ", ":");
        let is_among = |codes: &[&str]| codes.iter().any(|it| code.starts_with(it));
        match () {
            () if is_among(body_errors.rate_limits) => Outcome::RateLimit,
            () if is_among(body_errors.of_the_request) => Outcome::InvalidRequest,
            () => Outcome::OtherError(text),
        }
    }
}

/// Returns the explanation to append to a status with which venues refuse a country.
pub(crate) fn region_note(status: u16) -> &'static str {
    match status {
        451 => ": the venue does not serve this region",
        403 => ": the venue may not serve this region",
        _ => "",
    }
}

/// Returns the pause that a refused connection demands: for a rate limit, or any error with `Retry-After`.
pub fn requested_pause(status: StatusCode, headers: &HeaderMap, now: WallTime) -> Option<Duration> {
    named_pause(status, headers, now).or(is_limit_status(status).then_some(DEFAULT_PAUSE))
}

/// Returns the pause that an error names in `Retry-After`.
pub(super) fn named_pause(
    status: StatusCode,
    headers: &HeaderMap,
    now: WallTime,
) -> Option<Duration> {
    retry_after(headers, now).filter(|_| !status.is_success()).map(|pause| pause.min(PAUSE_MAX))
}

/// Binance answers a banned address with 418.
fn is_limit_status(status: StatusCode) -> bool {
    matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::IM_A_TEAPOT)
}

fn decompress(sent: &[u8]) -> io::Result<Bytes> {
    let mut body = Vec::new();
    MultiGzDecoder::new(sent).take(BODY_MAX as u64 + 1).read_to_end(&mut body)?;
    match body.len() > BODY_MAX {
        true => Err(io::Error::other(format!("the response exceeds {BODY_MAX} bytes"))),
        false => Ok(body.into()),
    }
}
