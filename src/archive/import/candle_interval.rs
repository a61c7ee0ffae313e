//! Finds the interval of a file's candles from `--interval`, its close times, its name and the spacing of its rows.

use super::{ImportError, ImportErrorKind, quoted};
use crate::interval::Interval;
use cryptorun_core::types::market_time::Micros;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The units of a period, longest first, with their names and their lengths in seconds. A month has its least length.
const UNITS: [(&[&str], u64); 6] = [
    (&["mo", "mon", "month", "months"], 28 * 86_400),
    (&["w", "wk", "week", "weeks"], 7 * 86_400),
    (&["d", "day", "days"], 86_400),
    (&["h", "hr", "hour", "hours"], 3_600),
    (&["m", "min", "mins", "minute", "minutes"], 60),
    (&["s", "sec", "second", "seconds"], 1),
];
/// The numbers that mean minutes at the end of a name, as in Kraken's `XBTUSD_60.csv` and TradingView's exports.
const BARE_MINUTES: [u64; 15] =
    [1, 3, 5, 15, 30, 45, 60, 120, 180, 240, 360, 480, 720, 1_440, 10_080];
/// How often the same distance must occur between rows before it counts as their spacing.
const SPACINGS_MIN: usize = 3;
/// How often it must occur before it contradicts a shorter interval. The candles of a thin market are far apart too.
const REGULAR_SPACINGS_MIN: usize = 5;

/// The length of a candle in microseconds, which need not be a supported [`Interval`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Period(Micros);

impl Period {
    /// Parses a number with a unit, such as `5m`, `60min` or `1D`.
    pub fn parse(word: &str) -> Option<Self> {
        let (count, unit) = word.split_at(word.find(|c: char| !c.is_ascii_digit())?);
        // `1M` is a month at most venues.
        let unit = if word == "1M" { "mo".to_owned() } else { unit.trim().to_ascii_lowercase() };
        let (_, seconds) = UNITS.into_iter().find(|(names, _)| names.contains(&unit.as_str()))?;
        let count = count.parse::<u16>().ok().filter(|it| *it > 0)?;
        Some(Self(u64::from(count) * seconds * Micros::SECOND))
    }

    pub fn interval(self) -> Result<Interval, ImportError> {
        Interval::ALL.into_iter().find(|it| it.micros() == self.0).ok_or_else(|| {
            let supported = Interval::ALL.map(Interval::as_str).join(", ");
            ImportError::for_whole_file(format!("its interval, {self}, is not supported"))
                .hint(format!("import candles of one of these intervals: {supported}"))
                .of_kind(ImportErrorKind::UnsupportedInterval)
        })
    }
}

impl fmt::Display for Period {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let unit =
            UNITS.into_iter().find(|(_, seconds)| self.0.is_multiple_of(seconds * Micros::SECOND));
        match unit {
            Some((names, seconds)) => {
                write!(f, "{}{}", self.0 / (seconds * Micros::SECOND), names[0])
            }
            None => write!(f, "{}µs", self.0),
        }
    }
}

/// Returns a file's name without the words that name periods, and the shortest of those periods. A longer one is
/// usually the file's time span, as in `BTCUSD_1h_30d.csv`.
pub(super) fn split_name(name: &str) -> (String, Option<Period>) {
    let is_separator = |c: char| !c.is_alphanumeric();
    let stem = name.find('.').filter(|_| name.matches('.').count() <= 2).unwrap_or(name.len());
    let (mut rest, mut periods, mut start) = (String::new(), Vec::new(), 0);
    for (index, part) in name.split_inclusive(is_separator).enumerate() {
        let (word, before) = (part.trim_end_matches(is_separator), &name[..start]);
        let is_last = index > 0 && start + word.len() == stem;
        let period = match (word.to_ascii_lowercase().as_str(), word.parse::<u64>()) {
            (_, Ok(minutes)) => {
                let is_placed =
                    is_last && index == 1 && before.ends_with('_') || before.ends_with(", ");
                (is_placed && BARE_MINUTES.contains(&minutes))
                    .then(|| Period(minutes * 60 * Micros::SECOND))
            }
            // CryptoDataDownload's names end in `_d` or `_minute`.
            ("minute" | "hour" | "day" | "d", _) if is_last => Period::parse(&format!("1{word}")),
            _ => Period::parse(word),
        };
        if period.is_none() {
            rest.push_str(part);
        }
        periods.extend(period);
        start += part.len();
    }
    (rest, periods.into_iter().min())
}

/// Returns the interval of a file's candles, and where it was found.
///
/// `times_us` are the times of its first rows, and `lengths_us` the distances from their open to their close times.
pub(super) fn choose(
    given: Option<Interval>,
    file_name: &str,
    times_us: &[Micros],
    lengths_us: &[Micros],
) -> Result<(Interval, &'static str), ImportError> {
    let given = given.map(|it| Period(it.micros()));
    let named = split_name(file_name).1;
    let lengths = lengths_us.iter().map(|it| it.next_multiple_of(Micros::SECOND));
    // Binance closes a candle early when trading stops, so a few close times do not overrule a name.
    let lengths_min = if given.or(named).is_some() { SPACINGS_MIN } else { 1 };
    let is_usual =
        |(_, count): &(Period, usize)| *count >= lengths_min && count * 2 > lengths_us.len();
    let length = most_common(lengths).filter(is_usual).map(|it| it.0);
    let distinct = Vec::from_iter(BTreeSet::from_iter(times_us));
    let distances: Vec<Micros> = distinct.windows(2).map(|two| *two[1] - *two[0]).collect();
    let spacing =
        most_common(distances.iter().copied()).filter(|(_, count)| *count >= SPACINGS_MIN);
    let is_multiple = |period: Period| distances.iter().all(|it| it.is_multiple_of(period.0));
    // An unsupported spacing counts only if it is exact; otherwise the rows may be those of a thin market.
    let spaced = spacing.map(|it| it.0).filter(|it| it.interval().is_ok() || is_multiple(*it));
    let claims = [
        (given, "--interval"),
        (length, "its close times"),
        (named, "its name"),
        (spaced, "the spacing of its rows"),
    ];
    let Some((period, origin)) =
        claims.into_iter().find_map(|(period, origin)| Some((period?, origin)))
    else {
        return Err(ImportError::for_whole_file("nothing says which interval its candles have")
            .hint("specify it: --interval 1h"));
    };
    let contradiction = |other: String, hint: &str| {
        let reason = format!("its interval is {period} according to {origin}, but {other}");
        Err(ImportError::for_whole_file(reason).hint(hint))
    };
    if let Some(length) = length.filter(|it| *it != period && period.interval().is_ok()) {
        return contradiction(
            format!("its candles close after {length}"),
            "correct --interval, or omit it",
        );
    }
    // The user may overrule a name, if the rows agree.
    let is_overruled = given.is_some() && [length, spaced].contains(&given);
    if let Some(named) = named.filter(|it| {
        *it != period && !is_overruled && (period.interval().is_ok() || it.interval().is_ok())
    }) {
        let hint =
            "if the name is wrong, rename the file; otherwise correct --interval, or omit it";
        return contradiction(format!("{} says {named}", quoted(file_name)), hint);
    }
    if let Some((spacing, count)) = spacing {
        let is_confirmed = length.is_some() || given.is_some() && given == named;
        let is_regular = count >= REGULAR_SPACINGS_MIN
            && count * 5 >= distances.len() * 4
            && is_multiple(spacing);
        if spacing < period
            || spacing > period && is_regular && !is_confirmed && period.interval().is_ok()
        {
            return contradiction(
                format!("its rows are {spacing} apart"),
                "specify the true interval with --interval",
            );
        }
    }
    Ok((period.interval()?, origin))
}

/// Returns the most common length with its count; of equally common ones, the shortest.
fn most_common(lengths_us: impl Iterator<Item = Micros>) -> Option<(Period, usize)> {
    let mut counts = BTreeMap::<Period, usize>::new();
    lengths_us
        .filter(|it| *it > Micros::ZERO)
        .for_each(|it| *counts.entry(Period(it)).or_default() += 1);
    counts.into_iter().rev().max_by_key(|(_, count)| *count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_give_their_interval_and_keep_their_pair() {
        for (name, rest, period) in [
            ("BTCUSDT-1m-2024-01-15.csv", "BTCUSDT-2024-01-15.csv", "1m"),
            ("BTCUSDT-1mo-2024-01.csv", "BTCUSDT-2024-01.csv", "1mo"),
            ("XBTUSD_720.csv", "XBTUSD_csv", "12h"),
            ("BTC_USDT-5m.json.gz", "BTC_USDT-json.gz", "5m"),
            ("COINBASE_BTCUSD, 240_9f1c2.csv", "COINBASE_BTCUSD, 9f1c2.csv", "4h"),
            ("Bitstamp_BTCUSD_d.csv", "Bitstamp_BTCUSD_csv", "1d"),
            ("1h_D_USD_30d.csv", "D_USD_csv", "1h"),
            ("BTCUSD_2024_01.csv", "BTCUSD_2024_01.csv", ""),
            ("BTCUSD_2024.csv", "BTCUSD_2024.csv", ""),
            ("1INCH_USD.csv", "1INCH_USD.csv", ""),
        ] {
            let found = split_name(name);
            assert_eq!(found.0, rest, "{name}");
            assert_eq!(found.1.map(|it| it.to_string()).unwrap_or_default(), period, "{name}");
        }
    }
}
