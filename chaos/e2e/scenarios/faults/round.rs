//! Runs one round: injects its faults at the same time, checks their signals, heals them, and checks the recovery.
//!
//! Under every fault, no reachable region may be diagnosed as lost, no failover may be requested while all holders
//! work, every page must be resolved, and the stored data must afterwards equal the venues' own lists.

use super::diagnosis::{DiagnosisSamples, ExpectedDiagnosis, wait_until_clear};
use super::indicator::{expect_not_red, expect_red};
use super::{Fault, HANG_TIMEOUT, Step, Trial, alerts, pages};
use crate::candle_check::{check_served_candles, unix_minute};
use crate::soak::Prometheus;
use crate::stored;
use crate::verdict::{check_empty, check_ok};
use crate::world::{Baseline, World, cold_scope};
use cryptorun_core::model::scope::Tier;
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::time::WallTime;
use cryptorun_lab::demo::stages::warm_scope;
use cryptorun_lab::probe::{Result, now, since, sleep_until_elapsed};
use cryptorun_platform::clock::{Clock, SystemClock};
use futures_util::FutureExt as _;
use futures_util::future::try_join_all;
use std::cell::Cell;

/// Returns the time at which the faults were healed.
pub async fn run(
    world: &World,
    prometheus: Option<&Prometheus>,
    faults: &[Fault],
) -> Result<WallTime> {
    let mut trials = try_join_all(faults.iter().map(|fault| prepare(world, fault))).await?;
    let (before, begun) = (world.baseline().await?, SystemClock.wall());
    let (known_notices, halted) =
        (pages::read_notices(world)?.len(), alerts::stale_quotes(world).await?);

    let is_over = Cell::new(false);
    let injections =
        faults.iter().zip(&mut trials).map(|(fault, trial)| inject_and_heal(fault, trial));
    // The periods of the alert rules assume production timers.
    let check_alerts = async || match world.options.shipped_timers {
        true => alerts::check_alerts(world, prometheus, faults, &halted, &is_over).await,
        false => Ok(()),
    };
    let (healed_at, samples, alerts_checked) = tokio::join!(
        try_join_all(injections)
            .map(|it| it.map(|_| SystemClock.wall()))
            .inspect(|_| is_over.set(true)),
        DiagnosisSamples::take(world, &is_over),
        check_alerts()
    );
    let healed_at = alerts_checked.and(healed_at)?;
    if faults.iter().all(|fault| fault.diagnosis != Some(ExpectedDiagnosis::RegionLost)) {
        samples.check_no_region_lost();
    }
    for (fault, trial) in faults.iter().zip(&mut trials) {
        fault.diagnosis.inspect(|expected| samples.check_diagnosis(trial, *expected));
        check_recovery(fault, trial, &before).await?;
    }
    if faults.iter().all(|fault| !fault.stops_holder) {
        check_no_failover(world, &before).await?;
    }
    if let Some(paging) = faults.iter().map(|fault| fault.paging).max() {
        pages::check_pages(world, known_notices, paging).await?;
    }
    check_data(world, faults, &trials, begun).await.map(|()| healed_at)
}

async fn prepare<'a>(world: &'a World, fault: &Fault) -> Result<Trial<'a>> {
    let scope = if fault.tier == Tier::Cold { cold_scope() } else { warm_scope() };
    let mut trial = Trial::begin(world, fault.name, scope).await?;
    if fault.read_at_holder {
        trial.monitored_site = trial.holder;
    }
    expect_not_red(&mut trial, fault, "is silent", true).await?;
    trial.audit_start = world.audit().await?.end.seq;
    Ok(trial)
}

async fn inject_and_heal(fault: &Fault, trial: &mut Trial<'_>) -> Result {
    (fault.inject)(trial).await?;
    trial.injected_at = now();
    expect_red(trial, fault).await;
    while let Some(cycle) = &fault.cycle
        && since(trial.injected_at) < fault.duration
    {
        cycle(trial).await?;
    }
    sleep_until_elapsed(trial.injected_at, fault.duration).await;
    run_step(&fault.heal, trial).await?;
    trial.world.heal()
}

async fn check_recovery(fault: &Fault, trial: &mut Trial<'_>, before: &Baseline) -> Result {
    let world = trial.world;
    match fault.diagnosis {
        // The check of the alerts has already waited for the recovery.
        _ if world.options.shipped_timers => {}
        None => world.approve_until_healthy(HANG_TIMEOUT).await?,
        Some(diagnosis) => {
            let recovered = world.wait_for_recovery(before.clone()).await;
            check_ok("the cluster recovers by itself within 60 s", recovered);
            // A link counts as flapping for ten minutes.
            if diagnosis != ExpectedDiagnosis::Flapping {
                check_ok("every diagnosis clears", wait_until_clear(world).await);
            }
        }
    }
    expect_not_red(trial, fault, "clears", false).await?;
    run_step(&fault.verify, trial).await
}

async fn check_no_failover(world: &World, before: &Baseline) -> Result {
    let mut requests = world.promotions().await?;
    requests.retain(|it| it.requester == Actor::Controller && !before.promotions.contains(&it.id));
    // A region's feed may move when the region loses its venues.
    requests.retain(|it| it.scope.tier != Tier::Hot);
    let requests = requests.iter().map(|it| format!("{} of {} to {}", it.kind, it.scope, it.to));
    check_empty("no promotion is requested without a loss", requests, "none");
    Ok(())
}

/// Compares each region's trades with the venues' lists. Where tables are committed within seconds, compares the
/// tables since the cluster's start, and the candles too if a fault can affect the warm tier.
async fn check_data(
    world: &World,
    faults: &[Fault],
    trials: &[Trial<'_>],
    begun: WallTime,
) -> Result {
    let end = SystemClock.wall();
    if world.options.shipped_timers || !world.options.cold_tables {
        return stored::check_event_logs(world, &(begun..end)).await;
    }
    stored::check_tables(world, &(world.ready_at..end)).await?;
    // Skip the first minute, which is incomplete. If the last minute is still open, the comparison must wait for it to
    // close.
    let first = unix_minute(world.ready_at) + 1;
    let is_edited = trials.iter().any(|trial| trial.edited_candle.is_some());
    let last = first.max(unix_minute(end) - u64::from(is_edited));
    if faults.iter().any(|fault| fault.tier == Tier::Warm || fault.stops_holder) {
        for symbol in world.options.symbols() {
            check_served_candles(world, symbol, first..=last).await?;
        }
    }
    Ok(())
}

async fn run_step(step: &Option<Step>, trial: &mut Trial<'_>) -> Result {
    let Some(step) = step else { return Ok(()) };
    step(trial).await
}
