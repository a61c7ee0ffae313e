//! Candle arithmetic for the warm and the cold tier: trades into minutes, and minutes into longer intervals.
//!
//! All of it is exact integer arithmetic in units of 10^-18.

use crate::file::SCALE;
use crate::file::decimals::divide_exactly;
use crate::interval::Interval;
use crate::tables::candles::{CandleOrigin, TableCandle};
use crate::tables::trades::synthetic_ids::is_synthetic_id;
use crate::tables::trades::{TableTrade, Taker, TradeValues};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::quality::DataVerdict;
use cryptorun_core::types::symbol::Symbol;
use cryptorun_core::types::trade_id::TradeId;
use std::borrow::Cow;
use std::ops::Range;

const ONE: i128 = 1_000_000_000_000_000_000;
/// The largest value of a `DECIMAL(38,18)`.
const DECIMAL_MAX: i128 = 10_i128.pow(38) - 1;

/// A candle with its interval.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IntervalCandle {
    pub interval: Interval,
    pub candle: TableCandle,
    /// Whether the candle's interval is over, so that only late trades can still change the candle.
    pub closed: bool,
    /// Proven exactly if `candle.complete` is true.
    pub verdict: DataVerdict,
    /// Whether a price break lies between the previous candle's close and this one's. Only rows for readers have it.
    pub price_break: bool,
}

impl IntervalCandle {
    pub fn new(
        interval: Interval,
        candle: TableCandle,
        closed: bool,
        verdict: DataVerdict,
    ) -> Self {
        let candle = TableCandle { complete: verdict.is_proven(), ..candle };
        Self { interval, candle, closed, verdict, price_break: false }
    }

    pub fn times_us(&self) -> Range<Micros> {
        self.candle.open_us..self.candle.open_us + self.interval.micros()
    }

    /// Returns whether the trades before and after this candle are stored, so that adjacent spans without candles had
    /// no trades. Only trade ids show that; a fetched or imported candle says nothing about its neighbours.
    pub fn links_gaps(&self) -> bool {
        self.verdict.is_proven() && self.candle.origin == CandleOrigin::Trades
    }
}

/// Starts a candle of a longer interval from its first one-minute candle.
pub fn start_longer_candle(interval: Interval, minute: &TableCandle) -> TableCandle {
    TableCandle {
        open_us: interval.floor(minute.open_us),
        revision: minute.revision + 1,
        ..minute.clone()
    }
}

/// Adds the next one-minute candle to the longer candle `sum`. The revision of `sum` increases with every minute that
/// is new or revised.
pub fn add(sum: &mut TableCandle, minute: &TableCandle) {
    sum.high = sum.high.max(minute.high);
    sum.low = sum.low.min(minute.low);
    sum.close = minute.close;
    sum.volume = saturating_decimal_add(sum.volume, minute.volume);
    sum.quote_volume = add_if_known(sum.quote_volume, minute.quote_volume);
    sum.taker_buy_volume = add_if_known(sum.taker_buy_volume, minute.taker_buy_volume);
    sum.trades = sum.trades.zip(minute.trades).map(|(a, b)| a.saturating_add(b));
    sum.origin = sum.origin.max(minute.origin);
    sum.complete &= minute.complete;
    sum.revision += minute.revision + 1;
}

/// Aggregates one-minute candles, which must be sorted by source and time, into candles of `interval`.
pub fn roll_up(interval: Interval, minutes: &[TableCandle]) -> Vec<TableCandle> {
    if interval == Interval::Minute { minutes.to_vec() } else { sums(interval, minutes).collect() }
}

/// Yields the candles of `interval` that sorted candles of that or a shorter interval add up to.
pub fn sums<'a>(
    interval: Interval,
    parts: impl IntoIterator<Item = &'a TableCandle>,
) -> impl Iterator<Item = TableCandle> {
    let mut parts = parts.into_iter().peekable();
    std::iter::from_fn(move || {
        let first = parts.next()?;
        let mut sum = start_longer_candle(interval, first);
        let times = sum.open_us..sum.open_us + interval.micros();
        let belongs = |it: &&TableCandle| times.contains(&it.open_us) && it.has_same_source(first);
        while let Some(next) = parts.next_if(belongs) {
            add(&mut sum, next);
        }
        Some(sum)
    })
}

/// Sorts candles by source and time, and keeps the highest revision of each.
pub fn keep_latest_revisions(candles: &mut Vec<TableCandle>) {
    candles.sort_by(|a, b| a.sort_key().cmp(&b.sort_key()).then(b.revision.cmp(&a.revision)));
    candles.dedup_by(|a, b| a.open_us == b.open_us && a.has_same_source(b));
}

/// Aggregates the trades of one minute into a candle. Trades may be added in any order.
pub struct MinuteSum {
    candle: TableCandle,
    /// The id and time of the opening trade; `last` has those of the closing trade.
    first: (TradeId, Micros),
    last: (TradeId, Micros),
    /// The part of the quote volume below 10^-18, in units of 10^-36.
    quote_volume_remainder: i128,
}

impl MinuteSum {
    pub fn of(trade: &TableTrade) -> Self {
        Self::new(trade.venue.clone(), trade.symbol.clone(), trade.into())
    }

    pub fn new(venue: Cow<'static, str>, symbol: Symbol, trade: TradeValues) -> Self {
        let candle = TableCandle {
            venue,
            symbol,
            open_us: Interval::Minute.floor(trade.at_us),
            open: trade.price,
            high: trade.price,
            low: trade.price,
            close: trade.price,
            volume: 0,
            quote_volume: Some(0),
            trades: Some(0),
            taker_buy_volume: Some(0),
            origin: CandleOrigin::Trades,
            complete: false,
            revision: 0,
        };
        let place = (trade.id, trade.at_us);
        let mut sum = Self { candle, first: place, last: place, quote_volume_remainder: 0 };
        sum.add(trade);
        sum
    }

    pub fn add(&mut self, trade: TradeValues) {
        // Trades are ordered by id. Times are compared only if one trade has a venue id and the other a synthetic id,
        // which is derived from its time.
        let precedes = |a: (TradeId, Micros), b: (TradeId, Micros)| {
            if is_synthetic_id(a.0) == is_synthetic_id(b.0) { a.0 < b.0 } else { a.1 < b.1 }
        };
        let (candle, place) = (&mut self.candle, (trade.id, trade.at_us));
        if precedes(place, self.first) {
            (self.first, candle.open) = (place, trade.price);
        }
        if precedes(self.last, place) {
            (self.last, candle.close) = (place, trade.price);
        }
        (candle.high, candle.low) = (candle.high.max(trade.price), candle.low.min(trade.price));
        candle.volume = saturating_decimal_add(candle.volume, trade.quantity);
        candle.trades = candle.trades.map(|count| count + 1);
        let bought = match trade.taker {
            Taker::Buy => Some(trade.quantity),
            Taker::Sell => Some(0),
            Taker::Unknown => None,
        };
        candle.taker_buy_volume = add_if_known(candle.taker_buy_volume, bought);
        // With at most nine decimal places in each factor, the product has at most the table's eighteen.
        let short =
            |value: i128| i64::try_from(divide_exactly(value.cast_unsigned(), SCALE / 2)?).ok();
        if let Some((price, quantity)) = short(trade.price).zip(short(trade.quantity)) {
            let paid = i128::from(price) * i128::from(quantity);
            candle.quote_volume = add_if_known(candle.quote_volume, Some(paid));
            return;
        }
        // Multiply integer and fractional parts separately, because the full product would need 256 bits.
        let split = |value: i128| (value / ONE, value - value / ONE * ONE);
        let ((price, price_part), (quantity, quantity_part)) =
            (split(trade.price), split(trade.quantity));
        let (carry, remainder) = split(self.quote_volume_remainder + price_part * quantity_part);
        let whole = price.saturating_mul(trade.quantity);
        let whole = whole.saturating_add(price_part.saturating_mul(quantity));
        candle.quote_volume = add_if_known(candle.quote_volume, Some(whole.saturating_add(carry)));
        self.quote_volume_remainder = remainder;
    }

    /// Returns the ids of the opening and the closing trade, or `None` if either is synthetic.
    pub fn id_range(&self) -> Option<(TradeId, TradeId)> {
        Some((self.first.0, self.last.0)).filter(|(first, last)| !is_synthetic_id(*first.max(last)))
    }

    /// Returns the finished candle. The candle is marked complete if its trade ids are consecutive and `is_stored` is
    /// true for the ids just before and just after them.
    pub fn finish(self, is_stored: impl Fn(TradeId) -> bool) -> TableCandle {
        let (first, last) = (self.first.0, self.last.0);
        let complete = !is_synthetic_id(first.max(last))
            && Some(last - first + 1) == self.candle.trades
            && first.checked_sub(1).is_some_and(&is_stored)
            && is_stored(last + 1);
        TableCandle { complete, ..self.candle }
    }
}

fn add_if_known(one: Option<i128>, other: Option<i128>) -> Option<i128> {
    Some(saturating_decimal_add(one?, other?))
}

fn saturating_decimal_add(one: i128, other: i128) -> i128 {
    one.saturating_add(other).min(DECIMAL_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::trades::tests::trade;

    #[test]
    fn minute_candle_is_exact_for_any_trade_order() {
        let rows = [
            (7, 45_281 * ONE + 5, ONE / 2),
            (8, 45_290 * ONE + 5, ONE / 2),
            (9, 45_270 * ONE, 3 * ONE),
        ];
        let rows = rows.map(|(id, price, quantity)| TableTrade { price, quantity, ..trade(id) });
        let mut sum = MinuteSum::of(&rows[1]);
        sum.add((&rows[2]).into());
        sum.add((&rows[0]).into());
        let minute = sum.finish(|id| id == 6 || id == 10);
        assert_eq!(
            [minute.open, minute.high, minute.low, minute.close],
            [0, 1, 2, 2].map(|n| rows[n].price)
        );
        // The trades' remainders below 10^-18 must be summed, not truncated one by one, to give the final 5 in the
        // quote volume.
        assert_eq!((minute.quote_volume, minute.volume), (Some(1_810_955 * ONE / 10 + 5), 4 * ONE));
        assert!(minute.complete && !MinuteSum::of(&rows[0]).finish(|id| id == 6).complete);

        let open_us = minute.open_us + Micros::MINUTE;
        let next = TableCandle { open_us, close: 1, low: 1, complete: false, ..minute.clone() };
        let [day] = &roll_up(Interval::Day, &[minute.clone(), next])[..] else { panic!("one day") };
        assert_eq!(
            (day.open, day.low, day.close, day.trades, day.complete),
            (minute.open, 1, 1, Some(6), false)
        );
    }
}
