//! `audit report`: shows one promotion from request to outcome, based on the audit log.
//!
//! The audit entries, which are kept for at least two years, give the requester, approvals, denials, token grants,
//! outcome and phase durations. While the cluster has the promotion's record (it keeps the last thousand), the report
//! adds each step, the data loss, and what the approvers agreed to, such as the plan and the maximum loss.

use super::file::find_in_export;
use super::report_gaps;
use crate::invocation::{Context, show};
use crate::output::audit as render;
use crate::output::screen::Screen;
use crate::{CommandResult, Exit, Failure};
use clap::Args;
use cryptorun_core::model::audit::sentence::{RequestSummary, parse_approvals_missing};
use cryptorun_core::model::audit::{AuditEntry, AuditFilter};
use cryptorun_core::model::promotion::{PromotionId, PromotionOutcome};
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::time::{LogTime, Millis, Stamp};
use cryptorun_core::wire::PromotionStatus;
use cryptorun_view::args::Format;
use cryptorun_view::audit::{AuditGap, AuditMatches, find};
use serde::Serialize;
use std::path::PathBuf;
use std::str::FromStr;

#[derive(Clone, Debug, Args)]
pub struct ReportArgs {
    /// Promotion, such as P-7
    #[arg(value_parser = PromotionId::from_str)]
    id: PromotionId,
    /// Verify and read this export instead of querying the cluster
    #[arg(long, value_name = "FILE")]
    pub file: Option<PathBuf>,
}

/// The history of one promotion.
#[derive(Clone, Debug, Serialize)]
pub struct PromotionAudit {
    pub promotion: PromotionId,
    pub requester: Option<Actor>,
    /// Time of the request.
    pub opened: Option<Stamp>,
    /// The request and its reason; `None` if the request's audit entry is unavailable.
    pub asked: Option<RequestSummary>,
    /// Name of the outcome, once the promotion has ended.
    pub outcome: Option<String>,
    /// Explanation of the outcome.
    pub why: Option<String>,
    /// The duration of each phase of the promotion, measured by the replicated log's monotonic clock.
    pub phases: Vec<PhaseDuration>,
    /// Entries that mention the promotion, or concern its scope while it was open; oldest first.
    pub entries: Vec<AuditEntry>,
    /// The promotion's record, if the cluster still has it.
    pub record: Option<PromotionStatus>,
    /// Sequence number of the first entry searched.
    pub first: u64,
    /// Position of the last entry searched.
    pub end: Position,
    /// Ranges of entries that were unavailable.
    pub gaps: Vec<AuditGap>,
}

/// The interval between two milestones of a promotion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PhaseDuration {
    /// The name of the event that ended the phase, such as "lease granted".
    pub until: &'static str,
    pub took: Millis,
}

pub async fn run(args: ReportArgs, context: &mut Context) -> CommandResult {
    let id = args.id.to_string();
    let about = |what: &str| AuditFilter {
        mentioned_object: Some(what.to_owned()),
        ..AuditFilter::default()
    };
    let mut found = find(&about(&id), 1, None, &context.client).await?;
    if let Some(PromotionSpan { scope, request_seq, outcome_seq }) =
        promotion_span(&id, &found.entries)
    {
        let meanwhile = find(&about(&scope), request_seq, outcome_seq, &context.client).await?;
        for entry in meanwhile.entries {
            if entry.subject == scope && !found.entries.contains(&entry) {
                found.entries.push(entry);
            }
        }
        found.entries.sort_by_key(|entry| entry.seq);
    }
    let path = format!("/v1/promotions/{id}");
    let record = match context.client.get::<PromotionStatus>(&path).await {
        Ok(status) => Some(status),
        Err(Failure::Refused(problem)) if problem.name() == "not_found" => None,
        Err(failure) => return Err(failure),
    };
    let report = PromotionAudit::new(args.id, found, record)?;
    print(&report, context.format, &mut context.screen)
}

/// Builds the report from an export. Reads the file twice, because the scope is known only after finding the request.
pub fn run_offline(args: &ReportArgs, format: Format, screen: &mut Screen) -> CommandResult {
    let (id, file) = (args.id.to_string(), args.file.clone().unwrap_or_default());
    let named = find_in_export(&file, |entry| entry.mentions(&id))?;
    let span = promotion_span(&id, &named.entries);
    let found = find_in_export(&file, |entry| {
        let meanwhile = |span: &PromotionSpan| {
            let within =
                entry.seq >= span.request_seq && span.outcome_seq.is_none_or(|to| entry.seq <= to);
            within && entry.subject == span.scope
        };
        entry.mentions(&id) || span.as_ref().is_some_and(meanwhile)
    })?;
    let report = PromotionAudit::new(args.id, found, None)?;
    print(&report, format, screen)
}

fn print(report: &PromotionAudit, format: Format, screen: &mut Screen) -> CommandResult {
    show(format, screen, report, |report, screen| render::report(report, &screen.terminal))?;
    Ok(if report_gaps(&report.gaps, screen) { Exit::CheckFailed } else { Exit::Done })
}

/// A promotion's scope, and the sequence numbers of the entries that opened and ended it.
struct PromotionSpan {
    scope: String,
    request_seq: u64,
    outcome_seq: Option<u64>,
}

fn promotion_span(id: &str, entries: &[AuditEntry]) -> Option<PromotionSpan> {
    let request = find_request_entry(id, entries)?;
    let asked: RequestSummary = request.detail.parse().ok()?;
    let outcome_seq = outcome(id, entries).map(|entry| entry.seq);
    Some(PromotionSpan { scope: asked.scope.to_string(), request_seq: request.seq, outcome_seq })
}

fn find_request_entry<'e>(id: &str, entries: &'e [AuditEntry]) -> Option<&'e AuditEntry> {
    entries.iter().find(|entry| entry.action == "request" && entry.subject == id)
}

fn outcome<'e>(id: &str, entries: &'e [AuditEntry]) -> Option<&'e AuditEntry> {
    let is_end = |entry: &&AuditEntry| PromotionOutcome::NAMES.contains(&entry.action.as_str());
    entries.iter().filter(|entry| entry.subject == id).find(is_end)
}

impl PromotionAudit {
    fn new(
        promotion: PromotionId,
        found: AuditMatches,
        record: Option<PromotionStatus>,
    ) -> Result<Self, Failure> {
        let AuditMatches { entries, first, end, gaps, .. } = found;
        let id = promotion.to_string();
        if record.is_none() && !entries.iter().any(|entry| entry.has_subject(&id)) {
            return Err(Failure::usage_hint(
                format!("{id} does not appear in entries {first} to {}", end.seq),
                "list them with: cryptorun replication history, or cryptorun audit list",
            ));
        }
        let request = find_request_entry(&id, &entries);
        let ended = outcome(&id, &entries);
        Ok(Self {
            promotion,
            requester: request.map(|entry| entry.actor.clone()),
            opened: request.map(|entry| entry.at),
            asked: request.and_then(|entry| entry.detail.parse().ok()),
            outcome: ended.map(|entry| entry.action.clone()),
            why: ended.map(|entry| entry.detail.clone()),
            phases: phases(&id, &entries),
            entries,
            record,
            first,
            end,
            gaps,
        })
    }
}

/// Returns the durations between a promotion's milestones, such as its request and its approval. They are measured by
/// the replicated log's monotonic clock, because leaders' wall clocks can go backwards.
fn phases(id: &str, entries: &[AuditEntry]) -> Vec<PhaseDuration> {
    let own = || entries.iter().filter(|entry| entry.has_subject(id));
    let first = |action: &str| own().find(|entry| entry.action == action);
    let agreed = own().find(|entry| match entry.action.as_str() {
        "request" => entry.detail.parse::<RequestSummary>().is_ok_and(|asked| asked.missing == 0),
        "approve" => parse_approvals_missing(&entry.detail) == Some(0),
        _ => false,
    });
    let moments = [
        ("asked", first("request")),
        ("enough people", agreed),
        ("token reserved", first("reserve")),
        ("lease granted", first("grant")),
        ("the end", outcome(id, entries)),
    ];
    let moments: Vec<(&'static str, LogTime)> = moments
        .into_iter()
        .filter_map(|(name, entry)| entry.map(|entry| (name, entry.at.log)))
        .collect();
    let pairs = moments.windows(2);
    pairs.map(|pair| PhaseDuration { until: pair[1].0, took: pair[1].1.since(pair[0].1) }).collect()
}
