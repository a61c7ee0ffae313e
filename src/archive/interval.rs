//! The lengths of candles.

use crate::InvalidOption;
use cryptorun_core::types::market_time::Micros;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::cmp::Ordering;
use std::sync::LazyLock;

/// The time from the start of a week to the Unix epoch, which was a Thursday.
const WEEK_OFFSET_US: Micros = Micros::days(3);

/// The longest interval that readers may ask for.
const MULTIPLE_MINUTES_MAX: u16 = 30 * 1_440;
/// The units of an interval's name with their minutes, longest first.
const UNITS: [(&str, u64); 4] = [("w", 10_080), ("d", 1_440), ("h", 60), ("m", 1)];

/// A candle interval in UTC, counted from the start of 1970. Whole weeks begin on Monday.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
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
    /// Any other number of minutes, which only readers use. See [`Interval::parse_any`].
    Multiple(u16),
}

impl Interval {
    /// The intervals that can be imported and fetched, shortest first. Each is a multiple of every shorter one.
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

    /// Parses any whole number of minutes up to 30 days.
    pub fn parse_any(text: &str) -> Result<Self, InvalidOption> {
        let minutes = parse_minutes(text).and_then(|it| u16::try_from(it).ok());
        let multiple =
            minutes.filter(|it| (1..=MULTIPLE_MINUTES_MAX).contains(it)).map(Self::Multiple);
        text.parse().ok().or(multiple).ok_or_else(|| {
            InvalidOption(
                "an interval is a whole number of m, h, d or w up to 30 days, such as 3m or 2h"
                    .to_owned(),
            )
        })
    }

    pub fn as_str(self) -> &'static str {
        static NAMES: LazyLock<Vec<String>> = LazyLock::new(|| {
            let name = |minutes: u64| {
                let (unit, length) = UNITS.into_iter().find(|it| minutes.is_multiple_of(it.1))?;
                Some(format!("{}{unit}", minutes / length))
            };
            (0..=MULTIPLE_MINUTES_MAX.into()).filter_map(name).collect()
        });
        match self {
            Self::Multiple(minutes) => NAMES.get(usize::from(minutes)).map_or("", String::as_str),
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
            Self::Multiple(minutes) => minutes.into(),
        }
    }

    pub fn micros(self) -> Micros {
        Micros::mins(self.minutes())
    }

    /// Rounds a time down to the start of its interval.
    pub fn floor(self, at_us: Micros) -> Micros {
        // A division by a constant is several times faster, and these two are used most.
        match self {
            Self::Minute => at_us.floor(Micros::MINUTE),
            Self::Hour => at_us.floor(Micros::HOUR),
            _ if self.base() == Self::Week => {
                at_us.saturating_sub((at_us % self.micros() + WEEK_OFFSET_US) % self.micros())
            }
            _ => at_us.floor(self.micros()),
        }
    }

    /// Rounds a time up to an interval boundary.
    pub fn ceil(self, at_us: Micros) -> Micros {
        self.floor(at_us.saturating_add(self.micros() - Micros(1)))
    }

    /// Returns the longest of [`Self::ALL`] that divides this interval.
    pub fn base(self) -> Self {
        let Self::Multiple(minutes) = self else { return self };
        let divides = |it: &Self| u64::from(minutes).is_multiple_of(it.minutes());
        Self::ALL.into_iter().rfind(divides).unwrap_or(Self::Minute)
    }

    /// Returns the next shorter one of [`Self::ALL`].
    pub fn shorter(self) -> Option<Self> {
        Self::ALL.into_iter().rfind(|it| *it < self)
    }

    /// Returns the stored interval from which readers sum this one, which is the interval itself if it is stored.
    pub fn stored(self) -> Self {
        match self {
            Self::HalfHour => Self::QuarterHour,
            Self::TwelveHours => Self::FourHours,
            Self::Week => Self::Day,
            Self::Multiple(_) => self.base().stored(),
            stored => stored,
        }
    }
}

fn parse_minutes(text: &str) -> Option<u64> {
    // `M` is not folded to lower case, because `1M` is a month at most venues.
    let name =
        text.trim().replace('H', "h").replace('D', "d").replace('W', "w").replace("min", "m");
    UNITS.into_iter().find_map(|(unit, minutes)| {
        name.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(minutes)
    })
}

impl Ord for Interval {
    fn cmp(&self, other: &Self) -> Ordering {
        self.minutes().cmp(&other.minutes())
    }
}

impl PartialOrd for Interval {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Parses one of [`Interval::ALL`].
impl std::str::FromStr for Interval {
    type Err = InvalidOption;

    fn from_str(text: &str) -> Result<Self, InvalidOption> {
        let minutes = parse_minutes(text);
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
    fn readers_may_ask_for_any_multiple() {
        for (text, name, base) in
            [("120m", "2h", "1h"), ("90m", "90m", "30m"), ("14d", "2w", "1w"), ("60m", "1h", "1h")]
        {
            let interval = Interval::parse_any(text).unwrap();
            assert_eq!((interval.as_str(), interval.base().as_str()), (name, base));
            let start = interval.floor(Micros::days(20_000) + Micros(1));
            assert_eq!(interval.base().floor(start), start);
        }
        for text in ["0m", "31d", "1M", "30s", "1.5h"] {
            assert!(Interval::parse_any(text).is_err(), "{text}");
        }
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
