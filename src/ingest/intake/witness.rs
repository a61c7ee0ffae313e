//! Measures the lag of the venue's lists before a quiet pair's list counts as proof.
//!
//! If the stream hides a pair's trades and its list is late, the two agree on a wrong result. The list of a pair that
//! traded more recently shows such a lag, because it lacks streamed trades. So a quiet pair's list waits for a later
//! list of the pair that traded last, which is called the witness.

use super::{Actions, Intake, LIST_LAG_MAX_US, Now};
use crate::model::Symbol;
use crate::rest::Priority;
use crate::stream::Stream;
use cryptorun_core::types::market_time::Micros;
use cryptorun_platform::clock::BootTime;
use std::time::Duration;

/// One witness serves all the lists that have arrived since the last one.
const WITNESS_EVERY: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Witness {
    /// The pair whose list is awaited, and when it was requested.
    requested: Option<(Symbol, BootTime)>,
    not_before: BootTime,
}

impl Intake {
    /// Requests a witness for the lists that await one. Accepts those that no pair could contradict.
    pub(super) fn find_witness(&mut self, now: Now, out: &mut Actions) {
        if !self.streams.values().any(Stream::awaits_witness) {
            return;
        }
        let best = self.best_witness();
        let (best_us, lag_us) = (best.as_ref().map(|it| it.0), self.list_lag.micros(now.boot));
        for stream in self.streams.values_mut().filter(|it| it.last_trade_time() >= best_us) {
            stream.accept_list(now.boot, lag_us, out);
        }
        let is_awaited =
            |(symbol, _): &(Symbol, _)| self.streams.get(symbol).is_some_and(Stream::is_confirming);
        if now.boot < self.witness.not_before
            || self.witness.requested.as_ref().is_some_and(is_awaited)
            || !self.streams.values().any(Stream::awaits_witness)
        {
            return;
        }
        if let Some((_, symbol)) = best
            && let Some(stream) = self.streams.get_mut(&symbol).filter(|it| !it.is_confirming())
        {
            stream.request_latest_trades(Priority::Candle, self.venue.as_ref(), out);
            self.witness = Witness {
                requested: Some((symbol, now.boot)),
                not_before: now.boot + WITNESS_EVERY,
            };
        }
    }

    /// Returns the pair that traded last, after the time of that trade.
    pub(super) fn best_witness(&self) -> Option<(Micros, Symbol)> {
        let since_us = self.latest_venue_time_us.saturating_sub(LIST_LAG_MAX_US);
        let candidates =
            self.streams.iter().filter_map(|(symbol, it)| Some((it.witness_time()?, symbol)));
        let best = candidates.filter(|(at_us, _)| *at_us >= since_us).max();
        best.map(|(at_us, symbol)| (at_us, symbol.clone()))
    }

    /// Accepts the lists that waited for the list of `symbol`, whose lag has just been measured.
    pub(super) fn on_possible_witness(&mut self, now: Now, symbol: &Symbol, out: &mut Actions) {
        let Some((_, requested_at)) = self.witness.requested.take_if(|it| it.0 == *symbol) else {
            return;
        };
        let lag_us = self.list_lag.micros(now.boot);
        for (own, stream) in &mut self.streams {
            stream.accept_list(if own == symbol { now.boot } else { requested_at }, lag_us, out);
        }
    }
}
