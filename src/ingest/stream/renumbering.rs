//! Begins a new id series when a venue restarts a pair's trade ids.
//!
//! A later trade with a lower id suggests a restart. The venue's REST list must confirm it, because one wrongly dated
//! frame must not make old trades count again. The list also shows the series' first trade. Trades that arrive in the
//! meantime are dropped, and become an ordinary gap of the new series.

use super::Stream;
use super::gap_repair::{REPAIR_WAIT, REPAIR_WAIT_MAX};
use crate::feed::{Fact, FeedEvent, Via};
use crate::intake::{Actions, FetchKind, IntakeAction};
use crate::model::{IdRange, Trade};
use crate::rest::Priority;
use crate::sequence::{SeriesAssignment, TradeMark};
use crate::series::{self, SERIES_SPAN};
use crate::venue::{TradePage, VenueAdapter};
use cryptorun_platform::backoff::exponential_delay;
use cryptorun_platform::clock::BootTime;

/// A suspected restart is dismissed after this many REST responses that do not confirm it.
const ATTEMPTS_MAX: u32 = 5;

#[derive(Debug)]
pub(super) struct Renumbering {
    pub(super) since: BootTime,
    /// The earliest known trade of the suspected series, with the venue's id.
    earliest: TradeMark,
    /// Whether the stream delivered `earliest` directly after the last trade of the old series.
    is_adjacent: bool,
    pub(super) is_requested: bool,
    retry_at: BootTime,
    failures: u32,
    absences: u32,
}

impl Stream {
    /// Gives a trade from the venue its stored id. Returns `None` if its series is not known yet.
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
                let is_adjacent =
                    is_streamed && self.last_streamed == self.sequence.last().map(|last| last.id);
                self.renumbering.get_or_insert(Renumbering {
                    since: now,
                    earliest: trade.mark(),
                    is_adjacent,
                    is_requested: false,
                    retry_at: now,
                    failures: 0,
                    absences: 0,
                });
                None
            }
        }
    }

    /// Requests the trades up to the earliest known trade of a suspected new series.
    pub(super) fn seek_series_start(
        &mut self,
        now: BootTime,
        venue: &dyn VenueAdapter,
        out: &mut Actions,
    ) {
        let due = self.renumbering.as_mut().filter(|it| !it.is_requested && now >= it.retry_at);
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
        let Some((mut suspicion, last)) = self.renumbering.take().zip(self.sequence.last()) else {
            return;
        };
        suspicion.is_requested = false;
        let Some(TradePage { trades, unreadable, .. }) = page else {
            suspicion.retry_at =
                now + exponential_delay(REPAIR_WAIT, suspicion.failures, REPAIR_WAIT_MAX);
            suspicion.failures = suspicion.failures.saturating_add(1);
            self.renumbering = Some(suspicion);
            return;
        };
        let (last_id, earliest) = (series::venue_id(last.id), suspicion.earliest);
        let is_old_listed =
            trades.iter().any(|it| it.id == last_id && !series::is_out_of_order(it.mark(), last));
        // A venue that pages by time lists the rest of the old series first.
        let is_old = |it: &&Trade| is_old_listed && it.id > last_id && it.at_us <= earliest.at_us;
        for trade in trades.iter().filter(is_old) {
            self.backfill(now, series::in_series_of(last.id, trade.clone()), Via::History, out);
        }
        let old_end = self.sequence.last().unwrap_or(last);
        let is_new = |it: &&Trade| it.id <= earliest.id && it.at_us > old_end.at_us;
        match trades.iter().find(is_new) {
            // The new series may begin before this page, unless the page also shows the old series.
            Some(first) if first.id < earliest.id && !is_old_listed => {
                (suspicion.earliest, suspicion.is_adjacent) = (first.mark(), false);
                self.renumbering = Some(suspicion);
            }
            Some(first) => {
                let is_proven = unreadable == 0
                    && (is_old_listed
                        || suspicion.is_adjacent
                        || self.halted_after == Some(old_end.id));
                self.begin_series(old_end, first.clone(), is_proven, out);
            }
            None if old_end != last => self.renumbering = Some(suspicion),
            // The list may lag behind the stream, so retry. After the last attempt, a real restart is suspected again
            // with the next trade.
            None if suspicion.absences + 1 < ATTEMPTS_MAX => {
                suspicion.retry_at =
                    now + exponential_delay(REPAIR_WAIT, suspicion.absences, REPAIR_WAIT_MAX);
                suspicion.absences += 1;
                self.renumbering = Some(suspicion);
            }
            None => {}
        }
    }

    /// Starts a new series with `first`. Unless the old series is proven to end at `old_end`, the id after that is
    /// reported as lost.
    fn begin_series(
        &mut self,
        old_end: TradeMark,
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
            out.push(IntakeAction::Emit(FeedEvent::GapLost { source, ids }));
        }
        let not_issued = (unused.first <= unused.last).then_some(Fact::NotIssued(unused));
        for fact in not_issued.into_iter().chain([Fact::SeriesBegan(first.mark())]) {
            self.emit_evidence(fact, out);
        }
        self.enter_series(first.mark(), out);
        self.emit_trade(first, Via::History, out);
    }

    /// Continues after the first trade of a later series. The coverage repair takes over the old series' gaps.
    pub(super) fn enter_series(&mut self, first: TradeMark, out: &mut Actions) {
        self.sequence.dismiss(IdRange { first: 0, last: first.id });
        self.close_filled_gaps(out);
        self.sequence.begin_series(first);
        (self.renumbering, self.page_request) = (None, None);
    }
}
