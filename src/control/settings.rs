//! Parses and validates the node and cluster configuration files.
//!
//! `node.yaml` has one host's identity, paths, listeners and peers ([`node`]). `cluster.yaml` and `data_sources.yaml`
//! have the initial cluster configuration ([`cluster`], [`sources`]), which then lives in the log. A local file never
//! overrides the log: a difference is reported as drift.
//!
//! All problems in a file are reported together, each with its key and an example.

mod cluster;
mod config_show;
mod node;
mod notify;
mod sources;
mod sources_effects;
mod writer;

pub use cluster::{cluster_of, read_cluster, read_cluster_text, sources_beside};
pub use node::{
    NodeListeners, NodeSettings, PeerSettings, is_name, node_of, read_node, read_node_text,
};
pub use sources::{DataSources, Dataset, read_sources, read_sources_text, sources_of};
pub use writer::{InvalidConfig, check_cluster, write_cluster};

#[cfg(test)]
mod tests;
