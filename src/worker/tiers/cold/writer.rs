//! From the event log to versions of tables: what a cold scope's holder writes.
//!
//! Trades that came since the last version go into one file for each day, and a version that names them. Ids
//! decide what is new, so a trade that is read again, or that an earlier holder wrote, is not written twice.
//!
//! Next: `writer/datasets.rs` for the other tables, `writer/imported.rs`, `removal.rs` and `rebuild.rs` for imports,
//! `writer/repairs.rs` for lost files and corrections.

mod csv_copies;
mod datasets;
mod expiry;
mod forks;
mod imported;
mod neighbours;
mod rebuild;
mod removal;
mod repairs;

pub use forks::compare;

use crate::ingest::feed::FeedEvent;
use crate::ingest::ids::IdSet;
use crate::ingest::model::{self, IdRange, Side, Source};
use crate::scope::conflict::Conflict;
use crate::scope::refill::Refill;
use crate::scope::tier::{EventReader, ForkMerger, Input, PendingWrite, Tier, TierError, Upkeep};
use crate::storage::event_log::{Consumer, EventLogError, LoggedEvent, trades_of};
use crate::storage::fenced_log::store::StoreError;
use crate::tiers::cold::closed::ClosedCandles;
use crate::tiers::cold::copier::{Copier, CopyError};
use crate::tiers::cold::folder::Folder;
use crate::tiers::cold::import::{Answer, Reply};
use crate::tiers::cold::merger::Merger;
use crate::tiers::cold::quotes::NewQuotes;
use crate::tiers::cold::rollup::Rollup;
use crate::tiers::cold::versions::{Entry, IdsBySource, Versions};
use crate::tiers::cold::{TABLES, TRADES, TRADES_CSV, day, in_tables};
use crate::tiers::coverage::StoredIds;
use crate::tiers::quality::Prover;
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_archive::file::FileError;
use cryptorun_archive::import::batch::is_timed;
use cryptorun_archive::intervals::Interval;
use cryptorun_archive::scan::Scanner;
use cryptorun_archive::schema;
use cryptorun_archive::trades::{self, Taker, Trade};
use cryptorun_archive::version::{
    DataFile, Ids, TableSettings, Version, VersionNotes, has_current_settings,
};
use cryptorun_client::session::state::SessionState;
use cryptorun_core::machine::diagnose::CLOCK_WARN_MS;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::IdSpan;
use cryptorun_platform::clock::Clock;
use cryptorun_platform::segments::LogOffset;
use forks::ForkedVersion;
use futures_util::future::OptionFuture;
use removal::Removal;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc};

/// Read from the event log at once.
const READ_BYTES: usize = 256 << 10;
/// Trades in one version, and in memory on the way there.
const TRADES_MAX: usize = 500_000;

#[derive(Debug, thiserror::Error)]
pub enum WriterError {
    #[error(transparent)]
    Queue(#[from] EventLogError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("a table's file: {0}")]
    File(#[from] FileError),
    #[error("a table's folder: {0}")]
    Folder(#[from] io::Error),
    #[error(transparent)]
    Missing(#[from] CopyError),
    #[error(
        "table {table} shows {shown} versions and this worker's state knows {known}: restore its newer state, or \
         discard those versions with: cryptorun cold rollback"
    )]
    Ahead { table: &'static str, shown: u64, known: u64 },
    #[error("the worker is stopping")]
    Stopped,
}

impl From<WriterError> for TierError {
    fn from(error: WriterError) -> Self {
        Self::Data(Box::new(error))
    }
}

pub struct TableWriter {
    consumer: Consumer,
    sources: BTreeSet<Source>,
    copier: Arc<Copier>,
    clock: Arc<dyn Clock>,
    /// Where this region keeps them.
    closed: Option<ClosedCandles>,
    longer: Rollup,
    /// Where they are asked for.
    quotes: Option<NewQuotes>,
    merger: Merger,
    /// How long readers may go back.
    keep: Duration,
    /// How long a past day must be unchanged to get CSV copies, if they are kept.
    csv_after: Option<Duration>,
    /// While it writes.
    writing: Option<Writing>,
    /// Of the import that is being written.
    asked: Option<(Answer, Reply)>,
    watermarks: BTreeMap<Source, u64>,
    refills: Option<mpsc::Receiver<Refill>>,
    /// Payloads that count, whose rows are still to be compared.
    corrections: Vec<Conflict>,
    /// Tells about the cluster's version and this host's clock.
    session: Option<Arc<SessionState>>,
    prover: Option<Prover>,
}

#[derive(Default)]
struct Writing {
    /// Of trades that are in the table, or about to be.
    ids: BTreeMap<String, IdSet>,
    new: Vec<Trade>,
    /// Times of which it has all imported rows then, by source.
    covers: BTreeMap<String, IdSet>,
    /// The ids that imports own.
    imported: IdsBySource,
    /// Live trades that wait until the imported rows with their ids are removed.
    displacing: BTreeMap<(String, u64), Trade>,
    removal: Option<Removal>,
    /// Whether a batch has come since the last version of live trades.
    is_importing: bool,
    /// Batches of imports that a merge of forks has taken; `Some` until a version of live trades has followed them.
    merged_imports: Option<VecDeque<ForkedVersion>>,
    /// By source, the id and time of the last trade of the latest batch.
    last_imported: BTreeMap<String, (u64, u64)>,
    /// Minutes beside imported trades whose candle the warm tier has just supplied without them.
    seams: IdsBySource,
}

impl Writing {
    /// A live trade always wins over an imported row.
    fn add_live(&mut self, trade: &model::Trade) {
        let source = trade.source.to_string();
        if self.imported.get(&source).is_some_and(|ids| ids.contains(trade.id)) {
            self.displacing.insert((source, trade.id), row(trade));
        } else {
            self.add(&source, row(trade));
        }
    }

    /// Forgets ids whose rows have left the table.
    fn release(&mut self, released: &IdsBySource) {
        for (source, released) in released {
            for ids in
                [&mut self.ids, &mut self.imported].into_iter().filter_map(|it| it.get_mut(source))
            {
                *ids = ids.without(released);
            }
        }
        let is_free = |(source, id): &(String, u64), _: &mut Trade| {
            released.get(source).is_some_and(|it| it.contains(*id))
        };
        for ((source, _), trade) in self.displacing.extract_if(.., is_free).collect::<Vec<_>>() {
            self.add(&source, trade);
        }
    }

    /// Whether it was new.
    fn add(&mut self, source: &str, trade: Trade) -> bool {
        if !self.ids.contains_key(source) {
            self.ids.insert(source.to_owned(), IdSet::new());
        }
        let is_new = self.ids.get_mut(source).is_some_and(|ids| ids.insert(trade.id));
        if is_new {
            self.new.push(trade);
        }
        is_new
    }

    /// Rows that a version had and that have no numbers are known by the times from the first to the last.
    fn cover(&mut self, trades: &[Trade]) {
        let mut times = BTreeMap::<String, IdRange>::new();
        for trade in trades.iter().filter(|trade| is_timed(trade.id)) {
            let id = trade.id;
            let range = times.entry(trade.source()).or_insert(IdRange { first: id, last: id });
            (range.first, range.last) = (range.first.min(id), range.last.max(id));
        }
        for (source, range) in times {
            self.ids.entry(source.clone()).or_default().insert_range(range);
            self.covers.entry(source).or_default().insert_range(range);
        }
    }
}

impl TableWriter {
    pub fn new(
        consumer: Consumer,
        sources: BTreeSet<Source>,
        copier: Arc<Copier>,
        clock: Arc<dyn Clock>,
        closed: Option<ClosedCandles>,
        keep: Duration,
    ) -> Self {
        let (merger, writing, asked) = (Merger::new(Arc::clone(&copier)), None, None);
        Self {
            consumer,
            sources,
            copier,
            clock,
            closed,
            longer: Rollup::default(),
            quotes: None,
            merger,
            keep,
            csv_after: None,
            writing,
            asked,
            watermarks: BTreeMap::new(),
            refills: None,
            corrections: Vec::new(),
            session: None,
            prover: None,
        }
    }

    /// Takes refills and corrections as well, and flags versions that are written under clock drift.
    #[must_use]
    pub fn with_repairs(self, refills: mpsc::Receiver<Refill>, session: Arc<SessionState>) -> Self {
        Self { refills: Some(refills), session: Some(session), ..self }
    }

    /// Writes into each record how far the table's trades are proven.
    #[must_use]
    pub fn with_proofs(self, prover: Prover) -> Self {
        Self { prover: Some(prover), ..self }
    }

    /// Refuses to write where readers see versions that this worker's state does not know.
    async fn ensure_not_behind_tables(&self) -> Result<(), WriterError> {
        for table in TABLES {
            let last = self.versions().ask(move |store| store.last(table)).await?;
            let known = last.map_or(0, |last| last.version.number + 1);
            let shown = self.copier.in_folder(move |folder| folder.shown(table, known)).await?;
            if shown > known {
                return Err(WriterError::Ahead { table, shown, known });
            }
        }
        Ok(())
    }

    fn versions(&self) -> &Versions {
        &self.copier.versions
    }

    fn read_in(&mut self, mut events: Vec<LoggedEvent>) {
        self.prover.iter_mut().for_each(|prover| prover.observe(&mut events));
        if self.writing.is_none() {
            self.consumer.await_trades(trades_of(&events, &self.sources));
        }
        for LoggedEvent { event, .. } in events {
            match event {
                FeedEvent::Trade(trade, _) if self.sources.contains(&trade.source) => {
                    if let Some(writing) = &mut self.writing {
                        writing.add_live(&trade);
                    }
                }
                FeedEvent::Watermark { source, at_us } if self.sources.contains(&source) => {
                    let watermark = self.watermarks.entry(source).or_default();
                    *watermark = at_us.max(*watermark);
                }
                _ => {}
            }
        }
    }

    fn is_full(&self) -> bool {
        self.writing.as_ref().is_some_and(|writing| writing.new.len() >= TRADES_MAX)
    }

    /// Everything at or below it has been taken in, of every source.
    fn watermark(&self) -> WallTime {
        let of = |source| self.watermarks.get(source).copied();
        let marks: Option<Vec<u64>> = self.sources.iter().map(of).collect();
        WallTime(marks.and_then(|marks| marks.into_iter().min()).unwrap_or(0) / 1000)
    }

    /// Writes files, and the version of `table` that names them and those that they replace.
    async fn make(
        &self,
        table: &'static str,
        token: Token,
        ids: BTreeMap<String, IdSet>,
        replaced: Vec<DataFile>,
        write: impl FnOnce(&Folder) -> Result<Vec<DataFile>, WriterError> + Send + 'static,
    ) -> Result<Entry, WriterError> {
        self.make_noted(table, token, (ids, VersionNotes::default()), replaced, write).await
    }

    async fn make_noted(
        &self,
        table: &'static str,
        token: Token,
        (ids, mut notes): (BTreeMap<String, IdSet>, VersionNotes),
        replaced: Vec<DataFile>,
        write: impl FnOnce(&Folder) -> Result<Vec<DataFile>, WriterError> + Send + 'static,
    ) -> Result<Entry, WriterError> {
        self.copier.ensure_allowed()?;
        let offset = self.session.as_ref().map(|session| session.clock_offset());
        notes.clock_offset_ms = offset.filter(|it| it.certain_ms() > CLOCK_WARN_MS).map(|it| it.ms);
        let replaces = !replaced.is_empty();
        let told = self.versions().ask(move |store| {
            if replaces {
                store.verify_files(table)?; // Else a damaged row would reach every region's log.
            }
            let now = WallTime(u64::MAX);
            Ok((
                store.last(table)?,
                store.settings(table, now)?,
                store.settings_entry(table, now)?,
                (table == TRADES).then(|| store.ownership()).transpose()?,
            ))
        });
        let (last, settings, stated, ownership) = told.await?;
        if let Some(ownership) = ownership {
            // Ids that are released, or lie within an earlier import's range of times, leave that import.
            let mut changed = ids.clone();
            for (source, released) in &notes.released {
                let released = released.iter().map(|it| IdRange { first: it.first, last: it.last });
                changed.entry(source.clone()).or_default().insert_all(&released.collect());
            }
            notes.disowned = spans(ownership.within(&changed));
        }
        let now = self.clock.wall();
        let (number, at, previous) = match &last {
            Some(last) => {
                let after = WallTime(last.version.at.0 + 1);
                (last.version.number + 1, now.max(after), last.head())
            }
            None => (0, now, Hash::ZERO),
        };
        let keep_s =
            if table == TRADES_CSV { csv_copies::KEEP } else { self.keep }.as_secs().max(1);
        let created = settings.map_or(at, |settings| settings.created);
        let stated = stated.map(|entry| entry.bytes).unwrap_or_default();
        let schema = schema::from_entry(&stated).unwrap_or_default();
        let grown = schema::evolve(table, &schema);
        let is_outdated = grown.is_some() || !has_current_settings(&stated);
        let settings = Some(TableSettings { created, keep_s })
            .filter(|told| settings != Some(*told) || is_outdated);
        let schema = grown.unwrap_or(schema);
        let folder = Arc::clone(&self.copier.folder);
        let write = move || {
            let (files, ids) = (write(&folder)?, spans(ids));
            let version =
                Version { number, at, token, previous, settings, files, replaced, ids, notes };
            Ok(Entry::with_schema(table, version, &schema))
        };
        self.versions().run(write).await.unwrap_or(Err(WriterError::Stopped))
    }

    /// `ids` begins with the times that rows without numbers cover.
    async fn trades(
        &self,
        trades: Vec<Trade>,
        mut ids: BTreeMap<String, IdSet>,
        token: Token,
    ) -> Result<Entry, WriterError> {
        for trade in trades.iter().filter(|trade| !is_timed(trade.id)) {
            ids.entry(trade.source()).or_default().insert(trade.id);
        }
        self.make(TRADES, token, ids, Vec::new(), move |folder| write_trades(folder, trades)).await
    }

    /// The version that names merged files, where some are ready.
    async fn merged(&mut self, token: Token) -> Result<Option<Entry>, WriterError> {
        let (table, merged) = self.merger.next(self.clock.wall()).await?;
        let files: Vec<DataFile> = merged.iter().map(|it| it.file.clone()).collect();
        let replaced: Vec<DataFile> = merged.into_iter().flat_map(|it| it.replaced).collect();
        if files.is_empty() {
            return Ok(None);
        }
        let live = self.versions().ask(move |store| store.live_files(table)).await?;
        let live: BTreeSet<&DataFile> = live.iter().map(|kept| &kept.file).collect();
        let made = files.clone();
        let are_here = move |folder: &Folder| Ok(folder.missing(table, made)?.is_empty());
        if !replaced.iter().all(|file| live.contains(file))
            || !self.copier.in_folder(are_here).await?
        {
            return Ok(None);
        }
        self.make(table, token, BTreeMap::new(), replaced, move |_| Ok(files)).await.map(Some)
    }
}

fn write_trades(folder: &Folder, mut trades: Vec<Trade>) -> Result<Vec<DataFile>, WriterError> {
    // As the column has them, with a sign.
    trades.sort_unstable_by(|a, b| {
        (&a.venue, &a.symbol, a.id.cast_signed()).cmp(&(&b.venue, &b.symbol, b.id.cast_signed()))
    });
    days(folder, TRADES, trades, |trade| trade.at_us, trades::write)
}

/// One file for each day, its rows in the order given.
fn days<R>(
    folder: &Folder,
    table: &str,
    mut rows: Vec<R>,
    at_us: impl Fn(&R) -> u64,
    write: impl Fn(&[R]) -> Result<Vec<u8>, FileError>,
) -> Result<Vec<DataFile>, WriterError> {
    let day_of = |row: &R| Interval::Day.floor(at_us(row));
    if !rows.is_sorted_by_key(day_of) {
        rows.sort_by_key(day_of);
    }
    let mut files = Vec::new();
    for rows in rows.chunk_by(|a, b| day_of(a) == day_of(b)) {
        let (bytes, date) = (Bytes::from(write(rows)?), day(WallTime(at_us(&rows[0]) / 1000)));
        let file = DataFile {
            date,
            hash: Hash::of(&bytes),
            bytes: bytes.len() as u64,
            rows: rows.len() as u64,
            first_us: rows.iter().map(&at_us).min().unwrap_or(0),
            last_us: rows.iter().map(&at_us).max().unwrap_or(0),
            symbols: Scanner::open(bytes.clone())?.symbol_range(),
            csv_of: None,
        };
        folder.put(table, &file, &bytes)?;
        files.push(file);
    }
    Ok(files)
}

fn spans(ids: BTreeMap<String, IdSet>) -> Ids {
    let span = |ids: IdRange| IdSpan { first: ids.first, last: ids.last };
    ids.into_iter()
        .filter(|(_, ids)| !ids.is_empty())
        .map(|(source, ids)| (source, ids.ranges().map(span).collect()))
        .collect()
}

pub(crate) fn row(trade: &model::Trade) -> Trade {
    Trade {
        venue: trade.source.venue.as_str().into(),
        symbol: trade.source.symbol.clone(),
        id: trade.id,
        at_us: trade.at_us,
        price: in_tables(trade.price.into(), trade.price_scale),
        quantity: in_tables(trade.qty.into(), trade.qty_scale),
        taker: match trade.taker {
            Side::Buy => Taker::Buy,
            Side::Sell => Taker::Sell,
        },
    }
}

#[async_trait]
impl Tier for TableWriter {
    type Forked = Vec<ForkedVersion>;

    async fn begin(&mut self) -> Result<(), TierError> {
        self.ensure_not_behind_tables().await?;
        let ids = self
            .versions()
            .ask(|store| Ok((store.ids(TRADES)?, store.ownership()?.of(None))))
            .await;
        let (ids, imported) = ids.map_err(WriterError::from)?;
        self.writing = Some(Writing { ids, imported, ..Writing::default() });
        self.prover.iter_mut().for_each(Prover::begin);
        self.begin_datasets().await?;
        self.consumer.rewind();
        Ok(())
    }

    fn end(&mut self) {
        (self.writing, self.asked) = (None, None);
        self.merger.stop();
        self.copier.given_up.clear();
        self.copier.imports.clear();
        self.consumer.rewind();
    }

    async fn drain(&mut self, before: WallTime, token: Token) -> Result<PendingWrite, TierError> {
        if let Some(entry) = self.merged_import(token).await? {
            return Ok(PendingWrite { rows: entry.encode(), count: 1, ..PendingWrite::default() });
        }
        let (watermark, upto) = (before.max(self.watermark()), self.consumer.position());
        let mut ready = PendingWrite { watermark, upto, ..PendingWrite::default() };
        self.advance_expiry();
        let Some(writing) = &mut self.writing else { return Ok(ready) };
        if !writing.displacing.is_empty() {
            ready.upto = LogOffset::default(); // The event log keeps these trades until they are written.
        }
        let held =
            |source: &Source| writing.ids.get(&source.to_string()).cloned().unwrap_or_default();
        ready.proofs = self.prover.as_mut().map(|prover| prover.prove(&self.sources, held));
        let mut made = Vec::new();
        let new = std::mem::take(&mut writing.new);
        let covers = std::mem::take(&mut writing.covers);
        if !new.is_empty() {
            made.push(self.trades(new, covers, token).await?);
        }
        made.extend(self.datasets(token).await?);
        for entry in made {
            ready.rows.extend(entry.encode());
            ready.count += 1;
        }
        Ok(ready)
    }

    fn reader(&mut self) -> Option<&mut dyn EventReader> {
        Some(self)
    }

    fn forks(&mut self) -> Option<&mut dyn ForkMerger<Self::Forked>> {
        Some(self)
    }

    fn upkeep(&mut self) -> Option<&mut dyn Upkeep> {
        Some(self)
    }
}

#[async_trait]
impl EventReader for TableWriter {
    async fn next(&mut self) -> Result<Input, TierError> {
        if self.is_full() {
            return std::future::pending().await; // The next version makes room.
        }
        let refill = OptionFuture::from(self.refills.as_mut().map(mpsc::Receiver::recv));
        tokio::select! {
            events = self.consumer.next(READ_BYTES) => Ok(Input::Events(events.map_err(WriterError::from)?)),
            Some(Some(refill)) = refill => Ok(Input::Refill(refill)),
        }
    }

    async fn take(&mut self, input: Input) -> Result<(), TierError> {
        match (input, &mut self.writing) {
            (Input::Events(events), _) => self.read_in(events),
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
        while !self.is_full() {
            let events = self.consumer.poll(READ_BYTES).map_err(WriterError::from)?;
            if events.is_empty() {
                break;
            }
            self.read_in(events);
        }
        Ok(())
    }

    fn has_backlog(&self) -> bool {
        self.is_full() || self.writing.as_ref().is_some_and(|it| it.merged_imports.is_some())
    }

    /// The event logs of all regions have those trades.
    fn in_flight(&mut self, _: WallTime) -> Option<PendingWrite> {
        None
    }

    fn written(&mut self, upto: LogOffset) {
        self.reply_to_import();
        self.consumer.acknowledge(upto);
    }

    async fn followed(&mut self) -> Result<(), TierError> {
        let mut stored = self.versions().stored_ids().await.map_err(WriterError::from)?;
        if let Some(prover) = &self.prover {
            stored = prover.with_expired(stored, &self.sources);
        }
        self.consumer.confirm(&stored);
        Ok(())
    }
}

#[async_trait]
impl Upkeep for TableWriter {
    async fn tidy(&mut self, token: Token) -> Result<PendingWrite, TierError> {
        if let Some(writing) = &mut self.writing {
            // Imports may have left work behind. Candles wait while batches keep coming.
            if !std::mem::take(&mut writing.is_importing) || !writing.displacing.is_empty() {
                self.copier.imports.come.notify_one();
            }
        }
        let mut made = self.without_lost(token).await?;
        if made.is_none() {
            made = self.corrected(token).await?;
        }
        if made.is_none() {
            made = self.without_expired(token).await?;
        }
        if made.is_none() {
            made = self.merged(token).await?;
        }
        if made.is_none() {
            made = self.csv_copies(token).await?;
        }
        let rows = made.iter().flat_map(Entry::encode).collect();
        Ok(PendingWrite { rows, count: u32::from(made.is_some()), ..PendingWrite::default() })
    }

    fn import_waiting(&self) -> Arc<Notify> {
        Arc::clone(&self.copier.imports.come)
    }

    async fn import(&mut self, token: Token) -> Result<PendingWrite, TierError> {
        Ok(self.import_next(token).await?)
    }
}
