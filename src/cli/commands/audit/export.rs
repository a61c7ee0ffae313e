//! `audit export`: writes a range of the audit log to a file that can be verified offline.

use super::file::{ExportHeader, ExportLine, FORMAT, FORMAT_WITH_ROSTER};
use super::roster;
use crate::output::line_file::LineFileWriter;
use crate::{CommandResult, Context, Exit, Failure};
use clap::Args;
use cryptorun_core::model::audit::{AuditEntry, verify};
use cryptorun_core::model::config::ClusterId;
use cryptorun_core::types::position::{Hash, Position};
use cryptorun_core::wire::{AuditPage, ClusterStatus};
use cryptorun_view::args::shell_quote;
use cryptorun_view::audit::PAGE_MAX;
use serde::Serialize;
use std::path::PathBuf;

/// Maximum number of progress lines printed to a terminal.
const PROGRESS_STEPS: u64 = 10;

#[derive(Clone, Debug, Args)]
pub struct Export {
    /// First entry [default: the oldest]
    #[arg(long, value_name = "SEQ", value_parser = clap::value_parser!(u64).range(1..))]
    from: Option<u64>,
    /// Last entry [default: the newest]
    #[arg(long, value_name = "SEQ")]
    to: Option<u64>,
    /// Output file, which must not exist
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
}

/// Summary of a finished export.
#[derive(Clone, Debug, Serialize)]
struct ExportSummary {
    file: PathBuf,
    cluster: String,
    id: ClusterId,
    /// Sequence number of the first entry.
    first: u64,
    /// The last entry, with the hash of the chain up to it.
    last: Position,
    /// The hash of the roster's first entry, if there is a roster.
    #[serde(skip_serializing_if = "Option::is_none")]
    roster: Option<Hash>,
}

pub async fn run(args: Export, context: &mut Context) -> CommandResult {
    let mut writer = LineFileWriter::create(&args.out)?; // Fail on a bad path before sending any request.
    let mut header = build_export_header(&args, context).await?;
    let mut roster_entries = Vec::new();
    if let Some(roster) = roster::fetch(header.before.seq, header.last.seq, context).await? {
        (header.format, header.roster) = (FORMAT_WITH_ROSTER, Some(roster.span));
        roster_entries = roster.entries;
    }
    let roster = roster_entries.first().map(|signed| signed.statement.hash());
    writer.write_line(&ExportLine::CryptorunAudit(header.clone()))?;
    roster_entries
        .into_iter()
        .try_for_each(|signed| writer.write_line(&ExportLine::Roster(signed)))?;
    let write = |entry| writer.write_line(&ExportLine::Entry(entry));
    for_each_entry(header.before, header.last, context, write).await?;
    writer.finish()?;
    let is_under_roster = header.roster.is_some_and(|span| span.last > 0);
    let written = ExportSummary {
        file: args.out,
        first: header.first(),
        cluster: header.cluster,
        id: header.id,
        last: header.last,
        roster,
    };
    context.show(&written, |written, _| {
        let ExportSummary { file, cluster, id, first, last, roster } = written;
        let roster = roster
            .filter(|_| is_under_roster)
            .map(|hash| format!(" --roster {hash}"))
            .unwrap_or_default();
        let (file, word) = (file.display(), shell_quote(file.display()));
        format!(
            "audit of {cluster} ({id}), entries {first} to {}, ends with {}\nin {file}\n\
             check it anywhere with: cryptorun audit verify {word} --head {}{roster}\n",
            last.seq, last.hash, last.hash
        )
    })?;
    Ok(Exit::Done)
}

/// Builds the export's header, which determines the first and last audit entry before any entry is written.
async fn build_export_header(args: &Export, context: &Context) -> Result<ExportHeader, Failure> {
    let cluster: ClusterStatus = context.client.get("/v1/cluster").await?;
    let Some(id) = cluster.id else {
        return Err(Failure::usage_hint(
            "there is no audit log yet: the cluster is not initialized",
            "cryptorun cluster init",
        ));
    };
    let newest: AuditPage = context.client.get("/v1/audit?limit=1").await?;
    let (first, end) = (newest.start.seq + 1, newest.end.seq);
    let (from, to) = (args.from.unwrap_or(first), args.to.unwrap_or(end));
    if from < first || to > end || from > to {
        return Err(Failure::usage_hint(
            format!("no entries {from} to {to}: the audit holds {first} to {end}"),
            "choose --from and --to within that range",
        ));
    }
    let before = match from == first {
        true => newest.start,
        false => fetch_position(from - 1, context).await?,
    };
    let last = fetch_position(to, context).await?;
    let (cluster, taken) = (cluster.at.cluster, cluster.at.wall);
    Ok(ExportHeader { format: FORMAT, cluster, id, taken, before, last, roster: None })
}

/// Fetches audit entry `seq` and returns its position in the hash chain (sequence number and hash), without verifying
/// the hash.
async fn fetch_position(seq: u64, context: &Context) -> Result<Position, Failure> {
    let page: AuditPage = context.client.get(&format!("/v1/audit?from={seq}&limit=1")).await?;
    match page.entries.first() {
        Some(entry) if entry.seq == seq => Ok(Position { seq, hash: entry.hash }),
        first => Err(gap_error(seq, first.map(|entry| entry.seq))),
    }
}

/// Fetches the entries after `before` up to `last` page by page, and passes each to `take` once its page is verified.
pub(super) async fn for_each_entry(
    before: Position,
    last: Position,
    context: &mut Context,
    mut take: impl FnMut(AuditEntry) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let (mut at, mut reported_step) = (before, 0);
    while at.seq < last.seq {
        let (next, limit) = (at.seq + 1, PAGE_MAX.min(last.seq - at.seq));
        let path = format!("/v1/audit?from={next}&limit={limit}");
        let page: AuditPage = context.client.get(&path).await?;
        check_contiguous(next, &page.entries)?;
        at = verify(at, &page.entries).map_err(broken_chain_error)?;
        page.entries.into_iter().try_for_each(&mut take)?;
        let tenth = (at.seq - before.seq) * PROGRESS_STEPS / (last.seq - before.seq);
        if tenth > reported_step && context.screen.terminal.stderr_terminal {
            reported_step = tenth;
            let (first, last) = (before.seq + 1, last.seq);
            context.screen.print_stderr(format_args!("entry {} of {first} to {last}", at.seq));
        }
    }
    if at == last { Ok(()) } else { Err(broken_chain_error(last.seq)) }
}

/// Checks that a page is not empty, starts at entry `next` and has no gaps.
fn check_contiguous(next: u64, entries: &[AuditEntry]) -> Result<(), Failure> {
    if entries.is_empty() {
        return Err(gap_error(next, None));
    }
    let hole = (next..).zip(entries).find(|(seq, entry)| entry.seq != *seq);
    hole.map_or(Ok(()), |(seq, entry)| Err(gap_error(seq, Some(entry.seq))))
}

fn gap_error(missing: u64, then: Option<u64>) -> Failure {
    let (what, around) = match then.filter(|then| *then > missing) {
        Some(then) if then - 1 > missing => {
            (format!("entries {missing} to {} are", then - 1), Some(then + 1))
        }
        Some(then) => (format!("entry {missing} is"), Some(then + 1)),
        None => (format!("entry {missing} and what follows are"), None),
    };
    let mut hint = "ask another node: --endpoints HOST:PORT".to_owned();
    if let Some(from) = around {
        hint.push_str(&format!("\n      or export what comes after it: --from {from}"));
    }
    if missing > 1 {
        hint.push_str(&format!("\n      or what comes before it: --to {}", missing - 1));
    }
    Failure::check_hint(format!("{what} not available from this node; nothing was written"), hint)
}

fn broken_chain_error(seq: u64) -> Failure {
    Failure::check_hint(
        format!("entry {seq} is edited, missing or out of order on this node; nothing was written"),
        "run `cryptorun audit verify` against each of --endpoints",
    )
}
