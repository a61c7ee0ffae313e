//! The network model: delay, jitter, loss, one-way and two-way cuts, slow links and duplicates.
//!
//! Addresses are numbers. In region `n`, the node is `n`, the worker `100 + n`, the users `200 + n` and the application
//! `300 + n`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The offset from a region's id to its worker's address.
pub(crate) const WORKER: u64 = 100;
/// The offset from a region's id to its users' address.
pub(crate) const USER: u64 = 200;
/// The offset from a region's id to the address of its application process, which competes for the application scope's
/// lease.
pub(crate) const APPLICATION: u64 = 300;

/// Returns the id of the region that an address belongs to.
pub(crate) fn region_id_of(address: u64) -> u64 {
    address % 100
}

/// Returns every address in a region.
pub(crate) fn addresses_of(region_id: u64) -> [u64; 4] {
    [region_id, WORKER + region_id, USER + region_id, APPLICATION + region_id]
}

/// The state of all links.
#[derive(Clone, Debug, Default)]
pub(crate) struct Network {
    /// The directed links that drop all messages, each with the label of the fault that cut it.
    pub cut: BTreeMap<(u64, u64), &'static str>,
    /// The addresses that get no new calls or streams of one kind.
    pub dropped_kinds: Vec<(u64, u8)>,
    pub loss_percent: u64,
    /// An additional loss rate that applies only to responses.
    pub response_loss_percent: u64,
    pub duplicate_percent: u64,
    /// Additional jitter, which reorders messages.
    pub reorder_ms: u64,
    /// The additional delay in milliseconds between two regions, in both directions.
    pub extra_delay_ms: BTreeMap<(u64, u64), u64>,
    base_ms: BTreeMap<(u64, u64), u64>,
    jitter_ms: u64,
    /// The latest arrival time on each link, used to detect reordering.
    last_arrival: BTreeMap<(u64, u64), Duration>,
}

/// The simulated delivery of one message.
pub(crate) struct MessageDelivery {
    /// How long the message takes to arrive, or `None` if it is lost.
    pub delay: Option<Duration>,
    /// The kinds of faults that affected the message.
    pub effects: BTreeSet<&'static str>,
}

fn region_pair(a: u64, b: u64) -> (u64, u64) {
    let (a, b) = (region_id_of(a), region_id_of(b));
    (a.min(b), a.max(b))
}

impl Network {
    pub fn new(base_ms: u64, jitter_ms: u64) -> Self {
        // Give each pair of regions a different latency.
        let far = |n: u64| base_ms + n * base_ms / 5;
        let base = BTreeMap::from([((1, 2), far(0)), ((1, 3), far(2)), ((2, 3), far(3))]);
        Self { base_ms: base, jitter_ms, ..Self::default() }
    }

    /// Removes all network faults.
    pub fn heal(&mut self) {
        self.cut.clear();
        self.dropped_kinds.clear();
        self.extra_delay_ms.clear();
        (self.loss_percent, self.response_loss_percent) = (0, 0);
        (self.duplicate_percent, self.reorder_ms) = (0, 0);
    }

    /// Cuts the link from each address in `from` to each address in `to`, in that direction only.
    pub fn cut(&mut self, from: &[u64], to: &[u64], label: &'static str) {
        for a in from {
            for b in to.iter().filter(|b| *b != a) {
                self.cut.insert((*a, *b), label);
            }
        }
    }

    /// Returns the label of the fault that has cut this link, if any.
    pub fn cut_label(&self, from: u64, to: u64) -> Option<&'static str> {
        self.cut.get(&(from, to)).copied()
    }

    /// Randomly decides the loss and delay of a message. A small offset per link avoids ties between links.
    pub fn plan_delivery(
        &mut self,
        (from, to): (u64, u64),
        is_response: bool,
        now: Duration,
        mut below: impl FnMut(u64) -> u64,
    ) -> MessageDelivery {
        let mut effects = BTreeSet::new();
        let near = region_id_of(from) == region_id_of(to);
        if !near && below(100) < self.loss_percent {
            effects.insert("loss");
            return MessageDelivery { delay: None, effects };
        }
        if is_response && below(100) < self.response_loss_percent {
            effects.insert("lost_answers");
            return MessageDelivery { delay: None, effects };
        }
        let base =
            if near { 0 } else { self.base_ms.get(&region_pair(from, to)).copied().unwrap_or(0) };
        let jitter = below(if near { 1 } else { self.jitter_ms });
        let slow = self.extra_delay_ms.get(&region_pair(from, to)).copied().unwrap_or(0);
        if slow > 0 {
            effects.insert("slow_link");
        }
        let shuffle = if self.reorder_ms > 0 && !near { below(self.reorder_ms) } else { 0 };
        let delay = Duration::from_millis(base + jitter + slow + shuffle)
            + Duration::from_micros(40 + 7 * from + to);
        let arrives = now + delay;
        let last = self.last_arrival.entry((from, to)).or_default();
        if arrives < *last && self.reorder_ms > 0 {
            effects.insert("reorder");
        }
        *last = (*last).max(arrives);
        MessageDelivery { delay: Some(delay), effects }
    }
}
