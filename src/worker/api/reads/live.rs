//! `GET /v1/data/stream`: the trades and closed candles of many sources as server-sent events.
//!
//! A candle is sent when it closes, and again when late trades revise it. Where the stream cannot know what changed,
//! as after a failover that discarded records, it sends `reset`.

use super::{Api, Refusal, asked, problem, query};
use crate::api::stream::Subscription;
use crate::fenced_log::store::Store;
use crate::ingest::model::Source;
use crate::read::ReadError;
use crate::read::candles::selects;
use crate::warm::batch::Batch;
use crate::warm::candle::CandleState;
use axum::extract::rejection::QueryRejection;
use axum::extract::{ConnectInfo, Query, State};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use cryptorun_archive::export::text::{TimeWriter, json_row};
use cryptorun_archive::intervals::Interval;
use cryptorun_archive::scan::Selection;
use cryptorun_core::position::Position;
use cryptorun_core::scope::{ScopeId, Tier};
use cryptorun_platform::net::Peer;
use futures_util::stream::{self, StreamExt};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

/// A reader that is further behind gets `reset`.
const RECORDS_BYTES_MAX: usize = 8 << 20;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StreamQuery {
    group: Option<String>,
    #[serde(alias = "symbol")]
    symbols: Option<String>,
    #[serde(alias = "venue")]
    venues: Option<String>,
    interval: Option<String>,
    events: Option<String>,
}

struct CandleWatch {
    api: Api,
    peer: Peer,
    group: Option<String>,
    selection: Selection,
    interval: Interval,
    position: Position,
    /// By start, the intervals with a change that was not sent yet.
    changed: BTreeMap<u64, BTreeSet<Source>>,
}

pub(in crate::api) async fn stream(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    query: Result<Query<StreamQuery>, QueryRejection>,
) -> Result<Response, Refusal> {
    let q = asked(query)?;
    let (selection, interval) = (
        query::sources(q.venues.as_deref(), q.symbols.as_deref())?,
        query::interval(q.interval.as_deref())?,
    );
    let wanted: BTreeSet<&str> =
        query::list(q.events.as_deref().or(Some("trades,candles"))).collect();
    if wanted.is_empty() || wanted.iter().any(|it| !["trades", "candles"].contains(it)) {
        return Err(problem(400, "malformed_query", "events must be trades, candles or both"));
    }
    let scope = ScopeId::new(Tier::Warm, q.group.as_deref().unwrap_or("global"));
    let mut streams = Vec::new();
    if wanted.contains("candles") {
        let handle = api.handle(&peer, None, q.group.as_deref())?;
        let position = handle.sink.view().end;
        // The intervals that are open now may get no further trade.
        let now_us = api.facts(handle).watermark.0 * 1000;
        let sources = api
            .hot
            .sources()
            .iter()
            .filter(|it| selects(&selection, it) && api.hot.is_part_of(it, &scope));
        let changed = BTreeMap::from([(interval.floor(now_us), sources.cloned().collect())]);
        let (api, peer, selection) = (api.clone(), peer.clone(), selection.clone());
        let watch =
            CandleWatch { api, peer, group: q.group, selection, interval, position, changed };
        streams.push(stream::unfold(watch, CandleWatch::step).boxed());
    }
    if wanted.contains("trades") {
        api.access.reads(&peer.id, Some(&ScopeId::new(Tier::Hot, "global")))?;
        let sources = api.hot.sources().iter().filter(|it| selects(&selection, it));
        for source in sources.filter(|it| api.hot.leaves(it, &peer.id.region).is_ok()) {
            streams.push(Subscription::of_many(&api, &peer, source)?.events().boxed());
        }
    }
    query::ensure_known(&selection, api.known_sources(&peer, None))?;
    // If one part ends, the response does, so that no part is missing in silence.
    let parts = streams.into_iter().map(|part| part.map(Some).chain(stream::iter([None])));
    let events = stream::select_all(parts)
        .scan((), |(), events| std::future::ready(events))
        .flat_map(stream::iter);
    Ok(Sse::new(events.map(Ok::<_, Infallible>)).keep_alive(KeepAlive::default()).into_response())
}

impl CandleWatch {
    /// Waits for the next record. Ends when the caller may no longer read.
    async fn step(mut self) -> Option<(Vec<Event>, Self)> {
        let handle = self.api.handle(&self.peer, None, self.group.as_deref()).ok()?.clone();
        let known = self.position;
        handle.sink.watch().wait_for(|view| view.end != known).await.ok()?;
        let read = handle.candles().ok()?.ask(move |store| {
            let end = store.position();
            let records = store.records(known.seq, end.seq, RECORDS_BYTES_MAX)?;
            Ok((end, records.iter().filter_map(|it| Batch::decode(it).ok()).collect::<Vec<_>>()))
        });
        let (end, batches) = read.await.ok()?;
        self.position = end;
        let follows = batches.first().is_some_and(|it| it.header.prev == known)
            && known.seq + batches.len() as u64 == end.seq;
        let mut events = Vec::from_iter(
            (!follows && end != known).then(|| Event::default().event("reset").data("{}")),
        );
        for row in batches.into_iter().flat_map(|it| it.rows) {
            if row.state != CandleState::Open && selects(&self.selection, &row.source) {
                self.changed
                    .entry(self.interval.floor(row.open_us))
                    .or_default()
                    .insert(row.source);
            }
        }
        events.extend(self.closed().await?);
        Some((events, self))
    }

    /// Returns the changed candles that have closed.
    async fn closed(&mut self) -> Option<Vec<Event>> {
        let now_us = self.api.session.cluster_time().0 * 1000;
        if self
            .changed
            .first_key_value()
            .is_none_or(|(start, _)| start + self.interval.micros() > now_us)
        {
            return Some(Vec::new());
        }
        let scopes = self.api.scopes(&self.peer, self.group.as_deref(), true).ok()?;
        let (reader, ..) = self.api.candle_reader(&scopes, &self.selection, None).await.ok()?;
        let (mut changed, interval) = (std::mem::take(&mut self.changed), self.interval);
        let read = move || {
            let (mut events, mut times) = (Vec::new(), TimeWriter::default());
            for (start, sources) in &mut changed {
                let open =
                    reader.live.iter().filter(|it| it.closed_to_us < start + interval.micros());
                let open: BTreeSet<&Source> = open.map(|it| &it.source).collect();
                let due: BTreeSet<String> = sources
                    .extract_if(.., |it| !open.contains(it))
                    .map(|it| it.to_string())
                    .collect();
                if due.is_empty() {
                    continue;
                }
                let rows = reader.read(
                    interval,
                    &Selection::of_sources(&due).during(*start..start + interval.micros()),
                )?;
                for row in rows.iter().filter(|it| due.contains(&it.candle.source())) {
                    let mut json = Vec::new();
                    json_row(&mut json, row, &mut times);
                    events.push(
                        Event::default().event("candle").data(String::from_utf8_lossy(&json)),
                    );
                }
            }
            changed.retain(|_, sources| !sources.is_empty());
            Ok::<_, ReadError>((events, changed))
        };
        let events;
        (events, self.changed) = self.api.offload(read).await.ok()?;
        Some(events)
    }
}
