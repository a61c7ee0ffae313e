//! The table `trades`: its columns, and one Parquet file of them.

use crate::file::{self, FileError, Kind, Layout, decimal, put, take, text};
use bytes::Bytes;
use cryptorun_core::position::Hash;
use cryptorun_core::symbol::Symbol;
use parquet::data_type::{
    ByteArray, ByteArrayType, FixedLenByteArray, FixedLenByteArrayType, Int64Type,
};
use parquet::file::reader::{FileReader, SerializedFileReader};
use std::borrow::Cow;

pub const TABLE: &str = "trades";

pub(crate) const LAYOUT: Layout = Layout {
    row: "trade",
    columns: &[&[
        ("venue", Kind::Text),
        ("symbol", Kind::Text),
        ("id", Kind::Long),
        ("time", Kind::Time),
        ("price", Kind::Decimal),
        ("quantity", Kind::Decimal),
        ("taker", Kind::Text),
    ]],
    grow: &["id", "time"],
    sorted_by: &[0, 1, 2],
};

/// A row. Plain data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trade {
    pub venue: Cow<'static, str>,
    pub symbol: Symbol,
    pub id: u64,
    /// Microseconds since 1970.
    pub at_us: u64,
    /// In units of 10^-18, as `quantity`.
    pub price: i128,
    pub quantity: i128,
    pub taker: Taker,
}

impl Trade {
    /// As versions name it: `kraken:BTC/USD`.
    pub fn source(&self) -> String {
        format!("{}:{}", self.venue, self.symbol)
    }
}

/// The side that took liquidity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Taker {
    Buy,
    Sell,
    /// Of imported history alone.
    Unknown,
}

impl Taker {
    const ALL: [Self; 3] = [Self::Buy, Self::Sell, Self::Unknown];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Buy => "buy",
            Self::Sell => "sell",
            Self::Unknown => "unknown",
        }
    }

    fn named(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|taker| taker.as_str().as_bytes() == name)
    }
}

/// One file with these rows, in their order.
///
/// # Errors
/// The rows do not fit the format; those of a venue do.
pub fn write(trades: &[Trade]) -> Result<Vec<u8>, FileError> {
    file::write(&LAYOUT, |group| put_rows(group, trades))
}

fn put_rows(group: &mut file::Group<'_>, trades: &[Trade]) -> Result<(), FileError> {
    put::<ByteArrayType, _>(group, trades, |it| text(&it.venue))?;
    put::<ByteArrayType, _>(group, trades, |it| text(it.symbol.as_str()))?;
    put::<Int64Type, _>(group, trades, |it| it.id.cast_signed())?;
    put::<Int64Type, _>(group, trades, |it| it.at_us.cast_signed())?;
    put::<FixedLenByteArrayType, _>(group, trades, |it| decimal(it.price))?;
    put::<FixedLenByteArrayType, _>(group, trades, |it| decimal(it.quantity))?;
    put::<ByteArrayType, _>(group, trades, |it| text(it.taker.as_str()))
}

/// The rows of the file with that hash. Nothing of another one is looked at: the format's reader panics on
/// bytes that nobody wrote.
///
/// # Errors
/// It is damaged, or no file of trades.
pub fn read(file: Bytes, hash: Hash) -> Result<Vec<Trade>, FileError> {
    let mut trades = Vec::new();
    read_in_parts(file, hash, |part| {
        trades.extend(part);
        Ok(())
    })?;
    Ok(trades)
}

/// Returns a file with the rows that `keep` accepts, and their number. One row group is in memory at a time.
///
/// # Errors
/// It is damaged, or has other columns than this program knows.
pub fn filter(
    file: Bytes,
    hash: Hash,
    mut keep: impl FnMut(&Trade) -> bool,
) -> Result<(Vec<u8>, u64), FileError> {
    let (mut out, mut rows) = (LAYOUT.begin(Vec::new(), LAYOUT.schema()?)?, 0);
    read_in_parts(file.clone(), hash, |mut part| {
        part.retain(&mut keep);
        if !part.is_empty() {
            let mut group = out.next_row_group()?;
            put_rows(&mut group, &part)?;
            group.close()?;
            rows += part.len() as u64;
        }
        Ok(())
    })?;
    let columns =
        SerializedFileReader::new(file)?.metadata().file_metadata().schema_descr().num_columns();
    if columns != LAYOUT.schema()?.get_fields().len() {
        return Err(FileError::OtherColumns);
    }
    Ok((out.into_inner()?, rows))
}

/// Passes the rows of [`read`] on, one row group at a time.
///
/// # Errors
/// As [`read`], or what `each` returns.
pub fn read_in_parts(
    file: Bytes,
    hash: Hash,
    mut each: impl FnMut(Vec<Trade>) -> Result<(), FileError>,
) -> Result<(), FileError> {
    if Hash::of(&file) != hash {
        return Err(FileError::Damaged { hash });
    }
    let file = SerializedFileReader::new(file)?;
    for group in 0..file.num_row_groups() {
        let (group, mut trades) = (file.get_row_group(group)?, Vec::new());
        let group = group.as_ref();
        let (venues, symbols) =
            (take::<ByteArrayType>(group, 0)?, take::<ByteArrayType>(group, 1)?);
        let (ids, times) = (take::<Int64Type>(group, 2)?, take::<Int64Type>(group, 3)?);
        let prices = take::<FixedLenByteArrayType>(group, 4)?;
        let quantities = take::<FixedLenByteArrayType>(group, 5)?;
        let takers = take::<ByteArrayType>(group, 6)?;
        let rows = ids.len();
        let lengths = [venues.len(), symbols.len(), times.len(), prices.len(), quantities.len()];
        if lengths.iter().any(|len| *len != rows) || takers.len() != rows {
            return Err(FileError::Ragged);
        }
        for row in 0..rows {
            let wrong = |column| FileError::Malformed { row, column };
            let number =
                |bytes: &FixedLenByteArray| bytes.data().try_into().map(i128::from_be_bytes);
            let word = |bytes: &ByteArray| std::str::from_utf8(bytes.data()).map(str::to_owned);
            trades.push(Trade {
                venue: word(&venues[row]).map_err(|_| wrong("venue"))?.into(),
                symbol: word(&symbols[row])
                    .ok()
                    .and_then(|name| Symbol::exact(&name).ok())
                    .ok_or(wrong("symbol"))?,
                id: ids[row].cast_unsigned(),
                at_us: times[row].cast_unsigned(),
                price: number(&prices[row]).map_err(|_| wrong("price"))?,
                quantity: number(&quantities[row]).map_err(|_| wrong("quantity"))?,
                taker: Taker::named(takers[row].data()).ok_or(wrong("taker"))?,
            });
        }
        each(trades)?;
    }
    Ok(())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn trade(id: u64) -> Trade {
        Trade {
            venue: "kraken".into(),
            symbol: "BTC/USD".parse().unwrap(),
            id,
            at_us: 1_766_000_000_000_000 + id,
            price: 45_281_100_000_000_000_000_000 + i128::from(id),
            quantity: 5_100,
            taker: if id.is_multiple_of(2) { Taker::Buy } else { Taker::Sell },
        }
    }

    #[test]
    fn a_file_reads_back_and_a_damaged_one_is_refused() {
        let trades: Vec<Trade> = (1..=300).map(trade).collect();
        let file = write(&trades).unwrap();
        let hash = Hash::of(&file);
        assert_eq!(read(file.clone().into(), hash).unwrap(), trades);
        let empty = write(&[]).unwrap();
        assert_eq!(read(empty.clone().into(), Hash::of(&empty)).unwrap(), []);
        for at in (0..file.len()).step_by(7) {
            let mut bent = file.clone();
            bent[at] ^= 0x21;
            assert!(read(bent.into(), hash).is_err(), "byte {at} changed");
            assert!(read(file[..at].to_vec().into(), hash).is_err(), "cut at {at}");
        }
    }
}
