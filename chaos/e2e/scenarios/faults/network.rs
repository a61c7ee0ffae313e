//! Faults of links, clocks, processes and the venue.

use super::trial::Trial;
use crate::venue::Venue;
use crate::world::ScenarioError;
use cryptorun_lab::protocol::{
    Direction, Exchange, KillSignal, LinkCommand, VenueChannel, VenueFault,
};

/// A round trip above the 200 ms warning threshold that the lab's leases still tolerate.
const SLOW_RTT_US: u64 = 260_000;
const CLOCK_AHEAD_MS: i64 = 2_000;
const RATE_LIMIT_MS: u64 = 25_000;
const DROPPED_FRAMES: u32 = 15;
/// Longer than the warm tier's 90 s warning threshold. A stall cannot be ended early.
const STALL_MS: u64 = 105_000;
/// Longer than a worker's timeout for a silent feed.
const SHORT_STALL_MS: u64 = 40_000;

pub async fn slow_link(trial: &mut Trial<'_>) -> Result<(), ScenarioError> {
    set_round_trip(trial, SLOW_RTT_US)
}

pub async fn restore_link(trial: &mut Trial<'_>) -> Result<(), ScenarioError> {
    let usual = trial.world.options.links().0[2];
    set_round_trip(trial, u64::try_from(usual.as_micros())?)
}

/// Advances only the replica worker's wall clock. The nodes' clocks still agree.
pub async fn advance_clock(trial: &mut Trial<'_>) -> Result<(), ScenarioError> {
    trial.shim.set_clock(&trial.replica.worker_process_name(), 0, CLOCK_AHEAD_MS)
}

pub async fn restore_clock(trial: &mut Trial<'_>) -> Result<(), ScenarioError> {
    trial.shim.set_clock(&trial.replica.worker_process_name(), 0, 0)
}

/// Drops the same trades in all regions, which cannot fetch them until the rate limit ends.
pub async fn drop_frames(trial: &mut Trial<'_>) -> Result<(), ScenarioError> {
    let venue = Venue::of(trial.world)?;
    venue
        .inject_fault(&VenueFault::RateLimit {
            venue: Exchange::Kraken,
            ms: RATE_LIMIT_MS,
            ban: false,
        })
        .await?;
    venue
        .inject_fault(&VenueFault::Drop {
            channel: VenueChannel::Trade,
            frames: DROPPED_FRAMES,
            client: None,
        })
        .await
}

/// Stalls the replica's feed and stops the other workers. The replica gets no trades, but operators can still reach it.
pub async fn starve(trial: &mut Trial<'_>) -> Result<(), ScenarioError> {
    for site in trial.world.lab.sites.iter().filter(|site| site.name != trial.replica.name) {
        trial.stop_worker(site, KillSignal::Term).await?;
    }
    let client = Some(trial.replica.name.to_owned());
    Venue::of(trial.world)?.inject_fault(&VenueFault::Stall { ms: SHORT_STALL_MS, client }).await
}

pub async fn start_others(trial: &mut Trial<'_>) -> Result<(), ScenarioError> {
    let mut others = trial.world.lab.sites.iter().filter(|site| site.name != trial.replica.name);
    others.try_for_each(|site| trial.start_worker(site))
}

/// Kills the holder's worker. The failover is not approved until the fault is removed.
pub async fn stop_holder(trial: &mut Trial<'_>) -> Result<(), ScenarioError> {
    trial.stop_worker(trial.holder, KillSignal::Kill).await
}

pub async fn start_holder(trial: &mut Trial<'_>) -> Result<(), ScenarioError> {
    trial.start_worker(trial.holder)
}

pub async fn isolate(trial: &mut Trial<'_>) -> Result<(), ScenarioError> {
    let client = Some(trial.replica.name.to_owned());
    Venue::of(trial.world)?.inject_fault(&VenueFault::Stall { ms: STALL_MS, client }).await?;
    let cut =
        LinkCommand::Cut { a: trial.replica.name.to_owned(), b: None, direction: Direction::Both };
    Ok(trial.world.lab.links.apply(&cut).map(drop)?)
}

pub async fn heal_links(trial: &mut Trial<'_>) -> Result<(), ScenarioError> {
    let heal = LinkCommand::Heal { a: None, b: None, direction: Direction::Both };
    Ok(trial.world.lab.links.apply(&heal).map(drop)?)
}

fn set_round_trip(trial: &Trial<'_>, rtt_us: u64) -> Result<(), ScenarioError> {
    let [a, b] = [1, 2].map(|index| trial.world.lab.sites[index].name.to_owned());
    Ok(trial.world.lab.links.apply(&LinkCommand::Delay { a, b: Some(b), rtt_us }).map(drop)?)
}
