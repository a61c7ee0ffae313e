//! `cluster nodes`: shows each node's own status, and whether the nodes' states agree.

use crate::{CommandResult, Context, Exit};
use clap::Args;
use cryptorun_core::wire::{NodeSeen, NodeStatus};
use cryptorun_view::render::table::Table;
use cryptorun_view::render::text::{NONE, or_none};
use cryptorun_view::terminal::TerminalInfo;

#[derive(Clone, Debug, Args)]
pub struct Nodes {
    /// Exit 1 if a node does not respond, does not keep up, has a full or slow disk or has a different state
    #[arg(long)]
    check: bool,
}

pub async fn run(args: Nodes, context: &mut Context) -> CommandResult {
    let nodes: Vec<NodeSeen> = context.client.get("/v1/cluster/nodes").await?;
    context.show(&nodes, |nodes, screen| table(nodes, &screen.terminal))?;
    let is_healthy = |node: &NodeSeen| {
        node.standing.is_some() && describe_problem(node).is_none() && node.agrees != Some(false)
    };
    let all_healthy = !nodes.is_empty() && nodes.iter().all(is_healthy);
    Ok(if args.check && !all_healthy { Exit::CheckFailed } else { Exit::Done })
}

/// Returns a one-line description of the node's problem, if it has one.
fn describe_problem(node: &NodeSeen) -> Option<String> {
    let Some(status) = &node.standing else { return node.cause.clone() };
    let no_quorum = status.quorum_lost.map(|span| format!("it has had no quorum for {span}"));
    status.no_space.clone().or(describe_condition(status)).or(no_quorum)
}

/// Returns the problem that a node has diagnosed in itself.
pub fn describe_condition(status: &NodeStatus) -> Option<String> {
    status.problem.as_ref().map(|problem| format!("it {problem}"))
}

/// Renders the node table, which `cluster upgrade` also shows.
pub fn table(nodes: &[NodeSeen], terminal: &TerminalInfo) -> String {
    let mut table =
        Table::new(&["NODE", "REGION", "PROGRAM", "VERSIONS", "APPLIED", "STATE", "DISK"])
            .text_column("CAUSE");
    for node in nodes {
        let field =
            |show: fn(&NodeStatus) -> String| node.standing.as_ref().map_or(NONE.to_owned(), show);
        let state = match (node.agrees, node.compared) {
            (Some(true), Some(index)) => format!("same at {index}"),
            (Some(false), Some(index)) => format!("DIFFERS at {index}"),
            _ => NONE.to_owned(),
        };
        table.row(&[
            &node.node,
            &node.region,
            &field(|s| s.program.clone()),
            &field(|s| format!("{}–{}", s.versions.min, s.versions.max)),
            &field(|s| s.applied.to_string()),
            &state,
            &or_none(node.standing.as_ref().and_then(|s| s.disk.clone())),
            &describe_problem(node).unwrap_or_default(),
        ]);
    }
    table.draw(terminal)
}
