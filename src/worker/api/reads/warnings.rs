//! Warns when rows may mislead although each is right.

use crate::query::QueryError;
use crate::query::candles::{CandleReader, SourceView};
use crate::query::factors::Memberships;
use crate::query::factors::replay::Replay;
use crate::query::reads::ReadableScopes;
use crate::tiers::hot::HotTier;
use cryptorun_archive::breaks::PriceBreak;
use cryptorun_archive::file::scan::Selection;
use cryptorun_archive::interval::Interval;
use cryptorun_archive::responses::DataOrigin;
use cryptorun_core::types::market_time::Micros;
use std::sync::Arc;

/// A venue's oldest candles vanish while they are fetched, so a history may lack this many without a warning.
const MISSING_INTERVALS_MAX: u64 = 2;
/// The most price breaks that a warning names, because it is also sent as a header.
const NAMED_BREAKS_MAX: usize = 3;

/// Lists a response's price breaks, and warns of them. A failed search does not cost the reader the rows.
pub(super) fn add_breaks(origin: &mut DataOrigin, breaks: Result<Vec<PriceBreak>, QueryError>) {
    match breaks {
        Ok(breaks) => {
            origin.warnings.extend(of_breaks(&breaks));
            origin.price_breaks = breaks;
        }
        Err(error) => origin.warnings.push(format!("the rows may span price breaks: {error}")),
    }
}

pub(in crate::api) fn of_breaks(breaks: &[PriceBreak]) -> Option<String> {
    let named = breaks.iter().take(NAMED_BREAKS_MAX);
    let mut names: Vec<_> = named.map(|it| format!("{} at {}", it.source(), it.time)).collect();
    names.extend(
        (breaks.len() > names.len()).then(|| format!("and {} more", breaks.len() - names.len())),
    );
    (!breaks.is_empty()).then(|| {
        format!(
            "a return across a price break is not real: {}; review with: cryptorun data breaks --since {}",
            names.join(", "),
            breaks.iter().map(|it| it.time).min().unwrap_or_default()
        )
    })
}

/// Warns of survivorship bias if the range begins before the scope's pairs were recorded or reconstructed.
pub(super) fn before_universe(
    hot: &HotTier,
    scopes: &ReadableScopes,
    reader: &CandleReader,
    selection: &Selection,
    replays: &[Arc<Replay>],
) -> Option<String> {
    let sources = scopes.main.sources.snapshot();
    let members = Memberships::new(&sources);
    let replayed_since =
        |venue| replays.iter().find(|it| it.venue == venue).map(|it| it.times.start);
    let known_since = |venue| replayed_since(venue).or(members.recorded_since(venue));
    let of_rule = reader.sources(selection).filter_map(|it| known_since(it.venue)).max();
    // A list of names is known from its first live trade on.
    let first_trades = sources.current.iter().filter_map(|it| hot.ledger().first_time_us(it));
    let since = of_rule.unwrap_or_else(|| first_trades.min().unwrap_or(reader.now_us()).wall());
    (selection.times.start.wall() < since).then(|| {
        let how = if replays.is_empty() { "recorded" } else { "known" };
        format!(
            "the universe is {how} only from {since} on; earlier rows are of pairs that were chosen later, so \
             a backtest on them has survivorship bias"
        )
    })
}

/// Warns if none of the selected sources has candles of `interval` at the start of the range.
pub(super) fn before_history(
    reader: &CandleReader,
    interval: Interval,
    selection: &Selection,
) -> Option<String> {
    let first_time = |source: SourceView<'_>| reader.first_time(source, interval);
    let first_us = reader.sources(selection).filter_map(first_time).min()?;
    let missing_us = first_us.saturating_sub(selection.times.start);
    // A range from the first moment asks for all that is stored.
    (selection.times.start > Micros::ZERO && missing_us > MISSING_INTERVALS_MAX * interval.micros())
        .then(|| {
            let [first, since] = [first_us, selection.times.start].map(|it| it.wall());
            let interval = interval.base();
            format!(
                "the stored {interval} candles begin at {first}; for earlier ones, run: \
             cryptorun cold fetch --since {since} --interval {interval}"
            )
        })
}
