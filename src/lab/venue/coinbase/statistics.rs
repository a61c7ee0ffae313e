//! The candles and 24-hour statistics of Coinbase Exchange.

use super::{error_response, not_found_response};
use crate::protocol::Exchange::Coinbase;
use crate::venue::candles::{CandleGrid, CandlePage, PairHistory, SimulatedCandle};
use crate::venue::pair::PairName;
use crate::venue::profile::PairListingStatus;
use crate::venue::rest::{Params, compute, trim_zeros};
use crate::venue::shared::SharedState;
use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use serde_json::{Map, Value, json};

const CANDLES_MAX: u64 = 300;
const GRANULARITY_SECONDS: [u64; 6] = [60, 300, 900, 3_600, 21_600, 86_400];

/// Lists the candles that start from `start` to `end`, both included, newest first. Intervals without trades have no
/// row. If either time is missing, both are ignored.
pub(super) async fn candles(
    State(shared): SharedState,
    Path(product): Path<String>,
    Query(params): Query<Params>,
) -> Response {
    let market = shared.market(Coinbase);
    let Some(index) = market.listed(PairName::Dashed(&product)) else {
        return not_found_response();
    };
    let refuse = |message| error_response(StatusCode::BAD_REQUEST, message);
    let seconds = params.get("granularity").map_or(Some(60), |text| text.parse().ok());
    let Some(seconds) = seconds.filter(|it| GRANULARITY_SECONDS.contains(it)) else {
        return refuse("Unsupported granularity");
    };
    let grid = CandleGrid::minutes(seconds / 60);
    let times = params.get("start").zip(params.get("end"));
    let starts = match times.map(|(start, end)| time_us(start).zip(time_us(end))) {
        None => 0..u64::MAX,
        Some(None) => return refuse("Invalid start or end"),
        Some(Some((start, end))) if start > end => return refuse("start must be before end"),
        Some(Some((start, end))) if end - start > CANDLES_MAX * grid.length_us => {
            return refuse(
                "granularity too small for the requested time range. Count of aggregations requested exceeds 300",
            );
        }
        Some(Some((start, end))) => start..end.saturating_add(1),
    };
    let history = market.history(index);
    compute(move || {
        let row = |SimulatedCandle { start_us, sum }| {
            let [low, high, open, close] = [sum.low, sum.high, sum.open, sum.close]
                .map(|price| trim_zeros(history.price_text(price)));
            let volume = trim_zeros(history.volume_text(sum.volume));
            format!("[{},{low},{high},{open},{close},{volume}]", start_us / 1_000_000)
        };
        let candles = history.candles(grid, starts, CandlePage::Newest(CANDLES_MAX)).into_iter();
        let rows: Vec<_> = candles.rev().filter(|it| it.sum.trades > 0).map(row).collect();
        ([(CONTENT_TYPE, "application/json")], format!("[{}]", rows.join(","))).into_response()
    })
    .await
}

pub(super) async fn product_stats(
    State(shared): SharedState,
    Path(product): Path<String>,
) -> Response {
    let market = shared.market(Coinbase);
    let Some(index) = market.listed(PairName::Dashed(&product)) else {
        return not_found_response();
    };
    let history = market.history(index);
    compute(move || {
        let (mut day, month_volume) = stats(&history);
        day["volume_30day"] = month_volume.into();
        Json(day).into_response()
    })
    .await
}

pub(super) async fn all_stats(State(shared): SharedState) -> Response {
    let mut histories = shared.market(Coinbase).histories();
    histories.retain(|it| it.listing_status != PairListingStatus::Delisted);
    compute(move || {
        let entry = |history: &PairHistory| {
            let (day, volume) = stats(history);
            let entry = json!({ "stats_24hour": day, "stats_30day": { "volume": volume } });
            (history.pair.dashed_name(), entry)
        };
        Json(histories.iter().map(entry).collect::<Map<_, _>>()).into_response()
    })
    .await
}

/// Returns the statistics of 24 hours, and the volume of 30 days. The latter is extrapolated, because summing a month
/// of every pair's trades would delay the first response by seconds.
fn stats(history: &PairHistory) -> (Value, String) {
    let sum = history.last_day();
    let price = |price| trim_zeros(history.price_text(price));
    let volume = |volume: i128| trim_zeros(history.volume_text(volume));
    let day = json!({ "open": price(sum.open), "high": price(sum.high), "low": price(sum.low),
        "last": price(sum.close), "volume": volume(sum.volume) });
    (day, volume(30 * sum.volume))
}

/// Parses Unix seconds, or ISO 8601 with UTC as the default.
fn time_us(text: &str) -> Option<u64> {
    if let Ok(seconds) = text.parse::<u64>() {
        return seconds.checked_mul(1_000_000);
    }
    let in_utc = || Offset::UTC.to_timestamp(text.parse::<DateTime>().ok()?).ok();
    text.parse::<Timestamp>().ok().or_else(in_utc)?.as_microsecond().try_into().ok()
}
