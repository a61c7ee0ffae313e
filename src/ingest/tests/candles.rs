//! Tests of the venues' candle lists, with responses in the formats that the venues document.

use crate::candles::{self, CandleList, CandleOffer, CandlePage, CandleRequest, OtherCandles};
use crate::candles::{PageDraft, VenueCandle};
use crate::decimal::parse_wide;
use crate::model::{Source, VenueId};
use crate::rest::RestResponse;
use crate::venue::DecodeError;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;
use serde_json::{Value, json};
use std::ops::Range;

/// 2026-07-10T00:00:00Z, in minutes.
const DAY: u64 = 29_727_360;
const UNIT: i128 = 10_i128.pow(18);

fn us(minute: u64) -> u64 {
    minute * 60_000_000
}

fn request(minutes: u64, times: Range<Micros>) -> CandleRequest {
    CandleRequest { minutes, times_us: Micros(us(times.start.0))..Micros(us(times.end.0)) }
}

/// Decodes a response that the venue sent 30 s into the minute `now`.
fn listed(
    venue: VenueId,
    request: &CandleRequest,
    now: u64,
    body: &str,
) -> Result<CandleList, DecodeError> {
    let response =
        RestResponse { body: body.to_owned().into(), at: WallTime(now * 60_000 + 30_000) };
    CandleList::decode(venue, request, &response)
}

fn draft(
    venue: VenueId,
    times: Range<Micros>,
    now: u64,
    body: &str,
) -> Result<PageDraft, DecodeError> {
    let request = request(1, times);
    let list = listed(venue, &request, now, body)?;
    Ok(PageDraft::new(CandleOffer::of(venue), request.times_us, list))
}

/// Returns what a response of minute candles proves by itself.
fn decode(
    venue: VenueId,
    times: Range<Micros>,
    now: u64,
    body: &str,
) -> Result<CandlePage, DecodeError> {
    Ok(draft(venue, times, now, body)?.finish())
}

/// Returns the covered minutes, counted from `DAY`.
fn covered(page: &CandlePage) -> Vec<(u64, u64)> {
    page.covered_minutes.ranges().map(|it| (it.first.0 - DAY, it.last.0 + 1 - DAY)).collect()
}

/// Returns a response with one equal candle for each of the minutes. `volume` is that of the first.
fn list(venue: VenueId, minutes: Range<u64>, volume: &str) -> String {
    let row = |minute: u64| {
        let (s, volume) = (minute * 60, if minute == minutes.start { volume } else { "2.5" });
        let trades = if volume == "0" { 0 } else { 7 };
        match venue {
            VenueId::Kraken => json!([s, "10.1", "12.5", "9", "11", "10.7", volume, trades]),
            VenueId::Binance | VenueId::BinanceCom => {
                json!([
                    s * 1000,
                    "10.1",
                    "12.5",
                    "9",
                    "11",
                    volume,
                    s * 1000 + 59_999,
                    "26.75",
                    trades,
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
        VenueId::Binance | VenueId::BinanceCom => json!(oldest_first),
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
        path(VenueId::Kraken, 60, Micros(DAY)..Micros(DAY + 120)),
        "/0/public/OHLC?pair=XBTUSD&interval=60&since=1783638000"
    );
    assert_eq!(
        path(VenueId::Binance, 240, Micros(DAY)..Micros(DAY + 1_440)),
        "/api/v3/klines?symbol=BTCUSD&interval=4h&endTime=1783727999999&limit=6"
    );
    assert_eq!(
        path(VenueId::Coinbase, 1, Micros(DAY)..Micros(DAY + 300)),
        "/products/BTC-USD/candles?granularity=60&start=2026-07-10T00:00:00Z&end=2026-07-10T04:59:00Z"
    );
    assert_eq!(
        path(VenueId::Okx, 1_440, Micros(DAY - 1_440)..Micros(DAY)),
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
        let page =
            decode(venue, Micros(DAY)..Micros(DAY + 2), DAY + 9, &list(venue, DAY..DAY + 3, "0"))
                .unwrap();
        let expected = VenueCandle {
            open_us: Micros(us(DAY + 1)),
            open: 101 * UNIT / 10,
            high: 125 * UNIT / 10,
            low: 9 * UNIT,
            close: 11 * UNIT,
            volume: 25 * UNIT / 10,
            quote_volume,
            trades,
            taker_buy_volume,
        };
        assert_eq!(covered(&page), [(0, 2)], "{venue}");
        assert_eq!((page.candles, page.offered_from_us), (vec![expected], None), "{venue}");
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
        let page =
            decode(venue, Micros(DAY)..Micros(DAY + 60), DAY + 5, &list(venue, DAY..DAY + 6, "1"))
                .unwrap();
        let end = if venue == VenueId::Coinbase { DAY + 4 } else { DAY + 5 };
        assert_eq!(covered(&page), [(0, end - DAY)], "{venue}");
        assert_eq!(page.candles.last().unwrap().open_us, Micros(us(end - 1)), "{venue}");
    }
}

#[test]
fn a_list_that_lags_covers_nothing_after_its_end() {
    let kraken = list(VenueId::Kraken, DAY..DAY + 4, "1");
    let page = decode(VenueId::Kraken, Micros(DAY)..Micros(DAY + 5), DAY + 5, &kraken).unwrap();
    assert_eq!(covered(&page), [(0, 3)], "the last row is never final");
    let okx = list(VenueId::Okx, DAY..DAY + 4, "1");
    let page = decode(VenueId::Okx, Micros(DAY)..Micros(DAY + 5), DAY + 5, &okx).unwrap();
    assert_eq!(covered(&page), [(0, 4)]);
    let unconfirmed = okx.replacen(r#""1"]"#, r#""0"]"#, 1);
    let page = decode(VenueId::Okx, Micros(DAY)..Micros(DAY + 5), DAY + 50, &unconfirmed).unwrap();
    assert_eq!((covered(&page), page.candles.len()), (vec![(0, 3)], 3));
}

#[test]
fn kraken_covers_only_what_it_lists() {
    let now = DAY + 1_000;
    for first in [now - 719, now - 3] {
        let body = list(VenueId::Kraken, first..now + 1, "1");
        let page = decode(VenueId::Kraken, Micros(DAY)..Micros(now), now, &body).unwrap();
        assert_eq!(covered(&page), [(first - DAY, 1_000)]);
        assert_eq!(page.offered_from_us, Some(Micros(us(first))));
        let older = decode(VenueId::Kraken, Micros(DAY)..Micros(DAY + 100), now, &body).unwrap();
        assert!(covered(&older).is_empty() && older.candles.is_empty());
    }
}

#[test]
fn the_time_before_a_first_listed_candle_is_not_covered() {
    for venue in [VenueId::Binance, VenueId::Okx] {
        let page = decode(
            venue,
            Micros(DAY)..Micros(DAY + 100),
            DAY + 999,
            &list(venue, DAY + 70..DAY + 100, "1"),
        )
        .unwrap();
        assert_eq!(
            (covered(&page), page.offered_from_us),
            (vec![(70, 100)], Some(Micros(us(DAY + 70))))
        );
    }
}

#[test]
fn an_empty_list_proves_nothing() {
    for venue in VenueId::ALL {
        let page =
            decode(venue, Micros(DAY)..Micros(DAY + 100), DAY + 999, &list(venue, 0..0, "1"))
                .unwrap();
        assert_eq!(page, CandlePage::default(), "{venue}");
    }
}

#[test]
fn absent_minutes_are_covered_only_if_the_hour_has_the_volume_of_the_listed_ones() {
    let (venue, now) = (VenueId::Coinbase, DAY + 999);
    for (hour_volume, expected) in [(25.0, (0, 60)), (25.1, (20, 30))] {
        let body = list(venue, DAY + 20..DAY + 30, "2.5");
        let mut draft = draft(venue, Micros(DAY)..Micros(DAY + 60), now, &body).unwrap();
        let request = draft.request_for_other(60).unwrap();
        let hours = json!([[DAY * 60, 9, 12.5, 10.1, 11, hour_volume]]).to_string();
        let hours = listed(venue, &request, now, &hours).unwrap();
        draft.compare_with_other(&OtherCandles::of(&CandleOffer::of(venue), &hours));
        assert_eq!(covered(&draft.finish()), [expected]);
    }
}

#[test]
fn two_empty_lists_do_not_confirm_each_other() {
    let (venue, now) = (VenueId::Coinbase, DAY + 999);
    let mut draft = draft(venue, Micros(DAY)..Micros(DAY + 60), now, "[]").unwrap();
    let hours = listed(venue, &draft.request_for_other(60).unwrap(), now, "[]").unwrap();
    draft.compare_with_other(&OtherCandles::of(&CandleOffer::of(venue), &hours));
    assert_eq!(covered(&draft.finish()), []);
}

#[test]
fn an_odd_candle_costs_only_its_own_minute() {
    for venue in VenueId::ALL {
        let body = list(venue, DAY..DAY + 5, "1");
        let middle = body.match_indices("12.5").nth(2).unwrap().0;
        for (high, fault) in [("10.5", "its high is not"), ("-1", "its numbers are unreadable")] {
            let body = format!("{}{high}{}", &body[..middle], &body[middle + 4..]);
            let page = decode(venue, Micros(DAY)..Micros(DAY + 4), DAY + 9, &body).unwrap();
            assert_eq!((covered(&page), page.candles.len()), (vec![(0, 2), (3, 4)], 3), "{venue}");
            let problem = page.unusable.unwrap().to_string();
            assert!(problem.contains(&format!("00:02:00Z is unusable: {fault}")), "{problem}");
        }
    }
}

#[test]
fn a_truncated_list_fails_whole() {
    for venue in VenueId::ALL {
        let body = list(venue, DAY..DAY + 3, "1");
        assert!((0..body.len()).all(|end| {
            decode(venue, Micros(DAY)..Micros(DAY + 2), DAY + 9, &body[..end]).is_err()
        }));
    }
    let refusal = |code| {
        let body = json!({"error": [code]}).to_string();
        crate::history::HistoryError::from(
            decode(VenueId::Kraken, Micros::ZERO..Micros(1), 9, &body).unwrap_err(),
        )
    };
    assert!(refusal("EService:Unavailable").is_temporary());
    assert!(!refusal("EQuery:Unknown asset pair").is_temporary());
}
