//! Requests between nodes: forwarded proposals, probes and status queries.

mod client;
mod messages;

pub(crate) use client::call;
pub use client::{PROPOSE_TIMEOUT, ask, propose};
pub(crate) use messages::encode;
pub use messages::{ForwardError, Hello, MemberProgress, PeerReply, PeerRequest, Propose};
