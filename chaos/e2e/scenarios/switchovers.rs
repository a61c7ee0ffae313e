//! Switches a scope back and forth between two regions while trades arrive and users write.
//!
//! Lost and duplicated trades are detected by comparing each region's candles with the venue's REST history, for every
//! full minute. This comparison does not rely on the promotions' own reports.

use crate::Arguments;
use crate::candle_check::{check_served_candles, unix_minute, wait_for_next_minute};
use crate::judge::run_case;
use crate::verdict::check;
use crate::world::{LabConfig, World, is_done};
use crate::writes::{WritePace, under_load};
use cryptorun_core::model::promotion::Promotion;
use cryptorun_lab::demo::REGIONS;
use cryptorun_lab::probe::{OrFail, Result, ensure};
use cryptorun_platform::clock::{Clock, SystemClock};
use std::time::Duration;

const NAME: &str = "back-and-forth";
const SYMBOLS: [&str; 2] = ["BTC/USD", "ETH/USD"];
/// The targets for the median pause in writes during a switchover: the first applies on loopback, and the second with a
/// 150 ms round trip.
const MEDIAN_PAUSE_TARGET_MS: (u64, u64) = (200, 1000);
/// The longest pause may exceed the target by this factor, because seven processes share a few cores with other load.
const MAX_PAUSE_FACTOR: u64 = 5;
const WRITES_EVERY: Duration = Duration::from_millis(50);

pub async fn run(arguments: &Arguments) -> Result {
    let rounds = if arguments.quick { 10 } else { 100 };
    let act = async |world: &World| run_in_lab(world, rounds).await;
    run_case(&LabConfig::default(), NAME, arguments, act).await
}

async fn run_in_lab(world: &World, rounds: usize) -> Result {
    // Skip the minute in which the feeds started, because it is incomplete.
    let first_minute = wait_for_next_minute().await;
    let moves = run_switchovers(world, rounds);
    let (mut pauses, written) =
        under_load(world, NAME, WritePace::Every(WRITES_EVERY), moves).await?;
    pauses.sort_unstable();
    let target =
        if world.options.fast { MEDIAN_PAUSE_TARGET_MS.0 } else { MEDIAN_PAUSE_TARGET_MS.1 };
    let shortest = pauses.first().copied().unwrap_or_default();
    let median = pauses.get(pauses.len() / 2).copied().unwrap_or(u64::MAX);
    let longest = pauses.last().copied().unwrap_or(u64::MAX);
    check(
        "write pauses stay within their target",
        median <= target && longest <= target * MAX_PAUSE_FACTOR,
        format!(
            "{} switchovers: min {shortest} ms, median {median} ms (target {target}), max {longest} ms; {} writes during \
             them",
            pauses.len(),
            written.len()
        ),
    );
    let last_minute = unix_minute(SystemClock.wall()).max(first_minute);
    for symbol in SYMBOLS {
        check_served_candles(world, symbol, first_minute..=last_minute).await?;
    }
    Ok(())
}

/// Runs `rounds` switchovers, each requested by ana and approved by ben. Returns the write pauses in milliseconds.
async fn run_switchovers(world: &World, rounds: usize) -> Result<Vec<u64>> {
    let mut pauses = Vec::new();
    for round in 0..rounds {
        let to = REGIONS[(round + 1) % 2];
        let ended = world.switch_over(to).await?;
        let Promotion { id, state, measured, .. } = &ended;
        ensure(is_done(&ended), format!("{id}, round {round}: {state:?}"))?;
        ensure(measured.lost_rows == Some(0), format!("{id} reports lost rows: {measured:?}"))?;
        pauses.push(measured.write_pause_ms.or_fail(format!("{id} measured no pause"))?);
    }
    Ok(pauses)
}
