//! `GET /v1/data/stream`: the trades, closed candles and scans of many sources as server-sent events.
//!
//! Each event's id is a [`StreamCursor`] for all kinds of event, so a client can resume in any region. If the
//! missed events cannot be determined, as after a failover that discarded records, the stream sends `reset`.

mod candles;
mod cursor;
mod scans;
mod trades;

use super::{ApiCall, ApiResult, Params, parameters, problem};
use crate::query::shared_work::SharedWork;
use crate::storage::event_log::{GROUP_INTERVAL, TradePage};
use axum::http::HeaderMap;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use candles::{CandleWatch, Changes};
use cryptorun_archive::export::ExportFormat;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::position::Position;
use cryptorun_core::types::time::Millis;
use cryptorun_platform::segments::LogOffset;
use cursor::{CursorAdvance, RecordCursor, StreamCursor, TradeStreamCursor};
use futures_util::stream::{self, StreamExt};
use scans::{ScanKey, ScanWatch};
use serde::Deserialize;
use std::collections::BTreeSet;
use std::convert::Infallible;
use trades::TradeWatch;

/// How far back a stream may begin or resume.
const SINCE_MAX: Millis = Millis::days(1);
const EVENTS: [&str; 3] = ["trades", "candles", "scans"];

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
    after: Option<String>,
    since: Option<String>,
    /// The format of a scan.
    #[serde(default)]
    format: ExportFormat,
}

/// The work that streams at the same position share. They all resume at once after a failover.
#[derive(Default)]
pub(in crate::api) struct StreamWork {
    /// A page takes about 1 MB.
    pages: SharedWork<LogOffset, TradePage, 24>,
    /// The warm records between a stream's cursor and the log's end.
    records: SharedWork<(ScopeId, RecordCursor, RecordCursor), (Position, Option<Changes>), 8>,
    scans: SharedWork<ScanKey, String, 4>,
}

/// A server-sent event, and the update to the stream's resume cursor that goes with it. Either may be absent.
type Step = (Option<Event>, Option<CursorAdvance>);

pub(in crate::api) async fn stream(
    ApiCall { mut api, peer }: ApiCall,
    headers: HeaderMap,
    Params(q): Params<StreamQuery>,
) -> ApiResult<Response> {
    let selection = parameters::parse_sources(&api.hot, q.venues.as_deref(), q.symbols.as_deref())?;
    let interval = parameters::interval(q.interval.as_deref())?;
    let wanted: BTreeSet<&str> =
        parameters::split_list(q.events.as_deref().or(Some("trades,candles"))).collect();
    if wanted.is_empty() || wanted.iter().any(|it| !EVENTS.contains(it)) {
        return Err(problem(
            400,
            "malformed_query",
            "events must be one or more of trades, candles and scans",
        ));
    }
    let after = headers.get("last-event-id").and_then(|id| id.to_str().ok()).or(q.after.as_deref());
    let after = after.map(str::trim).filter(|id| !id.is_empty()).map(str::parse::<StreamCursor>);
    let after = after
        .transpose()
        .map_err(|()| problem(400, "malformed_query", "the event id is not one of this route"))?;
    let now = api.session.reader_time();
    let since = parameters::time(q.since.as_deref(), now)?.filter(|_| after.is_none());
    if since.is_some_and(|it| it > now || now.since(it) > SINCE_MAX) {
        let text =
            "since must be within the last 24 hours; read earlier data from the other routes";
        return Err(problem(400, "malformed_time", text));
    }
    // The stream begins with the trades that wait for their sync, and clients repair no hole before its first id.
    let trade = TradeStreamCursor::at_time(since.unwrap_or(now - Millis::from(GROUP_INTERVAL * 2)));
    let stored_from =
        since.map(|it| interval.floor(it.micros()).minute()).filter(|_| wanted.contains("candles"));
    let mut cursor = after.unwrap_or(StreamCursor { record: None, trade, stored_from, scan: None });
    api.worker.budget.admit_stream()?;
    let mut parts = Vec::new();
    if wanted.contains("scans") {
        let finished = api
            .scope_for_rows(&peer, None, q.group.as_deref())?
            .sink
            .view()
            .proofs
            .closing()
            .finished;
        let first = since.map_or((finished + 1).max(now.micros().minute()), |it| {
            it.micros().next_whole_minute()
        });
        let (api, peer, selection, group) =
            (api.clone(), peer.clone(), selection.clone(), q.group.clone());
        let (format, next) = (q.format, *cursor.scan.get_or_insert(first));
        let watch = ScanWatch { api, peer, group, selection, format, next, reserved: None };
        parts.push(stream::unfold(watch, ScanWatch::step).boxed());
    }
    if wanted.contains("candles") {
        let end = api.scope_for_rows(&peer, None, q.group.as_deref())?.sink.view().end;
        let last_sent = *cursor.record.get_or_insert(RecordCursor::of(end));
        let (api, peer, selection) = (api.clone(), peer.clone(), selection.clone());
        let watch = CandleWatch {
            api,
            peer,
            group: q.group,
            selection,
            interval,
            last_sent,
            stored_from: cursor.stored_from,
            fork_sent: None,
            reserved: None,
        };
        parts.push(stream::unfold(watch, CandleWatch::step).boxed());
    }
    if wanted.contains("trades") {
        api.check_tier(&peer, Tier::Hot)?;
        let watch =
            TradeWatch::new(&api, &peer, &selection, after.map(|it| it.trade), since).await?;
        parts.push(stream::unfold(watch, TradeWatch::step).boxed());
    }
    let streamed = api.hot.sources();
    let streamed = streamed.iter().filter(|it| api.may_send(it, &peer)).map(ToString::to_string);
    parameters::ensure_known(&api.hot, &selection, streamed)?;
    // End the response as soon as any kind of event ends, so that none stops without the client noticing.
    let parts = parts.into_iter().map(|part| part.map(Some).chain(stream::iter([None])));
    let steps = stream::select_all(parts)
        .scan((), |(), steps| std::future::ready(steps))
        .flat_map(stream::iter);
    // First send an event that has an id but no data. Clients do not display it, but the id lets them resume even if
    // the stream sends nothing else.
    let events = stream::iter([(Some(Event::default()), None)]).chain(steps).filter_map(
        move |(event, progress): Step| {
            progress.inspect(|progress| cursor.advance(*progress));
            std::future::ready(event.map(|event| Ok::<_, Infallible>(event.id(cursor.to_string()))))
        },
    );
    Ok(Sse::new(events).keep_alive(KeepAlive::default()).into_response())
}

fn reset_event() -> Event {
    Event::default().event("reset").data("{}")
}
