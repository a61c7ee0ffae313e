//! Searches the audit log from the newest entry backwards, and verifies the log's hash chain.

use crate::cache::{Reading, ResponseCache};
use crate::monitor::NodeSnapshot;
use crate::page::PageAddress;
use cryptorun_core::model::audit::{AuditEntry, AuditFilter};
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::{AuditPage, AuditVerdict};
use cryptorun_view::args::parse_time_or_age;
use cryptorun_view::audit::{AuditGap, find, period_filter, verify_chain};
use cryptorun_view::client::CliClient;
use cryptorun_view::failure::Failure;
use std::sync::Arc;
use std::time::Duration;

pub const PAGE_ENTRIES: usize = 50;
/// The maximum number of entries that a node examines for one request.
const WINDOW_MAX: u64 = 10_000;
/// A search stops after examining this many entries, and the page then offers to continue the search.
const SEARCHED_MAX: u64 = 200_000;
const VERIFY_TIMEOUT: Duration = Duration::from_secs(120);

/// One page of search results.
#[derive(Debug, Default)]
pub struct Results {
    /// The matching entries, newest first.
    pub entries: Vec<AuditEntry>,
    /// The sequence number before which the next page continues, if there are older entries.
    pub before: Option<u64>,
    pub gaps: Vec<AuditGap>,
}

pub struct AuditSource {
    searches: ResponseCache<Results>,
    verdict: ResponseCache<AuditVerdict>,
}

impl Default for AuditSource {
    fn default() -> Self {
        Self {
            searches: ResponseCache::new(Duration::from_secs(1)),
            verdict: ResponseCache::new(Duration::from_secs(15)),
        }
    }
}

impl AuditSource {
    pub async fn search(&self, page: &PageAddress, snapshot: &NodeSnapshot) -> Reading<Results> {
        self.searches.get(&page.link(), |_| search(page.clone(), snapshot.client.clone())).await
    }

    pub async fn verdict(&self, snapshot: &NodeSnapshot) -> Reading<AuditVerdict> {
        self.verdict.get("", |previous| verify(previous, snapshot.client.clone())).await
    }
}

/// Returns the last time of a search. A date includes its whole day.
pub fn period_end(page: &PageAddress) -> Result<Option<WallTime>, Failure> {
    let end = |text: &str| match WallTime::parse(&format!("{text}T23:59:59.999Z")) {
        Ok(end_of_day) => Ok(end_of_day),
        Err(_) => parse_time_or_age(text),
    };
    page.get("until").map(end).transpose()
}

async fn search(page: PageAddress, client: CliClient) -> Result<Results, Failure> {
    let since = page.get("since").map(parse_time_or_age).transpose()?;
    let search = page.get("search").map(str::to_owned);
    let filter = AuditFilter { search, ..period_filter(since, period_end(&page)?)? };
    let AuditPage { start, end, .. } = client.get("/v1/audit?limit=1").await?;
    let before = page.get("before").and_then(|it| it.parse().ok()).unwrap_or(u64::MAX);
    let newest = end.seq.min(before.saturating_sub(1));
    let (mut results, mut last, mut window) = (Results::default(), newest, PAGE_ENTRIES as u64);
    while last > start.seq && results.entries.len() < PAGE_ENTRIES && newest - last < SEARCHED_MAX {
        let first = last.saturating_sub(window).max(start.seq) + 1;
        let found = find(&filter, first, Some(last), &client).await?;
        let missing = PAGE_ENTRIES - results.entries.len();
        results.entries.extend(found.entries.into_iter().rev().take(missing));
        results.gaps.extend(found.gaps);
        (last, window) = (first - 1, WINDOW_MAX.min(window * 20));
    }
    let before = results.entries.get(PAGE_ENTRIES - 1).map_or(last + 1, |oldest| oldest.seq);
    results.before = (before > start.seq + 1).then_some(before);
    Ok(results)
}

/// Verifies the hash chain as `audit verify` does, but downloads only the entries that are not yet verified.
async fn verify(
    previous: Option<Arc<AuditVerdict>>,
    client: CliClient,
) -> Result<AuditVerdict, Failure> {
    let mut verdict: AuditVerdict =
        client.clone().within(VERIFY_TIMEOUT).get("/v1/audit/verify").await?;
    let (start, end) = (verdict.start, verdict.end);
    let verified =
        previous.filter(|it| it.broken_at.is_none() && (start.seq..=end.seq).contains(&it.end.seq));
    let extends_verified = match verified {
        Some(verified) => verify_chain(verified.end, end, &client).await?.is_none(),
        None => false,
    };
    if verdict.broken_at.is_none() && !extends_verified {
        verdict.broken_at = verify_chain(start, end, &client).await?;
    }
    Ok(verdict)
}
