//! Parses the rows of an import file into trades.

use super::columnar::ParquetRows;
use super::columns::{ColumnRole, Columns, SidePerspective, parse_buyer_maker, parse_taker};
use super::dialect::{self, Dialect};
use super::files::{self, Body};
use super::numbers::{DecimalSign, ExactDecimal};
use super::records::Records;
use super::source::VenueName;
use super::times::{TimeError, TimeParser};
use super::{ImportError, ImportOptions, batch, instrument, quoted, text};
use crate::trades::{TableTrade, Taker, venue_name};
use cryptorun_core::types::symbol::Symbol;
use serde::Serialize;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io::{Cursor, Read};

/// The number of bytes at the start of a text file that are used to detect its format.
const SAMPLE_BYTES: usize = 256 << 10;

/// A trade with its line number, or its row number in Parquet. The trade's id is 0 if the file has no ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportRow {
    pub line: u64,
    pub trade: TableTrade,
}

/// The detected format of a file, which users can review before the import is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct DetectedFormat {
    /// The column separator; `None` for Parquet.
    pub separator: Option<char>,
    pub decimal: DecimalSign,
    /// The name or number of the column for each role.
    pub columns: BTreeMap<&'static str, String>,
    /// The unit of Unix timestamps; `None` if times are written as dates.
    pub unit: Option<&'static str>,
}

pub struct ImportReader<'a> {
    table: Table<'a>,
    columns: Columns,
    column_names: Option<Vec<String>>,
    separator: Option<u8>,
    decimal_sign: DecimalSign,
    time_parser: TimeParser,
    side_perspective: Option<SidePerspective>,
    /// Whether the quantity's sign gives the taker's side, as at Bitfinex: negative if the taker sold.
    has_signed_quantities: bool,
    venue: Option<VenueName>,
    symbol: Option<Symbol>,
    /// The previous row's venue and symbol cells, with the source parsed from them. This is a cache, because most rows
    /// have the same cells as the row before.
    last_source: Option<([String; 2], Source)>,
    file_name: String,
    /// The first derivative's instrument name. A file may contain only one derivative.
    derivative_name: Option<String>,
    /// Each trade field that the file has, with the index of its column.
    role_columns: Vec<(ColumnRole, usize)>,
    /// The trimmed cells of the current row, indexed by [`ColumnRole`]; `None` for a role that has no column in the
    /// file.
    cells: [Option<String>; ColumnRole::ALL.len()],
    has_ended: bool,
}

type Source = (Cow<'static, str>, Symbol);

enum Table<'a> {
    Text { records: Box<Records<'a>>, width: Option<usize> },
    Parquet { table: ParquetRows, row: u64 },
}

impl<'a> ImportReader<'a> {
    /// Detects the format of the file called `name`, and prepares to read its rows.
    pub fn open(body: Body<'a>, name: &str, options: &ImportOptions) -> Result<Self, ImportError> {
        let (table, column_names, separator, sample) = match body {
            Body::Text(from) => {
                let (mut from, mut first) =
                    (text::decode_to_utf8(from).map_err(files::read_error)?, Vec::new());
                let sampled = from.by_ref().take(SAMPLE_BYTES as u64).read_to_end(&mut first);
                sampled.map_err(files::read_error)?;
                let found = Dialect::detect(&first, first.len() < SAMPLE_BYTES, options.separator)?;
                let reader = dialect::build_csv_reader(found.separator, &first);
                let from: Box<dyn Read> = Box::new(Cursor::new(first).chain(from));
                let mut records = Box::new(Records::new(&reader, found.separator, from));
                for _ in 0..found.skipped_records {
                    records.advance()?;
                }
                let width = found.column_names.as_ref().or(found.sample_rows.first()).map(Vec::len);
                let table = Table::Text { records, width };
                (table, found.column_names, Some(found.separator), found.sample_rows)
            }
            Body::Parquet(file) => {
                let mut table = ParquetRows::open(file)?;
                let (column_names, sample) = (table.column_names(), table.sample()?);
                (Table::Parquet { table, row: 0 }, Some(column_names), None, sample)
            }
        };
        let first = sample.first().map_or(&[][..], Vec::as_slice);
        let mut columns = match &column_names {
            Some(column_names) => {
                Columns::from_header(column_names, first, options.columns.as_ref())?
            }
            None => Columns::from_first_row(first, options.columns.as_ref())?,
        };
        if options.without_ids {
            columns.indexes.remove(&ColumnRole::Id);
        }
        let of = |role: ColumnRole| {
            let column = columns.indexes.get(&role).copied();
            sample.iter().filter_map(move |row| row.get(column?).map(String::as_str))
        };
        let numbers = || of(ColumnRole::Price).chain(of(ColumnRole::Quantity));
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
        let mut time_parser = TimeParser::new(options);
        time_parser.detect_day_order(of(match columns.indexes.contains_key(&ColumnRole::Date) {
            true => ColumnRole::Date,
            false => ColumnRole::Time,
        }));
        let has_side_column = [ColumnRole::Side, ColumnRole::BuyerMaker]
            .iter()
            .any(|role| columns.indexes.contains_key(role));
        let has_signed_quantities =
            !has_side_column && of(ColumnRole::Quantity).any(|cell| cell.starts_with('-'));
        let mut rows = Self {
            table,
            column_names,
            separator,
            decimal_sign,
            time_parser,
            side_perspective: options.side_perspective,
            has_signed_quantities,
            venue: options.venue.clone(),
            symbol: options.symbol.clone(),
            last_source: None,
            file_name: name.rsplit(['/', '\\']).next().unwrap_or(name).to_owned(),
            derivative_name: None,
            role_columns: columns.indexes.iter().map(|(role, column)| (*role, *column)).collect(),
            cells: ColumnRole::ALL
                .map(|role| columns.indexes.contains_key(&role).then(String::new)),
            columns,
            has_ended: false,
        };
        if let Table::Parquet { table, .. } = &mut rows.table {
            table.select_columns(rows.columns.indexes.values().copied());
        }
        Ok(rows)
    }

    /// Returns whether the rows have venue trade ids.
    pub fn has_ids(&self) -> bool {
        self.has_column(ColumnRole::Id)
    }

    /// Returns whether a column names each row's pair.
    pub fn has_pair_column(&self) -> bool {
        self.has_column(ColumnRole::Symbol)
    }

    fn has_column(&self, role: ColumnRole) -> bool {
        self.cells[role as usize].is_some()
    }

    /// Returns the detected format. The time unit is known only after a row has been read.
    pub fn detected_format(&self) -> DetectedFormat {
        let name = |column: usize| match &self.column_names {
            Some(names) => names[column].clone(),
            None => (column + 1).to_string(),
        };
        let columns = self.role_columns.iter().map(|(role, at)| (role.as_str(), name(*at)));
        DetectedFormat {
            separator: self.separator.map(char::from),
            decimal: self.decimal_sign,
            columns: columns.collect(),
            unit: self.time_parser.last_unit.map(super::times::TimestampUnit::as_str),
        }
    }

    /// Reads the cells of the next row and returns its line number, or `None` at the end.
    fn read_cells(&mut self) -> Result<Option<u64>, ImportError> {
        let set = |to: &mut String, cell: &str| cell.trim().clone_into(to);
        match &mut self.table {
            Table::Parquet { table, row } => {
                let Some(cells) = table.next()? else { return Ok(None) };
                self.cells.iter_mut().flatten().zip(cells).for_each(|(to, cell)| set(to, cell));
                *row += 1;
                Ok(Some(*row))
            }
            Table::Text { records, width } => loop {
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

    fn parse_trade(&mut self) -> Result<TableTrade, ImportError> {
        let (venue, symbol) = self.source()?;
        let cell = |role: ColumnRole| self.cells[role as usize].as_deref().unwrap_or("");
        let invalid_cell = |role: ColumnRole, reason: &dyn std::fmt::Display| {
            ImportError::for_whole_file(format!(
                "{} {} {reason}",
                role.as_str(),
                quoted(cell(role))
            ))
        };
        let both;
        let time = match &self.cells[ColumnRole::Date as usize] {
            Some(date) => {
                both = format!("{} {}", date.trim(), cell(ColumnRole::Time));
                &both
            }
            None => cell(ColumnRole::Time),
        };
        let at_us = self.time_parser.read(time).map_err(|reason: TimeError| {
            let error = invalid_cell(ColumnRole::Time, &reason);
            reason.hint().into_iter().fold(error, ImportError::hint)
        })?;
        let number = |role: ColumnRole| {
            let number = ExactDecimal::read_amount(cell(role), self.decimal_sign)
                .map_err(|reason| invalid_cell(role, &reason))?;
            number.to_table_units().ok_or_else(|| invalid_cell(role, &"is too large"))
        };
        let (price, quantity) = (number(ColumnRole::Price)?, number(ColumnRole::Quantity)?);
        if price <= 0 {
            return Err(invalid_cell(ColumnRole::Price, &"is not a valid price"));
        }
        if quantity < 0 && !self.has_signed_quantities {
            return Err(invalid_cell(ColumnRole::Quantity, &"is negative"));
        }
        let taker = if self.has_column(ColumnRole::BuyerMaker) {
            let parsed_side = parse_buyer_maker(cell(ColumnRole::BuyerMaker));
            parsed_side
                .ok_or_else(|| invalid_cell(ColumnRole::BuyerMaker, &"is neither true nor false"))?
        } else if self.has_signed_quantities {
            if quantity < 0 { Taker::Sell } else { Taker::Buy }
        } else {
            let parsed_side = parse_taker(cell(ColumnRole::Side));
            let parsed_side = parsed_side
                .ok_or_else(|| invalid_cell(ColumnRole::Side, &"is neither buy nor sell"))?;
            match (parsed_side, self.side_perspective) {
                (Taker::Buy, Some(SidePerspective::Maker)) => Taker::Sell,
                (Taker::Sell, Some(SidePerspective::Maker)) => Taker::Buy,
                _ => parsed_side,
            }
        };
        let id = match self.has_ids() {
            false => 0,
            true => {
                let id = ExactDecimal::read(cell(ColumnRole::Id), DecimalSign::Point).ok();
                let id =
                    id.and_then(ExactDecimal::as_integer).and_then(|id| u64::try_from(id).ok());
                id.filter(|id| !batch::is_synthetic_id(*id)).ok_or_else(|| {
                    let hint = "if the trades have no ids, pass --without-ids";
                    invalid_cell(ColumnRole::Id, &"is not a trade id").hint(hint)
                })?
            }
        };
        Ok(TableTrade { venue, symbol, id, at_us, price, quantity: quantity.abs(), taker })
    }

    /// Returns the current row's source, from its cells, the import options and the file name.
    fn source(&mut self) -> Result<Source, ImportError> {
        let cell = |role: ColumnRole| self.cells[role as usize].as_deref().unwrap_or("");
        let (venue, symbol) = (cell(ColumnRole::Venue), cell(ColumnRole::Symbol));
        if let Some((of, source)) = &self.last_source
            && of[0] == venue
            && of[1] == symbol
        {
            return Ok(source.clone());
        }
        let of = [venue.to_owned(), symbol.to_owned()];
        let venue = match (&self.venue, venue) {
            (Some(given), "") => given.clone(),
            (None, "") => {
                let reason = "nothing says which venue's trades these are";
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
        let symbol = match (symbol, self.symbol.as_ref()) {
            ("", Some(given)) if self.has_column(ColumnRole::Symbol) => given.clone(),
            ("", None) if self.has_column(ColumnRole::Symbol) => {
                return Err(ImportError::for_whole_file("its pair is empty"));
            }
            ("", given) => {
                let named = instrument::pair_from_file_name(&self.file_name, &venue, given);
                named.inspect_err(|_| self.has_ended = true)?
            }
            (name, given) => instrument::pair_from_cell(name, &venue, given)?,
        };
        if self.symbol.is_some() && instrument::is_derivative_venue(&venue) {
            let first = self.derivative_name.get_or_insert_with(|| of[1].clone());
            if *first != of[1] {
                let reason = format!("its instrument is {}, not {}", quoted(&of[1]), quoted(first));
                return Err(ImportError::for_whole_file(reason));
            }
        }
        if venue.as_str() == "coinbase"
            && self.has_column(ColumnRole::Side)
            && self.side_perspective.is_none()
        {
            let reason = "Coinbase's own files give the maker's side, other sources the taker's";
            return Err(
                ImportError::for_whole_file(reason).hint("specify --side maker or --side taker")
            );
        }
        if venue.as_str() == "binance" && self.columns.has_individual_fills && self.has_ids() {
            let reason = "these are individual fills, but Binance.US trades are stored aggregated";
            return Err(ImportError::for_whole_file(reason).hint("import its aggTrades instead"));
        }
        let source = (venue_name(venue.as_str()), symbol);
        self.last_source = Some((of, source.clone()));
        Ok(source)
    }
}

impl Iterator for ImportReader<'_> {
    type Item = Result<ImportRow, ImportError>;

    /// Returns the next row. Iteration continues after a rejected row, but ends after an error that concerns the whole
    /// file.
    fn next(&mut self) -> Option<Self::Item> {
        if self.has_ended {
            return None;
        }
        match self.read_cells() {
            Ok(None) => None,
            Ok(Some(line)) => {
                let trade = self.parse_trade();
                let place = |reason: ImportError| {
                    if self.has_ended { reason } else { reason.at_line(line) }
                };
                Some(trade.map(|trade| ImportRow { line, trade }).map_err(place))
            }
            Err(reason) => {
                self.has_ended = reason.line.is_none();
                Some(Err(reason))
            }
        }
    }
}
