//! Tests that a file never overrules the venue, whichever of the two is stored first.

use super::fetches::send_as_admin;
use super::origins::{LIVE_US, Market};
use super::quality::{get, import};
use super::*;
use cryptorun_archive::import::candle_batch::CandleGroup;
use cryptorun_archive::import::{batch, candle_batch};
use cryptorun_archive::interval::Interval;
use cryptorun_archive::responses::{DataCandles, DataFactors};
use cryptorun_archive::tables::candles::CandleOrigin;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::quality::Quality;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_worker::ingest::model::Trade;
use cryptorun_worker::testkit::{START_MS, WEST};
use cryptorun_worker::tiers::cold::to_table_trade;
use serde_json::Value;
use std::ops::Range;

/// Noon, five days ago. The venue has only hourly candles of that day.
const NOON_US: Micros = Micros(START_MS * 1000 - 128 * Micros::HOUR.0);

async fn send_candles(market: &Market, group: CandleGroup, options: &str) -> (u16, Value) {
    let route = format!("import/candles?name=file{options}");
    send_as_admin(&market.lab, EAST, "POST", &route, candle_batch::encode(&[group])).await
}

/// Returns the trades of seven hours without those of an `outage`, given in minutes, with consecutive ids.
fn recorded(market: &Market, outage: Range<u64>, first_id: u64) -> Vec<Trade> {
    let minute = |it: &Trade| Micros(it.at_us.0.wrapping_sub(NOON_US.0)).minute().0;
    let seen = market.earlier.iter().filter(|it| minute(it) < 420 && !outage.contains(&minute(it)));
    seen.zip(first_id..).map(|(it, id)| Trade { id: TradeId(id), ..it.clone() }).collect()
}

#[tokio::test(start_paused = true)]
async fn contradicting_files_are_refused_with_their_cause() {
    let market = Market::start().await;
    market.fetch(9).await;
    let right = market.group(Interval::Minute, NOON_US..NOON_US + 24 * Micros::HOUR);
    let mut late = right.clone();
    late.rows.iter_mut().for_each(|it| it.open_us += 9 * Micros::HOUR);
    late.covers[0].end += 9 * Micros::HOUR;
    let (status, body) = send_candles(&market, late, "&skip_conflicts=true").await;
    assert!(status == 409 && body.to_string().contains("--zone +09:00"), "{body}");

    let trades = recorded(&market, 135..270, 5).iter().map(to_table_trade).collect();
    let (venue, symbol) = ("kraken".parse().unwrap(), right.symbol.clone());
    let numbered =
        batch::encode(&[Group { venue, symbol, synthetic_id_ranges: Vec::new(), trades }]);
    let (status, body) = send_as_admin(&market.lab, EAST, "POST", "import", numbered).await;
    assert!(status == 409 && body.to_string().contains("row numbers"), "{body}");

    let mut live =
        market.group(Interval::Minute, LIVE_US + 2 * Micros::MINUTE..LIVE_US + 4 * Micros::MINUTE);
    live.rows.iter_mut().for_each(|it| it.volume *= 1_000);
    let (status, body) = send_candles(&market, live, "").await;
    assert!(status == 409 && body.to_string().contains("--volume quote"), "{body}");

    // One wrong row costs its hour, and a missing row leaves the rest of its hour unknown.
    let mut odd = right.clone();
    odd.rows[0].high *= 2;
    odd.rows.remove(30);
    assert_eq!(send_candles(&market, odd.clone(), "").await.0, 409);
    let (_, body) = send_candles(&market, odd, "&skip_conflicts=true").await;
    assert_eq!(
        body[0]["conflicting"],
        market.trades(&(NOON_US..NOON_US + Micros::HOUR)).len(),
        "{body}"
    );
    let quarters = market.candles(Interval::QuarterHour).await;
    assert!(quarters.iter().any(|it| it.origin == CandleOrigin::File));
    assert_eq!(send_candles(&market, right, "").await.0, 200);
}

#[tokio::test(start_paused = true)]
async fn candles_that_are_fetched_later_overrule_imported_ids() {
    for outage in [135..270, 120..240] {
        let market = Market::start().await;
        import(&market.lab, 2, Some(&recorded(&market, outage, 5))).await;
        market.fetch(9).await;
        for interval in Interval::ALL {
            // Reading them compares them with the trades.
            let rows = market.candles(interval).await;
            assert!(interval != Interval::Hour || rows.iter().all(|it| it.complete == it.closed));
        }
        let (since, until) = (NOON_US / 1000, (NOON_US + 7 * Micros::HOUR) / 1000);
        let path = format!("/v1/data/factors?since={since}&until={until}&every=15m");
        let rows = get::<DataFactors>(&market.lab, WEST, &path).await.rows;
        let priced: Vec<_> = rows.iter().filter(|it| !it.reason.contains("price")).collect();
        assert!(priced.len() > 10, "{rows:?}");
        for row in priced {
            let last = market.trades(&(Micros::ZERO..row.as_of.micros())).pop().unwrap();
            assert_eq!(row.price, last.0 as f64 / 10.0, "{row:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn ids_from_one_prove_nothing_until_the_venue_agrees() {
    let market = Market::start().await;
    import(&market.lab, 2, Some(&recorded(&market, 240..420, 1))).await;
    let path = format!("/v1/data/candles?since={}&limit=1", (NOON_US + Micros::HOUR) / 1000);
    let quality = async || get::<DataCandles>(&market.lab, WEST, &path).await.rows[0].quality;
    assert_eq!(quality().await, Some(Quality::Provisional));
    market.fetch(9).await;
    assert_eq!(quality().await, Some(Quality::Proven));
}
