use super::*;
use crate::series::{MinuteSum, roll_up};
use crate::tables::trades::Taker;
use crate::tables::trades::synthetic_ids::synthetic_id_at;

const CENT: i128 = 10_i128.pow(16);

/// Returns one trade for each minute of these hours.
fn trades(hours: Range<u64>) -> Vec<TradeValues> {
    let trade = |n: u64| TradeValues {
        id: TradeId(5_000_000 + n),
        at_us: n * Micros::MINUTE + Micros(7),
        price: i128::from(20_000 + n / 3 + n * n % 97) * CENT + CENT / 100 * i128::from(n % 89),
        quantity: i128::from(100 + n * n % 1_013) * CENT,
        taker: Taker::Buy,
    };
    (hours.start * 60..hours.end * 60).map(trade).collect()
}

fn candles(interval: Interval, hours: Range<u64>) -> Vec<TableCandle> {
    let minute = |it| MinuteSum::new("kraken".into(), "A/B".parse().unwrap(), it).finish(|_| true);
    let minutes =
        trades(hours).into_iter().map(|it| TableCandle { quote_volume: None, ..minute(it) });
    roll_up(interval, &minutes.collect::<Vec<_>>())
}

fn cause(file: &FileSeries) -> Option<LikelyCause> {
    let known = |it: &TableCandle| KnownInterval {
        times: it.open_us..it.open_us + Micros::HOUR,
        candle: Some(it.into()),
    };
    let known: Vec<_> = candles(Interval::Hour, 0..96).iter().map(known).collect();
    file.find_contradiction(&known).map(|it| it.cause)
}

fn of_candles(interval: Interval, change: impl FnMut(&mut TableCandle)) -> Option<LikelyCause> {
    let mut rows = candles(interval, 24..72);
    rows.iter_mut().for_each(change);
    cause(&FileSeries::of_candles(interval, &rows))
}

#[test]
fn right_candles_agree_even_if_rounded_converted_or_incomplete() {
    let round = |it: &mut i128, unit: i128| *it = (*it + unit / 2) / unit * unit;
    for interval in [Interval::Minute, Interval::QuarterHour, Interval::Hour] {
        assert_eq!(of_candles(interval, |_| {}), None);
        let rounded = |it: &mut TableCandle| {
            [&mut it.high, &mut it.low, &mut it.close].into_iter().for_each(|it| round(it, CENT));
            round(&mut it.volume, 100 * CENT);
        };
        assert_eq!(of_candles(interval, rounded), None);
        let converted = |it: &mut TableCandle| {
            (it.quote_volume, it.volume) = (Some(1), it.volume / 1_000 * 1_003)
        };
        assert_eq!(of_candles(interval, converted), None);
        let mut rows = candles(interval, 24..72);
        rows.drain(10..13);
        assert_eq!(cause(&FileSeries::of_candles(interval, &rows)), None);
    }
}

#[test]
fn quote_volumes_of_a_thin_pair_below_a_price_of_one_are_named() {
    let cheap = |it: TableCandle| {
        let [open, high, low, close] = [it.open, it.high, it.low, it.close].map(|it| it / 1_000);
        TableCandle { open, high, low, close, ..it }
    };
    let mut rows: Vec<_> =
        candles(Interval::Minute, 24..48).into_iter().step_by(3).map(cheap).collect();
    let known = |it: &TableCandle| KnownInterval {
        times: it.open_us..it.open_us + Micros::HOUR,
        candle: Some(it.into()),
    };
    let known: Vec<_> = roll_up(Interval::Hour, &rows).iter().map(known).collect();
    let cause = |rows: &[TableCandle]| {
        FileSeries::of_candles(Interval::Minute, rows).find_contradiction(&known).map(|it| it.cause)
    };
    assert_eq!(cause(&rows), None);
    rows.iter_mut().for_each(|it| it.volume = it.volume / CENT * (it.close / 100));
    assert_eq!(cause(&rows), Some(LikelyCause::QuoteVolume));
}

#[test]
fn each_mistake_in_a_file_of_candles_is_named() {
    use LikelyCause::*;
    for interval in [Interval::Minute, Interval::FiveMinutes, Interval::Hour] {
        assert_eq!(of_candles(interval, |it| it.open_us += 9 * Micros::HOUR), Some(TimeShift(540)));
        assert_eq!(
            of_candles(interval, |it| it.open_us -= 5 * Micros::HOUR),
            Some(TimeShift(-300))
        );
        assert_eq!(of_candles(interval, |it| it.open_us += interval.micros()), Some(CloseTimes));
        assert_eq!(
            of_candles(interval, |it| it.volume *= it.close / (100 * CENT)),
            Some(QuoteVolume)
        );
        assert_eq!(of_candles(interval, |it| it.volume /= 3), Some(OtherVolumes));
        let elsewhere =
            |it: &mut TableCandle| (it.high, it.volume) = (it.high + 9 * CENT, it.volume * 2);
        assert_eq!(of_candles(interval, elsewhere), Some(OtherMarket));
        let one = |it: &mut TableCandle| it.high *= 1 + i128::from(it.open_us == 30 * Micros::HOUR);
        assert_eq!(of_candles(interval, one), Some(SomeRows));
    }
    assert_eq!(
        of_candles(Interval::Minute, |it| it.open_us += 345 * Micros::MINUTE),
        Some(TimeShift(345))
    );
}

#[test]
fn missing_trades_contradict_only_consecutive_ids() {
    let with_outage = || trades(24..34).into_iter().chain(trades(38..48));
    let numbered = |first: u64| {
        with_outage().zip(first..).map(|(it, id)| TradeValues { id: TradeId(id), ..it })
    };
    let without_ids = with_outage().map(|it| TradeValues { id: synthetic_id_at(it.at_us), ..it });
    assert_eq!(cause(&FileSeries::of_trades(with_outage())), None);
    assert_eq!(cause(&FileSeries::of_trades(without_ids.clone())), None);
    assert_eq!(cause(&FileSeries::of_trades(numbered(70_000))), Some(LikelyCause::RowNumbers));
    assert_eq!(cause(&FileSeries::of_trades(numbered(1).take(300))), Some(LikelyCause::RowNumbers));
    let shifted = without_ids.map(|it| TradeValues { at_us: it.at_us + 2 * Micros::HOUR, ..it });
    assert_eq!(cause(&FileSeries::of_trades(shifted)), Some(LikelyCause::TimeShift(120)));
}
