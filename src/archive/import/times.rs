//! Parses the times in imported files into microseconds since 1970.
//!
//! The unit of a Unix timestamp is inferred from its length: seconds have 10 digits from 2001 to 2286, milliseconds 13,
//! and so on. A local time needs a zone, and `01/02/2026` needs the order of day and month. If the file does not
//! provide them, the user must. A number of five digits is a spreadsheet's serial date, which is a local time.

use super::columns::RowKind;
use super::numbers::{DecimalSign, ExactDecimal, NumberError};
use super::{ImportOptions, trimmed};
use crate::InvalidOption;
use cryptorun_core::types::time::WallTime;
use jiff::Timestamp;
use jiff::tz::{Offset, TimeZone};
use std::str::FromStr;

/// The earliest accepted time: the start of 2009, before which there was no cryptocurrency trading.
const EARLIEST_US: u64 = 1_230_768_000_000_000;
/// The end of the accepted times, in 2112. Later times do not fit a synthetic id (`batch::synthetic_id_at`).
const END_US: u64 = 1 << 52;
/// The serial date of 1970-01-01.
const SERIAL_EPOCH_DAYS: i128 = 25_569;
/// The serial dates from 2009 to 2112.
const SERIAL_DAYS: std::ops::Range<u64> = 39_814..77_694;
/// The decimal places with which a serial date shows seconds, and milliseconds.
const SERIAL_SECOND_PLACES: u32 = 5;
const SERIAL_MILLI_PLACES: u32 = 8;
const DAY_US: i128 = 86_400_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimestampUnit {
    Seconds,
    Millis,
    Micros,
    Nanos,
    /// A spreadsheet's serial date.
    Days,
}

impl TimestampUnit {
    /// Each unit of Unix time, with the number of digits that a present-day timestamp has, and how many of those digits
    /// are fractions of a second.
    const ALL: [(Self, u32, u32); 4] = [
        (Self::Seconds, 10, 0),
        (Self::Millis, 13, 3),
        (Self::Micros, 16, 6),
        (Self::Nanos, 19, 9),
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Seconds => "s",
            Self::Millis => "ms",
            Self::Micros => "µs",
            Self::Nanos => "ns",
            Self::Days => "days since 1899-12-30",
        }
    }
}

impl FromStr for TimestampUnit {
    type Err = InvalidOption;

    fn from_str(text: &str) -> Result<Self, InvalidOption> {
        let named = |(unit, ..): &(Self, u32, u32)| unit.as_str() == text.replace("us", "µs");
        let found = Self::ALL.into_iter().find(named).map(|(unit, ..)| unit);
        found.ok_or_else(|| InvalidOption("write s, ms, us or ns".to_owned()))
    }
}

/// A fixed offset from UTC, or a named zone with its daylight saving rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Zone(TimeZone);

impl Zone {
    fn to_utc(&self, local_us: u64) -> Result<u64, TimeError> {
        let local = Timestamp::from_microsecond(local_us.cast_signed())
            .map_err(|_| TimeError::OutOfRange)?;
        let at = self.0.to_ambiguous_timestamp(Offset::UTC.to_datetime(local)).unambiguous();
        u64::try_from(at.map_err(|_| TimeError::ClockChange)?.as_microsecond())
            .map_err(|_| TimeError::OutOfRange)
    }
}

impl FromStr for Zone {
    type Err = InvalidOption;

    fn from_str(text: &str) -> Result<Self, InvalidOption> {
        let text = text.trim();
        if ["", "Z", "UTC", "GMT"].iter().any(|utc| utc.eq_ignore_ascii_case(text)) {
            return Ok(Self(TimeZone::UTC));
        }
        let noon = |zone: &str| WallTime::parse(&format!("2000-01-01T12:00:00{zone}"));
        let zone = match (noon("Z"), noon(text)) {
            (Ok(utc), Ok(there)) if text.starts_with(['+', '-']) => {
                let seconds =
                    i32::try_from((utc.0.cast_signed() - there.0.cast_signed()) / 1000).ok();
                seconds.and_then(|it| Offset::from_seconds(it).ok()).map(TimeZone::fixed)
            }
            // Abbreviations such as CET or EST are ambiguous.
            _ => TimeZone::get(text).ok().filter(|_| text.contains('/')),
        };
        let hint = "write UTC, an offset such as +01:00, or a name such as Europe/Berlin";
        zone.map(Self).ok_or_else(|| InvalidOption(hint.to_owned()))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DayOrder {
    DayFirst,
    MonthFirst,
}

impl FromStr for DayOrder {
    type Err = InvalidOption;

    fn from_str(text: &str) -> Result<Self, InvalidOption> {
        match text {
            "day-first" => Ok(Self::DayFirst),
            "month-first" => Ok(Self::MonthFirst),
            _ => Err(InvalidOption("write day-first or month-first".to_owned())),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimeError {
    #[error("is not a time")]
    Malformed,
    #[error("is not a Unix time in s, ms, µs or ns, judging by its length")]
    NoUnit,
    #[error("has lost its last digits, as happens in spreadsheets")]
    RoundedBySpreadsheet,
    #[error("is a day without a time")]
    DateWithoutTime,
    #[error("has no time zone")]
    NoZone,
    #[error("may begin with the day or with the month")]
    AmbiguousDayOrder,
    #[error("is before 2009 or after 2112")]
    OutOfRange,
    #[error("is in the future")]
    Future,
    #[error("occurs twice or not at all, because the clocks change then")]
    ClockChange,
}

impl TimeError {
    pub(super) fn hint(self) -> Option<&'static str> {
        Some(match self {
            Self::NoZone => "specify it: --zone UTC, --zone +01:00 or --zone Europe/Berlin",
            Self::Future => {
                "check the column and its meaning: --columns, --unit, --zone or --dates"
            }
            Self::ClockChange => "export the times in UTC or with their offsets",
            Self::AmbiguousDayOrder => "specify it: --dates day-first, or --dates month-first",
            Self::NoUnit => "if it is a time, specify its unit: --unit s",
            Self::RoundedBySpreadsheet => "export it again, with that column as text",
            Self::Malformed | Self::DateWithoutTime | Self::OutOfRange => return None,
        })
    }
}

/// Reads the times of a file.
#[derive(Debug, Default)]
pub(super) struct TimeParser {
    pub unit: Option<TimestampUnit>,
    pub zone: Option<Zone>,
    pub day_order: Option<DayOrder>,
    /// The unit of the last time parsed; `None` if that was a date and time.
    pub last_unit: Option<TimestampUnit>,
    latest_us: Option<u64>,
    /// Whether a date without a time means its midnight.
    accepts_days: bool,
    /// The most decimal places among the first times. Spreadsheets omit trailing zeros, so one cell may have fewer.
    serial_places: u32,
    /// The previous row's date with its parsed value; `last_zone` is the same for the time zone. Both are caches,
    /// because most rows repeat the date and zone of the row before.
    last_midnight: Option<((u16, u16, u16), u64)>,
    last_zone: Option<(String, Zone)>,
}

impl TimeParser {
    pub fn new(given: &ImportOptions, kind: RowKind) -> Self {
        let ImportOptions { timestamp_unit, day_order, latest_us, .. } = *given;
        Self {
            unit: timestamp_unit,
            zone: given.zone.clone(),
            day_order,
            // The close time of an unfinished candle is in the future, so the reader of candles does this check.
            latest_us: latest_us.filter(|_| kind == RowKind::Trades).map(u64::from),
            accepts_days: kind == RowKind::Candles,
            ..Self::default()
        }
    }

    /// Detects from sample cells whether the day or the month comes first, unless the order is already known.
    pub fn detect_day_order<'a>(&mut self, cells: impl Iterator<Item = &'a str>) {
        let unambiguous = cells.filter_map(|cell| {
            let ([a, b, _], ..) = split_date(cell.trim())?;
            let (a, b) = (a.parse::<u16>().ok()?, b.parse::<u16>().ok()?);
            match (a, b) {
                (13..=31, _) => Some(DayOrder::DayFirst),
                (_, 13..=31) => Some(DayOrder::MonthFirst),
                _ => None,
            }
        });
        self.day_order = self.day_order.or_else(|| unambiguous.take(1).next());
    }

    /// Detects from sample cells how precise serial dates are.
    pub fn detect_serial_places<'a>(&mut self, cells: impl Iterator<Item = &'a str>) {
        let places = cells.filter_map(|cell| Some(read_number(cell).ok()?.scale));
        self.serial_places = places.max().unwrap_or(0);
    }

    pub fn read(&mut self, text: &str) -> Result<u64, TimeError> {
        let text = trimmed(text);
        let at = match read_number(text) {
            Ok(number) => self.parse_numeric_time(number)?,
            Err(NumberError::RoundedBySpreadsheet) => return Err(TimeError::RoundedBySpreadsheet),
            Err(NumberError::Malformed) => self.parse_date_time(text)?,
        };
        match (EARLIEST_US..END_US).contains(&at) {
            true if self.latest_us.is_some_and(|latest| at > latest) => Err(TimeError::Future),
            true => Ok(at),
            false => Err(TimeError::OutOfRange),
        }
    }

    fn parse_numeric_time(&mut self, number: ExactDecimal) -> Result<u64, TimeError> {
        let whole = number.in_units(0).and_then(|it| u64::try_from(it).ok()).unwrap_or(0);
        if self.unit.is_none() && SERIAL_DAYS.contains(&whole) {
            return self.parse_serial_date(number);
        }
        let digits = whole.checked_ilog10().map_or(0, |log| log + 1);
        let fits = |(unit, len, _): &(TimestampUnit, u32, u32)| match self.unit {
            Some(given) => *unit == given,
            None => *len == digits,
        };
        let (unit, _, places) =
            TimestampUnit::ALL.into_iter().find(fits).ok_or(TimeError::NoUnit)?;
        self.last_unit = Some(unit);
        let seconds = ExactDecimal { scale: number.scale + places, ..number };
        seconds.in_units(6).and_then(|at| u64::try_from(at).ok()).ok_or(TimeError::OutOfRange)
    }

    /// Parses a number of days, rounded to the second or millisecond: 01:00 has no exact decimal fraction.
    fn parse_serial_date(&mut self, days: ExactDecimal) -> Result<u64, TimeError> {
        const PLACES: u32 = 15;
        let step_us = match self.serial_places.max(days.scale) {
            SERIAL_MILLI_PLACES.. => 1_000,
            // A candle's time that is too coarse is refused as unaligned.
            0 if !self.accepts_days => return Err(TimeError::DateWithoutTime),
            ..SERIAL_SECOND_PLACES if !self.accepts_days => {
                return Err(TimeError::RoundedBySpreadsheet);
            }
            _ => 1_000_000,
        };
        let days = days.in_units(PLACES).ok_or(TimeError::OutOfRange)?;
        let local_us = days * DAY_US / 10_i128.pow(PLACES) - SERIAL_EPOCH_DAYS * DAY_US;
        self.last_unit = Some(TimestampUnit::Days);
        self.zone_for("")?.to_utc(((local_us + step_us / 2) / step_us * step_us) as u64)
    }

    fn parse_date_time(&mut self, text: &str) -> Result<u64, TimeError> {
        let ([a, b, c], separator, rest) = split_date(text).ok_or(TimeError::Malformed)?;
        let (year, month_text, day_of_month) = if a.len() == 4 && is_number(a) {
            (a, b, c)
        } else if !is_number(a) {
            (c, a, b)
        } else if !is_number(b) || separator == '.' {
            (c, b, a)
        } else {
            match self.day_order.ok_or(TimeError::AmbiguousDayOrder)? {
                DayOrder::DayFirst => (c, b, a),
                DayOrder::MonthFirst => (c, a, b),
            }
        };
        if year.len() != 4 {
            return Err(TimeError::Malformed);
        }
        let month = parse_month(month_text).ok_or(TimeError::Malformed)?;
        let midnight = self.midnight((parse_number(year)?, month, parse_number(day_of_month)?))?;
        let rest = match rest.trim_start_matches(['T', 't', 'D', ' ', ',']) {
            "" if self.accepts_days => "00:00",
            "" => return Err(TimeError::DateWithoutTime),
            rest => rest,
        };
        let end = rest.find(|c: char| !c.is_ascii_digit() && !":.,".contains(c));
        let (clock, zone) = rest.split_at(end.unwrap_or(rest.len()));
        let (clock, fraction) = clock.split_once(['.', ',']).unwrap_or((clock, "0"));
        let parts: Result<Vec<u64>, TimeError> =
            clock.split(':').map(|part| parse_number(part).map(u64::from)).collect();
        // CryptoDataDownload writes `09-AM`.
        let zone = zone
            .strip_prefix('-')
            .filter(|it| it.starts_with(['A', 'P', 'a', 'p']))
            .unwrap_or(zone)
            .trim();
        let half = zone.get(..2).map(str::to_ascii_lowercase);
        let (hour, minute, second) = match parts?[..] {
            [hour] if fraction == "0" && matches!(half.as_deref(), Some("am" | "pm")) => {
                (hour, 0, 0)
            }
            [hour, minute] => (hour, minute, 0),
            [hour, minute, second] => (hour, minute, second),
            _ => return Err(TimeError::Malformed),
        };
        let (hour, zone) = match half.as_deref() {
            Some("am") if (1..=12).contains(&hour) => (hour % 12, &zone[2..]),
            Some("pm") if (1..=12).contains(&hour) => (hour % 12 + 12, &zone[2..]),
            _ => (hour, zone),
        };
        if hour > 23 || minute > 59 || second > 59 || !is_number(fraction) {
            return Err(TimeError::Malformed);
        }
        let fraction: u64 = format!("{fraction:0<6}")[..6].parse().unwrap_or(0);
        let local = midnight + ((hour * 60 + minute) * 60 + second) * 1_000_000 + fraction;
        self.last_unit = None;
        self.zone_for(zone.trim())?.to_utc(local)
    }

    fn midnight(&mut self, day: (u16, u16, u16)) -> Result<u64, TimeError> {
        if let Some((_, midnight)) = self.last_midnight.filter(|(known, _)| *known == day) {
            return Ok(midnight);
        }
        let (year, month, day_of_month) = day;
        let text = format!("{year:04}-{month:02}-{day_of_month:02}T00:00:00Z");
        let midnight = WallTime::parse(&text).map_err(|_| TimeError::Malformed)?.0 * 1000;
        self.last_midnight = Some((day, midnight));
        Ok(midnight)
    }

    /// Returns the zone that `text` names, or the zone of `--zone` if `text` is empty.
    fn zone_for(&mut self, text: &str) -> Result<Zone, TimeError> {
        if text.is_empty() {
            return self.zone.clone().ok_or(TimeError::NoZone);
        }
        match &self.last_zone {
            Some((known, zone)) if known == text => Ok(zone.clone()),
            _ => {
                // Some programs write `+0000 UTC`.
                let first = text.split(' ').next().unwrap_or(text);
                let zone: Zone = first.parse().map_err(|_| TimeError::Malformed)?;
                self.last_zone = Some((text.to_owned(), zone.clone()));
                Ok(zone)
            }
        }
    }
}

#[inline]
fn read_number(text: &str) -> Result<ExactDecimal, NumberError> {
    match ExactDecimal::read(text, DecimalSign::Point) {
        Err(NumberError::Malformed) => ExactDecimal::read(text, DecimalSign::Comma),
        read => read,
    }
}

/// Splits off a leading date. Returns its three parts, their separator, and the remaining text.
fn split_date(text: &str) -> Option<([&str; 3], char, &str)> {
    let separator = text.chars().find(|c| !c.is_ascii_alphanumeric())?;
    if !matches!(separator, '-' | '/' | '.' | ' ') {
        return None;
    }
    let (a, rest) = text.split_once(separator)?;
    let (b, rest) = rest.split_once(separator)?;
    let end = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
    let (c, rest) = rest.split_at(end);
    let b = b.trim_end_matches(','); // Drop the comma after the day in a date such as `Jan 2, 2026`.
    let fits = |part: &str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_alphanumeric());
    [a, b, c].into_iter().all(fits).then_some(([a, b, c], separator, rest))
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit())
}

fn parse_number(text: &str) -> Result<u16, TimeError> {
    Some(text).filter(|it| is_number(it)).and_then(|it| it.parse().ok()).ok_or(TimeError::Malformed)
}

fn parse_month(text: &str) -> Option<u16> {
    const NAMES: [&str; 12] =
        ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
    let short = text.get(..3).map(str::to_ascii_lowercase);
    let named = NAMES.iter().position(|name| Some(*name) == short.as_deref());
    named.map(|at| at as u16 + 1).or_else(|| parse_number(text).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT: u64 = 1_767_323_045_123_456; // This is 2026-01-02T03:04:05.123456Z in microseconds since 1970.

    #[test]
    fn all_time_notations_parse_to_the_same_instant() {
        let mut times =
            TimeParser { day_order: Some(DayOrder::MonthFirst), ..TimeParser::default() };
        for text in [
            "1767323045.123456",
            "1767323045,123456",
            "1767323045123.456",
            "1767323045123456",
            "1767323045123456789",
            "1.767323045123456E9",
            "2026-01-02T03:04:05.123456Z",
            "2026-01-02D03:04:05.123456000Z",
            "2026-01-02 03:04:05.123456+00:00",
            "2026-01-02 03:04:05.123456789 +0000 UTC",
            "2026/01/02 04:04:05,123456 +01:00",
            "2026-01-01T22:34:05.123456-0430",
            "01/02/2026, 3:04:05.123456 AM UTC",
            "02.01.2026 03:04:05.123456 GMT",
            "02-Jan-2026 03:04:05.123456Z",
            "Jan 2, 2026 03:04:05.123456Z",
        ] {
            assert_eq!(times.read(text), Ok(AT), "{text}");
        }
        times.zone = Some("+01:00".parse().unwrap());
        assert_eq!(times.read("2026-01-02 04:04:05.123456"), Ok(AT));
        let explicit = times.read("2026-01-02 03:04:05.123456Z");
        assert_eq!(explicit, Ok(AT), "an explicit zone overrides --zone");
        assert_eq!(times.read("1/1/2026 12:00 AM"), times.read("2025-12-31T23:00Z"));
        times.zone = Some("Europe/Berlin".parse().unwrap());
        assert_eq!(times.read("2026-01-02 04:04:05.123456"), Ok(AT));
        assert_eq!(times.read("2025-07-01 14:00"), times.read("2025-07-01T12:00Z"));
        assert_eq!(times.read("2025-10-26 02:30"), Err(TimeError::ClockChange));
        times.latest_us = Some(AT);
        assert_eq!(times.read("2024010112"), Err(TimeError::Future));
    }

    #[test]
    fn serial_dates_and_bare_hours_are_local_times() {
        let options = ImportOptions { zone: "+01:00".parse().ok(), ..ImportOptions::default() };
        let mut times = TimeParser::new(&options, RowKind::Candles);
        for (text, utc) in [
            ("45292", "2023-12-31T23:00Z"),
            ("45292.04167", "2024-01-01T00:00Z"),
            ("45292,0833333333", "2024-01-01T01:00Z"),
            ("45292.0833333218", "2024-01-01T00:59:59.999Z"),
            ("2019-10-17 09-AM", "2019-10-17T08:00Z"),
            ("2019-10-17 12-AM", "2019-10-16T23:00Z"),
            ("2019-10-17 12-PM", "2019-10-17T11:00Z"),
            ("2019-10-17 9 pm", "2019-10-17T20:00Z"),
        ] {
            assert_eq!(times.read(text), Ok(times.read(utc).unwrap()), "{text}");
        }
    }

    #[test]
    fn ambiguous_or_invalid_times_are_rejected() {
        let mut times = TimeParser::default();
        for (text, expected_error) in [
            ("2026-01-02 03:04:05", TimeError::NoZone),
            ("01/02/2026 03:04:05Z", TimeError::AmbiguousDayOrder),
            ("2026-01-02", TimeError::DateWithoutTime),
            ("1.76732E+12", TimeError::RoundedBySpreadsheet),
            ("46024.127", TimeError::RoundedBySpreadsheet),
            ("46024.12784", TimeError::NoZone),
            ("2026-01-02 13-PM", TimeError::Malformed),
            ("2026-01-02 09-05", TimeError::Malformed),
            ("2026-01-02 9.30 AM", TimeError::Malformed),
            ("176732304512", TimeError::NoUnit),
            ("1167323045", TimeError::OutOfRange),
            ("2026-02-30T00:00:00Z", TimeError::Malformed),
            ("2026-01-02T24:00:00Z", TimeError::Malformed),
            ("26-01-02T03:04:05Z", TimeError::AmbiguousDayOrder),
            ("yesterday", TimeError::Malformed),
            ("", TimeError::Malformed),
        ] {
            assert_eq!(times.read(text), Err(expected_error), "{text}");
        }
        times.detect_day_order(["01/02/2026 1:00Z", "14/02/2026 1:00Z"].into_iter());
        assert_eq!(times.read("01/02/2026 00:00Z"), times.read("2026-02-01 00:00Z"));
        assert_eq!(times.read("02/14/2026 00:00Z"), Err(TimeError::Malformed));
        times.unit = Some(TimestampUnit::Millis);
        assert_eq!(times.read("1767323045"), Err(TimeError::OutOfRange));
    }
}
