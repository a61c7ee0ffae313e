//! The wire format in which imported rows are sent to the table's writer.
//!
//! A row without a trade id gets a synthetic id derived from its time, in a range that no venue uses.
//!
//! ```text
//! batch = layout u8 (3) | group*
//! group = venue, symbol: length u8, text | covers: count u32, then first and last u64 each | rows: count u32 | trades
//! trades = packed columns: id u64 | time in µs u64 | price i128 | quantity i128 | taker (0 buy, 1 sell, 2 unknown)
//! ```

use super::packing::{pack, unpack};
use super::source::VenueName;
use crate::InvalidOption;
use crate::tables::trades::synthetic_ids::{SEQUENCE_BITS, is_synthetic_id, synthetic_id_at};
use crate::tables::trades::{Taker, TradeColumns};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::symbol::Symbol;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_core::wire::IdSpan;
use std::collections::BTreeSet;

/// The maximum number of rows in a batch.
pub const ROWS_MAX: usize = 100_000;
/// The maximum size of an encoded batch.
pub const BYTES_MAX: usize = 8 << 20;

/// How far in the future an imported row's time may be before the row is rejected.
pub const FUTURE_TOLERANCE_US: Micros = Micros::mins(5);

/// The first byte of a batch of trades names its layout. Layout 2 is that of candles.
const COLUMN_LAYOUT: u8 = 3;

/// Returns a new import's id, such as `I-3f9a1c27e0`.
pub fn format_import_id(random: u64) -> String {
    format!("I-{:010x}", random >> 24)
}

/// Reads an import's id in any letter case.
pub fn parse_import_id(text: &str) -> Result<String, InvalidOption> {
    let digits = text.trim().strip_prefix(['I', 'i']).and_then(|it| it.strip_prefix('-'));
    let digits =
        digits.filter(|it| it.len() == 10 && it.bytes().all(|digit| digit.is_ascii_hexdigit()));
    digits
        .map(|it| format!("I-{}", it.to_ascii_lowercase()))
        .ok_or_else(|| InvalidOption("an import's id looks like I-3f9a1c27e0".to_owned()))
}

/// The rows of one source in a batch. Either all have venue ids, or all have synthetic ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    pub venue: VenueName,
    pub symbol: Symbol,
    /// The id ranges that contain the rows' time-derived (synthetic) ids; empty if the rows have venue ids.
    pub synthetic_id_ranges: Vec<IdSpan>,
    pub trades: TradeColumns,
}

impl Group {
    /// Returns the source's name as used in tables, such as `kraken:BTC/USD`.
    pub fn source(&self) -> String {
        format!("{}:{}", self.venue, self.symbol)
    }

    /// Returns the group of trades that are sorted by id, or `None` if there are none.
    pub(super) fn of(venue: &VenueName, symbol: &Symbol, trades: TradeColumns) -> Option<Self> {
        let span = IdSpan { first: trades.ids.first()?.0, last: trades.ids.last()?.0 };
        let synthetic_id_ranges =
            Vec::from_iter(is_synthetic_id(TradeId(span.first)).then_some(span));
        Some(Self { venue: venue.clone(), symbol: symbol.clone(), synthetic_id_ranges, trades })
    }

    fn validate(&self) -> Result<(), Malformed> {
        let (TradeColumns { ids, times_us, prices, quantities, .. }, covers) =
            (&self.trades, &self.synthetic_id_ranges);
        let amount_end = const { 10_i128.pow(38) };
        if times_us.iter().any(|at_us| at_us.0 >= 1 << (63 - SEQUENCE_BITS))
            || !prices.iter().all(|it| (1..amount_end).contains(it))
            || !quantities.iter().all(|it| (0..amount_end).contains(it))
        {
            return Err(Malformed("row"));
        }
        let fits = |(&id, &at_us): (&TradeId, &Micros)| match covers.is_empty() {
            true => !is_synthetic_id(id),
            false => {
                let at = covers.partition_point(|it| it.last < id.0);
                covers.get(at).is_some_and(|it| it.first <= id.0) && id >= synthetic_id_at(at_us)
            }
        };
        if ids.iter().zip(times_us).all(fits) { Ok(()) } else { Err(Malformed("id")) }
    }
}

/// An error in decoding a batch, with the name of the invalid field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid {0}")]
pub struct Malformed(pub(crate) &'static str);

pub fn encode(groups: &[Group]) -> Vec<u8> {
    let mut out = vec![COLUMN_LAYOUT];
    for Group { venue, symbol, synthetic_id_ranges, trades } in groups {
        for name in [venue.as_str(), symbol.as_str()] {
            put_name(&mut out, name);
        }
        put_count(&mut out, synthetic_id_ranges.len());
        out.extend(
            synthetic_id_ranges
                .iter()
                .flat_map(|it| [it.first, it.last])
                .flat_map(u64::to_le_bytes),
        );
        put_count(&mut out, trades.len());
        pack(&mut out, &trades.ids, |it| it.0.into());
        pack(&mut out, &trades.times_us, |it| it.0.into());
        pack(&mut out, &trades.prices, i128::cast_unsigned);
        pack(&mut out, &trades.quantities, i128::cast_unsigned);
        pack(&mut out, &trades.takers, |taker| taker as u128);
    }
    out
}

/// Decodes a batch. Fails if the bytes are malformed or the rows are inconsistent.
pub fn decode(bytes: &[u8]) -> Result<Vec<Group>, Malformed> {
    let mut reader = BatchReader(bytes);
    if reader.bytes("layout")? != [COLUMN_LAYOUT] {
        return Err(Malformed("layout"));
    }
    let (mut groups, mut rows, mut sources) = (Vec::new(), 0, BTreeSet::new());
    while !reader.0.is_empty() {
        let (venue, symbol) = reader.source()?;
        if !sources.insert((venue.clone(), symbol.clone())) {
            return Err(Malformed("repetition of a source"));
        }
        let synthetic_id_ranges = reader.read_synthetic_id_ranges()?;
        let count = reader.count("rows", 0)?;
        rows += count;
        if count == 0 || rows > ROWS_MAX {
            return Err(Malformed("number of rows"));
        }
        let trades = reader.trade_columns(count)?;
        let group = Group { venue, symbol, synthetic_id_ranges, trades };
        group.validate()?;
        groups.push(group);
    }
    Ok(groups)
}

pub(crate) fn put_name(out: &mut Vec<u8>, name: &str) {
    out.push(u8::try_from(name.len()).unwrap_or(u8::MAX)); // Venues and symbols limit their length.
    out.extend(name.as_bytes());
}

pub(crate) fn put_count(out: &mut Vec<u8>, count: usize) {
    out.extend(u32::try_from(count).unwrap_or(u32::MAX).to_le_bytes());
}

/// The unread part of a batch of trades or candles.
pub(crate) struct BatchReader<'a>(pub &'a [u8]);

impl<'a> BatchReader<'a> {
    pub fn bytes<const N: usize>(&mut self, field: &'static str) -> Result<[u8; N], Malformed> {
        let (taken, rest) = self.0.split_first_chunk().ok_or(Malformed(field))?;
        self.0 = rest;
        Ok(*taken)
    }

    pub fn name(&mut self, field: &'static str) -> Result<&'a str, Malformed> {
        let [len] = self.bytes(field)?;
        let (name, rest) = self.0.split_at_checked(len.into()).ok_or(Malformed(field))?;
        self.0 = rest;
        std::str::from_utf8(name).map_err(|_| Malformed(field))
    }

    pub fn source(&mut self) -> Result<(VenueName, Symbol), Malformed> {
        let venue = VenueName::parse_canonical(self.name("venue")?).ok_or(Malformed("venue"))?;
        Ok((venue, Symbol::parse_exact(self.name("symbol")?).map_err(|_| Malformed("symbol"))?))
    }

    pub fn decimal(&mut self, field: &'static str) -> Result<i128, Malformed> {
        Ok(i128::from_le_bytes(self.bytes(field)?))
    }

    pub fn number(&mut self, field: &'static str) -> Result<u64, Malformed> {
        Ok(u64::from_le_bytes(self.bytes(field)?))
    }

    /// Reads an item count, and checks that so many items of `each` bytes fit in the remaining input.
    pub fn count(&mut self, field: &'static str, each: usize) -> Result<usize, Malformed> {
        let count = u32::from_le_bytes(self.bytes(field)?) as usize;
        let fits = count.checked_mul(each).is_some_and(|bytes| bytes <= self.0.len());
        if fits { Ok(count) } else { Err(Malformed(field)) }
    }

    fn read_synthetic_id_ranges(&mut self) -> Result<Vec<IdSpan>, Malformed> {
        let field = "times";
        let mut covers = Vec::<IdSpan>::new();
        for _ in 0..self.count(field, 16)? {
            let span = IdSpan { first: self.number(field)?, last: self.number(field)? };
            let follows = covers.last().is_none_or(|before| before.last < span.first);
            if !is_synthetic_id(TradeId(span.first)) || span.last < span.first || !follows {
                return Err(Malformed(field));
            }
            covers.push(span);
        }
        Ok(covers)
    }

    fn trade_columns(&mut self, rows: usize) -> Result<TradeColumns, Malformed> {
        Ok(TradeColumns {
            ids: unpack(self, rows, "id", |it| it.try_into().ok().map(TradeId))?,
            times_us: unpack(self, rows, "time", |it| it.try_into().ok().map(Micros))?,
            prices: unpack(self, rows, "price", |it| it.try_into().ok())?,
            quantities: unpack(self, rows, "quantity", |it| it.try_into().ok())?,
            takers: unpack(self, rows, "taker", taker_of)?,
        })
    }
}

fn taker_of(code: u128) -> Option<Taker> {
    Taker::ALL.get(usize::try_from(code).ok()?).copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::trades::tests::trade;

    pub(super) fn group(ids: std::ops::Range<u64>) -> Group {
        let (venue, symbol) = ("kraken".parse().unwrap(), "BTC/USD".parse().unwrap());
        Group { venue, symbol, synthetic_id_ranges: Vec::new(), trades: ids.map(trade).collect() }
    }

    #[test]
    fn batch_round_trips_and_corruption_never_decodes_to_the_original() {
        let mut timed = group(1..4);
        timed.trades.ids = timed.trades.times_us.iter().copied().map(synthetic_id_at).collect();
        let timed = Group::of(&timed.venue, &"ETH/USD".parse().unwrap(), timed.trades).unwrap();
        let groups = vec![group(5..9), timed];
        let mut mixed = group(5..9);
        mixed.trades.ids[2] = synthetic_id_at(mixed.trades.times_us[2]);
        let bytes = encode(&groups);
        assert_eq!(decode(&bytes), Ok(groups.clone()));
        for at in 0..bytes.len() {
            if let Ok(cut) = decode(&bytes[..at]) {
                assert_eq!(cut, groups[..cut.len()], "cut at {at}");
            }
            let mut corrupted = bytes.clone();
            corrupted[at] ^= 0x21;
            assert_ne!(decode(&corrupted).as_ref(), Ok(&groups), "byte {at} changed");
        }
        assert_eq!(decode(&encode(&[mixed.clone()])), Err(Malformed("id")));
        let full = [group(0..ROWS_MAX as u64)];
        assert!(encode(&full).len() <= ROWS_MAX * 11);
    }
}
