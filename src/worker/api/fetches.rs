//! The routes that start, list and cancel fetches of history from the venues.

use super::cold::{audit, writable_tables};
use super::imports::{checked_id, ensure_residency};
use super::{ApiCall, ApiResult, ErrorResponse, Params, WorkerApi, problem};
use crate::ingest::model::{Source, Symbol, VenueId};
use crate::tiers::cold::fetch::{FetchScope, lookback_record, note_of, stopped_state};
use axum::Json;
use bytes::Bytes;
use cryptorun_archive::delta::note::ImportNote;
use cryptorun_archive::fetch::{FetchKind, FetchPlan, FetchRequest, FetchState, FetchStatus};
use cryptorun_archive::import::batch::format_import_id;
use cryptorun_archive::imports::{ImportKind, ImportPhase};
use cryptorun_archive::interval::Interval;
use cryptorun_core::model::universe::{UniverseFilter, UniverseRule};
use cryptorun_core::types::pattern::SymbolPattern;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_platform::net::Peer;
use serde::Deserialize;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The maximum number of requested fetches that have not ended.
const OPEN_FETCHES_MAX: usize = 16;
/// The maximum number of symbols in a request, all of which its notes list.
const SYMBOLS_MAX: usize = 1_000;
/// The maximum number of pairs that the symbols and patterns select at all venues together.
const SOURCES_MAX: usize = 12_500;
/// The first day of 2011, before any of the venues opened. Earlier pages would all be empty.
const EARLIEST: WallTime = WallTime(1_293_840_000_000);
/// Fetched trades end this long before the present, because the venues' lists lag behind their streams.
const TRADES_LAG: Millis = Millis::mins(1);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct FetchQuery {
    scope: String,
    id: Option<String>,
}

/// Returns the look-back and the requested fetches. Only the holder knows their progress.
pub(super) async fn list(
    ApiCall { api, peer }: ApiCall,
    Params(q): Params<FetchQuery>,
) -> ApiResult<Json<Vec<FetchStatus>>> {
    api.scope_for_rows(&peer, Some(&q.scope), None)?;
    let mut all = statuses(&held_scope(&api, &q.scope)?).await?;
    all.retain(|it| q.id.as_ref().is_none_or(|id| id.eq_ignore_ascii_case(&it.id)));
    Ok(Json(all))
}

/// Records a request, and responds once a second region has it. The holder then carries it out.
pub(super) async fn start(
    ApiCall { api, peer }: ApiCall,
    query: ApiResult<Params<FetchQuery>>,
    body: Bytes,
) -> ApiResult<Json<FetchStatus>> {
    let Params(q) = query?;
    api.scope_for_rows(&peer, Some(&q.scope), None)?;
    let scope = held_scope(&api, &q.scope)?;
    let request: FetchRequest = serde_json::from_slice(&body).map_err(|error| {
        problem(400, "malformed", format!("the body is not a fetch request: {error}"))
    })?;
    let id = match request.id.as_ref().or(q.id.as_ref()) {
        Some(id) => checked_id(id.clone())?,
        None => format_import_id(api.platform.random.next_u64()),
    };
    let records = scope.records().await?;
    if request.kind == FetchKind::Lookback {
        if scope.lookback().is_none() {
            let name = scope.sink.scope();
            let text =
                format!("{name} has no look-back: set `lookback`, such as 30d, in its settings");
            return Err(problem(409, "no_lookback", text));
        }
        if lookback_record(&records).and_then(stopped_state).is_some() && !request.dry_run {
            let plan = FetchPlan { kind: FetchKind::Lookback, ..FetchPlan::default() };
            write_audited(&api, &peer, &scope, note_of(&id, &peer.id.id, &plan), "resumes").await?;
        }
        // The holder may not have examined the look-back yet.
        let status = scope.list().await?.and_then(|all| all.into_iter().next());
        let waiting = || FetchStatus { kind: FetchKind::Lookback, ..FetchStatus::default() };
        return Ok(Json(status.unwrap_or_else(waiting)));
    }
    if let Some(record) = records.iter().find(|it| it.status.id == id) {
        if record.status.kind != ImportKind::Fetch {
            return Err(problem(
                409,
                "id_in_use",
                format!("{id} is another import's id: choose a new one"),
            ));
        }
        return find(&scope, &id).await;
    }
    let plan = plan_of(&api, &scope, &request).await?;
    let estimate = scope.estimate(&plan).await?;
    if request.dry_run {
        return Ok(Json(estimate));
    }
    let open = records
        .iter()
        .filter(|it| it.status.kind == ImportKind::Fetch && stopped_state(it).is_none());
    if open.count() >= OPEN_FETCHES_MAX {
        let text = format!(
            "{OPEN_FETCHES_MAX} fetches are running: wait, or cancel one; see `cryptorun cold fetches`"
        );
        return Err(problem(409, "too_many_fetches", text));
    }
    let note = note_of(&id, &peer.id.id, &plan);
    let note = ImportNote { phase: Some(ImportPhase::Open), fetch: Some(plan), ..note };
    write_audited(&api, &peer, &scope, note, "fetches").await?;
    Ok(Json(FetchStatus { id, by: peer.id.id.clone(), state: FetchState::Running, ..estimate }))
}

/// Stops a fetch. Its rows stay.
pub(super) async fn cancel(
    ApiCall { api, peer }: ApiCall,
    Params(q): Params<FetchQuery>,
) -> ApiResult<Json<FetchStatus>> {
    api.scope_for_rows(&peer, Some(&q.scope), None)?;
    let (scope, id) = (held_scope(&api, &q.scope)?, checked_id(q.id.unwrap_or_default())?);
    let records = scope.records().await?;
    let record = records.iter().find(|it| it.status.id == id && it.status.kind.is_run_by_holder());
    let record = record.ok_or_else(|| no_such_fetch(&id))?;
    if stopped_state(record).is_none() {
        let lookback = || FetchPlan { kind: FetchKind::Lookback, ..FetchPlan::default() };
        let mut plan = record.fetch.clone().unwrap_or_else(lookback);
        plan.cancelled_by = Some(peer.id.id.clone());
        let note = note_of(&id, &record.status.by, &plan);
        let note = ImportNote { phase: Some(ImportPhase::Stopped), fetch: Some(plan), ..note };
        write_audited(&api, &peer, &scope, note, "stops fetching").await?;
    }
    find(&scope, &id).await
}

pub(super) fn held_scope(api: &WorkerApi, scope: &str) -> ApiResult<FetchScope> {
    let (handle, replica) = writable_tables(api, scope)?;
    Ok(FetchScope {
        sink: handle.sink.clone(),
        session: Arc::clone(&api.session),
        cold: Arc::clone(&replica.cold),
        ledger: Arc::clone(api.hot.ledger()),
        sources: handle.sources.clone(),
    })
}

async fn statuses(scope: &FetchScope) -> ApiResult<Vec<FetchStatus>> {
    let text = "the holder has not examined its tables yet: try again in a second";
    scope.list().await?.ok_or_else(|| problem(503, "not_ready", text))
}

async fn find(scope: &FetchScope, id: &str) -> ApiResult<Json<FetchStatus>> {
    let found = statuses(scope).await?.into_iter().find(|it| it.id == id);
    found.map(Json).ok_or_else(|| no_such_fetch(id))
}

fn no_such_fetch(id: &str) -> ErrorResponse {
    problem(
        404,
        "no_such_import",
        format!("there is no fetch {id}; list them with: cryptorun cold fetches"),
    )
}

async fn write_audited(
    api: &WorkerApi,
    peer: &Peer,
    scope: &FetchScope,
    note: ImportNote,
    verb: &str,
) -> ApiResult<()> {
    let detail = format!("{} {verb} {}", note.id, note.name);
    audit(api, peer, scope.sink.scope(), "import", detail).await?;
    Ok(scope.write_note(note).await?)
}

async fn plan_of(
    api: &WorkerApi,
    scope: &FetchScope,
    request: &FetchRequest,
) -> ApiResult<FetchPlan> {
    let invalid = |text: String| problem(400, "malformed", text);
    let since = request.since.ok_or_else(|| invalid("a fetch needs `since`".to_owned()))?;
    let lag = if request.kind == FetchKind::Trades { TRADES_LAG } else { Millis::ZERO };
    let latest = api.session.cluster_time() - lag;
    let (since, until) = (since.max(EARLIEST), request.until.map_or(latest, |it| it.min(latest)));
    // A span such as `1y` has the milliseconds of the client's clock, which only clutter the fetch's name.
    let [since, until] = [since, until].map(|at| WallTime(at.0 - at.0 % 1000));
    if since >= until {
        return Err(invalid(format!(
            "there is nothing to fetch from {since} to {until}: name an earlier start"
        )));
    }
    let interval = request.interval.as_deref().map(str::parse::<Interval>).transpose();
    let interval = interval.map_err(|error| invalid(error.to_string()))?.map(|it| it.to_string());
    if interval.is_some() && request.kind == FetchKind::Trades {
        return Err(invalid(
            "trades have no interval; all candles are computed from them".to_owned(),
        ));
    }
    if request.symbols.len() > SYMBOLS_MAX {
        return Err(invalid("the request names too many pairs: fetch them in parts".to_owned()));
    }
    let sources = select_sources(api, scope, request).await?;
    if sources.len() > SOURCES_MAX {
        return Err(invalid(format!(
            "the request selects {} pairs, and the limit is {SOURCES_MAX}: fetch them in parts",
            sources.len()
        )));
    }
    sources.iter().try_for_each(|source| {
        ensure_residency(api, scope.sink.scope(), source.venue.as_str(), &source.symbol)
    })?;
    let sources = sources.iter().map(Source::to_string).collect();
    Ok(FetchPlan { kind: request.kind, sources, since, until, interval, ..FetchPlan::default() })
}

/// Resolves the request's symbols and venues. A symbol means the scope's own sources if it follows any.
async fn select_sources(
    api: &WorkerApi,
    scope: &FetchScope,
    request: &FetchRequest,
) -> ApiResult<BTreeSet<Source>> {
    let (set, name) = (scope.sources.snapshot(), scope.sink.scope());
    let venues =
        request.venues.iter().map(|it| it.parse::<VenueId>()).collect::<Result<BTreeSet<_>, _>>();
    let venues = venues.map_err(|error| problem(400, "unknown_venue", error))?;
    let mut sources = BTreeSet::new();
    if request.symbols.is_empty() {
        sources.extend(
            set.current
                .iter()
                .filter(|it| venues.is_empty() || venues.contains(&it.venue))
                .cloned(),
        );
        let unused = venues.iter().find(|venue| sources.iter().all(|it| it.venue != **venue));
        if sources.is_empty() || unused.is_some() {
            let at = unused.map_or(String::new(), |venue| format!(" at {venue}"));
            let text = format!("{name} follows no pair{at}: name the pairs with --symbol");
            return Err(problem(400, "no_sources", text));
        }
    }
    let mut listed = None;
    for text in &request.symbols {
        if text.contains('*') {
            let used = set.current.iter().map(|it| it.venue).filter(|_| venues.is_empty());
            sources.extend(
                matches_of(api, scope, text, venues.iter().copied().chain(used).collect()).await?,
            );
            continue;
        }
        let symbol =
            text.parse::<Symbol>().map_err(|error| problem(400, "malformed_symbol", error))?;
        let at = |venue: &VenueId| {
            set.symbol_map.resolve(Source { venue: *venue, symbol: symbol.clone() })
        };
        let mut found: Vec<Source> = match venues.is_empty() {
            true => VenueId::ALL.iter().map(at).filter(|it| set.current.contains(it)).collect(),
            false => venues.iter().map(at).collect(),
        };
        if found.is_empty() {
            if listed.is_none() {
                listed = Some(api.hot.pairs().await);
            }
            // A venue whose list is unavailable may have the pair.
            for (venue, pairs) in listed.iter().flatten() {
                let source = at(venue);
                let is_used = set.current.iter().any(|it| it.venue == *venue);
                let may_list = pairs.as_ref().map_or(true, |it| it.contains(&source.symbol));
                found.extend((is_used && may_list).then_some(source));
            }
        }
        if found.is_empty() {
            let text = format!(
                "no venue of {name} trades {symbol}: see `cryptorun hot pairs`, or name the venue with --venue"
            );
            return Err(problem(400, "unknown_symbol", text));
        }
        sources.extend(found);
    }
    Ok(sources)
}

/// Returns the pairs that the venues list under a pattern, also delisted ones, except those that must stay elsewhere.
async fn matches_of(
    api: &WorkerApi,
    scope: &FetchScope,
    text: &str,
    venues: BTreeSet<VenueId>,
) -> ApiResult<Vec<Source>> {
    let pattern =
        text.parse::<SymbolPattern>().map_err(|error| problem(400, "malformed_symbol", error))?;
    let (set, mut sources) = (scope.sources.snapshot(), Vec::new());
    for venue in venues {
        let unavailable = |error| {
            problem(503, "unavailable", format!("cannot list the pairs of {venue}: {error}"))
        };
        let task = api.session.watch_assignment().borrow().as_ref().and_then(|all| {
            all.universe_tasks
                .iter()
                .find(|it| it.scope.group == scope.sink.scope().group && it.venue == venue.as_str())
                .cloned()
        });
        let rule = UniverseRule { patterns: [pattern.clone()].into(), ..UniverseRule::default() };
        let filter = UniverseFilter {
            rule,
            map: set.symbol_map.of(venue),
            ..task.map(|it| it.filter).unwrap_or_default()
        };
        let is_allowed =
            |it: &Symbol| ensure_residency(api, scope.sink.scope(), venue.as_str(), it).is_ok();
        let pairs = api.hot.market(venue).await.map_err(unavailable)?.pairs.into_keys();
        sources.extend(
            pairs
                .filter(|it| filter.admits(it) && is_allowed(it))
                .map(|symbol| Source { venue, symbol }),
        );
    }
    match sources.is_empty() {
        true => Err(problem(
            400,
            "unknown_symbol",
            format!("no listed pair matches {pattern}: see `cryptorun hot pairs`"),
        )),
        false => Ok(sources),
    }
}
