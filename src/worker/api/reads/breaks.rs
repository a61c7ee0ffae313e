//! `GET /v1/data/breaks`: the price breaks in a group's candles.

use super::{ApiCall, ApiResult, Params, parameters};
use crate::query::factors::Memberships;
use crate::query::factors::breaks::BreakFinder;
use crate::query::limit::{RowLimit, estimate_rows};
use axum::Json;
use cryptorun_archive::breaks::PriceBreak;
use cryptorun_archive::interval::Interval;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::time::Millis;
use serde::Deserialize;

/// The default reach of a listing, which includes every break that affects the latest factors.
const DEFAULT_SPAN: Millis = Millis::days(40);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BreaksQuery {
    group: Option<String>,
    #[serde(alias = "symbol")]
    symbols: Option<String>,
    #[serde(alias = "venue")]
    venues: Option<String>,
    since: Option<String>,
}

pub(in crate::api) async fn breaks(
    ApiCall { mut api, peer }: ApiCall,
    Params(q): Params<BreaksQuery>,
) -> ApiResult<Json<Vec<PriceBreak>>> {
    let now = api.session.reader_time();
    let scopes = api.readable_group_scopes(&peer, q.group.as_deref(), true)?;
    let since = parameters::time(q.since.as_deref(), now)?.unwrap_or(now - DEFAULT_SPAN);
    let selection = parameters::parse_sources(&api.hot, q.venues.as_deref(), q.symbols.as_deref())?;
    let selection = selection.during(since.micros()..Micros::MAX);
    let (reader, history) = api.candle_reader(&scopes, &selection, None).await?;
    api.ensure_stored(&scopes, &selection, &reader.live_sources, history.as_ref())?;
    api.worker
        .budget
        .admit(estimate_rows(&reader, Interval::Day, &selection, RowLimit::All))
        .await?;
    let sources = scopes.main.sources.snapshot();
    let list = move || BreakFinder::new(&reader, &Memberships::new(&sources)).list(&selection);
    Ok(Json(api.budget.run(list).await?))
}
