//! What a key of `data_sources.yaml` does in a cluster.

use serde::Serialize;

/// A key of the file, with what follows from it. Plain data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SourceKey {
    /// `cold.streaming.replication.primary_region`.
    pub key: String,
    /// As the file has it.
    pub value: String,
    /// What it does, or what holds instead.
    pub effect: String,
    /// The cluster says something else, and that holds.
    pub contradicted: bool,
}
