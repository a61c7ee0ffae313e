//! Tests of the funding venues' decoders, and of paging through their histories.

use crate::funding::{Contract, FundingClient, FundingVenue, HOUR};
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_platform::clock::TokioClock;
use cryptorun_platform::web::Web;
use hyper::{Request, Response};
use serde_json::{Value, json};
use std::io;
use std::sync::Arc;

const START: WallTime = WallTime(1_783_641_600_000);

fn hour(count: u64) -> WallTime {
    START + Millis(count * HOUR.0)
}

fn contracts(venue: FundingVenue, bodies: &[Value], now: WallTime) -> Option<Vec<Contract>> {
    let bodies: Vec<String> = bodies.iter().map(Value::to_string).collect();
    let bodies: Vec<&[u8]> = bodies.iter().map(String::as_bytes).collect();
    venue.spec().decode_contracts(&bodies, now).ok()
}

/// The hours of OKX's settlements, which are eight hours apart and later four.
fn okx_hours() -> impl DoubleEndedIterator<Item = u64> {
    (0..150).map(|it| 8 * it).chain((300..450).map(|it| 4 * it))
}

/// Venues whose rate is the number of its hour.
struct Histories;

#[async_trait]
impl Web for Histories {
    async fn send(&self, request: Request<Bytes>, _: usize) -> io::Result<Response<Bytes>> {
        let mut query = request.uri().query().unwrap_or_default().split('&');
        let body = match query.find_map(|it| it.strip_prefix("after=")) {
            Some(after) => {
                let hours = okx_hours().rev().filter(|it| hour(*it).0 < after.parse().unwrap());
                let row = |it| json!({"fundingTime": hour(it).0.to_string(), "realizedRate": format!("{it}"), "fundingRate": "-1"});
                json!({"code": "0", "data": hours.take(100).map(row).collect::<Value>()})
            }
            None => {
                let asked: Value = serde_json::from_slice(request.body()).unwrap();
                let span = asked["startTime"].as_u64()..=asked["endTime"].as_u64();
                let hours = (0..1_800).filter(|it| span.contains(&Some(hour(*it).0 + 37)));
                let row = |it| json!({"time": hour(it).0 + 37, "fundingRate": format!("{it}")});
                hours.take(500).map(row).collect()
            }
        };
        Ok(Response::new(body.to_string().into()))
    }
}

#[tokio::test(start_paused = true)]
async fn a_history_has_each_rate_once_with_its_own_interval() {
    let listed = Contract {
        name: "X".to_owned(),
        unit: "X".to_owned(),
        price: 1.0,
        open_interest: 1.0,
        interval: HOUR,
        predicted_rate: None,
        fixed_to: START,
        fixed_rate: None,
    };
    let okx = okx_hours().map(|it| (it, if it <= 1_200 { 8 } else { 4 })).collect();
    let hourly: Vec<(u64, u64)> = (0..1_800).map(|it| (it, 1)).collect();
    for (venue, all) in [(FundingVenue::OkxSwap, okx), (FundingVenue::Hyperliquid, hourly)] {
        let clock = Arc::new(TokioClock::new(START));
        let client = FundingClient::new(venue, clock, Arc::new(Histories), "http://v", 1).unwrap();
        for hours in [0..=2_000, 1_200..=1_204, 1_204..=1_204, 1_400..=1_796, 300..=799] {
            let span = hour(*hours.start())..=hour(*hours.end()) + Millis::mins(1);
            let rows = client.history(&venue.spec().rates, &listed, span).await.unwrap();
            let found = rows.iter().map(|it| (it.value as u64, it.interval.unwrap().0 / HOUR.0));
            let expected = all.iter().copied().filter(|it| hours.contains(&it.0));
            assert!(found.eq(expected), "{venue:?} {hours:?}");
        }
    }
}

#[test]
fn kraken_futures_gives_the_relative_rate_of_linear_contracts() {
    let row = |symbol: &str, price: Value| {
        json!({"symbol": symbol, "pair": "XBT:USD", "indexPrice": price, "openInterest": 12.5,
            "fundingRate": 0.9, "relativeFundingRate": 1e-5, "relativeFundingRatePrediction": 2e-5})
    };
    let rows =
        [row("PI_XBTUSD", json!(9)), row("PF_ODD", json!("NaN")), row("PF_XBTUSD", json!(9))];
    let at = |minutes| {
        let now = hour(3) + Millis::mins(minutes);
        let listed = contracts(FundingVenue::KrakenFutures, &[json!({"tickers": rows})], now);
        let [it] = &listed.unwrap()[..] else { panic!("one contract is usable") };
        (it.unit.clone(), it.fixed_to, it.fixed_rate, it.predicted_rate)
    };
    assert_eq!(at(5), ("BTC".to_owned(), hour(3), Some(1e-5), Some(2e-5)));
    assert_eq!(at(1), ("BTC".to_owned(), hour(2), None, Some(2e-5)), "the hour is in doubt");
}

#[test]
fn hyperliquid_lists_of_unequal_length_are_refused() {
    let assets = json!({"universe": [{"name": "OLD", "isDelisted": true}, {"name": "kPEPE"}]});
    let state = |price| json!({"oraclePx": price, "openInterest": "7", "funding": "0.0000125"});
    let listed = |states| contracts(FundingVenue::Hyperliquid, &[json!([assets, states])], START);
    let [it] = &listed(json!([state("1"), state("0.02")])).unwrap()[..] else { panic!("one") };
    assert_eq!((it.price, it.assets().collect()), (0.02, vec![("kPEPE", 1.0), ("PEPE", 1e3)]));
    assert_eq!(listed(json!([state("1")])), None);
}

#[test]
fn an_error_or_a_truncated_body_is_no_empty_history() {
    let errors = [
        r#"{"code":"50011","msg":"Too Many Requests","data":[]}"#,
        r#"{"result":"error","error":"apiLimitExceeded"}"#,
        r#"[{"time":1,"fundingRate":"0.1"}"#,
        "<html>",
        "null",
    ];
    for (spec, body) in FundingVenue::ALL.iter().flat_map(|it| errors.map(|body| (it.spec(), body)))
    {
        let apis = [Some(&spec.rates), spec.open_interest.as_ref()];
        assert!(apis.into_iter().flatten().all(|it| it.decode(body.as_bytes()).is_err()), "{body}");
        assert!(spec.decode_contracts(&[body.as_bytes(); 3], START).is_err(), "{body}");
    }
}
