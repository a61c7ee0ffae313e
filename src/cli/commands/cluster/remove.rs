//! `cluster remove`: removes a node from the cluster permanently.

use super::permit::{self, VoterChange};
use crate::{CommandResult, Context};
use clap::Args;

#[derive(Clone, Debug, Args)]
pub struct Remove {
    /// Number of the node; it cannot be used again
    #[arg(long, value_name = "N")]
    node: u64,
    /// Reason, for the audit log, if the change needs approval
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

pub async fn run(args: Remove, context: &mut Context) -> CommandResult {
    let node = args.node;
    let done = format!("node {node} was removed\ncheck with: cryptorun cluster nodes\n");
    permit::run(VoterChange::Remove(node), args.reason, done, context).await
}
