//! Kraken's candles (`OHLC`) and 24-hour statistics (`Ticker`).

use super::rest::{Reply, RequestError, pair_of, rest_price, since_ns, success_response};
use crate::protocol::Exchange::Kraken;
use crate::venue::candles::{
    CandleGrid, CandlePage, DAY_US, PairHistory, SimulatedCandle, TradeSum,
};
use crate::venue::pair::PairName;
use crate::venue::profile::PairListingStatus;
use crate::venue::rest::{Params, compute};
use crate::venue::shared::SharedState;
use axum::extract::{Query, State};
use serde_json::{Map, Value, json};

/// The number of candles that Kraken keeps, including the unfinished one.
const CANDLES_MAX: u64 = 720;
const INTERVAL_MINUTES: [u64; 9] = [1, 5, 15, 30, 60, 240, 1_440, 10_080, 21_600];

/// Lists the candles that start after `since`. The unfinished candle is always the last, and `last` is the start of
/// the one before it.
pub(super) async fn candles(State(shared): SharedState, Query(params): Query<Params>) -> Reply {
    let market = shared.market(Kraken);
    let history = market.history(pair_of(&params, market)?);
    let minutes = params.get("interval").map_or(Some(1), |text| text.parse().ok());
    let minutes = minutes.filter(|it| INTERVAL_MINUTES.contains(it));
    let grid = CandleGrid::minutes(minutes.ok_or(RequestError::Arguments)?);
    let since = params.get("since").map_or(Some(0), |text| since_ns(text));
    let since_us = since.ok_or(RequestError::Invalid("since"))? / 1_000;
    Ok(compute(move || {
        let unfinished_us = grid.start_of(history.now_us);
        let starts = unfinished_us.min(since_us + 1)..u64::MAX;
        let row = |SimulatedCandle { start_us, sum }| {
            let [open, high, low, close, mean] =
                [sum.open, sum.high, sum.low, sum.close, sum.mean_price()]
                    .map(|price| history.price_text(price));
            let (time, volume) = (start_us / 1_000_000, history.volume_text(sum.volume));
            format!(
                r#"[{time},"{open}","{high}","{low}","{close}","{mean}","{volume}",{}]"#,
                sum.trades
            )
        };
        let candles = history.candles(grid, starts, CandlePage::Newest(CANDLES_MAX));
        let rows = candles.into_iter().map(row).collect::<Vec<_>>().join(",");
        let (key, last) = (history.pair.rest_key, (unfinished_us - grid.length_us) / 1_000_000);
        success_response(format!(r#"{{"{key}":[{rows}],"last":{last}}}"#))
    })
    .await)
}

/// Lists the statistics of the named pairs, or of all pairs that are not delisted.
pub(super) async fn tickers(State(shared): SharedState, Query(params): Query<Params>) -> Reply {
    let market = shared.market(Kraken);
    let mut histories = match params.get("pair") {
        None => market.histories(),
        Some(names) => {
            let history = |name| Some(market.history(market.listed(PairName::KrakenRest(name))?));
            let named: Option<_> = names.split(',').map(history).collect();
            named.ok_or(RequestError::UnknownPair)?
        }
    };
    histories.retain(|it| it.listing_status != PairListingStatus::Delisted);
    Ok(compute(move || {
        let entries = histories.iter().map(|it| (it.pair.rest_key.to_owned(), ticker(it)));
        success_response(Value::Object(entries.collect::<Map<_, _>>()).to_string())
    })
    .await)
}

/// Returns a pair's statistics. Each list of two has today's figure, and that of the last 24 hours.
fn ticker(history: &PairHistory) -> Value {
    // A quiet pair keeps the figures of yesterday until its next trade.
    let last_us = history.last_trade().map(|it| it.at_us).filter(|it| it + DAY_US > history.now_us);
    let sums =
        [history.since(last_us.unwrap_or(history.now_us) / DAY_US * DAY_US), history.last_day()];
    let price = |price| rest_price(price, history.pair.price_decimals);
    let prices = |of: fn(&TradeSum) -> i64| sums.map(|sum| price(of(&sum)));
    let [bid, ask] = history.best.map(|(best, qty)| {
        let lots = 1 + qty / 10i64.pow(history.pair.qty_decimals.into());
        [price(best), lots.to_string(), format!("{lots}.000")]
    });
    let last_qty = history.volume_text(history.last_trade().map_or(0, |trade| trade.qty));
    json!({ "a": ask, "b": bid, "c": [price(sums[1].close), last_qty],
        "v": sums.map(|sum| history.volume_text(sum.volume)), "p": prices(TradeSum::mean_price),
        "t": sums.map(|sum| sum.trades), "l": prices(|sum| sum.low), "h": prices(|sum| sum.high),
        "o": price(sums[0].open) })
}
