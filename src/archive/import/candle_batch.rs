//! The wire format in which candles are sent to the table's writer, and their validation.
//!
//! ```text
//! batch = layout u8 (2) | group*
//! group = venue, symbol, interval: length u8, text | covers: count u32, then start and end u64 each
//!       | rows: count u32, row*
//! row   = time in µs u64 | open, high, low, close, volume: 5 × i128 | present u8
//!       | quote volume i128 if bit 0 | trades u64 if bit 1 | taker buy volume i128 if bit 2
//! ```

use crate::file::row_batch::venue_name;
use crate::import::batch::{BatchReader, Malformed, put_count, put_name};
use crate::import::source::VenueName;
use crate::interval::Interval;
use crate::tables::candles::{CandleOrigin, TableCandle};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::symbol::Symbol;
use cryptorun_core::types::time::WallTime;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::Range;

/// The maximum number of rows in a batch.
pub const ROWS_MAX: usize = 50_000;
/// The maximum number of groups in a batch.
pub const GROUPS_MAX: usize = 2_000;

/// Differs from the layout of a batch of trades, so that neither is taken for the other.
const LAYOUT_VERSION: u8 = 2;
const ROW_BYTES_MIN: usize = 8 + 5 * 16 + 1;
/// The first number that a column of decimals cannot store.
const DECIMAL_END: i128 = 10_i128.pow(38);

/// The candles of one source and interval in a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CandleGroup {
    pub venue: String,
    pub symbol: Symbol,
    pub interval: Interval,
    /// The times, in microseconds and in order, for which the source has no candle other than `rows`.
    pub covers: Vec<Range<Micros>>,
    pub rows: Vec<TableCandle>,
}

/// The reason why a candle cannot be stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CandleFault {
    #[error("it does not begin at the start of a {} interval in UTC", .0.as_str())]
    Unaligned(Interval),
    #[error("its interval has not ended")]
    Unfinished,
    #[error("a price is not above zero")]
    PriceNotPositive,
    #[error("its open or close is not between its low and its high")]
    OutsideLowAndHigh,
    #[error("its volume is not above zero")]
    NoVolume,
    #[error("its quote volume is negative")]
    NegativeQuoteVolume,
    #[error("its taker buy volume is not between zero and its volume")]
    TakerBuyVolume,
    #[error("a number is too large")]
    TooLarge,
    #[error("it is outside the times that its batch covers")]
    NotCovered,
    #[error("it belongs to another venue or pair than its group")]
    OtherSource,
}

/// The reason why a group of candles is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidCandles {
    #[error("{name}: the {} candle of {at} is invalid: {fault}", .interval.as_str())]
    Row { name: String, interval: Interval, at: WallTime, fault: CandleFault },
    #[error("{0}: the covered times must be in order, without overlap, and in the past")]
    Covers(String),
    #[error("{0}: the venue's name is invalid")]
    Venue(String),
}

impl CandleGroup {
    /// Returns the source's name as used in tables, such as `kraken:BTC/USD`.
    pub fn source(&self) -> String {
        format!("{}:{}", self.venue, self.symbol)
    }

    /// Checks the covered times and every row.
    pub fn validate(&self, now_us: Micros) -> Result<(), InvalidCandles> {
        let Self { venue, symbol, interval, covers, rows } = self;
        if VenueName::parse_canonical(venue).is_none() {
            return Err(InvalidCandles::Venue(self.source()));
        }
        let invalid = |row: &TableCandle, fault| {
            let at = row.open_us.wall();
            InvalidCandles::Row { name: self.source(), interval: *interval, at, fault }
        };
        for row in rows {
            check_candle(row, *interval, now_us).map_err(|fault| invalid(row, fault))?;
            if row.venue != *venue || row.symbol != *symbol {
                return Err(invalid(row, CandleFault::OtherSource));
            }
        }
        if covers.iter().any(|it| it.start > it.end || it.end > now_us)
            || covers.windows(2).any(|pair| pair[0].end > pair[1].start)
        {
            return Err(InvalidCandles::Covers(self.source()));
        }
        let is_covered = |row: &TableCandle| {
            let at = covers.partition_point(|it| it.end < row.open_us + interval.micros());
            covers.get(at).is_some_and(|it| it.start <= row.open_us)
        };
        let outside = rows.iter().find(|row| !is_covered(row));
        outside.map_or(Ok(()), |row| Err(invalid(row, CandleFault::NotCovered)))
    }
}

/// Checks that a candle is aligned, finished and consistent.
pub fn check_candle(
    candle: &TableCandle,
    interval: Interval,
    now_us: Micros,
) -> Result<(), CandleFault> {
    let TableCandle { open_us, open, high, low, close, volume, .. } = *candle;
    let (quote_volume, taker_buy_volume) =
        (candle.quote_volume.unwrap_or(0), candle.taker_buy_volume.unwrap_or(0));
    let is_too_large = high.max(volume).max(quote_volume) >= DECIMAL_END
        || candle.trades.is_some_and(|it| i64::try_from(it).is_err());
    let faults = [
        (interval.floor(open_us) != open_us, CandleFault::Unaligned(interval)),
        (open_us.saturating_add(interval.micros()) > now_us, CandleFault::Unfinished),
        (open.min(high).min(low).min(close) <= 0, CandleFault::PriceNotPositive),
        (open.min(close) < low || open.max(close) > high, CandleFault::OutsideLowAndHigh),
        (volume <= 0, CandleFault::NoVolume),
        (quote_volume < 0, CandleFault::NegativeQuoteVolume),
        (!(0..=volume).contains(&taker_buy_volume), CandleFault::TakerBuyVolume),
        (is_too_large, CandleFault::TooLarge),
    ];
    faults.into_iter().find(|(applies, _)| *applies).map_or(Ok(()), |(_, fault)| Err(fault))
}

pub fn encode(groups: &[CandleGroup]) -> Vec<u8> {
    let mut out = vec![LAYOUT_VERSION];
    for CandleGroup { venue, symbol, interval, covers, rows } in groups {
        for name in [venue.as_str(), symbol.as_str(), interval.as_str()] {
            put_name(&mut out, name);
        }
        put_count(&mut out, covers.len());
        out.extend(covers.iter().flat_map(|it| [it.start.0, it.end.0]).flat_map(u64::to_le_bytes));
        put_count(&mut out, rows.len());
        for row in rows {
            out.extend(row.open_us.0.to_le_bytes());
            for number in [row.open, row.high, row.low, row.close, row.volume] {
                out.extend(number.to_le_bytes());
            }
            out.push(
                u8::from(row.quote_volume.is_some())
                    | u8::from(row.trades.is_some()) << 1
                    | u8::from(row.taker_buy_volume.is_some()) << 2,
            );
            out.extend(row.quote_volume.into_iter().flat_map(i128::to_le_bytes));
            out.extend(row.trades.into_iter().flat_map(u64::to_le_bytes));
            out.extend(row.taker_buy_volume.into_iter().flat_map(i128::to_le_bytes));
        }
    }
    out
}

/// Decodes a batch of a file's candles. Their values are checked by [`CandleGroup::validate`].
pub fn decode(bytes: &[u8]) -> Result<Vec<CandleGroup>, Malformed> {
    let mut reader = BatchReader(bytes);
    if reader.bytes::<1>("layout")? != [LAYOUT_VERSION] {
        return Err(Malformed("layout"));
    }
    let (mut groups, mut all_rows, mut seen) = (Vec::new(), 0, BTreeSet::new());
    while !reader.0.is_empty() {
        let (venue, symbol) = reader.source()?;
        let interval: Interval =
            reader.name("interval")?.parse().map_err(|_| Malformed("interval"))?;
        if !seen.insert((venue.clone(), symbol.clone(), interval)) {
            return Err(Malformed("repetition of a source and interval"));
        }
        if seen.len() > GROUPS_MAX {
            return Err(Malformed("number of groups"));
        }
        let covers = (0..reader.count("times", 16)?)
            .map(|_| Ok(Micros(reader.number("times")?)..Micros(reader.number("times")?)))
            .collect::<Result<_, Malformed>>()?;
        let (count, name) = (reader.count("rows", ROW_BYTES_MIN)?, venue_name(venue.as_str()));
        all_rows += count;
        if all_rows > ROWS_MAX {
            return Err(Malformed("number of rows"));
        }
        let rows = (0..count).map(|_| read_row(&mut reader, name.clone(), symbol.clone()));
        let rows = rows.collect::<Result<_, _>>()?;
        groups.push(CandleGroup { venue: venue.to_string(), symbol, interval, covers, rows });
    }
    Ok(groups)
}

fn read_row(
    reader: &mut BatchReader<'_>,
    venue: Cow<'static, str>,
    symbol: Symbol,
) -> Result<TableCandle, Malformed> {
    let open_us = Micros(reader.number("time")?);
    let (open, high) = (reader.decimal("open")?, reader.decimal("high")?);
    let (low, close) = (reader.decimal("low")?, reader.decimal("close")?);
    let (volume, [present]) = (reader.decimal("volume")?, reader.bytes("row")?);
    if present >> 3 != 0 {
        return Err(Malformed("row"));
    }
    let has = |bit: u8| present >> bit & 1 == 1;
    Ok(TableCandle {
        venue,
        symbol,
        open_us,
        open,
        high,
        low,
        close,
        volume,
        quote_volume: has(0).then(|| reader.decimal("quote volume")).transpose()?,
        trades: has(1).then(|| reader.number("trades")).transpose()?,
        taker_buy_volume: has(2).then(|| reader.decimal("taker buy volume")).transpose()?,
        origin: CandleOrigin::File,
        complete: true,
        revision: 0,
    })
}
