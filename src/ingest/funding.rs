//! Reads funding rates and open interest of perpetual contracts by REST. Each venue has a file in `funding/`.
//!
//! A rate's time is when the venue fixed it. A prediction is never returned as a fixed rate.

mod hyperliquid;
mod kraken_futures;
mod okx;

use crate::rest::{Priority, RestClient, RestError, RestLimits, RestRequest};
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_platform::boxed;
use cryptorun_platform::clock::Clock;
use cryptorun_platform::dial::UrlError;
use cryptorun_platform::web::Web;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::ops::RangeInclusive;
use std::sync::Arc;

pub const HOUR: Millis = Millis::mins(60);
/// More pages than this are an error. They hold over ten years of rates.
const PAGES_MAX: usize = 200;
/// The prefixes of a contract whose unit is a multiple of the asset. `1INCH` has none, so the price decides.
const MULTIPLES: [(&str, f64); 5] =
    [("k", 1e3), ("1000", 1e3), ("10000", 1e4), ("1000000", 1e6), ("1M", 1e6)];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FundingVenue {
    KrakenFutures,
    Hyperliquid,
    OkxSwap,
}

/// A perpetual contract that is quoted in dollars or in a stablecoin.
#[derive(Debug, Clone, PartialEq)]
pub struct Contract {
    /// The venue's name of the contract.
    pub name: String,
    /// The venue's name of the contract's unit, such as `BTC` or `kPEPE`.
    pub unit: String,
    pub price: f64,
    /// In units. Each position counts once.
    pub open_interest: f64,
    pub interval: Millis,
    pub predicted_rate: Option<f64>,
    /// The time of the newest rate that the venue should have fixed.
    pub fixed_to: WallTime,
    /// The rate of that time, if the list has it.
    pub fixed_rate: Option<f64>,
}

/// A fixed rate, or the open interest at the end of an hour.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct HistoryRow {
    pub at: WallTime,
    pub value: f64,
    /// The period that the value is for, if the venue states it.
    pub interval: Option<Millis>,
}

#[derive(Debug, thiserror::Error)]
pub enum FundingError {
    #[error(transparent)]
    Rest(#[from] RestError),
    #[error("the response is an error, or is unreadable: {0}")]
    Unreadable(String),
    #[error("the history has more than {PAGES_MAX} pages")]
    TooManyPages,
}

pub struct FundingSpec {
    pub name: &'static str,
    pub rest_url: &'static str,
    pub(crate) limits: fn() -> RestLimits,
    /// The requests that together list all contracts.
    pub(crate) listing: fn() -> Vec<RestRequest>,
    /// Reads their responses. An unreadable row costs only its contract.
    pub(crate) contracts: fn(&[Value], WallTime) -> Option<Vec<Contract>>,
    pub rates: HistoryApi,
    pub open_interest: Option<HistoryApi>,
}

pub struct HistoryApi {
    pub(crate) request: fn(&str, &RangeInclusive<WallTime>) -> RestRequest,
    /// Fails if any row is unreadable, because leaving it out would look like a gap of the venue's own.
    pub(crate) rows: fn(&Value) -> Option<Vec<HistoryRow>>,
    pub(crate) paging: HistoryPaging,
}

/// Which rows of a span a response has, with the size of a full page.
#[derive(Clone, Copy)]
pub(crate) enum HistoryPaging {
    All,
    Oldest(usize),
    Newest(usize),
}

pub struct FundingClient {
    pub venue: FundingVenue,
    pub(crate) rest: RestClient,
}

impl FundingVenue {
    pub const ALL: [Self; 3] = [Self::KrakenFutures, Self::Hyperliquid, Self::OkxSwap];

    pub fn spec(self) -> &'static FundingSpec {
        match self {
            Self::KrakenFutures => &kraken_futures::SPEC,
            Self::Hyperliquid => &hyperliquid::SPEC,
            Self::OkxSwap => &okx::SPEC,
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.spec().name.eq_ignore_ascii_case(name.trim()))
    }
}

impl Contract {
    /// Returns each asset that the contract's name may stand for, with the amount of it in one unit.
    pub fn assets(&self) -> impl Iterator<Item = (&str, f64)> {
        let multiple = |(prefix, amount)| Some((self.unit.strip_prefix::<&str>(prefix)?, amount));
        [(self.unit.as_str(), 1.0)].into_iter().chain(MULTIPLES.into_iter().filter_map(multiple))
    }
}

impl FundingSpec {
    pub(crate) fn decode_contracts(
        &self,
        bodies: &[&[u8]],
        now: WallTime,
    ) -> Result<Vec<Contract>, FundingError> {
        let values = bodies.iter().map(|it| parse(it)).collect::<Result<Vec<_>, _>>()?;
        let contracts = (self.contracts)(&values, now).filter(|it| !it.is_empty());
        contracts
            .ok_or_else(|| unreadable(bodies.iter().min_by_key(|it| it.len()).unwrap_or(&&[][..])))
    }
}

impl HistoryApi {
    /// Returns a response's rows, oldest first.
    pub(crate) fn decode(&self, body: &[u8]) -> Result<Vec<HistoryRow>, FundingError> {
        let mut rows = (self.rows)(&parse(body)?).ok_or_else(|| unreadable(body))?;
        rows.sort_by_key(|it| it.at);
        Ok(rows)
    }
}

impl FundingClient {
    /// `clients` is the number of processes that share the venue's limit for this IP address.
    pub fn new(
        venue: FundingVenue,
        clock: Arc<dyn Clock>,
        web: Arc<dyn Web>,
        url: &str,
        clients: u32,
    ) -> Result<Self, UrlError> {
        let rest = RestClient::new(clock, web, url, (venue.spec().limits)().shared_by(clients))?;
        Ok(Self { venue, rest })
    }

    #[boxed]
    pub async fn contracts(&self) -> Result<Vec<Contract>, FundingError> {
        let (spec, mut responses) = (self.venue.spec(), Vec::new());
        for request in (spec.listing)() {
            responses.push(self.rest.send(Priority::Listing, "", &request).await?);
        }
        let bodies: Vec<&[u8]> = responses.iter().map(|it| &it.body[..]).collect();
        spec.decode_contracts(&bodies, responses.first().map(|it| it.at).unwrap_or_default())
    }

    /// Returns all of a contract's rows within `span`, oldest first, each with its interval.
    #[boxed]
    pub async fn history(
        &self,
        api: &HistoryApi,
        contract: &Contract,
        span: RangeInclusive<WallTime>,
    ) -> Result<Vec<HistoryRow>, FundingError> {
        let (mut all, mut rest) = (Vec::new(), span.clone());
        for _ in 0..PAGES_MAX {
            let request = (api.request)(&contract.name, &rest);
            let page = api.decode(&self.rest.send(Priority::Refresh, "", &request).await?.body)?;
            let next = match (api.paging, page.first().zip(page.last())) {
                (HistoryPaging::Oldest(full), Some((_, last))) if page.len() >= full => {
                    Some(last.at + Millis(1)..=*rest.end()).filter(|it| !it.is_empty())
                }
                // The row before the span shows the interval of the first one.
                (HistoryPaging::Newest(full), Some((first, _))) if page.len() >= full => {
                    Some(*rest.start()..=first.at - Millis(1)).filter(|_| first.at >= *rest.start())
                }
                _ => None,
            };
            all.extend(page);
            let Some(next) = next else {
                let mut rows = with_intervals(all, contract);
                rows.retain(|it| span.contains(&it.at));
                return Ok(rows);
            };
            rest = next;
        }
        Err(FundingError::TooManyPages)
    }
}

/// Sorts rows, and gives each that has no interval the time since the row before.
pub(crate) fn with_intervals(mut rows: Vec<HistoryRow>, contract: &Contract) -> Vec<HistoryRow> {
    rows.sort_by_key(|it| it.at);
    rows.dedup_by_key(|it| it.at);
    let steps: Vec<Millis> = rows.windows(2).map(|two| two[1].at.since(two[0].at)).collect();
    for (index, row) in rows.iter_mut().enumerate() {
        let step = steps.get(index.saturating_sub(1)).copied();
        row.interval = row.interval.or(step).or(Some(contract.interval));
    }
    rows
}

fn parse(body: &[u8]) -> Result<Value, FundingError> {
    serde_json::from_slice(body).map_err(|_| unreadable(body))
}

fn unreadable(body: &[u8]) -> FundingError {
    let start = String::from_utf8_lossy(&body[..body.len().min(160)]);
    FundingError::Unreadable(start.replace(char::is_control, " "))
}

fn get(path: String) -> RestRequest {
    RestRequest { path, body: None, weight: 1 }
}

/// Reads a finite number, which may be written as text.
fn number(value: &Value) -> Option<f64> {
    value.as_f64().or_else(|| value.as_str()?.parse().ok()).filter(|it| it.is_finite())
}

/// Reads a name that is safe in a URL.
fn name(value: &Value) -> Option<&str> {
    let is_plain = |it: u8| it.is_ascii_alphanumeric() || b"-_.".contains(&it);
    value.as_str().filter(|it| (1..=64).contains(&it.len()) && it.bytes().all(is_plain))
}

fn whole_hour(at: WallTime) -> WallTime {
    WallTime(at.0 - at.0 % HOUR.0)
}
