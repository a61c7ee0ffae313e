//! Turns the groups of rows of all files of an import into the batches to send.

use crate::import::ImportError;
use crate::import::batch::Group;
use crate::import::batch_file::BatchFile;
use crate::import::candle_batch::CandleGroup;
use crate::import::collect::{CollectError, IdRuns};
use crate::import::columns::RowKind;
use crate::import::spool::Spool;
use std::io;

/// The rows that have been read, and are not sent before every file is known to be readable.
#[derive(Default)]
pub struct StagedRows {
    trades: Spool<Group>,
    candles: Spool<CandleGroup>,
    batches: BatchFile,
    id_runs: IdRuns,
    pub group_count: usize,
}

impl StagedRows {
    pub fn add_trades(&mut self, groups: Vec<Group>) -> Result<(), ImportError> {
        for group in groups {
            self.group_count += 1;
            if group.synthetic_id_ranges.is_empty() {
                self.id_runs.add(&group);
            }
            let mut store = |batch| self.batches.push(RowKind::Trades, &batch);
            self.trades.add(group, &mut store).map_err(temporary_file_error)?;
        }
        Ok(())
    }

    pub fn add_candles(&mut self, groups: Vec<CandleGroup>) -> Result<(), ImportError> {
        for group in groups {
            self.group_count += 1;
            let mut store = |batch| self.batches.push(RowKind::Candles, &batch);
            self.candles.add(group, &mut store).map_err(temporary_file_error)?;
        }
        Ok(())
    }

    /// Fails if the files use one id for trades at different times.
    pub fn check_ids(&mut self) -> Result<(), CollectError> {
        self.id_runs.check()
    }

    pub fn into_batches(self) -> Result<BatchFile, ImportError> {
        let Self { mut trades, mut candles, mut batches, .. } = self;
        trades
            .drain(&mut |batch| batches.push(RowKind::Trades, &batch))
            .and_then(|()| candles.drain(&mut |batch| batches.push(RowKind::Candles, &batch)))
            .map_err(temporary_file_error)?;
        Ok(batches)
    }
}

pub fn temporary_file_error(error: io::Error) -> ImportError {
    ImportError::for_whole_file(format!("cannot keep the rows in a temporary file: {error}")).hint(
        "set TMPDIR to a folder with as much free space as the unpacked files need, and run the command again",
    )
}
