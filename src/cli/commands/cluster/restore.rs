//! `cluster restore`: creates a cluster from a backup, through any one of the new nodes.

use super::backup::file;
use crate::commands::signing::{current_roster, sign_rule};
use crate::{CommandResult, Context, Exit, Failure};
use clap::Args;
use cryptorun_client::api::transport::Method;
use cryptorun_client::worker_roster::WorkerRoster;
use cryptorun_core::model::audit::AuditEntry;
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::restore::NodeAddress;
use cryptorun_core::model::rules::RuleDiff;
use cryptorun_core::model::users::format_missing_approvers;
use cryptorun_core::wire::{
    Accepted, RegionStatus, RestoreFinishRequest, RestorePartRequest, RestoreRequest, SessionStatus,
};
use std::path::PathBuf;
use std::time::Duration;

/// Request timeout. The server waits within this one request for nodes that are still starting.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);
/// Target size of one uploaded part, well within a node's limits for a request body and a log entry.
const PART_BYTES: usize = 400 << 10;
/// How long the signature waits for workers, whose newer roster entries would void it.
const WORKERS_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, Args)]
pub struct Restore {
    /// Backup file
    #[arg(long, value_name = "FILE")]
    from: PathBuf,
    /// Number of nodes that must respond with empty disks
    #[arg(long, value_name = "N")]
    expect: u32,
    /// Node whose number or addresses differ from the backup's, as REGION=N,RAFT,API; can be repeated
    #[arg(long = "seat", value_name = "REGION=N,RAFT,API", value_parser = parse_node_address)]
    seats: Vec<NodeAddress>,
}

pub async fn run(args: Restore, context: &mut Context) -> CommandResult {
    let whole = file::read(&args.from)?;
    let (backup, header) = (whole.hash, whole.header);
    context.screen.print_stderr(format_args!(
        "backup {} of {} ({}), taken {} at index {}: {} records, {} audit entries",
        backup.short(),
        header.cluster,
        header.id,
        header.taken.wall,
        header.index,
        whole.records.len(),
        whole.audit.len()
    ));
    let client = context.client.clone().with_attempt(REQUEST_TIMEOUT);
    let (expect, begin, seats) = (args.expect, header.begin, args.seats.clone());
    let request = RestoreRequest { backup, expect, begin, seats };
    let begun = client.change(Method::Post, "/v1/cluster/restore", &request).await?;
    let next = next_part(&begun)?;
    let parts = split_into_parts(whole.audit, whole.records);
    let count = u32::try_from(parts.len()).unwrap_or(u32::MAX);
    for (part, (audit, records)) in (0..).zip(parts).skip_while(|(part, _)| *part < next) {
        let request = RestorePartRequest { backup, part, audit, records };
        client.change(Method::Post, "/v1/cluster/restore/parts", &request).await?;
        context.screen.print_stderr(format_args!("part {} of {count}", part + 1));
    }
    let request = RestoreFinishRequest { backup, parts: count, seats: args.seats };
    let mut accepted = client.change(Method::Post, "/v1/cluster/restore/finish", &request).await?;
    let is_waiting = matches!(accepted.outcome, Outcome::Rule { people_missing: 1.., .. });
    if is_waiting && matches!(current_roster(context).await, Ok(Some(_))) {
        wait_for_workers(context).await;
        let change = RuleDiff::Restore { from: header.id, backup, taken: header.taken };
        // The restore stands whether or not it is signed, so its result is printed either way.
        match sign_rule(accepted.clone(), change, context).await {
            Ok(signed) => accepted.outcome = signed.outcome,
            Err(failure) => context.screen.print_failure(&failure),
        }
    }
    let exit = match accepted.outcome {
        Outcome::Rule { people_missing: 0, .. } => Exit::Done,
        _ => Exit::Pending,
    };
    context.show(&accepted, |accepted, _| match &accepted.outcome {
        Outcome::Rule { id, people_missing } if *people_missing > 0 => format!(
            "restored at index {}; no lease is granted until it is approved by {}\n\x20  check:   \
             cryptorun status\n\x20  approve: cryptorun replication approve {id}\n",
            accepted.index,
            format_missing_approvers(*people_missing)
        ),
        _ => format!("restored at index {}\n", accepted.index),
    })?;
    Ok(exit)
}

/// Waits until the cluster has the roster entries that the workers have pinned since the backup.
async fn wait_for_workers(context: &mut Context) {
    context.screen.print_stderr("waiting for the workers, which may have newer roster entries");
    let caught_up = async {
        while !has_workers_entries(context).await.unwrap_or(false) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    if tokio::time::timeout(WORKERS_TIMEOUT, caught_up).await.is_err() {
        context.screen.print_stderr(
            "not all workers have responded; if one hands in a newer entry, the restore must be signed again",
        );
    }
}

async fn has_workers_entries(context: &Context) -> Result<bool, Failure> {
    let regions: Vec<RegionStatus> = context.client.get("/v1/regions").await?;
    let sessions: Vec<SessionStatus> = context.client.get("/v1/sessions").await?;
    let known = current_roster(context).await?.map_or(0, |roster| roster.number);
    for session in &sessions {
        let pinned: WorkerRoster =
            context.client.at(&session.addresses.api).get("/v1/roster").await?;
        if pinned.entry > known {
            return Ok(false);
        }
    }
    Ok(regions.iter().all(|it| sessions.iter().any(|session| session.region == it.region)))
}

/// Returns the index of the backup part that the cluster expects to be uploaded next. The index is above zero when an
/// interrupted restore resumes.
fn next_part(begun: &Accepted) -> Result<u32, Failure> {
    match begun.outcome {
        Outcome::Restoring { next } => Ok(next),
        _ => Err(Failure::usage_hint(
            "unexpected response to the start of the restore",
            "check the nodes' versions: cryptorun cluster nodes",
        )),
    }
}

type BackupPart = (Vec<AuditEntry>, Vec<String>);

/// Splits a backup deterministically, so that an interrupted restore can resume.
fn split_into_parts(audit: Vec<AuditEntry>, records: Vec<String>) -> Vec<BackupPart> {
    let mut parts: Vec<BackupPart> = vec![BackupPart::default()];
    let mut weight = 0;
    let mut fits = |parts: &mut Vec<BackupPart>, bytes: usize| {
        if weight > 0 && weight + bytes > PART_BYTES {
            parts.push(BackupPart::default());
            weight = 0;
        }
        weight += bytes;
    };
    for entry in audit {
        fits(&mut parts, 400 + entry.subject.len() + entry.detail.len());
        if let Some((entries, _)) = parts.last_mut() {
            entries.push(entry);
        }
    }
    for record in records {
        fits(&mut parts, record.len());
        if let Some((_, records)) = parts.last_mut() {
            records.push(record);
        }
    }
    parts
}

fn parse_node_address(text: &str) -> Result<NodeAddress, Failure> {
    let invalid = || {
        Failure::usage(format!(
            "'{text}' is not REGION=N,RAFT,API, as us-west-2=4,10.0.0.4:7401,10.0.0.4:7400"
        ))
    };
    let (region, rest) = text.split_once('=').ok_or_else(invalid)?;
    let [node, raft, api] = rest.split(',').collect::<Vec<_>>()[..] else { return Err(invalid()) };
    Ok(NodeAddress {
        region: cryptorun_view::args::parse_region(region)?,
        node: node.parse().map_err(|_| invalid())?,
        raft: raft.to_owned(),
        api: api.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_bounded_and_hold_everything_in_order() {
        let records: Vec<String> = (0..900).map(|n| format!("{n:01000}")).collect();
        let parts = split_into_parts(Vec::new(), records.clone());
        let bytes = |part: &BackupPart| part.1.iter().map(String::len).sum::<usize>();
        assert!(parts.len() > 1 && parts.iter().all(|part| bytes(part) <= PART_BYTES));
        let again: Vec<String> = parts.into_iter().flat_map(|(_, records)| records).collect();
        assert_eq!(again, records);
    }

    #[test]
    fn parses_node_address_argument() {
        let address = parse_node_address("us-west-2=4,h:1,h:2").unwrap();
        assert_eq!((address.region.as_str(), address.node), ("us-west-2", 4));
        assert!(parse_node_address("us-west-2").is_err());
        assert!(parse_node_address("us-west-2=x,h:1,h:2").is_err());
    }
}
