//! Orders the pages of a look-back, so that a small budget of requests completes the scan first.

use super::needs::{Need, Supply, minutes};
use crate::ingest::ids::MinuteSet;
use crate::ingest::rest::Priority;
use cryptorun_archive::interval::Interval;
use cryptorun_core::types::market_time::Minute;
use std::ops::Range;

/// A shorter page of a pair without any live trade only brings it up to date, which can wait.
const REFRESH_MINUTES_MAX: u64 = 15;
/// The periods, in minutes, of the returns that hourly candles cannot give.
const SHORT_PERIODS: [u64; 3] = [60, 240, 720];

/// The urgency of a page, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    /// The hours for RSI, VWAP and the return over 24 hours.
    Hours,
    /// The prices at which the shorter returns begin.
    ShortReturns,
    /// The price for the return over 12 hours, which stored minutes will reach by themselves once the pair trades.
    HalfDayReturn,
    Minutes,
    QuarterHours,
    FiveMinutes,
    /// A page that no factor needs.
    Older,
    Requested,
}

/// The candles that one source's factors still lack.
pub(super) struct ScanNeeds {
    /// The first minute that any factor needs.
    recent_from: Minute,
    is_untraded: bool,
    /// For each of the [`SHORT_PERIODS`], the minutes around its start that are neither recorded nor stored.
    lacking: [Option<MinuteSet>; 3],
    /// Whether one request returns all that the venue has of an interval.
    is_newest_only: bool,
}

impl Rank {
    pub fn priority(self) -> Priority {
        match self {
            Self::Hours | Self::ShortReturns | Self::HalfDayReturn => Priority::Scan,
            Self::Minutes | Self::QuarterHours | Self::FiveMinutes | Self::Older => {
                Priority::LookBack
            }
            Self::Requested => Priority::Bulk,
        }
    }
}

impl ScanNeeds {
    /// `factor_times` are the minutes for which factors are about to be computed, and `recent` are the unrecorded
    /// minutes from `recent_from` on.
    pub fn new(
        supply: &Supply,
        (recent, recent_from): (&MinuteSet, Minute),
        factor_times: Range<Minute>,
        is_untraded: bool,
    ) -> Self {
        let lacking = SHORT_PERIODS.map(|period| {
            let starts = factor_times.start.saturating_sub(period + 1)
                ..factor_times.end.saturating_sub(period);
            let wanted = recent.within(&minutes(starts));
            // A return may begin in a candle that is much shorter than its period.
            let usable = [Interval::Minute, Interval::FiveMinutes];
            (!supply.has(&wanted, &usable[..if period > 60 { 2 } else { 1 }])).then_some(wanted)
        });
        Self { recent_from, is_untraded, lacking, is_newest_only: supply.offer.is_newest_only }
    }

    /// Returns whether a page of five-minute candles alone completes the short returns. Kraken's minutes end just short
    /// of 12 hours.
    pub fn prefers_five_minutes(&self) -> bool {
        self.is_newest_only && self.lacking[0].is_none() && self.lacking.iter().any(Option::is_some)
    }

    pub fn rank(&self, need: &Need, page: &Range<Minute>) -> Rank {
        let length = page.end.since(page.start);
        let has_start = || {
            self.lacking.iter().flatten().any(|it| !it.within(&minutes(page.clone())).is_empty())
        };
        match need.interval {
            // A single hour is the one in which recording began. Its minutes already give its candle.
            Interval::Hour if page.end > self.recent_from && length > 60 => Rank::Hours,
            Interval::Minute if self.is_untraded && length < REFRESH_MINUTES_MAX => Rank::Older,
            Interval::Minute if !self.prefers_five_minutes() && has_start() => Rank::ShortReturns,
            Interval::Minute => Rank::Minutes,
            Interval::FiveMinutes if self.prefers_five_minutes() => match self.lacking[1] {
                Some(_) => Rank::ShortReturns,
                None => Rank::HalfDayReturn,
            },
            Interval::QuarterHour => Rank::QuarterHours,
            Interval::FiveMinutes => Rank::FiveMinutes,
            _ => Rank::Older,
        }
    }

    /// Returns the minutes around the starts of the returns that lack them.
    pub fn lacking_minutes(&self) -> MinuteSet {
        self.lacking.iter().flatten().flat_map(MinuteSet::ranges).collect()
    }
}
