//! The latest factors of every live source.

use super::ReadError;
use super::candles::{CandleReader, LiveSource};
use cryptorun_archive::candles::TableCandle;
use cryptorun_archive::factors::{self, FactorInput, WINDOW_HOURS};
use cryptorun_archive::intervals::Interval;
use cryptorun_archive::responses::FactorRow;
use cryptorun_archive::scan::Selection;
use std::collections::BTreeMap;

/// A source that is this far behind the newest one has no current feed.
const BEHIND_MAX_US: u64 = 5 * 60_000_000;

/// Returns the factors by venue and symbol.
pub fn latest(reader: &CandleReader) -> Result<Vec<FactorRow>, ReadError> {
    let mut by_time = BTreeMap::<u64, Vec<&LiveSource>>::new();
    reader.live.iter().for_each(|it| by_time.entry(it.closed_to_us).or_default().push(it));
    let (newest_us, mut rows) = (by_time.last_key_value().map_or(0, |it| *it.0), Vec::new());
    for (as_of_us, sources) in by_time {
        let selection = Selection {
            venues: sources.iter().map(|it| it.source.venue.to_string()).collect(),
            symbols: sources.iter().map(|it| it.source.symbol.clone()).collect(),
            ..Selection::everything()
        };
        let read = |interval, times| {
            let candles = reader.read(interval, &selection.during(times))?;
            Ok::<Vec<TableCandle>, ReadError>(candles.into_iter().map(|it| it.candle).collect())
        };
        let end = Interval::Hour.floor(as_of_us);
        let hours =
            read(Interval::Hour, end.saturating_sub(WINDOW_HOURS * Interval::Hour.micros())..end)?;
        let mut minutes = Vec::new();
        for at_us in factors::reference_times(as_of_us) {
            let of_hour = read(Interval::Minute, Interval::Hour.floor(at_us)..at_us)?;
            minutes.extend(
                of_hour.chunk_by(TableCandle::has_source_of).filter_map(|it| it.last().cloned()),
            );
        }
        minutes.sort_by(|a, b| a.key().cmp(&b.key()));
        let is_confirmed = newest_us - as_of_us <= BEHIND_MAX_US;
        rows.extend(sources.into_iter().filter_map(|source| {
            let (hours, minutes) = (source.rows_in(&hours), source.rows_in(&minutes));
            factors::compute(&FactorInput { as_of_us, hours, minutes, is_confirmed })
        }));
    }
    rows.sort_by(|a, b| (&a.venue, &a.symbol).cmp(&(&b.venue, &b.symbol)));
    Ok(rows)
}
