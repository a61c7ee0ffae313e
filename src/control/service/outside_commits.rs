//! Evidence that the cluster commits while this node reaches no other node.
//!
//! A worker numbers its renewals, sends the next only after the last has committed, and tries its own region's node
//! from time to time. A rising number therefore shows that the other nodes have a quorum.

use cryptorun_core::model::session::SessionKey;
use cryptorun_platform::clock::BootTime;
use std::collections::BTreeMap;

/// The number of renewals that may have committed without this node's knowledge before the quorum was lost, plus the
/// one that is being attempted.
const RENEWALS_IN_FLIGHT: u64 = 3;
const SESSIONS_MAX: usize = 64;

#[derive(Default)]
pub(crate) struct OutsideCommits {
    last_seq: BTreeMap<SessionKey, u64>,
    pub seen_at: Option<BootTime>,
    /// When a worker of another region last tried to open a session here, which shows that this region is not cut off.
    pub asked_from_outside_at: Option<BootTime>,
}

impl OutsideCommits {
    /// Records a renewal that this node cannot commit. `applied` is the number of the last one that it has applied.
    pub fn record(&mut self, session: &SessionKey, seq: u64, applied: u64, now: BootTime) {
        if self.last_seq.len() >= SESSIONS_MAX {
            self.last_seq.pop_first();
        }
        let before = self.last_seq.insert(session.clone(), seq);
        if before < Some(seq) && seq > applied + RENEWALS_IN_FLIGHT {
            self.seen_at = Some(now);
        }
    }
}
