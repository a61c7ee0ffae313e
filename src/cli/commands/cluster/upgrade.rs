//! `cluster upgrade`: shows the progress of an upgrade.

use super::nodes;
use crate::{CommandResult, Context, Exit};
use cryptorun_core::wire::{ClusterStatus, NodeSeen};
use cryptorun_view::render::text::list;

pub async fn run(context: &mut Context) -> CommandResult {
    let status: ClusterStatus = context.client.get("/v1/cluster").await?;
    let nodes: Vec<NodeSeen> = context.client.get("/v1/cluster/nodes").await?;
    let absent = nodes.iter().filter(|it| it.standing.is_none());
    let next = match absent.map(|it| it.node).collect::<Vec<_>>() {
        absent if absent.is_empty() => "every node runs this cluster version".to_owned(),
        absent => format!("node {}: down, or not upgraded yet", list(absent)),
    };
    context.show(&nodes, |nodes, screen| {
        let table = nodes::table(nodes, &screen.terminal);
        format!("cluster version {}\n\n{table}\n{next}\n", status.version)
    })?;
    Ok(Exit::Done)
}
