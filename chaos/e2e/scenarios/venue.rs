//! A client for the lab's simulated venue. It injects faults and reads the venue's own trade list, the source of truth.

use crate::verdict::check_empty;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_lab::demo::Lab;
use cryptorun_lab::http;
use cryptorun_lab::probe::{OrFail, Result, fail};
use cryptorun_lab::protocol::{
    ListedTrade, VenueChannel, VenueFault, VenueFaultResponse, VenueStatus,
};
use serde_json::Value;
use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// A venue may restart its trade ids from 1. To keep stored ids unique, this offset is added to a trade's id once for
/// each earlier restart.
const SERIES_ID_OFFSET: u64 = 1_000_000_000_000_000;

/// A trade from the venue's REST history.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RestTrade {
    pub id: u64,
    /// The price in units of 10^-8.
    pub price: u128,
    pub quantity: u128,
    /// Unix time in seconds.
    pub second: u64,
}

pub struct Venue {
    rest: SocketAddr,
    pub control: SocketAddr,
}

impl Venue {
    pub fn of(lab: &Lab) -> Result<Self> {
        let venue = lab.supervisor.status().into_iter().find(|process| process.role == "venue");
        let rest = venue.and_then(|process| process.addresses.get("rest").copied());
        let (rest, control) =
            rest.zip(lab.venue_control).or_fail("the lab has no simulated venue")?;
        Ok(Self { rest, control })
    }

    pub async fn inject_fault(&self, fault: &VenueFault) -> Result {
        let _: VenueFaultResponse =
            http::post(self.control, "/fault", fault, REQUEST_TIMEOUT).await?;
        Ok(())
    }

    /// Silences the connections of `client`, or all connections, for `span`. A stall cannot be ended early.
    pub async fn stall(&self, client: Option<&str>, span: Millis) -> Result {
        let client = client.map(str::to_owned);
        self.inject_fault(&VenueFault::Stall { ms: span.0, client }).await
    }

    /// Drops the next trade frames of `client`, or of all connections.
    pub async fn drop_trades(&self, client: Option<&str>, frames: u32) -> Result {
        let client = client.map(str::to_owned);
        self.inject_fault(&VenueFault::Drop { channel: VenueChannel::Trade, frames, client }).await
    }

    pub async fn check_rate_limits_kept(&self) -> Result {
        let exceeded = self.status().await?.limits_exceeded;
        let exceeded = exceeded.iter().map(|(limit, count)| format!("{limit}: {count} times"));
        check_empty("no venue's rate limit is exceeded", exceeded, "none was exceeded");
        Ok(())
    }

    async fn status(&self) -> Result<VenueStatus> {
        Ok(http::get(self.control, "/status", REQUEST_TIMEOUT).await?)
    }

    /// Returns a venue's own list of a pair's trades within `span`. The trade ids are converted to the ids that workers
    /// store, which stay unique when the venue restarts its numbering.
    pub async fn listed_trades(
        &self,
        (venue, symbol): (&str, &str),
        span: &Range<WallTime>,
    ) -> Result<Vec<ListedTrade>> {
        let (from, to) = (span.start.0 * 1_000, span.end.0 * 1_000);
        let path = format!("/trades?venue={venue}&symbol={symbol}&from_us={from}&to_us={to}");
        let mut listed: Vec<ListedTrade> = http::get(self.control, &path, REQUEST_TIMEOUT).await?;
        listed.iter_mut().for_each(|trade| trade.id += u64::from(trade.series) * SERIES_ID_OFFSET);
        Ok(listed)
    }

    /// Returns all trades of a symbol since `from_ms`, by paging through the venue's REST history.
    pub async fn trades(&self, symbol: &str, from_ms: u64) -> Result<Vec<RestTrade>> {
        let mut found = Vec::new();
        let mut since = format!("{}", u128::from(from_ms) * 1_000_000 - 1);
        loop {
            let path = format!("/0/public/Trades?pair={symbol}&since={since}&count=1000");
            let page: Value = http::get(self.rest, &path, REQUEST_TIMEOUT).await?;
            let result = page["result"].as_object().or_fail("the venue's history has no result")?;
            let rows = result.values().find_map(Value::as_array);
            let rows = rows.or_fail("the venue's history has no trades")?;
            for row in rows {
                let listed = || {
                    Some(RestTrade {
                        id: row[6].as_u64()?,
                        price: parse_units(row[0].as_str()?).ok()?,
                        quantity: parse_units(row[1].as_str()?).ok()?,
                        second: row[2].as_f64()? as u64, // An `f64` represents whole seconds exactly.
                    })
                };
                found.push(listed().or_fail("the venue's history has an incomplete trade")?);
            }
            if rows.is_empty() {
                return Ok(found);
            }
            since =
                result["last"].as_str().or_fail("the venue's history has no cursor")?.to_owned();
        }
    }
}

/// Parses a decimal with at most eight places into units of 10^-8.
pub fn parse_units(text: &str) -> Result<u128> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits = format!("{whole}{fraction:0<8}");
    match digits.parse() {
        Ok(units) if fraction.len() <= 8 => Ok(units),
        _ => fail(format!("'{text}' is not a valid quantity")),
    }
}
