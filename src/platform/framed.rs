//! Pipelined calls and ordered streams over mutual TLS, used between Raft peers and for bulk data between workers.
//!
//! One connection per peer carries all traffic. Calls have ids and complete in any order, streams keep their order, and
//! queued frames are batched into one write. [`FramedPeers`] maintains the connections and implements [`Peers`];
//! [`serve_framed`] dispatches incoming calls and streams to a [`PeerHandler`].
//!
//! Invariants:
//! 1. A connection is used only after the server's hello, so a rejected certificate appears as an unreachable peer,
//!    never as an unanswered call.
//! 2. A slow reader blocks only its own stream: each stream has a flow-control window, and the task that reads the
//!    connection never waits.
//! 3. Payloads are copied out of the receive buffer, so holding a payload does not keep the buffer alive.
//! 4. A connection is replaced if it stays silent despite pings, or if consecutive calls time out.
//! 5. Queues, windows, in-flight calls and streams are bounded.
//!
//! There are deliberately no checksums (TLS authenticates every record) or retries.

use std::time::Duration;

pub use callback::CalledBack;
pub use peers::{FramedPeers, PeerStatus, PeerTarget};
pub use server::serve_framed;

#[cfg(doc)]
use crate::net::{PeerHandler, Peers};

mod callback;
mod compression;
mod mux;
mod peers;
mod server;
mod streams;
#[cfg(test)]
mod tests;
pub(crate) mod wire;

/// Maximum message size. Snapshots are sent in chunks over a stream.
pub const FRAME_BYTES_MAX: usize = 16 << 20;

/// Timeouts and intervals of a framed connection.
#[derive(Clone, Copy, Debug)]
pub struct FramedTiming {
    /// Timeout for the TCP connect, TLS handshake and hello combined.
    pub dial: Duration,
    /// Interval between client pings, which also measure the round-trip time.
    pub ping: Duration,
    /// A client drops the connection after receiving nothing for this long. A server waits three times as long, because
    /// only the client can reconnect.
    pub idle_timeout: Duration,
    /// Initial and maximum reconnect backoff.
    pub retry: (Duration, Duration),
}

impl Default for FramedTiming {
    fn default() -> Self {
        Self {
            dial: Duration::from_secs(3),
            ping: Duration::from_secs(1),
            idle_timeout: Duration::from_secs(5),
            // With this backoff, a client reconnects to a restarted peer within one Raft heartbeat of the `wan` timing
            // profile.
            retry: (Duration::from_millis(50), Duration::from_millis(1000)),
        }
    }
}
