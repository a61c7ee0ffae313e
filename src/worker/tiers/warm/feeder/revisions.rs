//! Revises candles that were already written: after missing trades are recovered, a trade is corrected, a damaged row
//! is repaired, or the host's clock becomes trustworthy again.

use super::{AddTrade, Feeder, FeederError};
use crate::ingest::ids::SourceIds;
use crate::ingest::model::{IdRange, Source, Trade};
use crate::scope::conflict::Conflict;
use crate::tiers::coverage::StoredIds;
use crate::tiers::warm::candle::{Aggregator, ApplyOutcome, Candle, CandleState};
use crate::tiers::warm::extent;
use cryptorun_client::session::state::ClockState;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;
use std::collections::BTreeMap;

/// The maximum number of quarantined rows (written with an untrusted clock) that one batch rewrites.
const QUARANTINE_RELEASE_ROWS_MAX: usize = 50_000;

impl Feeder {
    /// Adds trades to their candles, whether those are in memory or only in the store.
    pub(super) async fn add_trades(
        &mut self,
        trades: Vec<Trade>,
        add: AddTrade,
    ) -> Result<(), FeederError> {
        let mut old = Vec::new();
        for trade in trades {
            old.extend(self.add_trade(trade, add)?);
        }
        self.add_to_evicted_candles(old).await
    }

    /// Adds trades whose candles are no longer in memory, unless the store has counted them.
    pub(super) async fn add_to_evicted_candles(
        &mut self,
        mut trades: Vec<Trade>,
    ) -> Result<(), FeederError> {
        if trades.is_empty() {
            return Ok(());
        }
        let stored = self.stored.stored_ids().await?;
        trades.retain(|trade| !stored.get(&trade.source).is_some_and(|ids| ids.contains(trade.id)));
        self.revise_evicted_candles(trades, stored).await
    }

    async fn revise_evicted_candles(
        &mut self,
        trades: Vec<Trade>,
        mut ids: SourceIds,
    ) -> Result<(), FeederError> {
        let interval_us = self.interval_us();
        let mut minutes: BTreeMap<(Source, Micros), Vec<Trade>> = BTreeMap::new();
        for trade in trades {
            minutes.entry(self.minute_of(&trade)).or_default().push(trade);
        }
        let mut around = Vec::new();
        for ((source, open_us), trades) in minutes {
            let of = source.clone();
            let near = self.stored.query(move |store| {
                let mut near = store.candles_latest(&of, Micros::ZERO, open_us, 1)?;
                near.extend(store.candles(&of, open_us, Micros::MAX, 2)?);
                Ok((near, store.observer().damage.has(&of, open_us)))
            });
            let (near, is_damaged) = near.await?;
            let (own, others): (Vec<_>, Vec<_>) =
                near.into_iter().partition(|it| it.open_us == open_us);
            around.extend(others);
            let pending = self.old_revisions.remove(&(source.clone(), open_us));
            let base = pending.or(own.into_iter().next().map(revised));
            let is_new = base.is_none();
            if is_new && is_damaged {
                self.awaiting_repair.entry((source, open_us)).or_default().extend(trades);
                continue;
            }
            if let Some(candle) = Candle::with_trades(base, &trades, interval_us)? {
                let state = if is_new { CandleState::Closed } else { candle.state };
                self.old_revisions.insert((source, open_us), Candle { state, ..candle });
            }
        }
        for candle in self.old_revisions.values() {
            ids.entry(candle.source.clone()).or_default().insert_all(&candle.ids());
        }
        let Some(candles) = &mut self.candles else { return Ok(()) };
        for (source, ids) in &mut ids {
            let all_minutes = (source.clone(), Micros::ZERO)..=(source.clone(), Micros::MAX);
            if self.old_revisions.range(all_minutes).next().is_some() {
                *ids = candles.extend_ids(source, ids);
            }
        }
        let ledger = self.prover.ledger();
        let is_enclosed = |candle: &Candle| {
            let not_issued = ledger.not_issued(&candle.source);
            ids.get(&candle.source)
                .is_some_and(|ids| candle.has_all_trades(ids, &not_issued, WallTime(0)))
        };
        for candle in around.into_iter().filter(|it| !it.complete && is_enclosed(it)) {
            if candles.current(&candle.source, candle.open_us).is_none() {
                self.old_revisions.entry(candle.key()).or_insert_with(|| revised(candle));
            }
        }
        self.old_revisions.values_mut().for_each(|candle| candle.complete = is_enclosed(candle));
        Ok(())
    }

    /// Marks evicted candles complete if the ids next to them turned out to be skipped by the venue.
    pub(super) async fn complete_evicted_neighbours(
        &mut self,
        skipped: Vec<(Source, IdRange)>,
        held: &SourceIds,
    ) -> Result<(), FeederError> {
        for (source, ids) in skipped {
            let (of, not_issued) = (source.clone(), self.prover.ledger().not_issued(&source));
            let around =
                self.stored.query(move |store| extent::candles_around(store, &of, ids)).await?;
            let Some((candles, held)) = self.candles.as_ref().zip(held.get(&source)) else {
                continue;
            };
            for candle in around.into_iter().flatten() {
                let is_evicted = candles.current(&source, candle.open_us).is_none();
                if is_evicted
                    && !candle.complete
                    && candle.has_all_trades(held, &not_issued, WallTime(0))
                {
                    let pending = self.old_revisions.entry(candle.key());
                    pending.or_insert_with(|| revised(candle)).complete = true;
                }
            }
        }
        Ok(())
    }

    /// Recomputes the candle that holds a conflict's trade, using the winning version.
    pub(super) async fn correct(
        &mut self,
        conflict: Conflict,
        mut trades: Vec<Trade>,
    ) -> Result<(), FeederError> {
        let (interval_us, kept) = (self.interval_us(), conflict.kept.clone());
        let stored = self.stored.query(move |store| store.candle_of_conflict(&conflict)).await?;
        let minute = self.minute_of(&kept);
        let Some((candles, stored)) = self.candles.as_mut().zip(stored) else { return Ok(()) };
        let key = stored.key();
        let pending =
            candles.current(&key.0, key.1).or_else(|| self.old_revisions.get(&key).cloned());
        let has_moved = minute != key;
        trades.extend((!has_moved).then(|| kept.clone()));
        let rebuilt = Candle::with_trades(None, &trades, interval_us)?;
        let Some(rebuilt) = rebuilt.filter(|_| pending.is_none_or(|it| it.ids() == stored.ids()))
        else {
            tracing::warn!(source = %kept.source, id = kept.id.0, "a corrected trade could not be applied to its candle");
            return Ok(());
        };
        if rebuilt.has_same_numbers(&stored) {
            return Ok(());
        }
        tracing::info!(source = %kept.source, id = kept.id.0, "candle corrected");
        if let Some(old) = candles.put(rebuilt)? {
            let Candle { state, revision, complete, .. } = revised(stored);
            self.old_revisions.insert(key, Candle { state, revision, complete, ..old });
        }
        if has_moved && matches!(candles.restore(&kept)?, ApplyOutcome::Evicted { .. }) {
            let ids = self.stored.stored_ids().await?;
            self.revise_evicted_candles(vec![kept], ids).await?;
        }
        Ok(())
    }

    /// Reloads the candles that have been repaired, and adds the trades that were held back for them.
    pub(super) async fn reload_repaired(&mut self) -> Result<(), FeederError> {
        for (source, open_us) in self.awaiting_repair.keys().cloned().collect::<Vec<_>>() {
            let of = source.clone();
            let repaired = self.stored.query(move |store| {
                let row = store.candles(&of, open_us, open_us + Micros(1), 1)?.pop();
                Ok((!store.observer().damage.has(&of, open_us)).then_some(row))
            });
            let (Some(row), Some(candles)) = (repaired.await?, &mut self.candles) else { continue };
            if let Some(row) = row.filter(|_| candles.current(&source, open_us).is_none()) {
                candles.seed(vec![row])?;
            }
            let waiting = self.awaiting_repair.remove(&(source, open_us)).unwrap_or_default();
            self.add_trades(waiting, Aggregator::apply).await?;
        }
        Ok(())
    }

    /// Once this host's clock is healthy, rewrites the rows that were quarantined because the clock was too far off.
    /// Their values are still correct, because they depend only on venue time.
    pub(super) async fn release_quarantined(&mut self) -> Result<(), FeederError> {
        let candles = self.candles.as_mut().filter(|_| (self.clock)() != ClockState::Quarantined);
        let Some(candles) = candles else { return Ok(()) };
        for candle in
            self.stored.query(|store| store.quarantined(QUARANTINE_RELEASE_ROWS_MAX)).await?
        {
            if !candles.mark_dirty(&candle.source, candle.open_us) {
                self.old_revisions.entry(candle.key()).or_insert_with(|| revised(candle));
            }
        }
        Ok(())
    }

    /// Returns the source and the open time of a trade's candle.
    pub(super) fn minute_of(&self, trade: &Trade) -> (Source, Micros) {
        (trade.source.clone(), trade.at_us.floor(self.interval_us()))
    }

    fn interval_us(&self) -> Micros {
        Micros::from(self.settings.interval).max(Micros(1))
    }
}

fn revised(candle: Candle) -> Candle {
    Candle { state: CandleState::Revised, revision: candle.revision + 1, ..candle }
}
