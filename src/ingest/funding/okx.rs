//! OKX's swaps that are margined in USDT. A contract's interval changes, and only the times of its rates show it.

use super::{
    Contract, FundingSpec, HOUR, HistoryApi, HistoryPaging, HistoryRow, get, name, number,
};
use crate::rest::RestLimits;
use crate::venue::okx::BODY_ERRORS;
use cryptorun_core::types::time::{Millis, WallTime};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

const PAGE_ROWS: usize = 100;

pub(super) static SPEC: FundingSpec = FundingSpec {
    name: "okx-swap",
    // The American entity has no swaps.
    rest_url: "https://www.okx.com",
    // Each route allows five requests a second.
    limits: || RestLimits {
        body_errors: BODY_ERRORS,
        ..RestLimits::per_pair(Duration::from_millis(250))
    },
    listing: || {
        let routes =
            ["funding-rate?instId=ANY", "open-interest?instType=SWAP", "mark-price?instType=SWAP"];
        routes.map(|it| get(format!("/api/v5/public/{it}"))).into()
    },
    contracts,
    rates: HistoryApi {
        request: |name, span| {
            let after = span.end().0 + 1;
            get(format!(
                "/api/v5/public/funding-rate-history?instId={name}&after={after}&limit={PAGE_ROWS}"
            ))
        },
        rows: |body| {
            let row = |it: &Value| {
                Some(HistoryRow {
                    at: time(&it["fundingTime"])?,
                    value: number(&it["realizedRate"])?,
                    interval: None,
                })
            };
            data(body)?.iter().map(row).collect()
        },
        paging: HistoryPaging::Newest(PAGE_ROWS),
    },
    open_interest: Some(HistoryApi {
        request: |name, span| {
            let query = format!(
                "instId={name}&period=1H&end={}&limit={PAGE_ROWS}",
                (*span.end() - HOUR).0 + 1
            );
            get(format!("/api/v5/rubik/stat/contracts/open-interest-history?{query}"))
        },
        // A row has its hour's start, and the open interest in contracts, in the asset and in dollars.
        rows: |body| {
            let row = |it: &Value| {
                Some(HistoryRow {
                    at: time(&it[0])? + HOUR,
                    value: number(&it[2])?,
                    interval: Some(HOUR),
                })
            };
            data(body)?.iter().map(row).collect()
        },
        paging: HistoryPaging::Newest(PAGE_ROWS),
    }),
};

fn contracts(bodies: &[Value], _: WallTime) -> Option<Vec<Contract>> {
    let [rates, interests, prices] = bodies else { return None };
    // `oi` counts contracts, and `oiCcy` the asset.
    let (interests, prices) = (by_contract(interests, "oiCcy")?, by_contract(prices, "markPx")?);
    let contract = |row: &Value| {
        let (name, fixed_to) = (name(&row["instId"])?, time(&row["prevFundingTime"])?);
        Some(Contract {
            name: name.to_owned(),
            unit: name.strip_suffix("-USDT-SWAP")?.to_owned(),
            price: *prices.get(name)?,
            open_interest: *interests.get(name)?,
            interval: Some(time(&row["fundingTime"])?.since(fixed_to))
                .filter(|it| *it > Millis::ZERO)?,
            predicted_rate: number(&row["fundingRate"]),
            fixed_to,
            fixed_rate: None,
        })
    };
    Some(data(rates)?.iter().filter_map(contract).collect())
}

fn by_contract<'a>(body: &'a Value, field: &str) -> Option<BTreeMap<&'a str, f64>> {
    Some(
        data(body)?.iter().filter_map(|it| it["instId"].as_str().zip(number(&it[field]))).collect(),
    )
}

fn data(body: &Value) -> Option<&Vec<Value>> {
    body["data"].as_array().filter(|_| body["code"] == "0")
}

fn time(value: &Value) -> Option<WallTime> {
    value.as_str()?.parse().ok().filter(|it| *it < 1 << 48).map(WallTime)
}
