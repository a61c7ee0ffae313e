//! Trades that people bring: batches on their way from the API to the writer, and what the table lacks of them.
//!
//! Live trades, and rows with the venue's numbers, are told apart by these; rows without by their time. The two ways
//! cannot be compared row by row, so where the table has one of them, rows of the other are left out.
//!
//! Next: `writer/imported.rs` for the version that a batch becomes.

use crate::cold::copier::Copier;
use crate::cold::folder::Folder;
use crate::cold::{TRADES, day, settled};
use crate::fenced_log::fence::Sink;
use crate::fenced_log::store::StoreError;
use crate::ingest::ids::IdSet;
use crate::ingest::model::IdRange;
use crate::lock;
use bytes::Bytes;
use cryptorun_archive::import::batch::{Group, by_time, is_timed};
use cryptorun_archive::import::lookup::{StoredTrade, oldest};
use cryptorun_archive::trades::Trade;
use cryptorun_archive::version::DataFile;
use cryptorun_client::session::state::SessionState;
use cryptorun_core::directive::DirectivePeer;
use cryptorun_core::position::Hash;
use cryptorun_core::time::WallTime;
use cryptorun_core::wire::ImportedRows;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout};

/// Batches that wait for the writer.
const WAITING_MAX: usize = 4;
/// Looked at even if nobody says that something changed: a lease may have run out.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Within the time that the API allows a request.
const SECOND_COPY_WITHIN: Duration = Duration::from_secs(90);
/// Times in files may be no finer.
const SECOND_US: u64 = 1_000_000;

/// Why a batch is not in the table. What of it was written is known when it comes again.
#[derive(Debug, thiserror::Error)]
pub enum BatchImportError {
    #[error("other imports are in progress")]
    Busy,
    #[error("nothing was changed, because the audit entry could not be written: {0}")]
    Unaudited(String),
    #[error(
        "no second region has confirmed these rows, so a failover could lose them: bring another region's worker \
         back and import again; rows that are stored are not stored twice"
    )]
    OneCopy,
    #[error("the scope has another holder now")]
    NotWriter,
    #[error(
        "{source_name} {id} differs from the trade with that id in the table; are these rows from another venue?"
    )]
    OtherTrade { source_name: String, id: u64 },
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("a table's file: {0}")]
    File(#[from] io::Error),
}

/// A batch that waits for the writer.
pub struct Import {
    pub groups: Vec<Group>,
    /// From when on the table has trades with numbers, by source.
    pub numbered_from: BTreeMap<String, u64>,
    pub answer: oneshot::Sender<Vec<ImportedRows>>,
}

#[derive(Default)]
pub struct Imports {
    waiting: Mutex<VecDeque<Import>>,
    /// Told of each that waits.
    pub come: Arc<Notify>,
    /// How far tables were searched for the first trade with a number, by source.
    searched: Mutex<BTreeMap<String, Searched>>,
}

/// Goes on where it was cut off.
#[derive(Clone, Default)]
struct Searched {
    /// The least number that was known; another one begins anew.
    first_id: u64,
    day: String,
    found_us: Option<u64>,
}

impl Imports {
    pub(super) fn add(&self, import: Import) -> Result<(), BatchImportError> {
        let mut waiting = lock(&self.waiting);
        if waiting.len() >= WAITING_MAX {
            return Err(BatchImportError::Busy);
        }
        waiting.push_back(import);
        self.come.notify_one();
        Ok(())
    }

    pub fn next(&self) -> Option<Import> {
        let mut waiting = lock(&self.waiting);
        let next = waiting.pop_front();
        if !waiting.is_empty() {
            self.come.notify_one();
        }
        next
    }

    /// Somebody else writes: who brings rows tells them.
    pub fn clear(&self) {
        lock(&self.waiting).clear();
    }
}

/// What a table lacks of a batch.
#[derive(Default)]
pub struct MissingRows {
    pub trades: Vec<Trade>,
    /// The times of which it has all then, by source.
    pub covers: BTreeMap<String, IdSet>,
    pub told: Vec<ImportedRows>,
}

impl MissingRows {
    /// Makes known what is new.
    pub fn of(
        groups: Vec<Group>,
        numbered_from: &BTreeMap<String, u64>,
        known: &mut BTreeMap<String, IdSet>,
    ) -> Self {
        let mut lacks = Self::default();
        for group in groups {
            let source = group.source();
            let ids = known.entry(source.clone()).or_default();
            let until = numbered_from.get(&source).map_or(u64::MAX, |at| at - at % SECOND_US);
            let is_numbered = group.covers.is_empty();
            let overlaps = |ids: &IdSet, trade: &Trade| match is_numbered {
                true => {
                    let second = trade.at_us - trade.at_us % SECOND_US;
                    ids.contains(by_time(trade.at_us)) || ids.contains(by_time(second))
                }
                false => trade.at_us >= until,
            };
            let (mut new, mut known, mut overlapping) = (0, 0, Vec::new());
            for trade in group.trades {
                if ids.contains(trade.id) {
                    known += 1;
                } else if overlaps(ids, &trade) {
                    overlapping.push(trade.at_us);
                } else {
                    new += 1;
                    if is_numbered {
                        ids.insert(trade.id);
                    }
                    lacks.trades.push(trade);
                }
            }
            // Rows without numbers are known by the times that they cover, those that are left out apart.
            let end = if until == u64::MAX { u64::MAX } else { by_time(until) - 1 };
            let covers = group.covers.iter().filter(|it| new > 0 && it.first <= end);
            for covered in covers.map(|it| IdRange { first: it.first, last: it.last.min(end) }) {
                ids.insert_range(covered);
                lacks.covers.entry(source.clone()).or_default().insert_range(covered);
            }
            lacks.told.push(ImportedRows {
                source,
                new,
                known,
                overlapping: overlapping.len() as u64,
                overlapping_from: overlapping.into_iter().min().map(|at| WallTime(at / 1000)),
            });
        }
        lacks
    }
}

impl Copier {
    /// Has the writer take rows in, and returns once a second region has them; a dry run says what would come of it.
    pub async fn import(
        &self,
        sink: &Sink,
        session: &SessionState,
        groups: Vec<Group>,
        is_dry: bool,
        audit: impl AsyncFnOnce(&[ImportedRows]) -> Result<(), String>,
    ) -> Result<Vec<ImportedRows>, BatchImportError> {
        let token = session.holds(&self.scope).map(|held| held.token);
        let writes =
            || token.is_some() && session.holds(&self.scope).map(|held| held.token) == token;
        let mut known = self.versions.ask(|store| store.ids(TRADES)).await?;
        let mut numbered_from = BTreeMap::new();
        for group in &groups {
            let source = group.source();
            let Some(ids) = known.get(&source) else { continue };
            if group.covers.is_empty() {
                self.compare(group, ids).await?;
            } else if let Some(first) = ids.first().filter(|id| !is_timed(*id))
                && let Some(at) = self.first_numbered(group, first).await?
            {
                numbered_from.insert(source, at);
            }
        }
        let expected = MissingRows::of(groups.clone(), &numbered_from, &mut known).told;
        if is_dry {
            return Ok(expected);
        }
        let (own, directive) = (sink.region(), session.directive(&self.scope));
        let reaches = |peer: &DirectivePeer| {
            peer.region != *own && self.regions.reaches(&self.scope, &peer.region)
        };
        if directive.is_some_and(|it| it.has_other_members(own) && !it.peers.iter().any(reaches)) {
            return Err(BatchImportError::OneCopy);
        }
        if expected.iter().any(|rows| rows.new > 0) {
            audit(&expected).await.map_err(BatchImportError::Unaudited)?;
        }
        let (answer, mut answered) = oneshot::channel();
        self.imports.add(Import { groups, numbered_from, answer })?;
        let told = loop {
            match timeout(POLL_INTERVAL, &mut answered).await {
                Ok(told) => break told.map_err(|_| BatchImportError::NotWriter)?,
                Err(_) if writes() => {}
                Err(_) => return Err(BatchImportError::NotWriter),
            }
        };
        let (end, mut views) = (sink.view().end.seq, sink.watch());
        let deadline = Instant::now() + SECOND_COPY_WITHIN;
        while settled(sink, session) < end {
            if Instant::now() > deadline {
                return Err(BatchImportError::OneCopy);
            }
            if !writes() {
                return Err(BatchImportError::NotWriter);
            }
            let _ = timeout(POLL_INTERVAL, views.changed()).await;
        }
        Ok(told)
    }

    /// Refuses rows whose numbers stand for other trades in the table: it would take them for known.
    async fn compare(&self, group: &Group, ids: &IdSet) -> Result<(), BatchImportError> {
        let mut known = group.trades.iter().filter(|trade| ids.contains(trade.id));
        let ends = [known.next(), known.next_back()];
        for trade in ends.into_iter().flatten() {
            let of_day = day(WallTime(trade.at_us / 1000));
            let mut found = None;
            for file in self.live_files().await?.into_iter().filter(|file| file.date == of_day) {
                found = found.or(self.find(file, group, trade.id..=trade.id).await?);
            }
            if found.is_none_or(|found| !found.is(trade)) {
                let (source_name, id) = (group.source(), trade.id);
                return Err(BatchImportError::OtherTrade { source_name, id });
            }
        }
        Ok(())
    }

    /// When the first trade of a source happened that has a number; `first_id` is the least that is known.
    async fn first_numbered(
        &self,
        group: &Group,
        first_id: u64,
    ) -> Result<Option<u64>, BatchImportError> {
        let source = group.source();
        let mut searched = lock(&self.imports.searched).get(&source).cloned().unwrap_or_default();
        if searched.first_id != first_id {
            searched = Searched { first_id, ..Searched::default() };
        }
        if searched.found_us.is_some() {
            return Ok(searched.found_us);
        }
        // In the order of their days.
        for file in self.live_files().await? {
            if file.date < searched.day {
                continue;
            }
            if searched.found_us.is_some() && file.date > searched.day {
                break;
            }
            searched.day.clone_from(&file.date);
            let found = self.find(file, group, 0..=by_time(0) - 1).await?.map(|found| found.at_us);
            searched.found_us = searched.found_us.into_iter().chain(found).min();
            if searched.found_us.is_none() {
                lock(&self.imports.searched).insert(source.clone(), searched.clone());
            }
        }
        lock(&self.imports.searched).insert(source, searched.clone());
        Ok(searched.found_us)
    }

    async fn live_files(&self) -> Result<Vec<DataFile>, StoreError> {
        let files = self.versions.ask(|store| store.live_files(TRADES)).await?;
        Ok(files.into_iter().map(|kept| kept.file).collect())
    }

    /// The oldest trade in a file of a group's source, with a number in that range.
    async fn find(
        &self,
        file: DataFile,
        group: &Group,
        ids: RangeInclusive<u64>,
    ) -> io::Result<Option<StoredTrade>> {
        let (venue, symbol) = (group.venue.clone(), group.symbol.clone());
        let find = move |folder: &Folder| {
            let (path, max) = (file.path(), usize::try_from(file.bytes).unwrap_or(usize::MAX));
            let bytes = folder.read(TRADES, &path, 0, max)?;
            if Hash::of(&bytes) != file.hash {
                let text = format!("{path} is damaged; repair it with: cryptorun cold verify");
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            }
            oldest(Bytes::from(bytes), (&venue, &symbol), ids).map_err(io::Error::other)
        };
        self.in_folder(find).await
    }
}
