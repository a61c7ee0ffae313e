//! Searches and verifies the cluster's audit log, one page at a time.
//!
//! Invariant: a search covers every retained entry in its range, or reports the unavailable ones as gaps.

use crate::client::{CliClient, query};
use crate::failure::Failure;
use cryptorun_core::model::audit::{AuditEntry, AuditFilter, verify};
use cryptorun_core::types::position::Position;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::AuditPage;
use futures_util::stream::{self, StreamExt};
use serde::Serialize;
use std::pin::pin;

/// An inclusive range of audit entries that the node could not supply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct AuditGap {
    pub from: u64,
    pub to: u64,
}

impl std::fmt::Display for AuditGap {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.from == self.to {
            true => write!(f, "entry {} is", self.from),
            false => write!(f, "entries {} to {} are", self.from, self.to),
        }
    }
}

/// The result of an audit search, and the range that it covered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditMatches {
    /// Matching entries, oldest first.
    pub entries: Vec<AuditEntry>,
    /// The sequence number and chain hash of the audit entry that precedes the oldest retained entry; see
    /// [`AuditPage`].
    pub start: Position,
    /// Sequence number of the first entry searched.
    pub first: u64,
    /// The sequence number and chain hash of the last audit entry that was searched.
    pub end: Position,
    /// Ranges of entries that were unavailable.
    pub gaps: Vec<AuditGap>,
}

/// Returns an audit filter for a time period. Fails if the period ends before it starts, because an empty result would
/// be misleading.
pub fn period_filter(
    since: Option<WallTime>,
    until: Option<WallTime>,
) -> Result<AuditFilter, Failure> {
    match since.zip(until) {
        Some((since, until)) if since > until => {
            Err(Failure::usage(format!("the period's end, {until}, is before its start, {since}")))
        }
        _ => Ok(AuditFilter { since, until, ..AuditFilter::default() }),
    }
}

/// Returns all entries that match `filter`, from sequence number `first` up to `to` or the end of the chain.
pub async fn find(
    filter: &AuditFilter,
    first: u64,
    to: Option<u64>,
    client: &CliClient,
) -> Result<AuditMatches, Failure> {
    let params = filter_query(filter);
    let mut found = AuditMatches { first, ..AuditMatches::default() };
    let mut next = first;
    loop {
        let path = format!("/v1/audit?from={next}&limit={PAGE_MAX}{params}");
        let page: AuditPage = client.get(&path).await?;
        (found.start, found.end) = (page.start, page.end);
        found.first = found.first.max(page.start.seq + 1);
        let last = to.unwrap_or(u64::MAX).min(page.end.seq);
        // A page without a filter does not say how far the node searched.
        let through = page.through.unwrap_or_else(|| last_contiguous(&page.entries, next));
        let seen = page.entries.into_iter().filter(|e| e.seq <= through.min(last));
        found.entries.extend(seen.filter(|entry| filter.matches(entry)));
        next = match through >= next {
            true => through + 1,
            false if next > last => return Ok(found),
            false => {
                let after = first_after_gap(next, client).await?.unwrap_or(last + 1);
                found.gaps.push(AuditGap { from: next, to: last.min(after - 1) });
                after
            }
        };
        if next > last {
            return Ok(found);
        }
    }
}

/// Returns the last sequence number of the contiguous run that starts at `next`, or `next - 1` if that entry is
/// missing.
fn last_contiguous(entries: &[AuditEntry], next: u64) -> u64 {
    entries.iter().fold(next - 1, |at, entry| if entry.seq == at + 1 { at + 1 } else { at })
}

/// Returns the sequence number of the first available entry after the gap at `next`.
async fn first_after_gap(next: u64, client: &CliClient) -> Result<Option<u64>, Failure> {
    let page: AuditPage = client.get(&format!("/v1/audit?from={next}&limit=1")).await?;
    Ok(page.entries.first().map(|entry| entry.seq).filter(|seq| *seq > next))
}

fn filter_query(filter: &AuditFilter) -> String {
    let parameters = [
        ("by", filter.by.as_ref().map(ToString::to_string)),
        ("about", filter.mentioned_object.clone()),
        ("search", filter.search.clone()),
        ("since", filter.since.map(|time| time.to_string())),
        ("until", filter.until.map(|time| time.to_string())),
    ];
    let encode =
        |(name, value): (&str, Option<String>)| Some(format!("&{name}={}", query(&value?)));
    parameters.into_iter().filter_map(encode).collect()
}

/// Downloads the entries after `at` up to `end`, and returns the first one that does not verify.
pub async fn verify_chain(
    mut at: Position,
    end: Position,
    client: &CliClient,
) -> Result<Option<u64>, Failure> {
    let page = async |from| {
        client.get::<AuditPage>(&format!("/v1/audit?from={from}&limit={PAGE_MAX}")).await
    };
    // Prefetch the next page while verifying the current one.
    let starts = (at.seq + 1..=end.seq).step_by(PAGE_MAX as usize);
    let mut pages = pin!(stream::iter(starts).map(page).buffered(2));
    while let Some(page) = pages.next().await {
        let mut page = page?;
        page.entries.retain(|entry| entry.seq <= end.seq);
        if page.entries.first().is_none_or(|first| first.seq != at.seq + 1) {
            return Ok(Some(at.seq + 1));
        }
        match verify(at, &page.entries) {
            Ok(reached) => at = reached,
            Err(seq) => return Ok(Some(seq)),
        }
    }
    let missing = (at.seq < end.seq).then_some(at.seq + 1);
    Ok(missing.or((at != end).then_some(at.seq)))
}

/// Maximum number of entries that a node returns per request.
pub const PAGE_MAX: u64 = 1000;
