//! Compaction: merges many files of a table into one, with the same rows in the table's sort order.
//!
//! The inputs are already sorted, so this is a k-way merge. Memory holds about a thousand rows of each input and one
//! row group of the output, regardless of the file sizes.

use crate::file::sorted_rows::SortedRows;
use crate::file::{self, Effort, FileError, GROUP_ROWS};
use crate::tables::external;
use parquet::file::reader::ChunkReader;
use std::io::Write;
use std::sync::Arc;

/// Merges `files` into one file, and returns the number of rows. The output has the union of the inputs' columns,
/// including those that a newer release added.
///
/// Files must be verified first: the Parquet reader panics on damaged bytes.
///
/// # Errors
/// Fails if a file has another table's schema, if I/O fails, or if `is_cancelled` returns true.
pub fn merge<R: ChunkReader + Clone + 'static>(
    table: &str,
    files: Vec<R>,
    to: impl Write + Send,
    is_cancelled: &dyn Fn() -> bool,
) -> Result<u64, FileError> {
    let layout = crate::tables::layout(table);
    let (mut sorted, mut count) = (SortedRows::open(layout, files)?, 0);
    let group_rows = if table == external::TABLE { external::GROUP_ROWS } else { GROUP_ROWS };
    let schema = Arc::clone(&sorted.stored_schema);
    let mut to = file::new_batch_writer(
        to,
        schema,
        layout.increasing_columns,
        group_rows,
        Effort::Thorough,
    )?;
    while let Some(rows) = sorted.next_rows()? {
        if is_cancelled() {
            return Err(FileError::Cancelled);
        }
        to.write(&rows)?;
        count += rows.num_rows() as u64;
    }
    to.close()?;
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file::scan::{Scanner, Selection};
    use crate::series::MinuteSum;
    use crate::tables::candles;
    use crate::tables::trades::tests::trade;
    use crate::tables::trades::{self, TABLE, TableTrade};
    use arrow_array::Decimal128Array;
    use arrow_array::{ArrayRef, RecordBatch};
    use bytes::Bytes;
    use cryptorun_core::types::market_time::Micros;
    use cryptorun_core::types::position::Hash;
    use parquet::file::reader::{FileReader, SerializedFileReader};
    use parquet::record::RowAccessor as _;
    use parquet::schema::parser::parse_message_type;
    use parquet::schema::types::SchemaDescriptor;
    use std::collections::BTreeMap;
    use std::ops::Range;

    fn merged(files: &[Vec<TableTrade>]) -> (u64, Vec<TableTrade>) {
        let files = files.iter().map(|trades| Bytes::from(trades::write(trades).unwrap()));
        let mut to = Vec::new();
        let rows = merge(TABLE, files.collect(), &mut to, &|| false).unwrap();
        let hash = Hash::of(&to);
        (rows, trades::read(to.into(), hash).unwrap())
    }

    #[test]
    fn merge_keeps_every_row_in_order_across_row_groups() {
        let of =
            |symbol: &str, id: u64| TableTrade { symbol: symbol.parse().unwrap(), ..trade(id) };
        let mut files = vec![Vec::new(); 5];
        // Distribute the ids over the files both in long consecutive runs and one at a time.
        for id in 0..GROUP_ROWS as u64 + 9_000 {
            let file = if id % 7 == 0 { id / 7 % 4 } else { id / 10_000 % 4 };
            files[file as usize].push(of("BTC/USD", id));
        }
        (0..50).for_each(|id| files[id as usize % 3].push(of("ETH/USD", id)));
        let mut all: Vec<TableTrade> = files.iter().flatten().cloned().collect();
        all.sort_by(|a, b| (&a.symbol, a.id).cmp(&(&b.symbol, b.id)));
        let (rows, found) = merged(&files);
        assert_eq!((rows, found.len()), (all.len() as u64, all.len()));
        assert!(found == all, "rows differ or are out of order");
    }

    #[test]
    fn merge_fails_on_wrong_schema_or_cancellation() {
        let file = || Bytes::from(trades::write(&[trade(1)]).unwrap());
        let of_others = merge(candles::TABLE, vec![file()], Vec::new(), &|| false);
        assert!(matches!(of_others, Err(FileError::SchemaMismatch)));
        let long: Vec<TableTrade> = (0..GROUP_ROWS as u64).map(trade).collect();
        let long = Bytes::from(trades::write(&long).unwrap());
        let cancelled = merge(TABLE, vec![long], Vec::new(), &|| true);
        assert!(matches!(cancelled, Err(FileError::Cancelled)));
    }

    #[test]
    fn taker_buy_volume_is_kept_but_never_introduced() {
        let file = |id: u64, taker_buy_volume| {
            let mut candle = MinuteSum::of(&trade(id)).finish(|_| false);
            (candle.open_us, candle.taker_buy_volume) = (Micros::mins(id), taker_buy_volume);
            Bytes::from(candles::write(&[candle]).unwrap())
        };
        for (last, columns) in [(None, 12), (Some(7), 13)] {
            let (files, mut to) = (vec![file(2, last), file(1, None)], Vec::new());
            merge(candles::TABLE, files, &mut to, &|| false).unwrap();
            let (merged, mut found) = (Bytes::from(to), Vec::new());
            let reader = SerializedFileReader::new(merged.clone()).unwrap();
            assert_eq!(reader.metadata().file_metadata().schema_descr().num_columns(), columns);
            candles::scan(vec![merged], |it| found.push(it.taker_buy_volume)).unwrap();
            assert_eq!(found, [None, last]);
        }
    }

    /// Encodes a file as a newer release might: with a `fee` column that older files lack.
    fn with_fees(trades: &[TableTrade], fees: &[Option<i128>]) -> Bytes {
        let own = trades::LAYOUT.parquet_fields();
        let fee = "OPTIONAL FIXED_LEN_BYTE_ARRAY(16) fee (DECIMAL(38,18));";
        let schema = parse_message_type(&format!("message trade {{ {own} {fee} }}"));
        let schema = Arc::new(schema.unwrap());
        let mut old = Scanner::open(Bytes::from(trades::write(trades).unwrap())).unwrap();
        let old = old.next_rows(&Selection::everything(), None).unwrap().unwrap();
        let fees = Decimal128Array::from(fees.to_vec()).with_data_type(file::decimal_type());
        let columns = [old.0.columns(), &[Arc::new(fees) as ArrayRef]].concat();
        let with_fee = file::arrow_schema(&SchemaDescriptor::new(schema.clone())).unwrap();
        let mut to =
            file::new_batch_writer(Vec::new(), schema, &[], GROUP_ROWS, Effort::Fast).unwrap();
        to.write(&RecordBatch::try_new(with_fee, columns).unwrap()).unwrap();
        to.into_inner().unwrap().into()
    }

    #[test]
    fn merge_preserves_columns_added_by_newer_releases() {
        let of = |ids: Range<u64>| ids.map(trade).collect::<Vec<_>>();
        let fees: Vec<_> = (10..20).map(|id| (id % 3 > 0).then_some(i128::from(id))).collect();
        let old = || Bytes::from(trades::write(&[of(0..10), of(20..30)].concat()).unwrap());
        for files in
            [vec![old(), with_fees(&of(10..20), &fees)], vec![with_fees(&of(10..20), &fees), old()]]
        {
            let mut to = Vec::new();
            assert_eq!(merge(TABLE, files, &mut to, &|| false).unwrap(), 30);
            let merged = Bytes::from(to);
            // A reader that does not know the new column still reads the others.
            let hash = Hash::of(&merged);
            assert_eq!(trades::read(merged.clone(), hash).unwrap(), of(0..30));
            // The new column survives a second merge.
            let mut to = Vec::new();
            merge(TABLE, vec![merged, old()], &mut to, &|| false).unwrap();
            let file = SerializedFileReader::new(Bytes::from(to)).unwrap();
            let mut found = BTreeMap::new();
            for row in file.get_row_iter(None).unwrap().map(Result::unwrap) {
                let (id, fee) = (row.get_long(2).unwrap(), row.get_decimal(7).ok());
                found.insert(id, fee.map(|fee| fee.data().to_vec()));
            }
            let fee = |id: i64| *fees.get(usize::try_from(id - 10).ok()?)?;
            assert!((0..30).all(|id| found[&id] == fee(id).map(|fee| fee.to_be_bytes().to_vec())));
        }
    }
}
