//! The `candles_by_interval` table: candles of five minutes to one day.
//!
//! All intervals share one table, because separate tables would have files of only a few rows. Rows are sorted by
//! interval first, so a reader of one interval can skip the others.

use crate::InvalidOption;
use crate::candles::{self, TableCandle};
use crate::file::{self, ColumnType, FileError, Layout, put_longs, put_texts};

pub const TABLE: &str = "candles_by_interval";

pub(crate) const LAYOUT: Layout = Layout {
    row_name: "candle",
    columns: &[
        &[
            ("venue", ColumnType::Text),
            ("symbol", ColumnType::Text),
            ("interval", ColumnType::Text),
            ("time", ColumnType::Time),
        ],
        candles::VALUE_COLUMNS,
    ],
    increasing_columns: &["time"],
    sorted_by: &[2, 0, 1, 3, 12],
};

/// A candle interval. Each is a whole number of minutes and divides a UTC day evenly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Interval {
    Minute,
    FiveMinutes,
    QuarterHour,
    Hour,
    FourHours,
    Day,
}

impl Interval {
    /// The intervals longer than a minute, which this table stores.
    pub const ABOVE_ONE_MINUTE: [Self; 5] =
        [Self::FiveMinutes, Self::QuarterHour, Self::Hour, Self::FourHours, Self::Day];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Minute => "1m",
            Self::FiveMinutes => "5m",
            Self::QuarterHour => "15m",
            Self::Hour => "1h",
            Self::FourHours => "4h",
            Self::Day => "1d",
        }
    }

    pub fn minutes(self) -> u64 {
        match self {
            Self::Minute => 1,
            Self::FiveMinutes => 5,
            Self::QuarterHour => 15,
            Self::Hour => 60,
            Self::FourHours => 240,
            Self::Day => 1_440,
        }
    }

    pub fn micros(self) -> u64 {
        self.minutes() * 60_000_000
    }

    /// Rounds a time down to the start of its interval.
    pub fn floor(self, at_us: u64) -> u64 {
        at_us - at_us % self.micros()
    }

    /// Rounds a time up to an interval boundary.
    pub fn ceil(self, at_us: u64) -> u64 {
        self.floor(at_us.saturating_add(self.micros() - 1))
    }

    /// Returns the table that holds candles of this interval.
    pub fn table(self) -> &'static str {
        if self == Self::Minute { candles::TABLE } else { TABLE }
    }
}

impl std::str::FromStr for Interval {
    type Err = InvalidOption;

    fn from_str(text: &str) -> Result<Self, InvalidOption> {
        // `M` is not folded to lower case, because `1M` is a month at most venues.
        let name = text.trim().replace('H', "h").replace('D', "d").replace("min", "m");
        let is_named = |it: &Self| name == it.as_str() || name == format!("{}m", it.minutes());
        let found = [Self::Minute].into_iter().chain(Self::ABOVE_ONE_MINUTE).find(is_named);
        found
            .ok_or_else(|| InvalidOption("the intervals are 1m, 5m, 15m, 1h, 4h and 1d".to_owned()))
    }
}

/// Encodes the rows as one Parquet file, in the given order.
pub fn write(rows: &[(Interval, TableCandle)]) -> Result<Vec<u8>, FileError> {
    file::write(&LAYOUT, |group| {
        put_texts(group, rows.iter().map(|(_, it)| &*it.venue))?;
        put_texts(group, rows.iter().map(|(_, it)| it.symbol.as_str()))?;
        put_texts(group, rows.iter().map(|(interval, _)| interval.as_str()))?;
        put_longs(group, rows.iter().map(|(_, it)| it.open_us))?;
        candles::put_value_columns(group, rows.iter().map(|(_, it)| it))
    })
}
