//! Parses the rows of an import file into candles.

use super::ImportError;
use super::batch::FUTURE_TOLERANCE_US;
use super::candle_interval::{self, Period};
use super::columns::ColumnRole;
use super::numbers::ExactDecimal;
use super::table::{DetectedFormat, ImportTable};
use super::times::TimeError;
use super::volumes::is_quote_of;
use crate::file::SCALE;
use crate::import::candle_batch::check_candle;
use crate::interval::Interval;
use crate::tables::candles::{CandleOrigin, TableCandle};
use cryptorun_core::types::market_time::Micros;
use std::collections::BTreeSet;

/// How programs write a missing value, in any letter case.
const BLANK_CELLS: [&str; 7] = ["", "nan", "null", "none", "na", "n/a", "#n/a"];
/// A file is rejected once this many of its rows, and more than half of them, begin inside an interval.
const UNALIGNED_ROWS_MAX: u64 = 100;

/// A row of a file of candles, with its line number, or its row number in a file without lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CandleRow {
    pub line: u64,
    pub interval: Interval,
    pub state: CandleState,
    /// Only the source and the time count unless the state is [`CandleState::Traded`].
    pub candle: TableCandle,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CandleState {
    Traded,
    /// The row states that the interval had no trades.
    Filler,
    /// The row has no values, so the interval may or may not have had trades.
    Blank,
    /// The interval was not over when the file was saved.
    Unfinished,
}

pub struct CandleReader<'a> {
    table: ImportTable<'a>,
    parser: CandleParser,
}

struct CandleParser {
    /// The interval of all rows and where it was found; `None` if a column gives each row's interval.
    interval: Option<(Interval, &'static str)>,
    now_us: Micros,
    saved_us: Option<Micros>,
    /// Whether most of the first rows begin inside an interval.
    is_sample_unaligned: bool,
    rows: u64,
    unaligned_rows: u64,
}

impl<'a> CandleReader<'a> {
    /// Finds the interval of a table of candles, whose file was last written at `saved_us`.
    pub fn new(mut table: ImportTable<'a>, saved_us: Option<Micros>) -> Result<Self, ImportError> {
        let time_role = table.time_role();
        let times = table.sample_times(time_role);
        if times.is_empty() {
            return Err(ImportError::empty_file());
        }
        let times_us: Vec<Micros> = times.iter().flatten().copied().collect();
        // The cause, such as a missing zone, is more helpful than the lack of an interval.
        if times_us.is_empty()
            && let Some(Err(mut error)) = table.next_row(|row, _| row.time(time_role))
        {
            error.reason =
                error.line.take().map(|line| format!("line {line}: ")).unwrap_or_default()
                    + &error.reason;
            return Err(error);
        }
        let mut interval = None;
        if !table.has_column(ColumnRole::Interval) {
            let ends = table.sample_times(ColumnRole::CloseTime);
            let lengths =
                times.iter().zip(ends).filter_map(|(start, end)| end?.checked_sub((*start)?));
            let (given, name) = (table.options.interval, &table.file_name);
            interval =
                Some(candle_interval::choose(given, name, &times_us, &Vec::from_iter(lengths))?);
        }
        let distinct = BTreeSet::from_iter(times_us);
        let is_sample_unaligned = interval.is_some_and(|(interval, _)| {
            let unaligned =
                distinct.iter().filter(|at| start_of(**at, time_role, interval).is_none());
            unaligned.count() * 2 > distinct.len()
        });
        let now_us = table
            .options
            .latest_us
            .map_or(Micros::MAX, |it| it.saturating_sub(FUTURE_TOLERANCE_US));
        let parser = CandleParser {
            interval,
            now_us,
            saved_us,
            is_sample_unaligned,
            rows: 0,
            unaligned_rows: 0,
        };
        Ok(Self { table, parser })
    }

    /// Returns the detected format.
    pub fn detected_format(&self) -> DetectedFormat {
        let interval =
            self.parser.interval.map(|(interval, origin)| format!("{interval}, from {origin}"));
        DetectedFormat {
            interval: interval.or(Some("from a column".to_owned())),
            ..self.table.detected_format()
        }
    }
}

impl Iterator for CandleReader<'_> {
    type Item = Result<CandleRow, ImportError>;

    /// Returns the next row. Iteration continues after a rejected row, but ends after an error that concerns the whole
    /// file.
    fn next(&mut self) -> Option<Self::Item> {
        self.table.next_row(|row, line| self.parser.parse(row, line))
    }
}

impl CandleParser {
    fn parse(&mut self, row: &mut ImportTable<'_>, line: u64) -> Result<CandleRow, ImportError> {
        let (venue, symbol) = row.source()?;
        let interval = self.interval.map_or_else(|| interval_in_column(row), |it| Ok(it.0))?;
        let open_us = self.open_time(row, interval, line)?;
        let mut candle = TableCandle {
            venue,
            symbol,
            open_us,
            open: 0,
            high: 0,
            low: 0,
            close: 0,
            volume: 0,
            quote_volume: None,
            trades: None,
            taker_buy_volume: None,
            origin: CandleOrigin::File,
            complete: true,
            revision: 0,
        };
        let end_us = open_us + interval.micros();
        let is_marked_open =
            ["false", "0"].iter().any(|it| it.eq_ignore_ascii_case(row.cell(ColumnRole::Closed)));
        let was_open = self.saved_us.is_some_and(|saved| (open_us..end_us).contains(&saved));
        let state = match end_us > self.now_us || was_open || is_marked_open {
            true => CandleState::Unfinished,
            false => read_values(row, &mut candle)?,
        };
        if state == CandleState::Traded {
            check_candle(&candle, interval, self.now_us).map_err(|fault| impossible(row, fault))?;
            check_quote_volume(row, &candle)?;
        }
        Ok(CandleRow { line, interval, state, candle })
    }

    fn open_time(
        &mut self,
        row: &mut ImportTable<'_>,
        interval: Interval,
        line: u64,
    ) -> Result<Micros, ImportError> {
        let role = row.time_role();
        let at_us = row.time(role)?;
        self.rows += 1;
        if let Some(open_us) = start_of(at_us, role, interval) {
            if open_us > self.now_us.saturating_add(FUTURE_TOLERANCE_US) {
                let error = row.invalid_cell(role, TimeError::Future);
                return Err(TimeError::Future.hint().into_iter().fold(error, ImportError::hint));
            }
            return Ok(open_us);
        }
        self.unaligned_rows += 1;
        let edge = if role == ColumnRole::Time { "start" } else { "end" };
        let error =
            row.invalid_cell(role, format_args!("is not the {edge} of a {interval} candle in UTC"));
        let is_rule = self.is_sample_unaligned
            || self.unaligned_rows >= UNALIGNED_ROWS_MAX && self.unaligned_rows * 2 > self.rows;
        if !is_rule {
            return Err(error);
        }
        // Skipping these rows would keep the few that are aligned by chance.
        row.has_ended = true;
        let hint = match row.detected_format().columns.get(role.as_str()) {
            Some(name) if start_of(at_us, ColumnRole::CloseTime, interval).is_some() => {
                format!("these look like close times; if they are, specify it: --columns 'close_time={name}'")
            }
            _ if interval == Interval::Week => "weeks must begin on Monday; import daily candles instead".to_owned(),
            _ => "check --interval and --zone; candles of local days cannot be imported, but their hours can".to_owned(),
        };
        Err(ImportError::for_whole_file(format!("line {line}: {error}, like most other rows"))
            .hint(hint))
    }
}

/// Returns the start of the candle that has this open or close time, or `None` if there is none. A close time is the
/// start of the next candle, or up to a second earlier.
fn start_of(at_us: Micros, role: ColumnRole, interval: Interval) -> Option<Micros> {
    if role == ColumnRole::Time {
        return Some(at_us).filter(|at| interval.floor(*at) == *at);
    }
    let end_us = interval.ceil(at_us);
    end_us.checked_sub(interval.micros()).filter(|_| end_us - at_us <= Micros::SECOND)
}

fn interval_in_column(row: &ImportTable<'_>) -> Result<Interval, ImportError> {
    let role = ColumnRole::Interval;
    let unknown = || {
        row.invalid_cell(role, "is no interval such as 1h")
            .hint("ignore that column: --columns interval=-")
    };
    let interval = Period::parse(row.cell(role)).ok_or_else(unknown)?.interval()?;
    match row.options.interval.filter(|given| *given != interval) {
        Some(given) => {
            Err(row.invalid_cell(role, format_args!("is not {given}")).hint("omit --interval"))
        }
        None => Ok(interval),
    }
}

/// Reads a row's prices and volumes into `candle`.
fn read_values(
    row: &ImportTable<'_>,
    candle: &mut TableCandle,
) -> Result<CandleState, ImportError> {
    let is_blank = |role| BLANK_CELLS.iter().any(|it| it.eq_ignore_ascii_case(row.cell(role)));
    let optional = |role| (!is_blank(role)).then(|| row.amount(role)).transpose();
    // pandas leaves the prices of an interval without rows blank, whether the market or the recorder was silent.
    if ColumnRole::CANDLE_PRICES.into_iter().all(is_blank)
        && optional(volume_role(row))?.unwrap_or(0) == 0
    {
        return Ok(CandleState::Blank);
    }
    let [open, high, low, close] = ColumnRole::CANDLE_PRICES.map(|role| row.amount(role));
    (candle.open, candle.high, candle.low, candle.close) = (open?, high?, low?, close?);
    candle.volume = match volume_role(row) {
        ColumnRole::Volume => row.amount(ColumnRole::Volume)?,
        _ => row.converted_volume(mean_price(candle, optional(ColumnRole::Vwap)?))?,
    };
    if candle.volume == 0 {
        return match [candle.high, candle.low, candle.close] == [candle.open; 3] {
            true => Ok(CandleState::Filler),
            false => Err(impossible(row, "its price moves without any volume")),
        };
    }
    // Some sources write 0 for a value that they lack.
    candle.quote_volume = optional(ColumnRole::QuoteVolume)?.filter(|it| *it != 0);
    candle.taker_buy_volume = optional(ColumnRole::TakerBuyVolume)?;
    if let Some(trades) = optional(ColumnRole::Trades)? {
        let count = ExactDecimal { digits: trades, scale: SCALE.into() }.as_integer();
        let count = count.and_then(|it| u32::try_from(it).ok());
        let count = count
            .ok_or_else(|| row.invalid_cell(ColumnRole::Trades, "is not a number of trades"))?;
        candle.trades = (count > 0).then_some(count.into());
    }
    Ok(CandleState::Traded)
}

/// Returns the role of the column from which the volume is read or converted.
fn volume_role(row: &ImportTable<'_>) -> ColumnRole {
    if row.has_column(ColumnRole::Volume) { ColumnRole::Volume } else { ColumnRole::QuoteVolume }
}

/// Returns the row's VWAP, or else its typical price. A VWAP outside the candle is a chart's average of many candles.
fn mean_price(candle: &TableCandle, vwap: Option<i128>) -> i128 {
    let TableCandle { high, low, close, .. } = *candle;
    // The sum of the prices could overflow.
    let typical = high / 3 + low / 3 + close / 3 + (high % 3 + low % 3 + close % 3) / 3;
    vwap.filter(|it| (low..=high).contains(it)).unwrap_or(typical)
}

fn impossible(row: &ImportTable<'_>, cause: impl std::fmt::Display) -> ImportError {
    let roles = ColumnRole::CANDLE_PRICES.into_iter().chain([volume_role(row)]);
    let values: Vec<String> =
        roles.map(|role| format!("{} {:.24}", role.as_str(), row.cell(role))).collect();
    ImportError::for_whole_file(format!("impossible candle ({}): {cause}", values.join(", ")))
}

/// Rejects a candle whose mean price is far outside its range, as happens when its volumes are exchanged or count
/// contracts. The margin allows for rounded volumes.
fn check_quote_volume(row: &ImportTable<'_>, candle: &TableCandle) -> Result<(), ImportError> {
    let float = |value: i128| value as f64 / 10_f64.powi(SCALE.into());
    let Some(value) = candle.quote_volume.map(float) else { return Ok(()) };
    let [volume, low, high] = [candle.volume, candle.low, candle.high].map(float);
    // Near a price of 1, exchanged volumes stay within the margin.
    let is_exchanged = (volume - value).abs() > 1.0 && is_quote_of(volume, value, low, high);
    if (low * volume / 2.0 - 1.0..=high * volume * 2.0 + 1.0).contains(&value) && !is_exchanged {
        return Ok(());
    }
    Err(row.invalid_cell(ColumnRole::QuoteVolume, "does not fit the candle's prices and volume").hint(
        "if the volumes are exchanged, name them: --columns volume=NAME,quote_volume=NAME; to ignore one: \
         --columns quote_volume=-",
    ))
}
