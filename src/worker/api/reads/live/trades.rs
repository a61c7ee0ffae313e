//! The trade events of `/v1/data/stream`, read from the event log in arrival order.

use super::cursor::{CursorAdvance, TradeStreamCursor};
use super::{Step, reset_event};
use crate::api::WorkerApi;
use crate::ingest::ids::IdSet;
use crate::ingest::model::Source;
use crate::query::QueryError;
use crate::query::budget::ReadSize;
use crate::query::candles::is_source_selected;
use crate::storage::event_log::{LoggedTrade, TradePage, TradeTail};
use crate::tiers::cold::to_table_trade;
use axum::response::sse::Event;
use cryptorun_archive::export::text::{TimeWriter, write_json_row};
use cryptorun_archive::file::scan::Selection;
use cryptorun_core::model::scope::Tier;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::net::Peer;
use cryptorun_platform::segments::LogOffset;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// When a stream resumes in another region, it starts this long before the client's last trade, because regions receive
/// trades in different orders.
const OVERLAP_US: Micros = Micros::MINUTE;

/// Bounds the events that a stalled client holds.
const TRADES_PER_STEP: usize = 128;
/// A longer page is a backlog, which is searched and encoded among the large reads.
const LIVE_PAGE_TRADES_MAX: usize = 512;

pub struct TradeWatch {
    api: WorkerApi,
    peer: Peer,
    selection: Selection,
    /// The worker's sources when `sent_ids` was last extended.
    sources: Arc<BTreeSet<Source>>,
    tail: TradeTail,
    /// The trade ids already sent, for each selected source. They are used to skip duplicates, because the event log
    /// may hold a trade twice.
    sent_ids: BTreeMap<Source, IdSet>,
    /// While the stream catches up from a time instead of a log offset, this holds the earliest trade time to send and
    /// the log offset at which catching up ends.
    replay: Option<(Micros, LogOffset)>,
    /// Whether the event log no longer reaches back to the client's cursor.
    needs_reset: bool,
}

impl TradeWatch {
    pub async fn new(
        api: &WorkerApi,
        peer: &Peer,
        selection: &Selection,
        after: Option<TradeStreamCursor>,
        since: Option<WallTime>,
    ) -> Result<Self, QueryError> {
        let end = api.log.end();
        let (mut tail, mut replay, mut needs_reset) = (api.log.tail(), None, false);
        let mut from_us = since.map(WallTime::micros);
        if let Some(TradeStreamCursor { at, at_us }) = after {
            let log = api.log.clone();
            match api.budget.run(move || Ok(log.tail_after(at, at_us))).await? {
                Some(exact) => tail = exact,
                None => from_us = Some(at_us.saturating_sub(OVERLAP_US)),
            }
        }
        if let Some(from_us) = from_us {
            let (earlier, reaches) = api.log.tail_since(from_us);
            (tail, replay, needs_reset) = (earlier, Some((from_us, end)), !reaches);
        }
        let (api, peer, selection) = (api.clone(), peer.clone(), selection.clone());
        let (sources, sent_ids) = Default::default();
        let mut watch = Self { api, peer, selection, sources, tail, sent_ids, replay, needs_reset };
        watch.add_new_sources();
        Ok(watch)
    }

    /// Adds the selected sources that the worker has begun to follow.
    fn add_new_sources(&mut self) {
        let sources = self.api.hot.sources();
        if Arc::ptr_eq(&sources, &self.sources) {
            return;
        }
        for source in sources.iter().filter(|it| is_source_selected(&self.selection, it)) {
            if self.api.may_send(source, &self.peer) {
                self.sent_ids.entry(source.clone()).or_default();
            }
        }
        self.sources = sources;
    }

    /// Waits for new trades and returns their events. Returns `None` once the caller may no longer read them.
    pub async fn step(mut self) -> Option<(Vec<Step>, Self)> {
        if std::mem::take(&mut self.needs_reset) {
            return Some((vec![(Some(reset_event()), None)], self));
        }
        let (at, log) = (self.tail.next_page().await, self.api.log.clone());
        let is_backlog = self.replay.is_some_and(|(_, end)| at < end);
        let size = if is_backlog { ReadSize::Large } else { ReadSize::Small };
        let read = || self.api.budget.for_size(size).run(move || Ok(log.read_page(at)?));
        let page = self.api.or_abort(self.api.stream_work.pages.get(at, read).await)?;
        if page.trade_count() <= LIVE_PAGE_TRADES_MAX {
            return self.take(&page);
        }
        let budget = self.api.budget.for_size(ReadSize::Large);
        budget.run(move || Ok(self.take(&page))).await.ok()?
    }

    fn take(mut self, page: &TradePage) -> Option<(Vec<Step>, Self)> {
        self.api.check_tier(&self.peer, Tier::Hot).ok()?;
        self.add_new_sources();
        let (trades, last) =
            self.tail.take(page, |source| self.sent_ids.contains_key(source), TRADES_PER_STEP);
        let (mut steps, mut times) = (Vec::new(), TimeWriter::default());
        // The page's last trade advances the cursor even if it is not selected.
        for LoggedTrade { trade, at } in trades.into_iter().chain(last) {
            if self.replay.is_some_and(|(from_us, end)| *at < end && trade.at_us < from_us) {
                continue;
            }
            let mut event = None;
            if self.sent_ids.get_mut(&trade.source).is_some_and(|ids| ids.insert(trade.id)) {
                self.api
                    .hot
                    .check_residency(&trade.source, self.api.access.region_of(&self.peer))
                    .ok()?;
                let mut json = Vec::new();
                write_json_row(&mut json, &to_table_trade(trade), &mut times);
                event = Some(Event::default().event("trade").data(String::from_utf8_lossy(&json)));
            }
            let cursor = TradeStreamCursor { at: *at, at_us: trade.at_us };
            steps.push((event, Some(CursorAdvance::Trade(cursor))));
        }
        Some((steps, self))
    }
}
