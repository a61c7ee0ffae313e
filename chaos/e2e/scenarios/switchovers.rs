//! Switches a scope back and forth between two regions while trades arrive and users write.
//!
//! Lost and duplicated trades are detected by comparing each region's candles with the venue's REST history, for every
//! full minute. This comparison does not rely on the promotions' own reports.

use crate::Arguments;
use crate::candle_check::{MINUTE_MS, check_trades_counted_once, minute};
use crate::judge;
use crate::reader::Reader;
use crate::verdict::Verdicts;
use crate::world::{LabConfig, ScenarioError, World};
use crate::writes::{self, Pace};
use cryptorun_core::model::promotion::{Outcome, State};
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_lab::demo::layout::REGIONS;
use cryptorun_platform::clock::{Clock, SystemClock};
use std::cell::Cell;
use std::time::Duration;

const NAME: &str = "back-and-forth";
const SYMBOLS: [&str; 2] = ["BTC/USD", "ETH/USD"];
const PROMOTION_TIMEOUT: Millis = Millis::secs(60);
/// Targets for the median write pause: on loopback, and with a 150 ms round trip.
const MEDIAN_PAUSE_TARGET_MS: (u64, u64) = (200, 1000);
/// The longest pause may exceed the target by this factor, because seven processes share a few cores with other load.
const MAX_PAUSE_FACTOR: u64 = 5;
const WRITES_EVERY: Duration = Duration::from_millis(50);

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    let rounds = if arguments.quick { 10 } else { 100 };
    let act =
        async |world: &World, verdicts: &mut Verdicts| case_body(world, rounds, verdicts).await;
    judge::run_case(&LabConfig::default(), NAME, arguments, verdicts, act).await
}

async fn case_body(
    world: &World,
    rounds: usize,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    // Skip the minute in which the feeds started, because it is incomplete.
    let first_minute = minute(SystemClock.wall()) + 1;
    let begins = WallTime(first_minute * MINUTE_MS);
    tokio::time::sleep(begins.since(SystemClock.wall()).to_duration()).await;
    let finished = Cell::new(false);
    let moves = async {
        let moved = run_switchovers(world, rounds).await;
        finished.set(true);
        moved
    };
    let load = writes::run_writers(world.ana(), NAME, Pace::Every(WRITES_EVERY), &finished);
    let (moved, written) = tokio::join!(moves, load);
    let (mut pauses, written) = (moved?, written?);
    pauses.sort_unstable();
    let target =
        if world.options.fast { MEDIAN_PAUSE_TARGET_MS.0 } else { MEDIAN_PAUSE_TARGET_MS.1 };
    let shortest = pauses.first().copied().unwrap_or_default();
    let median = pauses.get(pauses.len() / 2).copied().unwrap_or(u64::MAX);
    let longest = pauses.last().copied().unwrap_or(u64::MAX);
    verdicts.check(
        "write pauses stay within their target",
        median <= target && longest <= target * MAX_PAUSE_FACTOR,
        format!(
            "{} switchovers: min {shortest} ms, median {median} ms (target {target}), max {longest} ms; {} writes during \
             them",
            pauses.len(),
            written.len()
        ),
    );
    let last_minute = minute(SystemClock.wall()).max(first_minute);
    for symbol in SYMBOLS {
        let read = async |region: &str, count| {
            let reader = Reader::new(world, region).map_err(|error| error.to_string())?;
            reader.rows(symbol, count).await
        };
        check_trades_counted_once(world, symbol, first_minute..=last_minute, read, verdicts)
            .await?;
    }
    Ok(())
}

/// Runs `rounds` switchovers, each requested by ana and approved by ben. Returns the write pauses in milliseconds.
async fn run_switchovers(world: &World, rounds: usize) -> Result<Vec<u64>, ScenarioError> {
    let mut pauses = Vec::new();
    for round in 0..rounds {
        let to = REGIONS[(round + 1) % 2];
        let id = world.request_switchover(to).await?;
        world.approve(&world.users.ben, id).await?;
        let ended = world.wait_for_promotion_end(id, PROMOTION_TIMEOUT).await?;
        let promotion = &ended.promotion;
        if promotion.state != State::Ended(Outcome::Done) {
            return Err(ScenarioError::new(format!("{id}, round {round}: {:?}", promotion.state)));
        }
        if promotion.measured.lost_rows != Some(0) {
            return Err(ScenarioError::new(format!(
                "{id} reports lost rows: {:?}",
                promotion.measured
            )));
        }
        let pause = promotion.measured.write_pause_ms;
        pauses.push(pause.ok_or_else(|| ScenarioError::new(format!("{id} measured no pause")))?);
    }
    Ok(pauses)
}
