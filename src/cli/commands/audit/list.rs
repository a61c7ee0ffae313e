//! `audit list`: lists audit entries, which record changes of ownership or rules, and refused requests.

use super::report_gaps;
use crate::output::audit as render;
use crate::{CommandResult, Context, Exit, Failure};
use clap::Args;
use cryptorun_core::model::audit::{AuditEntry, AuditFilter};
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::AuditPage;
use cryptorun_view::args::Format;
use cryptorun_view::audit::{AuditGap, find, period_filter};
use serde::Serialize;

#[derive(Clone, Debug, Args)]
pub struct List {
    /// Start at this entry
    #[arg(long, value_name = "SEQ")]
    from: Option<u64>,
    /// Maximum number of entries; the latest, unless --from is given
    #[arg(long, default_value_t = 50)]
    limit: u64,
    /// Only entries about this subject, such as warm/global or P-7
    #[arg(long)]
    subject: Option<String>,
    /// Only entries that contain all of these words, in any letter case
    #[arg(long, value_name = "WORDS")]
    search: Option<String>,
    /// Only entries from this time on
    #[arg(long, value_name = "TIME", value_parser = cryptorun_view::args::parse_time_or_age)]
    since: Option<WallTime>,
    /// Only entries up to this time
    #[arg(long, value_name = "TIME", value_parser = cryptorun_view::args::parse_time_or_age)]
    until: Option<WallTime>,
}

/// An entry whose time and actor are written as in the table, so that each has one column.
#[derive(Serialize)]
struct CsvRow<'a> {
    seq: u64,
    index: u64,
    at: String,
    actor: String,
    via: Option<u64>,
    action: &'a str,
    subject: &'a str,
    detail: &'a str,
    hash: &'a Hash,
}

impl<'a> CsvRow<'a> {
    fn of(entry: &'a AuditEntry) -> Self {
        let AuditEntry { seq, index, at, actor, via, action, subject, detail, hash } = entry;
        let (at, actor) = (at.wall.to_string(), actor.to_string());
        Self { seq: *seq, index: *index, at, actor, via: *via, action, subject, detail, hash }
    }
}

pub async fn run(args: List, context: &mut Context) -> CommandResult {
    let List { subject, search, since, until, .. } = args.clone();
    let filter = AuditFilter { mentioned_object: subject, search, ..period_filter(since, until)? };
    let (page, gaps) = match filter.is_empty() {
        true => {
            let from = args.from.map(|seq| format!("&from={seq}")).unwrap_or_default();
            let path = format!("/v1/audit?limit={}{from}", args.limit);
            (context.client.get(&path).await?, Vec::new())
        }
        false => search_entries(&filter, &args, context).await?,
    };
    if context.format == Format::Csv {
        context.show(&Vec::from_iter(page.entries.iter().map(CsvRow::of)), |_, _| String::new())?;
    } else {
        context.show(&page, |page, screen| render::page(page, &screen.terminal))?;
    }
    Ok(if report_gaps(&gaps, &mut context.screen) { Exit::CheckFailed } else { Exit::Done })
}

/// Searches the whole log, or from `--from` on, and returns the latest entries that match.
async fn search_entries(
    filter: &AuditFilter,
    args: &List,
    context: &Context,
) -> Result<(AuditPage, Vec<AuditGap>), Failure> {
    let mut found = find(filter, args.from.unwrap_or(1).max(1), None, &context.client).await?;
    found.entries.retain(|entry| args.subject.as_ref().is_none_or(|it| entry.subject == *it));
    let limit = usize::try_from(args.limit).unwrap_or(usize::MAX);
    found.entries.drain(..found.entries.len().saturating_sub(limit));
    let (start, end) = (found.start, found.end);
    Ok((AuditPage { entries: found.entries, start, end, through: None }, found.gaps))
}
