//! Decides which candles of one source to request. Times are minutes since 1970.

use crate::ingest::candles::CandleOffer;
use crate::ingest::ids::MinuteSet;
use crate::ingest::ids::MinuteSpan;
use cryptorun_archive::interval::Interval;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::market_time::Minute;
use cryptorun_core::types::time::Millis;
use std::collections::BTreeMap;
use std::ops::Range;

/// The intervals for long spans, finest first.
pub(super) const COARSE: [Interval; 3] = [Interval::Hour, Interval::FourHours, Interval::Day];
/// The intervals that give the factors their reference prices, finest first.
pub(super) const FINE: [Interval; 3] =
    [Interval::Minute, Interval::FiveMinutes, Interval::QuarterHour];

/// Where a venue offers only its newest candles, the next longer interval overlaps them by this many minutes, because
/// the oldest of them vanish while their request waits.
const OVERLAP_MINUTES: u64 = 30;
/// A request waits this long after a candle has settled, because the venue states its time in whole seconds.
const CLOCK_MARGIN_US: Micros = Micros::secs(2);

/// The candles of one source that the tables have, and those that its venue offers.
pub(super) struct Supply {
    pub offer: CandleOffer,
    pub now_us: Micros,
    /// Earlier candles would expire at once.
    pub kept_from: Minute,
    pub stored: BTreeMap<Interval, MinuteSet>,
    /// The time before which the venue's responses had no candle.
    pub listed_from: BTreeMap<Interval, Minute>,
}

/// The minutes for which candles of one interval are needed. They form whole, finished intervals.
#[derive(Debug)]
pub(super) struct Need {
    pub interval: Interval,
    pub all: MinuteSet,
    /// The part of `all` that is not stored.
    pub missing: MinuteSet,
}

impl Supply {
    /// Covers each of the `wanted` minutes with the first of `intervals` that the venue offers for it.
    pub fn needs(&self, wanted: &MinuteSet, intervals: &[Interval]) -> Vec<Need> {
        let (mut rest, mut needs, none) = (wanted.clone(), Vec::new(), MinuteSet::new());
        for interval in intervals.iter().copied().filter(|it| is_offered(&self.offer, *it)) {
            let (size, from) = (interval.minutes(), self.offered_from(interval));
            let available =
                from.max(self.kept_from.next_multiple_of(size))..self.closed_to(interval);
            let whole = |it: MinuteSpan| MinuteSpan {
                first: it.first.floor(size),
                last: it.last.floor(size) + (size - 1),
            };
            let all = rest.ranges().map(whole).collect::<MinuteSet>().within(&minutes(available));
            let stored = self.stored.get(&interval).unwrap_or(&none);
            needs.push(Need { interval, missing: all.without(stored), all });
            let overlap = if self.offer.is_newest_only { OVERLAP_MINUTES } else { 0 };
            rest = rest.without(stored).within(&minutes(Minute::ZERO..from + overlap));
        }
        needs
    }

    /// Returns whether candles of one of these intervals are stored for all of the `wanted` minutes.
    pub fn has(&self, wanted: &MinuteSet, intervals: &[Interval]) -> bool {
        let stored = intervals.iter().filter_map(|it| self.stored.get(it));
        stored.fold(wanted.clone(), |rest, it| rest.without(it)).is_empty()
    }

    /// Returns whether some of the `wanted` minutes are neither stored nor offered in `interval`.
    pub fn falls_short(&self, wanted: &MinuteSet, interval: Interval) -> bool {
        let early = wanted.within(&minutes(self.kept_from..self.offered_from(interval)));
        !self.stored.get(&interval).map_or(early.clone(), |it| early.without(it)).is_empty()
    }

    /// Returns the end of the last candle that the venue has finished.
    pub fn closed_to(&self, interval: Interval) -> Minute {
        let settled_us = self.now_us.saturating_sub(self.offer.settle_us + CLOCK_MARGIN_US);
        interval.floor(settled_us).minute()
    }

    /// Returns the time until the candle of a minute can be requested.
    pub fn time_until_closed(&self, minute: Minute) -> Millis {
        let closes_us = minute.end() + self.offer.settle_us + CLOCK_MARGIN_US;
        closes_us.saturating_sub(self.now_us).to_duration().into()
    }

    fn offered_from(&self, interval: Interval) -> Minute {
        let newest = interval.floor(self.now_us).minute();
        let depth = self.offer.page_size * interval.minutes();
        let documented =
            if self.offer.is_newest_only { newest.saturating_sub(depth) } else { Minute::ZERO };
        documented.max(self.listed_from.get(&interval).copied().unwrap_or(Minute::ZERO))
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
    set: &'a MinuteSet,
    offer: &CandleOffer,
    interval: Interval,
) -> impl Iterator<Item = Range<Minute>> + use<'a> {
    let longer = CandleOffer::checking_interval(interval.minutes());
    let step = longer.filter(|_| !offer.lists_quiet_intervals).unwrap_or(1);
    spans(set, offer.page_size * interval.minutes() / step * step, step)
}

/// Divides a set of minutes into spans that take at most `size` minutes when they are widened to multiples of `step`.
fn spans(set: &MinuteSet, size: u64, step: u64) -> impl Iterator<Item = Range<Minute>> + '_ {
    let (mut ranges, mut below) = (set.ranges().rev().peekable(), Minute::MAX);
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

pub(super) fn minutes(range: Range<Minute>) -> MinuteSet {
    range.end.checked_sub(1).map_or_else(MinuteSet::new, |last| MinuteSet::span(range.start, last))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingest::model::VenueId;

    /// A midnight, in minutes.
    const NOW: u64 = 29_727_360;
    const DAY: u64 = 1_440;

    fn supply(venue: VenueId) -> Supply {
        let (offer, now_us) = (CandleOffer::of(venue), NOW * Micros::MINUTE + Micros::secs(30));
        Supply {
            offer,
            now_us,
            kept_from: Minute::ZERO,
            stored: BTreeMap::new(),
            listed_from: BTreeMap::new(),
        }
    }

    /// Returns each interval's missing spans, in minutes before now.
    fn missing(supply: &Supply, age: u64, intervals: &[Interval]) -> Vec<Vec<(u64, u64)>> {
        let spans = |need: &Need| {
            need.missing.ranges().map(|it| (NOW - it.first.0, NOW - it.last.0 - 1)).collect()
        };
        supply
            .needs(&minutes(Minute(NOW - age)..Minute(NOW + 1)), intervals)
            .iter()
            .map(spans)
            .collect()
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
        supply.stored.insert(Interval::Hour, minutes(Minute(NOW - 300)..Minute(NOW - 120)));
        supply.kept_from = Minute(NOW - 610);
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
        let mut set = minutes(Minute::ZERO..Minute(25));
        [100..101, 104..106, 108..112]
            .into_iter()
            .for_each(|it| set.insert_all(&minutes(Minute(it.start)..Minute(it.end))));
        let spans = |step| Vec::from_iter(spans(&set, 10, step).map(|it| it.start.0..it.end.0));
        assert_eq!(spans(1), [104..112, 100..101, 15..25, 5..15, 0..5]);
        assert_eq!(spans(5), [105..112, 100..105, 15..25, 5..15, 0..5]);
    }
}
