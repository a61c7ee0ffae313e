//! Splits an import file into the cells of its rows, and parses the cells that trades and candles have in common.

use super::blocks::{ArrowBlocks, BlockReader, BlockRows, JsonBlocks, ParquetBlocks};
use super::columns::{ColumnOverrides, ColumnRole, Columns, RowKind, is_overridden};
use super::dialect::{self, Dialect};
use super::files::{self, Body};
use super::numbers::{DecimalSign, ExactDecimal};
use super::records::Records;
use super::source::VenueName;
use super::times::{TimeError, TimeParser, TimestampUnit};
use super::volumes::{self, VolumeEvidence};
use super::{ImportError, ImportOptions, candle_interval, instrument, quoted, trimmed};
use crate::file::row_batch::venue_name;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::symbol::Symbol;
use serde::Serialize;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::{Cursor, Read};

/// The number of bytes at the start of a text file that are used to detect its format.
const SAMPLE_BYTES: usize = 256 << 10;

/// The detected format of a file, which users can review before the import is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct DetectedFormat {
    pub kind: RowKind,
    /// `text`, `JSON`, `Parquet` or `Feather`.
    pub format: &'static str,
    /// The column separator; `None` unless the format is text.
    pub separator: Option<char>,
    pub decimal: DecimalSign,
    /// The name or number of the column for each role.
    pub columns: BTreeMap<&'static str, String>,
    /// The unit of Unix timestamps; `None` if times are written as dates.
    pub unit: Option<&'static str>,
    /// The interval of the candles and how it is known, such as `1h, from the file's name`.
    pub interval: Option<String>,
}

pub struct ImportTable<'a> {
    pub(super) options: ImportOptions,
    /// The last part of the file's path.
    pub(super) file_name: String,
    /// Whether an error has been found that concerns the whole file.
    pub(super) has_ended: bool,
    input: Input<'a>,
    format: &'static str,
    columns: Columns,
    column_names: Option<Vec<String>>,
    /// The first rows, with all their cells.
    sample: Vec<Vec<String>>,
    separator: Option<u8>,
    decimal_sign: DecimalSign,
    time_parser: TimeParser,
    /// The file's name without an interval, which could be mistaken for an asset.
    name_of_pair: String,
    /// The pair that the header names, which stands in for a symbol column.
    ticker: Option<String>,
    /// The previous row's venue and symbol cells, with the source parsed from them. This is a cache, because most rows
    /// have the same cells as the row before.
    last_source: Option<([String; 2], Source)>,
    /// The first derivative's instrument name. A file may contain only one derivative.
    derivative_name: Option<String>,
    /// Each role that the file has, with the index of its column.
    role_columns: Vec<(ColumnRole, usize)>,
    /// The trimmed cells of the current row, indexed by [`ColumnRole`]; `None` for a role that has no column in the
    /// file.
    cells: [Option<String>; ColumnRole::ALL.len()],
}

type Source = (Cow<'static, str>, Symbol);

enum Input<'a> {
    Text { records: Box<Records<'a>>, width: Option<usize> },
    Blocks { table: BlockRows<'a>, row: u64 },
}

/// A file whose header and first rows have been read.
struct OpenedInput<'a> {
    input: Input<'a>,
    column_names: Option<Vec<String>>,
    ticker: Option<String>,
    separator: Option<u8>,
    sample: Vec<Vec<String>>,
}

impl<'a> OpenedInput<'a> {
    fn new(body: Body<'a>, separator: Option<u8>) -> Result<Self, ImportError> {
        let reader: Box<dyn BlockReader> = match body {
            Body::Text(from) => return Self::from_text(from, separator),
            Body::JsonObjects(from) => Box::new(JsonBlocks::open(from)?),
            Body::Parquet(file) => Box::new(ParquetBlocks::open(file)?),
            Body::Feather(file) => Box::new(ArrowBlocks::open(file)?),
        };
        let table = BlockRows::open(reader)?;
        let (column_names, sample) = (Some(table.column_names.clone()), table.sample());
        Ok(Self {
            input: Input::Blocks { table, row: 0 },
            column_names,
            ticker: None,
            separator: None,
            sample,
        })
    }

    fn from_text(mut from: Box<dyn Read + 'a>, separator: Option<u8>) -> Result<Self, ImportError> {
        let mut first = Vec::new();
        let sampled = from.by_ref().take(SAMPLE_BYTES as u64).read_to_end(&mut first);
        sampled.map_err(files::read_error)?;
        let found = Dialect::detect(&first, first.len() < SAMPLE_BYTES, separator)?;
        let reader = dialect::build_csv_reader(found.separator, &first);
        let from: Box<dyn Read> = Box::new(Cursor::new(first).chain(from));
        let mut records = Box::new(Records::new(&reader, found.separator, from));
        for _ in 0..found.skipped_records {
            records.advance()?;
        }
        let width = found.column_names.as_ref().or(found.sample_rows.first()).map(Vec::len);
        Ok(Self {
            input: Input::Text { records, width },
            column_names: found.column_names,
            ticker: found.ticker,
            separator: Some(found.separator),
            sample: found.sample_rows,
        })
    }
}

impl<'a> ImportTable<'a> {
    /// Detects the format of the file called `name`, and prepares to read its rows.
    pub fn open(body: Body<'a>, name: &str, options: &ImportOptions) -> Result<Self, ImportError> {
        let overrides = options.columns.as_ref();
        if let (Body::JsonObjects(_), Some(ColumnOverrides::InOrder(_))) = (&body, overrides) {
            return Err(ImportError::for_whole_file("the keys of JSON objects have no order")
                .hint("name them: --columns time=KEY"));
        }
        let format = body.format_name();
        let OpenedInput { mut input, column_names, ticker, separator, sample } =
            OpenedInput::new(body, options.separator)?;
        let file_name = name.rsplit(['/', '\\']).next().unwrap_or(name).to_owned();
        let without_interval = candle_interval::split_name(&file_name).0;
        let pair_of = |cell: Option<&str>| match (cell, &options.venue) {
            _ if options.symbol.is_some() => options.symbol.clone(),
            (Some(cell), Some(venue)) => instrument::pair_from_cell(cell, venue, None).ok(),
            (None, Some(venue)) => {
                instrument::pair_from_file_name(&without_interval, venue, None).ok()
            }
            (cell, None) => cell?.parse().ok(),
        };
        let mut columns = match &column_names {
            Some(names) => Columns::from_header(names, &sample, overrides, &pair_of)?,
            None => Columns::from_rows(&sample, overrides)?,
        };
        if options.without_ids {
            columns.indexes.remove(&ColumnRole::Id);
        }
        let of = |role| cells_of(&sample, &columns, role);
        let numbers = || ColumnRole::AMOUNTS.into_iter().flat_map(of);
        let decimal_sign = match options.decimal_sign {
            Some(sign) => sign,
            None => DecimalSign::detect(numbers(), separator).map_err(|example| {
                let cell = quoted(example);
                let reason =
                    format!("{cell} may have a thousands separator or a decimal separator");
                ImportError::for_whole_file(reason)
                    .hint("specify --decimal point or --decimal comma")
            })?,
        };
        let has_candles = columns.kind == RowKind::Candles;
        let mut time_parser = TimeParser::new(options, columns.kind);
        time_parser.detect_serial_places(of(columns.time_role()));
        time_parser.detect_day_order(of(ColumnRole::Date).chain(of(columns.time_role())));
        let pair = pair_of(of(ColumnRole::Symbol).next().or(ticker.as_deref()));
        let (names, has_yahoo_ticker) = (column_names.as_deref().unwrap_or(&[]), ticker.is_some());
        VolumeEvidence { names, rows: &sample, decimal_sign, pair, has_yahoo_ticker, options }
            .assign_roles(&mut columns)?;
        if let Input::Blocks { table, .. } = &mut input {
            table.select_columns(columns.indexes.values().copied());
        }
        Ok(Self {
            options: options.clone(),
            name_of_pair: if has_candles { without_interval } else { file_name.clone() },
            file_name,
            ticker: ticker.filter(|_| !is_overridden(overrides, ColumnRole::Symbol)),
            has_ended: false,
            input,
            format,
            column_names,
            sample,
            separator,
            decimal_sign,
            time_parser,
            last_source: None,
            derivative_name: None,
            role_columns: columns.indexes.iter().map(|(role, column)| (*role, *column)).collect(),
            cells: ColumnRole::ALL
                .map(|role| columns.indexes.contains_key(&role).then(String::new)),
            columns,
        })
    }

    pub fn kind(&self) -> RowKind {
        self.columns.kind
    }

    pub fn has_column(&self, role: ColumnRole) -> bool {
        self.cells[role as usize].is_some()
    }

    /// Returns the detected format. The time unit is known only after a row has been read.
    pub(super) fn detected_format(&self) -> DetectedFormat {
        let name = |column: usize| match &self.column_names {
            Some(names) => names[column].clone(),
            None => (column + 1).to_string(),
        };
        let columns = self.role_columns.iter().map(|(role, at)| (role.as_str(), name(*at)));
        DetectedFormat {
            kind: self.kind(),
            format: self.format,
            separator: self.separator.map(char::from),
            decimal: self.decimal_sign,
            columns: columns.collect(),
            unit: self.time_parser.last_unit.map(TimestampUnit::as_str),
            interval: None,
        }
    }

    /// Reads the next row, and passes its line number to `parse`. Reading continues after a rejected row, but ends
    /// after an error that concerns the whole file.
    pub(super) fn next_row<T>(
        &mut self,
        parse: impl FnOnce(&mut Self, u64) -> Result<T, ImportError>,
    ) -> Option<Result<T, ImportError>> {
        if self.has_ended {
            return None;
        }
        match self.read_cells().transpose()? {
            Ok(line) => {
                let row = parse(self, line);
                Some(row.map_err(|error| if self.has_ended { error } else { error.at_line(line) }))
            }
            Err(error) => {
                self.has_ended = error.line.is_none();
                Some(Err(error))
            }
        }
    }

    /// Returns a cell of the current row; an empty one if the role has no column.
    pub(super) fn cell(&self, role: ColumnRole) -> &str {
        self.cells[role as usize].as_deref().unwrap_or("")
    }

    pub(super) fn invalid_cell(&self, role: ColumnRole, reason: impl Display) -> ImportError {
        ImportError::for_whole_file(format!(
            "{} {} {reason}",
            role.as_str(),
            quoted(self.cell(role))
        ))
    }

    /// Parses a cell into units of 10^-18.
    pub(super) fn amount(&self, role: ColumnRole) -> Result<i128, ImportError> {
        let number = ExactDecimal::read_amount(self.cell(role), self.decimal_sign)
            .map_err(|reason| self.invalid_cell(role, reason))?;
        number.to_table_units().ok_or_else(|| self.invalid_cell(role, "is too large"))
    }

    /// Converts the row's quote volume to the base asset.
    pub(super) fn converted_volume(&self, price: i128) -> Result<i128, ImportError> {
        let role = ColumnRole::QuoteVolume;
        match self.amount(role)? {
            0 => Ok(0),
            quote => volumes::to_base(quote, price)
                .ok_or_else(|| self.invalid_cell(role, "cannot be divided by the row's price")),
        }
    }

    /// Returns the role of the column that dates the rows.
    pub(super) fn time_role(&self) -> ColumnRole {
        self.columns.time_role()
    }

    /// Parses the time in a role's cell, together with the date if that has its own column.
    pub(super) fn time(&mut self, role: ColumnRole) -> Result<Micros, ImportError> {
        let cell = |role: ColumnRole| self.cells[role as usize].as_deref();
        let text = with_date(cell(ColumnRole::Date), cell(role).unwrap_or(""));
        self.time_parser.read(&text).map(Micros).map_err(|reason: TimeError| {
            reason.hint().into_iter().fold(self.invalid_cell(role, reason), ImportError::hint)
        })
    }

    /// Returns a role's cells in the first rows.
    pub(super) fn sample_cells(&self, role: ColumnRole) -> impl Iterator<Item = &str> {
        cells_of(&self.sample, &self.columns, role)
    }

    /// Returns a role's time in each of the first rows.
    pub(super) fn sample_times(&mut self, role: ColumnRole) -> Vec<Option<Micros>> {
        let time = |row: &Vec<String>| {
            let cell = |role| row.get(*self.columns.indexes.get(&role)?).map(String::as_str);
            self.time_parser.read(&with_date(cell(ColumnRole::Date), cell(role)?)).ok().map(Micros)
        };
        self.sample.iter().map(time).collect()
    }

    /// Reads the cells of the next row and returns its line number, or `None` at the end.
    fn read_cells(&mut self) -> Result<Option<u64>, ImportError> {
        let set = |to: &mut String, cell: &str| trimmed(cell).clone_into(to);
        match &mut self.input {
            Input::Blocks { table, row } => {
                let Some(cells) = table.next()? else { return Ok(None) };
                self.cells.iter_mut().flatten().zip(cells).for_each(|(to, cell)| set(to, cell));
                *row += 1;
                Ok(Some(*row))
            }
            Input::Text { records, width } => loop {
                let Some(line) = records.advance()? else { return Ok(None) };
                let (record, is_empty) =
                    (&records.record, |cell: &[u8]| cell.trim_ascii().is_empty());
                if is_empty(record.as_slice()) {
                    continue;
                }
                // A row may have extra empty cells at its end, or lack trailing cells that are not used.
                let width = width.unwrap_or(0);
                let has_more = (width..record.len()).any(|column| !is_empty(&record[column]));
                if has_more || self.role_columns.iter().any(|(_, column)| *column >= record.len()) {
                    let reason = format!("{} columns, not {width}", record.len());
                    return Err(ImportError::for_whole_file(reason).at_line(line));
                }
                let mut is_header = true;
                let text = std::str::from_utf8(record.as_slice()).ok();
                for (to, (_, column)) in self.cells.iter_mut().flatten().zip(&self.role_columns) {
                    match text.and_then(|text| text.get(record.range(*column)?)) {
                        Some(cell) => set(to, cell),
                        None => set(to, &String::from_utf8_lossy(&record[*column])),
                    }
                    // Concatenated files repeat their header.
                    is_header = is_header
                        && self.column_names.as_ref().is_some_and(|names| names[*column] == *to);
                }
                if !is_header {
                    return Ok(Some(line));
                }
            },
        }
    }

    /// Returns the current row's source, from its cells, the import options and the file name.
    pub(super) fn source(&mut self) -> Result<Source, ImportError> {
        let cells =
            [ColumnRole::Venue, ColumnRole::Symbol].map(|it| self.cells[it as usize].as_deref());
        // Absent cells are not compared: on some processors, `memcmp` is very slow for the address of an empty string.
        if let Some((of, source)) = &self.last_source
            && cells.iter().zip(of).all(|(cell, last)| cell.is_none_or(|it| it == last))
        {
            return Ok(source.clone());
        }
        let [venue, symbol] = cells.map(Option::unwrap_or_default);
        let of = [venue.to_owned(), symbol.to_owned()];
        let symbol = self.ticker.as_deref().unwrap_or(symbol);
        let venue = match (&self.options.venue, venue) {
            (Some(given), "") => given.clone(),
            (None, "") => {
                let reason = "nothing says which venue this is";
                return Err(
                    ImportError::for_whole_file(reason).hint("specify it: --source kraken:BTC/USD")
                );
            }
            (None, name) => name.parse::<VenueName>().map_err(|reason| {
                ImportError::for_whole_file(reason.0)
                    .hint("specify it for all rows: --source binance.com")
            })?,
            (Some(given), name) => match name.parse::<VenueName>() {
                Ok(other)
                    if other != *given
                        && !(instrument::is_derivative_venue(given)
                            && given.as_str().starts_with(other.as_str())) =>
                {
                    let reason = format!("its venue is {other}, not {given}");
                    return Err(ImportError::for_whole_file(reason));
                }
                _ => given.clone(),
            },
        };
        let symbol = match (symbol, self.options.symbol.as_ref()) {
            ("", Some(given)) if self.has_column(ColumnRole::Symbol) => given.clone(),
            ("", None) if self.has_column(ColumnRole::Symbol) => {
                return Err(ImportError::for_whole_file("its pair is empty"));
            }
            ("", given) => {
                let named = instrument::pair_from_file_name(&self.name_of_pair, &venue, given);
                named.inspect_err(|_| self.has_ended = true)?
            }
            (name, given) => instrument::pair_from_cell(name, &venue, given)?,
        };
        if self.options.symbol.is_some() && instrument::is_derivative_venue(&venue) {
            let first = self.derivative_name.get_or_insert_with(|| of[1].clone());
            if *first != of[1] {
                let reason = format!("its instrument is {}, not {}", quoted(&of[1]), quoted(first));
                return Err(ImportError::for_whole_file(reason));
            }
        }
        if venue.as_str() == "coinbase"
            && self.has_column(ColumnRole::Side)
            && self.options.side_perspective.is_none()
        {
            let reason = "Coinbase's own files give the maker's side, other sources the taker's";
            return Err(
                ImportError::for_whole_file(reason).hint("specify --side maker or --side taker")
            );
        }
        if venue.as_str() == "binance"
            && self.columns.has_individual_fills
            && self.has_column(ColumnRole::Id)
        {
            let reason = "these are individual fills, but Binance.US trades are stored aggregated";
            return Err(ImportError::for_whole_file(reason).hint("import its aggTrades instead"));
        }
        let source = (venue_name(venue.as_str()), symbol);
        self.last_source = Some((of, source.clone()));
        Ok(source)
    }
}

fn cells_of<'a>(
    rows: &'a [Vec<String>],
    columns: &Columns,
    role: ColumnRole,
) -> impl Iterator<Item = &'a str> + use<'a> {
    let column = columns.indexes.get(&role).copied();
    rows.iter().filter_map(move |row| row.get(column?).map(String::as_str))
}

fn with_date<'a>(date: Option<&str>, time: &'a str) -> Cow<'a, str> {
    date.map_or(time.into(), |date| format!("{date} {time}").into())
}
