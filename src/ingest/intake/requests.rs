//! Sends the pairs' subscription requests in batches, and handles the venue's responses.

use super::{ACK_TIMEOUT, Actions, EndReason, Intake, IntakeAction, Now};
use crate::feed::ConnectionPhase;
use crate::model::Symbol;
use crate::stream::{Stream, SubscriptionFailure, SubscriptionRequest};
use crate::venue::Channel;
use cryptorun_platform::backoff::exponential_delay;
use cryptorun_platform::clock::BootTime;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum number of subscription messages sent at once. Binance disconnects a client that sends more than five
/// messages a second, and Kraken's limit is not published.
const MESSAGES_PER_BATCH: usize = 4;
/// The pause between batches of subscription messages. It starts at the venue's response and not at sending, because a
/// delayed batch could otherwise arrive together with the next batch.
const BATCH_EVERY: Duration = Duration::from_millis(1_100);
/// The time after which the next batch is sent even if the venue has not responded.
const BATCH_WAIT_MAX: Duration = Duration::from_millis(2_200);
/// The maximum pause after the venue has rate-limited a batch.
const PAUSE_MAX: Duration = Duration::from_secs(8);

#[derive(Debug, Default)]
pub(super) struct Requests {
    /// When the last batch was sent.
    sent_at: Option<BootTime>,
    /// When the venue last responded to a request; `None` if it has not since the last batch.
    answered_at: Option<BootTime>,
    /// The end of the pause after a rate-limit rejection.
    paused_until: BootTime,
    /// The number of rate-limit rejections since the venue last acknowledged a request.
    rate_limit_rejections: u32,
    /// The venue's last error that named no pair: the likely reason for an unanswered request.
    unattributed_error: Option<String>,
    /// The removed pairs whose subscriptions are still to be ended, by channel and by whether they still trade. The two
    /// kinds never share a request, because a venue may refuse all of a request that names a delisted pair.
    removed: BTreeMap<(Channel, bool), BTreeSet<Symbol>>,
}

impl Requests {
    /// Schedules the requests that unsubscribe a removed pair.
    pub(super) fn end_subscriptions(&mut self, stream: &Stream) {
        for channel in Channel::ALL.iter().filter(|it| stream.may_be_subscribed(**it)) {
            let symbols = self.removed.entry((*channel, stream.is_traded())).or_default();
            symbols.insert(stream.source.symbol.clone());
        }
    }

    fn next_batch_at(&self) -> BootTime {
        let waits = [
            self.sent_at.map(|at| at + BATCH_WAIT_MAX),
            self.sent_at.and(self.answered_at).map(|at| at + BATCH_EVERY),
        ];
        waits.into_iter().flatten().min().unwrap_or_default().max(self.paused_until)
    }
}

impl Intake {
    /// Sets all order books aside. They are subscribed again after a wait that grows with each overload.
    pub fn shed_books(&mut self, now: Now) {
        let books: usize =
            self.streams.values_mut().map(|it| usize::from(it.shed_book(now.boot))).sum();
        if books > 0 {
            let venue = self.capabilities.venue.as_str();
            tracing::warn!(
                venue,
                books,
                "frames arrive faster than they are read; order books set aside"
            );
        }
    }

    pub(super) fn send_requests(&mut self, now: Now, out: &mut Actions) {
        if now.boot < self.requests.next_batch_at() {
            return;
        }
        let Some(available) = self.message_budget.available(now.boot) else { return };
        let (before, batch_size) = (out.len(), available.min(MESSAGES_PER_BATCH));
        // Unsubscribe removed pairs first: until then they count towards the connection's limit on pairs.
        for ((channel, _), symbols) in &mut self.requests.removed {
            while !symbols.is_empty() && out.len() - before < batch_size {
                let next = std::iter::from_fn(|| symbols.pop_first());
                let next: Vec<Symbol> = next.take(self.capabilities.pairs_per_request).collect();
                let messages = self.venue.unsubscribe(*channel, &next);
                out.extend(messages.into_iter().map(IntakeAction::Send));
            }
        }
        for channel in self.capabilities.channels.iter().copied() {
            while let Some(left @ 1..) = batch_size.checked_sub(out.len() - before) {
                let (unsubscribe, subscribe) = self.take_due_subscriptions(now, channel, left);
                if unsubscribe.is_empty() && subscribe.is_empty() {
                    break;
                }
                if !unsubscribe.is_empty() {
                    let messages = self.venue.unsubscribe(channel, &unsubscribe);
                    out.extend(messages.into_iter().map(IntakeAction::Send));
                }
                if !subscribe.is_empty() {
                    let messages = self.venue.subscribe(channel, &subscribe);
                    out.extend(messages.into_iter().map(IntakeAction::Send));
                }
            }
        }
        if out.len() > before {
            self.message_budget.spend(now.boot, out.len() - before);
            (self.requests.sent_at, self.requests.answered_at) = (Some(now.boot), None);
        }
        if self.phase == ConnectionPhase::AwaitingInstruments {
            if out.len() > before {
                self.phase = ConnectionPhase::Subscribing;
            } else if self.streams.values().all(Stream::is_listing_known) {
                self.phase = ConnectionPhase::Live; // There is nothing to subscribe to, because the venue trades none of the pairs now.
            }
        }
    }

    /// Returns the pairs for the next unsubscribe request and the next subscribe request, and marks their requests as
    /// sent. Pairs with the highest limit on request size go first. `messages` is how many more messages fit in the
    /// current batch.
    fn take_due_subscriptions(
        &mut self,
        now: Now,
        channel: Channel,
        messages: usize,
    ) -> (Vec<Symbol>, Vec<Symbol>) {
        let fits = |request: &SubscriptionRequest| {
            messages > 1 || *request == SubscriptionRequest::Subscribe
        };
        let streams = self.streams.values_mut();
        let mut due: Vec<_> = streams
            .filter_map(|it| Some((it.due_request(now.boot, channel).filter(fits)?, it)))
            .collect();
        let largest =
            due.iter().map(|(_, it)| it.max_pairs_per_request(channel)).max().unwrap_or(0);
        due.retain(|(_, it)| it.max_pairs_per_request(channel) == largest);
        let depth = due.first().and_then(|(_, it)| it.subscription_depth(channel));
        due.retain(|(_, it)| it.subscription_depth(channel) == depth);
        if let Some(levels) = depth {
            self.venue.set_book_depth(levels);
        }
        due.truncate(largest.min(self.capabilities.pairs_per_request));
        let except = |other| -> Vec<Symbol> {
            let matching = due.iter().filter(|(request, _)| *request != other);
            matching.map(|(_, it)| it.source.symbol.clone()).collect()
        };
        let (unsubscribe, subscribe) =
            (except(SubscriptionRequest::Subscribe), except(SubscriptionRequest::Unsubscribe));
        due.into_iter().for_each(|(_, it)| it.request_sent(now.boot, channel, subscribe.len()));
        (unsubscribe, subscribe)
    }

    pub(super) fn on_subscription_acknowledged(
        &mut self,
        now: Now,
        channel: Channel,
        symbol: Option<Symbol>,
    ) {
        if let Some(stream) = symbol.and_then(|symbol| self.streams.get_mut(&symbol)) {
            stream.on_subscription_acknowledged(now.boot, channel);
            self.requests.rate_limit_rejections = 0;
            self.record_venue_response(now);
        }
    }

    pub(super) fn on_subscription_refused(
        &mut self,
        now: Now,
        channel: Option<Channel>,
        symbol: Option<Symbol>,
        reason: String,
    ) {
        self.report_counters.refused_requests += 1;
        self.record_venue_response(now);
        let Some(stream) = symbol.and_then(|symbol| self.streams.get_mut(&symbol)) else {
            tracing::warn!(venue = self.capabilities.venue.as_str(), reason, "request refused");
            self.requests.unattributed_error = Some(reason);
            return;
        };
        for channel in channel.as_ref().map_or(self.capabilities.channels, std::slice::from_ref) {
            stream.request_failed(now.boot, *channel, SubscriptionFailure::PairRefused, &reason);
        }
    }

    pub(super) fn on_whole_request_refused(
        &mut self,
        now: Now,
        channel: Channel,
        symbols: &[Symbol],
        failure: SubscriptionFailure,
        reason: &str,
    ) {
        self.report_counters.refused_requests += 1;
        self.record_venue_response(now);
        let venue = self.capabilities.venue.as_str();
        tracing::warn!(venue, pairs = symbols.len(), reason, "request refused");
        if failure == SubscriptionFailure::RateLimit {
            self.requests.rate_limit_rejections =
                self.requests.rate_limit_rejections.saturating_add(1);
            self.requests.paused_until = now.boot
                + exponential_delay(BATCH_EVERY, self.requests.rate_limit_rejections, PAUSE_MAX);
        }
        for symbol in symbols {
            if let Some(stream) = self.streams.get_mut(symbol) {
                stream.request_failed(now.boot, channel, failure, reason);
            }
        }
    }

    fn record_venue_response(&mut self, now: Now) {
        self.requests.answered_at = Some(now.boot);
        if self.phase == ConnectionPhase::Subscribing {
            self.phase = ConnectionPhase::Live;
        }
    }

    /// Fails overdue requests. Returns a reason to end the connection if the venue has not responded to any request.
    pub(super) fn check_requests(&mut self, now: Now) -> Option<EndReason> {
        if self.phase == ConnectionPhase::AwaitingInstruments {
            return (now.boot - self.connected_at >= ACK_TIMEOUT)
                .then_some(EndReason::NoInstruments);
        }
        let unanswered = "the venue did not acknowledge the subscription";
        let reason = self.requests.unattributed_error.as_deref().unwrap_or(unanswered);
        for stream in self.streams.values_mut() {
            for channel in self.capabilities.channels.iter().copied() {
                if stream.requested_since(channel).is_some_and(|at| now.boot - at >= ACK_TIMEOUT) {
                    if self.phase == ConnectionPhase::Subscribing {
                        return Some(EndReason::NotAcknowledged);
                    }
                    let failure = SubscriptionFailure::Unanswered;
                    stream.request_failed(now.boot, channel, failure, reason);
                }
            }
        }
        None
    }
}
