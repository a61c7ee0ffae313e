//! An oracle for signals: pages must agree with what readers get, and their advice must work.
//!
//! These runs use the shipped limits and intervals. The oracle reads data, pages and `status` as users do, and shares no
//! logic with the product's effects or diagnoses.

mod exposure;
mod faults;
mod judge;
mod operator;
mod readers;

use crate::cluster::{Cluster, NODES, region};
use crate::directed::{other_regions, randomize_leader, transfer_leadership, wait_until_stable};
use crate::invariants::data_complete;
use crate::net::spawn;
use crate::world::World;
use cryptorun_core::model::scope::Tier;
use cryptorun_platform::disk::CrashSurvival;
pub(crate) use faults::Fault;
use judge::Judge;
use operator::Operator;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const STEP: Duration = Duration::from_secs(3);
/// The time after the last fault in which every page must be resolved. It covers two table versions.
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(480);
/// How long a recovered cluster is watched for a late page.
const AFTERMATH: Duration = Duration::from_secs(40);

/// Injects a combination of faults, and judges the signals until the cluster has recovered.
pub(crate) async fn run(world: &Arc<World>, cluster: &mut Cluster) {
    for region_id in NODES {
        spawn(world, crate::application::supervise(world.clone(), region_id));
    }
    if !wait_until_stable(world, cluster).await {
        return;
    }
    randomize_leader(world, cluster).await;
    sleep(world.random_ms(15_000, 35_000)).await;
    let (plan, repeats) = match world.random_below(6) {
        0 => intermittent_plan(world, cluster),
        _ => (plan(world), 0),
    };
    world.trace(format_args!("fault plan: {plan:?}"));
    let end = plan.iter().map(|(_, span)| span.end).max().unwrap_or_default();
    let (mut judge, mut operator) =
        (Judge::new(world, faults::count_causes(&plan) - repeats), Operator::new(world));
    judge.observe(cluster).await;
    let (mut active, mut last_trouble) = (Vec::new(), end);
    while world.now() < last_trouble + AFTERMATH && !world.has_violation() {
        let due = plan.iter().filter(|(_, span)| span.contains(&world.now()));
        let due: Vec<Fault> = due.map(|(fault, _)| *fault).collect();
        if due != active || !cluster.remove_stopped_processes().is_empty() {
            world.trace(format_args!("fault now: {due:?}"));
            faults::set(cluster, &due, &plan).await;
            active = due;
        }
        sleep(STEP).await;
        judge.observe(cluster).await;
        operator.follow_advice(cluster, judge.has_open_page()).await;
        if let Some(trouble) = judge.trouble() {
            last_trouble = last_trouble.max(world.now());
            if world.now() > end + RECOVERY_TIME_MAX {
                world.record_violation(format!("pages_end: long after the last fault, {trouble}"));
            }
        }
    }
    if operator.has_moved_a_scope && !world.has_violation() {
        data_complete::wait_for_complete_data(world).await;
    }
}

/// Draws one to three overlapping faults. A few last long enough to affect history.
fn plan(world: &World) -> Vec<(Fault, Range<Duration>)> {
    let count = *world.pick(&[1, 1, 2, 2, 2, 3]);
    let draw = |number: u64| {
        let start = world.now() + world.random_ms(0, number * 60_000);
        let lasting = match world.random_below(40) {
            0 => world.random_ms(700_000, 800_000),
            1..8 => world.random_ms(5_000, 100_000),
            _ => world.random_ms(140_000, 190_000),
        };
        (Fault::random(world), start..start + lasting)
    };
    (0..count).map(draw).collect()
}

/// Draws one fault that pauses briefly again and again. Also returns how many of its spells deserve no page of their own.
fn intermittent_plan(world: &World, cluster: &Cluster) -> (Vec<(Fault, Range<Duration>)>, usize) {
    let holder =
        cluster.query_leader(|it| it.scopes()[&crate::application::scope()].assigned.clone());
    let holder =
        NODES.into_iter().find(|id| holder.as_ref().is_some_and(|it| it.as_str() == region(*id)));
    let own = *world.pick(&NODES);
    let fault = *world.pick(&[
        Fault::ApplicationFrozen(holder.unwrap_or(own)),
        Fault::WorkerFrozen(own),
        Fault::ReadsFail(own),
    ]);
    let on = world.random_ms(21_000, *world.pick(&[40_000, 60_000, 200_000]));
    let (period, start) = (on + STEP + world.random_ms(0, on.as_millis() as u64 / 10), world.now());
    let count = 330 / period.as_secs() as u32 + 1;
    let spells = (0..count).map(|it| (fault, start + period * it..start + period * it + on));
    (spells.collect(), if on.as_secs() < 60 { count as usize - 1 } else { 0 })
}

/// Runs a healthy cluster with routine restarts and switchovers, which must open no incident's page.
pub(crate) async fn run_healthy(world: &Arc<World>, cluster: &mut Cluster) {
    if !wait_until_stable(world, cluster).await {
        return;
    }
    let end = world.now() + Duration::from_secs(world.options.fault_seconds);
    while world.now() < end && !world.has_violation() {
        let region_id = *world.pick(&NODES);
        match world.random_below(3) {
            0 => {
                if let Some(worker) = world.worker(region_id) {
                    worker.stop().await;
                }
                cluster.crash_worker(region_id, CrashSurvival::Everything);
            }
            1 => {
                if let Some(leader) = cluster.leader().filter(|it| it.id == region_id) {
                    transfer_leadership(world, &leader, other_regions(region_id)[0]).await;
                }
                cluster.crash_node(region_id, CrashSurvival::Everything);
            }
            _ => {
                operator::switch_over(
                    cluster,
                    *world.pick(&[Tier::Warm, Tier::Cold]),
                    region(region_id),
                )
                .await
            }
        }
        sleep(world.random_ms(1_000, 20_000)).await;
        cluster.start_node(region_id).await;
        cluster.start_worker(region_id);
        sleep(world.random_ms(120_000, 900_000).min(end.saturating_sub(world.now()))).await;
        // A user's own request asks for its second approval.
        let is_false = |text: &str| !(text.contains(" switchover ") && text.contains("waits for"));
        let events = std::mem::take(&mut world.state().pager_events);
        if let Some((_, page)) = events.iter().find(|(_, it)| it.urgent && is_false(&it.text)) {
            world.record_violation(format!("no_false_page: {}", page.text));
        }
    }
}
