//! Writes rows as the data files of a table, one file per partition.

use super::WriterError;
use crate::tiers::cold::folder::Folder;
use crate::tiers::cold::{TRADES, partition_date};
use bytes::Bytes;
use cryptorun_archive::delta::version::DataFile;
use cryptorun_archive::file::FileError;
use cryptorun_archive::file::scan::Scanner;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::tables::trades::{self, TableTrade, TradeRun};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::position::Hash;
use std::collections::BTreeMap;

pub(super) fn write_trades(
    folder: &Folder,
    mut trades: Vec<TableTrade>,
) -> Result<Vec<DataFile>, WriterError> {
    // Sort ids as signed integers, to match the Parquet column's type.
    trades.sort_unstable_by(|a, b| {
        (&a.venue, &a.symbol, a.id.cast_signed()).cmp(&(&b.venue, &b.symbol, b.id.cast_signed()))
    });
    write_runs(folder, TradeRun::from_rows(&trades))
}

/// Writes runs of different sources, each of which is sorted by id.
pub(super) fn write_runs(
    folder: &Folder,
    mut runs: Vec<TradeRun>,
) -> Result<Vec<DataFile>, WriterError> {
    runs.sort_by(|a, b| (&a.venue, &a.symbol).cmp(&(&b.venue, &b.symbol)));
    let mut days = BTreeMap::<Micros, Vec<TradeRun>>::new();
    for TradeRun { venue, symbol, trades } in runs {
        for (day_us, trades) in trades.split_by_period(Interval::Day.micros()) {
            let (venue, symbol) = (venue.clone(), symbol.clone());
            days.entry(day_us).or_default().push(TradeRun { venue, symbol, trades });
        }
    }
    let files = days.into_iter().map(|(day_us, runs)| {
        let times_us = runs.iter().flat_map(|it| it.trades.times_us()).copied();
        describe(day_us, times_us, trades::write_runs(&runs)?)
    });
    store(folder, TRADES, files)
}

/// Writes one file per day, preserving the order of rows within each day.
pub(super) fn write_daily_files<R>(
    folder: &Folder,
    table: &str,
    rows: Vec<R>,
    at_us: impl Fn(&R) -> Micros,
    write: impl Fn(&[R]) -> Result<Vec<u8>, FileError>,
) -> Result<Vec<DataFile>, WriterError> {
    write_partitions(folder, table, rows, at_us, |at_us| Interval::Day.floor(at_us), write)
}

/// Writes one file per partition, preserving the order of rows within each.
pub(super) fn write_partitions<R>(
    folder: &Folder,
    table: &str,
    mut rows: Vec<R>,
    at_us: impl Fn(&R) -> Micros,
    partition_start: impl Fn(Micros) -> Micros,
    write: impl Fn(&[R]) -> Result<Vec<u8>, FileError>,
) -> Result<Vec<DataFile>, WriterError> {
    let start_of = |row: &R| partition_start(at_us(row));
    if !rows.is_sorted_by_key(start_of) {
        rows.sort_by_cached_key(start_of);
    }
    let partitions = rows.chunk_by(|a, b| start_of(a) == start_of(b));
    let files = partitions.map(|it| describe(start_of(&it[0]), it.iter().map(&at_us), write(it)?));
    store(folder, table, files)
}

/// Returns the log's description of a file. `times_us` has the time of each of its rows.
fn describe(
    partition_us: Micros,
    times_us: impl Iterator<Item = Micros>,
    bytes: Vec<u8>,
) -> Result<(DataFile, Bytes), FileError> {
    let bytes = Bytes::from(bytes);
    let (rows, first_us, last_us) = times_us
        .fold((0, Micros::MAX, Micros::ZERO), |(rows, first, last), at| {
            (rows + 1, first.min(at), last.max(at))
        });
    let file = DataFile {
        date: partition_date(partition_us.wall()),
        hash: Hash::of(&bytes),
        bytes: bytes.len() as u64,
        rows,
        first_us,
        last_us,
        symbols: Scanner::open(bytes.clone())?.symbol_range(),
        csv_of: None,
    };
    Ok((file, bytes))
}

fn store(
    folder: &Folder,
    table: &str,
    files: impl Iterator<Item = Result<(DataFile, Bytes), FileError>>,
) -> Result<Vec<DataFile>, WriterError> {
    let files = files.map(|it| it.map(|(file, bytes)| (table.to_owned(), file, bytes)));
    let files: Vec<_> = files.collect::<Result<_, _>>()?;
    folder.put_all(&files)?; // The files share their disk syncs.
    Ok(files.into_iter().map(|(_, file, _)| file).collect())
}
