//! `cryptorun cluster`: initializes and manages the cluster.

mod add;
mod adopt;
pub(crate) mod backup;
pub(crate) mod certs;
mod init;
pub(crate) mod nodes;
mod permit;
mod prefer_leader;
mod recover;
mod remove;
mod replace;
mod restore;
mod status;
mod transfer_leader;
mod upgrade;

use crate::{CommandResult, Context, Host};
use clap::Subcommand;

#[derive(Clone, Debug, Subcommand)]
pub enum Verb {
    /// Initialize a new cluster
    Init(init::Init),
    /// Show the members, the leader and replication progress
    Status(status::Status),
    /// Transfer Raft leadership to another region's node
    TransferLeader(transfer_leader::TransferLeader),
    /// Add a node with an empty disk; it votes once it has caught up
    Add(add::Add),
    /// Replace a lost or wiped node with a new one
    Replace(replace::Replace),
    /// Remove a node permanently
    Remove(remove::Remove),
    /// Show each node's version and progress, and whether their states agree
    Nodes(nodes::Nodes),
    /// Show the certificates and CAs in use, and trust problems
    Certs(certs::Certs),
    /// Set the regions that are preferred as Raft leader
    PreferLeader(prefer_leader::PreferLeader),
    /// Write a backup to a file, or a snapshot to the node's own disk
    Snapshot(backup::Snapshot),
    /// Create a new cluster from a backup
    Restore(restore::Restore),
    /// Save the surviving node's state as a backup after a quorum is lost permanently
    Recover(recover::Recover),
    /// Take over the workers' data after all nodes were lost without a backup
    Adopt(adopt::Adopt),
    /// Show the progress of an upgrade
    Upgrade,
}

pub async fn run(verb: Verb, host: &Host, context: &mut Context) -> CommandResult {
    match verb {
        Verb::Init(args) => init::run(args, host, context).await,
        Verb::Status(args) => status::run(args, context).await,
        Verb::TransferLeader(args) => transfer_leader::run(args, context).await,
        Verb::Add(args) => add::run(args, context).await,
        Verb::Replace(args) => replace::run(args, context).await,
        Verb::Remove(args) => remove::run(args, context).await,
        Verb::Nodes(args) => nodes::run(args, context).await,
        Verb::Certs(args) => certs::run(args, context).await,
        Verb::PreferLeader(args) => prefer_leader::run(args, context).await,
        Verb::Snapshot(args) => backup::run(args, context).await,
        Verb::Restore(args) => restore::run(args, context).await,
        Verb::Recover(args) => recover::run(args, context).await,
        Verb::Adopt(args) => adopt::run(args, context).await,
        Verb::Upgrade => upgrade::run(context).await,
    }
}
