//! Says whether a scope followed a pair at a given time, and from when on that is known.

use super::replay::Replay;
use super::{DELISTED, HALTED, IMPORTED, TRADING, UNFOLLOWED};
use crate::query::candles::SourceView;
use crate::tiers::sources::SourceSet;
use cryptorun_archive::breaks::{BreakCause, Interruption};
use cryptorun_core::model::universe::{MEMBERS_MAX, SPANS_MAX, UniverseExit, UniverseSpan};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::quality::UnprovenReason;
use cryptorun_core::types::symbol::Symbol;
use cryptorun_core::types::time::{Millis, WallTime};
use std::collections::BTreeMap;
use std::sync::Arc;

/// How long after a delisting the holder may record it.
const DELISTING_DELAY: Millis = Millis::mins(1);

pub struct Memberships<'a> {
    sources: &'a SourceSet,
    /// The spans in which pairs were members of the scope's rule, by venue and symbol.
    spans: BTreeMap<(&'a str, &'a Symbol), Vec<&'a UniverseSpan>>,
    /// By venue, the time from which every span is known.
    recorded_since: BTreeMap<&'a str, WallTime>,
    replays: &'a [Arc<Replay>],
}

/// A source's place in its scope at one time.
pub(super) struct Standing {
    pub status: &'static str,
    pub in_universe: Option<bool>,
    pub is_reconstructed: bool,
}

impl<'a> Memberships<'a> {
    pub fn new(sources: &'a SourceSet) -> Self {
        let (mut spans, mut by_venue) =
            (BTreeMap::<_, Vec<_>>::new(), BTreeMap::<_, Vec<_>>::new());
        for span in sources.spans.iter() {
            spans.entry((span.venue.as_str(), &span.symbol)).or_default().push(span);
            by_venue.entry(span.venue.as_str()).or_default().push(span);
        }
        let since =
            by_venue.into_iter().filter_map(|(venue, it)| Some((venue, complete_since(&it)?)));
        Self { sources, spans, recorded_since: since.collect(), replays: &[] }
    }

    pub fn with_replays(self, replays: &'a [Arc<Replay>]) -> Self {
        Self { replays, ..self }
    }

    /// Returns the time from which the members of the scope's rule at a venue are recorded.
    pub fn recorded_since(&self, venue: &str) -> Option<WallTime> {
        self.recorded_since.get(venue).copied()
    }

    /// Returns a source's standing at `time`. `data_us` is the end of the data in question, or `u64::MAX` for the latest.
    pub(super) fn standing_at(
        &self,
        source: SourceView<'_>,
        time: WallTime,
        data_us: Micros,
    ) -> Standing {
        let (status, spans) = (self.status_at(source, time, data_us), self.spans_of(source));
        let is_named = source.live.is_some_and(|it| self.sources.is_named(&it.source));
        // A pair that has left is still recorded up to the next full minute.
        let end = source.live.and_then(|it| self.sources.changes.ends.get(&it.source));
        let has_left = end.is_some_and(|end| *end < time + Millis::mins(1))
            || !is_named && spans.iter().any(|it| it.since <= time);
        let is_recorded = self.recorded_since(source.venue).is_some_and(|since| since <= time);
        // A new pair's first trades reach back before its addition. A named one may also have been a member before.
        let added = source.live.and_then(|it| self.sources.changes.added.get(&it.source));
        let is_early = !has_left && data_us != Micros::MAX && added.is_some_and(|it| time < *it);
        let in_universe = match status {
            _ if spans.iter().any(|it| it.contains(time)) => Some(true),
            TRADING | HALTED if is_early => (!is_named && is_recorded).then_some(false),
            TRADING | HALTED => Some(!has_left),
            // A span that is not recorded ends only with the first trade after the pair's return.
            UNFOLLOWED
                if is_named && data_us != Micros::MAX && added.is_some_and(|it| *it <= time) =>
            {
                Some(true)
            }
            IMPORTED if data_us != Micros::MAX && (is_named || !is_recorded) => None,
            _ => Some(false),
        };
        let applies = |it: &&Arc<Replay>| {
            in_universe.is_none() && it.venue == source.venue && it.times.contains(&time)
        };
        let replayed =
            self.replays.iter().find(applies).map(|it| is_named || it.has(source.symbol, time));
        Standing {
            status,
            in_universe: in_universe.or(replayed),
            is_reconstructed: replayed.is_some(),
        }
    }

    /// Returns the times from each of a source's delistings until its return.
    pub(super) fn delistings(&self, source: SourceView<'_>) -> Vec<Interruption> {
        let spans = self.spans_of(source);
        let delisting = |span: &&UniverseSpan| {
            let until = span.until.filter(|_| span.ended_by == Some(UniverseExit::Delisted))?;
            let returned = spans.iter().map(|it| it.since).filter(|it| *it >= until).min();
            let end_us = returned.map_or(Micros::MAX, |it| it.micros() + Micros(1));
            Some(Interruption {
                cause: BreakCause::Delisting,
                times_us: (until - DELISTING_DELAY).micros()..end_us,
            })
        };
        spans.iter().filter_map(delisting).collect()
    }

    fn spans_of<'b>(&'b self, source: SourceView<'b>) -> &'b [&'b UniverseSpan] {
        self.spans.get(&(source.venue, source.symbol)).map_or(&[], Vec::as_slice)
    }

    fn status_at(&self, source: SourceView<'_>, time: WallTime, data_us: Micros) -> &'static str {
        let spans = self.spans_of(source);
        let last = spans.iter().filter(|it| it.since <= time).max_by_key(|it| it.since);
        let (timeline, is_latest) = (source.timeline, data_us == Micros::MAX);
        let is_recorded = match is_latest {
            true => timeline.proof.is_some(),
            false => {
                let reason =
                    timeline.verdict(data_us.saturating_sub(Micros(1))..data_us, false).doubt();
                data_us >= timeline.live_from_us() && reason != Some(UnprovenReason::NotRecorded)
                    || reason == Some(UnprovenReason::Expired)
            }
        };
        match last {
            Some(span) if !span.contains(time) && span.ended_by == Some(UniverseExit::Delisted) => {
                DELISTED
            }
            _ if is_latest && timeline.proof.is_some_and(|it| it.is_halted) => HALTED,
            Some(span) if span.contains(time) && (!is_latest || source.live.is_some()) => TRADING,
            _ if is_recorded => TRADING,
            Some(_) => UNFOLLOWED,
            None if source.live.is_some() && data_us > timeline.live_from_us() => UNFOLLOWED,
            None if is_latest && source.live.is_some() && timeline.external().is_none() => {
                UNFOLLOWED
            }
            None => IMPORTED,
        }
    }
}

/// Returns the time from which one venue's `spans` are complete. The cluster drops those that ended first, and at most
/// one set of members at a time, so a record that is nearly full counts from its earliest end.
fn complete_since(spans: &[&UniverseSpan]) -> Option<WallTime> {
    match spans.len() + MEMBERS_MAX > SPANS_MAX {
        true => spans.iter().filter_map(|it| it.until).min(),
        false => spans.iter().map(|it| it.since).min(),
    }
}
