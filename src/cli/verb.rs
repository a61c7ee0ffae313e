//! The top-level commands. Their doc comments are the help text.

use crate::commands::{
    audit, cluster, cold, completions, compliance, config, context, data, doctor, hot, notify,
    reconcile, region, replication, reviews, slo, warm,
};
use clap::{Args, Subcommand};
use cryptorun_view::args::ClientArgs;

/// The commands that act as a client of the cluster.
#[derive(Clone, Debug, Subcommand)]
pub enum Verb {
    /// Show the holder of each scope, the age of each copy, and what to do next
    #[group(skip)]
    Status {
        /// The filters.
        #[command(flatten)]
        args: replication::status::Status,
        /// The client's settings.
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Check settings, certificates, ports, clocks, disks, peers and venues
    Doctor(doctor::Doctor),
    /// Request, approve and follow changes of a scope's holder
    Replication(Family<replication::Verb>),
    /// Fail over, drain or restore a whole region
    Region(Family<region::Verb>),
    /// Initialize and manage the cluster
    Cluster(Family<cluster::Verb>),
    /// Check settings files, and show or change the replicated configuration
    Config(Family<config::Verb>),
    /// Read live trades and quotes
    Hot(Family<hot::Verb>),
    /// Read candles
    Warm(Family<warm::Verb>),
    /// Inspect, verify and import history tables
    Cold(Family<cold::Verb>),
    /// Check that the data of every region is complete and valid
    Data(Family<data::Verb>),
    /// Merge writes that diverged during a failover
    Reconcile(Family<reconcile::Verb>),
    /// List and decide reviews of diverged writes
    Reviews(Family<reviews::Verb>),
    /// Read, export and verify the audit log
    Audit(Family<audit::Verb>),
    /// Produce compliance reports
    Compliance(Family<compliance::Verb>),
    /// List and test notification targets
    Notify(Family<notify::Verb>),
    /// Show each service level objective and its current value
    Slo(slo::Slo),
    /// Show your identity, roles and pending approvals
    Whoami(ClientArgs),
    /// Manage named sets of endpoints and certificates
    Context(Family<context::Verb>),
    /// Print a shell completion script
    Completions(completions::Completions),
}

impl Verb {
    /// Returns the connection and output options, if the command has them.
    pub(crate) fn client_args(&self) -> Option<&ClientArgs> {
        Some(match self {
            Self::Status { client, .. } | Self::Whoami(client) => client,
            Self::Doctor(it) => &it.client,
            Self::Replication(it) => &it.client,
            Self::Region(it) => &it.client,
            Self::Cluster(it) => &it.client,
            Self::Config(it) => &it.client,
            Self::Hot(it) => &it.client,
            Self::Warm(it) => &it.client,
            Self::Cold(it) => &it.client,
            Self::Data(it) => &it.client,
            Self::Reconcile(it) => &it.client,
            Self::Reviews(it) => &it.client,
            Self::Audit(it) => &it.client,
            Self::Compliance(it) => &it.client,
            Self::Notify(it) => &it.client,
            Self::Slo(it) => &it.client,
            Self::Context(it) => &it.client,
            Self::Completions(_) => return None,
        })
    }
}

/// A family of verbs and the settings they share.
#[derive(Clone, Debug, Args)]
pub struct Family<V: Subcommand> {
    /// The client's settings.
    #[command(flatten)]
    pub client: ClientArgs,
    /// Which.
    #[command(subcommand)]
    pub verb: V,
}
