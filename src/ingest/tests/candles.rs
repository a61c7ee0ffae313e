//! Tests of the venues' candle lists, with responses in the formats that the venues document.

use crate::candles::{self, CandlePage, CandleRequest, VenueCandle};
use crate::decimal::parse_wide;
use crate::history::HistoryError;
use crate::model::{Source, VenueId};
use crate::rest::RestResponse;
use cryptorun_core::types::time::WallTime;
use serde_json::{Value, json};
use std::ops::Range;

/// 2026-07-10T00:00:00Z, in minutes.
const DAY: u64 = 29_727_360;
const UNIT: i128 = 10_i128.pow(18);

fn us(minute: u64) -> u64 {
    minute * 60_000_000
}

fn request(minutes: u64, times: Range<u64>) -> CandleRequest {
    CandleRequest { minutes, times_us: us(times.start)..us(times.end) }
}

/// Decodes a response of minute candles that the venue sent 30 s into the minute `now`.
fn decode(
    venue: VenueId,
    times: Range<u64>,
    now: u64,
    body: &str,
) -> Result<CandlePage, HistoryError> {
    let response =
        RestResponse { body: body.to_owned().into(), at: WallTime(now * 60_000 + 30_000) };
    candles::decode(venue, &request(1, times), &response)
}

/// Returns a response with one equal candle for each of the minutes. `volume` is that of the first.
fn list(venue: VenueId, minutes: Range<u64>, volume: &str) -> String {
    let row = |minute: u64| {
        let (s, volume) = (minute * 60, if minute == minutes.start { volume } else { "2.5" });
        match venue {
            VenueId::Kraken => json!([s, "10.1", "12.5", "9", "11", "10.7", volume, 7]),
            VenueId::Binance => {
                json!([
                    s * 1000,
                    "10.1",
                    "12.5",
                    "9",
                    "11",
                    volume,
                    s * 1000 + 59_999,
                    "26.75",
                    7,
                    "0",
                    "0",
                    "0"
                ])
            }
            VenueId::Coinbase => json!([s, 9, 12.5, 10.1, 11, volume.parse::<f64>().unwrap()]),
            VenueId::Okx => {
                json!([
                    (s * 1000).to_string(),
                    "10.1",
                    "12.5",
                    "9",
                    "11",
                    volume,
                    "26.75",
                    "26.75",
                    "1"
                ])
            }
        }
    };
    let (oldest_first, newest_first): (Vec<Value>, Vec<Value>) =
        (minutes.clone().map(row).collect(), minutes.clone().rev().map(row).collect());
    match venue {
        VenueId::Kraken => json!({"error": [], "result": {"XXBTZUSD": oldest_first, "last": 0}}),
        VenueId::Binance => json!(oldest_first),
        VenueId::Coinbase => json!(newest_first),
        VenueId::Okx => json!({"code": "0", "msg": "", "data": newest_first}),
    }
    .to_string()
}

#[test]
fn each_venue_is_asked_in_its_own_terms() {
    let path = |venue, minutes, times| {
        candles::path(
            &Source { venue, symbol: "BTC/USD".parse().unwrap() },
            &request(minutes, times),
        )
    };
    assert_eq!(
        path(VenueId::Kraken, 60, DAY..DAY + 120),
        "/0/public/OHLC?pair=XBTUSD&interval=60&since=1783638000"
    );
    assert_eq!(
        path(VenueId::Binance, 240, DAY..DAY + 1_440),
        "/api/v3/klines?symbol=BTCUSD&interval=4h&endTime=1783727999999&limit=6"
    );
    assert_eq!(
        path(VenueId::Coinbase, 1, DAY..DAY + 300),
        "/products/BTC-USD/candles?granularity=60&start=2026-07-10T00:00:00Z&end=2026-07-10T04:59:00Z"
    );
    assert_eq!(
        path(VenueId::Okx, 1_440, DAY - 1_440..DAY),
        "/api/v5/market/history-candles?instId=BTC-USD&bar=1Dutc&after=1783641600000&limit=1"
    );
}

#[test]
fn columns_are_read_exactly_and_fillers_are_left_out() {
    for (venue, quote_volume, trades, taker_buy_volume) in [
        (VenueId::Kraken, None, Some(7), None),
        (VenueId::Binance, Some(2_675 * UNIT / 100), Some(7), Some(0)),
        (VenueId::Coinbase, None, None, None),
        (VenueId::Okx, Some(2_675 * UNIT / 100), None, None),
    ] {
        let page = decode(venue, DAY..DAY + 2, DAY + 9, &list(venue, DAY..DAY + 3, "0")).unwrap();
        let expected = VenueCandle {
            open_us: us(DAY + 1),
            open: 101 * UNIT / 10,
            high: 125 * UNIT / 10,
            low: 9 * UNIT,
            close: 11 * UNIT,
            volume: 25 * UNIT / 10,
            quote_volume,
            trades,
            taker_buy_volume,
        };
        let covers_us = us(DAY)..us(DAY + 2);
        assert_eq!(
            page,
            CandlePage { candles: vec![expected], covers_us, offered_from_us: None },
            "{venue}"
        );
    }
}

#[test]
fn numbers_keep_every_digit_that_the_tables_can_hold() {
    for (text, units) in [
        ("98765432109876.54321098", Some(9_876_543_210_987_654_321_098 * 10_i128.pow(10))),
        ("1.2e-8", Some(12_000_000_000)),
        ("0.00012345678901234567", Some(123_456_789_012_345)),
        ("1e-30", Some(0)),
        ("1e30", None),
        ("-1", None),
        ("", None),
    ] {
        assert_eq!(parse_wide(text), units, "{text}");
    }
}

#[test]
fn a_request_from_a_fast_clock_gets_no_unfinished_candle() {
    for venue in VenueId::ALL {
        let page = decode(venue, DAY..DAY + 60, DAY + 5, &list(venue, DAY..DAY + 6, "1")).unwrap();
        let end = if venue == VenueId::Coinbase { DAY + 4 } else { DAY + 5 };
        assert_eq!(page.covers_us, us(DAY)..us(end), "{venue}");
        assert_eq!(page.candles.last().unwrap().open_us, us(end - 1), "{venue}");
    }
}

#[test]
fn a_list_that_lags_covers_nothing_after_its_end() {
    let kraken = list(VenueId::Kraken, DAY..DAY + 4, "1");
    let page = decode(VenueId::Kraken, DAY..DAY + 5, DAY + 5, &kraken).unwrap();
    assert_eq!(page.covers_us, us(DAY)..us(DAY + 3), "the last row is never final");
    let okx = list(VenueId::Okx, DAY..DAY + 4, "1");
    let page = decode(VenueId::Okx, DAY..DAY + 5, DAY + 5, &okx).unwrap();
    assert_eq!(page.covers_us, us(DAY)..us(DAY + 4));
    let unconfirmed = okx.replacen(r#""1"]"#, r#""0"]"#, 1);
    let page = decode(VenueId::Okx, DAY..DAY + 5, DAY + 50, &unconfirmed).unwrap();
    assert_eq!((page.covers_us, page.candles.len()), (us(DAY)..us(DAY + 3), 3));
}

#[test]
fn kraken_covers_only_its_newest_720_intervals() {
    let now = DAY + 1_000;
    for first in [now - 719, now - 3] {
        let body = list(VenueId::Kraken, first..now + 1, "1");
        let page = decode(VenueId::Kraken, DAY..now, now, &body).unwrap();
        assert_eq!(page.covers_us, us(now - 719)..us(now));
        assert_eq!(page.offered_from_us, Some(us(now - 719)));
        let older = decode(VenueId::Kraken, DAY..DAY + 100, now, &body).unwrap();
        assert!(older.covers_us.is_empty() && older.candles.is_empty());
    }
}

#[test]
fn the_time_before_a_first_listed_candle_is_not_covered() {
    for venue in [VenueId::Binance, VenueId::Okx] {
        let page = decode(venue, DAY..DAY + 100, DAY + 999, &list(venue, DAY + 70..DAY + 100, "1"))
            .unwrap();
        assert_eq!(
            (page.covers_us, page.offered_from_us),
            (us(DAY + 70)..us(DAY + 100), Some(us(DAY + 70)))
        );
        let page = decode(venue, DAY..DAY + 100, DAY + 999, &list(venue, 0..0, "1")).unwrap();
        assert!(page.covers_us.is_empty());
        assert_eq!(page.offered_from_us, Some(us(DAY + 100)));
    }
}

#[test]
fn a_damaged_list_fails_whole() {
    for venue in VenueId::ALL {
        let body = list(venue, DAY..DAY + 3, "1");
        let decode = |body: &str| decode(venue, DAY..DAY + 2, DAY + 9, body);
        let low_high = decode(&body.replace("12.5", "10.5")).unwrap_err();
        assert!(
            low_high.to_string().contains("2026-07-10T00:00:00Z is unusable: its high"),
            "{low_high}"
        );
        assert!(!low_high.is_temporary() && decode(&body.replace("10.1", "-10.1")).is_err());
        assert!((0..body.len()).all(|end| decode(&body[..end]).is_err()));
    }
    let refusal =
        |code| decode(VenueId::Kraken, 0..1, 9, &json!({"error": [code]}).to_string()).unwrap_err();
    assert!(refusal("EService:Unavailable").is_temporary());
    assert!(!refusal("EQuery:Unknown asset pair").is_temporary());
}
