//! Sends the pairs' subscription requests in batches, and handles the venue's answers.

use super::{ACK_MAX, Action, EndReason, Intake, Now};
use crate::feed::Phase;
use crate::model::Symbol;
use crate::stream::{Request, Stream};
use crate::venue::Channel;
use cryptorun_platform::clock::BootTime;
use std::time::Duration;

/// A batch has at most four messages; Binance disconnects a client that sends more than five a second.
const BATCH_EVERY: Duration = Duration::from_millis(1_100);

#[derive(Debug, Default)]
pub(super) struct Requests {
    next_batch: BootTime,
    /// The venue's last error that named no pair: the likely reason for an unanswered request.
    unattributed_error: Option<String>,
}

impl Intake {
    pub(super) fn send_requests(&mut self, now: Now, out: &mut Vec<Action>) {
        if now.boot < self.requests.next_batch {
            return;
        }
        let before = out.len();
        for channel in self.abilities.channels.iter().copied() {
            let (unsubscribe, subscribe) = self.take_due(now, channel);
            if !unsubscribe.is_empty() {
                out.extend(
                    self.venue.unsubscribe(channel, &unsubscribe).into_iter().map(Action::Send),
                );
            }
            if !subscribe.is_empty() {
                out.extend(self.venue.subscribe(channel, &subscribe).into_iter().map(Action::Send));
            }
        }
        if out.len() > before {
            self.requests.next_batch = now.boot + BATCH_EVERY;
        }
        if self.phase == Phase::Instruments {
            if out.len() > before {
                self.phase = Phase::Subscribing;
            } else if self.streams.values().all(Stream::is_listing_known) {
                self.phase = Phase::Live; // The venue trades none of the pairs now.
            }
        }
    }

    /// Returns the pairs to unsubscribe from and to subscribe to, and marks their requests as sent.
    fn take_due(&mut self, now: Now, channel: Channel) -> (Vec<Symbol>, Vec<Symbol>) {
        let (mut unsubscribe, mut subscribe, mut retry) = (Vec::new(), Vec::new(), None);
        for (symbol, stream) in &mut self.streams {
            let Some(request) = stream.due_request(now.boot, channel) else { continue };
            if request == Request::Retry {
                retry = retry.or(Some(stream));
                continue;
            }
            if request != Request::Subscribe {
                unsubscribe.push(symbol.clone());
            }
            if request != Request::Unsubscribe {
                subscribe.push(symbol.clone());
            }
            stream.request_sent(now.boot, channel);
        }
        if let Some(stream) = retry.filter(|_| subscribe.is_empty()) {
            stream.request_sent(now.boot, channel);
            subscribe.push(stream.source.symbol.clone());
        }
        (unsubscribe, subscribe)
    }

    pub(super) fn acknowledged(&mut self, now: Now, channel: Channel, symbol: Option<Symbol>) {
        if let Some(stream) = symbol.and_then(|symbol| self.streams.get_mut(&symbol)) {
            stream.acknowledged(now.boot, channel);
            self.venue_answered();
        }
    }

    pub(super) fn refused(
        &mut self,
        now: Now,
        channel: Option<Channel>,
        symbol: Option<Symbol>,
        reason: String,
    ) {
        self.counts.refused += 1;
        self.venue_answered();
        let Some(stream) = symbol.and_then(|symbol| self.streams.get_mut(&symbol)) else {
            tracing::warn!(venue = self.abilities.venue.as_str(), reason, "request refused");
            self.requests.unattributed_error = Some(reason);
            return;
        };
        for channel in channel.as_ref().map_or(self.abilities.channels, std::slice::from_ref) {
            stream.refused(now.boot, *channel, &reason);
        }
    }

    fn venue_answered(&mut self) {
        if self.phase == Phase::Subscribing {
            self.phase = Phase::Live;
        }
    }

    /// Sets aside pairs whose requests are overdue. Returns a reason to end the connection if the venue
    /// has answered nothing at all.
    pub(super) fn check_requests(&mut self, now: Now) -> Option<EndReason> {
        if self.phase == Phase::Instruments {
            return (now.boot - self.connected_at >= ACK_MAX).then_some(EndReason::NoInstruments);
        }
        let unanswered = "the venue did not acknowledge the subscription";
        let reason = self.requests.unattributed_error.as_deref().unwrap_or(unanswered);
        for stream in self.streams.values_mut() {
            for channel in self.abilities.channels.iter().copied() {
                if stream.requested_since(channel).is_some_and(|at| now.boot - at >= ACK_MAX) {
                    if self.phase == Phase::Subscribing {
                        return Some(EndReason::NotAcknowledged);
                    }
                    stream.refused(now.boot, channel, reason);
                }
            }
        }
        None
    }
}
