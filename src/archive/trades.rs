//! The `trades` table: its schema, and reading and writing its Parquet files.

use crate::file::{self, ColumnType, FileError, Layout, put_decimals, put_longs, put_texts};
use crate::scan::{Scanner, Selection};
use bytes::Bytes;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::symbol::Symbol;
use parquet::file::reader::ChunkReader;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

pub const TABLE: &str = "trades";
/// The table that holds CSV copies of the `trades` files.
pub const CSV_TABLE: &str = "trades_csv";

pub(crate) const LAYOUT: Layout = Layout {
    row_name: "trade",
    columns: &[&[
        ("venue", ColumnType::Text),
        ("symbol", ColumnType::Text),
        ("id", ColumnType::Long),
        ("time", ColumnType::Time),
        ("price", ColumnType::Decimal),
        ("quantity", ColumnType::Decimal),
        ("taker", ColumnType::Text),
    ]],
    increasing_columns: &["id", "time"],
    sorted_by: &[0, 1, 2],
};

/// A row of the `trades` table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableTrade {
    pub venue: Cow<'static, str>,
    pub symbol: Symbol,
    pub id: u64,
    /// The time of the trade, in microseconds since 1970.
    pub at_us: u64,
    /// The price in units of 10^-18. `quantity` has the same unit.
    pub price: i128,
    pub quantity: i128,
    pub taker: Taker,
}

impl TableTrade {
    /// Returns the trade's venue and symbol as one name, such as `kraken:BTC/USD`, the form used in a table's log.
    pub fn source(&self) -> String {
        format!("{}:{}", self.venue, self.symbol)
    }

    pub fn has_same_source(&self, other: &Self) -> bool {
        self.symbol == other.symbol && self.venue == other.venue
    }
}

/// Interns a venue's name, so that it can be cloned without an allocation.
pub fn venue_name(name: &str) -> Cow<'static, str> {
    /// Limits the number of interned names, because they are never freed.
    const INTERNED_NAMES_MAX: usize = 1_024;
    static INTERNED_NAMES: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());
    let mut shared = INTERNED_NAMES.lock().unwrap_or_else(PoisonError::into_inner);
    if !shared.contains(name) && shared.len() < INTERNED_NAMES_MAX {
        shared.insert(name.to_owned().leak());
    }
    shared.get(name).map_or_else(|| name.to_owned().into(), |name| Cow::Borrowed(*name))
}

/// The side that took liquidity. The discriminants are its codes in an import batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Taker {
    Buy = 0,
    Sell = 1,
    /// The taker's side is not known, which happens only for imported trades.
    Unknown = 2,
}

impl Taker {
    pub(crate) const ALL: [Self; 3] = [Self::Buy, Self::Sell, Self::Unknown];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Buy => "buy",
            Self::Sell => "sell",
            Self::Unknown => "unknown",
        }
    }

    pub(crate) fn from_name(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|taker| taker.as_str().as_bytes() == name)
    }
}

/// Encodes the trades as one Parquet file, in the given order.
pub fn write(trades: &[TableTrade]) -> Result<Vec<u8>, FileError> {
    file::write(&LAYOUT, |group| put_rows(group, trades))
}

fn put_rows(group: &mut file::RowGroupWriter<'_>, trades: &[TableTrade]) -> Result<(), FileError> {
    put_texts(group, trades.iter().map(|it| &*it.venue))?;
    put_texts(group, trades.iter().map(|it| it.symbol.as_str()))?;
    put_longs(group, trades.iter().map(|it| it.id))?;
    put_longs(group, trades.iter().map(|it| it.at_us))?;
    put_decimals(group, trades.iter().map(|it| it.price))?;
    put_decimals(group, trades.iter().map(|it| it.quantity))?;
    put_texts(group, trades.iter().map(|it| it.taker.as_str()))
}

/// Verifies a file against `hash` and returns its trades. The hash is checked first, because the Parquet reader panics
/// on damaged bytes.
pub fn read(file: Bytes, hash: Hash) -> Result<Vec<TableTrade>, FileError> {
    let mut trades = Vec::new();
    read_row_groups(file, hash, |part| {
        trades.extend(part);
        Ok(())
    })?;
    Ok(trades)
}

/// Rewrites a verified file with only the rows that `keep` accepts, and returns the new file and its row count.
///
/// One row group is in memory at a time. Fails if the file has columns that this release does not know.
pub fn filter<R: ChunkReader + 'static>(
    file: R,
    mut keep: impl FnMut(&TableTrade) -> bool,
) -> Result<(Vec<u8>, u64), FileError> {
    let (mut input, schema) = (Scanner::open(file)?, LAYOUT.schema()?);
    input.ensure_known_columns(TABLE)?;
    let (mut out, mut rows) = (file::new_writer(Vec::new(), schema, LAYOUT.increasing_columns)?, 0);
    while let Some(mut part) = input.trades(&Selection::everything())? {
        part.retain(&mut keep);
        if !part.is_empty() {
            let mut group = out.next_row_group()?;
            put_rows(&mut group, &part)?;
            group.close()?;
            rows += part.len() as u64;
        }
    }
    Ok((out.into_inner()?, rows))
}

/// Works like [`read`], but passes the trades to `each` one row group at a time, and stops at the first error.
pub fn read_row_groups(
    file: Bytes,
    hash: Hash,
    mut each: impl FnMut(Vec<TableTrade>) -> Result<(), FileError>,
) -> Result<(), FileError> {
    if Hash::of(&file) != hash {
        return Err(FileError::Damaged { hash });
    }
    let mut file = Scanner::open(file)?;
    while let Some(trades) = file.trades(&Selection::everything())? {
        each(trades)?;
    }
    Ok(())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn trade(id: u64) -> TableTrade {
        TableTrade {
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
        let trades: Vec<TableTrade> = (1..=300).map(trade).collect();
        let file = write(&trades).unwrap();
        let hash = Hash::of(&file);
        assert_eq!(read(file.clone().into(), hash).unwrap(), trades);
        let empty = write(&[]).unwrap();
        assert_eq!(read(empty.clone().into(), Hash::of(&empty)).unwrap(), []);
        for at in (0..file.len()).step_by(7) {
            let mut corrupted = file.clone();
            corrupted[at] ^= 0x21;
            assert!(read(corrupted.into(), hash).is_err(), "byte {at} changed");
            assert!(read(file[..at].to_vec().into(), hash).is_err(), "cut at {at}");
        }
    }
}
