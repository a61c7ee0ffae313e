//! A pair's subscription to one channel: requested, acknowledged, or set aside and retried.

use super::Stream;
use crate::pace::doubled;
use crate::venue::Channel;
use cryptorun_platform::clock::BootTime;
use std::time::Duration;

/// The wait before a set-aside subscription is retried; doubled each time, up to the maximum.
const RETRY_FIRST: Duration = Duration::from_secs(15);
const RETRY_MAX: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(super) struct Subscription {
    state: State,
    /// How often it was set aside since it last worked.
    pub(super) failures: u32,
    /// Why it was set aside; cleared when it works again.
    pub(super) trouble: Option<String>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum State {
    #[default]
    Due,
    /// Subscribed, and to be subscribed again: that is how a stream sends a new snapshot.
    Renewing,
    Requested {
        since: BootTime,
    },
    Active,
    SetAside {
        until: BootTime,
        /// The venue may still be sending it.
        subscribed: bool,
    },
}

/// A request to send for one pair and channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Request {
    Subscribe,
    Resubscribe,
    Unsubscribe,
    /// Subscribe in a request of its own: some venues refuse a whole request for one bad pair.
    Retry,
}

impl Subscription {
    pub(super) fn is_active(&self) -> bool {
        self.state == State::Active
    }

    pub(super) fn disconnected(&mut self) {
        self.state = State::Due;
    }

    /// Requests it again, without waiting for a backoff to end.
    pub(super) fn renew(&mut self) {
        self.state = match self.state {
            State::Due | State::SetAside { subscribed: false, .. } => State::Due,
            _ => State::Renewing,
        };
    }

    pub(super) fn works(&mut self) {
        (self.failures, self.trouble) = (0, None);
    }

    pub(super) fn set_aside(&mut self, now: BootTime, reason: String, subscribed: bool) {
        let until = now + doubled(RETRY_FIRST, self.failures, RETRY_MAX);
        self.state = State::SetAside { until, subscribed };
        self.failures = self.failures.saturating_add(1);
        self.trouble = Some(reason);
    }
}

impl Stream {
    pub(super) fn subscriptions(&mut self) -> impl Iterator<Item = &mut Subscription> {
        self.trade_subscription.iter_mut().chain(&mut self.book_subscription)
    }

    fn subscription(&self, channel: Channel) -> Option<&Subscription> {
        match channel {
            Channel::Trade => self.trade_subscription.as_ref(),
            Channel::Book => self.book_subscription.as_ref(),
            Channel::Instrument => None,
        }
    }

    fn subscription_mut(&mut self, channel: Channel) -> Option<&mut Subscription> {
        match channel {
            Channel::Trade => self.trade_subscription.as_mut(),
            Channel::Book => self.book_subscription.as_mut(),
            Channel::Instrument => None,
        }
    }

    /// Requests every channel again.
    pub fn resubscribe(&mut self) {
        for subscription in self.subscriptions() {
            subscription.works();
            subscription.renew();
        }
    }

    /// Returns the request that is due for a channel.
    pub fn due_request(&self, now: BootTime, channel: Channel) -> Option<Request> {
        let subscription = self.subscription(channel).filter(|_| self.is_traded())?;
        match subscription.state {
            State::Due if subscription.trouble.is_none() => Some(Request::Subscribe),
            State::Due => Some(Request::Retry),
            State::Renewing => Some(Request::Resubscribe),
            State::SetAside { subscribed: true, .. } => Some(Request::Unsubscribe),
            State::SetAside { until, .. } => (now >= until).then_some(Request::Retry),
            State::Requested { .. } | State::Active => None,
        }
    }

    /// Records that the request returned by [`Stream::due_request`] was sent.
    pub fn request_sent(&mut self, now: BootTime, channel: Channel) {
        let Some(subscription) = self.subscription_mut(channel) else { return };
        if let State::SetAside { subscribed: subscribed @ true, .. } = &mut subscription.state {
            *subscribed = false;
            return;
        }
        subscription.state = State::Requested { since: now };
        match channel {
            Channel::Book => self.book.subscribing(now),
            Channel::Trade | Channel::Instrument => self.joined = false,
        }
    }

    /// Returns since when a request for the channel has been unanswered.
    pub fn requested_since(&self, channel: Channel) -> Option<BootTime> {
        match self.subscription(channel)?.state {
            State::Requested { since } => Some(since),
            _ => None,
        }
    }

    pub fn is_subscribed(&self, channel: Channel) -> bool {
        let state = self.subscription(channel).map(|subscription| subscription.state);
        matches!(state, Some(State::Active | State::Renewing))
    }

    pub fn acknowledged(&mut self, now: BootTime, channel: Channel) {
        if self.requested_since(channel).is_none() {
            return; // Coinbase repeats all subscriptions in each answer.
        }
        self.cut_since = None;
        let Some(subscription) = self.subscription_mut(channel) else { return };
        subscription.state = State::Active;
        match channel {
            // It works once a snapshot has passed verification.
            Channel::Book => self.book.subscribed(now),
            Channel::Trade | Channel::Instrument => {
                subscription.works();
                self.confirmation.subscribed(now);
            }
        }
    }

    /// Sets a channel aside because the venue refused or ignored its request.
    pub fn refused(&mut self, now: BootTime, channel: Channel, reason: &str) {
        if self.requested_since(channel).is_none() {
            return;
        }
        tracing::warn!(source = %self.source, %channel, reason, "subscription set aside");
        if let Some(subscription) = self.subscription_mut(channel) {
            subscription.set_aside(now, reason.to_owned(), false);
        }
        if channel == Channel::Book {
            self.book.discard(now);
        }
    }
}
