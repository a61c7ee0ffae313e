//! What files of the table have of one source.

use super::source::Venue;
use crate::file::{FileError, take};
use crate::trades::Trade;
use cryptorun_core::symbol::Symbol;
use parquet::data_type::{ByteArrayType, FixedLenByteArrayType, Int64Type};
use parquet::file::metadata::RowGroupMetaData;
use parquet::file::reader::{ChunkReader, FileReader, SerializedFileReader};
use parquet::file::statistics::Statistics;
use std::ops::RangeInclusive;

/// Columns of the table, as `trades.rs` lays them out.
const VENUE: usize = 0;
const SYMBOL: usize = 1;
const ID: usize = 2;
const TIME: usize = 3;
const PRICE: usize = 4;
const QUANTITY: usize = 5;

/// A trade as the table has it. Plain data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredTrade {
    pub id: u64,
    pub at_us: u64,
    pub price: i128,
    pub quantity: i128,
}

impl StoredTrade {
    /// Whether it is the same trade; times may have been written less exactly.
    pub fn is(&self, trade: &Trade) -> bool {
        (self.price, self.quantity) == (trade.price, trade.quantity)
            && self.at_us.abs_diff(trade.at_us) < 1_000_000
    }
}

/// The oldest trade of a source with a number in that range. The file must be whole: the format's reader panics on
/// bytes that nobody wrote.
///
/// # Errors
/// It is no file of trades.
pub fn oldest<R: ChunkReader + 'static>(
    file: R,
    (venue, symbol): (&Venue, &Symbol),
    ids: RangeInclusive<u64>,
) -> Result<Option<StoredTrade>, FileError> {
    let (venue, symbol) = (venue.as_str().as_bytes(), symbol.as_str().as_bytes());
    let file = SerializedFileReader::new(file)?;
    let mut oldest: Option<StoredTrade> = None;
    for number in 0..file.num_row_groups() {
        let about = file.metadata().row_group(number);
        if !may_have(about, VENUE, venue)
            || !may_have(about, SYMBOL, symbol)
            || !may_have_id(about, &ids)
        {
            continue;
        }
        let group = file.get_row_group(number)?;
        let group = group.as_ref();
        let (venues, symbols) =
            (take::<ByteArrayType>(group, VENUE)?, take::<ByteArrayType>(group, SYMBOL)?);
        let (all, times) = (take::<Int64Type>(group, ID)?, take::<Int64Type>(group, TIME)?);
        if [symbols.len(), all.len(), times.len()] != [venues.len(); 3] {
            return Err(FileError::Ragged);
        }
        let fits = |row: &usize| {
            venues[*row].data() == venue
                && symbols[*row].data() == symbol
                && ids.contains(&all[*row].cast_unsigned())
        };
        let Some(row) = (0..all.len()).filter(fits).min_by_key(|row| times[*row]) else { continue };
        if oldest.is_some_and(|it| it.at_us <= times[row].cast_unsigned()) {
            continue;
        }
        let number = |column: usize| -> Result<i128, FileError> {
            let values = take::<FixedLenByteArrayType>(group, column)?;
            let bytes = values.get(row).ok_or(FileError::Ragged)?.data().try_into();
            let malformed = |_| FileError::Malformed { row, column: "number" };
            bytes.map(i128::from_be_bytes).map_err(malformed)
        };
        let (price, quantity) = (number(PRICE)?, number(QUANTITY)?);
        let (id, at_us) = (all[row].cast_unsigned(), times[row].cast_unsigned());
        oldest = Some(StoredTrade { id, at_us, price, quantity });
    }
    Ok(oldest)
}

/// By what a group says of its least and greatest value; one that says nothing may.
fn may_have(group: &RowGroupMetaData, column: usize, value: &[u8]) -> bool {
    let said = group.column(column).statistics();
    let (least, most) =
        (said.and_then(|it| it.min_bytes_opt()), said.and_then(|it| it.max_bytes_opt()));
    least.is_none_or(|it| it <= value) && most.is_none_or(|it| value <= it)
}

/// Venues' numbers are above those that stand for times, in a column with a sign.
fn may_have_id(group: &RowGroupMetaData, ids: &RangeInclusive<u64>) -> bool {
    let Some(Statistics::Int64(said)) = group.column(ID).statistics() else { return true };
    let (first, last) = (ids.start().cast_signed(), ids.end().cast_signed());
    said.min_opt().is_none_or(|it| *it <= last) && said.max_opt().is_none_or(|it| first <= *it)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::import::batch::by_time;
    use crate::trades::{self, tests::trade};
    use bytes::Bytes;

    #[test]
    fn a_trade_is_found_by_its_source_and_number() {
        let of = |symbol: &str, id: u64| Trade { symbol: symbol.parse().unwrap(), ..trade(id) };
        let mut rows = vec![of("ADA/USD", 1)];
        rows.extend((10..20).map(|id| of("BTC/USD", id)));
        rows.push(of("ETH/USD", 3));
        let mut timed = of("XRP/USD", 1);
        timed.id = by_time(timed.at_us);
        rows.push(timed);
        let file = Bytes::from(trades::write(&rows).unwrap());
        let find = |symbol: &str, ids| {
            let of = (&"kraken".parse().unwrap(), &symbol.parse().unwrap());
            oldest(file.clone(), of, ids).unwrap().map(|it| it.id)
        };
        let any = 0..=i64::MAX.cast_unsigned();
        assert_eq!(find("BTC/USD", any.clone()), Some(10));
        assert_eq!(find("BTC/USD", 14..=14), Some(14));
        assert_eq!((find("BTC/USD", 3..=3), find("ETH/USD", 3..=3)), (None, Some(3)));
        assert_eq!(find("XRP/USD", any), None, "its number stands for a time");
        let found =
            oldest(file, (&"kraken".parse().unwrap(), &"BTC/USD".parse().unwrap()), 12..=12);
        assert!(found.unwrap().unwrap().is(&trade(12)));
    }
}
