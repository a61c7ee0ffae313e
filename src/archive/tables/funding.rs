//! The tables `funding_rates` and `open_interest`, which describe the perpetual contracts of a scope's pairs.
//!
//! Invariant: a venue, symbol and time have at most one row in each table.

use crate::file::scan::{Scanner, Selection};
use crate::file::{
    self, ColumnType, Columns, FileError, Layout, put_longs, put_optional, put_texts,
};
use arrow_array::types::{Float64Type, TimestampMicrosecondType};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::symbol::Symbol;
use parquet::data_type::DoubleType;
use parquet::file::reader::ChunkReader;
use std::borrow::Cow;
use std::sync::Arc;

pub const RATES: &str = "funding_rates";
pub const OPEN_INTEREST: &str = "open_interest";

const KEY_COLUMNS: Columns = &[
    ("venue", ColumnType::Text),
    ("symbol", ColumnType::Text),
    ("time", ColumnType::Time),
    ("known_at", ColumnType::Time),
    ("interval_seconds", ColumnType::Long),
    ("contract", ColumnType::Text),
    ("pairs", ColumnType::Text),
];

pub(crate) const RATES_LAYOUT: Layout = Layout {
    row_name: "funding_rate",
    columns: &[KEY_COLUMNS, &[("rate", ColumnType::OptionalDouble)]],
    increasing_columns: &["time", "known_at"],
    sorted_by: &[0, 1, 2],
};

pub(crate) const OPEN_INTEREST_LAYOUT: Layout = Layout {
    row_name: "open_interest",
    columns: &[
        KEY_COLUMNS,
        &[
            ("predicted_rate", ColumnType::OptionalDouble),
            ("open_interest", ColumnType::OptionalDouble),
            ("price", ColumnType::OptionalDouble),
        ],
    ],
    ..RATES_LAYOUT
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FundingSeries {
    Rates,
    OpenInterest,
}

/// A contract, and the spot pairs whose price agreed with its own.
#[derive(Debug, PartialEq, Eq)]
pub struct MatchedContract {
    pub venue: Cow<'static, str>,
    /// The asset against `USD`, whichever stablecoin the contract is quoted in.
    pub symbol: Symbol,
    /// The venue's own name.
    pub name: String,
    /// Names such as `kraken:BTC/USD`, separated by spaces.
    pub pairs: String,
}

/// A row of either table.
#[derive(Clone, Debug, PartialEq)]
pub struct FundingRow {
    pub contract: Arc<MatchedContract>,
    pub at_us: Micros,
    pub known_us: Micros,
    pub interval_seconds: u64,
    /// The fixed rate for the interval. In `open_interest`, the venue's prediction of the next one.
    pub rate: Option<f64>,
    /// In the base currency.
    pub open_interest: Option<f64>,
    pub price: Option<f64>,
}

impl FundingSeries {
    pub const ALL: [Self; 2] = [Self::Rates, Self::OpenInterest];

    pub fn table(self) -> &'static str {
        match self {
            Self::Rates => RATES,
            Self::OpenInterest => OPEN_INTEREST,
        }
    }
}

impl MatchedContract {
    /// Returns the symbol under which the contracts of a spot pair's asset are stored.
    pub fn symbol_of(spot: &Symbol) -> Option<Symbol> {
        Symbol::parse_exact(&format!("{}/USD", spot.base())).ok()
    }

    pub fn source(&self) -> String {
        format!("{}:{}", self.venue, self.symbol)
    }
}

impl FundingRow {
    pub fn sort_key(&self) -> (&str, &Symbol, Micros) {
        (&self.contract.venue, &self.contract.symbol, self.at_us)
    }

    pub fn rate_per_hour(&self) -> Option<f64> {
        Some(self.rate? * 3_600.0 / self.interval_seconds as f64).filter(|it| it.is_finite())
    }
}

/// Encodes sorted rows as one Parquet file.
pub fn write(series: FundingSeries, rows: &[FundingRow]) -> Result<Vec<u8>, FileError> {
    file::write(super::layout(series.table()), |group| {
        put_texts(group, rows.iter().map(|it| &*it.contract.venue))?;
        put_texts(group, rows.iter().map(|it| it.contract.symbol.as_str()))?;
        put_longs(group, rows.iter().map(|it| it.at_us))?;
        put_longs(group, rows.iter().map(|it| it.known_us))?;
        put_longs(group, rows.iter().map(|it| it.interval_seconds))?;
        put_texts(group, rows.iter().map(|it| it.contract.name.as_str()))?;
        put_texts(group, rows.iter().map(|it| it.contract.pairs.as_str()))?;
        put_optional::<DoubleType>(group, rows.iter().map(|it| it.rate))?;
        // Only the layout of `open_interest` has these columns.
        put_optional::<DoubleType>(group, rows.iter().map(|it| it.open_interest))?;
        put_optional::<DoubleType>(group, rows.iter().map(|it| it.price))
    })
}

/// Passes each selected row of a verified file to `visit`.
pub fn read<R: ChunkReader + Clone + 'static>(
    series: FundingSeries,
    file: R,
    selection: &Selection,
    visit: &mut dyn FnMut(FundingRow),
) -> Result<(), FileError> {
    let mut scanner = Scanner::open(file)?;
    while let Some(rows) = scanner.next_rows(selection, None)? {
        let (venues, symbols, times_us) = (rows.venues()?, rows.symbols()?, rows.times()?);
        let text = |column| rows.labels(column, |it| Some(it.to_owned()));
        let (names, pairs) = (text("contract")?, text("pairs")?);
        let known_us = rows.values::<TimestampMicrosecondType>("known_at")?;
        let intervals = rows.longs("interval_seconds")?;
        let rate = if series == FundingSeries::Rates { "rate" } else { "predicted_rate" };
        let [rates, interests, prices] =
            [rate, "open_interest", "price"].map(|it| rows.optional::<Float64Type>(it));
        let (rates, interests, prices, mut last) = (rates?, interests?, prices?, None);
        for row in 0..rows.len() {
            let key = [venues.keys[row], symbols.keys[row], names.keys[row], pairs.keys[row]];
            last.take_if(|(of, _)| *of != key);
            let (_, contract) = last.get_or_insert_with(|| {
                let (venue, symbol) = (venues[row].clone(), symbols[row].clone());
                (
                    key,
                    Arc::new(MatchedContract {
                        venue,
                        symbol,
                        name: names[row].clone(),
                        pairs: pairs[row].clone(),
                    }),
                )
            });
            visit(FundingRow {
                contract: Arc::clone(contract),
                at_us: Micros(times_us[row].cast_unsigned()),
                known_us: Micros(known_us[row].cast_unsigned()),
                interval_seconds: intervals[row].cast_unsigned(),
                rate: rates[row],
                open_interest: interests[row],
                price: prices[row],
            });
        }
    }
    Ok(())
}
