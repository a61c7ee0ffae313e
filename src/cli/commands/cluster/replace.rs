//! `cluster replace`: replaces a lost or wiped node with a new one that has an empty disk.

use super::permit::{self, VoterChange};
use crate::{CommandResult, Context, Failure};
use clap::Args;
use cryptorun_core::wire::{AddMemberRequest, NodeSeen};

#[derive(Clone, Debug, Args)]
pub struct Replace {
    /// Number of the node to replace
    #[arg(long, value_name = "N")]
    old: u64,
    /// Number of the new node, never used before
    #[arg(long, value_name = "N")]
    node: u64,
    /// Raft address of the new node
    #[arg(long, value_name = "HOST:PORT")]
    raft: String,
    /// Admin API address of the new node
    #[arg(long, value_name = "HOST:PORT")]
    api: String,
    /// Reason, for the audit log, if the change needs approval
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

pub async fn run(args: Replace, context: &mut Context) -> CommandResult {
    let (old, node) = (args.old, args.node);
    let members: Vec<NodeSeen> = context.client.get("/v1/cluster/nodes").await?;
    let at = |number| members.iter().find(|member| member.node == number);
    // Look up the new node too: if the command is repeated after it succeeded, the old node is no longer a member.
    let Some(there) = at(old).or_else(|| at(node)) else {
        let known: Vec<String> = members.iter().map(|member| member.node.to_string()).collect();
        return Err(Failure::usage_hint(
            format!("node {old} is not a member; members are {}", known.join(", ")),
            "check with: cryptorun cluster nodes",
        ));
    };
    let body = AddMemberRequest {
        node,
        region: there.region.to_string(),
        raft: args.raft,
        api: args.api,
        replaces: at(old).map(|_| old),
    };
    let done =
        format!("node {node} has replaced node {old}\ncheck with: cryptorun cluster nodes\n");
    permit::run(VoterChange::Add(body), args.reason, done, context).await
}
