//! The follower: fetches records from other regions' sinks and applies them in order.
//!
//! It fetches from the primary's region, and from any other member if that does not respond, so a cut link does not
//! stop replication. Each fetch is a long poll, so a new batch arrives in half a round trip. The sink checks every
//! record against the epochs that the cluster committed, regardless of which region sent it.

use crate::replication::peers::{FetchError, Regions};
use crate::replication::protocol::{
    self, FETCH, FetchRequest, ROWS, RowsRequest, SinkHead, TAIL, TailRequest,
};
use crate::storage::fenced_log::fence::{Sink, SinkError};
use crate::storage::fenced_log::log::ChainError;
use crate::storage::fenced_log::record::{self, BatchKind};
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_core::controller::directive::Directive;
use cryptorun_core::model::scope::Epoch;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Millis;
use cryptorun_core::types::token::Token;
use cryptorun_platform::clock::BootTime;
use cryptorun_platform::net::CallError;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long a fetch from the primary waits for new records. `REPLICA_LONG_POLL` is the wait for other regions, which
/// may have nothing newer.
const PRIMARY_LONG_POLL: Duration = Duration::from_millis(2_000);
const REPLICA_LONG_POLL: Duration = Duration::from_millis(300);
/// Time allowed for a response beyond the long poll: two intercontinental round trips.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(800);
/// How long the follower avoids a region after a request to it timed out. `BACKOFF_AFTER_ERROR` applies after any other
/// error or a rejected record.
const BACKOFF_AFTER_TIMEOUT: Duration = Duration::from_secs(5);
const BACKOFF_AFTER_ERROR: Duration = Duration::from_millis(500);
/// The timeout for a page of rows, which allows for several megabytes over an intercontinental link.
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the follower waits when there is no region that it can fetch from.
const NO_SOURCE_DELAY: Duration = Duration::from_millis(100);

/// The result of one replication request.
#[derive(Debug, PartialEq, Eq)]
pub enum FollowStep {
    /// `count` records were applied. `crosses_epoch` is set if one of them ends an epoch (a barrier) or starts one, or
    /// if the copy of another region's row snapshot was completed.
    Applied { count: usize, crosses_epoch: bool },
    /// The follower started or continued copying a snapshot of another region's rows, because that region has deleted
    /// the records that the follower needs.
    CopyingRows,
    /// The other region had no new records.
    CaughtUp,
    /// A record has a fencing token that the cluster is not yet known to have granted. The caller should ask the
    /// cluster for its current state.
    TokenNotGranted,
    /// The local sink was sealed for a promotion whose fencing token is not granted yet. The sink accepts no records
    /// until that token is granted.
    Sealed,
    /// The request failed, or the sink rejected the records.
    Failed(String),
    /// The local hash chain and the other region's chain have different records at this sequence number.
    Diverged(u64),
}

pub type BlobError = Box<dyn std::error::Error + Send + Sync>;

/// Copies the files that a tier's records refer to, which are stored outside the log.
#[async_trait]
pub trait BlobCopier: Send + Sync {
    /// Copies from region `from` the files that `records` refer to and this region lacks.
    async fn copy(&self, records: &[Bytes], from: &RegionName) -> Result<(), BlobError>;
}

/// Fetches and applies the records after the end of a sink's chain.
pub struct Follower {
    sink: Sink,
    regions: Arc<Regions>,
    blobs: Option<Arc<dyn BlobCopier>>,
    avoided_until: BTreeMap<RegionName, BootTime>,
    /// The revision of the last directive seen. A new revision clears `avoided_until`, because a region that failed
    /// earlier may have become usable.
    directive_rev: u64,
    round_robin_index: usize,
    row_copy: Option<RowCopyProgress>,
    /// The position of the last record in the region that most recently responded.
    pub source_end: Position,
    /// A record at which this log differed from the holder's when the two were last compared.
    pub differs_from_holder_at: Option<u64>,
}

/// The progress of a row copy from another region.
#[derive(Clone)]
struct RowCopyProgress {
    source: RegionName,
    /// The snapshot id and cursor to continue from; `None` before the first page.
    cursor: Option<(u64, String)>,
    staged_rows: u64,
}

impl Follower {
    pub fn new(sink: Sink, regions: Arc<Regions>, blobs: Option<Arc<dyn BlobCopier>>) -> Self {
        let source_end = Position::START;
        let (avoided_until, row_copy) = (BTreeMap::new(), None);
        Self {
            sink,
            regions,
            blobs,
            avoided_until,
            directive_rev: 0,
            round_robin_index: 0,
            row_copy,
            source_end,
            differs_from_holder_at: None,
        }
    }

    async fn copy_blobs(&self, records: &[Bytes], from: &RegionName) -> Result<(), BlobError> {
        let Some(blobs) = &self.blobs else { return Ok(()) };
        blobs.copy(records, from).await
    }

    /// Sends one request to the best source and applies the response. Safe to cancel while it waits.
    pub async fn step(
        &mut self,
        directive: &Directive,
        upstream: Option<&RegionName>,
    ) -> FollowStep {
        if let Some(copying) = self.row_copy.clone() {
            let source = copying.source.clone();
            let copied = self.copy_next_page(directive, copying).await;
            self.row_copy = copied.as_ref().ok().cloned().flatten();
            return match copied {
                Ok(Some(_)) => FollowStep::CopyingRows,
                Ok(None) => FollowStep::Applied { count: 1, crosses_epoch: true },
                Err(error) => {
                    self.avoid_source(&source, BACKOFF_AFTER_ERROR);
                    FollowStep::Failed(format!("{source}: {error}"))
                }
            };
        }
        let Some(source) = self.choose_source(directive, upstream) else {
            tokio::time::sleep(NO_SOURCE_DELAY).await;
            return FollowStep::Failed("no other region is reachable".into());
        };
        let wait = if Some(&source) == upstream { PRIMARY_LONG_POLL } else { REPLICA_LONG_POLL };
        let (scope, after) = (self.sink.scope(), self.sink.view().end);
        let request = FetchRequest { scope: scope.clone(), after, wait_ms: Millis::from(wait).0 };
        let response =
            self.regions.request(scope, &source, FETCH, request, wait + RESPONSE_TIMEOUT);
        let (head, records) = match response.await {
            Ok(response) => response,
            Err(error) => {
                let timed_out = matches!(error, FetchError::Call(CallError::TimedOut));
                let backoff = if timed_out { BACKOFF_AFTER_TIMEOUT } else { BACKOFF_AFTER_ERROR };
                self.avoid_source(&source, backoff);
                return FollowStep::Failed(format!("{source}: {error}"));
            }
        };
        // A former holder has seen a higher token, and may have had records removed that this log still has.
        if Some(&source) == upstream
            && directive.epochs.last().map(|it| it.token) == Some(head.highest)
        {
            self.differs_from_holder_at = self.compare_with_holder(&head, after).await;
        }
        if head.differs || self.differs_from_holder_at.is_some() && head.oldest.is_none() {
            self.avoid_source(&source, BACKOFF_AFTER_ERROR);
            return FollowStep::Failed(format!("{source} has another history"));
        }
        self.source_end = head.end;
        if let Some(oldest) = head.oldest {
            tracing::info!(%scope, %source, oldest, "copying rows: the needed records were deleted");
            self.row_copy = Some(RowCopyProgress { source, cursor: None, staged_rows: 0 });
            return FollowStep::CopyingRows;
        }
        let step = match self.copy_blobs(&records, &source).await {
            Ok(()) => self.apply(&directive.epochs, records).await,
            Err(error) => FollowStep::Failed(error.to_string()),
        };
        if matches!(step, FollowStep::Failed(_) | FollowStep::Diverged(_)) {
            self.avoid_source(&source, BACKOFF_AFTER_ERROR);
        }
        step
    }

    /// Returns a record at which this log, which ends at `end`, differs from the holder's. The longer log can tell.
    async fn compare_with_holder(&self, holder: &SinkHead, end: Position) -> Option<u64> {
        match holder.end.seq >= end.seq {
            true => holder.differs.then(|| self.differs_from_holder_at.unwrap_or(end.seq)),
            false => match self.sink.read(holder.end, 0).await {
                Err(SinkError::Chain(ChainError::Diverged { .. }) | SinkError::TooOld { .. }) => {
                    Some(self.differs_from_holder_at.unwrap_or(holder.end.seq))
                }
                // A new holder may still be fetching the records that precede its epoch.
                _ => self.differs_from_holder_at,
            },
        }
    }

    /// Fetches one page of another region's rows and stores it in the staging tables. After the last page, replaces the
    /// local rows with the staged ones and returns `None`.
    async fn copy_next_page(
        &self,
        directive: &Directive,
        copying: RowCopyProgress,
    ) -> Result<Option<RowCopyProgress>, FetchError> {
        let RowCopyProgress { source, cursor, staged_rows } = copying;
        let (scope, is_first) = (self.sink.scope(), cursor.is_none());
        let request = RowsRequest { scope: scope.clone(), copy: cursor };
        let (_, page) = self.regions.request(scope, &source, ROWS, request, PAGE_TIMEOUT).await?;
        let (head, last, rows) = protocol::decode_page(page)?;
        let staged_rows = staged_rows + rows.len() as u64;
        self.sink.stage(rows, is_first).await?;
        if let Some(next) = head.next {
            let cursor = Some((head.copy, next));
            return Ok(Some(RowCopyProgress { source, cursor, staged_rows }));
        }
        let epochs = directive.epochs.clone();
        let installed = self.sink.install_staged(head.at, last, head.count, epochs).await;
        tracing::info!(%scope, %source, rows = staged_rows, at = head.at.seq, "rows copied");
        Ok(installed.map(|()| None)?)
    }

    /// During a promotion, fetches the missing records up to `to` from other regions' sealed sinks, and appends them
    /// under `token`, which is reserved for the new holder.
    pub async fn fetch_tail(
        &mut self,
        token: Token,
        to: Position,
        from: &[RegionName],
    ) -> Result<(), FetchError> {
        let (scope, timeout) = (self.sink.scope(), PRIMARY_LONG_POLL + RESPONSE_TIMEOUT);
        let mut last_failure = String::from("no sealed sink has it");
        for source in from {
            while self.sink.view().end.seq < to.seq {
                let after = self.sink.view().end;
                let adopt = async {
                    let request = TailRequest { scope: scope.clone(), token, after };
                    let (_, records) =
                        self.regions.request(scope, source, TAIL, request, timeout).await?;
                    self.copy_blobs(&records, source).await?;
                    Ok::<_, FetchError>(self.sink.adopt_tail(token, to, records).await?)
                };
                last_failure = match adopt.await {
                    Ok(0) => format!("{source} has nothing after record {}", after.seq),
                    Ok(_) => continue,
                    Err(error) => format!("{source}: {error}"),
                };
                break;
            }
        }
        match self.sink.view().end {
            end if end == to => Ok(()),
            end if end.seq > to.seq => Err(FetchError::BeyondTail { end, to }),
            _ => Err(FetchError::NoSource(last_failure)),
        }
    }

    async fn apply(&self, epochs: &[Epoch], records: Vec<Bytes>) -> FollowStep {
        if records.is_empty() {
            return FollowStep::CaughtUp;
        }
        let headers: Vec<_> =
            records.iter().filter_map(|bytes| record::decode_header(bytes).ok()).collect();
        let before = self.sink.view().end.seq;
        match self.sink.append_from_peer(records, epochs.to_vec()).await {
            Ok(count) => {
                let end = self.sink.view().end.seq;
                let new = || headers.iter().filter(|h| (before + 1..=end).contains(&h.seq()));
                for token in new().map(|header| header.token) {
                    if let Some(epoch) = epochs.iter().find(|epoch| epoch.token == token) {
                        self.regions.record_arrival(&epoch.region);
                    }
                }
                let crosses_epoch =
                    new().any(|h| matches!(h.kind, BatchKind::Barrier | BatchKind::EpochStart));
                match count {
                    0 => FollowStep::CaughtUp,
                    _ => FollowStep::Applied { count, crosses_epoch },
                }
            }
            Err(SinkError::NotGranted { .. }) => FollowStep::TokenNotGranted,
            Err(SinkError::Sealed { .. }) => FollowStep::Sealed,
            Err(SinkError::Chain(ChainError::Diverged { seq })) => FollowStep::Diverged(seq),
            Err(error) => FollowStep::Failed(error.to_string()),
        }
    }

    fn choose_source(
        &mut self,
        directive: &Directive,
        upstream: Option<&RegionName>,
    ) -> Option<RegionName> {
        let now = self.regions.now();
        if std::mem::replace(&mut self.directive_rev, directive.rev) != directive.rev {
            self.avoided_until.clear();
        }
        self.avoided_until.retain(|_, until| *until > now);
        // Skip regions that fail the reachability probe, which detects a broken link within a second. A fetch would
        // take three seconds to time out.
        let is_usable = |region: &&RegionName| {
            !self.avoided_until.contains_key(*region)
                && self.regions.is_reachable(self.sink.scope(), region)
        };
        let open: Vec<_> = directive.peers.iter().map(|it| &it.region).filter(is_usable).collect();
        if let Some(up) = upstream.filter(|up| open.contains(up)) {
            return Some(up.clone());
        }
        self.round_robin_index += 1;
        open.get(self.round_robin_index % open.len().max(1)).map(|region| (*region).clone())
    }

    fn avoid_source(&mut self, source: &RegionName, span: Duration) {
        self.avoided_until.insert(source.clone(), self.regions.now() + span);
    }
}
