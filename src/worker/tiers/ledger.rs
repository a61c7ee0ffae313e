//! The coverage ledger: the trade ids that the event log has received, lost ids, venue facts, and the ids that other
//! regions hold.
//!
//! Invariant: an id is recorded as received only after its trade is on disk, so the saved ledger never claims more than
//! the log had. The file is derived state: without it, coverage begins at the oldest event.

mod checksum;
pub(crate) mod facts;
pub(crate) mod summary;

use crate::ingest::feed::{Fact, FeedEvent};
use crate::ingest::ids::{IdSet, SourceIds};
use crate::ingest::model::{IdRange, Source, Trade};
use crate::ingest::sequence::TradeIdAndTime;
use crate::ingest::series;
use crate::scope::conflict::Conflict;
use crate::storage::event_log::{EventLog, EventLogError, LoggedEvent};
use crate::storage::findings::StoredPart;
use crate::tiers::quality::IdEvidence;
use cryptorun_archive::breaks::Interruption;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_platform::clock::BootTime;
use cryptorun_platform::disk::{self, Disk};
use cryptorun_platform::lock;
use cryptorun_platform::segments::LogOffset;
use facts::{SourceVenueFacts, VenueFactsPage};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;
use summary::{CoverageSummary, SourceSummary};

/// The ledger's file name, relative to the data directory.
pub(super) const LEDGER_FILE: &str = "coverage.json";
/// The maximum number of trade conflicts that are kept. Every summary sent to another worker includes them, so only the
/// newest are kept. The audit log has all of them.
const CONFLICTS_MAX: usize = 256;
/// A worker that has sent no summary for this long is assumed to have left the cluster.
const PEER_EXPIRY: Millis = Millis::days(7);
/// How long a region may take to fetch trades older than its own first trade. Regions subscribe at different times, so
/// one of them always has earlier trades than the others.
const BACKFILL_GRACE: Duration = Duration::from_secs(15);

#[derive(Default)]
pub struct Ledger(Mutex<State>);

#[derive(Default)]
struct State {
    sources: BTreeMap<Source, SourceRecord>,
    peers: Vec<PeerRecord>,
    conflicts: Vec<Conflict>,
    /// Counts what has been newly learned from the venues (latest trades, skipped ids and numbering restarts) since
    /// this process started.
    venue_fact_changes: u64,
}

/// The JSON form of [`State`]. Sources are in a list because JSON keys must be strings.
#[derive(Serialize, Deserialize)]
struct SavedLedger {
    sources: Vec<(Source, SourceRecord)>,
    peers: Vec<PeerRecord>,
    conflicts: Vec<Conflict>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct SourceRecord {
    received: IdSet,
    /// Ids that neither another region nor the venue could supply, and those that are not fetched after an absence.
    lost: IdSet,
    /// Trade times by id, for the first trade that any region received and for both ends of each id range.
    times_us: BTreeMap<TradeId, Micros>,
    /// For each scope, the lowest id of a live (not imported) trade that the scope has ever held.
    tier_starts: BTreeMap<ScopeId, TradeId>,
    /// The highest id in the segments that the event log has deleted.
    #[serde(skip)]
    deleted_to: Option<TradeId>,
    #[serde(default)]
    facts: SourceVenueFacts,
    /// The first id that the event log should have by now.
    #[serde(skip)]
    due_from: Option<TradeId>,
    /// An id below `due_from` that another region has, with the time at which this region learned of it. The id becomes
    /// the new `due_from` after [`BACKFILL_GRACE`].
    #[serde(skip)]
    due_next: Option<(BootTime, TradeId)>,
}

#[derive(Clone, Serialize, Deserialize)]
struct PeerRecord {
    region: RegionName,
    worker: String,
    heard_at: WallTime,
    follows: BTreeSet<Source>,
    resident: Vec<(Hash, RegionName)>,
    /// The ids in the peer's event log. Empty after a restart, until the peer sends a summary.
    #[serde(skip)]
    available: SourceIds,
}

impl Ledger {
    /// Reads the saved ledger, or derives one from the log. The caller adds the log's newest events. Blocks.
    pub fn open(disk: &dyn Disk, log: &EventLog) -> Result<Self, EventLogError> {
        let saved = read(disk).unwrap_or_else(|error| {
            log.findings().found(StoredPart::Coverage, format!("{LEDGER_FILE}: {error}"));
            log.findings().record_repair(StoredPart::Coverage, "derived from the event log");
            None
        });
        // Without a saved ledger, derive one from the positions at which the feeds would resume. This is only a
        // fallback, because those positions do not list the gaps that the coverage repair has left.
        let is_derived = saved.is_none();
        let mut state = saved.unwrap_or_default();
        let resume = log.all_resume_points();
        for (source, record) in &mut state.sources {
            // The event log may have been deleted or replaced by an older one.
            let reached = resume.get(source).map(|it| IdSet::span(TradeId::ZERO, it.last.id));
            record.received = record.received.within(&reached.unwrap_or_default());
        }
        if is_derived {
            let oldest = oldest_trades(log, resume.keys().cloned().collect())?;
            for (source, resume) in resume {
                let record = state.sources.entry(source.clone()).or_default();
                let (first, first_us) =
                    oldest.get(&source).copied().unwrap_or((resume.last.id, resume.last.at_us));
                let gaps = resume.missing.iter().map(|it| it.ids).collect();
                record.received = IdSet::span(first, resume.last.id).without(&gaps);
                record.times_us.extend([(first, first_us), (resume.last.id, resume.last.at_us)]);
            }
        }
        let ledger = Self(Mutex::new(state));
        ledger.set_deleted(log.retained_after_ids()?);
        if is_derived && let Err(error) = ledger.save(disk) {
            tracing::warn!(%error, "cannot save the coverage record; retrying");
        }
        Ok(ledger)
    }

    /// Writes the ledger. Blocks.
    pub fn save(&self, disk: &dyn Disk) -> io::Result<()> {
        let saved = {
            let state = lock(&self.0);
            let sources = state.sources.clone().into_iter().collect();
            SavedLedger { sources, peers: state.peers.clone(), conflicts: state.conflicts.clone() }
        };
        disk::replace(
            disk,
            Path::new(LEDGER_FILE),
            &checksum::add_checksum(&serde_json::to_vec(&saved)?),
        )
    }

    /// Records events that are already on disk.
    pub fn record_events(&self, events: &[FeedEvent]) {
        let mut state = lock(&self.0);
        for event in events {
            match event {
                FeedEvent::Trade(trade, _) => {
                    let record = state.source_record_mut(&trade.source);
                    for fact in record.facts.facts_implied_by_trade(record.received.last(), trade) {
                        state.record_venue_fact(&trade.source, fact);
                    }
                    state.source_record_mut(&trade.source).receive(trade);
                }
                FeedEvent::GapLost { source, ids } => {
                    state.source_record_mut(source).lost.insert_range(*ids)
                }
                FeedEvent::Watermark { .. }
                | FeedEvent::GapOpened { .. }
                | FeedEvent::GapClosed { .. }
                | FeedEvent::Evidence { .. } => {}
            }
        }
    }

    /// Records what a venue revealed about a source: its latest trade, skipped ids or a numbering restart. Returns
    /// whether the information was new.
    pub fn record_venue_fact(&self, source: &Source, fact: Fact) -> bool {
        lock(&self.0).record_venue_fact(source, fact)
    }

    /// Returns a source's skipped ids, lost ids and known trade times, which determine the time ranges for which no
    /// trade is missing.
    pub fn id_evidence(&self, source: &Source) -> IdEvidence {
        let (not_issued, lost) = (self.not_issued(source), self.lost(source));
        let state = lock(&self.0);
        let Some(record) = state.sources.get(source) else { return IdEvidence::default() };
        let (venue_latest, times_us) = (record.facts.latest, record.times_us.clone());
        let not_recorded = lost.within(&record.facts.not_recorded);
        IdEvidence { not_issued, lost, not_recorded, venue_latest, times_us }
    }

    /// Returns the ids that the venue skipped. Excludes ids that any event log holds, even if the venue omits them.
    pub fn not_issued(&self, source: &Source) -> IdSet {
        let state = lock(&self.0);
        let skipped =
            state.sources.get(source).map(|it| &it.facts.not_issued).filter(|it| !it.is_empty());
        skipped.map(|skipped| skipped.without(&state.available(source))).unwrap_or_default()
    }

    /// Returns the halts of a source and the restarts of its numbering.
    pub fn interruptions(&self, source: &Source) -> Vec<Interruption> {
        lock(&self.0).sources.get(source).iter().flat_map(|it| it.facts.interruptions()).collect()
    }

    /// Returns whether the venue has restarted its trade numbering since it issued `id`.
    pub fn has_series_ended(&self, source: &Source, id: TradeId) -> bool {
        let first = lock(&self.0).sources.get(source).and_then(|it| it.facts.series);
        first.is_some_and(|first| id.0 < series::offset(first.id))
    }

    /// Removes the trades that happened after the venue restarted its numbering but have ids of the old numbering. The
    /// coverage repair refetches them with correct ids.
    pub fn remove_misnumbered(&self, events: &mut Vec<LoggedEvent>) {
        let state = lock(&self.0);
        events.retain(|logged| match &logged.event {
            FeedEvent::Trade(trade, _) => {
                let record = state.sources.get(&trade.source);
                !record.is_some_and(|it| it.facts.is_misnumbered(trade.id_and_time()))
            }
            _ => true,
        });
    }

    pub(super) fn venue_facts_since(&self, change: u64) -> VenueFactsPage {
        let state = lock(&self.0);
        let change = if change > state.venue_fact_changes { 0 } else { change };
        let sources = state.sources.iter();
        let facts = sources.flat_map(|(source, it)| {
            it.facts.changed_since(change).map(|fact| (source.clone(), fact))
        });
        VenueFactsPage { change: state.venue_fact_changes, facts: facts.collect() }
    }

    /// Returns the first trade of the current numbering, for each source whose venue has restarted it.
    pub(super) fn series_starts(&self) -> Vec<(Source, TradeIdAndTime)> {
        let start =
            |(source, it): (&Source, &SourceRecord)| Some((source.clone(), it.facts.series?));
        lock(&self.0).sources.iter().filter_map(start).collect()
    }

    /// Records, by source, the last id in segments that the log has deleted.
    pub fn set_deleted(&self, deleted_to: BTreeMap<Source, TradeId>) {
        let mut state = lock(&self.0);
        for (source, id) in deleted_to {
            state.source_record_mut(&source).deleted_to = Some(id);
        }
    }

    /// Marks ids as not received, after a search of the event log did not find them.
    pub fn mark_not_received(&self, absent: &SourceIds) {
        let mut state = lock(&self.0);
        for (source, ids) in absent {
            let record = state.source_record_mut(source);
            record.received = record.received.without(ids);
        }
    }

    pub fn mark_lost(&self, source: &Source, ids: &IdSet) {
        lock(&self.0).source_record_mut(source).lost.insert_all(ids);
    }

    /// Returns the ids that the log has ever received.
    pub fn received(&self, source: &Source) -> IdSet {
        lock(&self.0).sources.get(source).map(|it| it.received.clone()).unwrap_or_default()
    }

    /// Returns, for each source, the lowest id that the log has ever received and the last id of its absences. Other
    /// regions may have begun or resumed recording earlier than these.
    pub fn recording_starts(&self) -> BTreeMap<Source, (TradeId, Option<TradeId>)> {
        let start = |(source, it): (&Source, &SourceRecord)| {
            Some((source.clone(), (it.received.first()?, it.facts.not_recorded.last())))
        };
        lock(&self.0).sources.iter().filter_map(start).collect()
    }

    /// Returns the ids that the log still holds.
    pub fn retained(&self, source: &Source) -> IdSet {
        lock(&self.0).sources.get(source).map(SourceRecord::retained).unwrap_or_default()
    }

    /// Returns the ids below the last received one that the log should have and lacks, lost ones included.
    pub fn missing(&self, source: &Source) -> IdSet {
        self.missing_from(source, self.first_in_log(source))
    }

    /// Returns the missing ids, except earlier trades that a backfill still has time to fetch.
    pub fn overdue_ids(&self, source: &Source) -> IdSet {
        let first = lock(&self.0).sources.get(source).and_then(SourceRecord::first_expected_id);
        self.missing_from(source, first.max(self.first_in_log(source)))
    }

    fn missing_from(&self, source: &Source, first: Option<TradeId>) -> IdSet {
        let received = self.received(source);
        let expected = first.zip(received.last()).map(|(first, last)| IdSet::span(first, last));
        expected.unwrap_or_default().without(&received).without(&self.not_issued(source))
    }

    /// Returns the ids that are marked as lost, except those that any event log holds.
    pub fn lost(&self, source: &Source) -> IdSet {
        let state = lock(&self.0);
        let record = state.sources.get(source).filter(|it| !it.lost.is_empty());
        record
            .map(|it| it.lost.without(&it.facts.not_issued).without(&state.available(source)))
            .unwrap_or_default()
    }

    /// Returns the part of [`Self::lost`] that is from times when the source was not followed.
    pub fn not_recorded(&self, source: &Source) -> IdSet {
        let marked = lock(&self.0).sources.get(source).map(|it| it.facts.not_recorded.clone());
        marked
            .filter(|it| !it.is_empty())
            .map(|it| it.within(&self.lost(source)))
            .unwrap_or_default()
    }

    /// Returns the ids that this or another event log holds.
    pub fn available(&self, source: &Source) -> IdSet {
        lock(&self.0).available(source)
    }

    /// Returns the ids that a region's event logs hold, as last reported.
    pub fn available_in(&self, region: &RegionName, source: &Source) -> IdSet {
        let state = lock(&self.0);
        let peers = state.peers.iter().filter(|peer| peer.region == *region);
        peers.filter_map(|peer| peer.available.get(source)).flat_map(IdSet::ranges).collect()
    }

    /// Returns the first id that the log should have: its own first, or an earlier one that another log holds.
    pub fn first_in_log(&self, source: &Source) -> Option<TradeId> {
        lock(&self.0).first_in_log(source)
    }

    /// Returns the first trade id that a scope should have. That is the first live trade that the scope ever held,
    /// unless an event log holds an earlier trade; such an earlier trade counts only from the id `due_from` on.
    /// Imported history before the first live trade may have gaps. With `is_own_log_private`, this worker's log does not
    /// count, because a holder in another region cannot get its trades.
    pub fn first_in_tier(
        &self,
        scope: &ScopeId,
        source: &Source,
        stored: &IdSet,
        due_from: TradeId,
        is_own_log_private: bool,
    ) -> Option<TradeId> {
        let mut state = lock(&self.0);
        let available = match is_own_log_private {
            true => state.first_in_other_logs(source),
            false => state.available(source).first(),
        };
        let available = available.map(|first| first.max(due_from));
        let record = state.sources.get_mut(source)?;
        let live = IdSet::span(*record.times_us.first_key_value()?.0, TradeId::MAX);
        let known = record.tier_starts.get(scope).copied();
        let held = known.into_iter().chain(stored.within(&live).first()).min();
        // A log's earlier trade is not remembered: if that log loses it, the holder may never learn of it.
        record.tier_starts.extend(held.map(|first| (scope.clone(), first)));
        held.into_iter().chain(available).min()
    }

    /// Returns the highest live id that a tier has removed by expiring data older than `before`.
    pub fn last_expired_id(
        &self,
        source: &Source,
        stored: &IdSet,
        before: WallTime,
    ) -> Option<TradeId> {
        let before_us = Some(before.micros()).filter(|it| *it > Micros::ZERO)?;
        let state = lock(&self.0);
        let times_us = &state.sources.get(source)?.times_us;
        let (first, _) = times_us.first_key_value().filter(|(_, at_us)| **at_us < before_us)?;
        match stored.within(&IdSet::span(*first, TradeId::VENUE_MAX)).first() {
            Some(kept) => kept.checked_sub(1),
            None => times_us.iter().rfind(|(_, at_us)| **at_us < before_us).map(|(id, _)| *id),
        }
    }

    /// Returns, by source, the range from the first id that the event log should have to the highest id that any region
    /// has received. Only this call extends the range to another region's earlier ids, after [`BACKFILL_GRACE`].
    pub fn advance_expected_ranges(&self, now: BootTime) -> BTreeMap<Source, IdRange> {
        let mut state = lock(&self.0);
        let mut known = BTreeMap::new();
        for source in state.sources.keys().cloned().collect::<Vec<_>>() {
            let Some(lowest) = state.first_in_log(&source) else { continue };
            let others = state.peers.iter().filter_map(|peer| peer.available.get(&source)?.last());
            let others = others.max();
            let record = state.source_record_mut(&source);
            let first = record.advance_start(lowest, now);
            // Ignore another region's ids from after a numbering restart that this region does not know of yet.
            // Otherwise the whole jump in ids would count as missing trades.
            let series =
                record.received.last().max(record.facts.series.map(|it| it.id)).map(series::offset);
            let others =
                others.filter(|id| series.is_none_or(|known| series::offset(*id) <= known));
            let last = others.max(record.received.last());
            known.extend(last.map(|last| (source, IdRange { first: first.min(last), last })));
        }
        known
    }

    /// Returns the time range in which the trades with these ids must have happened.
    pub fn times_around(&self, source: &Source, ids: IdRange) -> RangeInclusive<Micros> {
        let state = lock(&self.0);
        let times = state.sources.get(source).map(|it| &it.times_us);
        let from = times.and_then(|it| it.range(..=ids.first).next_back());
        let to = times.and_then(|it| it.range(ids.last..).next());
        from.map_or(Micros::ZERO, |it| *it.1)..=to.map_or(Micros::MAX, |it| *it.1)
    }

    /// Checks that imported trades, given as `(id, time)` pairs, are in order with the live trades. Describes the first
    /// trade that is not.
    pub fn find_order_contradiction(
        &self,
        source: &Source,
        mut trades: impl Iterator<Item = (TradeId, Micros)>,
    ) -> Option<String> {
        /// Allows for rounded times in imported files, and for venue times that step back slightly.
        const TOLERANCE_US: Micros = Micros::MINUTE;
        let times = lock(&self.0).sources.get(source)?.times_us.clone();
        let newest = *times.last_key_value()?.0;
        trades.find_map(|(id, at_us)| {
            let Some((_, after_us)) = times.range(id..).next() else {
                return Some(format!("id {id} is above the newest live trade, {newest}"));
            };
            let before_us =
                times.range(..=id).next_back().map_or(Micros::ZERO, |(_, at_us)| *at_us);
            let fits = before_us.saturating_sub(TOLERANCE_US) <= at_us
                && at_us <= after_us.saturating_add(TOLERANCE_US);
            let at = at_us.wall();
            (!fits).then(|| format!("id {id} at {at} is out of order with the live trades"))
        })
    }

    /// Returns the time of the first trade that any region has received live.
    pub fn first_time_us(&self, source: &Source) -> Option<Micros> {
        lock(&self.0).sources.get(source)?.times_us.first_key_value().map(|it| *it.1)
    }

    /// Returns the newest trade of a source that any region has reported, as id and time.
    pub fn last_trade(&self, source: &Source) -> Option<(TradeId, Micros)> {
        let state = lock(&self.0);
        state.sources.get(source)?.times_us.last_key_value().map(|(id, at_us)| (*id, *at_us))
    }

    /// Returns the sources that a region's workers follow and may share with this region.
    pub fn sources_followed_in(&self, region: &RegionName) -> BTreeSet<Source> {
        let state = lock(&self.0);
        let peers = state.peers.iter().filter(|peer| peer.region == *region);
        peers.flat_map(|peer| peer.follows.iter().cloned()).collect()
    }

    /// If another worker reports that a source's data must stay in one region, returns that region.
    pub fn reported_home_region(&self, source: &str) -> Option<RegionName> {
        let (state, hash) = (lock(&self.0), Hash::of(source.as_bytes()));
        let mut resident = state.peers.iter().flat_map(|peer| &peer.resident);
        resident.find(|(known, _)| *known == hash).map(|(_, home)| home.clone())
    }

    pub(super) fn summary_of(&self, source: &Source) -> SourceSummary {
        let record = lock(&self.0).sources.get(source).cloned().unwrap_or_default();
        let mark = |(id, at_us): (&TradeId, &Micros)| (*id, *at_us);
        let (first, last) = (record.times_us.first_key_value(), record.times_us.last_key_value());
        let ends = first.map(mark).zip(last.map(mark));
        let available = record.retained();
        SourceSummary { source: source.clone(), available, lost: record.lost, ends }
    }

    /// Records another worker's coverage summary.
    pub(super) fn record_summary(
        &self,
        region: &RegionName,
        summary: CoverageSummary,
        now: WallTime,
    ) {
        let CoverageSummary { worker, sources, conflicts, resident } = summary;
        conflicts.into_iter().for_each(|conflict| self.add_conflict(conflict));
        let mut state = lock(&self.0);
        let (mut follows, mut available) = (BTreeSet::new(), SourceIds::new());
        for SourceSummary { source, available: ids, lost, ends } in sources {
            let record = state.source_record_mut(&source);
            record.lost.insert_all(&lost);
            if let Some((first, last)) = ends {
                record.extend_times(first, last);
            }
            follows.insert(source.clone());
            available.insert(source, ids);
        }
        state.peers.retain(|peer| {
            (&peer.region, &peer.worker) != (region, &worker)
                && now.since(peer.heard_at) < PEER_EXPIRY
        });
        let (region, heard_at) = (region.clone(), now);
        state.peers.push(PeerRecord { region, worker, heard_at, follows, resident, available });
    }

    /// Records a conflict, unless a higher-ranking decision about the same trade is known.
    pub fn add_conflict(&self, conflict: Conflict) {
        let conflicts = &mut lock(&self.0).conflicts;
        let rank = |it: &Conflict| (it.decided_by, it.found_at);
        match conflicts.iter_mut().find(|known| is_same_id(&known.kept, &conflict.kept)) {
            Some(known) if rank(known) < rank(&conflict) => *known = conflict,
            Some(_) => {}
            None => conflicts.push(conflict),
        }
        conflicts.sort_by_key(|it| std::cmp::Reverse(it.found_at));
        conflicts.truncate(CONFLICTS_MAX);
    }

    pub fn conflicts(&self) -> Vec<Conflict> {
        lock(&self.0).conflicts.clone()
    }

    /// Where regions had different versions of a trade, replaces the losing version in `trades` with the winning one. A
    /// search of the event log finds the version that was stored first, which may be the losing one.
    pub fn apply_corrections(&self, trades: &mut [Trade]) {
        for conflict in lock(&self.0).conflicts.iter().filter(|it| it.is_decided()) {
            let wrong = trades.iter_mut().filter(|trade| is_same_id(trade, &conflict.kept));
            wrong.for_each(|trade| trade.clone_from(&conflict.kept));
        }
    }
}

impl State {
    fn source_record_mut(&mut self, source: &Source) -> &mut SourceRecord {
        self.sources.entry(source.clone()).or_default()
    }

    fn record_venue_fact(&mut self, source: &Source, fact: Fact) -> bool {
        let change = self.venue_fact_changes + 1;
        let record = self.source_record_mut(source);
        if !record.facts.apply(fact, change) {
            return false;
        }
        match fact {
            Fact::SeriesBegan(_) => record.forget_misnumbered(),
            Fact::NotRecorded(ids) => record.lost.insert_range(ids),
            Fact::Latest(_) | Fact::NotIssued(_) => {}
        }
        self.venue_fact_changes = change;
        true
    }

    fn first_in_log(&self, source: &Source) -> Option<TradeId> {
        let own = self.sources.get(source).and_then(|it| it.received.first());
        self.first_in_other_logs(source).into_iter().chain(own).min()
    }

    fn first_in_other_logs(&self, source: &Source) -> Option<TradeId> {
        self.peers.iter().filter_map(|peer| peer.available.get(source)?.first()).min()
    }

    /// Returns the ids that this or another event log holds.
    fn available(&self, source: &Source) -> IdSet {
        let mut ids = self.sources.get(source).map(SourceRecord::retained).unwrap_or_default();
        let others = self.peers.iter().filter_map(|peer| peer.available.get(source));
        others.for_each(|it| ids.insert_all(it));
        ids
    }
}

impl SourceRecord {
    fn receive(&mut self, trade: &Trade) {
        if self.facts.is_misnumbered(trade.id_and_time()) || !self.received.insert(trade.id) {
            return;
        }
        self.facts.not_issued.remove(trade.id);
        self.times_us.insert(trade.id, trade.at_us);
        let first = trade.id.saturating_sub(1).max(TradeId(1));
        for id in (IdRange { first, last: trade.id.saturating_add(1) }).each() {
            if self.received.contains_all(IdRange { first: id - 1, last: id.saturating_add(1) }) {
                self.times_us.remove(&id);
            }
        }
    }

    fn forget_misnumbered(&mut self) {
        let is_wrong = |id: &TradeId, at_us: &mut Micros| {
            self.facts.is_misnumbered(TradeIdAndTime { id: *id, at_us: *at_us })
        };
        for (id, _) in self.times_us.extract_if(.., is_wrong).collect::<Vec<_>>() {
            self.received.range_containing(id).inspect(|run| self.received.remove_range(*run));
            (self.due_from, self.due_next) = (None, None);
            self.tier_starts.clear();
        }
    }

    fn first_expected_id(&self) -> Option<TradeId> {
        self.due_from.or(self.received.first())
    }

    /// Returns the first id that the event log should have by now. If `lowest` is below that id, `lowest` takes its
    /// place once [`BACKFILL_GRACE`] has passed.
    fn advance_start(&mut self, lowest: TradeId, now: BootTime) -> TradeId {
        let aged = self.due_next.take_if(|(since, _)| now - *since >= BACKFILL_GRACE);
        self.due_from = self.first_expected_id().into_iter().chain(aged.map(|(_, id)| id)).min();
        if self.due_from.is_none_or(|first| lowest < first) {
            self.due_next.get_or_insert((now, lowest));
        }
        self.due_from.unwrap_or(lowest)
    }

    fn retained(&self) -> IdSet {
        self.received
            .without(&self.deleted_to.map(|id| IdSet::span(TradeId::ZERO, id)).unwrap_or_default())
    }

    /// Records the id and time of the first and the last trade that another region knows.
    fn extend_times(&mut self, first: (TradeId, Micros), last: (TradeId, Micros)) {
        if self.times_us.first_key_value().is_none_or(|(id, _)| first.0 < *id) {
            self.times_us.insert(first.0, first.1);
        }
        let known = self.times_us.last_key_value().map(|(id, _)| *id);
        if known.is_none_or(|id| id < last.0) {
            // Replace the entry from the previous summary, so that entries do not accumulate.
            if self.times_us.len() > 1 && known.is_some_and(|id| !self.received.contains(id)) {
                self.times_us.pop_last();
            }
            self.times_us.insert(last.0, last.1);
        }
    }
}

fn is_same_id(a: &Trade, b: &Trade) -> bool {
    a.id == b.id && a.source == b.source
}

fn read(disk: &dyn Disk) -> io::Result<Option<State>> {
    if !disk.exists(Path::new(LEDGER_FILE))? {
        return Ok(None);
    }
    let SavedLedger { sources, peers, conflicts } =
        serde_json::from_slice(checksum::verify(&disk.read(Path::new(LEDGER_FILE))?)?)?;
    Ok(Some(State {
        sources: sources.into_iter().collect(),
        peers,
        conflicts,
        venue_fact_changes: 0,
    }))
}

/// Returns the id and time of the oldest trade that the log holds of each source.
fn oldest_trades(
    log: &EventLog,
    mut sources: BTreeSet<Source>,
) -> Result<BTreeMap<Source, (TradeId, Micros)>, EventLogError> {
    let (mut found, mut at) = (BTreeMap::new(), LogOffset::default());
    while let Some(start) =
        sources.iter().map(|source| log.start_offset_for(source, TradeId::ZERO)).min()
    {
        let from = at.max(start);
        let (events, next) = log.read(from)?;
        for event in events {
            if let FeedEvent::Trade(trade, _) = event
                && sources.remove(&trade.source)
            {
                found.insert(trade.source, (trade.id, trade.at_us));
            }
        }
        if next == from {
            break;
        }
        at = next;
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingest::feed::Via;
    use crate::testkit::{TestWorkersState, WEST, source};

    #[test]
    fn earlier_trades_become_overdue_after_the_backfill_grace() {
        let (ledger, btc) = (Ledger::default(), source("BTC/USD"));
        let trade = Trade {
            id: TradeId(50),
            ..TestWorkersState::default().issue_trade(btc.clone(), Micros(1))
        };
        ledger.record_events(&[FeedEvent::Trade(trade, Via::Feed)]);
        let (available, lost) = (IdSet::span(TradeId(10), TradeId(50)), IdSet::new());
        let theirs = SourceSummary { source: btc.clone(), available, lost, ends: None };
        let (worker, conflicts, resident) = Default::default();
        let summary = CoverageSummary { worker, sources: vec![theirs], conflicts, resident };
        ledger.record_summary(&WEST.into(), summary, WallTime(0));
        let at = |seconds| {
            ledger.advance_expected_ranges(BootTime(0) + Duration::from_secs(seconds))[&btc].first
        };
        assert_eq!((at(0).0, at(14).0, ledger.overdue_ids(&btc).count()), (50, 50, 0));
        assert_eq!(
            (at(15).0, ledger.overdue_ids(&btc)),
            (10, IdSet::span(TradeId(10), TradeId(49)))
        );
    }

    #[test]
    fn a_scope_need_not_have_the_earlier_trades_of_a_private_log() {
        let (ledger, btc) = (Ledger::default(), source("BTC/USD"));
        let trade = TestWorkersState::default().issue_trade(btc.clone(), Micros(1));
        ledger.record_events(&[FeedEvent::Trade(Trade { id: TradeId(9), ..trade }, Via::Feed)]);
        let stored = IdSet::span(TradeId(10), TradeId(50));
        let first = |scope: &str, is_private| {
            ledger.first_in_tier(&scope.parse().unwrap(), &btc, &stored, TradeId(9), is_private)
        };
        assert_eq!(first("warm/global", true), Some(TradeId(10)));
        assert_eq!(first("warm/eu", false), Some(TradeId(9)));
    }
}
