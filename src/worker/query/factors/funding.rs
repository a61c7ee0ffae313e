//! Reads the funding rows that the factors of a span of time need, and keeps them while the tables do not change.

use crate::query::QueryError;
use crate::query::history::TableSnapshot;
use cryptorun_archive::factors::funding::{
    CHANGE_SPAN, FundingTracks, RATES_NEEDED, SAMPLE_AGE_MAX, add_funding,
};
use cryptorun_archive::file::scan::Selection;
use cryptorun_archive::responses::FactorRow;
use cryptorun_archive::tables::funding::{FundingSeries, MatchedContract};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;
use std::ops::Range;

/// How far beyond the wanted times each series is read. Rates are few, but each time needs a month of them.
const RATES_AHEAD: Micros = Micros::days(30);
const SAMPLES_AHEAD: Micros = Micros::mins(15);

#[derive(Default)]
pub struct FundingInputs([Loaded; 2]);

#[derive(Default)]
struct Loaded {
    version: Option<(u64, WallTime)>,
    /// The values of `as_of` that the tracks serve.
    times: Range<Micros>,
    tracks: FundingTracks,
}

impl FundingInputs {
    /// Prepares the factors of the selected sources and times. Every call must select the same sources. Blocks.
    pub fn load(
        &mut self,
        history: Option<&TableSnapshot>,
        selection: &Selection,
    ) -> Result<(), QueryError> {
        let (Some(history), wanted) = (history, &selection.times) else { return Ok(()) };
        for (series, loaded) in FundingSeries::ALL.into_iter().zip(&mut self.0) {
            let version = history.versions.get(series.table()).copied();
            if loaded.version == version
                && loaded.times.start <= wanted.start
                && wanted.end <= loaded.times.end
            {
                continue;
            }
            *loaded = Loaded::default();
            let before = |span| wanted.start.saturating_sub(span);
            let (end, spans) = match series {
                FundingSeries::Rates => (
                    wanted.end + RATES_AHEAD,
                    [Micros::ZERO..Micros::ZERO, before(RATES_NEEDED)..wanted.end + RATES_AHEAD],
                ),
                FundingSeries::OpenInterest => {
                    let (start, end) = (before(SAMPLE_AGE_MAX), wanted.end + SAMPLES_AHEAD);
                    (
                        end,
                        [
                            start.saturating_sub(CHANGE_SPAN)
                                ..end.saturating_sub(CHANGE_SPAN).min(start),
                            start..end,
                        ],
                    )
                }
            };
            let mut tracks = FundingTracks::default();
            for times in spans {
                history.funding(series, &contracts_of(selection).during(times), &mut |row| {
                    tracks.add(row)
                })?;
            }
            *loaded = Loaded { version, times: wanted.start..end, tracks: tracks.finish() };
        }
        Ok(())
    }

    /// Sets a row's funding factors, if its time was loaded.
    pub fn add_to(&self, row: &mut FactorRow) {
        let [rates, interests] = &self.0;
        if self.0.iter().all(|it| it.times.contains(&row.as_of.micros())) {
            add_funding(row, &rates.tracks, &interests.tracks);
        }
    }
}

/// Selects the contracts of the selected pairs' assets, at all venues.
pub fn contracts_of(pairs: &Selection) -> Selection {
    let symbols = pairs.symbols.iter().filter_map(MatchedContract::symbol_of).collect();
    Selection { symbols, ..Selection::everything() }.during(pairs.times.clone())
}
