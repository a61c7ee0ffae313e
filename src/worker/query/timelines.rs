//! Builds each selected source's [`Timeline`], which says which time ranges may be missing trades and why, and
//! summarizes the timelines for a response.

use super::history::TableSnapshot;
use crate::ingest::ids::IdSet;
use crate::ingest::ids::MinuteSpan;
use crate::ingest::model::Source;
use crate::storage::fenced_log::proofs::{Proofs, SourceProof};
use crate::tiers::hot::HotTier;
use crate::tiers::quality::{Bridge, ExternalCover, Hole, Timeline};
use crate::tiers::warm::damage::DamagedCandles;
use crate::tiers::warm::extent::Extent;
use cryptorun_archive::file::scan::Selection;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::responses::WithheldMinute;
use cryptorun_archive::tables::candles::CandleOrigin;
use cryptorun_archive::tables::trades::synthetic_ids::{is_synthetic_id, synthetic_id_time};
use cryptorun_core::model::slo::Objective;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::quality::{DataVerdict, UnprovenReason};
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::types::trade_id::TradeId;
use std::ops::Range;

const WITHHELD_MAX: usize = 1_000;

/// The combined data quality of all sources in a response.
#[derive(Clone, Default)]
pub struct QualitySummary {
    /// The time up to which all sources are known to have every trade; `None` if no source is recorded live.
    pub proven_to: Option<WallTime>,
    pub verdict: DataVerdict,
    pub withheld: Vec<WithheldMinute>,
}

/// Returns the age from which the proof of a pair's candles is overdue, given that age for its trades.
pub fn candles_overdue_after(of_trades: Millis) -> Millis {
    Millis(of_trades.0 + Objective::WarmLag.thresholds().target)
}

/// Returns the data quality over time of a source's candles. `withheld_us` are the open times of the candles that are
/// not served.
pub fn of_candles(
    hot: &HotTier,
    source: &Source,
    (extent, proofs): (Option<&Extent>, &Proofs),
    (damage, withheld_us): (&DamagedCandles, Vec<Micros>),
    history: Option<&TableSnapshot>,
    now: WallTime,
) -> Timeline {
    // Records written before cluster version 5 have only a watermark and do not say how far their trades are complete.
    // For those, work this out from what the venue has reported to this region.
    let proof = proofs.get(source).map(|proof| match extent.filter(|_| proof.last_id.is_none()) {
        Some(it) => {
            hot.ledger().id_evidence(source).extend_proof(proof, &it.ids, it.newest_trade, now)
        }
        None => proof,
    });
    let name = source.to_string();
    let external = history.and_then(|it| it.external.get(&name));
    let bridged =
        extent.and_then(|it| prove_after_holes(hot, source, (it, proof?), external?, now));
    let proof = bridged.map(|it| it.0).or(proof);
    let allowed = candles_overdue_after(hot.overdue_after(source.venue));
    let is_overdue = proof.is_some_and(|it| now.since(it.proven_to) > allowed);
    let in_tables = history.and_then(|it| it.ids.get(&name));
    let expired_before = proofs.expired_before();
    let last_expired =
        extent.and_then(|it| hot.ledger().last_expired_id(source, &it.ids, expired_before));
    let live_from_us = match extent {
        // The oldest remaining candle is complete, so no trade occurred between the retention cutoff and that candle.
        Some(it) if last_expired.is_some() && it.live_from_us == it.first_us => {
            it.first_us.min(expired_before.micros())
        }
        _ => extent.map_or(Micros::MAX, |it| it.live_from_us),
    };
    let linked_to_us = extent.map_or(Micros::ZERO, |it| match proof {
        Some(_) => it.gaps_detectable_to_us,
        // The records no longer have a removed source's proof, but its last candle keeps the result.
        None => it.gaps_detectable_to_us.max(it.complete_to_us),
    });
    let timeline = Timeline::new(proof, live_from_us, linked_to_us, is_overdue);
    let timeline =
        timeline.with_minutes_awaiting_rebuild(history.and_then(|it| it.stale_minutes.get(&name)));
    let timeline = match extent.filter(|it| !it.holes.is_empty()) {
        Some(extent) => {
            timeline.with_holes(&extent.holes, &hot.ledger().id_evidence(source), in_tables)
        }
        None => timeline,
    };
    let quarantined = extent.into_iter().flat_map(|it| it.quarantined_us.iter().copied());
    let continues = last_expired.is_none_or(|id| {
        in_tables.is_some_and(|ids| ids.contains(id))
            || hot.ledger().not_issued(source).contains(id)
    });
    let timeline = match history.filter(|_| expired_before.0 == 0) {
        Some(history) => timeline.with_expired(history.proofs.expired_before(), true),
        None => timeline.with_expired(expired_before, continues),
    };
    timeline
        .with_hidden_tables(history.is_some_and(|it| it.is_hidden))
        .with_withheld_minutes(quarantined.chain(withheld_us))
        .with_disputed_minutes(damage.disputed_times(source))
        .with_imported(ranges_imported_without_ids(in_tables))
        .with_external(external)
        .with_bridge(bridged.map(|it| it.1))
}

/// Returns the data quality over time of a source's trades in the cold tables and, if `with_log` is set, of its later
/// trades in the event log.
pub fn of_trades(
    hot: &HotTier,
    source: &Source,
    history: &TableSnapshot,
    with_log: bool,
    now: WallTime,
) -> Timeline {
    let (evidence, in_tables) =
        (hot.ledger().id_evidence(source), history.ids.get(&source.to_string()));
    let mut held = in_tables.map(|ids| evidence.live_ids(ids)).unwrap_or_default();
    let mut proof = history.proofs.get(source).unwrap_or_default();
    let mut allowed = hot.overdue_after(source.venue);
    if with_log {
        let later = IdSet::span(held.last().map_or(TradeId::ZERO, |last| last + 1), TradeId::MAX);
        held.insert_all(&hot.ledger().retained(source).within(&later));
        proof = evidence.extend_proof(proof, &held, None, now);
    } else {
        allowed.0 += Objective::ColdLag.thresholds().target;
    }
    let hole = |ids| {
        let times = hot.ledger().times_around(source, ids);
        Hole { ids, times: *times.start()..times.end().saturating_add(Micros(1)) }
    };
    let holes: Vec<Hole> = held.holes().without(&evidence.not_issued).ranges().map(hole).collect();
    let first = held.first().and_then(|first| evidence.times_us.range(first..).next());
    let live_from_us = first.map_or(Micros::MAX, |(_, at_us)| at_us.saturating_add(Micros(1)));
    let expired_before = history.proofs.expired_before();
    let last_expired = hot.ledger().last_expired_id(source, &held, expired_before);
    let live_from_us = match last_expired.filter(|id| !evidence.lost.contains(*id)) {
        Some(_) => history.kept_from_us(),
        None => live_from_us,
    };
    Timeline::new(Some(proof), live_from_us, Micros::ZERO, now.since(proof.proven_to) > allowed)
        .with_expired(expired_before, true)
        .with_hidden_tables(history.is_hidden)
        .with_holes(&holes, &evidence, None)
        .with_imported(ranges_imported_without_ids(in_tables))
}

/// Returns the data quality over time of a source that exists only in the cold tables.
pub fn of_history(history: &TableSnapshot, source: &str) -> Timeline {
    Timeline::without_live_record()
        .with_expired(history.proofs.expired_before(), true)
        .with_minutes_awaiting_rebuild(history.stale_minutes.get(source))
        .with_imported(ranges_imported_without_ids(history.ids.get(source)))
        .with_external(history.external.get(source))
}

/// Combines the data quality of a response's live sources during the selected times, for a reader of `interval`.
/// `verdicts` has those of its sources that exist only in the cold tables.
pub fn summarize<'a>(
    timelines: impl Iterator<Item = (&'a Source, &'a Timeline)> + Clone,
    interval: Interval,
    selection: &Selection,
    history: Option<&TableSnapshot>,
    mut verdicts: Vec<DataVerdict>,
) -> QualitySummary {
    let times = &selection.times;
    let followed = timelines.clone().filter(|(_, it)| it.proof.is_some());
    // A source that is no longer recorded counts only if it is named, or if there is no other. Otherwise it would make
    // every response for all symbols look stale.
    let ended = timelines.clone().filter(|(_, it)| it.proof.is_none());
    let named = ended.clone().filter(|(source, _)| {
        selection.needs(&source.symbol, followed.clone().map(|(source, _)| &source.symbol))
    });
    let named = named.filter_map(|(_, it)| it.proven_to()).filter(|end| end.micros() < times.end);
    let proofs = followed.clone().filter_map(|(_, it)| it.proof_time_for(interval, times));
    let proven_to =
        proofs.chain(named).min().or_else(|| ended.filter_map(|(_, it)| it.proven_to()).min());
    let mut withheld = Vec::new();
    for (source, timeline) in timelines {
        let before_live = MinuteSpan {
            first: times.start.minute(),
            last: times.end.min(timeline.live_from_us()).saturating_sub(Micros(1)).minute(),
        };
        let imported = history.and_then(|it| it.imported_minutes.get(&source.to_string()));
        // Whether an imported time range is complete shows only in its candles, which have not been read yet, so the
        // range is reported as `Imported`.
        let is_imported = imported.is_some_and(|minutes| minutes.contains_all(before_live));
        let is_in_tables = history.is_some_and(|it| {
            it.first_us.is_some_and(|first_us| first_us.max(it.kept_from_us()) <= times.start)
        });
        let verdict = timeline.verdict_at(interval, times.clone(), false);
        let at_best =
            |reason| DataVerdict::Unproven(reason).with_doubt(timeline.live_unproven_reason(times));
        verdicts.push(match verdict.doubt() {
            Some(UnprovenReason::NotRecorded) if is_imported => at_best(UnprovenReason::Imported),
            Some(UnprovenReason::Expired) if is_in_tables => at_best(UnprovenReason::Archived),
            _ => verdict,
        });
        let room = WITHHELD_MAX - withheld.len();
        withheld.extend(timeline.withheld_minutes(times).take(room).map(|open_us| {
            WithheldMinute {
                venue: source.venue.to_string(),
                symbol: source.symbol.to_string(),
                time: open_us.wall(),
            }
        }));
    }
    QualitySummary { proven_to, verdict: verdicts.into_iter().collect(), withheld }
}

/// Continues a proof after the holes at which it waits, if the venue's candles reach the end of each. Fetching the trades
/// of a long absence takes hours, and later data would look as old as the absence until then.
fn prove_after_holes(
    hot: &HotTier,
    source: &Source,
    (extent, proof): (&Extent, SourceProof),
    cover: &ExternalCover,
    now: WallTime,
) -> Option<(SourceProof, Bridge)> {
    let covered = cover.minutes(Some(CandleOrigin::Venue), Interval::Hour)?;
    let open = extent.holes.iter().filter(|it| Some(it.ids.last) > proof.last_id);
    let last = open
        .take_while(|it| covered.contains(it.times.end.saturating_sub(Micros(1)).minute()))
        .last()?;
    let resumed = SourceProof { last_id: Some(last.ids.last), ..proof };
    let resumed = hot.ledger().id_evidence(source).extend_proof(
        resumed,
        &extent.ids,
        extent.newest_trade,
        now,
    );
    Some((resumed, Bridge { stored_to: proof.proven_to, newest_us: extent.newest_trade?.at_us }))
}

fn ranges_imported_without_ids(ids: Option<&IdSet>) -> Vec<Range<Micros>> {
    let timed = ids
        .into_iter()
        .flat_map(|ids| ids.ranges().rev().take_while(|it| is_synthetic_id(it.first)));
    let mut files: Vec<_> = timed
        .map(|ids| synthetic_id_time(ids.first)..synthetic_id_time(ids.last) + Micros(1))
        .collect();
    files.reverse();
    files
}
