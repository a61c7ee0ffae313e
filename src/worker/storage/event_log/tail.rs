//! A reader of the event log's trades that does not prevent their deletion.

use super::{EventLog, EventLogError, PromptSyncs, decode_event, lock};
use crate::ingest::feed::FeedEvent;
use crate::ingest::model::Trade;
use cryptorun_platform::boxed;
use cryptorun_platform::segments::LogOffset;

const READ_BYTES: usize = 256 << 10;

pub struct TradeTail {
    log: EventLog,
    at: LogOffset,
    _syncs: PromptSyncs,
}

pub struct LoggedTrade {
    pub trade: Trade,
    pub at: LogOffset,
}

impl EventLog {
    /// Returns a reader of the trades that arrive from now on.
    pub fn tail(&self) -> TradeTail {
        self.tail_at(self.inner.log().end())
    }

    fn tail_at(&self, at: LogOffset) -> TradeTail {
        TradeTail { log: self.clone(), at, _syncs: self.sync_promptly() }
    }

    /// Returns a reader that continues after the trade at `at`, if the record there is a trade with time `at_us`.
    /// Blocks.
    pub fn tail_after(&self, at: LogOffset, at_us: u64) -> Option<TradeTail> {
        let record =
            self.inner.log().read(at, 1).ok()?.into_iter().next().filter(|it| it.at == at)?;
        let is_same = matches!(decode_event(&record), Ok(Some(FeedEvent::Trade(trade, _))) if trade.at_us == at_us);
        is_same.then(|| self.tail_at(record.next))
    }

    /// Returns a reader that begins before every trade from `at_us` on, and whether the log reaches back that far.
    pub fn tail_since(&self, at_us: u64) -> (TradeTail, bool) {
        let (first, wanted) =
            (self.first_segment(), lock(&self.inner.segment_starts).start_segment_for_time(at_us));
        let at = LogOffset { segment: wanted.unwrap_or(0).max(first), offset: 0 };
        let reaches_back = first == 0 || wanted.is_some_and(|segment| segment >= first);
        (self.tail_at(at), reaches_back)
    }
}

impl TradeTail {
    pub fn position(&self) -> LogOffset {
        self.at
    }

    /// Waits for the next trades, in arrival order.
    ///
    /// # Errors
    /// The log is unreadable, or the segment at this reader's position was deleted.
    #[boxed]
    pub async fn next(&mut self) -> Result<Vec<LoggedTrade>, EventLogError> {
        let inner = self.log.inner.clone();
        loop {
            let grown = inner.events_appended.notified();
            if self.at.segment < self.log.first_segment() {
                return Err(EventLogError::SegmentDeleted);
            }
            let records = inner.read(self.at, READ_BYTES)?;
            let Some(last) = records.last() else {
                grown.await;
                continue;
            };
            self.at = last.next;
            let mut trades = Vec::new();
            for record in &records {
                if let Some(FeedEvent::Trade(trade, _)) = decode_event(record)? {
                    trades.push(LoggedTrade { trade, at: record.at });
                }
            }
            // Yield, so that a long replay does not monopolize the runtime's thread.
            tokio::task::yield_now().await;
            if !trades.is_empty() {
                return Ok(trades);
            }
        }
    }
}
