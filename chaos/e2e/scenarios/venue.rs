//! The lab's venue: its own list of trades, which judges ours, and its faults.

use crate::world::{Trouble, World};
use cryptorun_core::types::time::WallTime;
use cryptorun_lab::http;
use cryptorun_lab::protocol::{ListedTrade, VenueFault, VenueFaultAnswer, VenueStatus};
use serde_json::Value;
use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

const WITHIN: Duration = Duration::from_secs(5);
/// A stored id is the venue's id plus this much for each restart of its numbering.
const SERIES_SPAN: u64 = 1_000_000_000_000_000;

/// A trade as the venue's REST history has it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Listed {
    pub id: u64,
    /// In units of the eighth decimal.
    pub price: u128,
    pub quantity: u128,
    /// Since 1970.
    pub second: u64,
}

pub struct Venue {
    rest: SocketAddr,
    control: SocketAddr,
}

impl Venue {
    pub fn of(world: &World) -> Result<Self, Trouble> {
        let status = world.lab.supervisor.status();
        let venue = status.iter().find(|process| process.role == "venue");
        let rest = venue.and_then(|process| process.addresses.get("rest").copied());
        match (rest, world.lab.venue_control) {
            (Some(rest), Some(control)) => Ok(Self { rest, control }),
            _ => Err(Trouble::new("the lab has no venue of its own")),
        }
    }

    pub async fn fault(&self, fault: &VenueFault) -> Result<(), Trouble> {
        let _: VenueFaultAnswer = http::post(self.control, "/fault", fault, WITHIN).await?;
        Ok(())
    }

    pub async fn status(&self) -> Result<VenueStatus, Trouble> {
        Ok(http::get(self.control, "/status", WITHIN).await?)
    }

    /// Returns a venue's own list of a pair's trades within a time span, under their stored ids.
    pub async fn listed(
        &self,
        (venue, symbol): (&str, &str),
        span: &Range<WallTime>,
    ) -> Result<Vec<ListedTrade>, Trouble> {
        let (from, to) = (span.start.0 * 1_000, span.end.0 * 1_000);
        let path = format!("/trades?venue={venue}&symbol={symbol}&from_us={from}&to_us={to}");
        let mut listed: Vec<ListedTrade> = http::get(self.control, &path, WITHIN).await?;
        listed.iter_mut().for_each(|trade| trade.id += u64::from(trade.series) * SERIES_SPAN);
        Ok(listed)
    }

    /// Its trades from a moment on, page by page.
    pub async fn trades(&self, symbol: &str, from_ms: u64) -> Result<Vec<Listed>, Trouble> {
        let wrong = |what: &str| Trouble::new(format!("the venue's history has {what}"));
        let mut found = Vec::new();
        let mut since = format!("{}", u128::from(from_ms) * 1_000_000 - 1);
        loop {
            let path = format!("/0/public/Trades?pair={symbol}&since={since}&count=1000");
            let page: Value = http::get(self.rest, &path, WITHIN).await?;
            let result = page["result"].as_object().ok_or_else(|| wrong("no result"))?;
            let rows = result.values().find_map(Value::as_array);
            let rows = rows.ok_or_else(|| wrong("no trades"))?;
            for row in rows {
                let listed = || {
                    Some(Listed {
                        id: row[6].as_u64()?,
                        price: units(row[0].as_str()?).ok()?,
                        quantity: units(row[1].as_str()?).ok()?,
                        second: row[2].as_f64()? as u64, // Whole seconds are exact in it.
                    })
                };
                found.push(listed().ok_or_else(|| wrong("a trade without time, number or price"))?);
            }
            if rows.is_empty() {
                return Ok(found);
            }
            since = result["last"].as_str().ok_or_else(|| wrong("no cursor"))?.to_owned();
        }
    }
}

/// A decimal of at most eight places in units of the eighth.
pub fn units(text: &str) -> Result<u128, String> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits = format!("{whole}{fraction:0<8}");
    match digits.parse() {
        Ok(units) if fraction.len() <= 8 => Ok(units),
        _ => Err(format!("'{text}' is no quantity")),
    }
}
