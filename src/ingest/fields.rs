//! Parses a pair's fields from venue messages at the pair's precision. Errors name the pair and the field.

use super::decimal::{DecimalError, SCALE_MAX, count_decimals, parse_fixed, parse_wide};
use super::model::{BookLevel, Instrument, Side, Source, Symbol, Trade, VenueId};
use super::venue::{Channel, DecodeError};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
use serde::Deserialize;
use serde_json::value::RawValue;

/// The most decimals accepted in a trade's number that exceeds the pair's declared precision. No venue uses a finer
/// tick size, so a number with more decimals is corrupt.
const UNDECLARED_SCALE_MAX: u8 = 12;

/// The levels of each side that a snapshot must state exactly.
const BEST_LEVELS: usize = 10;

pub struct FieldParser<'a> {
    pub channel: Channel,
    pub instrument: &'a Instrument,
}

impl FieldParser<'_> {
    pub fn malformed_field_error(&self, field: &'static str) -> DecodeError {
        let symbol = Some(self.instrument.symbol.clone());
        DecodeError::InvalidField { channel: self.channel, symbol, field }
    }

    fn number(&self, field: &'static str, text: &str, scale: u8) -> Result<i64, DecodeError> {
        parse_fixed(text, scale).map_err(|source| {
            let symbol = self.instrument.symbol.clone();
            DecodeError::InvalidNumber { channel: self.channel, symbol, field, source }
        })
    }

    /// Parses a trade's price or quantity at the pair's declared scale or, if it has more decimals, at the smallest
    /// scale that fits. The venue may have changed the tick size since the trade, or since the scale was loaded.
    fn number_with_scale(
        &self,
        field: &'static str,
        text: &str,
        scale: u8,
    ) -> Result<(i64, u8), DecodeError> {
        self.number(field, text, scale).map(|number| (number, scale)).or_else(|error| {
            let fits = |scale| Some((parse_fixed(text, scale).ok()?, scale));
            (scale..=UNDECLARED_SCALE_MAX).find_map(fits).ok_or(error)
        })
    }

    /// Parses a price level and adds it to `side`. A zero quantity means that the level is deleted.
    ///
    /// A level with a number that is too large gets an unknown quantity. So does any unusable level deep in a snapshot,
    /// since reloading the book would meet it again. Other faults fail the message, because they may mean a new tick size.
    pub fn push_level(
        &self,
        side: &mut Vec<BookLevel>,
        (price, qty): (&str, &str),
        is_snapshot: bool,
    ) -> Result<(), DecodeError> {
        let error = match self.level(price, qty) {
            Ok(level) => {
                side.push(level);
                return Ok(());
            }
            Err(error) => error,
        };
        let is_too_large = matches!(
            error,
            DecodeError::InvalidNumber { source: DecimalError::Overflow { .. }, .. }
        );
        if !(is_too_large || is_snapshot && side.len() >= BEST_LEVELS) {
            return Err(error);
        }
        let scale = self.instrument.price_scale;
        let units = || Some((price.parse::<f64>().ok()? * 10_f64.powi(scale.into())) as i64);
        let near = parse_fixed(price, scale).ok().or_else(units).filter(|it| *it >= 0);
        let price = near.or(side.last().filter(|_| is_snapshot).map(|it| it.price)).ok_or(error)?;
        let qty = if parse_wide(qty) == Some(0) { 0 } else { BookLevel::UNKNOWN_QTY };
        side.push(BookLevel { price, qty });
        Ok(())
    }

    /// Parses one side of a book message with [`Self::push_level`].
    pub fn levels<'t>(
        &self,
        texts: impl ExactSizeIterator<Item = (&'t str, &'t str)>,
        is_snapshot: bool,
    ) -> Result<Vec<BookLevel>, DecodeError> {
        let mut side = Vec::with_capacity(texts.len());
        for text in texts {
            self.push_level(&mut side, text, is_snapshot)?;
        }
        Ok(side)
    }

    fn level(&self, price: &str, qty: &str) -> Result<BookLevel, DecodeError> {
        let level = BookLevel {
            price: self.number("price", price, self.instrument.price_scale)?,
            qty: self.number("qty", qty, self.instrument.qty_scale)?,
        };
        match level.price < 0 || level.qty < 0 {
            true => Err(self.malformed_field_error("level")),
            false => Ok(level),
        }
    }

    /// Parses and validates a trade. The caller passes `None` for a `taker` or `at_us` that it could not parse.
    pub fn trade(
        &self,
        venue: VenueId,
        id: u64,
        (price, qty): (&str, &str),
        taker: Option<Side>,
        at_us: Option<Micros>,
    ) -> Result<Trade, DecodeError> {
        let (price, price_scale) =
            self.number_with_scale("price", price, self.instrument.price_scale)?;
        let (qty, qty_scale) = self.number_with_scale("qty", qty, self.instrument.qty_scale)?;
        let taker = taker.ok_or_else(|| self.malformed_field_error("side"))?;
        let at_us = at_us
            .filter(|at| *at > Micros::ZERO)
            .ok_or_else(|| self.malformed_field_error("timestamp"))?;
        if price <= 0 || qty <= 0 {
            return Err(self.malformed_field_error(if price <= 0 { "price" } else { "qty" }));
        }
        let source = Source { venue, symbol: self.instrument.symbol.clone() };
        Ok(Trade { source, id: TradeId(id), price, qty, price_scale, qty_scale, taker, at_us })
    }
}

/// Extra decimals to allow beyond the current step size, up to eight in total, because orders placed before a venue
/// made its step coarser keep their precision.
const EXTRA_DECIMALS: u8 = 4;

/// Returns the scale for parsing numbers with the given step size, such as `0.01000000` or `1.0`.
pub fn scale_of_step(step: &str) -> Option<u8> {
    let plain = if step.contains('.') { step.trim_end_matches('0') } else { step };
    let declared = count_decimals(plain.trim_end_matches('.'))?;
    Some(declared.saturating_add(EXTRA_DECIMALS).min(declared.max(8))).filter(|it| *it <= SCALE_MAX)
}

/// Formats a pair with a dash, such as `BTC-USD`.
pub fn format_dashed(symbol: &Symbol) -> String {
    format!("{}-{}", symbol.base(), symbol.quote())
}

pub fn parse_dashed(text: &str) -> Option<Symbol> {
    Symbol::parse_exact(&text.replacen('-', "/", 1)).ok()
}

pub fn symbol_of_assets(base: &str, quote: &str) -> Option<Symbol> {
    Symbol::parse_exact(&format!("{base}/{quote}")).ok()
}

/// Deserializes a message's array of items. A missing array counts as empty.
pub fn parse_array<'a, T: Deserialize<'a>>(
    channel: Channel,
    array: Option<&'a RawValue>,
) -> Result<Vec<T>, DecodeError> {
    parse_json(channel, array.map_or("[]", RawValue::get).as_bytes())
}

/// Deserializes the rows of a list of pairs, and skips those of another shape.
pub fn readable_rows<'a, T: Deserialize<'a>>(rows: Vec<&'a RawValue>) -> impl Iterator<Item = T> {
    rows.into_iter().filter_map(|row| serde_json::from_str(row.get()).ok())
}

/// Deserializes JSON, and attributes any error to `channel`.
pub fn parse_json<'a, T: Deserialize<'a>>(
    channel: Channel,
    text: &'a [u8],
) -> Result<T, DecodeError> {
    serde_json::from_slice(text).map_err(|source| DecodeError::UnexpectedShape { channel, source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scale_allows_extra_decimals_beyond_the_step_size() {
        for (step, scale) in [
            ("0.01000000", 6),
            ("1.00000000", 4),
            ("10", 4),
            ("0.00000100", 8),
            ("0.00000001", 8),
            ("0.0000000001", 10),
        ] {
            assert_eq!(scale_of_step(step), Some(scale), "{step}");
        }
        assert_eq!(scale_of_step("a little"), None);
    }
}
