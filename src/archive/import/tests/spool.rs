//! Tests of the batches that the groups of many files become.

use crate::import::batch::{Group, ROWS_MAX};
use crate::import::candle_batch::CandleGroup;
use crate::import::collect::Collector;
use crate::import::spool::{EncodedBatch, Spool, SpooledGroup};
use crate::interval::Interval;
use crate::tables::candles::{CandleOrigin, TableCandle};
use crate::tables::trades::tests::trade;
use crate::tables::trades::{TableTrade, TradeValues};
use cryptorun_core::types::market_time::Micros;
use std::collections::BTreeSet;

/// 2024-01-01T00:00:00Z, a Monday.
const START_US: Micros = Micros::days(19723);

/// Returns the groups of a file without ids. Each trade's quantity is `mark`.
fn file(pair: usize, mark: i128, times_us: impl Iterator<Item = Micros>) -> Vec<Group> {
    let symbol: cryptorun_core::types::symbol::Symbol = format!("P{pair}/USD").parse().unwrap();
    let mut collector = Collector::new(false);
    let row = |at_us| TableTrade {
        symbol: symbol.clone(),
        at_us: START_US + at_us,
        quantity: mark,
        ..trade(0)
    };
    let mut groups: Vec<Group> =
        times_us.flat_map(|at_us| collector.add(&row(at_us)).unwrap()).collect();
    groups.extend(collector.finish().unwrap());
    groups
}

/// Returns the batches, and how many of them were sent before the last group was added.
fn spool<G: SpooledGroup>(groups: impl IntoIterator<Item = G>) -> (Vec<Vec<G>>, usize) {
    let (mut spool, batches) = (Spool::default(), std::cell::RefCell::new(Vec::new()));
    let mut send = |batch: EncodedBatch| {
        batches.borrow_mut().push(G::decode(&batch.bytes).unwrap());
        Ok(())
    };
    groups.into_iter().for_each(|group| spool.add(group, &mut send).unwrap());
    let early = batches.borrow().len();
    spool.drain(&mut send).unwrap();
    (batches.into_inner(), early)
}

fn sorted_trades<'a>(groups: impl IntoIterator<Item = &'a Group>) -> Vec<(&'a str, TradeValues)> {
    let of_group = |group: &'a Group| group.trades.iter().map(|it| (group.symbol.as_str(), it));
    let mut trades: Vec<_> = groups.into_iter().flat_map(of_group).collect();
    trades.sort_by_key(|(symbol, it)| (*symbol, it.id));
    trades
}

#[test]
fn table_files_follow_the_days_and_not_the_pairs() {
    let half_years = |pair| {
        [0, 4_380]
            .map(|first| file(pair, 1, (first..first + 4_380).map(|hour| hour * Micros::HOUR)))
    };
    let groups: Vec<Group> = (0..40).flat_map(half_years).flatten().collect();
    let (batches, _) = spool(groups.clone());
    let days = |batch: &Vec<Group>| {
        BTreeSet::from_iter(
            batch.iter().flat_map(|it| it.trades.iter()).map(|it| it.at_us / Micros::DAY),
        )
        .len()
    };
    assert_eq!(batches.len(), (40 * 8_760_usize).div_ceil(ROWS_MAX));
    assert!(batches.iter().map(days).sum::<usize>() < 365 + batches.len());
    assert!(sorted_trades(batches.iter().flatten()) == sorted_trades(&groups));
}

#[test]
fn a_file_is_sent_in_full_before_one_that_overlaps_it() {
    let days = |pair, mark, first: u64| {
        file(pair, mark, (first..first + 300).map(|day| day * Micros::DAY))
    };
    let (batches, _) = spool([days(0, 1, 100), days(0, 2, 0), days(1, 1, 0)].into_iter().flatten());
    let mut marks: Vec<i128> =
        batches.iter().flatten().flat_map(|it| it.trades.iter()).map(|it| it.quantity).collect();
    assert_eq!(marks.len(), 900);
    marks.dedup();
    assert_eq!(marks, [1, 2]);
}

#[test]
fn busy_markets_leave_the_spool_while_they_are_read() {
    let groups = file(0, 1, (0..ROWS_MAX as u64 * 2).map(|n| Micros(n * 10_000)));
    let (batches, early) = spool(groups.clone());
    assert!(early > 0 && sorted_trades(batches.iter().flatten()) == sorted_trades(&groups));
}

#[test]
fn candles_and_their_covers_survive_the_split_by_month() {
    let group = |pair: &str, interval: Interval| {
        let (at, symbol) = (|step: u64| START_US + step * interval.micros(), pair.parse().unwrap());
        let candle = |step| TableCandle {
            venue: "kraken".into(),
            symbol: Clone::clone(&symbol),
            open_us: at(step),
            open: 5,
            high: 5,
            low: 5,
            close: 5,
            volume: 1,
            quote_volume: None,
            trades: None,
            taker_buy_volume: None,
            origin: CandleOrigin::File,
            complete: true,
            revision: 0,
        };
        let rows = (0..10).chain(50..70).chain(90..100).map(candle).collect();
        CandleGroup {
            venue: "kraken".to_owned(),
            interval,
            covers: vec![at(0)..at(70), at(90)..at(100)],
            rows,
            symbol,
        }
    };
    let groups = vec![
        group("BTC/USD", Interval::Week),
        group("BTC/USD", Interval::Day),
        group("ETH/USD", Interval::Day),
    ];
    assert_eq!(spool(groups.clone()).0, [groups]);
}
