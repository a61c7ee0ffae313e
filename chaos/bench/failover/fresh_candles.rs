//! Measures the time from a failover's grant until the remaining regions serve fresh candles.
//!
//! Candles are fresh when they include the venue's trades up to shortly before the grant.

use crate::{BenchError, ResultExt, cluster};
use cryptorun_core::model::scope::Tier;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::Candles;
use cryptorun_lab::demo::DemoOptions;
use cryptorun_lab::demo::layout::{Lab, REGIONS, USERS};
use cryptorun_lab::demo::operator::Operator;
use cryptorun_lab::demo::stages::{scope_of, warm_scope};
use cryptorun_lab::http;
use cryptorun_lab::protocol::{KillSignal, ListedTrade};
use cryptorun_platform::clock::{Clock, SystemClock};
use std::time::Duration;

const LOST_REGION: &str = REGIONS[0];
const MINUTE_MS: u64 = 60_000;
/// A trade that happened at least this long before the lease grant is assumed to have reached every region.
const MAX_DELIVERY_DELAY_MS: u64 = 2_000;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long to wait for the failover. It must exceed the default failure detection time of one minute.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(180);

/// Kills the holder's region, with production timers and mode `auto`, and returns the time from the grant to fresh
/// candles.
pub async fn measure(options: DemoOptions) -> Result<Duration, BenchError> {
    let auto_tiers = vec![Tier::Warm];
    let options =
        DemoOptions { fast: false, shipped_timers: true, rtt: None, auto_tiers, ..options };
    let lab = cluster::start_full_lab(options).await?;
    let took = tokio::time::timeout(FAILOVER_TIMEOUT, kill_holder_and_measure(&lab)).await;
    lab.stop().await;
    took.map_err(|_| {
        BenchError::bad_response("the failover", "no fresh candles within three minutes")
    })?
}

async fn kill_holder_and_measure(lab: &Lab) -> Result<Duration, BenchError> {
    let ana = Operator::new(lab, USERS[0])?;
    let killed = lab.supervisor.kill(LOST_REGION, KillSignal::Kill, true);
    killed.context("losing a region")?;
    while !ana.status().await.is_ok_and(|status| {
        let holder = scope_of(&status, &warm_scope()).and_then(|scope| scope.holder.as_ref());
        holder.is_some_and(|holder| holder.as_str() != LOST_REGION)
    }) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let (granted, (minute, trades)) = (SystemClock.boot(), newest_candle(lab).await?);
    for site in lab.sites.iter().filter(|site| site.name != LOST_REGION) {
        let (worker, path) =
            (site.worker_api.to_string(), "/v1/warm/candles?symbol=BTC/USD&limit=3");
        while !ana.get_from_worker::<Candles>(&worker, path).await.is_ok_and(|candles| {
            candles.rows.iter().any(|row| row.open_time == minute && row.trades >= trades)
        }) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(SystemClock.boot() - granted)
}

/// Returns the minute of the newest trade that has reached every region, and that minute's trade count up to this
/// trade.
async fn newest_candle(lab: &Lab) -> Result<(WallTime, u64), BenchError> {
    let failed = |cause: &dyn std::fmt::Display| BenchError::bad_response("the venue", cause);
    let to_us = (SystemClock.wall().0 - MAX_DELIVERY_DELAY_MS) * 1_000;
    let from_us = to_us - 2 * MINUTE_MS * 1_000;
    let path = format!("/trades?venue=kraken&symbol=BTC/USD&from_us={from_us}&to_us={to_us}");
    let venue = lab.venue_control.ok_or_else(|| failed(&"it does not run"))?;
    let listed: Vec<ListedTrade> =
        http::get(venue, &path, FAILOVER_TIMEOUT).await.map_err(|e| failed(&e))?;
    let minute = |trade: &ListedTrade| trade.at_us / 1_000 / MINUTE_MS * MINUTE_MS;
    let newest = listed.last().map(minute).ok_or_else(|| failed(&"it lists no trade"))?;
    Ok((WallTime(newest), listed.iter().filter(|it| minute(it) == newest).count() as u64))
}
