//! Kraken Futures, whose linear contracts (`PF_`) count one unit of their asset.
//!
//! A rate is fixed at the start of the hour in which it is paid. `fundingRate` is an amount of dollars, so only the
//! relative rates are read.

use super::{
    Contract, FundingSpec, HOUR, HistoryApi, HistoryPaging, HistoryRow, get, name, number,
    whole_hour,
};
use crate::rest::RestLimits;
use cryptorun_core::types::time::{Millis, WallTime};
use serde_json::Value;
use std::time::Duration;

/// How long after a full hour the tickers are trusted to have its rate.
const ROLLOVER: Millis = Millis::mins(2);
/// Noon on 29 September 2022. Earlier rates were fixed for four hours, and are left out.
const HOURLY_SINCE: WallTime = WallTime(1_664_452_800_000);

pub(super) static SPEC: FundingSpec = FundingSpec {
    name: "kraken-futures",
    rest_url: "https://futures.kraken.com",
    limits: || RestLimits::per_pair(Duration::ZERO),
    listing: || vec![get("/derivatives/api/v3/tickers".to_owned())],
    contracts: |bodies, now| {
        Some(
            bodies.first()?["tickers"]
                .as_array()?
                .iter()
                .filter_map(|it| contract(it, now))
                .collect(),
        )
    },
    rates: HistoryApi {
        request: |name, _| {
            get(format!("/derivatives/api/v3/historical-funding-rates?symbol={name}"))
        },
        rows: |body| {
            let rows = body["rates"].as_array()?.iter().map(rate).collect::<Option<Vec<_>>>()?;
            Some(rows.into_iter().filter(|it| it.at >= HOURLY_SINCE).collect())
        },
        paging: HistoryPaging::All,
    },
    open_interest: Some(HistoryApi {
        request: |name, span| {
            let [since, to] = [span.start(), span.end()].map(|it| (*it - HOUR).0 / 1_000);
            get(format!(
                "/api/charts/v1/analytics/{name}/open-interest?interval=3600&since={since}&to={to}"
            ))
        },
        rows: open_interest,
        paging: HistoryPaging::Oldest(2_000),
    }),
};

fn contract(row: &Value, now: WallTime) -> Option<Contract> {
    let name =
        name(&row["symbol"]).filter(|it| it.starts_with("PF_") && row["suspended"] != true)?;
    let unit = row["pair"].as_str()?.strip_suffix(":USD")?;
    let fixed_to = whole_hour(now - ROLLOVER);
    Some(Contract {
        name: name.to_owned(),
        unit: if unit == "XBT" { "BTC" } else { unit }.to_owned(),
        price: number(&row["indexPrice"])?,
        open_interest: number(&row["openInterest"])?,
        interval: HOUR,
        predicted_rate: number(&row["relativeFundingRatePrediction"]),
        fixed_to,
        fixed_rate: number(&row["relativeFundingRate"]).filter(|_| fixed_to == whole_hour(now)),
    })
}

fn rate(row: &Value) -> Option<HistoryRow> {
    let at = WallTime::parse(row["timestamp"].as_str()?).ok()?;
    Some(HistoryRow { at, value: number(&row["relativeFundingRate"])?, interval: Some(HOUR) })
}

/// Each hour has its start, and its first, highest, lowest and last value.
fn open_interest(body: &Value) -> Option<Vec<HistoryRow>> {
    let (starts, values) =
        (body["result"]["timestamp"].as_array()?, body["result"]["data"].as_array()?);
    let row = |(start, values): (&Value, &Value)| {
        let at = WallTime(u64::from(u32::try_from(start.as_u64()?).ok()?) * 1_000) + HOUR;
        Some(HistoryRow { at, value: number(&values[3])?, interval: Some(HOUR) })
    };
    (starts.len() == values.len()).then(|| starts.iter().zip(values).map(row).collect())?
}
