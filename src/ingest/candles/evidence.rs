//! Decides which intervals without a candle had no trades.
//!
//! A missing row proves nothing, because lists can be late, cut or empty. Such an interval is covered only if
//!
//! - the listed candles around it have the same volume as the venue's candles of another interval, or
//! - the venue's list of trades agrees.

use super::{CandleList, CandleOffer, CandlePage, CandleRequest, LATE_MAX_US, UnusableCandle};
use crate::ids::MinuteSet;
use crate::ids::MinuteSpan;
use crate::venue::TradePage;
use cryptorun_core::types::market_time::Micros;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Volumes are equal if they differ by at most one part in this many, because some venues add floating-point numbers.
const VOLUME_PRECISION: i128 = 1_000_000_000_000;
/// The latest trades are requested for an unproven interval of at most this age.
const RECENT_US: Micros = Micros::hours(25);

/// A page whose intervals are not all proven yet.
pub(crate) struct PageDraft {
    offer: CandleOffer,
    list: CandleList,
    /// The requested intervals that have settled and that the venue offers.
    times_us: Range<Micros>,
    offered_from_us: Option<Micros>,
    /// The starts of the intervals in `times_us` that have no row, or one that may still change.
    unproven: BTreeSet<Micros>,
}

/// The volumes of the finished candles of another interval. One list serves many pages.
pub(crate) struct OtherCandles {
    minutes: u64,
    /// By the start of the interval; zero for an interval that the list passes over.
    volumes: BTreeMap<Micros, i128>,
}

impl PageDraft {
    /// Takes the response to a request that includes `requested_us`.
    pub fn new(offer: CandleOffer, requested_us: Range<Micros>, list: CandleList) -> Self {
        let end_us = requested_us.end.min(list.settled_us);
        // Such a list says nothing about earlier times: the pair may be older than the venue's archive, or renamed.
        let offered_from_us = list
            .listed_us
            .filter(|_| offer.lists_quiet_intervals && list.undated_rows == 0)
            .map(|(first_us, _)| first_us.min(end_us))
            .filter(|first_us| *first_us > requested_us.start);
        let times_us = offered_from_us.unwrap_or(requested_us.start)..end_us;
        let is_decided =
            |it: &Micros| list.finished.contains_key(it) || list.unusable.contains_key(it);
        let unproven =
            starts(&times_us, list.request.interval_us()).filter(|it| !is_decided(it)).collect();
        Self { offer, list, times_us, offered_from_us, unproven }
    }

    /// Returns the intervals to compare the page with: a long one that serves many pages, and then a short one for the
    /// times whose long candle is unfinished or differs.
    pub fn other_intervals(&self) -> impl Iterator<Item = u64> + use<> {
        let minutes = self.list.request.minutes;
        let short = match minutes {
            5 => 1,
            1_440 => 60,
            _ => 5,
        };
        CandleOffer::checking_interval(minutes).into_iter().chain([short])
    }

    /// Returns the request for the candles of `minutes` that could prove more of the page.
    pub fn request_for_other(&self, minutes: u64) -> Option<CandleRequest> {
        let (other_us, size) = (minutes * Micros::MINUTE, self.offer.page_size);
        let last = self.checkable(minutes).next_back()?;
        // Pages are fetched newest first, so most of this one lies before the last span.
        let end_us = self.list.at_us.next_multiple_of(other_us).min(last.end + size / 8 * other_us);
        let is_offered =
            !self.offer.is_newest_only || last.start + size * other_us > self.list.at_us;
        let times_us = end_us.saturating_sub(size * other_us)..end_us;
        is_offered.then_some(CandleRequest { minutes, times_us })
    }

    pub fn compare_with_other(&mut self, other: &OtherCandles) {
        let interval_us = self.list.request.interval_us();
        let mut spans: Vec<_> = self.checkable(other.minutes).collect();
        spans.dedup();
        for span in spans {
            let own = starts(&span, interval_us).map(|it| self.listed_volume(it));
            let own = own.fold(0, i128::saturating_add);
            let others = starts(&span, other.minutes * Micros::MINUTE)
                .try_fold(0_i128, |sum, it| Some(sum.saturating_add(*other.volumes.get(&it)?)));
            if others.is_some_and(|it| is_same_volume(it, own)) {
                starts(&span, interval_us).for_each(|it| _ = self.unproven.remove(&it));
            }
        }
    }

    /// Returns whether the pair's latest trades may reach an unproven interval.
    pub fn wants_trades(&self) -> bool {
        self.unproven.last().is_some_and(|it| {
            it + RECENT_US > self.list.at_us
                || self.list.listed_us.is_none_or(|(_, last_us)| last_us < *it)
        })
    }

    /// Proves the intervals that lie within the pair's latest trades, if their volumes are equal.
    pub fn compare_with_trades(&mut self, page: &TradePage) {
        let Some((first, last)) = page.trades.first().zip(page.trades.last()) else { return };
        if page.unreadable_rows > 0 || !page.skipped_ids().is_empty() {
            return;
        }
        let to_us = last.at_us.max(self.list.at_us.saturating_sub(LATE_MAX_US));
        let mut unproven = std::mem::take(&mut self.unproven);
        unproven.retain(|start_us| {
            let times_us = *start_us..start_us + self.list.request.interval_us();
            let trades = page.trades.iter().filter(|it| times_us.contains(&it.at_us));
            let traded = trades.map(|it| it.wide_qty()).fold(0, i128::saturating_add);
            let is_within = first.at_us < times_us.start && times_us.end <= to_us;
            !(is_within && is_same_volume(traded, self.listed_volume(*start_us)))
        });
        self.unproven = unproven;
    }

    pub fn finish(self) -> CandlePage {
        let Self { list, times_us, offered_from_us, unproven, .. } = self;
        let (mut covered_minutes, mut candles) = (MinuteSet::new(), Vec::new());
        let mut unusable = None;
        for start_us in starts(&times_us, list.request.interval_us()) {
            if let Some(fault) = list.unusable.get(&start_us) {
                unusable.get_or_insert(UnusableCandle { at: start_us.wall(), fault });
            } else if !unproven.contains(&start_us) {
                let first = start_us.minute();
                covered_minutes
                    .insert_range(MinuteSpan { first, last: first + list.request.minutes - 1 });
                candles.extend(list.candle(start_us).filter(|it| it.volume > 0).cloned());
            }
        }
        CandlePage { candles, covered_minutes, offered_from_us, unusable }
    }

    /// Returns the span around each unproven interval that candles of `minutes` can be compared in, if it has settled
    /// and was requested whole.
    fn checkable(&self, minutes: u64) -> impl DoubleEndedIterator<Item = Range<Micros>> {
        let CandleRequest { minutes: own, times_us: requested } = &self.list.request;
        let (span_us, end_us) =
            (minutes.max(*own) * Micros::MINUTE, requested.end.min(self.list.settled_us));
        let starts = self.unproven.iter().map(move |it| it.floor(span_us));
        let spans = starts.map(move |start_us| start_us..start_us + span_us);
        spans.filter(move |it| it.start >= requested.start && it.end <= end_us)
    }

    fn listed_volume(&self, start_us: Micros) -> i128 {
        self.list.candle(start_us).map_or(0, |it| it.volume)
    }
}

impl OtherCandles {
    pub fn of(offer: &CandleOffer, list: &CandleList) -> Self {
        let mut volumes = BTreeMap::new();
        if let Some((first_us, last_us)) = list.listed_us.filter(|_| list.undated_rows == 0) {
            let requested = &list.request.times_us;
            let from_us = if offer.lists_quiet_intervals { first_us } else { requested.start };
            let passed = from_us.max(requested.start)..last_us.min(requested.end);
            let is_absent =
                |it: &Micros| list.candle(*it).is_none() && !list.unusable.contains_key(it);
            let absent = starts(&passed, list.request.interval_us()).filter(is_absent);
            volumes.extend(absent.map(|start_us| (start_us, 0)));
        }
        volumes.extend(list.finished.iter().map(|(start_us, it)| (*start_us, it.volume)));
        Self { minutes: list.request.minutes, volumes }
    }
}

pub(crate) fn is_same_volume(a: i128, b: i128) -> bool {
    (a - b).abs() <= a / VOLUME_PRECISION
}

fn starts(times_us: &Range<Micros>, interval_us: Micros) -> impl Iterator<Item = Micros> + use<> {
    (times_us.start / interval_us..times_us.end / interval_us).map(move |it| it * interval_us)
}
