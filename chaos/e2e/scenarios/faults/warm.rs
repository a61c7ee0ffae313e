//! Faults of the warm tier, most of them made by editing a running worker's SQLite file.

use super::{HANG_TIMEOUT, READING_INTERVAL, Trial};
use crate::candle_check::{MINUTE_MS, unix_minute};
use crate::reader::CandleClient;
use crate::residency::HOME_REGION;
use crate::verdict::check;
use cryptorun_core::types::position::Hash;
use cryptorun_core::wire::CandleRow;
use cryptorun_lab::demo::Site;
use cryptorun_lab::probe::{OrFail, Result, ensure, wait_for};
use cryptorun_platform::clock::{Clock, SystemClock};
use rusqlite::{Connection, params};
use std::fs;
use tokio::time::sleep;

const SYMBOL: &str = "BTC/USD";
/// The SQL condition that selects Kraken's candle for one minute. It relies on Kraken having the lowest venue code.
const ROW_KEY: &str =
    "venue = (SELECT min(venue) FROM candle) AND symbol = 'BTC/USD' AND open_us = ?1";
/// The byte offset of the open, high, low and close prices in a stored row. They follow the venue, the symbol, two
/// timestamps and two decimal scales.
const PRICES_OFFSET: usize = 2 + SYMBOL.len() + 16 + 2;
const CLOSE_INDEX: usize = 3;
/// Outweighs the hits of the earlier faults of the group, which stay in the window for five minutes.
const CACHE_MISSES: usize = 500;

/// A closed candle before it was edited.
pub struct EditedCandle {
    as_served: CandleRow,
    stored: Vec<u8>,
}

/// Multiplies the closing price of a replica's candle by ten without updating the checksum, and switches over to that
/// replica.
pub async fn edit_and_switch_over(trial: &mut Trial<'_>) -> Result {
    let mut row = choose_candle(trial).await?;
    let checksum = checksum(&row);
    scale_price(&mut row, CLOSE_INDEX, 10);
    write_row(trial, trial.replica, &row, checksum)?;
    trial.promote_replica("switchover").await?;
    let original = &edited_candle(trial)?.as_served;
    let served = served_candle(trial, trial.replica).await?;
    let is_safe = served.as_ref().is_none_or(|served| served == original);
    check("the new holder does not serve the edit", is_safe, format!("{served:?}"));
    Ok(())
}

pub async fn truncate_candle_row(trial: &mut Trial<'_>) -> Result {
    let row = choose_candle(trial).await?;
    write_row(trial, trial.replica, &row[..PRICES_OFFSET], checksum(&row))
}

pub async fn forge_in_replica(trial: &mut Trial<'_>) -> Result {
    let row = double_prices(choose_candle(trial).await?);
    write_row(trial, trial.replica, &row, checksum(&row))
}

/// Forges the same candle in every copy, so that only the trades, the cache and the other venues contradict it.
pub async fn forge_candle_everywhere(trial: &mut Trial<'_>) -> Result {
    choose_candle(trial).await?;
    // The validation compares venues on their newest closed minute. Edit the candle early in a minute, so that it is
    // still the newest at the next scheduled validation.
    wait_for_second(10..20).await;
    let row = double_prices(choose_candle(trial).await?);
    trial.world.lab.sites.iter().try_for_each(|site| write_row(trial, site, &row, checksum(&row)))
}

pub async fn restore_candle_everywhere(trial: &mut Trial<'_>) -> Result {
    let row = &edited_candle(trial)?.stored;
    trial.world.lab.sites.iter().try_for_each(|site| write_row(trial, site, row, checksum(row)))
}

pub async fn check_restored(trial: &mut Trial<'_>) -> Result {
    let original = edited_candle(trial)?.as_served.clone();
    for site in &trial.world.lab.sites {
        let (stored, served) =
            (read_row(trial, site, &original)?, served_candle(trial, site).await?);
        let is_original =
            served.as_ref() == Some(&original) && stored == edited_candle(trial)?.stored;
        let evidence = format!("{} serves the close {:?}", site.name, served.map(|row| row.close));
        check("the original candle is restored", is_original, evidence);
    }
    Ok(())
}

pub async fn reject_inserts(trial: &mut Trial<'_>) -> Result {
    let trigger =
        "CREATE TRIGGER fault BEFORE INSERT ON candle BEGIN SELECT RAISE(ABORT, 'injected'); END";
    Ok(open_store(trial, trial.replica)?.execute_batch(trigger)?)
}

pub async fn accept_inserts(trial: &mut Trial<'_>) -> Result {
    Ok(open_store(trial, trial.replica)?.execute_batch("DROP TRIGGER fault")?)
}

/// Causes cache misses. A new store fits into the cache, so only a symbol without candles is read from disk every time.
pub async fn read_absent_symbol(trial: &mut Trial<'_>) -> Result {
    let reader = CandleClient::new(trial.world, trial.replica.name)?;
    for _ in 0..CACHE_MISSES {
        let has_candles = reader.rows("XRP/USD", 1).await.is_ok_and(|rows| !rows.is_empty());
        ensure(!has_candles, "the lab has candles of XRP/USD")?;
    }
    Ok(())
}

pub async fn read_cached_candles(trial: &mut Trial<'_>) -> Result {
    let reader = CandleClient::new(trial.world, trial.replica.name)?;
    for _ in 0..CACHE_MISSES * 15 {
        reader.rows(SYMBOL, 1).await?;
    }
    Ok(())
}

/// Deletes a running replica's data, and checks that the worker exits, although its open files still accept writes.
pub async fn empty_data_folder(trial: &mut Trial<'_>) -> Result {
    let (world, process) = (trial.world, trial.replica_worker());
    let starts = world.process(&process).map(|it| it.starts);
    let folder = world.lab.folder.join(&process);
    trial.while_frozen(trial.replica, || {
        fs::remove_dir_all(&folder).and_then(|()| fs::create_dir(&folder))
    })?;
    let restarted = wait_for("the worker's exit", HANG_TIMEOUT, async || {
        world.process(&process).filter(|it| Some(it.starts) > starts).or_fail("it still runs")
    });
    let end = restarted.await?.last_end.unwrap_or_default();
    let is_explained = world.log_of(&process).contains("is gone; start the worker again");
    check("the worker exits and logs the cause", is_explained && end != "exit 0", end);
    Ok(())
}

/// Wipes the holder's disk in the middle of a minute, so that the new disk lacks the first trades of the open candle.
pub async fn wipe_holder(trial: &mut Trial<'_>) -> Result {
    // An earlier fault may have moved the scope to the region that has the only copy of `warm/eu`.
    if trial.holder.name == HOME_REGION {
        trial.promote_replica("switchover").await?;
        std::mem::swap(&mut trial.holder, &mut trial.replica);
    }
    choose_candle(trial).await?;
    trial.edited_candle = None;
    wait_for_second(20..35).await;
    trial.world.lose_disk(&trial.holder.worker_process_name()).await?;
    trial.world.heal()
}

/// Chooses the previous minute's candle for editing, and returns its stored bytes. First waits until every region
/// serves the candle as closed, which also reads it through each region's cache.
async fn choose_candle(trial: &mut Trial<'_>) -> Result<Vec<u8>> {
    let world = trial.world;
    let closed = wait_for("a closed candle", HANG_TIMEOUT, async || {
        let (previous, mut found) = (unix_minute(SystemClock.wall()) - 1, None);
        for site in &world.lab.sites {
            let mut rows = CandleClient::new(world, site.name)?.rows(SYMBOL, 3).await?.into_iter();
            let row =
                rows.find(|row| row.open_time.0 == previous * MINUTE_MS && row.state != "open");
            found = Some(row.or_fail(format!("none in {}", site.name))?);
        }
        found
            .filter(|_| previous > unix_minute(world.ready_at))
            .or_fail("only the lab's first minute")
    });
    let as_served = closed.await?;
    let stored = read_row(trial, trial.replica, &as_served)?;
    trial.edited_candle = Some(EditedCandle { as_served, stored: stored.clone() });
    Ok(stored)
}

/// Waits until the current second of the minute is within `seconds`.
async fn wait_for_second(seconds: std::ops::Range<u64>) {
    while !seconds.contains(&(SystemClock.wall().0 / 1_000 % 60)) {
        sleep(READING_INTERVAL).await;
    }
}

fn edited_candle<'a>(trial: &'a Trial<'_>) -> Result<&'a EditedCandle> {
    trial.edited_candle.as_ref().or_fail("no candle was edited")
}

async fn served_candle(trial: &Trial<'_>, site: &Site) -> Result<Option<CandleRow>> {
    let open_time = edited_candle(trial)?.as_served.open_time;
    let rows = CandleClient::new(trial.world, site.name)?.rows(SYMBOL, 20).await?;
    Ok(rows.into_iter().find(|row| row.open_time == open_time))
}

fn open_store(trial: &Trial<'_>, site: &Site) -> rusqlite::Result<Connection> {
    Connection::open(trial.scope_folder(site).join("candles.sqlite"))
}

fn read_row(trial: &Trial<'_>, site: &Site, candle: &CandleRow) -> rusqlite::Result<Vec<u8>> {
    let select = format!("SELECT row FROM candle WHERE {ROW_KEY}");
    open_store(trial, site)?.query_row(&select, [open_us(candle)], |row| row.get(0))
}

fn write_row(trial: &Trial<'_>, site: &Site, row: &[u8], checksum: i64) -> Result {
    let update = format!("UPDATE candle SET row = ?2, sum = ?3 WHERE {ROW_KEY}");
    let open_us = open_us(&edited_candle(trial)?.as_served);
    let count = open_store(trial, site)?.execute(&update, params![open_us, row, checksum])?;
    ensure(count == 1, format!("{count} rows edited in {}", site.name))
}

fn open_us(candle: &CandleRow) -> i64 {
    (candle.open_time.0 * 1_000).cast_signed()
}

fn checksum(row: &[u8]) -> i64 {
    let Hash(hash) = Hash::of(row);
    i64::from_le_bytes(std::array::from_fn(|at| hash[at]))
}

/// Doubles all prices and the quote volume (stored after the volume), so that the candle stays self-consistent.
fn double_prices(mut row: Vec<u8>) -> Vec<u8> {
    (0..=CLOSE_INDEX).for_each(|index| scale_price(&mut row, index, 2));
    let at = PRICES_OFFSET + 4 * 8 + 16;
    let quote_volume = i128::from_le_bytes(std::array::from_fn(|byte| row[at + byte]));
    row[at..at + 16].copy_from_slice(&(quote_volume * 2).to_le_bytes());
    row
}

fn scale_price(row: &mut [u8], index: usize, factor: i64) {
    let at = PRICES_OFFSET + index * 8;
    let price = i64::from_le_bytes(std::array::from_fn(|byte| row[at + byte]));
    row[at..at + 8].copy_from_slice(&(price * factor).to_le_bytes());
}
