//! Decides which currency a file's volumes count, and converts quote volumes to base volumes.
//!
//! The tables count the base asset, but a column called `volume` may count either. Evidence is used in this order: the
//! user's options, a second column that differs by the price, the header, and the size of the numbers.

use super::columns::ColumnRole::{
    self, High, Low, Price, Quantity, QuoteVolume, TakerBuyVolume, Volume, Vwap,
};
use super::columns::{Columns, RowKind, is_overridden, normalize_name};
use super::numbers::{DecimalSign, ExactDecimal};
use super::{ImportError, ImportOptions, instrument, quoted, yahoo};
use crate::InvalidOption;
use crate::file::SCALE;
use crate::file::decimals::to_float;
use arrow_buffer::i256;
use cryptorun_core::types::symbol::Symbol;
use std::str::FromStr;

/// The factor by which the ratio of two rounded volumes may miss a row's prices.
const PRICE_TOLERANCE: f64 = 1.005;
/// A turnover in dollars or euros that no pair typically reaches in one candle, even on all venues together.
const TURNOVER_MAX: f64 = 1e12;
/// Parts of the names of columns that may hold a volume.
const VOLUME_WORDS: [&str; 7] = ["vol", "amount", "qty", "quantity", "size", "turnover", "base"];
/// Parts of the names of columns that hold only some of it.
const PARTIAL_WORDS: [&str; 4] = ["buy", "sell", "taker", "maker"];
const CONVERSION_HINT: &str = "convert it to the base asset with --volume quote";

/// The currency that a file's volumes or quantities count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VolumeUnit {
    Base,
    Quote,
}

impl FromStr for VolumeUnit {
    type Err = InvalidOption;

    fn from_str(text: &str) -> Result<Self, InvalidOption> {
        match text {
            "base" => Ok(Self::Base),
            "quote" => Ok(Self::Quote),
            _ => Err(InvalidOption("write base or quote".to_owned())),
        }
    }
}

/// The facts about a file that show the unit of its volumes.
pub(super) struct VolumeEvidence<'a> {
    /// The header; empty if the file has none.
    pub names: &'a [String],
    pub rows: &'a [Vec<String>],
    pub decimal_sign: DecimalSign,
    pub pair: Option<Symbol>,
    pub has_yahoo_ticker: bool,
    pub options: &'a ImportOptions,
}

impl VolumeEvidence<'_> {
    /// Corrects the roles of the volume columns. If no column counts the base asset afterwards, the rows must be
    /// converted from the column with the role [`QuoteVolume`].
    pub fn assign_roles(&self, columns: &mut Columns) -> Result<(), ImportError> {
        let role = columns.kind.base_role();
        let [volume, quote] = [role, QuoteVolume].map(|it| columns.indexes.get(&it).copied());
        match (volume, quote, self.options.volume_unit) {
            (Some(_), _, Some(VolumeUnit::Base)) | (None, _, Some(VolumeUnit::Quote)) => {}
            (Some(volume), Some(quote), _) if self.differ_by_price(columns, volume, quote) => {}
            (Some(volume), ..) => self.assign_by_evidence(columns, volume)?,
            (None, ..) => {
                let reason = "its only volume counts the quote currency";
                return Err(ImportError::for_whole_file(reason)
                    .hint(format!("{CONVERSION_HINT}, or name another: --columns volume=NAME")));
            }
        }
        // Only a conversion needs the mean price, and it leaves the unit of the takers' volume unknown.
        let unused = if columns.indexes.contains_key(&role) { Vwap } else { TakerBuyVolume };
        columns.indexes.remove(&unused);
        Ok(())
    }

    fn assign_by_evidence(&self, columns: &mut Columns, volume: usize) -> Result<(), ImportError> {
        let (role, overrides) = (columns.kind.base_role(), self.options.columns.as_ref());
        let is_quote = self.options.volume_unit == Some(VolumeUnit::Quote);
        // A derivative's volume may count contracts.
        if !is_quote && self.options.venue.as_ref().is_some_and(instrument::is_derivative_venue) {
            return Ok(());
        }
        let others = self.unused_volumes(columns);
        let base = others.iter().find(|it| self.differ_by_price(columns, **it, volume));
        let mut quote = others.iter().find(|it| self.differ_by_price(columns, volume, **it));
        if let Some(base) = base.filter(|_| !is_overridden(overrides, role)) {
            columns.indexes.insert(role, *base);
            quote = Some(&volume);
        } else if quote.is_none() && is_quote {
            columns.indexes.remove(&role);
            columns.indexes.insert(QuoteVolume, volume);
        } else if quote.is_none() {
            let Some(cause) = self.sign_of_quote_volume(columns, volume, base) else {
                return Ok(());
            };
            let reason =
                format!("its {} seems to count the quote currency: {cause}", role.as_str());
            let hint = format!("{CONVERSION_HINT}, or keep it with --volume base");
            return Err(ImportError::for_whole_file(reason).hint(hint));
        }
        if let Some(quote) =
            quote.filter(|_| role == Volume && !is_overridden(overrides, QuoteVolume))
        {
            columns.indexes.entry(QuoteVolume).or_insert(*quote);
        }
        Ok(())
    }

    fn sign_of_quote_volume(
        &self,
        columns: &Columns,
        volume: usize,
        base: Option<&usize>,
    ) -> Option<String> {
        if let Some(base) = base {
            return Some(format!("it equals {} times the price", quoted(&self.names[*base])));
        }
        if let Some(name) = self.names.get(volume).filter(|it| it.contains(['$', '€', '£', '¥']))
        {
            return Some(format!("its name is {}", quoted(name)));
        }
        // A quote volume is compared with the volume in each row.
        if columns.kind == RowKind::Trades || columns.indexes.contains_key(&QuoteVolume) {
            return None;
        }
        let plain: Vec<String> = self.names.iter().map(|it| normalize_name(it)).collect();
        let is_in_dollars =
            |pair: &Symbol| ["USD", "EUR"].iter().any(|it| pair.quote().contains(it));
        let is_huge = |row: &[String]| {
            Some(self.number(row, volume)? * self.price(row, columns, Low)? > TURNOVER_MAX)
        };
        let cause = if self.has_yahoo_ticker || yahoo::is_header(&plain) {
            "the header is that of Yahoo Finance"
        } else if plain.iter().any(|it| it == "marketcap") {
            "the header has a market cap, like that of CoinMarketCap"
        } else if self.pair.as_ref().is_some_and(is_in_dollars) && self.holds_for_most(is_huge) {
            "otherwise most candles would have a turnover of more than a trillion"
        } else {
            return None;
        };
        Some(cause.to_owned())
    }

    fn unused_volumes(&self, columns: &Columns) -> Vec<usize> {
        let is_candidate = |column: &usize| {
            let name = normalize_name(&self.names[*column]);
            let has = |words: &[&str]| words.iter().any(|it| name.contains(it));
            has(&VOLUME_WORDS)
                && !has(&PARTIAL_WORDS)
                && columns.indexes.values().all(|it| it != column)
        };
        (0..self.names.len()).filter(is_candidate).collect()
    }

    /// Returns whether column `quote` is column `base` times the price in most rows.
    fn differ_by_price(&self, columns: &Columns, base: usize, quote: usize) -> bool {
        self.holds_for_most(|row| {
            let (low, high) = (self.price(row, columns, Low)?, self.price(row, columns, High)?);
            Some(is_quote_of(self.number(row, quote)?, self.number(row, base)?, low, high))
        })
    }

    /// Returns whether a test is true for most of the rows to which it applies.
    fn holds_for_most(&self, test: impl Fn(&[String]) -> Option<bool>) -> bool {
        let votes = self.rows.iter().filter_map(|row| test(row));
        votes.map(|holds| if holds { 1 } else { -1 }).sum::<i32>() > 0
    }

    /// Returns one of a candle's prices, or the price of a trade.
    fn price(&self, row: &[String], columns: &Columns, role: ColumnRole) -> Option<f64> {
        self.number(row, *columns.indexes.get(&role).or(columns.indexes.get(&Price))?)
    }

    /// Returns the magnitude of a cell, unless that is zero or unreadable.
    fn number(&self, row: &[String], column: usize) -> Option<f64> {
        let number = ExactDecimal::read_amount(row.get(column)?, self.decimal_sign).ok()?;
        number.to_table_units().filter(|it| *it != 0).map(|it| to_float(it.abs()))
    }
}

impl RowKind {
    /// Returns the role of the column that counts the base asset.
    fn base_role(self) -> ColumnRole {
        match self {
            Self::Trades => Quantity,
            Self::Candles => Volume,
        }
    }
}

/// Returns whether `quote` is `base` times a price between `low` and `high`. Near a price of 1 the reverse holds too,
/// which proves nothing.
pub(super) fn is_quote_of(quote: f64, base: f64, low: f64, high: f64) -> bool {
    let prices = low / PRICE_TOLERANCE..=high * PRICE_TOLERANCE;
    prices.contains(&(quote / base)) && !prices.contains(&(base / quote))
}

/// Divides a quote volume by a price, all in units of 10^-18. Returns `None` if the tables cannot hold the result.
pub(super) fn to_base(quote: i128, price: i128) -> Option<i128> {
    let [quote, one, price] = [quote, 10_i128.pow(SCALE.into()), price].map(i256::from_i128);
    let digits = quote.checked_mul(one)?.checked_div(price)?.to_i128()?;
    ExactDecimal { digits, scale: SCALE.into() }.to_table_units()
}
