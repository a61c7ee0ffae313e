//! Tracks the venue's list of pairs: their precision, and whether they are traded.
//!
//! Kraken streams the list and its changes. The other venues are polled, because a suspended pair
//! just goes silent there.

use super::{Actions, Fetch, FetchKind, Intake, IntakeAction, Now};
use crate::feed::ConnectionPhase;
use crate::model::{Instrument, Symbol};
use crate::rest::Priority;
use crate::stream::Stream;
use cryptorun_core::types::market_time::Micros;
use cryptorun_platform::clock::BootTime;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// If the WebSocket has not delivered the venue's list of pairs within this time, the list is requested by REST.
const STREAMED_LISTING_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_EVERY: Duration = Duration::from_secs(60);
/// How often the list of pairs is polled while the venue has halted a pair. Such a pair's watermark advances only when
/// a new list shows that it is still halted.
const POLL_HALTED_EVERY: Duration = Duration::from_secs(15);
/// The delay before polling again after a failed request, or after a number that does not fit the known precision.
const RETRY_AFTER: Duration = Duration::from_secs(3);
/// How long the list is polled at that short delay for an added pair that it lacks. The REST client may return a list
/// from shortly before the pair was listed.
const ADDED_PAIR_WAIT: Duration = Duration::from_secs(20);

#[derive(Debug, Default)]
pub(super) struct Listing {
    /// Whether this connection's WebSocket has delivered the list of pairs. If so, it also delivers changes, and no
    /// polling is needed.
    is_streamed: bool,
    /// Every pair that the stream has listed on this connection, because any of them may be added later.
    streamed: BTreeMap<Symbol, Instrument>,
    /// The pairs of the streamed list that is arriving.
    streamed_symbols: BTreeSet<Symbol>,
    /// Pairs that were added to this connection and are not in the polled list yet, with the end of the wait for each.
    awaited: BTreeMap<Symbol, BootTime>,
    /// When the stream last listed a new pair or a changed one.
    changed_at: BootTime,
    next_poll: BootTime,
    pending_requests: usize,
    /// The venue's time of the last list fetched by REST.
    last_poll_time_us: Micros,
}

impl Listing {
    pub(super) fn connected(&mut self, now: BootTime, is_streamed: bool) {
        let next_poll = if is_streamed { now + STREAMED_LISTING_TIMEOUT } else { now };
        let (last_poll_time_us, awaited) =
            (self.last_poll_time_us, std::mem::take(&mut self.awaited));
        *self = Self { next_poll, last_poll_time_us, awaited, ..Self::default() };
    }

    pub(super) fn refresh_soon(&mut self, now: BootTime) {
        self.next_poll = self.next_poll.min(now + RETRY_AFTER);
    }

    /// Returns the venue's time at which the list of pairs was last known to be up to date.
    pub(super) fn up_to_date_as_of(&self, stream_us: Micros) -> Micros {
        if self.is_streamed { stream_us } else { self.last_poll_time_us }
    }
}

impl Intake {
    /// Returns the REST path of the list of pairs and, if this connection streams that list, since when it is unchanged.
    pub fn listing_unchanged_since(&self) -> (&'static str, Option<BootTime>) {
        let is_streamed = self.listing.is_streamed && self.phase != ConnectionPhase::Disconnected;
        (self.venue.pairs_path(), is_streamed.then_some(self.listing.changed_at))
    }

    pub(super) fn update_instrument(&mut self, now: Now, instrument: Instrument) {
        if self.streams.contains_key(&instrument.symbol) {
            self.venue.set_instrument(instrument.clone());
            self.set_listed(now, &instrument.symbol.clone(), Some(instrument));
        }
    }

    /// Finds the precision and status of a pair that was just added. `since_us` is when its scope added it.
    pub(super) fn look_up_added_pair(&mut self, now: Now, symbol: &Symbol, since_us: Micros) {
        let is_connected = self.phase != ConnectionPhase::Disconnected;
        match self.listing.streamed.get(symbol).filter(|_| is_connected) {
            Some(instrument) => self.update_instrument(now, instrument.clone()),
            None if is_connected && self.listing.is_streamed => self.set_listed(now, symbol, None),
            None => {
                self.listing.next_poll = self.listing.next_poll.min(now.boot);
                if now.wall.since(since_us.wall()) < ADDED_PAIR_WAIT.into() {
                    self.listing.awaited.insert(symbol.clone(), now.boot + ADDED_PAIR_WAIT);
                }
            }
        }
    }

    fn set_listed(&mut self, now: Now, symbol: &Symbol, listed: Option<Instrument>) {
        let Some(stream) = self.streams.get_mut(symbol) else { return };
        let before = (stream.is_listing_known(), stream.is_traded());
        stream.update_listing(now.boot, listed);
        match (before, stream.set_aside().filter(|_| !stream.is_traded())) {
            ((false, _) | (_, true), Some(aside)) => {
                tracing::warn!(source = %stream.source, reason = aside.reason, "pair set aside");
            }
            ((true, false), None) => {
                tracing::info!(source = %stream.source, "pair is traded again")
            }
            _ => {}
        }
    }

    pub(super) fn on_streamed_instrument(&mut self, now: Now, instrument: Instrument) {
        self.report_counters.data_frames += 1;
        self.listing.streamed_symbols.insert(instrument.symbol.clone());
        let before = self.listing.streamed.insert(instrument.symbol.clone(), instrument.clone());
        if before.as_ref() != Some(&instrument) {
            self.listing.changed_at = now.boot;
        }
        self.update_instrument(now, instrument);
    }

    pub(super) fn on_streamed_listing_complete(&mut self, now: Now) {
        let seen = std::mem::take(&mut self.listing.streamed_symbols);
        self.listing.is_streamed = true;
        self.listing.streamed.retain(|symbol, _| seen.contains(symbol));
        self.mark_pairs_unlisted(now, |_, symbol| !seen.contains(symbol));
    }

    fn mark_pairs_unlisted(&mut self, now: Now, is_absent: impl Fn(&Self, &Symbol) -> bool) {
        let symbols = self.streams.keys().filter(|symbol| is_absent(self, symbol));
        for symbol in symbols.cloned().collect::<Vec<_>>() {
            self.set_listed(now, &symbol, None);
        }
    }

    /// Requests the venue's list of pairs by REST if a poll is due.
    pub(super) fn refresh_listing(&mut self, now: Now, out: &mut Actions) {
        let Listing { is_streamed, pending_requests, next_poll, .. } = self.listing;
        if is_streamed || pending_requests > 0 || now.boot < next_poll {
            return;
        }
        // Kraken's REST API describes one pair per request, so for Kraken request only the pairs that are still
        // unknown.
        let is_wanted =
            |stream: &Stream| !self.capabilities.streams_instruments || !stream.is_listing_known();
        let wanted = self.streams.iter().filter(|(_, stream)| is_wanted(stream));
        let paths: BTreeMap<String, &Symbol> =
            wanted.map(|(symbol, _)| (self.venue.instrument_path(symbol), symbol)).collect();
        self.listing.pending_requests = paths.len();
        self.listing.next_poll = now.boot + POLL_EVERY;
        for (path, symbol) in paths {
            out.push(IntakeAction::fetch(symbol, FetchKind::Instrument, path, Priority::Listing));
        }
    }

    pub(super) fn on_fetched_listing(
        &mut self,
        now: Now,
        fetch: &Fetch,
        listed: Option<Vec<Instrument>>,
        at_us: Micros,
    ) {
        self.listing.pending_requests = self.listing.pending_requests.saturating_sub(1);
        // Treat an empty list like a failed request, instead of concluding that all pairs were delisted.
        let Some(listed) = listed.filter(|listed| !listed.is_empty()) else {
            return self.listing.refresh_soon(now.boot);
        };
        let symbols: BTreeSet<Symbol> = listed.iter().map(|it| it.symbol.clone()).collect();
        listed.into_iter().for_each(|instrument| self.update_instrument(now, instrument));
        self.mark_pairs_unlisted(now, |intake, symbol| {
            !symbols.contains(symbol) && intake.venue.instrument_path(symbol) == fetch.path
        });
        self.listing.last_poll_time_us = self.listing.last_poll_time_us.max(at_us);
        self.listing.awaited.retain(|symbol, until| now.boot < *until && !symbols.contains(symbol));
        if !self.listing.awaited.is_empty() || !self.streams.values().all(Stream::is_listing_known)
        {
            self.listing.refresh_soon(now.boot);
        }
        if self.streams.values().any(Stream::is_halted) {
            self.listing.next_poll = self.listing.next_poll.min(now.boot + POLL_HALTED_EVERY);
        }
    }
}
