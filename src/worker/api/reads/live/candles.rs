//! The candle events of `/v1/data/stream`. A candle is sent when it closes, and again when it is revised or proven.
//!
//! The candles to send depend only on the last record sent and the current one, so a stream can resume in any region. A
//! resumed stream may repeat the candles of one record. The candles of a fork have no record, and do not move the cursor.

use super::cursor::{CursorAdvance, RecordCursor};
use super::{SINCE_MAX, Step, reset_event};
use crate::api::WorkerApi;
use crate::ingest::model::Source;
use crate::query::QueryError;
use crate::query::budget::Grant;
use crate::query::budget::ReadSize;
use crate::query::candles::{LiveSource, is_source_selected};
use crate::query::factors::Memberships;
use crate::query::limit::{CandleChoice, CandleChunks, RowLimit};
use crate::storage::fenced_log::proofs::{Proofs, SourceProof};
use crate::storage::fenced_log::store::{Store, StoreError};
use crate::tiers::handle::ScopeHandle;
use crate::tiers::warm::batch::CandleBatch;
use crate::tiers::warm::candle::CandleState;
use crate::tiers::warm::store::CandleStore;
use axum::response::sse::Event;
use cryptorun_archive::export::text::{TimeWriter, write_json_row};
use cryptorun_archive::file::scan::Selection;
use cryptorun_archive::interval::Interval;
use cryptorun_core::types::market_time::{Micros, Minute};
use cryptorun_core::types::position::Position;
use cryptorun_platform::net::Peer;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// About how many stored candles one step sends.
const STORED_PER_STEP: u64 = 4_096;
const RECORDS_BYTES_MAX: usize = 256 << 10;
/// How long to wait for this replica to reach the record in a cursor from another region.
const CATCH_UP_MAX: Duration = Duration::from_secs(10);
/// Retry delay while the candle store has not yet applied the sink's last record.
const STORE_RETRY: Duration = Duration::from_secs(1);
const FORK_POLL_INTERVAL: Duration = Duration::from_secs(1);

pub struct CandleWatch {
    pub api: WorkerApi,
    pub peer: Peer,
    pub group: Option<String>,
    pub selection: Selection,
    pub interval: Interval,
    pub last_sent: RecordCursor,
    /// The start of the stored candles that are sent before those of new records.
    pub stored_from: Option<Minute>,
    /// How far the candles of this region's fork have been sent.
    pub fork_sent: Option<Arc<Proofs>>,
    /// The memory of the events that are being sent.
    pub reserved: Option<Grant>,
}

/// The warm log records after the client's cursor. `proofs_before` and `after` say how far each source's trades
/// were known to be complete before and after those records.
#[derive(Default)]
pub struct Changes {
    proofs_before: Proofs,
    after: Proofs,
    batches: Vec<CandleBatch>,
}

/// The sources with a candle to send, by the start of the candle's interval.
type DueCandles = BTreeMap<Micros, BTreeSet<String>>;

impl CandleWatch {
    /// Waits for new records and returns their events. Returns `None` once the caller may no longer read the scope.
    pub async fn step(mut self) -> Option<(Vec<Step>, Self)> {
        let handle = self.api.scope_for_rows(&self.peer, None, self.group.as_deref()).ok()?.clone();
        self.reserved = None;
        if let Some(from) = self.stored_from {
            return Some((self.next_stored(&handle, from).await?, self));
        }
        let (sent, mut view) = (self.last_sent, handle.sink.watch());
        drop(timeout(CATCH_UP_MAX, view.wait_for(|view| view.end.seq >= sent.seq)).await.map(drop));
        loop {
            let written =
                async { view.wait_for(|view| RecordCursor::of(view.end) != sent).await.is_ok() };
            match timeout(FORK_POLL_INTERVAL, written).await {
                Ok(true) => break,
                Ok(false) => return None,
                Err(_) => {}
            }
            if let Some(due) = self.due_in_fork(&handle).filter(|it| !it.is_empty()) {
                let events = self.read_due(due).await?;
                return Some((events.into_iter().map(|it| (Some(it), None)).collect(), self));
            }
        }
        self.fork_sent = None;
        let (store, budget) = (handle.candles().ok()?.clone(), &self.api.budget);
        let read = async move { Ok(store.query(move |store| Changes::after(store, sent)).await?) };
        let key = (handle.sink.scope().clone(), sent, RecordCursor::of(handle.sink.view().end));
        let records = self.api.stream_work.records.get(key, || budget.in_turn(read)).await;
        let records = self.api.or_abort(records)?;
        let (end, changes) = &*records;
        self.last_sent = RecordCursor::of(*end);
        let events = match changes {
            Some(changes) => {
                self.read_due(changes.due_candles(&self.selection, self.interval)).await?
            }
            None => vec![reset_event()],
        };
        if self.last_sent == sent {
            sleep(STORE_RETRY).await;
        }
        Some((with_advance(events, CursorAdvance::Record(self.last_sent)), self))
    }

    /// Returns the events of the next stored candles.
    async fn next_stored(&mut self, handle: &ScopeHandle, from: Minute) -> Option<Vec<Step>> {
        let (sources, now) = (handle.sources.current(), self.api.session.reader_time());
        let sources = sources.iter().filter(|it| is_source_selected(&self.selection, it));
        let names: BTreeSet<String> = sources.map(ToString::to_string).collect();
        let (interval, count) =
            (self.interval, (STORED_PER_STEP / names.len().max(1) as u64).max(1));
        let start = interval.floor(from.start().max((now - SINCE_MAX - SINCE_MAX).micros()));
        let (end, rows) = (start + count * interval.micros(), count * names.len() as u64);
        let spans = Vec::from_iter((!names.is_empty()).then_some((start..end, names)));
        let events = self.read(spans, rows, ReadSize::Large).await?;
        self.stored_from = (end <= now.micros()).then(|| end.minute());
        Some(with_advance(events, CursorAdvance::Stored(self.stored_from)))
    }

    /// Returns the candles that have closed or become proven in the fork that this region serves to its own readers.
    fn due_in_fork(&mut self, handle: &ScopeHandle) -> Option<DueCandles> {
        let is_local = self.api.access.region_of(&self.peer) == self.api.region.as_str();
        let (after, _) = handle.candles().ok()?.isolated_rows().freshness().filter(|_| is_local)?;
        let before = self.fork_sent.replace(Arc::clone(&after));
        let before = before.unwrap_or_else(|| handle.sink.view().proofs);
        let mut due = DueCandles::new();
        for (source, _) in after.sources().filter(|it| is_source_selected(&self.selection, it.0)) {
            add_passed(&mut due, source, [&before, &after], self.interval);
        }
        Some(due)
    }

    async fn read_due(&mut self, due: DueCandles) -> Option<Vec<Event>> {
        let (rows, length) = (due.values().map(|it| it.len() as u64).sum(), self.interval.micros());
        let spans = due.into_iter().map(|(start, sources)| (start..start + length, sources));
        self.read(spans.collect(), rows, ReadSize::Small).await
    }

    /// Returns the events of the closed candles that the sources have in each span, which are at most `rows`.
    async fn read(
        &mut self,
        spans: Vec<(Range<Micros>, BTreeSet<String>)>,
        rows: u64,
        size: ReadSize,
    ) -> Option<Vec<Event>> {
        if spans.is_empty() {
            return Some(Vec::new());
        }
        self.reserved = Some(self.api.budget.wait_for_memory(rows).await.ok()?);
        let scopes =
            self.api.readable_group_scopes(&self.peer, self.group.as_deref(), true).ok()?;
        let (reader, _) =
            self.api.or_abort(self.api.candle_reader(&scopes, &self.selection, None).await)?;
        let (interval, now) = (self.interval, self.api.session.reader_time());
        let followed = scopes.main.sources.snapshot();
        let read = move || {
            let members = Memberships::new(&followed);
            let (mut events, mut times) = (Vec::new(), TimeWriter::default());
            let proven_to = |it: &LiveSource| it.timeline.proven_to().unwrap_or_default();
            let proven: BTreeMap<_, _> = reader
                .live_sources
                .iter()
                .map(|it| (it.source.to_string(), proven_to(it)))
                .collect();
            let choice = CandleChoice { interval, limit: RowLimit::All, is_closed_only: true };
            for (span, sources) in spans {
                let selection = Selection::of_sources(&sources).during(span);
                let (mut chunks, mut rows) =
                    (CandleChunks::new(&reader, &members, &selection, choice)?, Vec::new());
                while let Some(chunk) = chunks.next_chunk(&reader)? {
                    rows.extend(chunk);
                }
                rows.sort_by_key(|it| it.candle.open_us);
                for row in rows.iter().filter(|it| sources.contains(&it.candle.source())) {
                    let staleness =
                        now.since(proven.get(&row.candle.source()).copied().unwrap_or_default());
                    let mut json = Vec::new();
                    write_json_row(&mut json, row, &mut times);
                    json.pop();
                    json.extend(format!(",\"staleness\":{}}}", staleness.0).as_bytes());
                    let json = String::from_utf8_lossy(&json);
                    events.push(Event::default().event("candle").data(json));
                }
            }
            Ok::<_, QueryError>(events)
        };
        self.api.or_abort(self.api.budget.for_size(size).run(read).await)
    }
}

/// Lets only the last event advance the cursor, so that a client that disconnects midway misses no candle.
fn with_advance(events: Vec<Event>, advance: CursorAdvance) -> Vec<Step> {
    let mut steps: Vec<Step> = events.into_iter().map(|event| (Some(event), None)).collect();
    let last = steps.pop().and_then(|(event, _)| event);
    steps.push((last, Some(advance)));
    steps
}

impl Changes {
    /// Reads the records after `sent`, and returns the position reached and the changes in them. The changes are `None`
    /// if record `sent` is not in this store's hash chain.
    fn after(
        store: &CandleStore,
        sent: RecordCursor,
    ) -> Result<(Position, Option<Self>), StoreError> {
        let position_at =
            |seq| Ok::<_, StoreError>(store.hash_at(seq)?.map(|hash| Position { seq, hash }));
        let end = store.position();
        if sent == RecordCursor::of(end) {
            return Ok((end, Some(Self::default())));
        }
        let records = store.records(sent.seq.min(end.seq), end.seq, RECORDS_BYTES_MAX)?;
        let batches: Vec<CandleBatch> =
            records.iter().map_while(|it| CandleBatch::decode(it).ok()).collect();
        let follows = batches.first().is_some_and(|it| RecordCursor::of(it.header.prev) == sent);
        let reached = position_at(sent.seq.saturating_add(batches.len() as u64).min(end.seq))?;
        let Some(reached) = reached.filter(|_| follows) else { return Ok((end, None)) };
        let (proofs_before, after) = (
            Proofs::read_from_store(store, sent.seq)?,
            Proofs::read_from_store(store, reached.seq)?,
        );
        Ok((reached, Some(Self { proofs_before, after, batches })))
    }

    fn due_candles(&self, selection: &Selection, interval: Interval) -> DueCandles {
        let mut due = DueCandles::new();
        let rows = self
            .batches
            .iter()
            .flat_map(|it| &it.rows)
            .filter(|it| is_source_selected(selection, &it.source));
        let mut sources: BTreeSet<&Source> =
            self.after.sources().map(|(source, _)| source).collect();
        for row in rows {
            sources.insert(&row.source);
            if row.state != CandleState::Open {
                due.entry(interval.floor(row.open_us)).or_default().insert(row.source.to_string());
            }
        }
        // A candle longer than a minute can close, or become known to be complete, without a change to any one-minute
        // candle.
        for source in sources
            .into_iter()
            .filter(|it| interval != Interval::Minute && is_source_selected(selection, it))
        {
            add_passed(&mut due, source, [&self.proofs_before, &self.after], interval);
        }
        due
    }
}

/// Adds the intervals whose end a source's watermark or proof has passed from the first of `proofs` to the second.
fn add_passed(due: &mut DueCandles, source: &Source, proofs: [&Proofs; 2], interval: Interval) {
    let [Some(before), Some(after)] = proofs.map(|it| it.get(source)) else { return };
    let ends: [fn(SourceProof) -> Micros; 2] =
        [|it| it.closed_before().start(), |it| it.proven_to.micros()];
    for end in ends.into_iter().filter(|end| end(before) > Micros::ZERO) {
        let [first, last] = [before, after].map(|it| interval.floor(end(it)));
        for number in 0..last.saturating_sub(first) / interval.micros() {
            due.entry(first + number * interval.micros()).or_default().insert(source.to_string());
        }
    }
}
