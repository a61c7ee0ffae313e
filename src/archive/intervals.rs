//! The table `candles_by_interval`: candles of five minutes to a day.
//!
//! One table for all intervals: each of its own would have files of a few rows. Rows are sorted by interval first, so
//! readers who ask for one pass over the others.

use crate::candles::{self, TableCandle};
use crate::file::{self, FileError, Kind, Layout, put, text};
use parquet::data_type::{ByteArrayType, Int64Type};

pub const TABLE: &str = "candles_by_interval";

pub(crate) const LAYOUT: Layout = Layout {
    row: "candle",
    columns: &[
        &[
            ("venue", Kind::Text),
            ("symbol", Kind::Text),
            ("interval", Kind::Text),
            ("time", Kind::Time),
        ],
        candles::NUMBERS,
    ],
    grow: &["time"],
    sorted_by: &[2, 0, 1, 3, 12],
};

/// Of whole minutes, and a whole part of a day in UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Interval {
    FiveMinutes,
    QuarterHour,
    Hour,
    FourHours,
    Day,
}

impl Interval {
    pub const ALL: [Self; 5] =
        [Self::FiveMinutes, Self::QuarterHour, Self::Hour, Self::FourHours, Self::Day];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::FiveMinutes => "5m",
            Self::QuarterHour => "15m",
            Self::Hour => "1h",
            Self::FourHours => "4h",
            Self::Day => "1d",
        }
    }

    pub fn minutes(self) -> u64 {
        match self {
            Self::FiveMinutes => 5,
            Self::QuarterHour => 15,
            Self::Hour => 60,
            Self::FourHours => 240,
            Self::Day => 1_440,
        }
    }
}

/// One file with these rows, in their order.
///
/// # Errors
/// The rows do not fit the format; sums of a venue's do.
pub fn write(rows: &[(Interval, TableCandle)]) -> Result<Vec<u8>, FileError> {
    file::write(&LAYOUT, |group| {
        put::<ByteArrayType, _>(group, rows, |(_, it)| text(&it.venue))?;
        put::<ByteArrayType, _>(group, rows, |(_, it)| text(it.symbol.as_str()))?;
        put::<ByteArrayType, _>(group, rows, |(interval, _)| text(interval.as_str()))?;
        put::<Int64Type, _>(group, rows, |(_, it)| it.open_us.cast_signed())?;
        candles::put_numbers(group, rows, |(_, it)| it)
    })
}
