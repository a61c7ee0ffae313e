use super::*;
use crate::series::MinuteSum;
use crate::tables::trades::TableTrade;
use crate::tables::trades::tests::trade;
use cryptorun_core::types::quality::DataEvidence;

const ONE: i128 = 1_000_000_000_000_000_000;
const HOUR: u64 = 3_600_000_000;
const PROVEN: DataVerdict = DataVerdict::Proven(DataEvidence::TradeIds);

fn candle(at_us: Micros, price: i128, quantity: i128) -> IntervalCandle {
    let trade = TableTrade { at_us, price: price * ONE, quantity: quantity * ONE, ..trade(1) };
    let candle = MinuteSum::of(&trade).finish(|_| true);
    IntervalCandle::new(Interval::Minute, candle, true, PROVEN)
}

fn hour(n: u64, price: i128, quantity: i128) -> IntervalCandle {
    IntervalCandle { interval: Interval::Hour, ..candle(Micros(n * HOUR), price, quantity) }
}

fn nearby(interval: Interval, candles: &[IntervalCandle]) -> [NearbyCandles<'_>; REFERENCES] {
    [NearbyCandles { interval, candles }; REFERENCES]
}

fn row_of<'a>(
    as_of_us: Micros,
    hours: &'a [IntervalCandle],
    nearby: [NearbyCandles<'a>; REFERENCES],
    gap_verdict: GapVerdict<'a>,
) -> FactorRow {
    let bars = &Bars::new(hours, Interval::Hour.floor(as_of_us), gap_verdict);
    let ((earlier_candle, breaks), recent) = (Default::default(), [nearby[2], nearby[3]]);
    let input =
        FactorInput { as_of_us, hours, bars, earlier_candle, nearby, recent, gap_verdict, breaks };
    compute(&input).unwrap().0
}

/// Computes the factors of a source whose spans without candles are proven empty.
fn with_proven_gaps<'a>(
    as_of_us: Micros,
    hours: &'a [IntervalCandle],
    nearby: [NearbyCandles<'a>; REFERENCES],
) -> FactorRow {
    row_of(as_of_us, hours, nearby, &|_, _, _| PROVEN)
}

#[test]
fn short_factors_follow_a_surge_within_the_hour() {
    let hours: Vec<_> = (0..200).map(|n| hour(n, 100, 60)).collect();
    // One unit trades each minute, and from 200:20 on thirty, at a price that rises by one.
    let minute = |n: u64| {
        let (rise, quantity) =
            n.checked_sub(79).map_or((0, 1), |it| (it, if it > 0 { 30 } else { 1 }));
        candle(Micros(199 * HOUR) + Micros::mins(n), 100 + i128::from(rise), quantity)
    };
    let minutes: Vec<_> = (0..120).map(minute).collect();
    let row =
        with_proven_gaps(Micros(200 * HOUR + HOUR / 2), &hours, nearby(Interval::Minute, &minutes));
    assert_eq!(
        (row.return_5m, row.return_15m),
        (Some(110.0 / 105.0 - 1.0), Some(110.0 / 100.0 - 1.0))
    );
    assert_eq!(
        (row.relative_volume_15m, row.relative_volume_1h),
        (Some(305.0 / 15.0), Some(350.0 / 60.0))
    );
    assert_eq!((row.relative_volume, row.complete), (Some(1.0), true));

    let without_minutes = with_proven_gaps(Micros(200 * HOUR), &hours, nearby(Interval::Hour, &[]));
    let FactorRow {
        return_5m, relative_volume_15m, relative_volume_1h, complete, qualities, ..
    } = without_minutes;
    assert_eq!((return_5m, relative_volume_15m, relative_volume_1h), (None, None, Some(1.0)));
    assert_eq!((complete, qualities.return_5m_quality), (true, Some(Quality::Unknown)));
}

#[test]
fn returns_from_longer_candles_are_estimated_or_null() {
    let hours: Vec<_> =
        (0..200).filter(|n| *n != 188).map(|n| hour(n, 100 + i128::from(n), 2)).collect();
    let latest = [candle(Micros(200 * HOUR), 400, 1)];
    let at = |minutes: u64| {
        let mut nearby = nearby(Interval::Hour, &[]);
        nearby[0] = NearbyCandles { interval: Interval::Minute, candles: &latest };
        with_proven_gaps(Micros(200 * HOUR + minutes * 60_000_000), &hours, nearby)
    };
    let row = at(10);
    assert_eq!((row.return_1h, row.return_4h), (None, None));
    // The hour in which the period begins has no trade, so the previous close is exact.
    assert_eq!(row.return_12h, Some(400.0 / 287.0 - 1.0));
    assert_eq!(row.return_24h, Some(400.0 / 275.0 - 1.0));
    assert_eq!(row.reason, "not recorded: return_1h, return_4h; estimated: return_24h, return_7d");
    assert!(at(0).complete && at(0).return_1h == Some(299.0 / 298.0 - 1.0));
}

#[test]
fn turnover_is_estimated_from_the_typical_price_without_a_quote_volume() {
    let mut hours: Vec<_> = (0..25).map(|n| hour(n, 10, 2)).collect();
    let of = |hours: &[IntervalCandle]| {
        with_proven_gaps(Micros(25 * HOUR), hours, nearby(Interval::Minute, &[]))
    };
    assert_eq!(
        (of(&hours).turnover_24h, &*of(&hours).reason),
        (Some(480.0), "history too short: return_7d")
    );
    (hours[7].candle.quote_volume, hours[7].candle.high) = (None, 13 * ONE);
    let row = of(&hours);
    assert_eq!((row.turnover_24h, row.quality), (Some(482.0), Some(Quality::Provisional)));
    assert!(row.reason.starts_with("estimated: vwap, turnover_24h"), "{}", row.reason);
}

#[test]
fn span_without_candles_is_quiet_only_if_proven_empty() {
    let hours: Vec<_> = (0..200)
        .filter(|n| !(150..190).contains(n))
        .map(|n| hour(n, 100 + i128::from(n), 1))
        .collect();
    let with = |doubt: Option<UnprovenReason>| {
        let gap_verdict = |_, times: Range<Micros>, _| {
            PROVEN.with_doubt(
                doubt
                    .filter(|_| times.start < Micros(190 * HOUR) && times.end > Micros(150 * HOUR)),
            )
        };
        row_of(Micros(200 * HOUR), &hours, nearby(Interval::Minute, &[]), &gap_verdict)
    };
    let (quiet, imported) = (with(None), with(Some(UnprovenReason::Imported)));
    let unknown = with(Some(UnprovenReason::NotRecorded));
    assert!(quiet.complete && quiet.reason.is_empty());
    assert_eq!(quiet.return_24h, Some(299.0 / 249.0 - 1.0));
    assert_eq!((imported.rsi, imported.complete), (quiet.rsi, false));
    assert_eq!(imported.quality, Some(Quality::Provisional));
    assert_eq!(
        [unknown.return_12h, unknown.return_24h, unknown.rsi, unknown.atr, unknown.vwap],
        [None; 5]
    );
    assert_eq!((unknown.return_4h, unknown.return_7d), (quiet.return_4h, quiet.return_7d));
    assert_eq!(
        unknown.reason,
        "not recorded: return_12h, return_24h, rsi, atr, vwap, relative_volume, turnover_24h"
    );
    assert_eq!((unknown.complete, unknown.quality), (false, Some(Quality::Unknown)));
}

#[test]
fn indicators_are_proven_only_if_their_whole_window_is() {
    let hours: Vec<_> = (20..200).map(|n| hour(n, 100 + i128::from(n % 7), 1)).collect();
    let with = |doubt: Option<UnprovenReason>| {
        let gap_verdict = |_, times: Range<Micros>, _| {
            PROVEN.with_doubt(doubt.filter(|_| times.start < Micros(20 * HOUR)))
        };
        let row = row_of(Micros(200 * HOUR), &hours, nearby(Interval::Hour, &[]), &gap_verdict);
        (row.rsi.is_some(), row.quality.unwrap())
    };
    assert_eq!(with(None), (true, Quality::Proven));
    assert_eq!(with(Some(UnprovenReason::NotRecorded)), (true, Quality::Provisional));
    assert_eq!(with(Some(UnprovenReason::Unavailable)), (false, Quality::Unknown));
    assert_eq!(with(Some(UnprovenReason::Repairing)), (false, Quality::Unknown));
}

#[test]
fn price_from_a_file_is_provisional_and_void_outside_the_venues_hour() {
    let hours: Vec<_> = (0..200).map(|n| hour(n, 100, 1)).collect();
    let reason = |price| {
        let mut minute = [candle(Micros(199 * HOUR), price, 1)];
        (minute[0].candle.origin, minute[0].verdict) =
            (CandleOrigin::File, UnprovenReason::Imported.into());
        with_proven_gaps(Micros(200 * HOUR + HOUR / 2), &hours, nearby(Interval::Minute, &minute))
            .reason
    };
    assert_eq!(reason(100), "imported without proof: return_1h");
    assert_eq!(reason(103), "contradicted by the venue: return_1h");
}

#[test]
fn factors_follow_their_definitions_and_short_history_gives_none() {
    // The price rises by 1 each hour, and hour 28 has no trade.
    let hours = (0..30)
        .filter(|n| *n != 28)
        .map(|n| hour(n, 100 + i128::from(n), if n == 29 { 46 } else { 24 }));
    let mut hours: Vec<IntervalCandle> = hours.collect();
    let minutes = [
        candle(Micros(29 * HOUR), 129, 46),
        candle(Micros(30 * HOUR), 258, 1),
        candle(Micros(30 * HOUR + 600_000_000), 1, 1),
    ];
    let of = |hours: &[IntervalCandle]| {
        with_proven_gaps(Micros(30 * HOUR + 600_000_000), hours, nearby(Interval::Minute, &minutes))
    };
    let row = of(&hours);
    assert_eq!((row.price, row.return_1h), (258.0, Some(1.0)));
    assert_eq!((row.return_4h, row.return_7d), (Some(258.0 / 125.0 - 1.0), None));
    assert_eq!((row.rsi, row.relative_volume, row.complete), (Some(100.0), Some(2.0), false));
    assert!((row.atr.unwrap() - (13.0 / 14.0 * 13.0 + 2.0) / 14.0).abs() < 1e-12);
    assert_eq!(row.reason, "history too short: return_7d");
    hours[3].verdict = UnprovenReason::Unconfirmed.into();
    assert!(of(&hours).reason.starts_with("not confirmed yet: rsi, atr;"));
    assert_eq!((of(&hours[20..]).rsi, of(&hours[20..]).vwap), (None, None));
}
