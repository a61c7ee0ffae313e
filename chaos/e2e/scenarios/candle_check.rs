//! Compares candles with the venue's own list of trades, minute by minute.

use crate::venue::{Venue, units};
use crate::verdict::Verdicts;
use crate::world::{Trouble, World};
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::wire::CandleRow;
use cryptorun_lab::demo::layout::REGIONS;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

pub const MINUTE_MS: u64 = 60_000;
/// Time from the end of a minute until every region has closed its candle. Covers one watermark and one batch.
const CLOSED_WITHIN: Millis = Millis::secs(60);

/// Trade count and total quantity (in units of 10^-8), keyed by minute.
type Counted = BTreeMap<u64, (u64, u128)>;

/// Checks that each region's candles for `minutes` count every trade exactly once. `read(region, count)` returns the
/// region's latest `count` candles.
pub async fn counted_once(
    world: &World,
    symbol: &str,
    minutes: RangeInclusive<u64>,
    read: impl AsyncFn(&str, usize) -> Result<Vec<CandleRow>, String>,
    verdicts: &mut Verdicts,
) -> Result<(), Trouble> {
    let venue = Venue::of(world)?;
    for region in REGIONS {
        let last = *minutes.end();
        let within = Millis(CLOSED_WITHIN.0 + MINUTE_MS);
        let served: Counted = world
            .until("the last minute's candle is closed", within, async |_| {
                let rows = read(region, minutes.clone().count() + 2).await?;
                let closed = |row: &CandleRow| minute(row.open_time) == last && row.state != "open";
                match rows.iter().any(closed) {
                    true => Ok(Some(counted(&rows)?)),
                    false => Err(format!("{symbol} in {region} up to {:?}", rows.last())),
                }
            })
            .await?;
        let there_were = history(&venue, symbol, *minutes.start()).await?;
        let within = |all: &Counted| -> Counted {
            all.range(minutes.clone()).map(|(minute, count)| (*minute, *count)).collect()
        };
        let (served, there_were) = (within(&served), within(&there_were));
        let trades: u64 = there_were.values().map(|(trades, _)| trades).sum();
        let wrong: Vec<_> = minutes
            .clone()
            .filter(|minute| served.get(minute) != there_were.get(minute))
            .map(|minute| (minute, served.get(&minute), there_were.get(&minute)))
            .collect();
        let text = match wrong.is_empty() {
            true => format!("{region}: {trades} trades in {} minutes", there_were.len()),
            false => format!("{region}: minute, served, traded: {wrong:?}"),
        };
        let all = wrong.is_empty() && trades > 0;
        verdicts.check(&format!("every trade of {symbol} is counted once"), all, text);
    }
    Ok(())
}

pub fn minute(at: WallTime) -> u64 {
    at.0 / MINUTE_MS
}

fn counted(rows: &[CandleRow]) -> Result<Counted, String> {
    let count = |row: &CandleRow| Ok((minute(row.open_time), (row.trades, units(&row.volume)?)));
    rows.iter().map(count).collect()
}

/// Returns the totals of the venue's own trades, starting at minute `from`.
async fn history(venue: &Venue, symbol: &str, from: u64) -> Result<Counted, Trouble> {
    let mut found = Counted::new();
    for trade in venue.trades(symbol, from * MINUTE_MS).await? {
        let entry = found.entry(trade.second / 60).or_default();
        *entry = (entry.0 + 1, entry.1 + trade.quantity);
    }
    Ok(found)
}
