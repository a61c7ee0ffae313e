//! Routes for this region's live trades and quotes, whichever region received them from the venue.

use super::{
    ApiCall, ApiResult, DEFAULT_ROW_LIMIT, ErrorResponse, Params, ROWS_MAX, WorkerApi,
    parse_source, problem,
};
use crate::ingest::decimal::render;
use crate::ingest::model::{BookLevel, IdRange, Source, Symbol, UnknownVenue, VenueId};
use crate::tiers::coverage::to_id_span;
use crate::tiers::hot::{
    self, CompareProgress, Comparison, ReceivedTrade, SourcedQuote, StreamView, Traffic,
    UNCERTAIN_CLOCK_ERROR_US,
};
use axum::Json;
use axum::extract::State;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::Millis;
use cryptorun_core::types::trade_id::TradeId;
use cryptorun_core::wire::{
    BestPrices, HotComparison, HotPairs, HotQuote, HotReconciliation, HotStream, HotTrade,
    HotTraffic, IdSpan,
};
use cryptorun_platform::net::Peer;
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TradesQuery {
    pub venue: Option<String>,
    pub symbol: String,
    /// Returns the trades after this id, instead of the latest ones.
    pub after: Option<u64>,
    limit: Option<usize>,
}

pub(super) async fn trades(
    ApiCall { api, peer }: ApiCall,
    Params(q): Params<TradesQuery>,
) -> ApiResult<Json<HotStream>> {
    let source = parse_source(&api.hot, q.venue.as_deref(), &q.symbol)?;
    let limit = q.limit.unwrap_or(DEFAULT_ROW_LIMIT).min(ROWS_MAX);
    let mut view = readable_stream(&api, &peer, source, limit)?;
    if let Some(after) = q.after {
        view = api.read_hot_trades(&view.source, TradeId(after), limit).await?;
    }
    Ok(Json(describe_stream(&api, view)))
}

/// Returns a source's recent trades, if this worker subscribes to the source and the data residency rules allow its
/// data in the caller's region.
pub(super) fn readable_stream(
    api: &WorkerApi,
    peer: &Peer,
    source: Source,
    limit: usize,
) -> ApiResult<StreamView> {
    let view = api.hot.read(&source, None, limit);
    let view = view.ok_or_else(|| unknown_source_error(api, peer, &source))?;
    api.hot.check_residency(&source, api.access.region_of(peer))?;
    Ok(view)
}

/// Returns the state, without trades, of each subscribed source whose data may be sent to the caller's region.
fn readable_streams(api: &WorkerApi, peer: &Peer) -> Vec<StreamView> {
    let mut streams = api.hot.streams();
    streams.retain(|view| api.may_send(&view.source, peer));
    streams
}

fn unknown_source_error(api: &WorkerApi, peer: &Peer, source: &Source) -> ErrorResponse {
    let streams = readable_streams(api, peer);
    let name = |it: &Source| match it.venue == source.venue {
        true => it.symbol.to_string(),
        false => it.to_string(),
    };
    let names: Vec<String> = streams.iter().map(|view| name(&view.source)).collect();
    let (region, Source { venue, symbol }, names) = (&api.region, source, names.join(", "));
    let text = format!("{region} follows no trades of {symbol} at {venue}; it follows: {names}");
    problem(400, "unknown_symbol", text)
}

/// Returns the gaps and lag of each source, without its trades.
pub(super) async fn streams(ApiCall { api, peer }: ApiCall) -> Json<Vec<HotStream>> {
    let streams = readable_streams(&api, &peer).into_iter();
    Json(streams.map(|view| describe_stream(&api, view)).collect())
}

fn describe_stream(api: &WorkerApi, view: StreamView) -> HotStream {
    let proven_to = api.hot.completeness_proof(&view.source).proven_to;
    HotStream {
        region: api.region.clone(),
        venue: view.source.venue.to_string(),
        symbol: view.source.symbol.to_string(),
        last: view.last_id.map(u64::from),
        proven_to: Some(proven_to),
        watermark: view.watermark_us.wall(),
        staleness: api.age(proven_to),
        lag: api.hot.lag(&view.source).into(),
        trades: view.count as u64,
        missing: to_id_spans(&view.missing),
        lost: to_id_spans(&view.lost),
        rows: view.trades.into_iter().map(trade_row).collect(),
    }
}

fn to_id_spans(ranges: &[IdRange]) -> Vec<IdSpan> {
    ranges.iter().copied().map(to_id_span).collect()
}

pub(super) fn trade_row(ReceivedTrade { trade, via, .. }: ReceivedTrade) -> HotTrade {
    hot::to_api(&trade, &via)
}

/// Returns the bytes of events stored here and the bytes sent to each other region.
pub(super) async fn traffic(State(api): State<WorkerApi>) -> Json<HotTraffic> {
    let Traffic { stored_bytes, sent_bytes } = api.hot.traffic();
    Json(HotTraffic { region: api.region.clone(), stored: stored_bytes, sent: sent_bytes })
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PairsQuery {
    /// Selects only pairs with this quote currency.
    quote: Option<String>,
}

/// Returns the pairs that each venue lists, and those that this worker follows.
pub(super) async fn pairs(
    ApiCall { api, peer }: ApiCall,
    Params(q): Params<PairsQuery>,
) -> ApiResult<Json<Vec<HotPairs>>> {
    let wanted = |symbol: &&Symbol| {
        q.quote.as_deref().is_none_or(|quote| symbol.quote().eq_ignore_ascii_case(quote))
    };
    let known = readable_sources(&api, &peer);
    let (lists, turnovers) = tokio::join!(api.hot.pairs(), api.hot.turnovers());
    let listed = lists.into_iter().map(|(venue, listed)| {
        let why = listed.as_ref().err().map(ToString::to_string);
        let listed = listed.unwrap_or_default();
        let of_venue = known.iter().filter(|source| source.venue == venue);
        let followed = of_venue.map(|source| &source.symbol).filter(wanted);
        let turnover = |symbol: &Symbol| {
            Some((symbol.to_string(), format!("{:.2}", turnovers.get(&venue)?.get(symbol)?)))
        };
        HotPairs {
            turnover_24h: listed.iter().filter(wanted).filter_map(turnover).collect(),
            region: api.region.clone(),
            venue: venue.to_string(),
            pairs: listed.iter().filter(wanted).map(ToString::to_string).collect(),
            followed: followed.map(ToString::to_string).collect(),
            why,
        }
    });
    Ok(Json(listed.collect()))
}

/// Returns the state of the running or most recent trade comparison with other regions.
pub(super) async fn reconciliation(State(api): State<WorkerApi>) -> Json<HotReconciliation> {
    let run = api.hot.comparison();
    let comparison = |it: Comparison| {
        let CompareProgress { compared_trades, received, sent, bytes, conflicts } =
            it.progress.borrow().clone();
        let (region, failed) = (it.region, it.error);
        HotComparison {
            region,
            compared: compared_trades,
            received,
            sent,
            bytes,
            conflicts,
            failed,
        }
    };
    let with = run.comparisons.into_iter().map(comparison).collect();
    let region = api.region.clone();
    Json(HotReconciliation { region, began: run.began, ended: run.ended, with })
}

/// Starts a trade comparison with other regions, unless one is running.
pub(super) async fn reconcile(State(api): State<WorkerApi>) -> Json<HotReconciliation> {
    api.hot.begin_comparing();
    reconciliation(State(api)).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct BooksQuery {
    venue: Option<String>,
    symbol: Option<String>,
}

/// Returns the best bid and ask of one symbol or of all. For each symbol, the preferred venue comes first.
pub(super) async fn quotes(
    ApiCall { api, peer }: ApiCall,
    Params(q): Params<BooksQuery>,
) -> ApiResult<Json<Vec<HotQuote>>> {
    let quotes = api.hot.ranked_quotes(requested_books(&api, &peer, q)?).into_iter();
    Ok(Json(quotes.map(|(source, offer)| describe_quote(&api, &source, offer)).collect()))
}

/// Returns the sources that the query selects and that the caller's region may read.
pub(super) fn requested_books(
    api: &WorkerApi,
    peer: &Peer,
    q: BooksQuery,
) -> ApiResult<Vec<Source>> {
    let mut sources = readable_sources(api, peer);
    if let Some(venue) = &q.venue {
        let unknown = |error: UnknownVenue| problem(400, "unknown_venue", error.to_string());
        let venue: VenueId = venue.parse().map_err(unknown)?;
        sources.retain(|source| source.venue == venue);
    }
    let Some(symbol) = &q.symbol else { return Ok(sources) };
    let asked = parse_source(&api.hot, q.venue.as_deref(), symbol)?;
    let called: Vec<Source> =
        symbol.parse::<Symbol>().iter().flat_map(|it| api.hot.sources_called(it)).collect();
    sources.retain(|source| called.contains(source));
    if sources.is_empty() {
        sources.push(readable_stream(api, peer, asked, 0)?.source);
    }
    Ok(sources)
}

fn readable_sources(api: &WorkerApi, peer: &Peer) -> Vec<Source> {
    readable_streams(api, peer).into_iter().map(|view| view.source).collect()
}

pub(super) fn quote(api: &WorkerApi, source: &Source) -> HotQuote {
    describe_quote(api, source, api.hot.quote_with_status(source))
}

fn describe_quote(api: &WorkerApi, source: &Source, offer: Option<SourcedQuote>) -> HotQuote {
    let why = match &offer {
        Some(offer) => offer.stale.as_ref().map(ToString::to_string),
        None => {
            Some(api.hot.unavailable_reason(source).unwrap_or("no verified book yet".to_owned()))
        }
    };
    let doubted = offer.as_ref().map_or(Millis::ZERO, |offer| offer.unverified_for.into());
    let delay = offer.as_ref().and_then(|offer| offer.delay).map(Into::into);
    let timing_uncertain = api.hot.clock_error_us().unsigned_abs() > UNCERTAIN_CLOCK_ERROR_US.0;
    let best = offer.map(|SourcedQuote { quote, via, .. }| {
        let price = |level: BookLevel| render(level.price.into(), quote.price_scale);
        let quantity = |level: BookLevel| render(level.qty.into(), quote.qty_scale);
        BestPrices {
            bid: price(quote.bid),
            bid_quantity: quantity(quote.bid),
            ask: price(quote.ask),
            ask_quantity: quantity(quote.ask),
            at: (quote.at_us > Micros::ZERO).then_some(quote.at_us.wall()),
            via: via.to_string(),
        }
    });
    let (venue, symbol) = (source.venue.to_string(), source.symbol.to_string());
    let (region, stale) = (api.region.clone(), why.is_some());
    HotQuote { region, venue, symbol, best, stale, why, doubted, delay, timing_uncertain }
}
