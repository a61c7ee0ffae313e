//! The writer of a cold scope's holder, which turns the event log into table versions.
//!
//! Trades received since the last version are written to one file per day, and a new version references the files.
//! Trades are deduplicated by id, so a trade that is reread or that an earlier holder wrote is not written twice.

mod csv_copies;
mod datasets;
mod expiry;
mod external;
mod files;
mod forks;
mod import_jobs;
mod neighbours;
mod rebuild;
mod removal;
mod repairs;
mod steps;

pub use forks::preview_fork_merge;

use crate::ingest::ids::IdSet;
use crate::ingest::model::{self, IdRange};
use crate::ingest::range_set::RangeSet;
use crate::ingest::range_set::Unit;
use crate::scope::conflict::Conflict;
use crate::scope::refill::Refill;
use crate::scope::tier::{
    EventReader, ForkMerger, Input, Maintenance, PendingWrite, TierError, TierWriter,
};
use crate::storage::event_log::{Consumer, LoggedEvent, trades_of};
use crate::tiers::cold::closed::ClosedCandles;
use crate::tiers::cold::compaction::{CompactedFile, Compactor};
use crate::tiers::cold::copier::Copier;
use crate::tiers::cold::errors::WriterError;
use crate::tiers::cold::folder::Folder;
use crate::tiers::cold::import::{ImportJobResult, ImportResultSender};
use crate::tiers::cold::rollup::Rollup;
use crate::tiers::cold::samples::SampleCursors;
use crate::tiers::cold::scope::ColdScope;
use crate::tiers::cold::versions::MinutesBySource;
use crate::tiers::cold::versions::ranges;
use crate::tiers::cold::versions::{IdsBySource, SharedVersionStore, VersionEntry, VersionStore};
use crate::tiers::cold::{EXTERNAL, PARQUET_TABLES, TRADES, TRADES_CSV, to_table_trade};
use crate::tiers::coverage::{StoredIds, to_id_span};
use crate::tiers::prover::Prover;
use crate::tiers::sources::ScopeSources;
use async_trait::async_trait;
use cryptorun_archive::delta::note::{Ids, VersionNote};
use cryptorun_archive::delta::schema;
use cryptorun_archive::delta::version::{DataFile, TableSettings, Version, has_current_settings};
use cryptorun_archive::tables::trades::TableTrade;
use cryptorun_archive::tables::trades::synthetic_ids::is_synthetic_id;
use cryptorun_client::session::state::SessionState;
use cryptorun_core::machine::diagnose::CLOCK_WARN_MS;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::token::Token;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_platform::clock::Clock;
use cryptorun_platform::segments::LogOffset;
use files::{write_daily_files, write_partitions, write_trades};
use forks::ForkedVersion;
use futures_util::future::OptionFuture;
use removal::Removal;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use steps::RunningStep;
use tokio::sync::{Notify, mpsc};

/// Bytes read from the event log at once.
const READ_BYTES: usize = 256 << 10;
/// Maximum number of trades buffered for one version.
const BUFFERED_TRADES_MAX: usize = 500_000;

pub struct TableWriter {
    consumer: Consumer,
    sources: ScopeSources,
    cold: Arc<ColdScope>,
    copier: Arc<Copier>,
    clock: Arc<dyn Clock>,
    /// Reader of the warm scope's closed candles, if this worker has that scope.
    closed_candles: Option<ClosedCandles>,
    rollup: Rollup,
    samples: Option<SampleCursors>,
    compactor: Compactor,
    /// Compacts external candles between import jobs, because a fetch adds files much faster than commits occur.
    external_compactor: Compactor,
    /// How long replaced files are retained for time-travel reads.
    retention_period: Duration,
    /// How long a past day must be unchanged before it gets CSV copies. `None` disables CSV copies.
    csv_after: Option<Duration>,
    /// State that exists only while this worker is the scope's writer.
    writing: Option<WriterState>,
    /// The result of the current import job, which is sent once its version is written.
    pending_import_reply: Option<(ImportResultSender, ImportJobResult)>,
    running_step: Option<RunningStep>,
    refills: Option<mpsc::Receiver<Refill>>,
    /// Conflicts between two versions of a trade that have been resolved, but whose winning version still has to be
    /// compared with the stored row.
    corrections: Vec<Conflict>,
    /// Provides this host's clock offset.
    session: Option<Arc<SessionState>>,
    prover: Option<Prover>,
}

#[derive(Default)]
struct WriterState {
    /// Ids of the trades that are in the table or about to be written, by source.
    ids: IdsBySource,
    buffered_trades: Vec<TableTrade>,
    /// For each source, the time ranges spanned by the buffered imported rows that have no trade ids.
    imported_time_ranges: IdsBySource,
    /// The ids of the rows that were added by imports, by source.
    imported_ids: IdsBySource,
    /// Live trades that have the same id as an imported row. Each is written after that row is removed.
    trades_replacing_imports: BTreeMap<(String, TradeId), TableTrade>,
    removal: Option<Removal>,
    /// Whether an import batch has arrived since the last version of live trades.
    is_importing: bool,
    /// The import batches recovered from a fork that are still to be written. This stays `Some` until a version of live
    /// trades has been written after them.
    merged_imports: Option<VecDeque<ForkedVersion>>,
    /// The id and time of the last trade in the latest import batch, by source.
    last_imported: BTreeMap<String, (TradeId, Micros)>,
    /// Minutes near imported trades whose candles came from the warm tier without those trades, and must be rebuilt.
    boundary_minutes: MinutesBySource,
}

impl WriterState {
    /// Adds a live trade. If an imported row has the same id, the live trade replaces it.
    fn add_live(&mut self, trade: &model::Trade) {
        let source = trade.source.to_string();
        if contains(&self.imported_ids, &source, trade.id) {
            self.trades_replacing_imports.insert((source, trade.id), to_table_trade(trade));
        } else {
            self.add(&source, to_table_trade(trade));
        }
    }

    /// Forgets the ids of removed rows, and adds the live trades that were waiting for those ids.
    fn release_ids(&mut self, released: &IdsBySource) {
        for (source, released) in released {
            for ids in
                [self.ids.get_mut(source), self.imported_ids.get_mut(source)].into_iter().flatten()
            {
                *ids = ids.without(released);
            }
        }
        let is_free = |(source, id): &(String, TradeId), _: &mut _| contains(released, source, *id);
        for ((source, _), trade) in
            self.trades_replacing_imports.extract_if(.., is_free).collect::<Vec<_>>()
        {
            self.add(&source, trade);
        }
    }

    /// Buffers a trade unless its id is known. Returns whether the trade was new.
    fn add(&mut self, source: &str, trade: TableTrade) -> bool {
        if !self.ids.contains_key(source) {
            self.ids.insert(source.to_owned(), IdSet::new());
        }
        let is_new = self.ids.get_mut(source).is_some_and(|ids| ids.insert(trade.id));
        if is_new {
            self.buffered_trades.push(trade);
        }
        is_new
    }

    /// Records, for each source, the time range spanned by the `trades` that have no ids.
    fn record_time_ranges(&mut self, trades: &[TableTrade]) {
        let mut times = BTreeMap::<String, IdRange>::new();
        for trade in trades.iter().filter(|trade| is_synthetic_id(trade.id)) {
            let id = trade.id;
            let range = times.entry(trade.source()).or_insert(IdRange { first: id, last: id });
            (range.first, range.last) = (range.first.min(id), range.last.max(id));
        }
        for (source, range) in times {
            self.ids.entry(source.clone()).or_default().insert_range(range);
            self.imported_time_ranges.entry(source).or_default().insert_range(range);
        }
    }
}

impl TableWriter {
    pub fn new(
        consumer: Consumer,
        sources: ScopeSources,
        copier: Arc<Copier>,
        clock: Arc<dyn Clock>,
        closed_candles: Option<ClosedCandles>,
        retention_period: Duration,
    ) -> Self {
        let cold = Arc::clone(&copier.cold);
        Self {
            compactor: Compactor::new(
                Arc::clone(&cold),
                PARQUET_TABLES.into_iter().filter(|it| *it != EXTERNAL).collect(),
            ),
            external_compactor: Compactor::new(Arc::clone(&cold), vec![EXTERNAL])
                .notifying(Arc::clone(&cold.imports.work_available)),
            consumer,
            sources,
            cold,
            copier,
            clock,
            closed_candles,
            rollup: Rollup::default(),
            samples: None,
            retention_period,
            csv_after: None,
            writing: None,
            pending_import_reply: None,
            running_step: None,
            refills: None,
            corrections: Vec::new(),
            session: None,
            prover: None,
        }
    }

    /// Lets the writer receive missing and corrected trades through `refills`. Also makes it flag the versions that it
    /// writes while the host's clock is drifting.
    #[must_use]
    pub fn with_repairs(self, refills: mpsc::Receiver<Refill>, session: Arc<SessionState>) -> Self {
        Self { refills: Some(refills), session: Some(session), ..self }
    }

    /// Makes each log record state the time up to which the table is known to have every trade of each source.
    #[must_use]
    pub fn with_proofs(self, prover: Prover) -> Self {
        Self { prover: Some(prover), ..self }
    }

    fn versions(&self) -> &SharedVersionStore {
        &self.cold.versions
    }

    /// Runs blocking work on the tables' folder, off the async runtime.
    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Folder) -> T + Send + 'static,
    ) -> Result<T, WriterError> {
        let folder = Arc::clone(&self.cold.folder);
        self.versions().run_blocking(move || work(&folder)).await.ok_or(WriterError::Stopped)
    }

    fn process_events(&mut self, mut events: Vec<LoggedEvent>) {
        self.prover.iter_mut().for_each(|prover| prover.observe(&mut events, &self.sources));
        self.sources.retain_events(&mut events);
        match &mut self.writing {
            Some(writing) => trades_of(&events).for_each(|trade| writing.add_live(trade)),
            None => self.consumer.track_unconfirmed(trades_of(&events)),
        }
    }

    fn is_buffer_full(&self) -> bool {
        self.writing
            .as_ref()
            .is_some_and(|writing| writing.buffered_trades.len() >= BUFFERED_TRADES_MAX)
    }

    /// Returns the next version of `table`, which removes the files `replaced` and adds the already written `files`.
    async fn build_replacement(
        &self,
        table: &'static str,
        token: Token,
        note: VersionNote,
        replaced: Vec<DataFile>,
        files: Vec<DataFile>,
    ) -> Result<VersionEntry, WriterError> {
        self.build_version(table, token, IdsBySource::new(), note, replaced, |_| Ok(files)).await
    }

    /// Writes data files with `write`, and returns the next version of `table`, which adds them and removes `replaced`.
    async fn build_version(
        &self,
        table: &'static str,
        token: Token,
        ids: IdsBySource,
        note: VersionNote,
        replaced: Vec<DataFile>,
        write: impl FnOnce(&Folder) -> Result<Vec<DataFile>, WriterError> + Send + 'static,
    ) -> Result<VersionEntry, WriterError> {
        self.cold.ensure_allowed()?;
        let offset = self.session.as_ref().map(|session| session.clock_offset());
        let clock_offset_ms =
            offset.filter(|it| it.lower_bound_ms() > CLOCK_WARN_MS).map(|it| it.ms);
        let replaces = !replaced.is_empty();
        let declared = self.versions().run_query(move |store| {
            if replaces {
                store.verify_files(table)?; // Verify the file list first, or a damaged row of that list would spread to every region's log.
            }
            let now = WallTime(u64::MAX);
            Ok((
                store.last(table)?,
                store.settings(table, now)?,
                store.settings_entry(table, now)?,
                (table == TRADES).then(|| store.ownership()).transpose()?,
            ))
        });
        let (last, settings, stated, ownership) = declared.await?;
        let mut disowned = Ids::new();
        if let Some(ownership) = ownership {
            // Record which ids stop belonging to an earlier import: the ids that this version removes, and the
            // time-based ids (given to rows without a trade id) that it adds again.
            let mut changed = ids.clone();
            for (source, released) in note.released() {
                let released = ranges(released);
                changed.entry(source.clone()).or_default().insert_all(&released.collect());
            }
            disowned = to_id_spans(ownership.owned_among(&changed));
        }
        let now = self.clock.wall();
        let (number, at, previous_hash) = match &last {
            Some(last) => {
                let after = WallTime(last.version.at.0 + 1);
                (last.version.number + 1, now.max(after), last.head())
            }
            None => (0, now, Hash::ZERO),
        };
        let retention =
            if table == TRADES_CSV { csv_copies::CSV_RETENTION } else { self.retention_period };
        let retention_s = retention.as_secs().max(1);
        let created = settings.map_or(at, |settings| settings.created);
        let stated = stated.map(|entry| entry.bytes).unwrap_or_default();
        let schema = schema::from_entry(&stated).unwrap_or_default();
        let evolved = schema::evolve(table, &schema);
        let is_outdated = evolved.is_some() || !has_current_settings(&stated);
        let settings = Some(TableSettings { created, retention_s })
            .filter(|declared| settings != Some(*declared) || is_outdated);
        let schema = evolved.unwrap_or(schema);
        let write = move |folder: &Folder| {
            let (files, ids) = (write(folder)?, to_id_spans(ids));
            let version = Version {
                number,
                at,
                token,
                previous_hash,
                settings,
                files,
                replaced,
                ids,
                note,
                disowned,
                clock_offset_ms,
            };
            Ok(VersionEntry::with_schema(table, version, &schema))
        };
        self.run_blocking(write).await?
    }

    /// Builds a version that adds `trades`. The caller passes in `ids` the time ranges spanned by imported rows that
    /// have no trade ids.
    async fn build_trades_version(
        &self,
        trades: Vec<TableTrade>,
        mut ids: IdsBySource,
        token: Token,
    ) -> Result<VersionEntry, WriterError> {
        for trade in trades.iter().filter(|trade| !is_synthetic_id(trade.id)) {
            ids.entry(trade.source()).or_default().insert(trade.id);
        }
        let write = move |folder: &Folder| write_trades(folder, trades);
        self.build_version(TRADES, token, ids, VersionNote::Plain, Vec::new(), write).await
    }

    async fn build_external_compaction_version(
        &mut self,
        token: Token,
    ) -> Result<Option<VersionEntry>, WriterError> {
        let finished = self.external_compactor.take_finished(self.clock.wall()).await?;
        self.build_compaction_version(finished, token).await
    }

    /// Returns a version for a finished compaction, if it has files and its input files are still live.
    async fn build_compaction_version(
        &self,
        (table, merged): (&'static str, Vec<CompactedFile>),
        token: Token,
    ) -> Result<Option<VersionEntry>, WriterError> {
        let files: Vec<DataFile> = merged.iter().map(|it| it.file.clone()).collect();
        let replaced: Vec<DataFile> = merged.into_iter().flat_map(|it| it.replaced).collect();
        if files.is_empty() {
            return Ok(None);
        }
        let live = BTreeSet::from_iter(self.cold.live_files(table).await?);
        let built = files.clone();
        let are_here =
            move |folder: &Folder| Ok(folder.find_missing_files(table, built)?.is_empty());
        let are_live = replaced.iter().all(|file| live.contains(file));
        if !are_live || !self.cold.run_on_folder(are_here).await? {
            return Ok(None);
        }
        self.build_replacement(table, token, VersionNote::Plain, replaced, files).await.map(Some)
    }
}

/// Encodes versions as the rows of one record.
fn encode_pending_write(entries: &[VersionEntry]) -> PendingWrite {
    let rows = entries.iter().flat_map(VersionEntry::encode).collect();
    PendingWrite { rows, row_count: entries.len() as u32, ..PendingWrite::default() }
}

fn contains<T: Unit>(sets: &BTreeMap<String, RangeSet<T>>, source: &str, id: T) -> bool {
    sets.get(source).is_some_and(|set| set.contains(id))
}

fn to_id_spans<T: Unit>(ids: BTreeMap<String, RangeSet<T>>) -> Ids {
    ids.into_iter()
        .filter(|(_, ids)| !ids.is_empty())
        .map(|(source, ids)| (source, ids.ranges().map(to_id_span).collect()))
        .collect()
}

#[async_trait]
impl TierWriter for TableWriter {
    type ForkData = Vec<ForkedVersion>;

    async fn begin(&mut self) -> Result<(), TierError> {
        let read = |store: &mut VersionStore| {
            Ok((store.trade_ids()?, store.ownership()?.ids_owned_by(None)))
        };
        let (ids, imported_ids) =
            self.versions().run_query(read).await.map_err(WriterError::from)?;
        self.writing = Some(WriterState { ids, imported_ids, ..WriterState::default() });
        self.prover.iter_mut().for_each(Prover::begin);
        self.begin_datasets().await?;
        self.consumer.rewind();
        Ok(())
    }

    fn end(&mut self) {
        (self.writing, self.pending_import_reply, self.running_step) = (None, None, None);
        self.compactor.stop();
        self.external_compactor.stop();
        self.cold.pending_losses.clear();
        self.cold.imports.clear();
        self.cold.funding.close();
        self.cold.tasks.end_writer_tasks();
        self.consumer.rewind();
    }

    fn prepare_release(&mut self) {
        self.samples.iter_mut().for_each(|it| it.schedule.make_due());
    }

    async fn drain(&mut self, before: WallTime, token: Token) -> Result<PendingWrite, TierError> {
        if let Some(entry) = self.build_merged_import_version(token).await? {
            return Ok(encode_pending_write(&[entry]));
        }
        let processed = self.prover.as_ref().map(|prover| prover.watermark(&self.sources));
        let (watermark, acknowledge_up_to) =
            (before.max(processed.unwrap_or_default()), self.consumer.position());
        let mut ready = PendingWrite { watermark, acknowledge_up_to, ..PendingWrite::default() };
        self.advance_expiry();
        let Some(writing) = &mut self.writing else { return Ok(ready) };
        if !writing.trades_replacing_imports.is_empty() {
            ready.acknowledge_up_to = LogOffset::default(); // Do not acknowledge any events until the live trades that replace imported rows are written.
        }
        let held = |source: &model::Source| {
            writing.ids.get(&source.to_string()).cloned().unwrap_or_default()
        };
        ready.proofs = self.prover.as_mut().map(|prover| prover.prove(&self.sources, held));
        let mut built = Vec::new();
        let new = std::mem::take(&mut writing.buffered_trades);
        let covers = std::mem::take(&mut writing.imported_time_ranges);
        if !new.is_empty() {
            built.push(self.build_trades_version(new, covers, token).await?);
        }
        built.extend(self.build_candle_versions(token).await?);
        built.extend(self.build_sample_versions(token).await?);
        built.extend(self.build_funding_versions(token).await?);
        let PendingWrite { rows, row_count, .. } = encode_pending_write(&built);
        Ok(PendingWrite { rows, row_count, ..ready })
    }

    fn reader(&mut self) -> Option<&mut dyn EventReader> {
        Some(self)
    }

    fn forks(&mut self) -> Option<&mut dyn ForkMerger<Self::ForkData>> {
        Some(self)
    }

    fn maintenance(&mut self) -> Option<&mut dyn Maintenance> {
        Some(self)
    }
}

#[async_trait]
impl EventReader for TableWriter {
    async fn next(&mut self) -> Result<Input, TierError> {
        if self.is_buffer_full() {
            return std::future::pending().await; // Reading resumes after the next version empties the buffer.
        }
        let refill = OptionFuture::from(self.refills.as_mut().map(mpsc::Receiver::recv));
        tokio::select! {
            events = self.consumer.next(READ_BYTES) => Ok(Input::Events(events.map_err(WriterError::from)?)),
            Some(Some(refill)) = refill => Ok(Input::Refill(refill)),
        }
    }

    async fn process(&mut self, input: Input) -> Result<(), TierError> {
        match (input, &mut self.writing) {
            (Input::Events(events), _) => self.process_events(events),
            (Input::Refill(Refill::Missing(trades)), Some(writing)) => {
                trades.iter().for_each(|trade| writing.add_live(trade));
            }
            (Input::Refill(Refill::Corrected { conflict, .. }), Some(_)) => {
                self.corrections.push(*conflict)
            }
            (Input::Refill(_), None) => {}
        }
        Ok(())
    }

    async fn drain_input(&mut self) -> Result<(), TierError> {
        while !self.is_buffer_full() {
            let events = self.consumer.poll(READ_BYTES).map_err(WriterError::from)?;
            if events.is_empty() {
                break;
            }
            self.process_events(events);
        }
        Ok(())
    }

    fn has_backlog(&self) -> bool {
        self.is_buffer_full() || self.writing.as_ref().is_some_and(|it| it.merged_imports.is_some())
    }

    /// Returns `None`, because every region's event log has the unwritten trades.
    fn pending_rows(&mut self, _: WallTime) -> Option<PendingWrite> {
        None
    }

    fn acknowledge_written(&mut self, upto: LogOffset) {
        self.reply_to_import();
        self.consumer.acknowledge(upto);
    }

    async fn acknowledge_replicated(&mut self) -> Result<(), TierError> {
        let mut stored = self.versions().stored_ids().await.map_err(WriterError::from)?;
        if let Some(prover) = &self.prover {
            stored = prover.with_expired_ids(stored, &self.sources);
        }
        self.consumer.confirm(&stored);
        Ok(())
    }
}

#[async_trait]
impl Maintenance for TableWriter {
    async fn next_maintenance_write(&mut self, token: Token) -> Result<PendingWrite, TierError> {
        if let Some(writing) = &mut self.writing {
            // Wake the writer for leftover import work. Candle rebuilds wait while import batches keep arriving.
            if !std::mem::take(&mut writing.is_importing)
                || !writing.trades_replacing_imports.is_empty()
            {
                self.cold.imports.work_available.notify_one();
            }
        }
        let mut built = self.build_lost_files_version(token).await?;
        if built.is_none() {
            built = self.build_correction_version(token).await?;
        }
        if built.is_none() {
            built = self.build_expiry_version(token).await?;
        }
        if built.is_none() {
            let finished =
                self.compactor.take_finished(self.clock.wall()).await.map_err(WriterError::from)?;
            built = self.build_compaction_version(finished, token).await?;
        }
        if built.is_none() {
            built = self.build_csv_version(token).await?;
        }
        Ok(encode_pending_write(built.as_slice()))
    }

    fn import_waiting(&self) -> Arc<Notify> {
        Arc::clone(&self.cold.imports.work_available)
    }

    async fn import(&mut self, token: Token) -> Result<PendingWrite, TierError> {
        Ok(self.import_next(token).await?)
    }
}
