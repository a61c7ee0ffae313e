//! A summary of all imports, and of the spans that external candles cover.
//!
//! The summary is in memory. It is derived from the versions on first use, extended by each newer version, and
//! discarded when versions are rolled back.

use super::imports::{IMPORT_VERSIONS, STALE_MINUTES};
use super::{VersionEntry, VersionStore};
use crate::ingest::ids::MinuteSpan;
use crate::ingest::range_set::RangeSet;
use crate::ingest::range_set::Span;
use crate::storage::fenced_log::store::StoreError;
use crate::tiers::cold::EXTERNAL;
use cryptorun_archive::break_decisions::BreakDecision;
use cryptorun_archive::delta::external_spans::{ExternalSpans, SpanHistory, SpanKey};
use cryptorun_archive::delta::note::{BreakNote, VersionNote};
use cryptorun_archive::fetch::FetchPlan;
use cryptorun_archive::imports::{
    BUILDING_CANDLES, ImportPhase, ImportStatus, REVERTED, REVERTING, RUNNING, STORED, UNFINISHED,
};
use cryptorun_core::types::market_time::Minute;
use cryptorun_core::types::time::WallTime;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// The number of versions that are in memory while the summary is derived.
const PAGE_VERSIONS: usize = 64;
/// The writer asks for the spans of the latest version, and readers for those of the latest replicated one.
const CACHED_SPANS_MAX: usize = 2;

/// The state of one import, as recorded in the table versions.
#[derive(Clone, Debug, Default)]
pub struct ImportRecord {
    pub status: ImportStatus,
    /// `None` if the import's client does not announce its end.
    pub phase: Option<ImportPhase>,
    /// The latest plan of a fetch.
    pub fetch: Option<FetchPlan>,
    /// The partitions of `external_candles` that may have its rows. `None` if it has neither rows nor spans there.
    pub candle_partitions: Option<BTreeSet<String>>,
    /// By source, a range around the minutes whose candles its trades changed.
    changed_minutes: BTreeMap<String, MinuteSpan>,
}

/// The changes that imports and reverts have made to one source.
#[derive(Clone, Debug, Default)]
pub struct SourceChanges {
    pub last: WallTime,
    revised_ms: RangeSet<u64>,
}

impl SourceChanges {
    /// Returns whether data from before `time` was changed after it.
    pub fn revise(&self, time: WallTime) -> bool {
        self.revised_ms.contains(time.0)
    }
}

/// The decisions about price breaks by source, oldest first, each with its user.
pub type BreakDecisions = BTreeMap<String, Vec<(BreakDecision, String)>>;

#[derive(Default)]
pub(super) struct ImportLedger {
    /// False if the store may have versions that the summary lacks.
    pub is_current: bool,
    /// The numbers of versions of `trades` and of `external_candles` that the summary includes.
    trade_versions: u64,
    candle_versions: u64,
    records: BTreeMap<String, ImportRecord>,
    changes: Arc<BTreeMap<String, SourceChanges>>,
    break_decisions: Arc<BreakDecisions>,
    spans: SpanHistory,
    /// Recent results of [`VersionStore::external_spans`], with their numbers of versions.
    cached_spans: VecDeque<(u64, Arc<ExternalSpans>)>,
}

impl VersionStore {
    /// Returns the spans that the first `versions` versions of `external_candles` cover.
    pub fn external_spans(&self, versions: u64) -> Result<Arc<ExternalSpans>, StoreError> {
        self.read_ledger(|ledger| {
            let versions = versions.min(ledger.candle_versions);
            if let Some((_, spans)) = ledger.cached_spans.iter().find(|it| it.0 == versions) {
                return Arc::clone(spans);
            }
            let spans = Arc::new(ledger.spans.spans(versions, None));
            ledger.cached_spans.push_front((versions, Arc::clone(&spans)));
            ledger.cached_spans.truncate(CACHED_SPANS_MAX);
            spans
        })
    }

    /// Returns the spans that one import has added and that still count.
    pub fn external_spans_of(&self, import: &str) -> Result<ExternalSpans, StoreError> {
        self.read_ledger(|ledger| ledger.spans.spans(ledger.candle_versions, Some(import)))
    }

    /// Returns, by source, how imports and reverts have changed its rows or spans.
    pub fn import_changes(&self) -> Result<Arc<BTreeMap<String, SourceChanges>>, StoreError> {
        self.read_ledger(|ledger| Arc::clone(&ledger.changes))
    }

    pub fn break_decisions(&self) -> Result<Arc<BreakDecisions>, StoreError> {
        self.read_ledger(|ledger| Arc::clone(&ledger.break_decisions))
    }

    /// Returns an import's record, with an empty `status.state`.
    pub fn import_record(&self, id: &str) -> Result<Option<ImportRecord>, StoreError> {
        self.read_ledger(|ledger| ledger.records.get(id).cloned())
    }

    /// Returns all imports, newest first. An open import is `running`, even if its client has stopped.
    pub fn import_records(&self) -> Result<Vec<ImportRecord>, StoreError> {
        let mut all: Vec<_> = self.read_ledger(|it| it.records.values().cloned().collect())?;
        let has_reverts = all.iter().any(|it| it.status.reverted_by.is_some());
        let ownership = if has_reverts { self.ownership()? } else { Default::default() };
        let stale = self.sets(STALE_MINUTES)?;
        for record in &mut all {
            let has_rows =
                record.candle_partitions.is_some() || ownership.owns_any(&record.status.id);
            let is_stale = |(source, minutes): (&String, &MinuteSpan)| {
                stale.get(source).is_some_and(|it| it.contains_any(*minutes))
            };
            let state = match (&record.status.reverted_by, record.phase) {
                (Some(_), _) if has_rows => REVERTING,
                (Some(_), _) => REVERTED,
                (None, Some(ImportPhase::Open)) => RUNNING,
                (None, Some(ImportPhase::Stopped)) => UNFINISHED,
                _ if record.changed_minutes.iter().any(is_stale) => BUILDING_CANDLES,
                _ => STORED,
            };
            record.status.state = state.to_owned();
        }
        all.sort_by_key(|it| std::cmp::Reverse(it.status.at));
        Ok(all)
    }

    /// Returns the statuses of [`Self::import_records`].
    pub fn imports(&self) -> Result<Vec<ImportStatus>, StoreError> {
        Ok(self.import_records()?.into_iter().map(|it| it.status).collect())
    }

    fn read_ledger<T>(&self, read: impl FnOnce(&mut ImportLedger) -> T) -> Result<T, StoreError> {
        // The store's lock excludes other users meanwhile. After an error, the summary is derived again.
        let mut ledger = self.observer().replace_ledger(ImportLedger::default());
        if !ledger.is_current {
            self.update_ledger(&mut ledger)?;
        }
        let found = read(&mut ledger);
        self.observer().replace_ledger(ledger);
        Ok(found)
    }

    fn update_ledger(&self, ledger: &mut ImportLedger) -> Result<(), StoreError> {
        let mut numbers = RangeSet::new();
        self.sets(IMPORT_VERSIONS)?.values().for_each(|it| numbers.insert_all(it));
        let numbers = RangeSet::span(ledger.trade_versions, u64::MAX).within(&numbers);
        for number in numbers.ranges().flat_map(|it| it.first..=it.last) {
            self.versions_by_number(&RangeSet::span(number, number))?
                .iter()
                .for_each(|it| ledger.add(it));
            ledger.trade_versions = number + 1;
        }
        while !ledger.is_current {
            let page = self.versions(EXTERNAL, ledger.candle_versions, u64::MAX, PAGE_VERSIONS)?;
            for entry in &page {
                ledger.add(entry);
                ledger.spans.apply(&entry.version);
                ledger.candle_versions = entry.version.number + 1;
            }
            ledger.is_current = page.len() < PAGE_VERSIONS;
        }
        Ok(())
    }
}

impl ImportLedger {
    fn record_change(&mut self, source: String, from_minute: Minute, at: WallTime) {
        let changes = Arc::make_mut(&mut self.changes).entry(source).or_default();
        changes.last = changes.last.max(at);
        let (first, last) = (from_minute.start().wall().0, at.0.saturating_sub(1));
        if first <= last {
            changes.revised_ms.insert_range(Span { first, last });
        }
    }

    fn add(&mut self, VersionEntry { table, version, .. }: &VersionEntry) {
        if let VersionNote::PriceBreak(BreakNote { decision, by, .. }) = &version.note {
            let all =
                Arc::make_mut(&mut self.break_decisions).entry(decision.source()).or_default();
            all.retain(|(earlier, _)| !earlier.is_about(decision.time.micros()));
            all.push((decision.clone(), by.clone()));
            // Factors of earlier times change with the decision.
            self.record_change(decision.source(), Minute::ZERO, version.at);
        }
        let Some(note) = version.note.import() else { return };
        let spans = version.ids.iter().chain(version.note.released());
        for (key, ranges) in spans.filter(|_| table == EXTERNAL) {
            // A candle is an input only of the times from its end on.
            if let Some((key, first)) =
                SpanKey::parse(key).zip(ranges.iter().map(|it| it.first).min())
            {
                self.record_change(key.source, Minute(first) + key.interval.minutes(), version.at);
            }
        }
        for source in note.rows.keys().filter(|_| table != EXTERNAL) {
            let stale = version.note.stale().get(source).and_then(|it| it.first());
            self.record_change(
                source.clone(),
                stale.map_or(Minute::ZERO, |it| Minute(it.first)),
                version.at,
            );
        }
        let record = self.records.entry(note.id.clone()).or_default();
        let (status, rows) = (&mut record.status, note.rows.values().sum::<u64>());
        // The two tables are read one after the other, so the first version may come later.
        if status.id.is_empty() || version.at < status.at && !note.reverts {
            (status.id, status.at) = (note.id.clone(), version.at);
            (status.by, status.name) = (note.by.clone(), note.name.clone());
            status.kind = note.kind.unwrap_or_default();
        }
        status.updated = status.updated.max(Some(version.at));
        if note.reverts {
            status.removed += rows;
            status.reverted_by = Some(note.by.clone());
            if table == EXTERNAL && note.phase == Some(ImportPhase::Finished) {
                record.candle_partitions = None;
            }
            return;
        }
        for (source, rows) in &note.rows {
            *status.rows.entry(source.clone()).or_default() += rows;
        }
        if table == EXTERNAL && !version.ids.is_empty() {
            status.candles += rows;
            let partitions = version.files.iter().map(|file| file.date.clone());
            record.candle_partitions.get_or_insert_default().extend(partitions);
        }
        if note.phase.is_some_and(|it| it != ImportPhase::Open) || record.phase.is_none() {
            record.phase = note.phase;
        }
        if note.fetch.is_some() {
            record.fetch.clone_from(&note.fetch);
        }
        for (source, minutes) in version.note.stale() {
            let Some((first, last)) = minutes.first().zip(minutes.last()) else { continue };
            let (first, last) = (Minute(first.first), Minute(last.last));
            let all =
                record.changed_minutes.entry(source.clone()).or_insert(MinuteSpan { first, last });
            (all.first, all.last) = (all.first.min(first), all.last.max(last));
        }
    }
}
