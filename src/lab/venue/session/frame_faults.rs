//! Drops, duplicates, reorders, truncates or corrupts the next frames of one connection.

use crate::protocol::{VenueChannel, VenueFault};
use crate::venue::shared::Counters;

#[derive(Default)]
pub struct FrameFaults {
    books: PendingFrameFaults,
    trades: PendingFrameFaults,
    checksums_to_corrupt: u32,
}

/// For one channel, the number of upcoming frames that each kind of fault still applies to.
#[derive(Default)]
struct PendingFrameFaults {
    drop: u32,
    duplicate: u32,
    swap: u32,
    truncate: u32,
    /// A frame that is held back by a reordering fault, and is sent after the next frame.
    held: Option<String>,
}

impl FrameFaults {
    pub fn add(&mut self, fault: &VenueFault) {
        let (left, frames) = match fault {
            VenueFault::Drop { channel, frames, .. } => {
                (&mut self.pending_mut(*channel).drop, frames)
            }
            VenueFault::Double { channel, frames, .. } => {
                (&mut self.pending_mut(*channel).duplicate, frames)
            }
            VenueFault::Swap { channel, frames, .. } => {
                (&mut self.pending_mut(*channel).swap, frames)
            }
            VenueFault::Cut { channel, frames, .. } => {
                (&mut self.pending_mut(*channel).truncate, frames)
            }
            VenueFault::CorruptChecksum { frames, .. } => (&mut self.checksums_to_corrupt, frames),
            _ => return,
        };
        *left = left.saturating_add(*frames);
    }

    /// Returns whether the next book frame should carry a wrong checksum.
    pub fn should_corrupt(&mut self, counters: &Counters) -> bool {
        let corrupts =
            self.books.drop == 0 && decrement_if_positive(&mut self.checksums_to_corrupt);
        Counters::add(&counters.checksums_corrupted, corrupts.into());
        corrupts
    }

    /// Applies the pending faults to `text`, a frame with `trades` trades. Returns the frames to send instead.
    pub fn apply(
        &mut self,
        channel: VenueChannel,
        trades: u64,
        mut text: String,
        counters: &Counters,
    ) -> Vec<String> {
        let (dropped, sent) = match channel {
            VenueChannel::Book => (&counters.book_frames_dropped, &counters.book),
            VenueChannel::Trade => (&counters.trade_frames_dropped, &counters.trade),
        };
        let pending = self.pending_mut(channel);
        if decrement_if_positive(&mut pending.drop) {
            Counters::add(dropped, 1);
            Counters::add(&counters.trades_dropped, trades);
            return Vec::new();
        }
        Counters::add(sent, 1);
        if pending.held.is_none() && decrement_if_positive(&mut pending.swap) {
            Counters::add(&counters.frames_mangled, 1);
            pending.held = Some(text);
            return Vec::new();
        }
        if decrement_if_positive(&mut pending.truncate) {
            Counters::add(&counters.frames_mangled, 1);
            text.truncate(text.len() / 2);
        }
        let again = decrement_if_positive(&mut pending.duplicate).then(|| text.clone());
        Counters::add(&counters.frames_mangled, again.is_some().into());
        [Some(text), again, pending.held.take()].into_iter().flatten().collect()
    }

    fn pending_mut(&mut self, channel: VenueChannel) -> &mut PendingFrameFaults {
        match channel {
            VenueChannel::Book => &mut self.books,
            VenueChannel::Trade => &mut self.trades,
        }
    }
}

/// Decrements `left` if it is positive, and returns whether it was.
fn decrement_if_positive(left: &mut u32) -> bool {
    let any = *left > 0;
    *left -= u32::from(any);
    any
}
