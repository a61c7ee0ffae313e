//! `GET /v1/data/funding`: the rows of the table `funding_rates` or `open_interest`.

use super::response::export_options;
use super::{ApiCall, ApiResult, Params, parameters, problem};
use crate::ingest::funding::FundingVenue;
use crate::query::factors::funding::contracts_of;
use crate::query::timelines::QualitySummary;
use crate::query::{CHUNK_ROWS, QueryError};
use axum::http::HeaderMap;
use axum::response::Response;
use cryptorun_archive::export::{ExportFormat, Numbers, OpenInterestRow, RateRow};
use cryptorun_archive::responses::DataOrigin;
use cryptorun_archive::tables::funding::FundingSeries;
use cryptorun_core::types::market_time::Micros;
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FundingQuery {
    group: Option<String>,
    #[serde(alias = "symbol")]
    symbols: Option<String>,
    #[serde(alias = "venue")]
    venues: Option<String>,
    since: Option<String>,
    until: Option<String>,
    #[serde(default)]
    open_interest: bool,
    #[serde(default)]
    format: ExportFormat,
}

pub(in crate::api) async fn funding(
    ApiCall { mut api, peer }: ApiCall,
    headers: HeaderMap,
    Params(q): Params<FundingQuery>,
) -> ApiResult<Response> {
    let (now, scopes) =
        (api.session.reader_time(), api.readable_group_scopes(&peer, q.group.as_deref(), false)?);
    let series = if q.open_interest { FundingSeries::OpenInterest } else { FundingSeries::Rates };
    let end = parameters::time(q.until.as_deref(), now)?.map_or(Micros::MAX, |it| it.micros());
    let start = parameters::time(q.since.as_deref(), now)?.map(|it| it.micros());
    let start = start.unwrap_or(end.min(now.micros()).saturating_sub(Micros::days(1)));
    if start > end {
        return Err(problem(400, "malformed_time", "since is later than until"));
    }
    let mut selection = contracts_of(
        &parameters::parse_sources(&api.hot, None, q.symbols.as_deref())?.during(start..end),
    );
    for name in parameters::split_list(q.venues.as_deref()) {
        let known = FundingVenue::ALL.map(|it| it.spec().name).join(", ");
        let venue = FundingVenue::named(name);
        let venue = venue.ok_or_else(|| {
            problem(400, "unknown_venue", format!("the funding venues are {known}"))
        })?;
        selection.venues.insert(venue.spec().name.to_owned());
    }
    let history = api.history(&scopes, None).await?.ok_or(QueryError::Stopped)?;
    api.worker.budget.admit(CHUNK_ROWS).await?;
    let written = history.versions.get(FundingSeries::OpenInterest.table()).map(|(_, at)| *at);
    let summary = QualitySummary { proven_to: written, ..QualitySummary::default() };
    let mut origin = DataOrigin {
        quality: None,
        reason: String::new(),
        ..api.data_origin(&scopes, Some(&history), summary)
    };
    let scope = scopes.main.sink.scope();
    origin.warnings.extend(match scopes.main.sources.listing().is_some_and(|it| it.funding) {
        true => written.is_none().then(|| {
            "no funding is stored yet; see the venues with: cryptorun hot feeds".to_owned()
        }),
        false => Some(format!("{scope} records no funding; set `funding: true` in its settings")),
    });
    let (tables, selected) = (history.clone(), selection.clone());
    let mut days = api.budget.run(move || tables.days(series.table(), &selected)).await?;
    let mut next_day = move || {
        let (Some(day), mut rows) = (days.pop_first(), Vec::new()) else { return Ok(None) };
        let times = day.max(start)..end.min(day + Micros::days(1));
        history.funding(series, &selection.during(times), &mut |row| rows.push(row))?;
        rows.sort_by(|a, b| a.sort_key().cmp(&b.sort_key()));
        Ok::<_, QueryError>(Some(rows.into_iter()))
    };
    let options = export_options(q.format, Numbers::Exact, &headers);
    if q.open_interest {
        let batches = api
            .batches_of_rows(move || Ok(next_day()?.map(|it| it.map(OpenInterestRow).collect())));
        return api.respond::<OpenInterestRow>(options, &origin, batches).await;
    }
    let batches = api.batches_of_rows(move || Ok(next_day()?.map(|it| it.map(RateRow).collect())));
    api.respond::<RateRow>(options, &origin, batches).await
}
