//! The rows of a file as trades.

use super::columnar::Columnar;
use super::columns::{ColumnRole, Columns, SideOf, taker, taker_beside};
use super::dialect::{self, Dialect};
use super::files::{self, Body};
use super::numbers::{DecimalSign, Exact};
use super::source::{Venue, pair_in};
use super::times::{TimeError, TimeParser};
use super::{ImportError, ImportOptions, batch, quoted, text};
use crate::trades::{Taker, Trade};
use cryptorun_core::symbol::Symbol;
use csv::ByteRecord;
use serde::Serialize;
use std::collections::BTreeMap;
use std::io::{Cursor, Read};

/// Looked at before the first row is read.
const SAMPLE: usize = 256 << 10;

/// A trade, and the line that it stands in; in Parquet the number of its row. Without a number its id is 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    pub line: u64,
    pub trade: Trade,
}

/// How a file is read: for whoever wants to see it before it counts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct DetectedFormat {
    /// Between columns; none in Parquet.
    pub separator: Option<char>,
    pub decimal: DecimalSign,
    /// What is read, with the name or the number of its column.
    pub columns: BTreeMap<&'static str, String>,
    /// The unit in which times are counted; none where they are written out.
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
    /// Bitfinex's way to name the taker: less than nothing where it sold.
    has_signs: bool,
    venue: Option<Venue>,
    symbol: Option<Symbol>,
    /// Most rows are of the same source as the one before.
    last: Option<([String; 2], (Venue, Symbol))>,
    /// Of the row that is read, by role.
    cells: BTreeMap<ColumnRole, String>,
    has_ended: bool,
}

enum Table<'a> {
    Text { reader: csv::Reader<Box<dyn Read + 'a>>, record: ByteRecord, width: Option<usize> },
    Parquet { table: Columnar, row: u64 },
}

impl<'a> Rows<'a> {
    /// `name` is the file's.
    pub fn open(body: Body<'a>, name: &str, said: &ImportOptions) -> Result<Self, ImportError> {
        let (table, names, separator, sample) = match body {
            Body::Text(from) => {
                let (mut from, mut first) = (text::utf8(from).map_err(files::failed)?, Vec::new());
                from.by_ref().take(SAMPLE as u64).read_to_end(&mut first).map_err(files::failed)?;
                let found = Dialect::of(&first, first.len() < SAMPLE, said.separator)?;
                let reader = dialect::reader(found.separator, &first);
                let from: Box<dyn Read> = Box::new(Cursor::new(first).chain(from));
                let mut reader = reader.from_reader(from);
                let mut record = ByteRecord::new();
                for _ in 0..found.above {
                    reader.read_byte_record(&mut record).map_err(unreadable)?;
                }
                let width = found.names.as_ref().or(found.sample.first()).map(Vec::len);
                let table = Table::Text { reader, record, width };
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
        let symbol = said.symbol.clone();
        let symbol = match columns.at.contains_key(&ColumnRole::Symbol) {
            true => symbol,
            false => symbol.or_else(|| pair_in(name.rsplit(['/', '\\']).next().unwrap_or(name))),
        };
        let mut rows = Self {
            table,
            names,
            separator,
            decimal,
            times,
            side: said.side,
            has_signs,
            venue: said.venue.clone(),
            symbol,
            last: None,
            cells: columns.at.keys().map(|role| (*role, String::new())).collect(),
            columns,
            has_ended: false,
        };
        if let Table::Parquet { table, .. } = &mut rows.table {
            table.choose(rows.columns.at.values().copied());
        }
        Ok(rows)
    }

    /// Whether rows have numbers of their venue's.
    pub fn is_numbered(&self) -> bool {
        self.columns.at.contains_key(&ColumnRole::Id)
    }

    /// As it is known once a row was read.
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

    /// Reads the cells of the next row; none at the end.
    fn read(&mut self) -> Result<Option<u64>, ImportError> {
        let columns = self.columns.at.values();
        match &mut self.table {
            Table::Parquet { table, row } => {
                let Some(cells) = table.next()? else { return Ok(None) };
                self.cells.values_mut().zip(cells).for_each(|(to, cell)| {
                    to.clear();
                    to.push_str(cell);
                });
                *row += 1;
                Ok(Some(*row))
            }
            Table::Text { reader, record, width } => loop {
                if !reader.read_byte_record(record).map_err(unreadable)? {
                    return Ok(None);
                }
                let line = record.position().map_or(0, csv::Position::line);
                let is_empty = |cell: &[u8]| cell.trim_ascii().is_empty();
                if record.iter().all(is_empty) {
                    continue;
                }
                // Behind the last column there may be a separator more, or none where cells are empty.
                let width = width.unwrap_or(0);
                let has_more = record.iter().skip(width).any(|cell| !is_empty(cell));
                if has_more || columns.clone().any(|column| *column >= record.len()) {
                    let why = format!("{} columns, not {width}", record.len());
                    return Err(ImportError::file(why).at(line));
                }
                for (to, column) in self.cells.values_mut().zip(columns.clone()) {
                    to.clear();
                    to.push_str(&String::from_utf8_lossy(&record[*column]));
                }
                // Files that were put together repeat their names.
                let is_name = |(cell, column): (&String, &usize)| {
                    self.names.as_ref().is_some_and(|names| names[*column] == cell.trim())
                };
                if !self.cells.values().zip(columns.clone()).all(is_name) {
                    return Ok(Some(line));
                }
            },
        }
    }

    fn trade(&mut self) -> Result<Trade, ImportError> {
        let (venue, symbol) = self.source()?;
        let cell = |role: ColumnRole| self.cells.get(&role).map_or("", |cell| cell.trim());
        let wrong = |role: ColumnRole, why: &dyn std::fmt::Display| {
            ImportError::file(format!("{} {} {why}", role.as_str(), quoted(cell(role))))
        };
        let both;
        let time = match self.cells.get(&ColumnRole::Date) {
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
            let number = Exact::read(cell(role), self.decimal).map_err(|why| wrong(role, &why))?;
            number.in_table().ok_or_else(|| wrong(role, &"is too large"))
        };
        let (price, quantity) = (number(ColumnRole::Price)?, number(ColumnRole::Quantity)?);
        if price <= 0 {
            return Err(wrong(ColumnRole::Price, &"is not a valid price"));
        }
        if quantity < 0 && !self.has_signs {
            return Err(wrong(ColumnRole::Quantity, &"is negative"));
        }
        let taker = if self.cells.contains_key(&ColumnRole::BuyerMaker) {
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
        let venue = venue.as_str().to_owned().into();
        Ok(Trade { venue, symbol, id, at_us, price, quantity: quantity.abs(), taker })
    }

    /// What the row says of its venue and pair, and what was said of all rows.
    fn source(&mut self) -> Result<(Venue, Symbol), ImportError> {
        let cell = |role: ColumnRole| self.cells.get(&role).map_or("", |cell| cell.trim());
        let (venue, symbol) = (cell(ColumnRole::Venue), cell(ColumnRole::Symbol));
        if let Some((of, source)) = &self.last
            && of[0] == venue
            && of[1] == symbol
        {
            return Ok(source.clone());
        }
        let of = [venue.to_owned(), symbol.to_owned()];
        let unknown = |what: &str| {
            ImportError::file(format!("nothing says {what}"))
                .hint("specify it: --source kraken:BTC/USD")
        };
        let venue = match (&self.venue, venue) {
            (Some(said), "") => said.clone(),
            (None, "") => return Err(unknown("which venue's trades these are")),
            (None, name) => name.parse::<Venue>().map_err(|why| {
                ImportError::file(why).hint("specify it for all rows: --source binance.com")
            })?,
            (Some(said), name) => match name.parse::<Venue>() {
                Ok(other) if other != *said => {
                    return Err(ImportError::file(format!("its venue is {other}, not {said}")));
                }
                _ => said.clone(),
            },
        };
        let symbol = match (&self.symbol, symbol) {
            (Some(said), "") => said.clone(),
            (None, "") => return Err(unknown("which pair this is")),
            (said, name) => {
                let read =
                    name.parse::<Symbol>().map_err(|why| ImportError::file(why.to_string()))?;
                match said {
                    Some(said) if *said != read => {
                        return Err(ImportError::file(format!("its pair is {read}, not {said}")));
                    }
                    _ => read,
                }
            }
        };
        if venue.as_str() == "coinbase"
            && self.cells.contains_key(&ColumnRole::Side)
            && self.side.is_none()
        {
            let why = "Coinbase's own files give the maker's side, other sources the taker's";
            return Err(ImportError::file(why).hint("specify --side maker or --side taker"));
        }
        if venue.as_str() == "binance" && self.columns.is_of_fills && self.is_numbered() {
            let why = "these are individual fills, but Binance.US trades are stored aggregated";
            return Err(ImportError::file(why).hint("import its aggTrades instead"));
        }
        self.last = Some((of, (venue.clone(), symbol.clone())));
        Ok((venue, symbol))
    }
}

fn unreadable(error: csv::Error) -> ImportError {
    ImportError::file(format!("reading failed: {error}"))
}

impl Iterator for Rows<'_> {
    type Item = Result<Row, ImportError>;

    /// After a row that is refused the next one comes; nothing does where the file cannot be read further.
    fn next(&mut self) -> Option<Self::Item> {
        if self.has_ended {
            return None;
        }
        match self.read() {
            Ok(None) => None,
            Ok(Some(line)) => {
                let trade = self.trade();
                Some(trade.map(|trade| Row { line, trade }).map_err(|why| why.at(line)))
            }
            Err(why) => {
                self.has_ended = why.line.is_none();
                Some(Err(why))
            }
        }
    }
}
