//! Distinguishes a quiet market from a connection that has stopped delivering data.
//!
//! Heartbeats only show that the socket is open. When market data stops, the intake requests a new book snapshot, and
//! the latest trades by REST. If the stream does not deliver the snapshot, or has missed those trades, it is stalled.

use super::{Actions, EndReason, Intake, Now};
use crate::feed::ConnectionPhase;
use crate::rest::Priority;
use crate::stream::{ConfirmationResult, ConfirmationTiming, Stream};
use crate::venue::Channel;
use cryptorun_core::types::market_time::Micros;
use cryptorun_platform::clock::BootTime;
use std::time::Duration;

/// The time within which the stream must deliver data that REST already shows.
const STREAM_LAG_MAX: Duration = Duration::from_secs(2);

/// A heartbeat's timestamp advances the watermark only if market data arrived at most this long ago, because a stalled
/// venue may still send heartbeats.
const HEARTBEAT_TIME_VALID_FOR: Duration = Duration::from_secs(2);

/// The number of consecutive stalls after which the venue counts as down, even if it accepts new connections.
const STALLS_UNTIL_DOWN: u32 = 2;
/// A stall of the stream is forgotten after this long. New market data also clears a stall, but a quiet market may
/// deliver none.
const STALL_EXPIRY: Duration = Duration::from_secs(60);

/// The interval between rounds of REST checks for missed trades of quiet pairs. Each round checks one pair, plus one
/// for every [`PAIRS_PER_CONFIRMATION`] pairs on the connection. The REST client limits the rate over all connections.
const CONFIRM_EVERY: Duration = Duration::from_secs(1);
const PAIRS_PER_CONFIRMATION: usize = 30;

#[derive(Debug, Default)]
pub(super) struct Liveness {
    /// When this connection was opened or last received any message.
    pub(super) last_message_at: BootTime,
    /// When this connection last received market data.
    last_market_data_at: Option<BootTime>,
    /// When a snapshot was last requested to probe the stream.
    probed_at: BootTime,
    next_confirmation: BootTime,
    /// The venue's time in the last REST response that listed a pair's latest trades.
    last_confirmation_time_us: Micros,
    /// Since when REST has shown data that the stream has not delivered.
    behind_since: Option<BootTime>,
    /// The number of stalls since the last market data, across reconnects. `stalled_at` is the time of the last stall.
    stalls: u32,
    stalled_at: BootTime,
}

impl Liveness {
    pub(super) fn connected(&mut self, now: BootTime) {
        let Self { stalls, stalled_at, .. } = *self;
        *self =
            Self { last_message_at: now, probed_at: now, stalls, stalled_at, ..Self::default() };
    }

    pub(super) fn record_lag_behind_rest(&mut self, now: BootTime) {
        self.behind_since = self.behind_since.or(Some(now));
    }

    /// Returns whether the stream has had no recent stall, and so is assumed to deliver everything that the venue
    /// publishes.
    pub(super) fn has_no_recent_stall(&self, now: BootTime) -> bool {
        self.recent_stalls(now) == 0
    }

    fn recent_stalls(&self, now: BootTime) -> u32 {
        if now - self.stalled_at < STALL_EXPIRY { self.stalls } else { 0 }
    }

    fn has_data_since(&self, since: BootTime) -> bool {
        self.last_market_data_at.is_some_and(|at| at >= since)
    }

    fn record_stall(&mut self, now: BootTime, weight: u32) -> EndReason {
        (self.stalls, self.stalled_at) = (self.recent_stalls(now).saturating_add(weight), now);
        EndReason::Stalled
    }
}

impl Intake {
    /// Returns whether this connection delivers the trades that the venue publishes for its pairs.
    pub(super) fn is_live(&self, now: Now) -> bool {
        let mut traded = self.streams.values().filter(|stream| stream.is_traded()).peekable();
        let delivers = traded.peek().is_none() || traded.any(|it| it.is_subscribed(Channel::Trade));
        self.phase == ConnectionPhase::Live
            && self.capabilities.channels.contains(&Channel::Trade)
            && self.report_counters.maintenance.is_none()
            && self.liveness.recent_stalls(now.boot) < STALLS_UNTIL_DOWN
            && delivers
    }

    pub(super) fn record_market_data(&mut self, now: Now) {
        self.report_counters.data_frames += 1;
        self.report_counters.last_data_at = Some(now.boot);
        self.liveness.last_market_data_at = Some(now.boot);
        (self.liveness.stalls, self.liveness.behind_since) = (0, None);
    }

    /// Returns whether all trades before a heartbeat's timestamp can be assumed to have arrived: market data is
    /// flowing, or the venue is in maintenance.
    pub(super) fn can_trust_heartbeat_time(&self, now: Now) -> bool {
        let has_data = self
            .liveness
            .last_market_data_at
            .is_some_and(|at| now.boot - at <= HEARTBEAT_TIME_VALID_FOR);
        has_data || self.report_counters.maintenance.is_some()
    }

    pub(super) fn set_maintenance(&mut self, halted: Option<String>) {
        let venue = self.capabilities.venue.as_str();
        match (&self.report_counters.maintenance, &halted) {
            (before, Some(status)) if before.as_ref() != Some(status) => {
                tracing::warn!(venue, status, "the venue is in maintenance");
            }
            (Some(_), None) => {
                tracing::info!(venue, "the venue's maintenance has ended");
                self.streams.values_mut().for_each(Stream::resubscribe);
            }
            _ => {}
        }
        self.report_counters.maintenance = halted;
    }

    /// Returns whether a book's snapshot is overdue, and no market data of any pair has arrived since its request.
    pub(super) fn is_silent_since_a_snapshot_request(&self, now: BootTime) -> bool {
        let mut overdue = self.streams.values().filter_map(|it| it.snapshot_overdue_since(now));
        overdue.any(|since| !self.liveness.has_data_since(since))
    }

    /// Returns a reason to end the connection if it is dead or stalled. If it is merely quiet, requests a book snapshot
    /// to test it.
    pub(super) fn check_liveness(&mut self, now: Now) -> Option<EndReason> {
        let is_stalled = self.is_silent_since_a_snapshot_request(now.boot);
        let (now, liveness) = (now.boot, &mut self.liveness);
        if self.phase != ConnectionPhase::Live {
            return None;
        }
        if now - liveness.last_message_at > self.capabilities.silence_max {
            return Some(EndReason::Silence);
        }
        if self.report_counters.maintenance.is_some() {
            return None;
        }
        if liveness.behind_since.is_some_and(|since| now - since > STREAM_LAG_MAX) {
            return Some(liveness.record_stall(now, 1));
        }
        if is_stalled {
            return Some(liveness.record_stall(now, STALLS_UNTIL_DOWN));
        }
        let quiet_since = liveness.last_market_data_at.unwrap_or_default().max(liveness.probed_at);
        if now - quiet_since > self.capabilities.probe_after_no_data_for {
            liveness.probed_at = now;
            if let Some(stream) =
                self.streams.values_mut().find(|it| it.has_valid_book_without_pending_snapshot())
            {
                stream.refresh_book(now);
            }
        }
        None
    }

    /// Requests the latest trades of quiet pairs by REST, to check that none was missed. Newly subscribed pairs are
    /// checked at once; other pairs take turns.
    pub(super) fn confirm_quiet_pairs(&mut self, now: Now, out: &mut Actions) {
        if self.phase != ConnectionPhase::Live || self.report_counters.maintenance.is_some() {
            return;
        }
        self.prove_in_bulk(now, out);
        self.find_witness(now, out);
        let mut turns = 0;
        if now.boot >= self.liveness.next_confirmation {
            self.liveness.next_confirmation = now.boot + CONFIRM_EVERY;
            let is_waiting = |it: &&Stream| it.is_confirming() && !it.is_unconfirmed();
            let waiting = self.streams.values().filter(is_waiting).count();
            turns = (1 + self.streams.len() / PAIRS_PER_CONFIRMATION).saturating_sub(waiting);
        }
        let timing = ConfirmationTiming {
            venue_us: self.latest_venue_time_us.max(self.liveness.last_confirmation_time_us),
            list_lag_us: self.list_lag.micros(now.boot),
            ticker_patience: self.bulk.patience(now.boot),
        };
        let streams = self.streams.values_mut();
        let mut due: Vec<_> = streams
            .filter_map(|stream| Some((stream.confirmation_due(now.boot, timing)?, stream)))
            .collect();
        due.sort_by(|(a, _), (b, _)| a.cmp(b));
        for ((priority, _), stream) in due {
            if priority != Priority::Subscription {
                let Some(left) = turns.checked_sub(1) else { break };
                turns = left;
            }
            stream.request_latest_trades(priority, self.venue.as_ref(), out);
        }
    }

    pub(super) fn on_confirmation(
        &mut self,
        now: Now,
        confirmed: ConfirmationResult,
        at_us: Micros,
    ) {
        self.liveness.last_confirmation_time_us =
            self.liveness.last_confirmation_time_us.max(at_us);
        match confirmed {
            ConfirmationResult::Behind => self.liveness.record_lag_behind_rest(now.boot),
            ConfirmationResult::CaughtUp if self.liveness.has_no_recent_stall(now.boot) => {
                self.report_counters.last_data_at = Some(now.boot);
            }
            ConfirmationResult::CaughtUp | ConfirmationResult::Inconclusive => {}
        }
    }
}
