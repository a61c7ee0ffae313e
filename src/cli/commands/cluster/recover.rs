//! `cluster recover`: saves a surviving node's state as a backup after a quorum is lost permanently.
//!
//! The command refuses to run while a quorum responds. Otherwise it queries each node directly and backs up the whole
//! log of the most advanced one. It changes no node; `cluster restore` creates the new cluster from the backup.

use super::backup;
use crate::{CommandResult, Context, Exit, Failure};
use clap::Args;
use cryptorun_core::wire::{Backup, ClusterStatus, NodeStatus};
use cryptorun_view::args::shell_quote;
use cryptorun_view::render::table::Table;
use cryptorun_view::render::text::NONE;
use cryptorun_view::terminal::TerminalInfo;
use serde::Serialize;
use std::path::PathBuf;

#[derive(Clone, Debug, Args)]
pub struct Recover {
    /// Save the most advanced node's state to this file, which must not exist; without it, only inspect
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

/// One endpoint's status, or the reason why it is unavailable.
#[derive(Clone, Debug, Serialize)]
struct EndpointStatus {
    endpoint: String,
    /// The node's own status; `None` if it did not respond.
    standing: Option<NodeStatus>,
    cause: Option<String>,
}

pub async fn run(args: Recover, context: &mut Context) -> CommandResult {
    let quorum = context.client.get::<ClusterStatus>("/v1/cluster?consistency=linearizable").await;
    if let Ok(status) = quorum
        && status.id.is_some()
    {
        return Err(Failure::usage_hint(
            format!(
                "{} of {} voters respond and form a quorum: there is nothing to recover",
                status.at.voters_up, status.at.voters
            ),
            "to replace a dead node: cryptorun cluster replace",
        ));
    }
    let statuses = query_endpoints(context).await;
    let best = most_advanced(&statuses).cloned();
    context.screen.write_result(&table(&statuses, &context.screen.terminal))?;
    let Some(best) = best else {
        return Err(Failure::usage_hint(
            "no node of an initialized cluster responds",
            "start one that still has its disk, or restore the last backup: cryptorun cluster restore",
        ));
    };
    let Some(standing) = &best.standing else { return Ok(Exit::CheckFailed) };
    context.screen.print_stderr(describe_most_advanced_node(standing));
    let Some(path) = args.to else {
        context.screen.print_stderr("to continue: cryptorun cluster recover --to FILE");
        return Ok(Exit::CheckFailed);
    };
    if !args.yes && !context.screen.confirm("are the unreachable nodes stopped permanently?") {
        return Err(Failure::usage_hint(
            "not confirmed; nothing was written",
            "in a script, confirm with --yes",
        ));
    }
    let client = context.client.at(&best.endpoint);
    let backup: Backup = client.get("/v1/cluster/backup?alone=true").await?;
    let beyond = backup.index.saturating_sub(backup.committed);
    let written = backup::write(&path, backup, &client, "stale").await?;
    context.show(&written, |written, _| {
        format!(
            "backup {} at index {}, {beyond} entries of it not known to be committed\nin {}\n\n\
             now stop this node, give all three empty disks, start them, and\n\
             \x20  cryptorun cluster restore --from {} --expect 3\n",
            written.hash.short(),
            written.index,
            written.file.display(),
            shell_quote(written.file.display())
        )
    })?;
    Ok(Exit::Done)
}

async fn query_endpoints(context: &Context) -> Vec<EndpointStatus> {
    let mut statuses = Vec::new();
    for endpoint in context.client.endpoints() {
        let answer = context.client.at(endpoint).get::<NodeStatus>("/v1/cluster/node").await;
        let (standing, cause) = match answer {
            Ok(standing) => (Some(standing), None),
            Err(failure) => (None, Some(failure.to_string())),
        };
        statuses.push(EndpointStatus { endpoint: endpoint.clone(), standing, cause });
    }
    statuses
}

/// Returns the initialized node with the most up-to-date log, which has every committed entry that any survivor has.
fn most_advanced(statuses: &[EndpointStatus]) -> Option<&EndpointStatus> {
    let is_initialized =
        |one: &&EndpointStatus| one.standing.as_ref().is_some_and(|s| s.cluster.is_some());
    statuses
        .iter()
        .filter(is_initialized)
        .max_by_key(|one| one.standing.as_ref().map(|s| (s.last_term, s.last)))
}

fn describe_most_advanced_node(best: &NodeStatus) -> String {
    let beyond = best.last.saturating_sub(best.applied);
    format!(
        "node {} in {} is the most advanced: {} entries applied, {beyond} more in its log.\nAn \
         acknowledged change is lost only if both lost nodes had it and this one did not. Every entry in \
         its log will count as committed.",
        best.node, best.region, best.applied
    )
}

fn table(statuses: &[EndpointStatus], terminal: &TerminalInfo) -> String {
    let mut table =
        Table::new(&["ENDPOINT", "NODE", "REGION", "APPLIED", "LAST IN LOG", "WITHOUT QUORUM"])
            .text_column("CAUSE");
    for one in statuses {
        let field =
            |show: fn(&NodeStatus) -> String| one.standing.as_ref().map_or(NONE.to_owned(), show);
        table.row(&[
            &one.endpoint,
            &field(|s| s.node.to_string()),
            &field(|s| s.region.to_string()),
            &field(|s| s.applied.to_string()),
            &field(|s| format!("{} of term {}", s.last, s.last_term)),
            &field(|s| s.quorum_lost.map_or(NONE.to_owned(), |span| span.to_string())),
            &one.cause.clone().unwrap_or_default(),
        ]);
    }
    table.draw(terminal)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_core::model::config::ClusterId;
    use cryptorun_core::types::time::WallTime;
    use cryptorun_core::wire::Versions;

    fn endpoint_status(node: u64, last: Option<(u64, u64)>) -> EndpointStatus {
        let standing = last.map(|(last_term, last)| NodeStatus {
            node,
            region: "us-east-1".into(),
            program: "0.1.0".to_owned(),
            versions: Versions::OWN,
            disk: None,
            cluster: Some(ClusterId(1)),
            empty: false,
            leads: false,
            term: 9,
            applied: 10,
            committed: 10,
            last,
            last_term,
            quorum_lost: None,
            no_space: None,
            condition: None,
            problem: None,
            unusable_drivers: Vec::new(),
            wall: WallTime(0),
        });
        EndpointStatus { endpoint: format!("n{node}:1"), standing, cause: None }
    }

    #[test]
    fn later_term_wins_over_longer_log() {
        let nodes = [
            endpoint_status(1, Some((3, 900))),
            endpoint_status(2, Some((4, 700))),
            endpoint_status(3, None),
        ];
        assert_eq!(most_advanced(&nodes).map(|one| one.endpoint.as_str()), Some("n2:1"));
        assert!(most_advanced(&[endpoint_status(3, None)]).is_none());
    }
}
