//! The trades of one source, held by column.

use super::{TableTrade, Taker};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::symbol::Symbol;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_core::wire::IdSpan;
use std::borrow::Cow;
use std::ops::Range;

/// A trade without its source. The fields are those of [`TableTrade`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TradeValues {
    pub id: TradeId,
    pub at_us: Micros,
    pub price: i128,
    pub quantity: i128,
    pub taker: Taker,
}

impl From<&TableTrade> for TradeValues {
    #[inline]
    fn from(&TableTrade { id, at_us, price, quantity, taker, .. }: &TableTrade) -> Self {
        Self { id, at_us, price, quantity, taker }
    }
}

/// A sequence of trades. All columns have the same length.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TradeColumns {
    pub(crate) ids: Vec<TradeId>,
    pub(crate) times_us: Vec<Micros>,
    pub(crate) prices: Vec<i128>,
    pub(crate) quantities: Vec<i128>,
    pub(crate) takers: Vec<Taker>,
}

/// Returns the runs of consecutive ids, in their order.
pub fn id_spans(ids: &[TradeId]) -> impl Iterator<Item = IdSpan> + '_ {
    let runs = ids.chunk_by(|a, b| a.checked_add(1) == Some(*b));
    runs.map(|run| IdSpan { first: run[0].0, last: run[run.len() - 1].0 })
}

impl TradeColumns {
    pub fn with_capacity(rows: usize) -> Self {
        Self {
            ids: Vec::with_capacity(rows),
            times_us: Vec::with_capacity(rows),
            prices: Vec::with_capacity(rows),
            quantities: Vec::with_capacity(rows),
            takers: Vec::with_capacity(rows),
        }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.ids.len()
    }

    pub fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    pub fn ids(&self) -> &[TradeId] {
        &self.ids
    }

    pub fn times_us(&self) -> &[Micros] {
        &self.times_us
    }

    /// Returns the trade at `index`, which must be below the length.
    #[inline]
    pub fn row(&self, index: usize) -> TradeValues {
        TradeValues {
            id: self.ids[index],
            at_us: self.times_us[index],
            price: self.prices[index],
            quantity: self.quantities[index],
            taker: self.takers[index],
        }
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = TradeValues> + '_ {
        (0..self.len()).map(|index| self.row(index))
    }

    #[inline]
    pub fn push(&mut self, TradeValues { id, at_us, price, quantity, taker }: TradeValues) {
        self.ids.push(id);
        self.times_us.push(at_us);
        self.prices.push(price);
        self.quantities.push(quantity);
        self.takers.push(taker);
    }

    pub fn append(&mut self, other: &Self) {
        self.ids.extend(&other.ids);
        self.times_us.extend(&other.times_us);
        self.prices.extend(&other.prices);
        self.quantities.extend(&other.quantities);
        self.takers.extend(&other.takers);
    }

    pub fn slice(&self, rows: Range<usize>) -> Self {
        Self {
            ids: self.ids[rows.clone()].to_vec(),
            times_us: self.times_us[rows.clone()].to_vec(),
            prices: self.prices[rows.clone()].to_vec(),
            quantities: self.quantities[rows.clone()].to_vec(),
            takers: self.takers[rows].to_vec(),
        }
    }

    /// Removes and returns the trades from `index` on.
    pub fn split_off(&mut self, index: usize) -> Self {
        Self {
            ids: self.ids.split_off(index),
            times_us: self.times_us.split_off(index),
            prices: self.prices.split_off(index),
            quantities: self.quantities.split_off(index),
            takers: self.takers.split_off(index),
        }
    }

    /// Changes the trades as rows. This copies them twice, so callers first check that a change is needed.
    pub fn edit(&mut self, change: impl FnOnce(&mut Vec<TradeValues>)) {
        let mut rows = self.iter().collect();
        change(&mut rows);
        *self = rows.into_iter().collect();
    }

    pub fn sort_by_id(&mut self) {
        if !self.ids.is_sorted() {
            self.edit(|rows| rows.sort_by_key(|it| it.id));
        }
    }

    /// Returns the runs of consecutive trades that are in the same period, each with the period's start.
    pub fn periods(&self, period_us: Micros) -> impl Iterator<Item = (Micros, Range<usize>)> + '_ {
        let mut next = 0;
        std::iter::from_fn(move || {
            let (first, start_us) = (next, self.times_us.get(next)?.floor(period_us));
            let is_within = |at_us: &&Micros| at_us.0.wrapping_sub(start_us.0) < period_us.0;
            next += self.times_us[first..].iter().take_while(is_within).count();
            Some((start_us, first..next))
        })
    }

    /// Splits the trades into their [`Self::periods`].
    pub fn split_by_period(self, period_us: Micros) -> Vec<(Micros, Self)> {
        match &self.periods(period_us).collect::<Vec<_>>()[..] {
            [(start_us, _)] => vec![(*start_us, self)],
            all => {
                all.iter().map(|(start_us, rows)| (*start_us, self.slice(rows.clone()))).collect()
            }
        }
    }
}

impl<T: Into<TradeValues>> FromIterator<T> for TradeColumns {
    fn from_iter<I: IntoIterator<Item = T>>(rows: I) -> Self {
        let rows = rows.into_iter();
        let mut columns = Self::with_capacity(rows.size_hint().0);
        rows.for_each(|row| columns.push(row.into()));
        columns
    }
}

impl From<TableTrade> for TradeValues {
    fn from(trade: TableTrade) -> Self {
        Self::from(&trade)
    }
}

/// Consecutive rows of the `trades` table that have the same source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TradeRun {
    pub venue: Cow<'static, str>,
    pub symbol: Symbol,
    pub trades: TradeColumns,
}

impl TradeRun {
    pub fn from_rows(rows: &[TableTrade]) -> Vec<Self> {
        let run = |rows: &[TableTrade]| Self {
            venue: rows[0].venue.clone(),
            symbol: rows[0].symbol.clone(),
            trades: rows.iter().collect(),
        };
        rows.chunk_by(TableTrade::has_same_source).map(run).collect()
    }

    /// Returns the name by which the tables know the source, such as `kraken:BTC/USD`.
    pub fn source(&self) -> String {
        format!("{}:{}", self.venue, self.symbol)
    }

    pub fn rows(&self) -> impl Iterator<Item = TableTrade> + '_ {
        self.trades.iter().map(|TradeValues { id, at_us, price, quantity, taker }| {
            let (venue, symbol) = (self.venue.clone(), self.symbol.clone());
            TableTrade { venue, symbol, id, at_us, price, quantity, taker }
        })
    }
}
