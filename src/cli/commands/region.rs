//! `cryptorun region`: drains, restores or fails over a whole region.

mod drain;
mod failover;
mod restore;

use crate::{CommandResult, Context, Failure};
use clap::Subcommand;
use cryptorun_core::model::drain::{Move, Stage};
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::DrainStatus;
use std::time::Duration;

#[derive(Clone, Debug, Subcommand)]
pub enum Verb {
    /// Request or approve the failover of all scopes of a lost region
    Failover(failover::Failover),
    /// Move all movable scopes out of a region and silence its alerts for a while
    Drain(drain::Drain),
    /// End a drain and move the region's scopes back
    Restore(restore::Restore),
}

pub async fn run(verb: Verb, context: &mut Context) -> CommandResult {
    match verb {
        Verb::Failover(args) => failover::run(args, context).await,
        Verb::Drain(args) => drain::run(args, context).await,
        Verb::Restore(args) => restore::run(args, context).await,
    }
}

const POLL_INTERVAL: Duration = Duration::from_millis(500);

fn drain_api_path(region: &RegionName) -> String {
    format!("/v1/regions/{region}/drain")
}

async fn fetch(region: &RegionName, context: &Context) -> Result<DrainStatus, Failure> {
    context.client.get(&drain_api_path(region)).await
}

/// Polls the drain status until `is_done` holds, printing scope moves as they happen. Returns `None` on timeout.
async fn poll_until(
    region: &RegionName,
    timeout: Option<Duration>,
    context: &mut Context,
    is_done: impl Fn(&DrainStatus) -> bool,
) -> Result<Option<DrainStatus>, Failure> {
    let begun = std::time::Instant::now();
    let mut before: Option<DrainStatus> = None;
    loop {
        match fetch(region, context).await {
            Ok(now) => {
                for line in before.iter().flat_map(|before| describe_moves(before, &now)) {
                    context.screen.print_stderr(line);
                }
                if is_done(&now) {
                    return Ok(Some(now));
                }
                before = Some(now);
            }
            // Keep polling through a leader change; the drain continues regardless.
            Err(Failure::Unreachable { .. }) => {}
            Err(failure) => return Err(failure),
        }
        if timeout.is_some_and(|timeout| begun.elapsed() >= timeout) {
            return Ok(None);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns one line for each scope that left or returned to the region between two polls.
fn describe_moves(before: &DrainStatus, now: &DrainStatus) -> Vec<String> {
    let holds = |status: &DrainStatus, it: &Move| status.moves.iter().any(|m| m.scope == it.scope);
    let gone = before.moves.iter().filter(|it| !holds(now, it));
    let come = now.moves.iter().filter(|it| !holds(before, it));
    let gone = gone.map(|it| format!("…  {} has left {}", it.scope, now.region));
    gone.chain(come.map(|it| format!("…  {} is back in {}", it.scope, now.region))).collect()
}

/// Returns whether every movable scope has left the region.
fn is_region_drained(status: &DrainStatus) -> bool {
    status.moves.iter().all(|it| it.stays)
}

/// Returns whether the drain has ended and all scopes that left have returned.
fn is_restored(status: &DrainStatus) -> bool {
    status.drain.as_ref().is_none_or(|drain| drain.stage == Stage::Back && drain.left.is_empty())
}

/// Returns a message suffix that names the scopes that cannot move, if any.
fn unmovable_scopes_note(status: &DrainStatus) -> String {
    let stay = status.moves.iter().filter(|it| it.stays);
    let stay: Vec<String> = stay.map(|it| it.scope.to_string()).collect();
    match stay.is_empty() {
        true => String::new(),
        false => format!("; {} stays and is not written while its worker is down", stay.join(", ")),
    }
}
