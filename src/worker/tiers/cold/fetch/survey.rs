//! Reads what a cold scope has recorded and fetched. All remaining work is derived from this.

use super::FetchScope;
use super::needs::{Supply, minutes};
use crate::ingest::candles::CandleOffer;
use crate::ingest::ids::IdSet;
use crate::ingest::ids::MinuteSet;
use crate::ingest::ids::MinuteSpan;
use crate::ingest::model::{IdRange, Source};
use crate::ingest::sequence::SHORT_GAP_MAX_US;
use crate::storage::fenced_log::store::StoreError;
use crate::tiers::cold::versions::IdsBySource;
use crate::tiers::ledger::Ledger;
use crate::tiers::sources::SourceSet;
use cryptorun_archive::delta::external_spans::ExternalSpans;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::tables::candles::CandleOrigin;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::market_time::Minute;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::trade_id::TradeId;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// A source without news for this many minutes was away, as when the host was off. Its candles are due at once, although
/// only its next trade will show the gap.
const SILENT_MINUTES_MAX: u64 = 60;
/// A minute after every real one, at which arithmetic does not overflow.
pub(super) const END_OF_TIME: Minute = Minute(Micros::MAX.minute().0 / 2);

pub(super) struct Survey {
    /// The earlier of the cluster's and the venues' time.
    pub now: WallTime,
    /// The start of the scope's retention.
    pub kept_from: WallTime,
    pub sources: Arc<SourceSet>,
    expired_before: WallTime,
    spans: Arc<ExternalSpans>,
    trade_ids: IdsBySource,
    ledger: Arc<Ledger>,
}

impl Survey {
    pub async fn read(scope: &FetchScope) -> Result<Self, StoreError> {
        let FetchScope { sink, session, cold, ledger, sources } = scope;
        let read = cold
            .versions
            .run_query(|store| Ok((store.external_spans(u64::MAX)?, store.trade_ids()?)));
        let (spans, trade_ids) = read.await?;
        let cluster_time = session.cluster_time();
        let retention = session.directive(sink.scope()).and_then(|it| it.retention);
        let expired_before = sink.view().proofs.expired_before();
        Ok(Self {
            now: session.venue_time().map_or(cluster_time, |it| it.min(cluster_time)),
            kept_from: retention.map_or(expired_before, |it| expired_before.max(cluster_time - it)),
            sources: sources.snapshot(),
            expired_before,
            spans,
            trade_ids,
            ledger: Arc::clone(ledger),
        })
    }

    pub fn supply(&self, source: &Source, listed_from: BTreeMap<Interval, Minute>) -> Supply {
        let mut stored = BTreeMap::<Interval, MinuteSet>::new();
        let spans = self.spans.get(&source.to_string()).into_iter().flatten();
        for span in spans.filter(|it| it.origin == CandleOrigin::Venue) {
            let covered = minutes(span.times.start.next_whole_minute()..span.times.end.minute());
            stored.entry(span.interval).or_default().insert_all(&covered);
        }
        Supply {
            offer: CandleOffer::of(source.venue),
            now_us: self.now.micros(),
            kept_from: self.kept_from.micros().next_whole_minute(),
            stored,
            listed_from,
        }
    }

    /// Returns the minutes that the scope has not fully recorded from the live feed. They reach to [`END_OF_TIME`] if
    /// the scope has no live trade of the source, or none since an absence.
    pub fn unrecorded(&self, source: &Source) -> MinuteSet {
        let (evidence, stored) = (self.ledger.id_evidence(source), &self.trade_ids(source));
        let live = evidence.live_ids(stored);
        let known = live.first().and_then(|first| evidence.times_us.range(first..).next());
        let (Some(first), Some(last), Some((_, first_us))) = (live.first(), live.last(), known)
        else {
            return minutes(Minute::ZERO..END_OF_TIME);
        };
        let mut spans_us = Vec::new();
        if self.ledger.last_expired_id(source, stored, self.expired_before).is_none() {
            // Until the table has a live trade, the feed's first one may be from before the source joined this scope.
            let is_committed =
                self.trade_ids.get(&source.to_string()).is_some_and(|it| it.contains(first));
            let added = self.sources.changes.added.get(source).filter(|_| !is_committed);
            spans_us.push(
                Micros::ZERO
                    ..added
                        .map_or(Micros::ZERO, |at| at.micros())
                        .max(*first_us)
                        .saturating_add(Micros(1)),
            );
        }
        for ids in IdSet::span(first, last).without(&live).without(&evidence.not_issued).ranges() {
            let (from_us, to_us) = self.ledger.times_around(source, ids).into_inner();
            if to_us.saturating_sub(from_us) > SHORT_GAP_MAX_US || evidence.lost.contains_any(ids) {
                spans_us.push(from_us..to_us.saturating_add(Micros(1)));
            }
        }
        spans_us.extend(self.absences_us(source));
        let is_halted = evidence.venue_latest.is_some_and(|it| it.is_halted);
        if !self.sources.current.contains(source) || !is_halted && self.known_to(source).is_none() {
            let around = self.ledger.times_around(source, IdRange { first: last, last });
            spans_us.push(*around.start()..Micros::MAX);
        }
        let whole = |it: Range<Micros>| MinuteSpan {
            first: it.start.minute(),
            last: (it.end.saturating_sub(Micros(1)).minute()).min(END_OF_TIME - 1),
        };
        spans_us.into_iter().map(whole).collect()
    }

    /// Returns the minute up to which a source's live trades are known, which is about the time of its factors.
    /// Returns `None` after an absence.
    pub fn known_to(&self, source: &Source) -> Option<Minute> {
        let evidence = self.ledger.id_evidence(source);
        let traded_us = evidence.times_us.last_key_value().map(|(_, at_us)| *at_us);
        let minute = traded_us.max(evidence.venue_latest.map(|it| it.to_us))?.minute();
        (minute + SILENT_MINUTES_MAX >= self.now.micros().minute()).then_some(minute)
    }

    /// Returns the ids of a source's trades that the table has or is about to get from the live feed.
    pub fn trade_ids(&self, source: &Source) -> IdSet {
        let mut ids = self.trade_ids.get(&source.to_string()).cloned().unwrap_or_default();
        if self.sources.current.contains(source) {
            let live = self.ledger.id_evidence(source).live_ids(&ids);
            let later = IdSet::span(live.last().unwrap_or(TradeId::ZERO), TradeId::MAX);
            ids.insert_all(&self.ledger.received(source).within(&later));
        }
        ids
    }

    /// Returns the times between a source's leaving and rejoining the scope's rule. Until its next trade, no gap in
    /// the ids shows them.
    fn absences_us(&self, source: &Source) -> Vec<Range<Micros>> {
        let spans = self.sources.spans.iter();
        let own: Vec<_> = spans
            .filter(|it| it.symbol == source.symbol && it.venue == source.venue.as_str())
            .collect();
        let between = own
            .windows(2)
            .filter_map(|two| Some(two[0].until?.micros()..two[1].since.micros() + Micros(1)));
        between.collect()
    }
}
