//! Compares candles with the venue's own list of trades, minute by minute.

use crate::reader::CandleClient;
use crate::venue::{Venue, parse_units};
use crate::verdict::check;
use crate::world::World;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::wire::CandleRow;
use cryptorun_lab::demo::REGIONS;
use cryptorun_lab::probe::{Result, ensure, wait_for};
use cryptorun_platform::clock::{Clock, SystemClock};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use tokio::time::sleep;

pub const MINUTE_MS: u64 = 60_000;
/// The longest time from the end of a minute until every region has closed that minute's candle. It allows for the
/// watermark to advance and for one batch to be written.
const CLOSED_WITHIN: Millis = Millis::secs(60);

/// Trade count and total quantity (in units of 10^-8), keyed by minute.
type MinuteTotals = BTreeMap<u64, (u64, u128)>;

/// Checks that each region's candles for `minutes` count every trade exactly once. `read(region, count)` returns the
/// region's latest `count` candles.
pub async fn check_trades_counted_once(
    world: &World,
    symbol: &str,
    minutes: RangeInclusive<u64>,
    read: impl AsyncFn(&str, usize) -> Result<Vec<CandleRow>>,
) -> Result {
    for region in REGIONS {
        let last = *minutes.end();
        let within = Millis(CLOSED_WITHIN.0 + MINUTE_MS);
        let served = wait_for("the last minute's candle is closed", within, async || {
            let rows = read(region, minutes.clone().count() + 2).await?;
            let closed =
                |row: &CandleRow| unix_minute(row.open_time) == last && row.state != "open";
            ensure(
                rows.iter().any(closed),
                format!("{symbol} in {region} up to {:?}", rows.last()),
            )?;
            candle_totals(&rows)
        });
        let served = served.await?;
        let expected = venue_totals(&world.venue, symbol, *minutes.start()).await?;
        let within = |all: &MinuteTotals| -> MinuteTotals {
            all.range(minutes.clone()).map(|(minute, count)| (*minute, *count)).collect()
        };
        let (served, expected) = (within(&served), within(&expected));
        let trades: u64 = expected.values().map(|(trades, _)| trades).sum();
        let mismatches: Vec<_> = minutes
            .clone()
            .filter(|minute| served.get(minute) != expected.get(minute))
            .map(|minute| (minute, served.get(&minute), expected.get(&minute)))
            .collect();
        let text = match mismatches.is_empty() {
            true => format!("{region}: {trades} trades in {} minutes", expected.len()),
            false => format!("{region}: minute, served, traded: {mismatches:?}"),
        };
        let all = mismatches.is_empty() && trades > 0;
        check(&format!("every trade of {symbol} is counted once"), all, text);
    }
    Ok(())
}

/// Runs [`check_trades_counted_once`] on the candles that each region's worker API serves.
pub async fn check_served_candles(
    world: &World,
    symbol: &str,
    minutes: RangeInclusive<u64>,
) -> Result {
    let read =
        async |region: &str, count| CandleClient::new(world, region)?.rows(symbol, count).await;
    check_trades_counted_once(world, symbol, minutes, read).await
}

/// Sleeps until the next minute begins, and returns that minute.
pub async fn wait_for_next_minute() -> u64 {
    let next = unix_minute(SystemClock.wall()) + 1;
    sleep(WallTime(next * MINUTE_MS).since(SystemClock.wall()).to_duration()).await;
    next
}

/// Returns the number of whole minutes since the Unix epoch.
pub fn unix_minute(at: WallTime) -> u64 {
    at.0 / MINUTE_MS
}

fn candle_totals(rows: &[CandleRow]) -> Result<MinuteTotals> {
    let count =
        |row: &CandleRow| Ok((unix_minute(row.open_time), (row.trades, parse_units(&row.volume)?)));
    rows.iter().map(count).collect()
}

/// Returns the totals of the venue's own trades, starting at minute `from`.
async fn venue_totals(venue: &Venue, symbol: &str, from: u64) -> Result<MinuteTotals> {
    let mut totals = MinuteTotals::new();
    for trade in venue.trades(symbol, from * MINUTE_MS).await? {
        let entry = totals.entry(trade.second / 60).or_default();
        *entry = (entry.0 + 1, entry.1 + trade.quantity);
    }
    Ok(totals)
}
