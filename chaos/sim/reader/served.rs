//! Compares the completeness and age that a worker reports to readers with the venue's own list of trades.

use super::{CandleAggregates, Reader, TradeIdsBySource, source_of, trade_ids_in_minute};
use crate::cluster::warm_scope;
use crate::invariants::Violation;
use crate::market::{self, MINUTE_US, PRICE_SCALE};
use cryptorun_archive::file::scan::Selection;
use cryptorun_archive::interval::Interval;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_worker::ingest::ids::IdSet;
use cryptorun_worker::ingest::model::Source;
use cryptorun_worker::query::candles::CandleReader;
use cryptorun_worker::query::{factors, minutes};
use std::collections::{BTreeMap, BTreeSet};

/// The completeness that a worker reports to readers for one source.
#[derive(Default)]
pub(crate) struct ServedCompleteness {
    pub complete_up_to: Option<WallTime>,
    /// The start times of the minutes that have ended but that the worker does not report as complete.
    pub incomplete_minutes_us: Vec<u64>,
}

impl Reader {
    /// Checks the completeness that the worker reports against the trades in its candles (`counted`) and in its event
    /// log (`logged`).
    pub async fn check_served_completeness(
        &self,
        counted: &TradeIdsBySource,
        logged: &TradeIdsBySource,
    ) -> Result<BTreeMap<Source, ServedCompleteness>, Violation> {
        let (shared, mut all) = (&self.worker.shared, BTreeMap::new());
        for source in market::sources() {
            let (candles, limit) = (&self.worker.candles, usize::from(u16::MAX));
            let found =
                minutes::latest(shared, candles, &source, Micros::ZERO..Micros::MAX, limit, false);
            let found = found.await.map_err(|error| format!("cannot read candles: {error}"))?;
            let mut served = ServedCompleteness {
                complete_up_to: found.proven_to,
                ..ServedCompleteness::default()
            };
            for (row, _) in &found.rows {
                let issued = trade_ids_in_minute(&source, row.open_us.0);
                if row.complete {
                    self.world.tally("complete_candles");
                    if row.trades != issued.count() {
                        return Err(format!(
                            "{row:?} is served as complete; the venue has {issued:?}"
                        ));
                    }
                } else {
                    served.incomplete_minutes_us.push(row.open_us.0);
                }
            }
            let in_log = Some(shared.hot.completeness_proof(&source).proven_to);
            for (tier, held, proven_to) in
                [("candles", counted, found.proven_to), ("event log", logged, in_log)]
            {
                let missing_trades =
                    self.missing_trades(&source, held.get(&source), proven_to.unwrap_or_default());
                if !missing_trades.is_empty() {
                    return Err(format!(
                        "{source}: the {tier} lack {missing_trades:?}, and are proven to {proven_to:?}"
                    ));
                }
            }
            all.insert(source, served);
        }
        if shared.handles.contains_key(&warm_scope()) {
            self.check_derived_values()?;
        }
        Ok(all)
    }

    /// Returns the trades that the venue lists but that are missing from `held`. Only trades from the start of the last
    /// consecutive range of `held` ids up to the time `proven_to` are considered.
    fn missing_trades(&self, source: &Source, held: Option<&IdSet>, proven_to: WallTime) -> IdSet {
        let Some((held, first)) =
            held.and_then(|held| Some((held, held.ranges().next_back()?.first)))
        else {
            return IdSet::new();
        };
        let listed =
            self.world.state().venue.listed_ids(source, (proven_to.0 * 1000).saturating_sub(1));
        // Trades older than the first one that the worker received may still be arriving, which leaves holes. Therefore
        // only the last consecutive range of ids is checked.
        listed.within(&IdSet::span(first, TradeId::MAX)).without(held)
    }

    /// Checks the values that are derived from one-minute candles and served as complete: candles of longer intervals,
    /// and factors.
    fn check_derived_values(&self) -> Result<(), Violation> {
        let (shared, everything) = (&self.worker.shared, Selection::everything());
        let (warm, now) =
            ((self.worker.candles.clone(), BTreeSet::new()), shared.session.cluster_time());
        let unreadable = |error| format!("cannot read candles: {error}");
        let reader = CandleReader::open(&shared.hot, Some(warm), false, None, &everything, now)
            .map_err(unreadable)?;
        let (interval, end) = (Interval::FiveMinutes, market::now_us(&self.world) + MINUTE_US);
        let rows = reader
            .read(interval, &everything.during(Micros::ZERO..interval.ceil(Micros(end))))
            .map_err(unreadable)?;
        for row in rows.into_iter().map(|it| it.candle).filter(|it| it.complete) {
            let source = source_of(&row.symbol);
            let issued =
                market::ids_within(&source, row.open_us.0..(row.open_us + interval.micros()).0);
            let issued = CandleAggregates::of(&market::trades(&source, &issued)).in_table_units();
            if (row.trades, row.volume) != (Some(issued.trades), issued.volume) {
                return Err(format!("{row:?} is served as complete; the venue has {issued:?}"));
            }
        }
        let factors = factors::compute_latest(&reader).map_err(unreadable)?;
        // A run is too short for the other factors, so only the price can be proven.
        let is_proven = |reason: &str| !reason.contains("price") && !reason.contains("as_of");
        let rows = factors.iter().filter(|it| it.is_trading()).map(|it| it.row_at(now));
        for row in rows.filter(|it| is_proven(&it.reason)) {
            self.world.tally("complete_factors");
            let source =
                source_of(&row.symbol.parse().map_err(|_| format!("{row:?} has no symbol"))?);
            let last = market::trade(&source, market::last_id(&source, row.as_of.0 * 1000 - 1));
            if row.price != last.price as f64 / 10_f64.powi(PRICE_SCALE.into()) {
                let timeline = reader
                    .live_sources
                    .iter()
                    .find(|it| it.source == source)
                    .map(|it| &it.timeline);
                return Err(format!(
                    "{row:?} is served as complete by {timeline:?}; the venue's last trade was {last:?}"
                ));
            }
        }
        Ok(())
    }
}
