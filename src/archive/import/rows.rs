//! Parses the rows of an import file into trades.

use super::columnar::Columnar;
use super::columns::{ColumnRole, Columns, SideOf, taker, taker_beside};
use super::dialect::{self, Dialect};
use super::files::{self, Body};
use super::numbers::{DecimalSign, Exact};
use super::records::Records;
use super::source::Venue;
use super::times::{TimeError, TimeParser};
use super::{ImportError, ImportOptions, batch, instrument, quoted, text};
use crate::trades::{Taker, Trade, venue_name};
use cryptorun_core::types::symbol::Symbol;
use serde::Serialize;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io::{Cursor, Read};

/// The number of bytes at the start of a text file that are used to detect its format.
const SAMPLE: usize = 256 << 10;

/// A trade with its line number, or its row number in Parquet. The trade's id is 0 if the file has no ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    pub line: u64,
    pub trade: Trade,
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

pub struct Rows<'a> {
    table: Table<'a>,
    columns: Columns,
    names: Option<Vec<String>>,
    separator: Option<u8>,
    decimal: DecimalSign,
    times: TimeParser,
    side: Option<SideOf>,
    /// Whether the quantity's sign gives the taker's side, as at Bitfinex: negative if the taker sold.
    has_signs: bool,
    venue: Option<Venue>,
    symbol: Option<Symbol>,
    /// The previous row's venue and symbol cells and their parsed source. Most rows repeat them.
    last: Option<([String; 2], Source)>,
    file_name: String,
    /// The first derivative's instrument name. A file may contain only one derivative.
    derivative: Option<String>,
    /// The roles that have a column, with that column.
    chosen: Vec<(ColumnRole, usize)>,
    /// The trimmed cells of the current row, by role; `None` without such a column.
    cells: [Option<String>; ColumnRole::ALL.len()],
    has_ended: bool,
}

type Source = (Cow<'static, str>, Symbol);

enum Table<'a> {
    Text { records: Box<Records<'a>>, width: Option<usize> },
    Parquet { table: Columnar, row: u64 },
}

impl<'a> Rows<'a> {
    /// Detects the format of the file called `name`, and prepares to read its rows.
    pub fn open(body: Body<'a>, name: &str, said: &ImportOptions) -> Result<Self, ImportError> {
        let (table, names, separator, sample) = match body {
            Body::Text(from) => {
                let (mut from, mut first) = (text::utf8(from).map_err(files::failed)?, Vec::new());
                from.by_ref().take(SAMPLE as u64).read_to_end(&mut first).map_err(files::failed)?;
                let found = Dialect::of(&first, first.len() < SAMPLE, said.separator)?;
                let reader = dialect::reader(found.separator, &first);
                let from: Box<dyn Read> = Box::new(Cursor::new(first).chain(from));
                let mut records = Box::new(Records::new(&reader, found.separator, from));
                for _ in 0..found.above {
                    records.advance()?;
                }
                let width = found.names.as_ref().or(found.sample.first()).map(Vec::len);
                let table = Table::Text { records, width };
                (table, found.names, Some(found.separator), found.sample)
            }
            Body::Parquet(file) => {
                let mut table = Columnar::open(file)?;
                let (names, sample) = (table.names(), table.sample()?);
                (Table::Parquet { table, row: 0 }, Some(names), None, sample)
            }
        };
        let first = sample.first().map_or(&[][..], Vec::as_slice);
        let columns = match &names {
            Some(names) => Columns::named(names, first, said.columns.as_ref())?,
            None => Columns::unnamed(first, said.columns.as_ref())?,
        };
        let mut columns = columns;
        if said.without_ids {
            columns.at.remove(&ColumnRole::Id);
        }
        let of = |role: ColumnRole| {
            let column = columns.at.get(&role).copied();
            sample.iter().filter_map(move |row| row.get(column?).map(String::as_str))
        };
        let numbers = || of(ColumnRole::Price).chain(of(ColumnRole::Quantity));
        let decimal = match said.decimal {
            Some(sign) => sign,
            None => DecimalSign::of(numbers(), separator).map_err(|example| {
                let why = format!(
                    "{} may have a thousands separator or a decimal separator",
                    quoted(&example)
                );
                ImportError::file(why).hint("specify --decimal point or --decimal comma")
            })?,
        };
        let mut times = TimeParser::of(said);
        times.learn(of(match columns.at.contains_key(&ColumnRole::Date) {
            true => ColumnRole::Date,
            false => ColumnRole::Time,
        }));
        let tells = [ColumnRole::Side, ColumnRole::BuyerMaker]
            .iter()
            .any(|role| columns.at.contains_key(role));
        let has_signs = !tells && of(ColumnRole::Quantity).any(|cell| cell.starts_with('-'));
        let mut rows = Self {
            table,
            names,
            separator,
            decimal,
            times,
            side: said.side,
            has_signs,
            venue: said.venue.clone(),
            symbol: said.symbol.clone(),
            last: None,
            file_name: name.rsplit(['/', '\\']).next().unwrap_or(name).to_owned(),
            derivative: None,
            chosen: columns.at.iter().map(|(role, column)| (*role, *column)).collect(),
            cells: ColumnRole::ALL.map(|role| columns.at.contains_key(&role).then(String::new)),
            columns,
            has_ended: false,
        };
        if let Table::Parquet { table, .. } = &mut rows.table {
            table.choose(rows.columns.at.values().copied());
        }
        Ok(rows)
    }

    /// Returns whether the rows have venue trade ids.
    pub fn is_numbered(&self) -> bool {
        self.has(ColumnRole::Id)
    }

    /// Returns whether a column names each row's pair.
    pub fn has_pairs(&self) -> bool {
        self.has(ColumnRole::Symbol)
    }

    fn has(&self, role: ColumnRole) -> bool {
        self.cells[role as usize].is_some()
    }

    /// Returns the detected format. The time unit is known only after a row has been read.
    pub fn understood(&self) -> DetectedFormat {
        let name = |column: usize| match &self.names {
            Some(names) => names[column].clone(),
            None => (column + 1).to_string(),
        };
        DetectedFormat {
            separator: self.separator.map(char::from),
            decimal: self.decimal,
            columns: self.columns.at.iter().map(|(role, at)| (role.as_str(), name(*at))).collect(),
            unit: self.times.seen.map(super::times::Unit::as_str),
        }
    }

    /// Reads the cells of the next row and returns its line number, or `None` at the end.
    fn read(&mut self) -> Result<Option<u64>, ImportError> {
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
                if has_more || self.chosen.iter().any(|(_, column)| *column >= record.len()) {
                    let why = format!("{} columns, not {width}", record.len());
                    return Err(ImportError::file(why).at(line));
                }
                let mut is_header = true;
                let text = std::str::from_utf8(record.as_slice()).ok();
                for (to, (_, column)) in self.cells.iter_mut().flatten().zip(&self.chosen) {
                    match text.and_then(|text| text.get(record.range(*column)?)) {
                        Some(cell) => set(to, cell),
                        None => set(to, &String::from_utf8_lossy(&record[*column])),
                    }
                    // Concatenated files repeat their header.
                    is_header =
                        is_header && self.names.as_ref().is_some_and(|names| names[*column] == *to);
                }
                if !is_header {
                    return Ok(Some(line));
                }
            },
        }
    }

    fn trade(&mut self) -> Result<Trade, ImportError> {
        let (venue, symbol) = self.source()?;
        let cell = |role: ColumnRole| self.cells[role as usize].as_deref().unwrap_or("");
        let wrong = |role: ColumnRole, why: &dyn std::fmt::Display| {
            ImportError::file(format!("{} {} {why}", role.as_str(), quoted(cell(role))))
        };
        let both;
        let time = match &self.cells[ColumnRole::Date as usize] {
            Some(date) => {
                both = format!("{} {}", date.trim(), cell(ColumnRole::Time));
                &both
            }
            None => cell(ColumnRole::Time),
        };
        let at_us = self.times.read(time).map_err(|why: TimeError| {
            let refused = wrong(ColumnRole::Time, &why);
            why.hint().into_iter().fold(refused, ImportError::hint)
        })?;
        let number = |role: ColumnRole| {
            let number =
                Exact::read_amount(cell(role), self.decimal).map_err(|why| wrong(role, &why))?;
            number.in_table().ok_or_else(|| wrong(role, &"is too large"))
        };
        let (price, quantity) = (number(ColumnRole::Price)?, number(ColumnRole::Quantity)?);
        if price <= 0 {
            return Err(wrong(ColumnRole::Price, &"is not a valid price"));
        }
        if quantity < 0 && !self.has_signs {
            return Err(wrong(ColumnRole::Quantity, &"is negative"));
        }
        let taker = if self.has(ColumnRole::BuyerMaker) {
            let told = taker_beside(cell(ColumnRole::BuyerMaker));
            told.ok_or_else(|| wrong(ColumnRole::BuyerMaker, &"is neither true nor false"))?
        } else if self.has_signs {
            if quantity < 0 { Taker::Sell } else { Taker::Buy }
        } else {
            let told = taker(cell(ColumnRole::Side));
            let told = told.ok_or_else(|| wrong(ColumnRole::Side, &"is neither buy nor sell"))?;
            match (told, self.side) {
                (Taker::Buy, Some(SideOf::Maker)) => Taker::Sell,
                (Taker::Sell, Some(SideOf::Maker)) => Taker::Buy,
                _ => told,
            }
        };
        let id = match self.is_numbered() {
            false => 0,
            true => {
                let id = Exact::read(cell(ColumnRole::Id), DecimalSign::Point).ok();
                let id = id.and_then(Exact::as_integer).and_then(|id| u64::try_from(id).ok());
                id.filter(|id| !batch::is_timed(*id)).ok_or_else(|| {
                    let hint = "if the trades have no ids, pass --without-ids";
                    wrong(ColumnRole::Id, &"is not a trade id").hint(hint)
                })?
            }
        };
        Ok(Trade { venue, symbol, id, at_us, price, quantity: quantity.abs(), taker })
    }

    /// Returns the current row's source, from its cells, the import options and the file name.
    fn source(&mut self) -> Result<Source, ImportError> {
        let cell = |role: ColumnRole| self.cells[role as usize].as_deref().unwrap_or("");
        let (venue, symbol) = (cell(ColumnRole::Venue), cell(ColumnRole::Symbol));
        if let Some((of, source)) = &self.last
            && of[0] == venue
            && of[1] == symbol
        {
            return Ok(source.clone());
        }
        let of = [venue.to_owned(), symbol.to_owned()];
        let venue = match (&self.venue, venue) {
            (Some(said), "") => said.clone(),
            (None, "") => {
                let why = "nothing says which venue's trades these are";
                return Err(ImportError::file(why).hint("specify it: --source kraken:BTC/USD"));
            }
            (None, name) => name.parse::<Venue>().map_err(|why| {
                ImportError::file(why).hint("specify it for all rows: --source binance.com")
            })?,
            (Some(said), name) => match name.parse::<Venue>() {
                Ok(other)
                    if other != *said
                        && !(instrument::is_derivative_venue(said)
                            && said.as_str().starts_with(other.as_str())) =>
                {
                    return Err(ImportError::file(format!("its venue is {other}, not {said}")));
                }
                _ => said.clone(),
            },
        };
        let symbol = match (symbol, self.symbol.as_ref()) {
            ("", Some(given)) if self.has(ColumnRole::Symbol) => given.clone(),
            ("", None) if self.has(ColumnRole::Symbol) => {
                return Err(ImportError::file("its pair is empty"));
            }
            ("", given) => {
                let named = instrument::of_file(&self.file_name, &venue, given);
                named.inspect_err(|_| self.has_ended = true)?
            }
            (name, given) => instrument::of_cell(name, &venue, given)?,
        };
        if self.symbol.is_some() && instrument::is_derivative_venue(&venue) {
            let first = self.derivative.get_or_insert_with(|| of[1].clone());
            if *first != of[1] {
                return Err(ImportError::file(format!(
                    "its instrument is {}, not {}",
                    quoted(&of[1]),
                    quoted(first)
                )));
            }
        }
        if venue.as_str() == "coinbase" && self.has(ColumnRole::Side) && self.side.is_none() {
            let why = "Coinbase's own files give the maker's side, other sources the taker's";
            return Err(ImportError::file(why).hint("specify --side maker or --side taker"));
        }
        if venue.as_str() == "binance" && self.columns.is_of_fills && self.is_numbered() {
            let why = "these are individual fills, but Binance.US trades are stored aggregated";
            return Err(ImportError::file(why).hint("import its aggTrades instead"));
        }
        let source = (venue_name(venue.as_str()), symbol);
        self.last = Some((of, source.clone()));
        Ok(source)
    }
}

impl Iterator for Rows<'_> {
    type Item = Result<Row, ImportError>;

    /// Returns the next row. Iteration continues after a rejected row, but ends after an error that concerns the whole
    /// file.
    fn next(&mut self) -> Option<Self::Item> {
        if self.has_ended {
            return None;
        }
        match self.read() {
            Ok(None) => None,
            Ok(Some(line)) => {
                let trade = self.trade();
                let place = |why: ImportError| if self.has_ended { why } else { why.at(line) };
                Some(trade.map(|trade| Row { line, trade }).map_err(place))
            }
            Err(why) => {
                self.has_ended = why.line.is_none();
                Some(Err(why))
            }
        }
    }
}
