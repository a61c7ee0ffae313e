//! Begins a new id series when a venue restarts a pair's trade ids.
//!
//! A later trade with a lower id suggests a restart. The venue's REST list must confirm it, because one wrongly dated
//! frame must not make old trades count again. The list also shows the series' first trade. Trades that arrive in the
//! meantime are dropped, and become an ordinary gap of the new series.

use super::{Stream, Tally};
use crate::feed::{Fact, FeedEvent, Via};
use crate::intake::{Actions, FetchKind, IntakeAction};
use crate::model::{IdRange, Trade};
use crate::repairer::{RETRY_WAIT, RETRY_WAIT_MAX};
use crate::rest::Priority;
use crate::sequence::{SeriesAssignment, TradeIdAndTime};
use crate::series::{self, SERIES_SPAN};
use crate::venue::{TradePage, VenueAdapter};
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_platform::backoff::exponential_delay;
use cryptorun_platform::clock::BootTime;

/// A suspected restart of the venue's trade numbering is dismissed after this many REST responses that do not confirm
/// it.
const ATTEMPTS_MAX: u32 = 5;

#[derive(Debug)]
pub(super) struct Renumbering {
    pub(super) suspected_since: BootTime,
    /// The earliest known trade after the suspected restart of the numbering. Its id is the venue's id, without an
    /// offset.
    earliest: TradeIdAndTime,
    /// Whether the stream delivered `earliest` directly after the last trade with the old numbering.
    directly_follows_old_series: bool,
    pub(super) is_requested: bool,
    retry_at: BootTime,
    failures: u32,
    unconfirming_responses: u32,
}

impl Stream {
    /// Converts a trade's id from the venue's id to the id under which it is stored. Returns `None` if the venue seems
    /// to have restarted its numbering and the restart is not confirmed yet.
    pub(super) fn assign_series(
        &mut self,
        now: BootTime,
        trade: Trade,
        is_streamed: bool,
    ) -> Option<Trade> {
        match self.sequence.assign_series(trade) {
            SeriesAssignment::Known(trade) => {
                (!self.sequence.is_in_later_series(trade.id)).then_some(trade)
            }
            SeriesAssignment::Renumbered(trade) => {
                let directly_follows_old_series = is_streamed
                    && self.last_streamed_id == self.sequence.last().map(|last| last.id);
                self.suspected_renumbering.get_or_insert(Renumbering {
                    suspected_since: now,
                    earliest: trade.id_and_time(),
                    directly_follows_old_series,
                    is_requested: false,
                    retry_at: now,
                    failures: 0,
                    unconfirming_responses: 0,
                });
                None
            }
        }
    }

    /// If the venue seems to have restarted its trade numbering, requests the page of trades that should contain the
    /// first trade after the restart.
    pub(super) fn seek_series_start(
        &mut self,
        now: BootTime,
        venue: &dyn VenueAdapter,
        out: &mut Actions,
    ) {
        let due =
            self.suspected_renumbering.as_mut().filter(|it| !it.is_requested && now >= it.retry_at);
        let Some((suspicion, last)) = due.zip(self.sequence.last()) else { return };
        let from = venue.capabilities().paging.cursor_up_to(suspicion.earliest.id, last.at_us);
        if let Some(path) = venue.trades_path(&self.source.symbol, from) {
            suspicion.is_requested = true;
            let kind = FetchKind::SeriesStart;
            out.push(IntakeAction::fetch(&self.source.symbol, kind, path, Priority::GapRepair));
        }
    }

    /// Handles the response to [`Stream::seek_series_start`]; `page` is `None` if the request failed.
    pub fn on_series_start_page(
        &mut self,
        now: BootTime,
        page: Option<TradePage>,
        out: &mut Actions,
    ) {
        let Some((mut suspicion, last)) =
            self.suspected_renumbering.take().zip(self.sequence.last())
        else {
            return;
        };
        suspicion.is_requested = false;
        let Some(TradePage { trades, unreadable_rows, .. }) = page else {
            suspicion.retry_at =
                now + exponential_delay(RETRY_WAIT, suspicion.failures, RETRY_WAIT_MAX);
            suspicion.failures = suspicion.failures.saturating_add(1);
            self.suspected_renumbering = Some(suspicion);
            return;
        };
        let (last_id, earliest) = (series::venue_id(last.id), suspicion.earliest);
        let is_old_listed = trades
            .iter()
            .any(|it| it.id == last_id && !series::is_out_of_order(it.id_and_time(), last));
        // A venue that pages by time first lists the remaining trades with the old numbering. Emit those that were
        // missed.
        let is_old = |it: &&Trade| is_old_listed && it.id > last_id && it.at_us <= earliest.at_us;
        for trade in trades.iter().filter(is_old) {
            self.backfill(now, series::in_series_of(last.id, trade.clone()), Via::History, out);
        }
        let old_end = self.sequence.last().unwrap_or(last);
        let is_new = |it: &&Trade| it.id <= earliest.id && it.at_us > old_end.at_us;
        match trades.iter().find(is_new) {
            // The page shows no trade with the old numbering, so the restart may be earlier still. Keep searching
            // backwards.
            Some(first) if first.id < earliest.id && !is_old_listed => {
                (suspicion.earliest, suspicion.directly_follows_old_series) =
                    (first.id_and_time(), false);
                self.suspected_renumbering = Some(suspicion);
            }
            Some(first) => {
                let is_proven = unreadable_rows == 0
                    && (is_old_listed
                        || suspicion.directly_follows_old_series
                        || self.last_id_before_halt == Some(old_end.id));
                self.begin_series(old_end, first.clone(), is_proven, out);
            }
            None if old_end != last => self.suspected_renumbering = Some(suspicion),
            // REST shows no restart of the numbering, but it may lag behind the stream, so retry. If the last attempt
            // wrongly dismisses a restart, the next trade starts a new search.
            None if suspicion.unconfirming_responses + 1 < ATTEMPTS_MAX => {
                suspicion.retry_at = now
                    + exponential_delay(
                        RETRY_WAIT,
                        suspicion.unconfirming_responses,
                        RETRY_WAIT_MAX,
                    );
                suspicion.unconfirming_responses += 1;
                self.suspected_renumbering = Some(suspicion);
            }
            None => {}
        }
    }

    /// Records that the venue restarted its numbering at the trade `first`. `is_proven` says that `old_end` was
    /// certainly the last trade before the restart; otherwise the id after `old_end` is reported as lost.
    fn begin_series(
        &mut self,
        old_end: TradeIdAndTime,
        first: Trade,
        is_proven: bool,
        out: &mut Actions,
    ) {
        let first = series::in_series_of(old_end.id.saturating_add(SERIES_SPAN), first);
        let (source, next) = (self.source.clone(), old_end.id.saturating_add(1));
        let unused =
            IdRange { first: next.saturating_add(u64::from(!is_proven)), last: first.id - 1 };
        if !is_proven {
            let ids = IdRange { first: next, last: next };
            tracing::error!(%source, %ids, "the venue no longer lists these trades");
            out.push(IntakeAction::Emit(FeedEvent::GapLost { source, ids }));
        }
        let not_issued = (unused.first <= unused.last).then_some(Fact::NotIssued(unused));
        for fact in not_issued.into_iter().chain([Fact::SeriesBegan(first.id_and_time())]) {
            self.emit_evidence(fact, out);
        }
        self.enter_series(first.id_and_time(), out);
        self.emit_trade(first, Via::History, out);
    }

    /// Continues after `first`, the first trade since the venue restarted its numbering. Earlier gaps are closed here,
    /// and left to the worker's background repair of stored data.
    pub(super) fn enter_series(&mut self, first: TradeIdAndTime, out: &mut Actions) {
        self.sequence.remove_from_missing(IdRange { first: TradeId::ZERO, last: first.id });
        self.close_filled_gaps(out);
        self.sequence.begin_series(first);
        self.tally = Tally::default();
        self.suspected_renumbering = None;
    }
}
