//! Confirms by REST that a pair has had no trade beyond the last one seen.
//!
//! A stream proves nothing about a pair until its first trade, and a silent connection proves nothing
//! at all. Without this, a quiet pair's last candle would stay open until its next trade.

use super::Stream;
use crate::feed::Via;
use crate::intake::{Action, Fetch, FetchKind};
use crate::pace::doubled;
use crate::venue::{Channel, TradePage, Venue};
use cryptorun_platform::clock::BootTime;
use std::cmp::Reverse;
use std::time::Duration;

/// A pair is confirmed when its watermark has not moved for this long.
const CONFIRM_AFTER: Duration = Duration::from_secs(4);
/// REST may trail the stream by this much.
const LISTING_LAG: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_secs(60);
/// Failed attempts after which a halted pair is taken to have no further trades.
const HALTED_ATTEMPTS: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct Confirmation {
    due: BootTime,
    /// A request is under way; `true` if the subscription was active when it was made.
    requested: Option<bool>,
    failures: u32,
    /// The highest id that this connection has delivered or was not expected to; `None` until known.
    streamed_to: Option<Option<u64>>,
}

/// What a confirmation says about the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Confirmed {
    /// The stream has delivered every trade that the venue lists.
    CaughtUp,
    /// The venue lists a trade that the stream should have delivered.
    Behind,
    Inconclusive,
}

impl Confirmation {
    /// A busy pair joins by its first trade, and REST needs time to list what preceded the subscription.
    pub(super) fn subscribed(&mut self, now: BootTime) {
        self.due = now + LISTING_LAG;
    }

    pub(super) fn postpone(&mut self, now: BootTime) {
        self.due = now + CONFIRM_AFTER;
    }

    pub(super) fn streamed(&mut self, id: u64) {
        self.streamed_to = self.streamed_to.max(Some(Some(id)));
    }
}

impl Stream {
    /// Returns the pair's place in the queue if a confirmation is due: the longest waiting first, then
    /// the most recently traded, which is the most likely to expose a stalled stream.
    pub fn confirmation_due(&self, now: BootTime) -> Option<impl Ord + use<>> {
        let subscription = self.trade_subscription.as_ref()?;
        let is_needed = match self.is_traded() {
            true => subscription.is_active() || subscription.trouble.is_some(),
            false => self.may_lack_last_trades(),
        };
        let Confirmation { due, requested, .. } = self.confirmation;
        let is_held = self.joined && self.holds_watermark(now);
        let last_trade = self.sequence.last().map(|last| last.at_us);
        (is_needed && !is_held && requested.is_none() && now >= due)
            .then_some((due, Reverse(last_trade)))
    }

    /// Returns whether the subscription is waiting for its first confirmation.
    pub fn is_unconfirmed(&self) -> bool {
        let Confirmation { streamed_to, failures, .. } = self.confirmation;
        self.is_subscribed(Channel::Trade) && streamed_to.is_none() && failures == 0
    }

    /// Returns whether a pair that is no longer traded may have traded while it was not followed.
    pub(super) fn may_lack_last_trades(&self) -> bool {
        !self.joined
            && self.instrument.is_some()
            && self.sequence.last().is_some()
            && self.confirmation.failures < HALTED_ATTEMPTS
    }

    pub fn confirm(&mut self, venue: &dyn Venue, out: &mut Vec<Action>) {
        self.confirmation.requested = Some(self.is_subscribed(Channel::Trade));
        let symbol = self.source.symbol.clone();
        let path = venue.latest_trades_path(&symbol);
        out.push(Action::Fetch(Fetch { symbol, kind: FetchKind::LatestTrades, path }));
    }

    /// Takes the venue's latest trades as of `at_us`. The pair then follows the stream's time, provided
    /// that the stream is `trusted`.
    pub fn take_latest(
        &mut self,
        now: BootTime,
        page: TradePage,
        at_us: u64,
        trusted: bool,
        out: &mut Vec<Action>,
    ) -> Confirmed {
        let Some(was_subscribed) = self.confirmation.requested.take() else {
            return Confirmed::Inconclusive;
        };
        let newest = page.trades.last().map(|trade| trade.id);
        for trade in page.trades {
            self.backfill(now, trade, Via::History, out);
        }
        self.complete_to(now, at_us.saturating_sub(LISTING_LAG.as_micros() as u64), out);
        self.confirmation.failures = 0;
        self.confirmation.postpone(now);
        if !self.is_traded() {
            self.joined = true;
            return Confirmed::Inconclusive;
        }
        if !was_subscribed || !self.is_subscribed(Channel::Trade) {
            return Confirmed::Inconclusive;
        }
        self.joined |= trusted;
        let streamed_to = self.confirmation.streamed_to;
        self.confirmation.streamed_to = streamed_to.max(Some(newest));
        match streamed_to {
            None => Confirmed::Inconclusive,
            Some(streamed_to) if newest > streamed_to => Confirmed::Behind,
            Some(_) => Confirmed::CaughtUp,
        }
    }

    pub fn confirmation_failed(&mut self, now: BootTime) {
        let Confirmation { due, requested, failures, .. } = &mut self.confirmation;
        *due = now + doubled(CONFIRM_AFTER, *failures, RETRY_MAX);
        (*requested, *failures) = (None, failures.saturating_add(1));
    }
}
