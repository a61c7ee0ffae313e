//! A pair's subscription to one channel. It is requested, acknowledged, or set aside after a failure and retried later.

use super::Stream;
use crate::venue::Channel;
use cryptorun_platform::backoff::exponential_delay;
use cryptorun_platform::clock::BootTime;
use std::time::Duration;

/// The wait before a failed subscription is retried; doubled each time, up to the maximum.
const RETRY_FIRST: Duration = Duration::from_secs(15);
const RETRY_MAX: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(super) struct Subscription {
    state: State,
    /// How often the subscription has failed and been put on hold since it last worked.
    pub(super) failures: u32,
    /// The reason why the subscription was set aside; cleared when it works again.
    pub(super) set_aside_reason: Option<String>,
    /// The maximum number of pairs in the next request that includes this pair. Some venues reject a whole request for
    /// one bad pair, so a failed request is halved until the bad pair is alone.
    max_pairs_per_request: Option<usize>,
    /// The number of pairs in the last request for this subscription.
    last_request_size: usize,
    /// Whether the last request timed out, so that its acknowledgement may still arrive.
    is_unanswered: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SubscriptionFailure {
    /// The venue refused this pair.
    PairRefused,
    /// The venue rejected the whole request, which any of its pairs may have caused.
    WholeRequestRefused,
    RateLimit,
    Unanswered,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum State {
    #[default]
    Due,
    /// Subscribed, but due to be resubscribed, which makes the stream send a new snapshot.
    Renewing,
    Requested {
        since: BootTime,
    },
    Active,
    SetAside {
        until: BootTime,
        /// Whether the venue may still be sending data, so that an unsubscribe request is needed.
        subscribed: bool,
    },
}

/// A request to send for one pair and channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SubscriptionRequest {
    Subscribe,
    Resubscribe,
    Unsubscribe,
}

impl Subscription {
    pub(super) fn is_active(&self) -> bool {
        self.state == State::Active
    }

    pub(super) fn disconnected(&mut self) {
        (self.state, self.is_unanswered) = (State::Due, false);
    }

    /// Schedules a resubscription at once, even if the subscription is waiting to be retried after a failure.
    pub(super) fn renew(&mut self) {
        self.state = match self.state {
            State::Due | State::SetAside { subscribed: false, .. } => State::Due,
            _ => State::Renewing,
        };
    }

    pub(super) fn reset_failures(&mut self) {
        (self.failures, self.set_aside_reason, self.max_pairs_per_request) = (0, None, None);
    }

    /// Unsubscribes until a time, without counting a failure.
    pub(super) fn rest_until(&mut self, until: BootTime) {
        self.state = State::SetAside { until, subscribed: true };
    }

    pub(super) fn set_aside(&mut self, now: BootTime, reason: String, subscribed: bool) {
        let until = now + exponential_delay(RETRY_FIRST, self.failures, RETRY_MAX);
        self.state = State::SetAside { until, subscribed };
        self.failures = self.failures.saturating_add(1);
        self.set_aside_reason = Some(reason);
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

    /// Schedules a resubscription of every channel, and resets their failures.
    pub fn resubscribe(&mut self) {
        for subscription in self.subscriptions() {
            subscription.reset_failures();
            subscription.renew();
        }
    }

    /// Sets the book aside because of an overload, or postpones its return. Returns whether it was followed until now.
    pub fn shed_book(&mut self, now: BootTime) -> bool {
        let (subscribed, is_traded) = (self.may_be_subscribed(Channel::Book), self.is_traded());
        let Some(subscription) = self.book_subscription.as_mut().filter(|_| is_traded) else {
            return false;
        };
        if let State::SetAside { until, .. } = &mut subscription.state {
            *until = (now + RETRY_FIRST).max(*until);
            return false;
        }
        subscription.set_aside(now, crate::overload::OVERLOAD_REASON.to_owned(), subscribed);
        self.book.discard(now);
        true
    }

    /// Returns the request that is due for a channel.
    pub fn due_request(&self, now: BootTime, channel: Channel) -> Option<SubscriptionRequest> {
        let subscription = self.subscription(channel).filter(|_| self.is_traded())?;
        match subscription.state {
            State::Due => Some(SubscriptionRequest::Subscribe),
            State::Renewing => Some(SubscriptionRequest::Resubscribe),
            State::SetAside { subscribed: true, .. } => Some(SubscriptionRequest::Unsubscribe),
            State::SetAside { until, .. } => {
                (now >= until).then_some(SubscriptionRequest::Subscribe)
            }
            State::Requested { .. } | State::Active => None,
        }
    }

    /// Returns the maximum number of pairs in a request that includes this pair.
    pub fn max_pairs_per_request(&self, channel: Channel) -> usize {
        self.subscription(channel).and_then(|it| it.max_pairs_per_request).unwrap_or(usize::MAX)
    }

    /// Records that the request returned by [`Stream::due_request`] was sent. `pairs` is its number of pairs.
    pub fn request_sent(&mut self, now: BootTime, channel: Channel, pairs: usize) {
        let Some(subscription) = self.subscription_mut(channel) else { return };
        if let State::SetAside { subscribed: subscribed @ true, .. } = &mut subscription.state {
            *subscribed = false;
            return;
        }
        subscription.state = State::Requested { since: now };
        (subscription.last_request_size, subscription.is_unanswered) = (pairs, false);
        match channel {
            Channel::Book => self.book.on_subscription_requested(now),
            Channel::Trade | Channel::Instrument => {
                (self.is_latest_trade_known, self.last_streamed_id) = (false, None)
            }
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

    /// Returns whether the venue may hold a subscription to the channel, even if it has since delisted the pair.
    pub fn may_be_subscribed(&self, channel: Channel) -> bool {
        self.subscription(channel).is_some_and(|it| match it.state {
            State::Due | State::SetAside { subscribed: false, .. } => it.is_unanswered,
            _ => true,
        })
    }

    pub fn on_subscription_acknowledged(&mut self, now: BootTime, channel: Channel) {
        let is_late = self.subscription(channel).is_some_and(|it| it.is_unanswered);
        if self.requested_since(channel).is_none() && !is_late {
            return; // Ignore an acknowledgement that was not requested: Coinbase repeats all subscriptions in each response.
        }
        self.disconnected_since = None;
        let Some(subscription) = self.subscription_mut(channel) else { return };
        (subscription.state, subscription.is_unanswered) = (State::Active, false);
        match channel {
            // Do not reset the failures here: a book subscription counts as working only once a snapshot has passed
            // verification.
            Channel::Book => {
                if is_late {
                    self.book.on_subscription_requested(now);
                }
                self.book.on_subscribed(now);
            }
            Channel::Trade | Channel::Instrument => {
                subscription.reset_failures();
                self.confirmation.on_subscribed(now);
            }
        }
    }

    /// Handles a failed subscription request. It is retried with the next batch, unless this pair caused the failure,
    /// in which case its subscription is retried after a backoff.
    pub fn request_failed(
        &mut self,
        now: BootTime,
        channel: Channel,
        failure: SubscriptionFailure,
        reason: &str,
    ) {
        let source = self.source.clone();
        let is_requested = |it: &&mut Subscription| matches!(it.state, State::Requested { .. });
        let Some(subscription) = self.subscription_mut(channel).filter(is_requested) else {
            return;
        };
        let half = subscription.last_request_size.div_ceil(2);
        subscription.max_pairs_per_request = match failure {
            SubscriptionFailure::PairRefused => Some(1),
            SubscriptionFailure::WholeRequestRefused | SubscriptionFailure::Unanswered => {
                Some(half)
            }
            SubscriptionFailure::RateLimit => subscription.max_pairs_per_request,
        };
        subscription.is_unanswered = failure == SubscriptionFailure::Unanswered;
        match failure {
            SubscriptionFailure::RateLimit => subscription.state = State::Due,
            SubscriptionFailure::WholeRequestRefused | SubscriptionFailure::Unanswered
                if subscription.last_request_size > 1 =>
            {
                subscription.state = State::Due;
            }
            _ => {
                tracing::warn!(%source, %channel, reason, "subscription set aside");
                subscription.set_aside(now, reason.to_owned(), false);
            }
        }
        if channel == Channel::Book {
            self.book.discard(now);
        }
    }
}
