//! `cluster upgrade`: shows the progress of an upgrade, or finalizes it.

use super::nodes;
use crate::commands::replication::rules;
use crate::{CommandResult, Context, Exit};
use clap::Args;
use cryptorun_core::model::rules::RuleDiff;
use cryptorun_core::wire::{ClusterStatus, NodeSeen, RuleAsked, RuleRequest, Versions};

#[derive(Clone, Debug, Args)]
pub struct Upgrade {
    /// Request the next cluster version; older programs cannot join afterwards
    #[arg(long)]
    finalise: bool,
    /// Reason, for the audit log
    #[arg(long, value_name = "TEXT", requires = "finalise")]
    reason: Option<String>,
}

pub async fn run(args: Upgrade, context: &mut Context) -> CommandResult {
    let status: ClusterStatus = context.client.get("/v1/cluster").await?;
    let nodes: Vec<NodeSeen> = context.client.get("/v1/cluster/nodes").await?;
    let to = status.version + 1;
    let lacking: Vec<u64> = nodes
        .iter()
        .filter(|node| !supports_cluster_version(node, to))
        .map(|node| node.node)
        .collect();
    if !args.finalise {
        context.show(&nodes, |list, screen| {
            format!(
                "cluster version {}\n\n{}\n{}",
                status.version,
                nodes::table(list, &screen.terminal),
                next_step_hint(to, &lacking, list)
            )
        })?;
        return Ok(Exit::Done);
    }
    let request = RuleRequest { change: RuleAsked::ClusterVersion { to }, reason: args.reason };
    let change = RuleDiff::ClusterVersion { from: status.version, to };
    rules::request(request, change, &format!("finish the upgrade to cluster version {to}"), context)
        .await
}

fn supports_cluster_version(node: &NodeSeen, version: u32) -> bool {
    let versions: Option<Versions> = node.standing.as_ref().map(|standing| standing.versions);
    versions.is_some_and(|v| (v.min..=v.max).contains(&version))
}

fn next_step_hint(to: u32, lacking: &[u64], nodes: &[NodeSeen]) -> String {
    if lacking.len() == nodes.len() {
        return "no node supports a later version: nothing to finish\n".to_owned();
    }
    if lacking.is_empty() {
        return format!(
            "every node is ready for version {to}; to finish:\n   cryptorun cluster upgrade --finalise\n"
        );
    }
    let list: Vec<String> = lacking.iter().map(u64::to_string).collect();
    format!("not ready for version {to}: node {}; install the new program there\n", list.join(", "))
}
