//! Adds pairs to a running connection, and removes them.

use super::{Intake, Now};
use crate::feed::ConnectionPhase;
use crate::sequence::FollowedPairs;
use crate::stream::Stream;
use crate::venue::Channel;
use cryptorun_platform::random::Random;

impl Intake {
    /// Makes `wanted` the connection's pairs, and returns whether any was added or removed. The other pairs keep their
    /// subscriptions and state. The next ticks send the requests, within the venue's limit on messages.
    pub fn follow(&mut self, now: Now, wanted: &FollowedPairs, random: &dyn Random) -> bool {
        let mut has_changed = false;
        for (_, stream) in self.streams.extract_if(.., |symbol, _| !wanted.contains_key(symbol)) {
            self.report_counters.removed_pairs.add_counters(&stream.report(now.boot));
            self.requests.end_subscriptions(&stream);
            has_changed = true;
        }
        let carries_trades = self.capabilities.channels.contains(&Channel::Trade);
        for (symbol, pair) in wanted {
            if !self.streams.contains_key(symbol) {
                let resume = pair.resume.as_ref().filter(|_| carries_trades);
                let mut stream =
                    Stream::of_venue(&self.capabilities, symbol.clone(), self.depth, resume);
                // Regions share the results of their checks for missed trades, so each should start with other pairs.
                stream.set_confirmation_order(random.below(u64::MAX));
                if self.phase != ConnectionPhase::Disconnected {
                    stream.connected(now.boot);
                }
                self.streams.insert(symbol.clone(), stream);
                self.look_up_added_pair(now, symbol, pair.since_us);
                has_changed = true;
            }
            if let Some(stream) = self.streams.get_mut(symbol) {
                stream.set_followed_since(pair.since_us);
            }
        }
        has_changed
    }
}
