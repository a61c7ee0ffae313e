//! The effect of each key of `data_sources.yaml` on a cluster.

use serde::Serialize;

/// A key of `data_sources.yaml`, with its value and effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SourceKey {
    /// The dotted path, such as `cold.streaming.replication.primary_region`.
    pub key: String,
    /// The value as written in the file.
    pub value: String,
    /// A description of the key's effect, or of the behavior that applies instead.
    pub effect: String,
    /// Whether the cluster's configuration conflicts with this value and overrides it.
    pub contradicted: bool,
}
