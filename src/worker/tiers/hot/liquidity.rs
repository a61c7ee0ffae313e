//! Serves the spread and depth of this region's verified order books, and samples them at each full minute.

use super::HotTier;
use super::samples::{RecentSamples, Sample};
use crate::ingest::decimal::render;
use crate::ingest::liquidity::{BookLiquidity, SPREAD_SCALE};
use crate::ingest::model::Source;
use crate::ingest::range_set::Span;
use cryptorun_archive::tables::liquidity::{BandDepth, Liquidity};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::{Millis, WallTime};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// A feed measures each book once a second. An older measurement means that the feed is not reading, for example
/// because the event log is full.
const MEASUREMENT_AGE_MAX: Duration = Duration::from_secs(3);

pub type MinuteSamples = Arc<RecentSamples<Liquidity>>;

impl Sample for Liquidity {
    const PERIOD_MS: u64 = 60_000;
}

impl RecentSamples<Liquidity> {
    /// Returns the sample that was taken at the start of the minute that contains `at_us`.
    pub fn at(&self, source: &Source, at_us: Micros) -> Option<Liquidity> {
        let period_us = Millis(Liquidity::PERIOD_MS).micros();
        let minute = at_us / period_us;
        let (_, sample) = self.within(source, Span { first: minute, last: minute }, 1).pop()?;
        Some(Liquidity { at_us: minute * period_us, ..sample })
    }
}

impl HotTier {
    /// Returns a source's current liquidity, or the reason why it has none.
    pub fn current_liquidity(&self, source: &Source) -> Result<Liquidity, String> {
        let feed = self.feed_report(source);
        let measured = feed.as_ref().and_then(|feed| feed.symbols.get(&source.symbol)?.liquidity);
        let Some(measured) = measured else {
            let unverified = || "this region has no verified book with both sides now".to_owned();
            return Err(self.unavailable_reason(source).unwrap_or_else(unverified));
        };
        let age = self.now() - measured.measured_at;
        if age > MEASUREMENT_AGE_MAX + measured.sampled_for {
            return Err(format!("the feed has not read the book for {} s", age.as_secs()));
        }
        let at_ms = self.config.session.cluster_time().0.saturating_sub(age.as_millis() as u64);
        Ok(to_liquidity(&measured, WallTime(at_ms).micros()))
    }

    /// Returns a source's sample of the full minute `at_us`. A minute can close just before this host's clock reaches
    /// its end, and then gets the current liquidity.
    pub fn liquidity_at(&self, source: &Source, at_us: Micros) -> Option<Liquidity> {
        self.liquidity.at(source, at_us).or_else(|| {
            let current = || self.current_liquidity(source).ok();
            let apart_us = self.config.session.cluster_time().micros().abs_diff(at_us);
            (apart_us <= MEASUREMENT_AGE_MAX.into()).then(current)?
        })
    }

    /// Samples the liquidity of every source at each full minute, until stopped.
    pub(super) async fn sample_liquidity(self: Arc<Self>, stop: CancellationToken) {
        let sample = |source: &Source| {
            Some((
                source.clone(),
                Liquidity { at_us: Micros::ZERO, ..self.current_liquidity(source).ok()? },
            ))
        };
        let sample_all = || self.sources().iter().filter_map(&sample).collect();
        self.liquidity.run_sampler(|| self.config.session.cluster_time(), sample_all, stop).await;
    }
}

fn to_liquidity(measured: &BookLiquidity, at_us: Micros) -> Liquidity {
    let BookLiquidity { bids, asks, scale, .. } = *measured;
    let basis_points = |spread: u64| nearest_float(spread.into(), SPREAD_SCALE);
    Liquidity {
        at_us,
        spread_bps: basis_points(measured.spread),
        spread_mean_bps: measured.spread_mean.map(basis_points),
        depths: std::array::from_fn(|band| BandDepth {
            bid: nearest_float(bids.sums[band], scale),
            ask: nearest_float(asks.sums[band], scale),
            bid_complete: bids.complete[band],
            ask_complete: asks.complete[band],
        }),
    }
}

/// Converts a decimal by way of its text. A division would round twice, and print 0.3 as 0.30000000000000004.
fn nearest_float(mantissa: i128, scale: u8) -> f64 {
    render(mantissa, scale).parse().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingest::feed::{FeedReport, SymbolReport};
    use crate::ingest::liquidity::SideDepth;
    use crate::ingest::test_util::source;
    use crate::tiers::hot::tests::{feed_of_source, hot_config};
    use cryptorun_core::types::time::WallTime;
    use cryptorun_platform::clock::TokioClock;
    use tokio::sync::{mpsc, watch};

    #[tokio::test(start_paused = true)]
    async fn a_feed_that_stops_reading_has_no_liquidity() {
        let (clock, report) = (Arc::new(TokioClock::new(WallTime(0))), watch::Sender::default());
        let feeds = [(source().venue, feed_of_source(report.subscribe(), mpsc::channel(1).0))];
        let hot = HotTier::empty(hot_config(&clock, "us-east-1", None, feeds.into()));
        let liquidity = Some(BookLiquidity { measured_at: hot.now(), ..BookLiquidity::default() });
        let symbols = [(source().symbol, SymbolReport { liquidity, ..SymbolReport::default() })];
        report.send_replace(Arc::new(FeedReport {
            symbols: symbols.into(),
            ..FeedReport::default()
        }));
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert!(hot.current_liquidity(&source()).is_ok());
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert_eq!(
            hot.current_liquidity(&source()).unwrap_err(),
            "the feed has not read the book for 4 s"
        );
    }

    #[test]
    fn a_minute_has_its_own_sample_in_the_quote_currency() {
        let measured = BookLiquidity {
            spread: 2_500_000,
            spread_mean: Some(300_000),
            bids: SideDepth { sums: [0, 15, 445_000 * 10_i128.pow(24)], complete: [true; 3] },
            asks: SideDepth {
                sums: [1, 2, 3].map(|n| n * 10_i128.pow(23)),
                complete: [true, false, false],
            },
            scale: 24,
            ..BookLiquidity::default()
        };
        let samples = MinuteSamples::default();
        samples.record(7, [(source(), to_liquidity(&measured, Micros::ZERO))]);
        let sample = samples.at(&source(), Micros::mins(7)).unwrap();
        assert_eq!(
            (sample.at_us, sample.spread_bps, sample.spread_mean_bps),
            (Micros::mins(7), 2.5, Some(0.3))
        );
        let widest =
            BandDepth { bid: 445_000.0, ask: 0.3, bid_complete: true, ask_complete: false };
        assert_eq!(sample.depths[2], widest);
        assert_eq!(samples.at(&source(), Micros::mins(8)), None, "an old sample is not repeated");
    }
}
