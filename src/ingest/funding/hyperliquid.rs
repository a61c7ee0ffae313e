//! Hyperliquid, which settles every hour, sometimes minutes late or not at all. It has no history of open interest.

use super::{
    Contract, FundingSpec, HOUR, HistoryApi, HistoryPaging, HistoryRow, name, number, whole_hour,
};
use crate::rest::{RestLimits, RestRequest};
use cryptorun_core::types::time::{Millis, WallTime};
use serde_json::{Value, json};
use std::time::Duration;

const PAGE_ROWS: u64 = 500;
/// The first hourly settlement, on 8 June 2023. Earlier ones were eight hours apart.
const HOURLY_SINCE: WallTime = WallTime(1_686_186_000_000);
/// A settlement is usually listed within a second.
const LISTED_AFTER: Millis = Millis::secs(10);

pub(super) static SPEC: FundingSpec = FundingSpec {
    name: "hyperliquid",
    rest_url: "https://api.hyperliquid.xyz",
    // The venue allows a weight of 1,200 a minute. These limits use at most 1,000.
    limits: || RestLimits {
        interval_per_weight_unit: Duration::from_millis(75),
        burst: 200,
        ..RestLimits::per_pair(Duration::ZERO)
    },
    listing: || vec![request(&json!({ "type": "metaAndAssetCtxs" }), 0)],
    contracts: |bodies, now| {
        let (assets, states) =
            (bodies.first()?[0]["universe"].as_array()?, bodies[0][1].as_array()?);
        // Only their order links the two lists.
        let rows = (assets.len() == states.len()).then(|| assets.iter().zip(states))?;
        Some(rows.filter_map(|(asset, state)| contract(asset, state, now)).collect())
    },
    rates: HistoryApi {
        request: |coin, span| {
            let (from, to) = (span.start().0, span.end().0);
            let body =
                json!({ "type": "fundingHistory", "coin": coin, "startTime": from, "endTime": to });
            request(&body, PAGE_ROWS.min(to.saturating_sub(from) / HOUR.0 + 1))
        },
        rows: |body| body.as_array()?.iter().map(rate).collect(),
        paging: HistoryPaging::Oldest(PAGE_ROWS as usize),
    },
    open_interest: None,
};

/// A request weighs 20, and one more for every 20 rows of history.
fn request(body: &Value, rows: u64) -> RestRequest {
    RestRequest {
        path: "/info".to_owned(),
        body: Some(body.to_string()),
        weight: 20 + rows.div_ceil(20) as u32,
    }
}

fn contract(asset: &Value, state: &Value, now: WallTime) -> Option<Contract> {
    let name = name(&asset["name"]).filter(|_| asset["isDelisted"] != true)?;
    Some(Contract {
        name: name.to_owned(),
        unit: name.to_owned(),
        price: number(&state["oraclePx"])?,
        open_interest: number(&state["openInterest"])?,
        interval: HOUR,
        predicted_rate: number(&state["funding"]),
        fixed_to: whole_hour(now - LISTED_AFTER),
        fixed_rate: None,
    })
}

fn rate(row: &Value) -> Option<HistoryRow> {
    let at = WallTime(row["time"].as_u64()?);
    let interval = if at < HOURLY_SINCE { Millis(8 * HOUR.0) } else { HOUR };
    Some(HistoryRow { at, value: number(&row["fundingRate"])?, interval: Some(interval) })
}
