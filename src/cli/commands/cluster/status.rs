//! `cluster status`: shows the members, the leader and each member's replication progress.

use crate::{CommandResult, Context, Exit};
use clap::Args;
use cryptorun_core::wire::ClusterStatus;
use cryptorun_view::render::status::format_read_header;
use cryptorun_view::render::table::Table;
use cryptorun_view::render::text::{NONE, or_none};
use cryptorun_view::terminal::TerminalInfo;

#[derive(Clone, Debug, Args)]
pub struct Status {
    /// Query only the first endpoint, which needs no quorum
    #[arg(long)]
    local: bool,
    /// Exit 1 if a member is missing, does not keep up or does not vote yet, or there is no leader
    #[arg(long)]
    check: bool,
}

pub async fn run(args: Status, context: &mut Context) -> CommandResult {
    if args.local {
        context.client = context.client.local();
    }
    let consistency = if args.local { "stale" } else { "linearizable" };
    let status: ClusterStatus =
        context.client.get(&format!("/v1/cluster?consistency={consistency}")).await?;
    context.show(&status, |status, screen| table(status, &screen.terminal))?;
    let is_healthy = status.at.leader.is_some()
        && status.at.voters_up == status.at.voters
        && status.members.iter().all(|it| it.voter);
    Ok(if args.check && !is_healthy { Exit::CheckFailed } else { Exit::Done })
}

fn table(status: &ClusterStatus, terminal: &TerminalInfo) -> String {
    let mut text = format_read_header(&status.at);
    let profile = status
        .timing
        .map(|t| format!("heartbeat {} · lease {}", t.heartbeat, t.ttl))
        .unwrap_or_else(|| "not initialized: cryptorun cluster init".to_owned());
    text.push_str(&format!(
        "id {} · version {} · incarnation {} · configuration {} · {profile}\n",
        or_none(status.id),
        status.version,
        status.incarnation,
        status.config_version
    ));
    text.push_str(&format!("state {} at {}\n\n", status.state_hash.short(), status.at.index));
    let mut table = Table::new(&["NODE", "REGION", "ROLE", "ON DISK", "ANSWERED"]);
    for member in &status.members {
        let role = match (member.leader, member.voter) {
            (true, _) => "leader",
            (false, true) => "voter",
            (false, false) => "learner",
        };
        table.row(&[
            &member.node,
            &member.region,
            &role,
            &or_none(member.matched),
            &member.answered.map_or(NONE.to_owned(), |ago| format!("{ago} ago")),
        ]);
    }
    text + &table.draw(terminal)
}
