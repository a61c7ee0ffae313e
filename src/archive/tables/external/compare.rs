//! Compares the candles of a batch with the stored candles of the same source, interval and origin.

use crate::tables::candles::TableCandle;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::wire::ImportedRows;
use std::collections::BTreeMap;

pub struct CandleComparison {
    /// The rows to store, in time order.
    pub new: Vec<TableCandle>,
    pub counts: ImportedRows,
    /// Describes the first conflicting row.
    pub conflict: Option<String>,
}

/// Classifies each row as new, known, repeated or conflicting. `stored` is keyed by open time.
///
/// A row for a time without a stored candle is new even if that time is covered, so that a file can fill the holes of
/// another.
pub fn compare(
    source: String,
    mut rows: Vec<TableCandle>,
    stored: &BTreeMap<Micros, TableCandle>,
) -> CandleComparison {
    rows.sort_by_key(|row| row.open_us);
    let mut counts = ImportedRows { source, ..ImportedRows::default() };
    let (mut new, mut conflict) = (Vec::new(), None);
    for same_time in rows.chunk_by(|a, b| a.open_us == b.open_us) {
        let (first, known) = (&same_time[0], stored.get(&same_time[0].open_us));
        new.extend(known.is_none().then(|| first.clone()));
        let other = if known.is_some() { "in the table" } else { "in the same batch" };
        for (place, row) in same_time.iter().enumerate() {
            match differing_value(known.unwrap_or(first), row) {
                Some(value) => {
                    let at = row.open_us.wall();
                    counts.conflicting += 1;
                    conflict.get_or_insert_with(|| {
                        format!("the candle of {at} has another {value} than the one {other}")
                    });
                }
                None if place > 0 => counts.repeated += 1,
                None if known.is_some() => counts.known += 1,
                None => counts.new += 1,
            }
        }
    }
    CandleComparison { new, counts, conflict }
}

/// Returns the name of the first value that both candles have and in which they differ.
fn differing_value(one: &TableCandle, other: &TableCandle) -> Option<&'static str> {
    let values = |it: &TableCandle| {
        [
            ("open", Some(it.open)),
            ("high", Some(it.high)),
            ("low", Some(it.low)),
            ("close", Some(it.close)),
            ("volume", Some(it.volume)),
            ("quote volume", it.quote_volume),
            ("number of trades", it.trades.map(i128::from)),
            ("taker buy volume", it.taker_buy_volume),
        ]
    };
    let mut pairs = values(one).into_iter().zip(values(other));
    pairs.find_map(|((name, one), (_, other))| (one? != other?).then_some(name))
}
