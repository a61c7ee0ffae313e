//! `audit verify`: verifies the hash chain and the signed approvals, of the cluster's audit log or of an export.

use super::approvals::{ApprovalCheck, ApprovalsVerdict};
use super::export::for_each_entry;
use super::file::{DamagedLine, ExportHeader, ExportReadError, open};
use super::{prove, roster};
use crate::invocation::{Context, show};
use crate::output::audit as render;
use crate::output::screen::Screen;
use crate::{CommandResult, Exit, Failure};
use clap::Args;
use cryptorun_core::model::audit::{Checkpoint, Signed};
use cryptorun_core::types::position::{Hash, Position};
use cryptorun_core::wire::{AuditPage, AuditVerdict};
use cryptorun_view::args::Format;
use cryptorun_view::audit::verify_chain;
use serde::Serialize;
use std::path::{Path, PathBuf};
use std::str::FromStr;

#[derive(Clone, Debug, Args)]
pub struct Verify {
    /// Export to verify offline [default: the cluster's audit log]
    #[arg(value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Hash of an entry, from a trusted source, that the export must contain
    #[arg(long, value_name = "HASH", value_parser = Hash::from_str, requires = "file")]
    head: Option<Hash>,
    /// Saved checkpoint that the cluster's audit log must extend
    #[arg(long, value_name = "FILE", conflicts_with = "file")]
    checkpoint: Option<PathBuf>,
    /// Hash of a roster entry, from a trusted source, that the roster must contain
    #[arg(long, value_name = "HASH", value_parser = Hash::from_str)]
    roster: Option<Hash>,
}

/// Result of verifying the cluster's audit log.
#[derive(Serialize)]
struct ClusterVerdict {
    #[serde(flatten)]
    chain: AuditVerdict,
    #[serde(skip_serializing_if = "Option::is_none")]
    approvals: Option<ApprovalsVerdict>,
}

pub async fn run(args: Verify, context: &mut Context) -> CommandResult {
    let mut verdict: AuditVerdict = context.client.get("/v1/audit/verify").await?;
    if verdict.broken_at.is_none() {
        // Verify locally too: a node that tampered with its audit log would not report it.
        verdict.broken_at = verify_chain(verdict.start, verdict.end, &context.client).await?;
    }
    if let (Some(path), None) = (&args.checkpoint, verdict.broken_at) {
        let (seq, line) = verify_checkpoint(path, verdict.start, context).await?;
        context.screen.print_stderr(line);
        verdict.broken_at = seq;
    }
    let approvals = match verdict.broken_at {
        None => verify_approvals(&verdict, args.roster, context).await?,
        Some(_) => None,
    };
    let is_valid = verdict.broken_at.is_none() && approvals.iter().all(|it| it.failures.is_empty());
    context.show(
        &ClusterVerdict { chain: verdict, approvals },
        |ClusterVerdict { chain, approvals }, _| {
            format_chain_verdict(chain)
                + &approvals.as_ref().map(render::approvals).unwrap_or_default()
        },
    )?;
    Ok(if is_valid { Exit::Done } else { Exit::CheckFailed })
}

async fn verify_approvals(
    AuditVerdict { start, end, .. }: &AuditVerdict,
    trusted: Option<Hash>,
    context: &mut Context,
) -> Result<Option<ApprovalsVerdict>, Failure> {
    let roster = roster::fetch(start.seq, end.seq, context).await?;
    let Some(mut check) = ApprovalCheck::new(roster.as_ref(), trusted, start.seq + 1) else {
        return Ok(None);
    };
    let add = |entry| {
        check.add(&entry);
        Ok(())
    };
    for_each_entry(*start, *end, context, add).await?;
    Ok(Some(check.finish()))
}

fn format_chain_verdict(verdict: &AuditVerdict) -> String {
    match verdict.broken_at {
        None => {
            let AuditVerdict { checked, start, end, .. } = verdict;
            let begins = match start.seq {
                0 => String::new(),
                last => format!(" · entries up to {last} were pruned"),
            };
            format!(
                "audit chain ok ({checked} entries, verified by the node and locally) · ends at {} with \
                 {}{begins}\n",
                end.seq, end.hash
            )
        }
        Some(seq) => format!(
            "AUDIT CHAIN BROKEN at entry {seq}: it was edited, is missing or out of order\n"
        ),
    }
}

/// Checks that the cluster's audit log extends a saved checkpoint. Returns the checkpoint's sequence number if the
/// check fails, and a message in either case.
async fn verify_checkpoint(
    path: &Path,
    start: Position,
    context: &Context,
) -> Result<(Option<u64>, String), Failure> {
    let signed: Signed = prove::read_json_file(path)?;
    let Checkpoint { end, at, .. } = &signed.checkpoint;
    let (seq, shown) = (end.seq, path.display());
    let signer = match prove::verify_checkpoint_signature(&signed, context.ca.as_deref())? {
        Ok(signer) => signer,
        Err(why) => return Ok((Some(seq), format!("{shown} proves nothing: {why}"))),
    };
    let by = format!("{} on {at}", signer.id);
    if seq < start.seq {
        return Err(Failure::check_hint(
            format!(
                "entry {seq}, which {by} signed, was pruned: the audit log begins at {}",
                start.seq + 1
            ),
            "use a later checkpoint",
        ));
    }
    let page: AuditPage = context.client.get(&format!("/v1/audit?from={seq}&limit=1")).await?;
    let same =
        *end == start || page.entries.first().is_some_and(|e| (e.seq, e.hash) == (seq, end.hash));
    Ok(match same || seq == 0 {
        true => (None, format!("it extends entry {seq}, which {by} signed")),
        false => (Some(seq), format!("entry {seq} IS NOT THE ONE that {by} signed")),
    })
}

/// Result of verifying an export.
#[derive(Clone, Debug, Default, Serialize)]
pub struct FileVerdict {
    pub file: PathBuf,
    /// The file's header, if it was readable.
    pub of: Option<ExportHeader>,
    /// Number of verified entries.
    pub checked: u64,
    /// The trusted hash given with `--head`.
    pub head: Option<Hash>,
    /// Sequence number of the entry whose hash is `head`.
    pub head_at: Option<u64>,
    /// The first damaged line, if any.
    pub damage: Option<Box<DamagedLine>>,
    /// The result for the signed approvals, if the file is intact and has or should have a roster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub approvals: Option<ApprovalsVerdict>,
}

/// Verifies an export file.
pub fn run_offline(args: Verify, format: Format, screen: &mut Screen) -> CommandResult {
    let file = args.file.unwrap_or_default();
    let mut verdict = FileVerdict { head: args.head, ..FileVerdict::default() };
    match verify_export_file(&file, args.roster, &mut verdict) {
        Ok(()) => {}
        Err(ExportReadError::Damaged(damage)) => verdict.damage = Some(damage),
        Err(ExportReadError::Unreadable(failure)) => return Err(failure),
    }
    verdict.file = file;
    let is_valid = verdict.damage.is_none()
        && verdict.head.is_some() == verdict.head_at.is_some()
        && verdict.approvals.iter().all(|it| it.failures.is_empty());
    show(format, screen, &verdict, |verdict, _| render::format_file_verdict(verdict))?;
    Ok(if is_valid { Exit::Done } else { Exit::CheckFailed })
}

fn verify_export_file(
    file: &Path,
    trusted: Option<Hash>,
    verdict: &mut FileVerdict,
) -> Result<(), ExportReadError> {
    let mut reader = open(file)?;
    verdict.of = Some(reader.header().clone());
    let mut check = ApprovalCheck::new(reader.roster(), trusted, reader.header().first());
    while let Some(entry) = reader.next_entry()? {
        check.iter_mut().for_each(|check| check.add(&entry));
        verdict.checked += 1;
        if verdict.head == Some(entry.hash) {
            verdict.head_at = Some(entry.seq);
        }
    }
    verdict.approvals = check.map(ApprovalCheck::finish);
    Ok(())
}
