//! Recognises the files of Yahoo Finance and of the library yfinance, whose `download` has three header lines:
//!
//! ```text
//! Price,Close,High,Low,Open,Volume
//! Ticker,BTC-USD,BTC-USD,BTC-USD,BTC-USD,BTC-USD
//! Date,,,,,
//! ```
//!
//! `group_by="ticker"` exchanges the first two lines. After `reset_index`, the first line names the date, and the third
//! is missing.

use super::{ImportError, quoted};

/// The fewest columns that yfinance writes for one ticker.
const TICKER_COLUMNS_MIN: usize = 5;

/// A header of several lines, reduced to one name per column.
pub(super) struct TickerHeader {
    pub names: Vec<String>,
    pub ticker: String,
    /// The index of the first record after the header.
    pub end: usize,
}

impl TickerHeader {
    /// Finds a line of tickers next to the column names, which are record `names_at`.
    pub fn find(records: &[Vec<String>], names_at: usize) -> Result<Option<Self>, ImportError> {
        let has_text = |at: &usize| records[*at].iter().any(|cell| !cell.is_empty());
        let next_after = |at: usize| (at + 1..records.len()).find(has_text);
        let mut neighbours = next_after(names_at).into_iter().chain((0..names_at).rfind(has_text));
        let Some((at, tickers)) = neighbours.find_map(|at| Some((at, tickers_in(&records[at])?)))
        else {
            return Ok(None);
        };
        if let Some(other) = tickers.iter().find(|it| **it != tickers[0]) {
            let reason = format!(
                "it has columns for several tickers, such as {} and {}",
                quoted(tickers[0]),
                quoted(other)
            );
            return Err(ImportError::for_whole_file(reason)
                .hint("save one row per ticker and time: stack('Ticker').to_csv(FILE)"));
        }
        let (mut names, mut last) = (records[names_at].clone(), at.max(names_at));
        if let Some(index) = names.iter().position(|it| it.eq_ignore_ascii_case("price")) {
            let names_index = |at: &usize| {
                let mut first_cells = records[*at].iter().take(TICKER_COLUMNS_MIN);
                index < records[*at].len() && !first_cells.any(|it| it.contains(char::is_numeric))
            };
            let third = next_after(last).filter(names_index);
            names[index] = third.map_or_else(String::new, |at| records[at][index].clone());
            last = third.unwrap_or(last);
        }
        Ok(Some(Self { names, ticker: tickers[0].clone(), end: last + 1 }))
    }
}

/// Returns whether these normalized names are those of Yahoo's website, of `Ticker.history`, or of a `download` with
/// one header line.
pub(super) fn is_header(names: &[String]) -> bool {
    let has = |name: &str| names.iter().any(|it| it == name);
    let is_download = names.windows(5).any(|it| it == ["close", "high", "low", "open", "volume"]);
    has("adjclose") || has("stocksplits") || is_download && (has("date") || has("datetime"))
}

/// Returns the tickers of a record that repeats one for each column.
fn tickers_in(cells: &[String]) -> Option<Vec<&String>> {
    let is_pair = |cell: &&String| {
        cell.is_ascii() && cell.contains('-') && cell.ends_with(char::is_alphabetic)
    };
    let tickers: Vec<&String> = cells.iter().filter(is_pair).collect();
    let is_repeated =
        |ticker| tickers.iter().filter(|it| *it == ticker).count() >= TICKER_COLUMNS_MIN;
    tickers.first().is_some_and(is_repeated).then_some(tickers)
}
