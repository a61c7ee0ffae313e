//! The lengths of candles.

use crate::InvalidOption;
use cryptorun_core::types::market_time::Micros;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The time from the start of a week to the Unix epoch, which was a Thursday.
const WEEK_OFFSET_US: Micros = Micros::days(3);

/// A candle interval in UTC. Each is a multiple of every shorter one. Weeks begin on Monday.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Interval {
    Minute,
    FiveMinutes,
    QuarterHour,
    HalfHour,
    Hour,
    FourHours,
    TwelveHours,
    Day,
    Week,
}

impl Interval {
    /// All intervals, shortest first.
    pub const ALL: [Self; 9] = [
        Self::Minute,
        Self::FiveMinutes,
        Self::QuarterHour,
        Self::HalfHour,
        Self::Hour,
        Self::FourHours,
        Self::TwelveHours,
        Self::Day,
        Self::Week,
    ];

    /// The intervals longer than a minute, which this table stores.
    pub const ABOVE_ONE_MINUTE: [Self; 5] =
        [Self::FiveMinutes, Self::QuarterHour, Self::Hour, Self::FourHours, Self::Day];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Minute => "1m",
            Self::FiveMinutes => "5m",
            Self::QuarterHour => "15m",
            Self::HalfHour => "30m",
            Self::Hour => "1h",
            Self::FourHours => "4h",
            Self::TwelveHours => "12h",
            Self::Day => "1d",
            Self::Week => "1w",
        }
    }

    pub fn minutes(self) -> u64 {
        match self {
            Self::Minute => 1,
            Self::FiveMinutes => 5,
            Self::QuarterHour => 15,
            Self::HalfHour => 30,
            Self::Hour => 60,
            Self::FourHours => 240,
            Self::TwelveHours => 720,
            Self::Day => 1_440,
            Self::Week => 10_080,
        }
    }

    pub fn micros(self) -> Micros {
        Micros::mins(self.minutes())
    }

    /// Rounds a time down to the start of its interval.
    pub fn floor(self, at_us: Micros) -> Micros {
        let offset = if self == Self::Week { WEEK_OFFSET_US } else { Micros::ZERO };
        at_us.saturating_sub((at_us % self.micros() + offset) % self.micros())
    }

    /// Rounds a time up to an interval boundary.
    pub fn ceil(self, at_us: Micros) -> Micros {
        self.floor(at_us.saturating_add(self.micros() - Micros(1)))
    }

    /// Returns the next shorter interval.
    pub fn shorter(self) -> Option<Self> {
        Self::ALL.into_iter().rfind(|it| *it < self)
    }

    /// Returns the stored interval from which readers sum this one, which is the interval itself if it is stored.
    pub fn stored(self) -> Self {
        match self {
            Self::HalfHour => Self::QuarterHour,
            Self::TwelveHours => Self::FourHours,
            Self::Week => Self::Day,
            stored => stored,
        }
    }
}

impl std::str::FromStr for Interval {
    type Err = InvalidOption;

    fn from_str(text: &str) -> Result<Self, InvalidOption> {
        // `M` is not folded to lower case, because `1M` is a month at most venues.
        let name =
            text.trim().replace('H', "h").replace('D', "d").replace('W', "w").replace("min", "m");
        let units = [("m", 1), ("h", 60), ("d", 1_440), ("w", 10_080)];
        let minutes = units.into_iter().find_map(|(unit, minutes)| {
            name.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(minutes)
        });
        Self::ALL.into_iter().find(|it| Some(it.minutes()) == minutes).ok_or_else(|| {
            InvalidOption("the intervals are 1m, 5m, 15m, 30m, 1h, 4h, 12h, 1d and 1w".to_owned())
        })
    }
}

impl std::fmt::Display for Interval {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(self.as_str())
    }
}

impl Serialize for Interval {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for Interval {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        String::deserialize(from)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_core::types::time::WallTime;

    #[test]
    fn weeks_begin_on_monday() {
        let at = |text| WallTime::parse(text).unwrap().micros();
        let monday = at("2026-01-05T00:00:00Z");
        assert_eq!(Interval::Week.floor(at("2026-01-11T23:59:59Z")), monday);
        assert_eq!(Interval::Week.floor(monday), monday);
        assert_eq!(Interval::Week.ceil(at("2025-12-29T00:00:01Z")), monday);
        assert_eq!(Interval::Week.floor(Micros(1)), Micros::ZERO);
    }

    #[test]
    fn intervals_are_read_in_any_unit() {
        for (text, name) in
            [("30min", "30m"), ("12H", "12h"), ("24h", "1d"), ("7d", "1w"), (" 1W", "1w")]
        {
            assert_eq!(text.parse::<Interval>().unwrap().as_str(), name);
        }
        for text in ["1M", "2h", "", "m", "99999999999999999w"] {
            assert!(text.parse::<Interval>().is_err(), "{text}");
        }
    }
}
