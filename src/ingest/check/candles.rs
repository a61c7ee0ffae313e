//! Compares a venue's candles with its trades and with each other.

use super::observations::Observations;
use super::{Comparisons, Finding, format_seconds};
use crate::candles::{CandleList, CandleOffer, VenueCandle, is_same_volume};
use crate::model::{Symbol, Trade};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::quality::is_large_step;
use std::ops::Range;

/// A shorter time without trades does not suggest a halt.
const HALT_MIN_US: Micros = Micros::mins(10);
/// A step by this factor is no market's move, however short the pause before it.
const SUDDEN_FACTOR_MIN: i128 = 100;

pub(super) fn findings(seen: &Observations) -> [Finding; 4] {
    let offer = CandleOffer::of(seen.venue);
    let (mut rows, mut sums, mut steps, mut lag_us) = Default::default();
    for (symbol, pair) in &seen.pairs {
        let trades: Vec<&Trade> = pair.known_trades().into_values().collect();
        let prices: Vec<_> =
            trades.iter().map(|it| (it.at_us..it.at_us, it.wide_price())).collect();
        check_steps(symbol, &prices, &mut steps);
        for list in &pair.candles {
            check_rows(symbol, list, &offer, &mut rows);
            check_steps(symbol, &opens_and_closes(list), &mut steps);
            if list.request.minutes == 1 {
                lag_us = compare_with_trades(symbol, list, &trades, &mut sums).max(lag_us);
            }
        }
    }
    if let Some(Trade { source, id, .. }) = &seen.renumbered {
        steps.add(Some(format!("the ids of {} start again from {id}", source.symbol)));
    }
    let lag = lag_us.map(|it| match it {
        Micros::ZERO => ("no finished minute is late".to_owned(), true),
        _ => (format!("at least {}", format_seconds(it)), false),
    });
    [
        Finding::new(
            "candles",
            "equal to the trades",
            sums.measured("minutes"),
            "candles from proven trades take precedence, but fetched history may differ from them",
        ),
        Finding::new(
            "lag of candles",
            format!("at most {}", format_seconds(offer.settle_us)),
            lag,
            "late minutes stay unproven, and are fetched again until the venue lists them",
        ),
        Finding::new(
            "rows of candles",
            "valid",
            rows.measured("rows"),
            "the interval of an odd row stays unproven, and the other rows are stored",
        ),
        Finding::new(
            "identity of pairs",
            "one asset for each name",
            steps.measured("price steps"),
            "factors across a price break are null until it is decided with `cryptorun data breaks`",
        ),
    ]
}

fn check_rows(symbol: &Symbol, list: &CandleList, offer: &CandleOffer, rows: &mut Comparisons) {
    let Some((first_us, last_us)) = list.listed_us else { return };
    (0..list.undated_rows).for_each(|_| rows.add(Some(format!("a row of {symbol} has no time"))));
    let interval_us = list.request.interval_us();
    let first_us = first_us.max(list.request.times_us.start);
    for start_us in (first_us / interval_us..=last_us / interval_us).map(|it| it * interval_us) {
        let fault = match (list.unusable.get(&start_us), list.candle(start_us)) {
            (Some(fault), _) => Some(*fault),
            (None, Some(_)) => None,
            (None, None) if offer.lists_quiet_intervals => Some("it is missing"),
            (None, None) => continue,
        };
        rows.add(fault.map(|fault| format!("{symbol} at {}: {fault}", start_us.wall())));
    }
}

/// Checks the steps between consecutive prices, each with the span of time that it is known to lie in.
fn check_steps(symbol: &Symbol, prices: &[(Range<Micros>, i128)], steps: &mut Comparisons) {
    for two in prices.windows(2) {
        let [(earlier_us, before), (later_us, after)] = two else { continue };
        let is_break = match later_us.start.saturating_sub(earlier_us.end) {
            pause_us if pause_us >= HALT_MIN_US => is_large_step(*before, *after),
            _ => before.max(after) / SUDDEN_FACTOR_MIN >= *before.min(after),
        };
        steps.add(is_break.then(|| {
            let (factor, at) = (*after as f64 / *before as f64, later_us.start.wall());
            format!("{symbol} resumes at {factor:.4} times its price at {at}")
        }));
    }
}

fn opens_and_closes(list: &CandleList) -> Vec<(Range<Micros>, i128)> {
    let all = list.finished.values().chain(list.unfinished.values());
    let prices = |it: &VenueCandle| {
        [it.open, it.close]
            .map(|price| (it.open_us..it.open_us + list.request.interval_us(), price))
    };
    all.filter(|it| it.volume > 0).flat_map(prices).collect()
}

/// Compares each settled minute that has known trades. Returns how late the list is, or `None` without such a minute.
fn compare_with_trades(
    symbol: &Symbol,
    list: &CandleList,
    trades: &[&Trade],
    sums: &mut Comparisons,
) -> Option<Micros> {
    let (mut lag_us, mut first) = (None, 0_usize);
    for minute in trades.chunk_by(|a, b| a.at_us.minute() == b.at_us.minute()) {
        let with_neighbours =
            first.checked_sub(1).and_then(|it| trades.get(it..first + minute.len() + 1));
        first += minute.len();
        let start_us = list.request.floor(minute[0].at_us);
        let is_due =
            (list.request.times_us.start + Micros::MINUTE..list.settled_us).contains(&start_us);
        if !is_due || list.unusable.contains_key(&start_us) {
            continue;
        }
        let volume = minute.iter().map(|it| it.wide_qty()).fold(0, i128::saturating_add);
        let candle = list.candle(start_us).cloned().unwrap_or_default();
        let lacks_trades = candle.volume < volume && !is_same_volume(candle.volume, volume);
        if lacks_trades && list.listed_us.is_none_or(|(_, last_us)| last_us <= start_us) {
            lag_us = lag_us.max(Some(list.at_us - (start_us + Micros::MINUTE)));
            continue;
        }
        lag_us = lag_us.max(Some(Micros::ZERO));
        let is_whole =
            with_neighbours.is_some_and(|it| it.windows(2).all(|two| two[1].id - two[0].id == 1));
        if is_whole || lacks_trades {
            let prices = || minute.iter().map(|it| it.wide_price());
            let traded = [prices().next(), prices().max(), prices().min(), prices().next_back()];
            let is_equal = is_same_volume(candle.volume, volume)
                && traded == [candle.open, candle.high, candle.low, candle.close].map(Some);
            sums.add((!is_equal).then(|| format!("{symbol} at {}", start_us.wall())));
        }
    }
    lag_us
}
