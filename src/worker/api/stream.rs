//! `GET /v1/hot/stream`: one source's trades and quotes as server-sent events.
//!
//! A stream never skips trades silently. If the client's last trade is no longer in memory, the stream replays from the
//! event log in id order, and sends a `gap` event for ids that it cannot replay.

use super::hot::{TradesQuery, quote, readable_stream, trade_row};
use super::{ApiCall, ApiResult, Params, WorkerApi, parse_source};
use crate::ingest::ids::IdSet;
use crate::ingest::model::Source;
use crate::query::budget::Grant;
use crate::tiers::coverage::to_id_span;
use crate::tiers::hot::{HotChanges, ReceivedTrade};
use axum::http::HeaderMap;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use cryptorun_core::model::scope::Tier;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_core::wire::HotQuote;
use cryptorun_platform::net::Peer;
use futures_util::{StreamExt, stream};
use std::convert::Infallible;

const REPLAY_PAGE_TRADES: usize = 10_000;

struct Subscription {
    api: WorkerApi,
    peer: Peer,
    source: Source,
    /// The offset of the next in-memory trade to send; `None` while older trades are being replayed from the event log.
    next_offset: Option<u64>,
    /// The highest trade id that the client has.
    last_trade_id: Option<TradeId>,
    /// The trade ids last replayed from the event log. They are skipped if they also appear among the in-memory trades.
    replayed_ids: IdSet,
    quote: Option<HotQuote>,
    changes: HotChanges,
    /// The memory of the events that are being sent.
    reserved: Option<Grant>,
}

/// Streams each trade with its id as the event id, including late trades, and each change of the best bid and ask.
pub(super) async fn stream(
    ApiCall { mut api, peer }: ApiCall,
    headers: HeaderMap,
    Params(q): Params<TradesQuery>,
) -> ApiResult<Response> {
    let view =
        readable_stream(&api, &peer, parse_source(&api.hot, q.venue.as_deref(), &q.symbol)?, 0)?;
    api.worker.budget.admit_stream()?;
    // A reconnecting browser sends the id of the last event that it received.
    let after = headers
        .get("last-event-id")
        .and_then(|id| id.to_str().ok()?.parse().ok())
        .or(q.after)
        .map(TradeId);
    let (source, last_trade_id) = (view.source, after.or(view.last_id));
    let (next_offset, changes) =
        (api.hot.offset_after(&source, after), api.hot.changes(source.venue));
    let replayed_ids = IdSet::new();
    let subscription = Subscription {
        api,
        peer,
        source,
        next_offset,
        last_trade_id,
        replayed_ids,
        quote: None,
        changes,
        reserved: None,
    };
    let events = stream::unfold(subscription, Subscription::step).flat_map(stream::iter);
    Ok(Sse::new(events.map(Ok::<_, Infallible>)).keep_alive(KeepAlive::default()).into_response())
}

impl Subscription {
    /// Waits for the next events. Returns `None` once the client may no longer read the source.
    async fn step(mut self) -> Option<(Vec<Event>, Self)> {
        loop {
            self.reserved = None;
            self.api.check_tier(&self.peer, Tier::Hot).ok()?;
            self.api
                .hot
                .check_residency(&self.source, self.api.access.region_of(&self.peer))
                .ok()?;
            let in_memory = |next| self.api.hot.trades_from_offset(&self.source, next);
            let mut events = match self.next_offset.and_then(in_memory) {
                Some((mut trades, next)) => {
                    self.next_offset = Some(next);
                    self.reserved =
                        Some(self.api.budget.wait_for_memory(trades.len() as u64).await.ok()?);
                    trades.retain(|received| !self.replayed_ids.remove(received.trade.id));
                    trades.into_iter().map(|received| self.trade_event(received)).collect()
                }
                None => self.replay().await?,
            };
            let quote = Some(quote(&self.api, &self.source));
            if self.quote != quote && self.next_offset.is_some() {
                events.push(Event::default().event("quote").json_data(&quote).unwrap_or_default());
                self.quote = quote;
            }
            if !events.is_empty() {
                return Some((events, self));
            }
            self.reserved = None;
            self.changes.next(true).await?;
        }
    }

    async fn replay(&mut self) -> Option<Vec<Event>> {
        self.reserved =
            Some(self.api.budget.wait_for_memory(REPLAY_PAGE_TRADES as u64).await.ok()?);
        let end = self.api.hot.offset_after(&self.source, None);
        let after = self.last_trade_id.unwrap_or(TradeId::ZERO);
        // After an error the stream ends, and the client resumes it, if need be in another region.
        let view = self.api.read_hot_trades(&self.source, after, REPLAY_PAGE_TRADES).await;
        let view = view.ok().filter(|_| self.api.hot.read(&self.source, None, 0).is_some())?;
        self.next_offset = end.filter(|_| view.trades.len() < REPLAY_PAGE_TRADES);
        self.replayed_ids = IdSet::new();
        let mut events = Vec::new();
        for received in view.trades {
            events.extend(self.gaps_before(received.trade.id));
            self.replayed_ids.insert(received.trade.id);
            events.push(self.trade_event(received));
        }
        if let Some(newest) = view.last_id.filter(|_| self.next_offset.is_some()) {
            events.extend(self.gaps_before(newest.saturating_add(1)));
            self.last_trade_id = self.last_trade_id.max(Some(newest));
        }
        Some(events)
    }

    fn gaps_before(&self, id: TradeId) -> Vec<Event> {
        let first =
            self.last_trade_id.and_then(|last| last.checked_add(1)).filter(|first| *first < id);
        let Some(first) = first else { return Vec::new() };
        let missing =
            IdSet::span(first, id - 1).without(&self.api.hot.ledger().not_issued(&self.source));
        let gap = |ids| Event::default().event("gap").json_data(to_id_span(ids)).ok();
        missing.ranges().filter_map(gap).collect()
    }

    fn trade_event(&mut self, received: ReceivedTrade) -> Event {
        self.last_trade_id = self.last_trade_id.max(Some(received.trade.id));
        let event = Event::default().event("trade").id(received.trade.id.to_string());
        event.json_data(trade_row(received)).unwrap_or_default()
    }
}
