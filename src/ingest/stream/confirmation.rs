//! Confirmations: REST requests that check that a pair has had no trade after the last trade seen.
//!
//! On the stream, only a pair's next trade id shows whether trades were missed. Heartbeats and frames of other pairs or
//! channels say nothing about this pair's trades, so every quiet pair is confirmed: by its own list of trades, or by its
//! count in the tickers of all pairs (`intake/bulk_proof.rs`).

use super::{Reading, Stream, TickerTimes};
use crate::feed::{Fact, Latest, Via};
use crate::intake::{Actions, FetchKind, IntakeAction};
use crate::model::{PairStatus, Trade};
use crate::rest::Priority;
use crate::series::in_series_of;
use crate::tickers::TradeCount;
use crate::venue::{Channel, TradePage, VenueAdapter};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_platform::backoff::exponential_delay;
use cryptorun_platform::clock::BootTime;
use std::cmp::Reverse;
use std::time::Duration;

/// How often a pair's latest trades are requested by REST while its watermark does not advance, or while its stream is
/// behind REST.
const CONFIRM_AFTER: Duration = Duration::from_secs(4);
/// How often a quiet pair's latest trades are normally requested by REST, as far as the venue's rate limit allows.
pub const REFRESH_AFTER: Duration = Duration::from_secs(10);
/// Pairs are ordered for REST checks by when they were last known to lack no trade, rounded down to this interval. Ties
/// are broken in an order that each region chooses at random.
const URGENCY_BUCKET_NS: u64 = 30_000_000_000;
/// How far the REST trade list is assumed to lag behind the stream, until a response shows more.
const REST_TRADE_LIST_LAG: Duration = Duration::from_secs(2);
pub const LIST_LAG_US: Micros = Micros(REST_TRADE_LIST_LAG.as_micros() as u64);
/// The resolution of a response's `Date` header.
const DATE_HEADER_RESOLUTION_US: Micros = Micros::SECOND;
const RETRY_MAX: Duration = Duration::from_secs(60);
/// The number of failed requests after which a delisted pair is assumed to have no further trades.
const HALTED_PAIR_ATTEMPTS_MAX: u32 = 3;
/// While the venue has halted a pair, the absence of trades is reported in steps of at least this length.
const HALTED_STEP_US: Micros = Micros::secs(5);
/// Venues list a pair's trades for at least this long. An empty list is therefore out of date if a more recent trade is
/// known.
const HISTORY_MIN_US: Micros = Micros::DAY;
/// The wait between resubscriptions of a subscription that stays silent; doubled each time.
const RESUBSCRIBE_DELAY_FIRST: Duration = Duration::from_secs(15);
const RESUBSCRIBE_DELAY_MAX: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(super) struct Confirmation {
    /// When the pair's latest trades should next be requested by REST. This is postponed whenever the watermark
    /// advances.
    due: BootTime,
    /// No request is made before this time.
    not_before: BootTime,
    /// When a streamed trade or a REST check last showed which trade is the pair's latest.
    latest_trade_known_at: BootTime,
    /// `Some` while a request is in flight; the flag tells whether the pair was subscribed when it was made.
    requested: Option<bool>,
    failures: u32,
    /// The highest id that the stream has delivered or that REST has listed. `None` until known; `Some(None)` if the
    /// pair has no trades.
    highest_known_id: Option<Option<TradeId>>,
    /// Whether REST has listed a trade that the stream lacked, and the stream has delivered nothing since.
    is_behind: bool,
    /// The number of resubscriptions since the stream last delivered a trade.
    resubscriptions: u32,
    next_resubscription_at: BootTime,
    /// When the venue last listed some of the pair's latest trades.
    listed_at: BootTime,
    /// Whether the pair's list is wanted even if its trades are known.
    wants_list: bool,
    /// When a ticker last agreed with the stream; `None` if the last one did not.
    ticker_agreed_at: Option<BootTime>,
    /// The last statement that rests on a ticker, and whether a trade has shown it to be wrong.
    proven_by_ticker: Option<Latest>,
    has_disproved_ticker: bool,
    unwitnessed: Option<UnwitnessedList>,
}

/// A list that had no new trade, and counts once the lag of lists has been measured after it (`intake/witness.rs`).
#[derive(Debug, Clone, Copy)]
struct UnwitnessedList {
    received_at: BootTime,
    last_id: Option<TradeId>,
    /// The venue's time of the response, and the time that it proves if lists lag no more than was known then.
    at_us: Micros,
    to_us: Micros,
}

/// The times that decide when a pair is confirmed.
#[derive(Debug, Clone, Copy)]
pub struct ConfirmationTiming {
    pub venue_us: Micros,
    /// How far the venue's lists may lag.
    pub list_lag_us: Micros,
    /// How long a pair whose ticker agrees with the stream waits for the next ticker.
    pub ticker_patience: Duration,
}

impl ConfirmationTiming {
    /// Returns the timing at the venue's time `venue_us`, without tickers and with the built-in lag.
    pub fn at(venue_us: Micros) -> Self {
        Self { venue_us, list_lag_us: LIST_LAG_US, ticker_patience: Duration::ZERO }
    }
}

/// Whether the stream is up to date, judging by the latest trades that REST lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfirmationResult {
    /// The stream has delivered every trade that the venue lists.
    CaughtUp,
    /// The venue lists a trade that the stream should have delivered.
    Behind,
    Inconclusive,
}

impl Confirmation {
    /// Delays the first REST check after subscribing. A busy pair needs no check, because its first trade reveals any
    /// gap, and REST needs time to list the trades from before the subscription.
    pub(super) fn on_subscribed(&mut self, now: BootTime) {
        self.due = now + REST_TRADE_LIST_LAG;
        self.not_before = self.not_before.max(self.due);
    }

    pub(super) fn postpone(&mut self, now: BootTime) {
        self.due = now + CONFIRM_AFTER;
    }

    pub(super) fn on_new_trade(&mut self, trade: &Trade) {
        let is_denied = |it: Latest| Some(trade.id) > it.last_id && trade.at_us < it.to_us;
        self.has_disproved_ticker |= self.proven_by_ticker.is_some_and(is_denied);
    }

    pub(super) fn on_streamed_trade(&mut self, now: BootTime, id: TradeId) {
        self.highest_known_id = self.highest_known_id.max(Some(Some(id)));
        (self.latest_trade_known_at, self.is_behind, self.resubscriptions) = (now, false, 0);
    }
}

impl Stream {
    /// Sets the tie-breaker that orders this pair among pairs whose REST checks for missed trades are equally urgent.
    pub fn set_confirmation_order(&mut self, order: u64) {
        self.confirmation_order = order;
    }

    /// Returns the priority and sort key of the pair's next REST check for missed trades, if a check is due.
    pub fn confirmation_due(
        &self,
        now: BootTime,
        ConfirmationTiming { venue_us, list_lag_us, ticker_patience }: ConfirmationTiming,
    ) -> Option<(Priority, impl Ord + use<>)> {
        let subscription = self.trade_subscription.as_ref()?;
        let is_needed = match self.is_traded() {
            true => subscription.is_active() || subscription.set_aside_reason.is_some(),
            false => {
                self.may_lack_last_trades()
                    || self.is_suspended() && self.are_last_trades_unconfirmed()
            }
        };
        let Confirmation { due, not_before, latest_trade_known_at, requested, is_behind, .. } =
            self.confirmation;
        if !is_needed || requested.is_some() || now < not_before || self.awaits_witness() {
            return None;
        }
        let is_idle = now >= due && !(self.is_latest_trade_known && self.is_watermark_blocked(now));
        let last_us = self.sequence.last().map(|last| last.at_us);
        let awaits_proof = last_us.map(|at_us| at_us.minute().end()).is_some_and(|end_us| {
            self.confirmed_to_us < end_us
                && venue_us.saturating_sub(list_lag_us + DATE_HEADER_RESOLUTION_US) >= end_us
        });
        let waits_for_ticker = self.is_proven_in_bulk(now, ticker_patience);
        let refresh_after = match () {
            () if is_behind => CONFIRM_AFTER,
            () if waits_for_ticker => ticker_patience,
            () => REFRESH_AFTER,
        };
        let priority = match () {
            () if is_idle && self.is_unconfirmed() => Priority::Subscription,
            () if awaits_proof && !waits_for_ticker || self.confirmation.wants_list => {
                Priority::Candle
            }
            () if is_idle || now - latest_trade_known_at >= refresh_after => Priority::Refresh,
            () => return None,
        };
        // On an idle connection, check the most recently traded pair first, because it is the most likely to reveal
        // that the stream has stalled.
        let idle = (is_idle && priority != Priority::Candle).then_some((due, Reverse(last_us)));
        let bucket = latest_trade_known_at.0 / URGENCY_BUCKET_NS;
        Some((priority, (idle.is_none(), idle, bucket, self.confirmation_order)))
    }

    /// Returns whether the pair is subscribed, but has had neither a streamed trade nor a REST check of its latest
    /// trades yet.
    pub fn is_unconfirmed(&self) -> bool {
        let Confirmation { highest_known_id, failures, .. } = self.confirmation;
        self.is_subscribed(Channel::Trade) && highest_known_id.is_none() && failures == 0
    }

    /// Returns whether a REST request for the pair's latest trades is in flight.
    pub fn is_confirming(&self) -> bool {
        self.confirmation.requested.is_some()
    }

    /// Returns whether a pair that is no longer traded should keep its candles open for trades that were missed.
    pub(super) fn may_lack_last_trades(&self) -> bool {
        self.are_last_trades_unconfirmed() && self.confirmation.failures < HALTED_PAIR_ATTEMPTS_MAX
    }

    fn are_last_trades_unconfirmed(&self) -> bool {
        !self.is_latest_trade_known && self.instrument.is_some() && self.sequence.last().is_some()
    }

    fn is_suspended(&self) -> bool {
        !self.is_unlisted
            && self.instrument.as_ref().is_some_and(|it| it.status == PairStatus::Suspended)
    }

    pub fn request_latest_trades(
        &mut self,
        priority: Priority,
        venue: &dyn VenueAdapter,
        out: &mut Actions,
    ) {
        self.confirmation.requested = Some(self.is_subscribed(Channel::Trade));
        let path = venue.latest_trades_path(&self.source.symbol);
        out.push(IntakeAction::fetch(&self.source.symbol, FetchKind::LatestTrades, path, priority));
    }

    /// Handles a REST response that lists the pair's latest trades and that is complete up to `to_us`, and emits
    /// those that were missed. If the stream has had no recent stall (`trusted`), the pair's watermark follows the
    /// stream's time from then on. With `unwitnessed_at_us`, the response's own time, the list proves nothing before
    /// [`Self::accept_list`].
    pub fn on_latest_trades(
        &mut self,
        now: BootTime,
        page: TradePage,
        to_us: Micros,
        trusted: bool,
        unwitnessed_at_us: Option<Micros>,
        out: &mut Actions,
    ) -> ConfirmationResult {
        let Some(was_subscribed) = self.confirmation.requested.take() else {
            return ConfirmationResult::Inconclusive;
        };
        let mut trades: Vec<Trade> =
            page.trades.into_iter().filter_map(|it| self.assign_series(now, it, false)).collect();
        trades.sort_by_key(|trade| trade.id);
        let newest = trades.last().map(|trade| trade.id);
        self.confirmation.wants_list = false;
        // While the stream lacks trades, it cannot show that a list is late. So such a list proves only its trades.
        let known = self.confirmation.highest_known_id;
        let unstreamed = trades.last().filter(|it| known.is_some_and(|known| Some(it.id) > known));
        let to_us = unstreamed.map_or(to_us, |it| to_us.min(it.at_us));
        if let Some(trade) = trades.last() {
            self.confirmation.listed_at = now;
            self.begin_tally(trade, self.usual_fills());
        }
        for trade in trades {
            self.backfill(now, trade, Via::History, out);
        }
        // A list that ends before the last known trade is out of date.
        let is_current = self.sequence.last().is_none_or(|last| match newest {
            Some(newest) => newest == last.id,
            None => last.at_us.saturating_add(HISTORY_MIN_US) < to_us,
        });
        if is_current && page.unreadable_rows == 0 && self.suspected_renumbering.is_none() {
            let last_id = self.sequence.last().map(|last| last.id);
            match unwitnessed_at_us.filter(|_| to_us > self.confirmed_to_us) {
                Some(at_us) => {
                    let list = UnwitnessedList { received_at: now, last_id, at_us, to_us };
                    self.confirmation.unwitnessed = Some(list);
                }
                None => self.report_no_newer_trade_before(to_us, out),
            }
        }
        self.move_watermark_to(now, to_us, out);
        let confirmation = &mut self.confirmation;
        (confirmation.failures, confirmation.latest_trade_known_at, confirmation.not_before) =
            (0, now, now + REST_TRADE_LIST_LAG);
        confirmation.postpone(now);
        if !self.is_traded() {
            self.is_latest_trade_known = true;
            return ConfirmationResult::Inconclusive;
        }
        if !was_subscribed || !self.is_subscribed(Channel::Trade) {
            return ConfirmationResult::Inconclusive;
        }
        self.is_latest_trade_known |= trusted;
        let streamed_to = self.confirmation.highest_known_id;
        self.confirmation.highest_known_id = streamed_to.max(Some(newest));
        let Some(streamed_to) = streamed_to else { return ConfirmationResult::Inconclusive };
        // Resubscribe only after REST was ahead twice in a row. One response may just have been faster than the stream.
        if std::mem::replace(&mut self.confirmation.is_behind, newest > streamed_to) {
            self.renew_silent_subscription(now);
        }
        if newest > streamed_to { ConfirmationResult::Behind } else { ConfirmationResult::CaughtUp }
    }

    pub(crate) fn awaits_witness(&self) -> bool {
        self.confirmation.unwitnessed.is_some()
    }

    /// Lets a list that had arrived by `measured_at` prove the time before its own, less `lag_us`.
    pub(crate) fn accept_list(&mut self, measured_at: BootTime, lag_us: Micros, out: &mut Actions) {
        let list = self.confirmation.unwitnessed.take_if(|it| it.received_at <= measured_at);
        if let Some(list) = list.filter(|it| it.last_id == self.sequence.last().map(|last| last.id))
            && self.suspected_renumbering.is_none()
        {
            self.report_no_newer_trade_before(
                list.to_us.min(list.at_us.saturating_sub(lag_us)),
                out,
            );
        }
    }

    pub(crate) fn last_trade_time(&self) -> Option<Micros> {
        self.sequence.last().map(|last| last.at_us)
    }

    /// Returns the time of the pair's last trade, if its list can show a lag.
    pub(crate) fn witness_time(&self) -> Option<Micros> {
        let is_usable = self.is_traded()
            && self.is_subscribed(Channel::Trade)
            && self.confirmation.failures == 0;
        self.last_trade_time().filter(|_| is_usable)
    }

    /// Returns the time of the first streamed trade that a list of the latest trades lacks at its end.
    pub fn first_trade_after(&self, page: &TradePage) -> Option<Micros> {
        let newest = page.trades.last().filter(|_| page.unreadable_rows == 0)?;
        let last = self.sequence.last().filter(|_| self.suspected_renumbering.is_none())?;
        let at_us = self.tally.first_time_after(in_series_of(last.id, newest.clone()).id)?;
        (newest.at_us <= at_us).then_some(at_us)
    }

    /// Requests the pair's list at the next turn.
    pub(crate) fn want_list(&mut self) {
        self.confirmation.wants_list = true;
    }

    pub(crate) fn listed_at(&self) -> BootTime {
        self.confirmation.listed_at
    }

    /// Compares the pair's ticker with its trades. The pair is confirmed singly unless [`Self::on_ticker_agreed`] follows.
    pub(crate) fn compare_ticker(
        &mut self,
        now: BootTime,
        count: TradeCount,
        times: TickerTimes,
    ) -> Reading {
        let is_comparable = self.is_traded()
            && self.is_latest_trade_known
            && self.suspected_renumbering.is_none()
            && self.tally.is_empty() == self.sequence.last().is_none();
        let reading = match is_comparable {
            true => self.tally.compare(count, times, self.confirmed_to_us),
            false => Reading::Unlinked,
        };
        let confirmation = &mut self.confirmation;
        if reading == Reading::Ahead {
            // The trade may be on its way, and the list needs time to show it.
            confirmation.not_before = confirmation.not_before.max(now + REST_TRADE_LIST_LAG);
        }
        if !matches!(reading, Reading::Agrees { .. }) {
            confirmation.ticker_agreed_at = None;
        }
        reading
    }

    /// Records that a current ticker agrees with the stream. If it has the pair's last trade, `proven` is the time that
    /// it proves, with the age of that time.
    pub(crate) fn on_ticker_agreed(
        &mut self,
        now: BootTime,
        proven: Option<(Micros, Duration)>,
        out: &mut Actions,
    ) {
        self.confirmation.ticker_agreed_at = Some(now);
        let Some((to_us, age)) = proven else { return };
        let (confirmation, last_id) =
            (&mut self.confirmation, self.sequence.last().map(|it| it.id));
        let proven_at = BootTime(now.0.saturating_sub(age.as_nanos() as u64));
        confirmation.latest_trade_known_at = confirmation.latest_trade_known_at.max(proven_at);
        confirmation.proven_by_ticker = Some(Latest { last_id, to_us, is_halted: false });
        self.report_no_newer_trade_before(to_us, out);
    }

    /// Returns whether a ticker has agreed with the stream within `patience`.
    pub(crate) fn is_proven_in_bulk(&self, now: BootTime, patience: Duration) -> bool {
        self.confirmation.ticker_agreed_at.is_some_and(|at| now - at < patience)
    }

    pub(crate) fn has_disproved_ticker(&self) -> bool {
        self.confirmation.has_disproved_ticker
    }

    pub(crate) fn forget_ticker(&mut self) {
        let it = &mut self.confirmation;
        (it.ticker_agreed_at, it.proven_by_ticker, it.has_disproved_ticker) = (None, None, false);
        self.tally.unlink();
    }

    pub fn confirmation_failed(&mut self, now: BootTime) {
        let Confirmation { due, not_before, requested, failures, .. } = &mut self.confirmation;
        *due = now + exponential_delay(CONFIRM_AFTER, *failures, RETRY_MAX);
        (*not_before, *requested, *failures) = (*due, None, failures.saturating_add(1));
    }

    /// Applies another region's REST check of the pair's latest trade, which saves this region a request.
    pub(super) fn on_region_confirmation(&mut self, now: BootTime, latest: Latest) {
        if latest.last_id == self.sequence.last().map(|last| last.id)
            && latest.to_us > self.confirmed_to_us
        {
            (self.confirmed_to_us, self.confirmation.latest_trade_known_at) = (latest.to_us, now);
        }
    }

    /// Reports that a halted pair has had no further trades up to `to_us`. Does nothing until the pair's final trades
    /// are known.
    pub(super) fn report_no_trades_while_halted(&mut self, to_us: Micros, out: &mut Actions) {
        // A pair that was added back may have traded in between, and the venue cannot be asked about an unlisted pair.
        let is_known = match self.instrument {
            Some(_) => !(self.is_suspended() && self.are_last_trades_unconfirmed()),
            None => self
                .sequence
                .last()
                .is_none_or(|last| last.at_us >= self.sequence.followed_since_us),
        };
        if is_known && to_us >= self.confirmed_to_us.saturating_add(HALTED_STEP_US) {
            self.last_id_before_halt = self.sequence.last().map(|last| last.id);
            self.report_no_newer_trade_before(to_us, out);
        }
    }

    /// Emits an event that states that the last trade seen is the pair's latest trade before `to_us`.
    fn report_no_newer_trade_before(&mut self, to_us: Micros, out: &mut Actions) {
        if to_us > self.confirmed_to_us {
            self.confirmed_to_us = to_us;
            let last_id = self.sequence.last().map(|last| last.id);
            let fact = Fact::Latest(Latest { last_id, to_us, is_halted: !self.is_traded() });
            self.emit_evidence(fact, out);
        }
    }

    fn renew_silent_subscription(&mut self, now: BootTime) {
        let Confirmation { resubscriptions, next_resubscription_at, .. } = &mut self.confirmation;
        if now >= *next_resubscription_at {
            tracing::warn!(source = %self.source, "REST lists trades that the stream lacks; subscribing again");
            *next_resubscription_at = now
                + exponential_delay(
                    RESUBSCRIBE_DELAY_FIRST,
                    *resubscriptions,
                    RESUBSCRIBE_DELAY_MAX,
                );
            *resubscriptions = resubscriptions.saturating_add(1);
            self.trade_subscription.iter_mut().for_each(|it| it.renew());
        }
    }
}
