//! The second pass over the files of an import, which turns their rows into batches.

use super::reading::{ValidatedInput, to_import_error};
use crate::Failure;
use cryptorun_archive::external::CandleGroup;
use cryptorun_archive::import::batch::Group;
use cryptorun_archive::import::candle_collect::CandleCollector;
use cryptorun_archive::import::candle_rows::CandleReader;
use cryptorun_archive::import::collect::Collector;
use cryptorun_archive::import::columns::RowKind;
use cryptorun_archive::import::rows::ImportReader;
use cryptorun_archive::import::spool::{EncodedBatch, Spool, SpooledGroup};
use cryptorun_archive::import::table::ImportTable;
use cryptorun_archive::import::{ImportError, ImportErrorKind, ImportOptions};
use std::io;
use std::sync::atomic::AtomicU64;
use tokio::sync::mpsc::Sender;

type BatchSender = Sender<(RowKind, EncodedBatch)>;

/// Reads validated files again and passes their rows to `to`. Fails early if the receiver is dropped.
pub fn send_batches(
    inputs: &[ValidatedInput],
    options: &ImportOptions,
    to: &BatchSender,
) -> Result<(), Failure> {
    let mut trades = Outlet::<Group> { spool: Spool::default(), kind: RowKind::Trades, to };
    let mut candles = Outlet::<CandleGroup> { spool: Spool::default(), kind: RowKind::Candles, to };
    for input @ ValidatedInput { file, .. } in inputs {
        let read = file.read(&AtomicU64::new(0), |body| {
            let table = ImportTable::open(body, &file.name, options)?;
            match table.kind() {
                RowKind::Trades => add_trades(ImportReader::new(table)?, input, &mut trades),
                RowKind::Candles => {
                    add_candles(CandleReader::new(table, file.saved_us)?, options, &mut candles)
                }
            }
        });
        read.map_err(|error| Failure::Usage {
            message: format!("{}: {error}", file.name),
            hint: error.hint,
        })?;
    }
    let drained = trades.drain().and_then(|()| candles.drain());
    drained.map_err(|ImportError { reason, hint, .. }| Failure::Usage { message: reason, hint })
}

fn add_trades(
    rows: ImportReader<'_>,
    input: &ValidatedInput,
    to: &mut Outlet<'_, Group>,
) -> Result<(), ImportError> {
    let mut collector = Collector::new(input.order);
    for row in rows {
        match row {
            Ok(row) => to.add(collector.add(row.trade).map_err(to_import_error)?)?,
            Err(error) if error.line.is_none() => return Err(error),
            Err(_) => {} // The first pass has reported this row.
        }
    }
    to.add(collector.finish().map_err(to_import_error)?)
}

fn add_candles(
    rows: CandleReader<'_>,
    options: &ImportOptions,
    to: &mut Outlet<'_, CandleGroup>,
) -> Result<(), ImportError> {
    let mut collector = CandleCollector::new(options);
    for row in rows {
        match row {
            Ok(row) => to.add(collector.add(row)?)?,
            Err(error) if error.line.is_none() => return Err(error),
            Err(error) if error.kind == ImportErrorKind::UnsupportedInterval => {}
            Err(_) => collector.skip_row(),
        }
    }
    to.add(collector.flush()?)
}

/// A spool with the destination of its batches.
struct Outlet<'a, G> {
    spool: Spool<G>,
    kind: RowKind,
    to: &'a BatchSender,
}

impl<G: SpooledGroup> Outlet<'_, G> {
    fn add(&mut self, groups: Vec<G>) -> Result<(), ImportError> {
        let mut send = sender(self.kind, self.to);
        groups
            .into_iter()
            .try_for_each(|group| self.spool.add(group, &mut send))
            .map_err(spool_error)
    }

    fn drain(&mut self) -> Result<(), ImportError> {
        self.spool.drain(&mut sender(self.kind, self.to)).map_err(spool_error)
    }
}

fn sender(kind: RowKind, to: &BatchSender) -> impl FnMut(EncodedBatch) -> io::Result<()> {
    move |batch| to.blocking_send((kind, batch)).map_err(|_| io::ErrorKind::BrokenPipe.into())
}

fn spool_error(error: io::Error) -> ImportError {
    ImportError::for_whole_file(format!("cannot sort the rows in a temporary file: {error}"))
        .hint("set TMPDIR to a folder with 1 GiB of free space, and run the command again")
}
