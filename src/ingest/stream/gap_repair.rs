//! Missing trades: asked for at the venue until they are here, or until it is plain that the venue has none.

use super::Stream;
use crate::feed::{FeedEvent, Gap, Via};
use crate::intake::{Action, Fetch, FetchKind};
use crate::model::IdRange;
use crate::venue::{Cursor, TradePage, Venue};
use cryptorun_platform::clock::BootTime;
use std::time::Duration;

/// An open trade gap holds the watermark for this long; then it stays on the list of gaps, is
/// still repaired, and no longer keeps candles from closing.
const GAP_HOLDS_WATERMARK: Duration = Duration::from_secs(60);

/// The venue answered this often, past the gap, without its ids: they do not exist there.
const ABSENT_ANSWERS: u32 = 5;

/// Between two attempts at a repair: doubled each time, up to the cap.
const REPAIR_WAIT: Duration = Duration::from_secs(1);
const REPAIR_WAIT_MAX: Duration = Duration::from_secs(30);

/// Trades known to be missing. Never merged with another, so that each is opened and closed once.
#[derive(Debug)]
pub(super) struct OpenGap {
    pub(super) ids: IdRange,
    /// Time of the trade before it: where a REST listing has to start.
    pub(super) since_us: u64,
    /// None for one that an earlier run left, until this one is connected.
    pub(super) opened: Option<BootTime>,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Repair {
    Idle,
    Asked { from: Cursor, absences: u32, failures: u32 },
    Waiting { until: BootTime, absences: u32, failures: u32 },
}

impl Stream {
    pub(super) fn open_gap(
        &mut self,
        now: BootTime,
        ids: IdRange,
        since_us: u64,
        out: &mut Vec<Action>,
    ) {
        self.gaps.push(OpenGap { ids, since_us, opened: Some(now) });
        self.report.gaps += 1;
        let (source, gap) = (self.source.clone(), Gap::Trades(ids));
        out.push(Action::Emit(FeedEvent::GapOpened { source, gap }));
    }

    /// Asks REST for the oldest missing trades, one question at a time.
    pub fn repair(&mut self, now: BootTime, venue: &dyn Venue, out: &mut Vec<Action>) {
        let Some(gap) = self.gaps.first() else { return };
        let (absences, failures) = match self.repair {
            Repair::Idle => (0, 0),
            Repair::Waiting { until, absences, failures } if now >= until => (absences, failures),
            Repair::Asked { .. } | Repair::Waiting { .. } => return,
        };
        let from = Cursor { at_us: gap.since_us, id: Some(gap.ids.first) };
        self.ask(now, from, absences, failures, venue, out);
    }

    fn ask(
        &mut self,
        now: BootTime,
        from: Cursor,
        absences: u32,
        failures: u32,
        venue: &dyn Venue,
        out: &mut Vec<Action>,
    ) {
        self.repair = Repair::Asked { from, absences, failures };
        let symbol = self.source.symbol.clone();
        match venue.trades_path(&symbol, from) {
            Some(path) => out.push(Action::Fetch(Fetch { symbol, kind: FetchKind::Trades, path })),
            None => self.ask_later(now, absences, failures),
        }
    }

    /// A page of the venue's own listing. Only what is missing is taken from it: a trade ahead of
    /// the stream is not ours to announce. The listing may trail the stream, so that missing ids are
    /// absent from it only once it tells a trade beyond them.
    pub fn take_page(
        &mut self,
        now: BootTime,
        page: TradePage,
        venue: &dyn Venue,
        out: &mut Vec<Action>,
    ) {
        let Repair::Asked { from, mut absences, failures } = self.repair else { return };
        let asked_about = self.gaps.first().map(|gap| gap.ids);
        let reached = page.trades.last().map(|trade| trade.id);
        for trade in page.trades {
            if self.sequence.missing().contains(trade.id) {
                self.sequence.observe(&trade);
                self.report.backfilled += 1;
                self.send(trade, Via::History, out);
            }
        }
        self.close_filled(out);
        let Some(gap) = self.gaps.first() else {
            self.repair = Repair::Idle;
            return;
        };
        if asked_about != Some(gap.ids) {
            absences = 0; // Those were about another gap.
        }
        if reached.is_none_or(|id| id <= gap.ids.last) {
            match page.next.filter(|next| *next > from) {
                Some(next) => self.ask(now, next, absences, 0, venue, out),
                None => self.ask_later(now, absences, failures),
            }
        } else if absences + 1 < ABSENT_ANSWERS {
            let until = now + wait_after(absences);
            self.repair = Repair::Waiting { until, absences: absences + 1, failures: 0 };
        } else {
            self.give_up(out);
            self.repair = Repair::Idle;
        }
    }

    /// No usable answer: asked again for as long as it takes, ever more slowly.
    pub fn page_failed(&mut self, now: BootTime) {
        if let Repair::Asked { absences, failures, .. } = self.repair {
            self.ask_later(now, absences, failures);
        }
    }

    fn ask_later(&mut self, now: BootTime, absences: u32, failures: u32) {
        let until = now + wait_after(failures);
        self.repair = Repair::Waiting { until, absences, failures: failures.saturating_add(1) };
    }

    fn give_up(&mut self, out: &mut Vec<Action>) {
        let gap = self.gaps.remove(0);
        for ids in self.sequence.give_up(gap.ids) {
            out.push(Action::Emit(FeedEvent::GapLost { source: self.source.clone(), ids }));
        }
        let (source, gap) = (self.source.clone(), Gap::Trades(gap.ids));
        out.push(Action::Emit(FeedEvent::GapClosed { source, gap }));
    }

    pub(super) fn close_filled(&mut self, out: &mut Vec<Action>) {
        let missing = self.sequence.missing();
        let (source, before) = (&self.source, self.gaps.len());
        self.gaps.retain(|gap| {
            let open = missing.missing_in(gap.ids) != [gap.ids];
            if !open {
                let gap = Gap::Trades(gap.ids);
                out.push(Action::Emit(FeedEvent::GapClosed { source: source.clone(), gap }));
            }
            open
        });
        if self.gaps.len() < before && self.gaps.is_empty() {
            self.repair = Repair::Idle;
        }
    }

    pub(super) fn holds_watermark(&self, now: BootTime) -> bool {
        self.gaps.iter().filter_map(|gap| gap.opened).any(|at| now - at < GAP_HOLDS_WATERMARK)
    }
}

fn wait_after(times: u32) -> Duration {
    REPAIR_WAIT.saturating_mul(2u32.saturating_pow(times)).min(REPAIR_WAIT_MAX)
}
