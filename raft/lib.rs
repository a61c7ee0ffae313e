//! Replicates and stores the core state machine with Raft.
//!
//! This is the only crate that depends on openraft and sled. Other crates use [`Node`] to propose commands, read
//! linearizably and watch leadership. Start with [`types`], then [`codec`], [`log_store`], [`state_machine`],
//! [`leadership`], [`propose`], [`read`], [`network`], [`server`] and [`node`].
//!
//! Invariants: only [`codec`] encodes bytes for disk and network. Time, disk, network and tasks come from
//! `cryptorun-platform`. Only [`runtime`] differs between production and simulation.

pub mod ack_age;
mod audit_log;
pub mod cluster_clock;
pub mod codec;
pub mod decoders;
pub mod disk_id;
mod divergence;
mod elections;
pub mod error;
pub mod leadership;
mod lineage;
pub mod local_snapshot;
pub mod log_store;
pub mod members;
pub mod migrate;
pub mod network;
pub mod node;
pub mod probe;
pub mod propose;
pub mod read;
mod recovery;
mod resignation;
pub mod runtime;
mod server;
pub mod settings;
pub mod snapshot;
pub mod state_machine;
pub mod state_store;
mod tasks;
pub mod types;
mod write_times;

pub use cluster_clock::ClusterClock;
pub use disk_id::DiskId;
pub use error::{MemberError, ProposeError, RaftReadError, RaftStartError};
pub use leadership::Leadership;
pub use local_snapshot::LocalSnapshot;
pub use node::{ForwardHandler, Members, Node, NodeMetrics};
pub use propose::{Committed, InFlight, Proposal};
pub use read::ReadInfo;
pub use settings::{IoMode, RaftSettings};
pub use state_store::{MemoryStore, SledStore, StateStore};
pub use types::Member;
