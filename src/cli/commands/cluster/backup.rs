//! `cluster snapshot`: saves the cluster's state, as a snapshot on the node's disk or as a backup file.

pub mod file;

use crate::output::line_file::LineFileWriter;
use crate::{CommandResult, Context, Exit, Failure};
use clap::Args;
use cryptorun_core::types::position::Hash;
use cryptorun_core::wire::{AuditPage, Backup};
use cryptorun_view::args::ClientArgs;
use cryptorun_view::audit::PAGE_MAX;
use cryptorun_view::client::CliClient;
use file::BackupLine;
use serde::Serialize;
use std::path::{Path, PathBuf};

#[derive(Clone, Debug, Args)]
pub struct Snapshot {
    /// Backup file, which must not exist; without it, the node writes a local snapshot
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
    /// Save the first endpoint's own state, which needs no quorum
    #[arg(long, requires = "to")]
    local: bool,
}

/// Summary of a finished backup.
#[derive(Clone, Debug, Serialize)]
pub struct BackupSummary {
    pub file: PathBuf,
    pub hash: Hash,
    pub cluster: String,
    pub index: u64,
    pub records: usize,
    pub audit: u64,
}

pub async fn run(args: Snapshot, context: &mut Context) -> CommandResult {
    let Some(path) = args.to else {
        let nothing = serde_json::json!({});
        let accepted = context.post("/v1/cluster/snapshot", &nothing).await?;
        context.show(&accepted, |accepted, _| format!("written at index {}\n", accepted.index))?;
        return Ok(Exit::Done);
    };
    let (client, route, consistency) = match context.client.endpoints().first() {
        Some(first) if args.local => {
            (context.client.at(first), "/v1/cluster/backup?alone=true", "stale")
        }
        _ => (context.client.clone(), "/v1/cluster/backup", "linearizable"),
    };
    let written = write(&path, client.get(route).await?, &client, consistency).await?;
    context.show(&written, |written, _| {
        let BackupSummary { file, hash, cluster, index, records, audit } = written;
        let contents = format!("{records} records, {audit} audit entries");
        let (hash, file) = (hash.short(), file.display());
        format!("backup {hash} of {cluster} at index {index}: {contents}\nin {file}\n")
    })?;
    Ok(Exit::Done)
}

/// Saves the cluster's state to a new file, as `cluster snapshot --to` does.
///
/// # Errors
/// Fails if the cluster is unreachable or refuses, or if the file cannot be written.
pub async fn save_cluster_state(args: &ClientArgs, path: &Path) -> Result<(), Failure> {
    let client = cryptorun_view::client::connect(args)?;
    write(path, client.get("/v1/cluster/backup").await?, &client, "linearizable").await.map(drop)
}

/// Writes `backup` to a file, fetching the older retained audit entries that it does not include.
pub async fn write(
    path: &Path,
    mut backup: Backup,
    client: &CliClient,
    consistency: &str,
) -> Result<BackupSummary, Failure> {
    let mut writer = LineFileWriter::create(path)?;
    let (records, newest) =
        (std::mem::take(&mut backup.records), std::mem::take(&mut backup.audit));
    let (cluster, index, start) = (backup.cluster.clone(), backup.index, backup.start);
    writer.write_line(&BackupLine::CryptorunBackup(Box::new(backup)))?;
    let first_kept = newest.first().map_or(u64::MAX, |entry| entry.seq);
    let mut next = start.seq + 1;
    while next < first_kept && first_kept != u64::MAX {
        let limit = PAGE_MAX.min(first_kept - next);
        let path = format!("/v1/audit?from={next}&limit={limit}&consistency={consistency}");
        let page: AuditPage = client.get(&path).await?;
        if page.entries.first().is_none_or(|entry| entry.seq != next) {
            return Err(Failure::usage_hint(
                format!("audit entry {next} is not available from this node"),
                "try another node: --endpoints HOST:PORT",
            ));
        }
        for entry in page.entries {
            next = entry.seq + 1;
            writer.write_line(&BackupLine::Audit(entry))?;
        }
    }
    let audit = newest.last().map_or(0, |entry| entry.seq - start.seq);
    for entry in newest {
        writer.write_line(&BackupLine::Audit(entry))?;
    }
    let count = records.len();
    for record in records {
        writer.write_line(&BackupLine::Record(record))?;
    }
    let hash = writer.finish()?;
    Ok(BackupSummary { file: path.to_owned(), hash, cluster, index, records: count, audit })
}
