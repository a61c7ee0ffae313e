//! Requests missing trades from the venue until they arrive, turn out not to exist, or are no longer listed.

use super::Stream;
use crate::feed::{Fact, FeedEvent, FeedGap, Via};
use crate::ids::IdSet;
use crate::intake::{Actions, FetchKind, IntakeAction};
use crate::model::IdRange;
use crate::rest::Priority;
use crate::sequence::{ABSENT_TRADES_REPAIRED_MAX, SHORT_GAP_MAX_US, SeriesAssignment};
use crate::venue::{TradeCursor, TradePage, VenueAdapter};
use cryptorun_platform::backoff::exponential_delay;
use cryptorun_platform::clock::BootTime;
use std::ops::Range;
use std::time::Duration;

/// How long a short trade gap holds back the watermark. After that it is still reported and repaired, but no longer
/// keeps candles from closing.
const GAP_BLOCKS_WATERMARK_FOR: Duration = Duration::from_secs(60);

/// Missing ids are considered unused by the venue once this many REST responses list the trades before and after them
/// with nothing in between. One response is not enough, because the venue may fill in its list out of order.
const RESPONSES_UNTIL_NOT_ISSUED: u32 = 3;
/// Missing trades are given up as lost once this many REST responses list later trades, but not the trades on both
/// sides of the gap.
const RESPONSES_UNTIL_LOST: u32 = 5;

/// The trades that a pair had while it was not followed are fetched only if they begin at most this long before its
/// return, and number at most [`ABSENT_TRADES_REPAIRED_MAX`]. Otherwise they count as not recorded.
const ABSENCE_REPAIRED_US: u64 = 7 * 24 * 3_600_000_000;

/// The wait between repair attempts; doubled each time, up to the maximum.
pub(super) const REPAIR_WAIT: Duration = Duration::from_secs(1);
pub(super) const REPAIR_WAIT_MAX: Duration = Duration::from_secs(30);

/// A range of missing trades. Gaps are never merged, so each is opened and closed exactly once.
///
/// Each gap has its own backoff, so an unrepairable gap does not block the others.
#[derive(Debug)]
pub(super) struct OpenGap {
    ids: IdRange,
    /// The time of the trade before the gap, from which a REST listing must start.
    since_us: u64,
    /// When the gap was opened. `None` for a gap from before a restart, until the first connection.
    pub(super) opened: Option<BootTime>,
    /// Whether the gap spans more than one page and [`SHORT_GAP_MAX_US`]. It is decided before the first request.
    is_long: Option<bool>,
    retry_at: BootTime,
    responses_without_ids: u32,
    first_empty_page_at: Option<BootTime>,
    failures: u32,
}

impl OpenGap {
    pub(super) fn new(ids: IdRange, since_us: u64, opened: Option<BootTime>) -> Self {
        Self {
            ids,
            since_us,
            opened,
            is_long: None,
            retry_at: BootTime::default(),
            responses_without_ids: 0,
            first_empty_page_at: None,
            failures: 0,
        }
    }

    fn schedule_retry(&mut self, now: BootTime) {
        self.retry_at = now + exponential_delay(REPAIR_WAIT, self.failures, REPAIR_WAIT_MAX);
        self.failures = self.failures.saturating_add(1);
    }
}

/// The REST request that is under way for a gap.
#[derive(Debug, Clone, Copy)]
pub(super) struct PageRequest {
    gap: IdRange,
    /// The missing ids of the gap that the requested page should contain.
    ids: IdRange,
    from: TradeCursor,
    priority: Priority,
}

impl Stream {
    /// Sets the time at which the pair was last added to the followed pairs.
    pub fn set_followed_since(&mut self, at_us: u64) {
        self.sequence.followed_since_us = at_us;
    }

    pub(super) fn open_gap(
        &mut self,
        now: BootTime,
        ids: IdRange,
        Range { start: since_us, end: until_us }: Range<u64>,
        out: &mut Actions,
    ) {
        let absence_us = self.sequence.followed_since_us.saturating_sub(since_us);
        // An outage may follow before the pair's next trade, so only the absence's share of the gap counts.
        let gap_us = until_us.saturating_sub(since_us).max(absence_us).max(1);
        let absent_trades = u128::from(ids.count()) * u128::from(absence_us) / u128::from(gap_us);
        if absence_us > ABSENCE_REPAIRED_US || absent_trades > ABSENT_TRADES_REPAIRED_MAX.into() {
            self.sequence.remove_from_missing(ids);
            self.emit_evidence(Fact::NotRecorded(ids), out);
            // Evidence is not stored in the event log, and a restart must not begin to fetch these trades.
            let source = self.source.clone();
            return out.push(IntakeAction::Emit(FeedEvent::GapLost { source, ids }));
        }
        self.gaps.push(OpenGap::new(ids, since_us, Some(now)));
        self.report.gaps += 1;
        let (source, gap) = (self.source.clone(), FeedGap::Trades(ids));
        out.push(IntakeAction::Emit(FeedEvent::GapOpened { source, gap }));
    }

    /// Requests the missing trades of the gap whose retry has been due for longest, short gaps first. Only one request
    /// is in flight at a time.
    pub fn request_missing_trades(
        &mut self,
        now: BootTime,
        venue: &dyn VenueAdapter,
        out: &mut Actions,
    ) {
        if self.page_request.is_some() || self.instrument.is_none() {
            return;
        }
        self.seek_series_start(now, venue, out);
        let (paging, last_us) =
            (venue.capabilities().paging, self.sequence.last().map_or(0, |it| it.at_us));
        for gap in &mut self.gaps {
            let is_old = last_us.saturating_sub(gap.since_us) > SHORT_GAP_MAX_US;
            gap.is_long.get_or_insert(is_old && gap.ids.count() > paging.page_size());
        }
        let due = self.gaps.iter().filter(|gap| now >= gap.retry_at);
        let Some(gap) = due.min_by_key(|gap| (gap.is_long, gap.retry_at)) else { return };
        let priority =
            if gap.is_long == Some(true) { Priority::LongGap } else { Priority::GapRepair };
        if let Some(ids) = paging.next_range(&self.missing_ids_in(gap.ids)) {
            let from = paging.cursor(ids, gap.since_us);
            self.request_page(now, PageRequest { gap: gap.ids, ids, from, priority }, venue, out);
        }
    }

    fn missing_ids_in(&self, gap: IdRange) -> IdSet {
        IdSet::span(gap.first, gap.last).within(self.sequence.missing())
    }

    fn request_page(
        &mut self,
        now: BootTime,
        request: PageRequest,
        venue: &dyn VenueAdapter,
        out: &mut Actions,
    ) {
        self.page_request = Some(request);
        let symbol = &self.source.symbol;
        let Some(path) = venue.trades_path(symbol, request.from) else {
            return self.on_gap_page_failed(now);
        };
        out.push(IntakeAction::fetch(symbol, FetchKind::Trades, path, request.priority));
    }

    /// Emits the missing trades that a page of the venue's history contains. The history may lag behind the stream, so
    /// an id counts as absent from the history only if the page has a later trade.
    pub fn on_gap_page(
        &mut self,
        now: BootTime,
        mut page: TradePage,
        venue: &dyn VenueAdapter,
        out: &mut Actions,
    ) {
        let Some(request) = self.page_request.take() else { return };
        let known = |trade| match self.sequence.assign_series(trade) {
            SeriesAssignment::Known(trade) => Some(trade),
            SeriesAssignment::Renumbered(_) => None,
        };
        page.trades = page.trades.into_iter().filter_map(known).collect();
        page.trades.sort_by_key(|trade| trade.id);
        for trade in &page.trades {
            if self.sequence.missing().contains(trade.id) {
                self.sequence.observe(trade);
                self.report.backfilled += 1;
                self.emit_trade(trade.clone(), Via::History, out);
            }
        }
        self.close_filled_gaps(out);
        let (missing, listed_at) = (self.missing_ids_in(request.gap), self.listed_at());
        let is_unexplained = page.trades.is_empty() && self.is_traded();
        let Some(gap) = self.gaps.iter_mut().find(|gap| gap.ids == request.gap) else { return };
        let before = page.trades.iter().rfind(|trade| Some(trade.id) < missing.first());
        gap.since_us = before.map_or(gap.since_us, |trade| trade.at_us.max(gap.since_us));
        if !missing.contains_all(request.ids) {
            return self.request_missing_trades(now, venue, out);
        }
        if !page.extends_beyond(request.ids, venue.capabilities().paging) {
            // The page ends before the gap. Continue from the page's own cursor, because the gap's start time does not
            // advance if all trades of a full page have the same time.
            match page.next.filter(|next| next.id.is_none() && *next > request.from) {
                Some(from) => self.request_page(now, PageRequest { from, ..request }, venue, out),
                None => gap.schedule_retry(now),
            }
            return;
        }
        // An empty page counts only while the venue lists the pair's other trades. Otherwise its lists may be failing.
        if is_unexplained && listed_at <= *gap.first_empty_page_at.get_or_insert(now) {
            gap.schedule_retry(now);
            return self.want_list();
        }
        let skipped = missing.within(&page.skipped_ids());
        let is_skipped = skipped.contains_all(request.ids);
        if gap.responses_without_ids + 1
            < if is_skipped { RESPONSES_UNTIL_NOT_ISSUED } else { RESPONSES_UNTIL_LOST }
        {
            gap.retry_at =
                now + exponential_delay(REPAIR_WAIT, gap.responses_without_ids, REPAIR_WAIT_MAX);
            (gap.responses_without_ids, gap.failures) = (gap.responses_without_ids + 1, 0);
            return;
        }
        let source = self.source.clone();
        for ids in skipped.ranges() {
            self.sequence.remove_from_missing(ids);
            self.emit_evidence(Fact::NotIssued(ids), out);
        }
        for ids in self.sequence.mark_lost(request.ids) {
            tracing::error!(%source, %ids, "the venue no longer lists these trades");
            out.push(IntakeAction::Emit(FeedEvent::GapLost { source: source.clone(), ids }));
        }
        self.close_filled_gaps(out);
    }

    /// Handles a failed page request. The gap is retried indefinitely, with backoff.
    pub fn on_gap_page_failed(&mut self, now: BootTime) {
        let requested = self.page_request.take().map(|request| request.gap);
        if let Some(gap) = self.gaps.iter_mut().find(|gap| Some(gap.ids) == requested) {
            gap.schedule_retry(now);
        }
    }

    pub(super) fn close_filled_gaps(&mut self, out: &mut Actions) {
        let (missing, source) = (self.sequence.missing(), &self.source);
        self.gaps.retain(|gap| {
            let open = missing.missing_in(gap.ids) != [gap.ids];
            if !open {
                let gap = FeedGap::Trades(gap.ids);
                out.push(IntakeAction::Emit(FeedEvent::GapClosed { source: source.clone(), gap }));
            }
            open
        });
    }

    pub(super) fn is_watermark_blocked(&self, now: BootTime) -> bool {
        let gaps =
            self.gaps.iter().filter(|gap| gap.is_long != Some(true)).filter_map(|gap| gap.opened);
        gaps.chain(self.suspected_renumbering.as_ref().map(|it| it.suspected_since))
            .any(|at| now - at < GAP_BLOCKS_WATERMARK_FOR)
    }
}
