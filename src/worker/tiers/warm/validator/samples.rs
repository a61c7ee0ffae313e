//! Sampled checks of a warm replica: recomputation from trades, cache consistency, and price agreement between venues.

use super::CandleValidator;
use crate::ingest::model::Symbol;
use crate::storage::fenced_log::sqlite::RowObserver;
use crate::storage::fenced_log::store::StoreError;
use crate::tiers::hot::ReceivedTrade;
use crate::tiers::warm::candle::{Candle, CandleState};
use crate::tiers::warm::store::CandleStore;
use cryptorun_core::model::checks::{Check, CheckResult};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

const RECOMPUTED_CANDLES_MAX: usize = 200;
const SAMPLED_CACHE_SOURCES_MAX: usize = 8;
/// Number of newest candles sampled per source. The last of them is usually still open.
const SAMPLED_PER_SOURCE: usize = 3;
/// Two venues disagree when their price ranges in one minute are further apart than this.
const ANOMALY_BASIS_POINTS: f64 = 50.0;
/// Minutes with fewer trades are not compared between venues, because their price range is not representative.
const ANOMALY_TRADES_MIN: u64 = 10;

impl CandleValidator {
    pub(super) async fn check_samples(&self) -> Result<(), StoreError> {
        let validation_count = self.validation_count.fetch_add(1, Ordering::Relaxed);
        let suspects = self.candles.damage().disputed();
        let read = move |store: &mut CandleStore| {
            let mut again = Vec::new();
            for (source, open_us) in suspects {
                again.extend(store.candles(&source, open_us, open_us + Micros(1), 1)?);
            }
            Ok((store.newest(SAMPLED_PER_SOURCE)?, again, check_cache(store, validation_count)?))
        };
        let (mut newest, again, cache) = self.candles.query(read).await?;
        newest.retain(|candle| candle.state != CandleState::Open);
        let sample = newest
            .iter()
            .cycle()
            .skip(validation_count * RECOMPUTED_CANDLES_MAX % newest.len().max(1));
        let sample = sample.take(RECOMPUTED_CANDLES_MAX.min(newest.len()));
        let mut with_trades: Vec<_> = sample.map(|it| (it, self.trades_in_memory(it))).collect();
        for candle in again.iter().rev().take(RECOMPUTED_CANDLES_MAX) {
            let (before, count) = id_window(candle);
            // After a failed read, the candle stays disputed.
            let view = self.hot.read_with_evicted(&candle.source, before, count).await;
            with_trades.extend(view.map(|it| (candle, it.trades)));
        }
        self.results.set(Check::Recompute, self.recompute(with_trades, again.is_empty()));
        self.results.set(Check::Cache, cache);
        self.results.set(Check::Anomaly, check_venues(&newest));
        Ok(())
    }

    fn trades_in_memory(&self, candle: &Candle) -> Vec<ReceivedTrade> {
        let (before, count) = id_window(candle);
        self.hot.read(&candle.source, Some(before), count).map(|it| it.trades).unwrap_or_default()
    }

    /// Compares candles with their trades, and marks those that differ as disputed.
    fn recompute(
        &self,
        sample: Vec<(&Candle, Vec<ReceivedTrade>)>,
        had_no_dispute: bool,
    ) -> CheckResult {
        let (mut compared, mut differing) = (0, BTreeSet::new());
        for (candle, received) in sample {
            let (ids, trades) = (candle.ids(), received.into_iter().map(|it| it.trade));
            let mut trades: Vec<_> = trades.filter(|trade| ids.contains(trade.id)).collect();
            if trades.len() as u64 != candle.trades {
                continue;
            }
            compared += 1;
            self.hot.ledger().apply_corrections(&mut trades);
            let own = Candle::with_trades(None, &trades, candle.interval_us.max(Micros(1)))
                .ok()
                .flatten();
            let differs = !own.is_some_and(|own| own.has_same_numbers(candle));
            self.candles.damage().set_disputed(candle, differs);
            differing.extend(differs.then(|| candle.key()));
        }
        if had_no_dispute && !differing.is_empty() {
            // The candle may have been built from another region's version of a trade. Comparing the regions' event
            // logs resolves such a conflict and corrects the candle.
            self.hot.begin_comparing();
        }
        match differing.first() {
            Some((source, open_us)) => {
                let at = open_us.wall();
                CheckResult::Fail(format!(
                    "the candle of {source} at {at} differs from this region's trades"
                ))
            }
            None if compared == 0 => CheckResult::Inconclusive(
                "no closed candle has all its trades in memory".to_owned(),
            ),
            None => CheckResult::Pass,
        }
    }
}

/// Returns the id before a candle's trades, and the number of ids up to its last.
fn id_window(candle: &Candle) -> (TradeId, usize) {
    let count = candle.last_trade_id.since(candle.first_trade_id) + 1;
    (candle.first_trade_id.saturating_sub(1), usize::try_from(count).unwrap_or(0))
}

/// Compares some cached series with the store, under the store's lock, and empties the cache if one differs.
fn check_cache(store: &CandleStore, validation_count: usize) -> Result<CheckResult, StoreError> {
    let cache = &store.observer().cache;
    for cached in
        cache.sample(validation_count * SAMPLED_CACHE_SOURCES_MAX, SAMPLED_CACHE_SOURCES_MAX)
    {
        let Some(first) = cached.first() else { continue };
        if store.candles(&first.source, first.open_us, Micros::MAX, cached.len() + 1)? != cached {
            cache.on_replaced();
            let cause = format!("cached candles of {} differ from the stored ones", first.source);
            return Ok(CheckResult::Fail(cause));
        }
    }
    Ok(CheckResult::Pass)
}

/// Compares each symbol's price range across venues, in the newest minute that they have in common.
fn check_venues(closed: &[Candle]) -> CheckResult {
    let mut minutes: BTreeMap<(&Symbol, Micros), Vec<&Candle>> = BTreeMap::new();
    let newest = closed.iter().map(|candle| candle.open_us).max().unwrap_or(Micros::ZERO);
    let is_recent = |candle: &&Candle| newest - candle.open_us <= candle.interval_us;
    for candle in closed.iter().filter(is_recent).filter(|it| it.trades >= ANOMALY_TRADES_MIN) {
        minutes.entry((&candle.source.symbol, candle.open_us)).or_default().push(candle);
    }
    minutes.retain(|_, venues| venues.len() > 1);
    let latest: BTreeMap<&Symbol, &Vec<&Candle>> =
        minutes.iter().map(|((symbol, _), it)| (*symbol, it)).collect();
    for (symbol, venues) in &latest {
        for (above, below) in venues.iter().flat_map(|a| venues.iter().map(move |b| (a, b))) {
            let apart = (price(above, above.low) / price(below, below.high) - 1.0) * 10_000.0;
            if apart > ANOMALY_BASIS_POINTS {
                let (above, below) = (above.source.venue, below.source.venue);
                return CheckResult::Fail(format!(
                    "{symbol} traded {apart:.0} basis points higher at {above} than at {below}"
                ));
            }
        }
    }
    match latest.is_empty() {
        true => CheckResult::Inconclusive("no symbol has a busy minute at two venues".to_owned()),
        false => CheckResult::Pass,
    }
}

#[expect(clippy::cast_precision_loss, reason = "a ratio in basis points needs few digits")]
fn price(candle: &Candle, mantissa: i64) -> f64 {
    mantissa as f64 / 10_f64.powi(candle.price_scale.into())
}
