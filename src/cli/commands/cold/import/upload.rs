//! Sends the batches of an import to the scope's holder, several at a time.
//!
//! Each batch names the one before it if that is still unanswered, so the holder stores them in order, and none after
//! one that it refused. After a transient failure, sending resumes with the first unanswered batch.

use super::to_failure;
use super::writer::ColdHolderClient;
use crate::{Context, Failure};
use cryptorun_archive::import::batch_file::BatchFile;
use cryptorun_archive::import::batching::temporary_file_error;
use cryptorun_archive::import::columns::RowKind;
use cryptorun_archive::import::spool::EncodedBatch;
use cryptorun_core::wire::ImportedRows;
use futures_util::stream::{FuturesOrdered, StreamExt};
use indicatif::ProgressBar;
use std::collections::BTreeMap;

/// One batch can be sent and decoded while the holder writes a second and other regions copy a third.
const IN_FLIGHT_MAX: usize = 3;

pub struct Upload {
    pub writer: ColdHolderClient,
    pub sources: BTreeMap<String, ImportedRows>,
    parameters: String,
    batches: BatchFile,
    /// The first batch without a response.
    next: usize,
    progress: ProgressBar,
}

impl Upload {
    pub fn new(
        writer: ColdHolderClient,
        parameters: String,
        batches: BatchFile,
        progress: ProgressBar,
    ) -> Self {
        let (sources, next) = Default::default();
        Self { writer, sources, parameters, batches, next, progress }
    }

    pub async fn send_all(&mut self, context: &mut Context) -> Result<(), Failure> {
        self.progress.tick();
        while self.next < self.batches.batch_count() {
            self.send_with_retries(context).await?;
            self.send_concurrently(context).await?;
        }
        self.progress.finish_and_clear();
        Ok(())
    }

    /// Sends the next batch alone, and waits for a holder if necessary.
    async fn send_with_retries(&mut self, context: &mut Context) -> Result<(), Failure> {
        let (kind, EncodedBatch { bytes, rows }) = self.read_batch(self.next)?;
        let parameters = self.parameters_of(self.next);
        let counts = self.writer.post(route(kind), &parameters, bytes.into(), context).await?;
        self.record(counts, rows);
        Ok(())
    }

    /// Sends the remaining batches to the worker that took the last one, until one has a transient failure.
    async fn send_concurrently(&mut self, context: &Context) -> Result<(), Failure> {
        let (mut in_flight, writer) = (FuturesOrdered::new(), self.writer.clone());
        loop {
            while in_flight.len() < IN_FLIGHT_MAX
                && let index = self.next + in_flight.len()
                && index < self.batches.batch_count()
            {
                let (kind, EncodedBatch { bytes, rows }) = self.read_batch(index)?;
                let order =
                    if index > self.next { format!("&after={}", index - 1) } else { String::new() };
                let (mut writer, parameters) = (writer.clone(), self.parameters_of(index) + &order);
                in_flight.push_back(async move {
                    (writer.try_post(route(kind), &parameters, bytes.into(), context).await, rows)
                });
            }
            match in_flight.next().await {
                Some((Ok(counts), rows)) => self.record(counts, rows),
                Some((Err(failure), _)) if !writer.is_transient(&failure) => return Err(failure),
                _ => return Ok(()),
            }
        }
    }

    fn read_batch(&mut self, index: usize) -> Result<(RowKind, EncodedBatch), Failure> {
        self.batches.read(index).map_err(|error| to_failure(temporary_file_error(error)))
    }

    fn parameters_of(&self, index: usize) -> String {
        format!("{}&batch={index}&will_finish=true", self.parameters)
    }

    fn record(&mut self, counts: Vec<ImportedRows>, rows: usize) {
        for counts in counts {
            match self.sources.get_mut(&counts.source) {
                Some(all) => add_counts(all, &counts),
                None => drop(self.sources.insert(counts.source.clone(), counts)),
            }
        }
        self.next += 1;
        self.progress.inc(rows as u64);
    }
}

fn route(kind: RowKind) -> &'static str {
    match kind {
        RowKind::Trades => "import",
        RowKind::Candles => "import/candles",
    }
}

fn add_counts(all: &mut ImportedRows, more: &ImportedRows) {
    all.new += more.new;
    all.known += more.known;
    all.overlapping += more.overlapping;
    all.conflicting += more.conflicting;
    all.repeated += more.repeated;
    all.overlapping_from = all.overlapping_from.into_iter().chain(more.overlapping_from).min();
}
