//! `GET /v1/data/candles`, `GET /v1/data/trades`, and the helpers that all read API routes share.
//!
//! Rows are read and encoded on blocking threads, one chunk at a time, as the client consumes them. A stalled client
//! holds one chunk and no thread. An error after the first chunk aborts the response, so it never looks complete.

pub(super) mod factors;
pub(super) mod live;
mod parameters;

use super::{ApiCall, ApiResult, ErrorResponse, Params, WorkerApi, problem, with_headers};
use crate::ingest::ids::IdSet;
use crate::ingest::model::Source;
use crate::query::QueryError;
use crate::query::candles::is_source_selected;
use crate::query::history::TableSnapshot;
use crate::query::limit::{CandleChunks, RowLimit};
use crate::query::reads::{Chunks, ReadableScopes};
use crate::tiers::cold::TRADES;
use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use cryptorun_archive::export::{Encoder, ExportFormat, ExportRow};
use cryptorun_archive::import::batch::synthetic_id_at;
use cryptorun_archive::intervals::Interval;
use cryptorun_archive::responses::DataOrigin;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::quality::Quality;
use cryptorun_platform::net::Peer;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use parameters::{RowsQuery, time};

/// Number of intervals returned for a request without `since` or `limit`.
const DEFAULT_INTERVALS: u64 = 200;
impl From<QueryError> for ErrorResponse {
    fn from(error: QueryError) -> Self {
        match error {
            QueryError::Expired(_) => problem(400, "too_old", error),
            _ => problem(503, "unreadable", error),
        }
    }
}

pub(super) async fn candles(
    ApiCall { api, peer }: ApiCall,
    Params(q): Params<RowsQuery>,
) -> ApiResult<Response> {
    let now = api.session.reader_time();
    let (interval, at) =
        (parameters::interval(q.interval.as_deref())?, time(q.at.as_deref(), now)?);
    let scopes = api.readable_group_scopes(&peer, q.group.as_deref(), at.is_none())?;
    let mut selection = q.selection(now)?;
    let limit = match (q.limit, &q.since) {
        (Some(rows), Some(_)) => RowLimit::First(rows),
        (Some(rows), None) => RowLimit::Last(rows),
        (None, _) => RowLimit::All,
    };
    let latest = |intervals: u64| {
        let end = interval.ceil(selection.times.end.min(at.unwrap_or(now).0 * 1000 + 1));
        end.saturating_sub(intervals.saturating_mul(interval.micros()))..selection.times.end
    };
    // Choose the time range whose quality the response header reports. Without `since`, that is the last `limit`
    // intervals. Older rows may also be returned, and each reports its own quality.
    let assessed = match (q.limit, &q.since) {
        (limit, None) => selection.during(latest(limit.unwrap_or(DEFAULT_INTERVALS))),
        (_, Some(_)) => selection.clone(),
    };
    if q.limit.is_none() {
        selection.clone_from(&assessed);
    }
    let (reader, history) = api.candle_reader(&scopes, &selection, at).await?;
    let summary = match (&scopes.warm, &history) {
        (None, Some(history)) => api.summary_of_trades(&scopes, history, &assessed, false),
        _ => reader.quality_summary(interval, &assessed),
    };
    let origin = api.data_origin(&scopes, history.as_ref(), summary);
    let live = reader.live_sources.iter().map(|it| it.source.to_string());
    parameters::ensure_known(&selection, live.chain(api.known_sources(&peer, history.as_ref())))?;
    let mut chunks = api
        .run_on_read_pool(move || CandleChunks::new(reader, interval, &selection, limit))
        .await?;
    api.respond(q.format, &origin, api.chunks(move || chunks.next_chunk())).await
}

pub(super) async fn trades(
    ApiCall { api, peer }: ApiCall,
    Params(q): Params<RowsQuery>,
) -> ApiResult<Response> {
    let now = api.session.reader_time();
    if q.interval.is_some() || q.limit.is_some() {
        let text = "trades are selected by since and until, not by interval or limit";
        return Err(problem(400, "malformed_query", text));
    }
    let (scopes, at) =
        (api.readable_group_scopes(&peer, q.group.as_deref(), false)?, time(q.at.as_deref(), now)?);
    let mut selection = q.selection(now)?;
    if q.since.is_none() {
        let end_us = selection.times.end.min(at.unwrap_or(now).0 * 1000);
        selection.times.start = end_us.saturating_sub(Interval::Hour.micros());
    }
    let history = api.history(&scopes, at).await?.ok_or(QueryError::Stopped)?;
    parameters::ensure_known(&selection, api.known_sources(&peer, Some(&history)))?;
    let watermark = api.provenance(&scopes.main).watermark;
    // Only trades from around the time of the table's last version or later can be missing from the table, so the event
    // log is read only for such times.
    let written_us = history.versions.get(TRADES).map_or(0, |(_, at)| at.0.min(watermark.0) * 1000);
    let reads_live = at.is_none()
        && api.check_tier(&peer, Tier::Hot).is_ok()
        && selection.times.end.saturating_add(Interval::Hour.micros()) > written_us;
    let summary = api.summary_of_trades(&scopes, &history, &selection, reads_live);
    let origin = api.data_origin(&scopes, Some(&history), summary);
    let newest = |source: &Source| {
        history.ids.get(&source.to_string())?.within(&IdSet::span(0, synthetic_id_at(0) - 1)).last()
    };
    let followed = scopes.main.sources.current();
    let live = followed.iter().filter(|it| reads_live && is_source_selected(&selection, it));
    let live: Vec<_> =
        live.map(|it| api.live_trades(it.clone(), newest(it).unwrap_or(0), &selection)).collect();
    let mut stored = api.run_on_read_pool(move || history.trades(selection)).await?;
    let chunks = api.chunks(move || stored.next_chunk()).chain(stream::iter(live).flatten());
    api.respond(q.format, &origin, chunks.boxed()).await
}

impl WorkerApi {
    /// Returns the warm and cold scopes of `group` that the caller may read. The warm scope is included only if
    /// `wants_warm` is set.
    fn readable_group_scopes(
        &self,
        peer: &Peer,
        group: Option<&str>,
        wants_warm: bool,
    ) -> ApiResult<ReadableScopes> {
        let of = |tier| {
            let scope = ScopeId::new(tier, group.unwrap_or("global")).to_string();
            self.scope_for_rows(peer, Some(&scope), None).cloned()
        };
        match (wants_warm.then(|| of(Tier::Warm)), of(Tier::Cold)) {
            (Some(Ok(warm)), cold) => {
                Ok(ReadableScopes { main: warm.clone(), warm: Some(warm), cold: cold.ok() })
            }
            (_, Ok(cold)) => {
                Ok(ReadableScopes { main: cold.clone(), warm: None, cold: Some(cold) })
            }
            (Some(Err(refusal)), _) | (None, Err(refusal)) => Err(refusal),
        }
    }

    fn known_sources<'a>(
        &'a self,
        peer: &'a Peer,
        history: Option<&'a TableSnapshot>,
    ) -> impl Iterator<Item = String> {
        let live = self.hot.sources();
        let live: Vec<_> =
            live.iter().filter(|it| self.may_send(it, peer)).map(ToString::to_string).collect();
        live.into_iter().chain(history.into_iter().flat_map(|it| it.source_names().cloned()))
    }

    async fn respond<R: ExportRow + Send>(
        &self,
        format: ExportFormat,
        origin: &DataOrigin,
        chunks: Chunks<R>,
    ) -> ApiResult<Response> {
        let state = (self.clone(), chunks, Some(encoder::<R>(format, origin)?));
        let bytes = stream::try_unfold(state, |(api, mut chunks, encoder)| async move {
            let Some(mut encoder) = encoder else { return Ok(None) };
            let (bytes, encoder) = match chunks.try_next().await? {
                Some(rows) => {
                    api.run_on_read_pool(move || Ok((encoder.encode(&rows)?, Some(encoder))))
                        .await?
                }
                None => (encoder.finish()?, None),
            };
            Ok::<_, QueryError>(Some((bytes, (api, chunks, encoder))))
        });
        let mut bytes = bytes.boxed();
        let first = bytes.try_next().await?;
        let rest = bytes.inspect_err(|error| tracing::warn!(%error, "a response was aborted"));
        Ok(with_origin(format, origin, Body::from_stream(stream::iter(first.map(Ok)).chain(rest))))
    }
}

fn encoder<R: ExportRow>(
    format: ExportFormat,
    origin: &DataOrigin,
) -> Result<Encoder<R>, QueryError> {
    Ok(Encoder::new(format, &serde_json::to_string(origin).unwrap_or_default())?)
}

/// Builds a response with the data's origin in its headers, because CSV has no other place for it.
fn with_origin(format: ExportFormat, origin: &DataOrigin, body: Body) -> Response {
    let response = ([(header::CONTENT_TYPE, format.media_type())], body).into_response();
    let tables: Vec<String> =
        origin.tables.iter().map(|(table, version)| format!("{table}={version}")).collect();
    let headers = [
        ("x-cryptorun-region", origin.region.to_string()),
        ("x-cryptorun-authority", origin.authority.clone()),
        ("x-cryptorun-token", origin.token.to_string()),
        ("x-cryptorun-position", origin.position.to_string()),
        ("x-cryptorun-staleness-ms", origin.staleness.0.to_string()),
        ("x-cryptorun-quality", origin.quality.map_or("", Quality::as_str).to_owned()),
        ("x-cryptorun-withheld", origin.withheld.len().to_string()),
        ("x-cryptorun-watermark", origin.watermark.to_string()),
        ("x-cryptorun-tables", tables.join(",")),
    ];
    with_headers(response, headers)
}
