//! Reports the gaps in a pair's trade ids, and holds back the watermark while the worker fills them.

use super::Stream;
use crate::feed::{Fact, FeedEvent, FeedGap};
use crate::ids::IdSet;
use crate::intake::{Actions, IntakeAction};
use crate::model::IdRange;
use crate::sequence::{ABSENT_TRADES_REPAIRED_MAX, SHORT_GAP_MAX_US};
use crate::venue::VenueAdapter;
use cryptorun_core::types::market_time::Micros;
use cryptorun_platform::clock::BootTime;
use std::ops::Range;
use std::time::Duration;

/// How long a short trade gap holds back the watermark. After that it is still reported and repaired, but no longer
/// keeps candles from closing.
const GAP_BLOCKS_WATERMARK_FOR: Duration = Duration::from_secs(60);

/// The trades that a pair had while it was not followed are fetched only if they begin at most this long before its
/// return, and number at most [`ABSENT_TRADES_REPAIRED_MAX`]. Otherwise they count as not recorded.
const ABSENCE_REPAIRED_US: Micros = Micros::days(7);

/// A range of missing trades. Gaps are never merged, so each is opened and closed exactly once.
#[derive(Debug)]
pub(super) struct OpenGap {
    ids: IdRange,
    /// The time of the trade before the gap.
    since_us: Micros,
    /// When the gap was opened. `None` for a gap from before a restart, until the first connection.
    pub(super) opened: Option<BootTime>,
    /// Whether the gap spans more than one page and [`SHORT_GAP_MAX_US`]. It is decided once.
    is_long: Option<bool>,
}

impl OpenGap {
    pub(super) fn new(ids: IdRange, since_us: Micros, opened: Option<BootTime>) -> Self {
        Self { ids, since_us, opened, is_long: None }
    }
}

impl Stream {
    /// Sets the time at which the pair was last added to the followed pairs.
    pub fn set_followed_since(&mut self, at_us: Micros) {
        self.sequence.followed_since_us = at_us;
    }

    pub(super) fn open_gap(
        &mut self,
        now: BootTime,
        ids: IdRange,
        Range { start: since_us, end: until_us }: Range<Micros>,
        out: &mut Actions,
    ) {
        let absence_us = self.sequence.followed_since_us.saturating_sub(since_us);
        // An outage may follow before the pair's next trade, so only the absence's share of the gap counts.
        let gap_us = until_us.saturating_sub(since_us).max(absence_us).max(Micros(1));
        let absent_trades =
            u128::from(ids.count()) * u128::from(absence_us.0) / u128::from(gap_us.0);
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

    /// Finds out which gaps are long, and whether the venue has restarted its numbering.
    pub fn review_gaps(&mut self, now: BootTime, venue: &dyn VenueAdapter, out: &mut Actions) {
        if self.instrument.is_none() {
            return;
        }
        self.seek_series_start(now, venue, out);
        let last_us = self.sequence.last().map_or(Micros::ZERO, |it| it.at_us);
        for gap in self.gaps.iter_mut().filter(|gap| gap.is_long.is_none()) {
            let is_old = last_us.saturating_sub(gap.since_us) > SHORT_GAP_MAX_US;
            gap.is_long = Some(is_old && gap.ids.count() > venue.capabilities().paging.page_size());
        }
    }

    /// Stops waiting for these ids, because they are stored already or the venue does not list them.
    pub fn on_settled(&mut self, ids: &IdSet, out: &mut Actions) {
        ids.ranges().for_each(|ids| self.sequence.remove_from_missing(ids));
        self.close_filled_gaps(out);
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
