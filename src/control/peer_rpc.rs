//! Requests between nodes: forwarded proposals, probes and status queries.
//!
//! Invariants:
//!  1. The leader authorizes a forwarded command again, against its own state.
//!  2. Approvals, denials and controller commands are never forwarded. One that arrives is rejected and audited.
//!  3. A node cannot act as the controller or as another node.

mod client;
mod messages;
mod server;

pub(crate) use client::call;
pub use client::{PROPOSE_TIMEOUT, ask, propose};
pub use messages::{ForwardError, Hello, MemberProgress, PeerReply, PeerRequest, Propose};
pub use server::NodeRequestHandler;
pub(crate) use server::RejectReason;
