//! The top-level commands. Their doc comments are the help text.

use crate::commands::{
    audit, cluster, cold, completions, compliance, config, context, data, doctor, hot, notify,
    reconcile, region, replication, reviews, roster, slo, universe, warm,
};
use clap::{Args, Subcommand};
use cryptorun_view::args::ClientArgs;

/// The commands that act as a client of the cluster.
#[derive(Clone, Debug, Subcommand)]
pub enum Verb {
    /// Show the holder of each scope, the age of each copy, and what to do next
    #[group(skip)]
    Status {
        #[command(flatten)]
        args: replication::status::Status,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Check settings, certificates, ports, clocks, disks, peers and venues
    Doctor(doctor::Doctor),
    /// Request, approve and follow changes of a scope's holder
    Replication(CommandGroup<replication::Verb>),
    /// Fail over, drain or restore a whole region
    Region(CommandGroup<region::Verb>),
    /// Initialize and manage the cluster
    Cluster(CommandGroup<cluster::Verb>),
    /// Check settings files, and show or change the replicated configuration
    Config(CommandGroup<config::Verb>),
    /// Show the roster of signing keys, and turn signed approvals on
    Roster(CommandGroup<roster::Verb>),
    /// List the pairs that the scopes' rules select, now or in the past
    Universe(universe::Universe),
    /// Read live trades and quotes
    Hot(CommandGroup<hot::Verb>),
    /// Scan the market, and read candles
    Warm(CommandGroup<warm::Verb>),
    /// Inspect, verify and import history tables
    Cold(CommandGroup<cold::Verb>),
    /// Check that the data of every region is complete and valid
    Data(CommandGroup<data::Verb>),
    /// Merge writes that diverged during a failover
    Reconcile(CommandGroup<reconcile::Verb>),
    /// List and decide reviews of diverged writes
    Reviews(CommandGroup<reviews::Verb>),
    /// Read, export and verify the audit log
    Audit(CommandGroup<audit::Verb>),
    /// Produce compliance reports
    Compliance(CommandGroup<compliance::Verb>),
    /// List and test notification targets
    Notify(CommandGroup<notify::Verb>),
    /// Show each service level objective and its current value
    Slo(slo::Slo),
    /// Show your identity, roles, signing key and pending approvals
    Whoami(ClientArgs),
    /// Manage named sets of endpoints and certificates
    Context(CommandGroup<context::Verb>),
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
            Self::Roster(it) => &it.client,
            Self::Hot(it) => &it.client,
            Self::Warm(it) => &it.client,
            Self::Cold(it) => &it.client,
            Self::Data(it) => &it.client,
            Self::Reconcile(it) => &it.client,
            Self::Reviews(it) => &it.client,
            Self::Audit(it) => &it.client,
            Self::Compliance(it) => &it.client,
            Self::Notify(it) => &it.client,
            Self::Universe(it) => &it.client,
            Self::Slo(it) => &it.client,
            Self::Context(it) => &it.client,
            Self::Completions(_) => return None,
        })
    }
}

/// A group of subcommands, such as `cluster`, with their shared connection and output options.
#[derive(Clone, Debug, Args)]
pub struct CommandGroup<V: Subcommand> {
    #[command(flatten)]
    pub client: ClientArgs,
    #[command(subcommand)]
    pub verb: V,
}
