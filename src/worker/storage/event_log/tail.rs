//! A reader of the event log's trades that does not prevent their deletion.

use super::{EventLog, EventLogError, PromptSyncs, decode_event, lock};
use crate::ingest::feed::FeedEvent;
use crate::ingest::model::{Source, Trade};
use cryptorun_core::types::market_time::Micros;
use cryptorun_platform::boxed;
use cryptorun_platform::segments::LogOffset;
use std::collections::BTreeMap;

/// Pages end at the multiples of this offset, so that readers from different offsets soon need the same pages.
const PAGE_BYTES: u64 = 256 << 10;

/// A reader's position. Readers at the same page share its [`TradePage`].
pub struct TradeTail {
    log: EventLog,
    page: LogOffset,
    /// The offset of the next trade in the page.
    at: LogOffset,
    _syncs: PromptSyncs,
}

/// The trades from an offset to the end of its page, or of the log.
pub struct TradePage {
    trades: Vec<LoggedTrade>,
    sources: Vec<Source>,
    /// For each trade, the index of its source.
    source_indexes: Vec<u32>,
    next: LogOffset,
}

pub struct LoggedTrade {
    pub trade: Trade,
    pub at: LogOffset,
}

impl EventLog {
    /// Returns a reader of the trades that arrive from now on.
    pub fn tail(&self) -> TradeTail {
        self.tail_at(self.end())
    }

    /// Returns the offset after the last durable event.
    pub fn end(&self) -> LogOffset {
        self.inner.log().end()
    }

    fn tail_at(&self, at: LogOffset) -> TradeTail {
        TradeTail { log: self.clone(), page: at, at, _syncs: self.sync_promptly() }
    }

    /// Returns a reader that continues after the trade at `at`, if the record there is a trade with time `at_us`.
    /// Blocks.
    pub fn tail_after(&self, at: LogOffset, at_us: Micros) -> Option<TradeTail> {
        let record =
            self.inner.log().read(at, 1).ok()?.into_iter().next().filter(|it| it.at == at)?;
        let is_same = matches!(decode_event(&record), Ok(Some(FeedEvent::Trade(trade, _))) if trade.at_us == at_us);
        is_same.then(|| self.tail_at(record.next))
    }

    /// Returns a reader that begins before every trade from `at_us` on, and whether the log reaches back that far.
    pub fn tail_since(&self, at_us: Micros) -> (TradeTail, bool) {
        let (first, wanted) =
            (self.first_segment(), lock(&self.inner.segment_starts).start_segment_for_time(at_us));
        let at = LogOffset { segment: wanted.unwrap_or(0).max(first), offset: 0 };
        let reaches_back = first == 0 || wanted.is_some_and(|segment| segment >= first);
        (self.tail_at(at), reaches_back)
    }

    /// Reads the page that begins at `from`. Blocks.
    ///
    /// # Errors
    /// The log is unreadable, or the page's segment was deleted.
    pub fn read_page(&self, from: LogOffset) -> Result<TradePage, EventLogError> {
        if from.segment < self.first_segment() {
            return Err(EventLogError::SegmentDeleted);
        }
        let end = self.end();
        let records = self.inner.read(from, PAGE_BYTES as usize)?;
        let page_of = |at: LogOffset| (at.segment, at.offset / PAGE_BYTES);
        let first_page = records.first().map(|it| page_of(it.at));
        let (trades, sources, source_indexes) = Default::default();
        let mut page = TradePage { trades, sources, source_indexes, next: end };
        let mut indexes = BTreeMap::new();
        for record in records.iter().take_while(|it| Some(page_of(it.at)) == first_page) {
            page.next = record.next;
            if let Some(FeedEvent::Trade(trade, _)) = decode_event(record)? {
                let index = indexes.entry(trade.source.clone()).or_insert_with(|| {
                    page.sources.push(trade.source.clone());
                    page.sources.len() as u32 - 1
                });
                page.source_indexes.push(*index);
                page.trades.push(LoggedTrade { trade, at: record.at });
            }
        }
        Ok(page)
    }
}

impl TradeTail {
    /// Waits until this reader's page has an event, and returns the page's offset.
    #[boxed]
    pub async fn next_page(&self) -> LogOffset {
        loop {
            let grown = self.log.inner.events_appended.notified();
            if self.page < self.log.end() {
                return self.page;
            }
            grown.await;
        }
    }

    /// Takes at most `limit` trades of the selected sources from this reader's page, in arrival order. At the end of the
    /// page, also returns its last trade of any source.
    pub fn take<'a>(
        &mut self,
        page: &'a TradePage,
        is_selected: impl Fn(&Source) -> bool,
        limit: usize,
    ) -> (Vec<&'a LoggedTrade>, Option<&'a LoggedTrade>) {
        let first = page.trades.partition_point(|it| it.at < self.at);
        let mut known = vec![None; page.sources.len()];
        let mut selected = (first..page.trades.len()).filter(|at| {
            let source = page.source_indexes[*at] as usize;
            *known[source].get_or_insert_with(|| is_selected(&page.sources[source]))
        });
        let taken = selected.by_ref().take(limit).map(|at| &page.trades[at]).collect();
        if let Some(next) = selected.next() {
            self.at = page.trades[next].at;
            return (taken, None);
        }
        (self.page, self.at) = (page.next, self.at.max(page.next));
        (taken, page.trades[first..].last())
    }
}

impl TradePage {
    pub fn trade_count(&self) -> usize {
        self.trades.len()
    }
}
