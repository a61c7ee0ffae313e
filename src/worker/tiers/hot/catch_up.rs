//! Reads trades that were evicted from memory back from the event log, for API clients and repairs.

use super::HotTier;
use super::recent::ReceivedTrade;
use crate::ingest::feed::{FeedEvent, Via};
use crate::ingest::ids::{IdSet, SourceIds};
use crate::ingest::model::{IdRange, Source, Trade};
use crate::run_blocking;
use crate::storage::event_log::{EventLog, EventLogError};
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_platform::segments::LogOffset;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

/// Events to read beyond a full page, to find late trades that were stored out of order.
const LOOK_AHEAD_EVENTS: usize = 100_000;

/// A position in a scan of the event log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CatchUpCursor {
    at: LogOffset,
    /// The end of the log when the scan began. Later trades are in memory.
    until: LogOffset,
}

impl HotTier {
    /// Returns a cursor that starts at the oldest of the given `(source, id)` trades.
    pub(super) fn catch_up_cursor(&self, lacking: &[(Source, TradeId)]) -> Option<CatchUpCursor> {
        let log = self.log.as_ref()?;
        let at = lacking.iter().map(|(source, id)| log.start_offset_for(source, *id)).min()?;
        Some(CatchUpCursor { at, until: log.status().end })
    }

    /// Reads the next trades at a cursor, and the cursor to continue at if any. Returns `None` if the read fails.
    pub(super) async fn read_at_cursor(
        &self,
        cursor: CatchUpCursor,
    ) -> Option<(Vec<Trade>, Option<CatchUpCursor>)> {
        let (events, next) = self.with_log(move |log| log.read(cursor.at)).await.ok()?;
        let trade = |event| match event {
            FeedEvent::Trade(trade, _) => Some(trade),
            _ => None,
        };
        let rest = next > cursor.at && next < cursor.until;
        let rest = rest.then_some(CatchUpCursor { at: next, ..cursor });
        Some((events.into_iter().filter_map(trade).collect(), rest))
    }

    /// Returns a source's evicted trades after an id, in id order.
    pub(super) async fn read_evicted(
        &self,
        source: &Source,
        after: TradeId,
        limit: usize,
    ) -> Result<Vec<ReceivedTrade>, EventLogError> {
        let ids = self.recent().evicted_after(source, after).filter(|_| limit > 0);
        let Some(ids) = ids.filter(|_| self.log.is_some()) else { return Ok(Vec::new()) };
        let (source, now) = (source.clone(), self.now());
        let found = self.with_log(move |log| find_trades(log, &source, &ids, limit)).await?;
        let to_received = |(trade, via)| ReceivedTrade { trade, via, at: now };
        Ok(found.into_iter().map(to_received).collect())
    }

    /// Reads the next part of the log that may hold `wanted` trades. Returns all its trades and the position to
    /// continue at, or `None` if the log cannot be read.
    pub(crate) async fn search_log(
        &self,
        wanted: &SourceIds,
        from: Option<LogOffset>,
    ) -> Option<(Vec<Trade>, Option<LogOffset>)> {
        let first = |(source, ids): (&Source, &IdSet)| Some((source.clone(), ids.first()?));
        let lacking: Vec<_> = wanted.iter().filter_map(first).collect();
        let Some(start) = self.catch_up_cursor(&lacking) else { return Some((Vec::new(), None)) };
        let cursor = CatchUpCursor { at: start.at.max(from.unwrap_or_default()), ..start };
        let (trades, rest) = self.read_at_cursor(cursor).await?;
        Some((trades, rest.map(|rest| rest.at)))
    }

    /// Returns, by source, the last id in deleted segments, if segments were deleted since the last call.
    pub(crate) async fn take_newly_deleted_ids(&self) -> Option<BTreeMap<Source, TradeId>> {
        let first = self.log.as_ref()?.first_segment();
        if self.first_segment.swap(first, Ordering::Relaxed) == first {
            return None;
        }
        self.with_log(|log| log.retained_after_ids()).await.ok()
    }

    /// Returns the id after which a source's trades still wait for their sync.
    pub(crate) fn last_durable_id(&self, source: &Source) -> TradeId {
        self.log.as_ref().and_then(|log| log.last_durable_id(source)).unwrap_or(TradeId::MAX)
    }

    pub(super) async fn with_log<T: Send + 'static>(
        &self,
        read: impl FnOnce(&EventLog) -> Result<T, EventLogError> + Send + 'static,
    ) -> Result<T, EventLogError> {
        let log = self.log.clone().ok_or(EventLogError::Closed)?;
        let found = run_blocking(&*self.config.platform.spawn, move || read(&log)).await;
        let warn = |error: &EventLogError| {
            let error = error as &dyn std::error::Error;
            tracing::warn!(error, "cannot read trades from the event log");
        };
        found.ok_or(EventLogError::Closed)?.inspect_err(warn)
    }
}

/// Returns the first `limit` trades among `ids` from the event log, in id order.
fn find_trades(
    log: &EventLog,
    source: &Source,
    ids: &IdSet,
    limit: usize,
) -> Result<Vec<(Trade, Via)>, EventLogError> {
    let Some(first) = ids.first() else { return Ok(Vec::new()) };
    let (mut at, mut found, mut read) = (log.start_offset_for(source, first), BTreeMap::new(), 0);
    while read < LOOK_AHEAD_EVENTS {
        let (events, next) = log.read(at)?;
        if next == at {
            break;
        }
        let is_full = found.len() >= limit || ids.last().is_some_and(|id| found.contains_key(&id));
        (at, read) = (next, if is_full { read + events.len() } else { 0 });
        for event in events {
            if let FeedEvent::Trade(trade, via) = event
                && trade.source == *source
                && ids.contains(trade.id)
            {
                found.insert(trade.id, (trade, via));
            }
        }
        if let Some(last) = found.keys().nth(limit - 1) {
            let page = IdRange { first, last: *last };
            let absent: u64 = ids.missing_in(page).iter().map(IdRange::count).sum();
            if page.count() - absent == limit as u64 {
                break;
            }
        }
    }
    Ok(found.into_values().take(limit).collect())
}
