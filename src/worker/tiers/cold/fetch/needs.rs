//! Decides which candles of one source to request. Times are minutes since 1970.

use crate::ingest::candles::CandleOffer;
use crate::ingest::ids::IdSet;
use crate::ingest::model::IdRange;
use cryptorun_archive::interval::Interval;
use cryptorun_core::types::time::Millis;
use std::collections::BTreeMap;
use std::ops::Range;

pub(super) const MINUTE_US: u64 = 60_000_000;
/// The intervals for long spans, finest first.
pub(super) const COARSE: [Interval; 3] = [Interval::Hour, Interval::FourHours, Interval::Day];
/// The intervals that give the factors their reference prices, finest first.
pub(super) const FINE: [Interval; 3] =
    [Interval::Minute, Interval::FiveMinutes, Interval::QuarterHour];

/// Where a venue offers only its newest candles, the next longer interval overlaps them by this many minutes, because
/// the oldest of them vanish while their request waits.
const OVERLAP_MINUTES: u64 = 30;
/// A request waits this long after a candle has settled, because the venue states its time in whole seconds.
const CLOCK_MARGIN_US: u64 = 2_000_000;

/// The candles of one source that the tables have, and those that its venue offers.
pub(super) struct Supply {
    pub offer: CandleOffer,
    pub now_us: u64,
    /// Earlier candles would expire at once.
    pub kept_from: u64,
    pub stored: BTreeMap<Interval, IdSet>,
    /// The time before which the venue's responses had no candle.
    pub listed_from: BTreeMap<Interval, u64>,
}

/// The minutes for which candles of one interval are needed. They form whole, finished intervals.
#[derive(Debug)]
pub(super) struct Need {
    pub interval: Interval,
    pub all: IdSet,
    /// The part of `all` that is not stored.
    pub missing: IdSet,
}

impl Supply {
    /// Covers each of the `wanted` minutes with the first of `intervals` that the venue offers for it.
    pub fn needs(&self, wanted: &IdSet, intervals: &[Interval]) -> Vec<Need> {
        let (mut rest, mut needs, none) = (wanted.clone(), Vec::new(), IdSet::new());
        for interval in intervals.iter().copied().filter(|it| is_offered(&self.offer, *it)) {
            let (size, from) = (interval.minutes(), self.offered_from(interval));
            let available =
                from.max(self.kept_from.next_multiple_of(size))..self.closed_to(interval);
            let whole = |it: IdRange| IdRange {
                first: it.first - it.first % size,
                last: it.last - it.last % size + (size - 1),
            };
            let all = rest.ranges().map(whole).collect::<IdSet>().within(&minutes(available));
            let stored = self.stored.get(&interval).unwrap_or(&none);
            needs.push(Need { interval, missing: all.without(stored), all });
            let overlap = if self.offer.is_newest_only { OVERLAP_MINUTES } else { 0 };
            rest = rest.without(stored).within(&minutes(0..from + overlap));
        }
        needs
    }

    /// Returns whether candles of one of these intervals are stored for all of the `wanted` minutes.
    pub fn has(&self, wanted: &IdSet, intervals: &[Interval]) -> bool {
        let stored = intervals.iter().filter_map(|it| self.stored.get(it));
        stored.fold(wanted.clone(), |rest, it| rest.without(it)).is_empty()
    }

    /// Returns whether some of the `wanted` minutes are neither stored nor offered in `interval`.
    pub fn falls_short(&self, wanted: &IdSet, interval: Interval) -> bool {
        let early = wanted.within(&minutes(self.kept_from..self.offered_from(interval)));
        !self.stored.get(&interval).map_or(early.clone(), |it| early.without(it)).is_empty()
    }

    /// Returns the end of the last candle that the venue has finished.
    pub fn closed_to(&self, interval: Interval) -> u64 {
        let settled_us = self.now_us.saturating_sub(self.offer.settle_us + CLOCK_MARGIN_US);
        interval.floor(settled_us) / MINUTE_US
    }

    /// Returns the time until the candle of a minute can be requested.
    pub fn time_until_closed(&self, minute: u64) -> Millis {
        let closes_us = (minute + 1) * MINUTE_US + self.offer.settle_us + CLOCK_MARGIN_US;
        Millis(closes_us.saturating_sub(self.now_us) / 1000)
    }

    fn offered_from(&self, interval: Interval) -> u64 {
        let newest = interval.floor(self.now_us) / MINUTE_US;
        let depth = self.offer.page_size * interval.minutes();
        let documented = if self.offer.is_newest_only { newest.saturating_sub(depth) } else { 0 };
        documented.max(self.listed_from.get(&interval).copied().unwrap_or(0))
    }
}

pub(super) fn is_offered(offer: &CandleOffer, interval: Interval) -> bool {
    offer.intervals.contains(&interval.minutes())
}

/// Returns the longest interval of a venue from which `interval` can be derived.
pub(super) fn base_interval(offer: &CandleOffer, interval: Interval) -> Interval {
    let fits =
        |it: &Interval| is_offered(offer, *it) && interval.minutes().is_multiple_of(it.minutes());
    FINE.into_iter().chain(COARSE).rfind(fits).unwrap_or(Interval::Minute)
}

/// Divides the minutes of an interval's candles into pages, newest first. At a venue that omits quiet intervals, a page
/// has room for the whole longer intervals that it is checked against.
pub(super) fn pages<'a>(
    set: &'a IdSet,
    offer: &CandleOffer,
    interval: Interval,
) -> impl Iterator<Item = Range<u64>> + use<'a> {
    let longer = CandleOffer::checking_interval(interval.minutes());
    let step = longer.filter(|_| !offer.lists_quiet_intervals).unwrap_or(1);
    spans(set, offer.page_size * interval.minutes() / step * step, step)
}

/// Divides a set of minutes into spans that take at most `size` minutes when they are widened to multiples of `step`.
fn spans(set: &IdSet, size: u64, step: u64) -> impl Iterator<Item = Range<u64>> + '_ {
    let (mut ranges, mut below) = (set.ranges().rev().peekable(), u64::MAX);
    std::iter::from_fn(move || {
        let end = below.min(ranges.peek()?.last + 1);
        below = end.next_multiple_of(step).saturating_sub(size);
        let mut start = end;
        while let Some(range) = ranges.next_if(|it| it.first >= below) {
            start = range.first;
        }
        if ranges.peek().is_some_and(|it| it.last >= below) {
            start = below;
        }
        Some(start..end)
    })
}

pub(super) fn minutes(range: Range<u64>) -> IdSet {
    range.end.checked_sub(1).map_or_else(IdSet::new, |last| IdSet::span(range.start, last))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingest::model::VenueId;

    /// A midnight, in minutes.
    const NOW: u64 = 29_727_360;
    const DAY: u64 = 1_440;

    fn supply(venue: VenueId) -> Supply {
        let (offer, now_us) = (CandleOffer::of(venue), NOW * MINUTE_US + 30_000_000);
        Supply {
            offer,
            now_us,
            kept_from: 0,
            stored: BTreeMap::new(),
            listed_from: BTreeMap::new(),
        }
    }

    /// Returns each interval's missing spans, in minutes before now.
    fn missing(supply: &Supply, age: u64, intervals: &[Interval]) -> Vec<Vec<(u64, u64)>> {
        let spans = |need: &Need| {
            need.missing.ranges().map(|it| (NOW - it.first, NOW - it.last - 1)).collect()
        };
        supply.needs(&minutes(NOW - age..NOW + 1), intervals).iter().map(spans).collect()
    }

    #[test]
    fn longer_intervals_fill_only_what_shorter_ones_do_not_reach() {
        assert_eq!(
            missing(&supply(VenueId::Kraken), 7 * DAY, &FINE),
            [[(719, 0)], [(719 * 5, 685)], [(7 * DAY, 3_555)]]
        );
        assert_eq!(
            missing(&supply(VenueId::Binance), 7 * DAY, &FINE),
            [vec![(7 * DAY, 0)], vec![], vec![]]
        );
    }

    #[test]
    fn stored_and_expiring_candles_are_not_needed() {
        let mut supply = supply(VenueId::Okx);
        supply.stored.insert(Interval::Hour, minutes(NOW - 300..NOW - 120));
        supply.kept_from = NOW - 610;
        assert_eq!(missing(&supply, DAY, &COARSE), [vec![(600, 300), (120, 0)], vec![], vec![]]);
    }

    #[test]
    fn an_interval_that_a_venue_lacks_comes_from_a_shorter_one() {
        let base = |venue, interval| base_interval(&CandleOffer::of(venue), interval);
        assert_eq!(base(VenueId::Coinbase, Interval::FourHours), Interval::Hour);
        assert_eq!(base(VenueId::Kraken, Interval::TwelveHours), Interval::FourHours);
        assert_eq!(base(VenueId::Okx, Interval::Week), Interval::Day);
    }

    #[test]
    fn pages_share_near_spans_and_divide_long_ones() {
        let mut set = minutes(0..25);
        [100..101, 104..106, 108..112].into_iter().for_each(|it| set.insert_all(&minutes(it)));
        assert_eq!(Vec::from_iter(spans(&set, 10, 1)), [104..112, 100..101, 15..25, 5..15, 0..5]);
        assert_eq!(Vec::from_iter(spans(&set, 10, 5)), [105..112, 100..105, 15..25, 5..15, 0..5]);
    }
}
