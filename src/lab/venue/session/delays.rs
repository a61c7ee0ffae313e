//! Holds back one connection's market data while a fault delays it.

use crate::protocol::{VenueChannel, VenueFault};
use crate::venue::market::MarketEvent;
use crate::venue::schedule::seeded_hash;
use cryptorun_platform::clock::BootTime;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

#[derive(Default)]
pub struct DelayedFrames {
    /// The faults, each with its end.
    pub faults: Vec<(VenueFault, BootTime)>,
    /// By the time at which an event is due, and by its number.
    held: BTreeMap<(Instant, u64), MarketEvent>,
    /// When the last frame of each channel and pair is due.
    last_due: BTreeMap<(VenueChannel, usize), Instant>,
    count: u64,
}

impl DelayedFrames {
    /// Returns the event, unless it is held back. Delays are drawn from `seed`.
    pub fn pass(&mut self, event: MarketEvent, now: BootTime, seed: u64) -> Option<MarketEvent> {
        let key = match &event {
            MarketEvent::Book(frame) => (VenueChannel::Book, frame.pair_index),
            MarketEvent::Trades(frame) => (VenueChannel::Trade, frame.pair_index),
            _ => return Some(event),
        };
        self.faults.retain(|(_, until)| now < *until);
        if self.faults.is_empty() && self.held.is_empty() {
            return Some(event);
        }
        self.count += 1;
        let delay_ms = |(fault, _): &(VenueFault, BootTime)| match *fault {
            VenueFault::Delay { min_ms, max_ms, channel, .. }
                if channel.is_none_or(|it| it == key.0) =>
            {
                let choices = u64::from(max_ms.saturating_sub(min_ms)) + 1;
                u64::from(min_ms) + seeded_hash(seed, 11, self.count) % choices
            }
            _ => 0,
        };
        let due = Instant::now() + Duration::from_millis(self.faults.iter().map(delay_ms).sum());
        let due = *self.last_due.entry(key).and_modify(|it| *it = due.max(*it)).or_insert(due);
        self.held.insert((due, self.count), event);
        None
    }

    pub fn next_due(&self) -> Option<Instant> {
        self.held.first_key_value().map(|((due, _), _)| *due)
    }

    pub fn pop_due(&mut self) -> Option<MarketEvent> {
        self.held.first_entry().filter(|it| it.key().0 <= Instant::now()).map(|it| it.remove())
    }
}
