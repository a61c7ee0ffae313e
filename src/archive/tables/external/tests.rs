use super::*;
use crate::delta::external_spans::*;
use crate::file::input::InputFile;
use crate::import::batch::{BYTES_MAX, Malformed};
use crate::import::candle_batch::*;
use crate::tables::merge;
use bytes::Bytes;
use cryptorun_core::types::time::WallTime;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

/// 2024-01-01, a Monday.
const START_US: Micros = Micros::days(19723);

fn candle(symbol: &str, hour: u64) -> TableCandle {
    TableCandle {
        venue: "kraken".into(),
        symbol: symbol.parse().unwrap(),
        open_us: START_US + hour * Micros::HOUR,
        open: 5,
        high: 9 + i128::from(hour * hour),
        low: 2,
        close: 7,
        volume: 10_i128.pow(30),
        quote_volume: hour.is_multiple_of(2).then_some(hour.into()),
        trades: hour.is_multiple_of(3).then_some(hour),
        taker_buy_volume: hour.is_multiple_of(5).then_some(4),
        origin: CandleOrigin::File,
        complete: true,
        revision: 0,
    }
}

fn group(hours: std::ops::Range<u64>) -> CandleGroup {
    CandleGroup {
        venue: "kraken".to_owned(),
        symbol: "BTC/USD".parse().unwrap(),
        interval: Interval::Hour,
        covers: Vec::from_iter(Some(
            START_US + hours.start * Micros::HOUR..START_US + hours.end * Micros::HOUR,
        )),
        rows: hours.map(|hour| candle("BTC/USD", hour)).collect(),
    }
}

#[test]
fn partitions_begin_on_the_first_day_of_the_month() {
    let at = |text| WallTime::parse(text).unwrap().micros();
    assert_eq!(partition_start(at("2024-02-29T23:59:59Z")), at("2024-02-01T00:00:00Z"));
    assert_eq!(partition_start(at("2024-03-01T00:00:00Z")), at("2024-03-01T00:00:00Z"));
    assert_eq!(partition_start(Micros(5)), Micros::ZERO);
    assert!(partition_start(Micros::MAX) > Micros::ZERO);
}

#[test]
fn one_symbol_is_read_from_a_compacted_file_without_reading_the_others() {
    let file = |import: &str, interval, step| {
        let of_pair = |pair: u64| {
            (0..700).step_by(step).map(move |hour| candle(&format!("C{pair:03}/USD"), hour))
        };
        let row = |candle| ExternalCandle { interval, candle, import: import.into() };
        let mut rows: Vec<_> = (0..100).flat_map(of_pair).map(row).collect();
        sort(&mut rows);
        Bytes::from(write(&rows).unwrap())
    };
    let (files, mut merged) =
        (vec![file("I-1", Interval::Hour, 1), file("I-2", Interval::FourHours, 4)], Vec::new());
    assert_eq!(merge::merge(TABLE, files, &mut merged, &|| false).unwrap(), 87_500);
    let (merged, read_bytes) = (Bytes::from(merged), Arc::new(AtomicUsize::new(0)));
    let (bytes, counter) = (merged.clone(), Arc::clone(&read_bytes));
    let input = InputFile::new(merged.len() as u64, move |buf, at| {
        let count = std::io::Read::read(&mut &bytes[at as usize..], buf)?;
        counter.fetch_add(count, Ordering::Relaxed);
        Ok(count)
    });
    let selection = Selection::of_sources([&"kraken:C042/USD".to_owned()]);
    let found = read(input.clone(), Interval::Hour, &selection).unwrap();
    assert!(found.into_iter().eq((0..700).map(|hour| candle("C042/USD", hour))));
    let for_one = read_bytes.swap(0, Ordering::Relaxed);
    assert_eq!(read(input, Interval::Hour, &Selection::everything()).unwrap().len(), 70_000);
    assert!(for_one * 3 < read_bytes.load(Ordering::Relaxed));

    assert!(has_rows_of(merged.clone(), "I-2").unwrap());
    let left = filter(merged.clone(), |it| &*it.import != "I-1").unwrap().unwrap();
    assert_eq!(
        (left.rows, left.first_us, left.last_us),
        (17_500, START_US, START_US + 696 * Micros::HOUR)
    );
    assert!(!has_rows_of(Bytes::from(left.bytes), "I-1").unwrap());
    assert!(filter(merged, |_| false).unwrap().is_none());
}

#[test]
fn batch_round_trips_and_a_damaged_one_never_decodes_to_the_original() {
    let groups = vec![
        group(0..7),
        CandleGroup { interval: Interval::Day, rows: Vec::new(), ..group(0..24) },
    ];
    let bytes = encode(&groups);
    assert_eq!(decode(&bytes), Ok(groups.clone()));
    for at in 0..bytes.len() {
        if let Ok(cut) = decode(&bytes[..at]) {
            assert_eq!(cut, groups[..cut.len()], "cut at {at}");
        }
        let mut damaged = bytes.clone();
        damaged[at] ^= 0x21;
        assert_ne!(decode(&damaged).as_ref(), Ok(&groups), "byte {at} changed");
    }
    assert!(decode(&encode(&[group(0..1), group(1..2)])).is_err());
    assert!(crate::import::batch::decode(&bytes).is_err());
    let mut full = group(0..1);
    full.rows = vec![full.rows[0].clone(); ROWS_MAX + 1];
    assert!(encode(std::slice::from_ref(&full)).len() + GROUPS_MAX * 512 < BYTES_MAX);
    assert_eq!(decode(&encode(&[full])), Err(Malformed("number of rows")));
}

#[test]
fn invalid_candles_are_refused_with_their_cause() {
    let now_us = START_US + 4 * Micros::HOUR;
    assert_eq!(group(0..4).validate(now_us), Ok(()));
    type Change = fn(&mut TableCandle);
    let cases: [(Change, CandleFault); 10] = [
        (|it| it.open_us += Micros::MINUTE, CandleFault::Unaligned(Interval::Hour)),
        (|it| it.open_us += 3 * Micros::HOUR, CandleFault::Unfinished),
        (|it| it.low = 0, CandleFault::PriceNotPositive),
        (|it| it.close = 1, CandleFault::OutsideLowAndHigh),
        (|it| it.open = 11, CandleFault::OutsideLowAndHigh),
        (|it| it.volume = 0, CandleFault::NoVolume),
        (|it| it.taker_buy_volume = Some(it.volume + 1), CandleFault::TakerBuyVolume),
        (|it| it.high = i128::MAX, CandleFault::TooLarge),
        (|it| it.open_us -= 2 * Micros::HOUR, CandleFault::NotCovered),
        (|it| it.venue = "okx".into(), CandleFault::OtherSource),
    ];
    for (change, expected) in cases {
        let mut changed = group(0..4);
        change(&mut changed.rows[1]);
        let found = changed.validate(now_us);
        assert!(
            matches!(found, Err(InvalidCandles::Row { fault, .. }) if fault == expected),
            "{found:?}"
        );
    }
    let ahead = CandleGroup { rows: Vec::new(), ..group(0..5) };
    assert_eq!(ahead.validate(now_us), Err(InvalidCandles::Covers(ahead.source())));
}

#[test]
fn each_row_is_new_known_repeated_or_conflicting() {
    let row = |hour| candle("BTC/USD", hour);
    let stored: BTreeMap<_, _> = [0, 1].map(|hour| (row(hour).open_us, row(hour))).into();
    let without_counts = TableCandle { trades: None, ..row(0) };
    let other = |hour| TableCandle { close: 8, ..row(hour) };
    let rows = vec![row(3), without_counts, other(1), row(2), row(2), other(3)];
    let compare::CandleComparison { new, counts, conflict } =
        compare::compare(String::new(), rows, &stored);
    assert_eq!(new, [row(2), row(3)]);
    assert_eq!((counts.new, counts.known, counts.repeated, counts.conflicting), (2, 1, 1, 2));
    let conflict = conflict.unwrap();
    assert!(conflict.contains("01:00") && conflict.contains("another close"), "{conflict}");
}

#[test]
fn uncovered_times_are_whole_intervals_outside_the_spans_of_one_origin() {
    let hours = |from: u64, to: u64| from * Micros::HOUR..to * Micros::HOUR;
    let span = |origin, times| ExternalSpan {
        interval: Interval::Hour,
        origin,
        times,
        stored_at: WallTime(1),
    };
    let (venue, file) = (CandleOrigin::Venue, CandleOrigin::File);
    let spans = [
        span(venue, hours(2, 6)),
        span(venue, hours(3, 4)),
        span(venue, hours(20, 30)),
        span(file, hours(0, 99)),
    ];
    let found = uncovered(&spans, Interval::Hour, venue, Micros(1)..10 * Micros::HOUR + Micros(1));
    assert_eq!(found, [hours(1, 2), hours(6, 10)]);
    assert_eq!(uncovered(&spans, Interval::Hour, file, hours(5, 9)), []);
}
