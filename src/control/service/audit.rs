//! Audit log operations: paging, signed checkpoints, inclusion proofs and hash chain verification.

use super::{ReadQuery, Service};
use crate::problem::{ApiResult, RequestFailure};
use cryptorun_core::model::audit::{
    AuditEntry, AuditFilter, Checkpoint, Proof, ProofBuilder, Signed, verify,
};
use cryptorun_core::types::position::Position;
use cryptorun_core::wire::{AuditPage, AuditVerdict};
use cryptorun_platform::boxed;
use futures_util::stream::{self, StreamExt};
use std::pin::pin;

/// Selects a page of audit entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditQuery {
    /// The first sequence number. Defaults to the newest page, or to the oldest entry if a filter is set.
    pub from: Option<u64>,
    pub limit: Option<usize>,
    pub filter: AuditFilter,
}

/// Maximum number of entries in one response.
const PAGE_MAX: usize = 1000;
const PAGE_DEFAULT: usize = 100;
/// Maximum number of entries scanned for one filtered response: about 3 MB of disk reads at worst.
const SCAN_MAX: usize = 10 * PAGE_MAX;

impl Service {
    /// Handles `GET /v1/audit`.
    pub async fn audit(&self, page_query: AuditQuery, query: ReadQuery) -> ApiResult<AuditPage> {
        self.prepare_read(query).await?;
        let (start, end) = self.audit_span();
        let limit = page_query.limit.unwrap_or(PAGE_DEFAULT).clamp(1, PAGE_MAX);
        if !page_query.filter.is_empty() {
            let from = page_query.from.unwrap_or(1).max(start.seq + 1);
            return self.filtered_audit_page(from, limit, &page_query.filter, (start, end)).await;
        }
        let newest = (end.seq + 1).saturating_sub(limit as u64);
        let from = page_query.from.unwrap_or(newest).max(start.seq + 1);
        let entries = self.audit_entries(from, limit).await?;
        Ok(AuditPage { entries, start, end, through: None })
    }

    /// Returns the bounds of the audit log: the position just before the oldest retained entry, and the position of the
    /// newest entry.
    fn audit_span(&self) -> (Position, Position) {
        self.read_machine(|machine, _| (machine.audit_start().end, machine.audit_head().end))
    }

    /// Returns the entries that match `filter` among the next [`SCAN_MAX`] entries. Stops at a gap in the audit log, so
    /// that the client notices the gap.
    async fn filtered_audit_page(
        &self,
        from: u64,
        limit: usize,
        filter: &AuditFilter,
        (start, end): (Position, Position),
    ) -> ApiResult<AuditPage> {
        let mut entries = Vec::new();
        let mut through = from - 1;
        let last = end.seq.min(through.saturating_add(SCAN_MAX as u64));
        while through < last {
            let page = self.audit_entries(through + 1, PAGE_MAX).await?;
            let before = through;
            for entry in page {
                if entry.seq != through + 1 || entry.seq > last || entries.len() == limit {
                    break;
                }
                through = entry.seq;
                if filter.matches(&entry) {
                    entries.push(entry);
                }
            }
            if through == before {
                break; // The page is full, or the log has a gap.
            }
        }
        Ok(AuditPage { entries, start, end, through: Some(through) })
    }

    /// Reads recent entries from the state machine and older ones from this node's audit files.
    async fn audit_entries(&self, from: u64, max: usize) -> ApiResult<Vec<AuditEntry>> {
        let from = from.max(1);
        let (oldest, mut in_memory) = self.read_machine(|machine, _| {
            let audit = machine.audit();
            let oldest = audit.keys().next().copied().unwrap_or(0);
            let reaches = from.saturating_add(max as u64) > oldest;
            let in_memory = audit.range(from..).take(if reaches { max } else { 0 });
            (oldest, in_memory.map(|(_, entry)| entry.clone()).collect::<Vec<_>>())
        });
        if from >= oldest {
            return Ok(in_memory);
        }
        let from_files = self.log().audit(from, max).await.map_err(|error| {
            RequestFailure::internal(format!("cannot read this node's audit log: {error}"))
        })?;
        let mut entries: Vec<_> =
            from_files.into_iter().filter(|entry| entry.seq < oldest).collect();
        entries.append(&mut in_memory);
        entries.truncate(max);
        Ok(entries)
    }

    /// Handles `GET /v1/audit/checkpoint`: returns the end of the audit log, signed by this node.
    pub async fn audit_checkpoint(&self, query: ReadQuery) -> ApiResult<Signed> {
        self.prepare_read(query).await?;
        self.checkpoint().ok_or_else(|| {
            RequestFailure::conflict("this node has no certificate to sign with, or no audit yet")
        })
    }

    /// Signs the current end of the audit log. Returns `None` without TLS or before initialization.
    pub(crate) fn checkpoint(&self) -> Option<Signed> {
        let checkpoint = self.read_machine(|machine, _| {
            let (cluster, head) = (machine.cluster()?.id, machine.audit_head());
            let at = self.cluster_time();
            Some(Checkpoint { cluster, end: head.end, root: head.tree.root(), at })
        })?;
        self.deps().tls.as_ref()?.sign(checkpoint)
    }

    /// Handles `GET /v1/audit/{seq}/proof`. Reads every entry up to the checkpoint, one page at a time.
    #[boxed]
    pub async fn audit_proof(&self, seq: u64, query: ReadQuery) -> ApiResult<Proof> {
        // Read the audit log's start before taking the checkpoint, so that the start cannot be later than the
        // checkpoint even if old entries are pruned in between.
        let start = self.read_machine(|machine, _| machine.audit_start());
        let under = self.audit_checkpoint(query).await?;
        let (first, end) = (start.end.seq + 1, under.checkpoint.end.seq);
        let none = || {
            RequestFailure::not_found(format!("no entry {seq}: the audit log has {first} to {end}"))
        };
        if !(first..=end).contains(&seq) {
            return Err(none());
        }
        let (mut builder, mut found) = (ProofBuilder::of(seq, start.end.seq, &start.tree), None);
        let mut before = start.end.hash;
        let mut next = first;
        while next <= end {
            let page_start = next;
            for entry in self.audit_entries(next, PAGE_MAX).await? {
                if entry.seq != next || next > end {
                    break;
                }
                builder.push(entry.hash);
                next += 1;
                if entry.seq + 1 == seq {
                    before = entry.hash;
                } else if entry.seq == seq {
                    found = Some(entry);
                }
            }
            if next == page_start {
                return Err(entry_not_fetched_error(next));
            }
        }
        let entry = found.ok_or_else(none)?;
        let beside = builder.finish().ok_or_else(none)?;
        Ok(Proof { entry, before, beside, under })
    }

    /// Handles `GET /v1/audit/verify`: verifies the hash chain from its oldest retained entry to its end.
    #[boxed]
    pub async fn audit_verify(&self, query: ReadQuery) -> ApiResult<AuditVerdict> {
        self.prepare_read(query).await?;
        let (start, end) = self.audit_span();
        let mut at = start;
        let verdict = |at: Position, broken_at| {
            Ok(AuditVerdict { checked: at.seq - start.seq, start, end, broken_at })
        };
        // Prefetch the next page while this one is verified.
        let starts = (start.seq + 1..=end.seq).step_by(PAGE_MAX);
        let pages = stream::iter(starts).map(|from| self.audit_entries(from, PAGE_MAX)).buffered(2);
        let mut pages = pin!(pages);
        while let Some(page) = pages.next().await {
            let mut page = page?;
            page.retain(|entry| entry.seq <= end.seq);
            match page.first() {
                None => return verdict(at, Some(at.seq + 1)), // An expected entry is missing.
                // A new node may still be fetching the older entries.
                Some(first) if at == start && first.seq > at.seq + 1 => {
                    return Err(entry_not_fetched_error(at.seq + 1));
                }
                Some(_) => {}
            }
            match verify(at, &page) {
                Ok(reached) => at = reached,
                Err(seq) => return verdict(at, Some(seq)),
            }
        }
        verdict(at, (at != end).then_some(end.seq))
    }
}

fn entry_not_fetched_error(entry: u64) -> RequestFailure {
    RequestFailure::conflict(format!("entry {entry} is not on this node yet: ask another"))
}
