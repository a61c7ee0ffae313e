//! Computes a spot pair's funding factors from the rows that were known at a time.
//!
//! Each factor combines the venues that have a recent value, so a venue that is down only drops out.

use crate::responses::FactorRow;
use crate::tables::funding::{FundingRow, MatchedContract};
use cryptorun_core::types::market_time::Micros;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A rate is compared with those of this span, of which at least the second must have passed since the first.
const Z_WINDOW: Micros = Micros::days(30);
const Z_WINDOW_MIN: Micros = Micros::days(7);
/// Rates that vary by less than this are constant, and have no z-score.
const DEVIATION_MIN: f64 = 1e-9;
/// A rate is used until the next one is this late.
const RATE_LATE_MAX: Micros = Micros::HOUR;
/// How far before a time the rates that its factors need may lie. No interval exceeds eight hours.
pub const RATES_NEEDED: Micros = Micros::days(31);
/// A sample is used for this long. Fetched ones are an hour apart, and known 15 minutes later.
pub const SAMPLE_AGE_MAX: Micros = Micros::mins(80);
pub const CHANGE_SPAN: Micros = Micros::days(1);

/// The values of one table, by asset and venue.
#[derive(Default)]
pub struct FundingTracks(BTreeMap<String, BTreeMap<Cow<'static, str>, Vec<Point>>>);

struct Point {
    contract: Arc<MatchedContract>,
    at_us: Micros,
    known_us: Micros,
    /// The end of the time in which the value is recent.
    recent_to_us: Micros,
    value: f64,
    /// The sums of the earlier values and of their squares.
    sums_before: [f64; 2],
}

impl FundingTracks {
    /// Adds a row's open interest, or else its rate per hour. Call [`Self::finish`] after the last.
    pub fn add(&mut self, row: FundingRow) {
        let (value, lasts) = match (row.open_interest, row.rate_per_hour()) {
            (Some(interest), _) => (interest, SAMPLE_AGE_MAX),
            (None, Some(rate)) => (rate, Micros::secs(row.interval_seconds) + RATE_LATE_MAX),
            (None, None) => return,
        };
        let FundingRow { contract, at_us, known_us, .. } = row;
        if !self.0.contains_key(contract.symbol.base()) {
            self.0.insert(contract.symbol.base().to_owned(), BTreeMap::new());
        }
        let Some(venues) = self.0.get_mut(contract.symbol.base()) else { return };
        let points = venues.entry(contract.venue.clone()).or_default();
        points.push(Point {
            contract,
            at_us,
            known_us,
            recent_to_us: at_us + lasts,
            value,
            sums_before: [0.0; 2],
        });
    }

    pub fn finish(mut self) -> Self {
        for points in self.0.values_mut().flat_map(BTreeMap::values_mut) {
            points.sort_by_key(|it| it.at_us);
            points.shrink_to_fit();
            let mut sums = [0.0; 2];
            for point in points {
                point.sums_before = sums;
                sums = [sums[0] + point.value, sums[1] + point.value * point.value];
            }
        }
        self
    }

    fn of(&self, row: &FactorRow) -> impl Iterator<Item = &[Point]> {
        let venues = row.symbol.split_once('/').and_then(|(asset, _)| self.0.get(asset));
        venues.into_iter().flat_map(BTreeMap::values).map(Vec::as_slice)
    }
}

/// Sets the funding factors of a row as of its `as_of`.
pub fn add_funding(row: &mut FactorRow, rates: &FundingTracks, interests: &FundingTracks) {
    let now_us = row.as_of.micros();
    let (mut latest, mut scores) = (Vec::new(), Vec::new());
    for points in rates.of(row).filter_map(|it| known_at(it, row, now_us)) {
        latest.extend(points.last().map(|it| it.value));
        scores.extend(z_score(points));
    }
    let (mut before, mut after) = (0.0, 0.0);
    for points in interests.of(row) {
        let value_at = |at_us| Some(known_at(points, row, at_us)?.last()?.value);
        if let Some((old, new)) = value_at(now_us.saturating_sub(CHANGE_SPAN)).zip(value_at(now_us))
        {
            (before, after) = (before + old, after + new);
        }
    }
    row.funding_venues = latest.len() as u64;
    (row.funding_rate, row.funding_z) = (median(latest), median(scores));
    row.open_interest_change_24h = (before > 0.0).then(|| after / before - 1.0);
}

/// Returns the points that were known at a time, if the last of them was recent and matched the row's pair.
fn known_at<'a>(points: &'a [Point], row: &FactorRow, at_us: Micros) -> Option<&'a [Point]> {
    let known = &points[..points.partition_point(|it| it.known_us <= at_us)];
    let last = known.last().filter(|it| at_us <= it.recent_to_us)?;
    let mut pairs = last.contract.pairs.split(' ');
    pairs.any(|it| it.split_once(':') == Some((&row.venue, &row.symbol))).then_some(known)
}

/// Returns by how many standard deviations the last value differs from the mean of those before it.
fn z_score(points: &[Point]) -> Option<f64> {
    let last = points.last()?;
    let window = &points[points.partition_point(|it| it.at_us + Z_WINDOW < last.at_us)..];
    let first = window.first().filter(|it| it.at_us + Z_WINDOW_MIN <= last.at_us)?;
    let count = (window.len() - 1) as f64;
    let [sum, squares] = [0, 1].map(|it| last.sums_before[it] - first.sums_before[it]);
    let deviation = ((squares - sum * sum / count) / (count - 1.0)).sqrt();
    (deviation.is_finite() && deviation >= DEVIATION_MIN)
        .then(|| (last.value - sum / count) / deviation)
}

fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    Some(values.get(values.len() / 2)?.midpoint(values[(values.len() - 1) / 2]))
}

#[cfg(test)]
mod tests {
    use super::*;

    const KNOWN_AFTER: Micros = Micros::mins(3);

    /// Returns 40 days of rates for one venue, `hours` apart.
    fn rates(
        venue: &'static str,
        pairs: &str,
        hours: u64,
        rate: impl Fn(u64) -> f64,
    ) -> impl Iterator<Item = FundingRow> {
        let (symbol, name) = ("BTC/USD".parse().unwrap(), "BTC".to_owned());
        let contract = Arc::new(MatchedContract {
            venue: venue.into(),
            symbol,
            name,
            pairs: pairs.to_owned(),
        });
        (0..=960).step_by(hours as usize).map(move |hour| FundingRow {
            contract: Arc::clone(&contract),
            at_us: hour * Micros::HOUR,
            known_us: hour * Micros::HOUR + KNOWN_AFTER,
            interval_seconds: hours * 3_600,
            rate: Some(rate(hour)),
            open_interest: None,
            price: None,
        })
    }

    fn factors(rows: impl Iterator<Item = FundingRow>, as_of_us: Micros) -> FactorRow {
        let mut tracks = FundingTracks::default();
        rows.for_each(|it| tracks.add(it));
        let (venue, symbol) = ("kraken".to_owned(), "BTC/USD".to_owned());
        let mut row = FactorRow { venue, symbol, as_of: as_of_us.wall(), ..FactorRow::default() };
        add_funding(&mut row, &tracks.finish(), &FundingTracks::default());
        row
    }

    #[test]
    fn a_rate_is_used_from_when_it_was_known_until_the_next_is_overdue() {
        let rate_at = |at_us| {
            factors(rates("a", "kraken:BTC/USD", 8, |hour| hour as f64), at_us).funding_rate
        };
        let last = 960 * Micros::HOUR;
        assert_eq!(rate_at(last + KNOWN_AFTER - Micros::SECOND), Some(952.0 / 8.0));
        assert_eq!(rate_at(last + KNOWN_AFTER), Some(120.0));
        assert_eq!(rate_at(last + 9 * Micros::HOUR + Micros::SECOND), None);
    }

    #[test]
    fn only_contracts_that_matched_the_pair_count_and_constant_rates_have_no_score() {
        let alternating = |hour: u64| if hour == 960 { 5e-5 } else { (hour % 2) as f64 * 2e-5 };
        let rows = rates("a", "okx:BTC/USDC kraken:BTC/USD", 1, alternating)
            .chain(rates("b", "kraken:BTC/USD", 1, |_| 1.25e-5))
            .chain(rates("c", "coinbase:BTC/USD", 1, |_| 0.5));
        let row = factors(rows, 960 * Micros::HOUR + KNOWN_AFTER);
        assert_eq!(row.funding_venues, 2);
        assert!((row.funding_rate.unwrap() - 3.125e-5).abs() < 1e-15);
        assert!(
            (row.funding_z.unwrap() - 4.0 * (719.0_f64 / 720.0).sqrt()).abs() < 1e-9,
            "{row:?}"
        );
    }
}
