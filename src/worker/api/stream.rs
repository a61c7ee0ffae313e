//! `GET /v1/hot/stream`: one source's trades and quotes as server-sent events.
//!
//! A stream never skips silently. Where memory no longer reaches back to the reader's last trade, it replays from
//! the event log in the order of ids, and sends a `gap` event for ids that it cannot replay.

use super::hot::{TradesQuery, known, quote, row};
use super::{Api, Refusal, asked, source};
use crate::cold::writer;
use crate::hot::{Changes, ReceivedTrade};
use crate::ingest::ids::IdSet;
use crate::ingest::model::Source;
use axum::extract::rejection::QueryRejection;
use axum::extract::{ConnectInfo, Query, State};
use axum::http::HeaderMap;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use cryptorun_archive::export::text::{TimeWriter, json_row};
use cryptorun_core::scope::{ScopeId, Tier};
use cryptorun_core::wire::{HotQuote, IdSpan};
use cryptorun_platform::net::Peer;
use futures_util::{Stream, StreamExt, stream};
use std::convert::Infallible;

/// Trades that one step of a replay reads.
const PAGE: usize = 10_000;

pub(super) struct Subscription {
    /// In a stream of many sources, events name their source, and have no id and no quotes between them.
    is_one_of_many: bool,
    api: Api,
    peer: Peer,
    source: Source,
    /// The offset in memory to continue at; `None` during a replay.
    next: Option<u64>,
    /// The highest id that the reader has.
    last: Option<u64>,
    /// The end of a replay, which memory may deliver once more.
    replayed: IdSet,
    quote: Option<HotQuote>,
    changes: Changes,
}

/// Sends each trade as an event under its id, late ones when they arrive, and each change of the best bid and ask.
pub(super) async fn stream(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    headers: HeaderMap,
    query: Result<Query<TradesQuery>, QueryRejection>,
) -> Result<Response, Refusal> {
    let q = asked(query)?;
    let view = known(&api, &peer, api.hot.resolve(source(q.venue.as_deref(), &q.symbol)?), 0)?;
    // A browser that lost its connection says what it had.
    let after =
        headers.get("last-event-id").and_then(|id| id.to_str().ok()?.parse().ok()).or(q.after);
    let events =
        Subscription::new(api, peer, view.source, after, view.last).events().flat_map(stream::iter);
    Ok(Sse::new(events.map(Ok::<_, Infallible>)).keep_alive(KeepAlive::default()).into_response())
}

impl Subscription {
    fn new(api: Api, peer: Peer, source: Source, after: Option<u64>, newest: Option<u64>) -> Self {
        let (next, changes) = (api.hot.behind(&source, after), api.hot.changes(source.venue));
        let (last, replayed) = (after.or(newest), IdSet::new());
        Self {
            is_one_of_many: false,
            api,
            peer,
            source,
            next,
            last,
            replayed,
            quote: None,
            changes,
        }
    }

    pub(super) fn of_many(api: &Api, peer: &Peer, source: &Source) -> Result<Self, Refusal> {
        let view = known(api, peer, source.clone(), 0)?;
        Ok(Self {
            is_one_of_many: true,
            ..Self::new(api.clone(), peer.clone(), view.source, None, view.last)
        })
    }

    pub(super) fn events(self) -> impl Stream<Item = Vec<Event>> {
        stream::unfold(self, Self::step)
    }

    /// Waits for the next events; ends the stream when the reader may no longer read them.
    async fn step(mut self) -> Option<(Vec<Event>, Self)> {
        loop {
            self.api.access.reads(&self.peer.id, Some(&ScopeId::new(Tier::Hot, "global"))).ok()?;
            self.api.hot.leaves(&self.source, &self.peer.id.region).ok()?;
            let mut events =
                match self.next.and_then(|next| self.api.hot.arrived(&self.source, next)) {
                    Some((mut trades, next)) => {
                        self.next = Some(next);
                        trades.retain(|received| !self.replayed.remove(received.trade.id));
                        trades.into_iter().map(|received| self.trade(received)).collect()
                    }
                    None => self.replay().await?,
                };
            let quote = (!self.is_one_of_many).then(|| quote(&self.api, &self.source));
            if self.quote != quote && self.next.is_some() {
                events.push(Event::default().event("quote").json_data(&quote).unwrap_or_default());
                self.quote = quote;
            }
            if !events.is_empty() {
                return Some((events, self));
            }
            self.changes.next(!self.is_one_of_many).await?;
        }
    }

    async fn replay(&mut self) -> Option<Vec<Event>> {
        let end = self.api.hot.behind(&self.source, None);
        let view = self.api.hot.read_past(&self.source, self.last.unwrap_or(0), PAGE).await?;
        self.next = end.filter(|_| view.trades.len() < PAGE);
        self.replayed = IdSet::new();
        let mut events = Vec::new();
        for received in view.trades {
            events.extend(self.gap_before(received.trade.id));
            self.replayed.insert(received.trade.id);
            events.push(self.trade(received));
        }
        if let Some(newest) = view.last.filter(|_| self.next.is_some()) {
            events.extend(self.gap_before(newest.saturating_add(1)));
            self.last = self.last.max(Some(newest));
        }
        Some(events)
    }

    fn gap_before(&self, id: u64) -> Option<Event> {
        let first = self.last?.checked_add(1).filter(|first| *first < id)?;
        let (event, Source { venue, symbol }) = (Event::default().event("gap"), &self.source);
        match self.is_one_of_many {
            true => event.json_data(serde_json::json!({ "venue": venue.as_str(), "symbol": symbol, "first": first, "last": id - 1 })).ok(),
            false => event.json_data(IdSpan { first, last: id - 1 }).ok(),
        }
    }

    fn trade(&mut self, received: ReceivedTrade) -> Event {
        self.last = self.last.max(Some(received.trade.id));
        if self.is_one_of_many {
            let mut json = Vec::new();
            json_row(&mut json, &writer::row(&received.trade), &mut TimeWriter::default());
            return Event::default().event("trade").data(String::from_utf8_lossy(&json));
        }
        Event::default()
            .event("trade")
            .id(received.trade.id.to_string())
            .json_data(row(received))
            .unwrap_or_default()
    }
}
