//! Injects random faults into real processes for a given time, and then checks every invariant from journals, the audit
//! log, client histories and node state.
//!
//! Fault kinds run in shuffled rounds, each kind once per round. An injection counts only if it had an observable
//! effect. The cluster must recover from each fault before the next one starts.

mod approvers;
mod clients;
mod effects;
mod final_checks;
mod holders;
mod kinds;

pub use kinds::KINDS;

use crate::faults::Trial;
use crate::verdict::{begin_case, check, check_ok, ok_or_fail, skip};
use crate::world::{Baseline, LabConfig, TimeShim, World, launch, replace_in_config};
use crate::{Arguments, judge};
use clients::ClientLog;
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::stages::warm_scope;
use cryptorun_lab::demo::{Lab, REGIONS, Site};
use cryptorun_lab::netns::{self, Namespaces};
use cryptorun_lab::probe::{Result, ensure, now, since};
use cryptorun_platform::random::{Random, SeededRandom};
use effects::FaultEffect;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use holders::LeaseObserver;
use kinds::FaultKind;
use std::cell::Cell;
use std::collections::BTreeMap;

const DEFAULT_DURATION: Millis = Millis::secs(180);

/// How often a fault kind was injected, and how often it had an observable effect.
#[derive(Clone, Copy, Debug, Default)]
struct InjectionCount {
    injected: u32,
    effective: u32,
}

/// The counts by the name of the fault.
type InjectionCounts = BTreeMap<&'static str, InjectionCount>;

pub async fn run(arguments: &Arguments) -> Result {
    let namespaces = match netns::reexec_in_namespace() {
        Ok(()) => Some(Namespaces::create(&REGIONS)?),
        Err(error) => {
            skip(format!("faults that need network namespaces: {error}"));
            None
        }
    };
    let config = LabConfig {
        // Holders fail repeatedly, so relax the limits that protect against a flapping primary.
        limits: &[("regrant_max", "1000"), ("cooldown", "10s"), ("daily_budget", "1000")],
        namespaces,
        shim: TimeShim::build_or_skip(),
        cold_tables: true,
        setup: arguments.real_times.then_some(&shorten_batch_interval),
        ..LabConfig::default()
    };
    let is_wanted = |kind: &&FaultKind| arguments.selects(kind.name) && kind.is_possible(&config);
    let kinds: Vec<&FaultKind> = KINDS.iter().filter(is_wanted).collect();
    ensure(!kinds.is_empty(), "no runnable fault kind matches --only")?;
    begin_case("chaos");
    let (seed, span) = (arguments.seed, arguments.span.unwrap_or(DEFAULT_DURATION));
    launch(&config, "chaos", arguments, async |world| {
        let (profile, count) = (world.options.profile_name(), kinds.len());
        let network = if config.namespaces.is_some() { "namespaces" } else { "one namespace" };
        println!("seed {seed}, {profile} for {span}, {count} kinds, regions in {network}");
        inject_and_check(world, &kinds, span).await
    })
    .await
}

/// Shortens the batch interval of a cluster that runs with `--real-times` from 20 s to 2 s, so that some batches are
/// written during every fault.
fn shorten_batch_interval(lab: &Lab) -> Result {
    lab.sites.iter().map(Site::worker_process_name).try_for_each(|worker| {
        replace_in_config(lab, &worker, "seal_every: 20000ms", "seal_every: 2000ms")
    })
}

async fn inject_and_check(world: &World, kinds: &[&FaultKind], span: Millis) -> Result {
    let (client_log, holders) = (ClientLog::default(), LeaseObserver::default());
    let finished = Cell::new(false);
    let clients =
        (0..clients::CLIENTS).map(|n| clients::run_client(world, n, &client_log, &finished));
    let (counts, _, requests, ()) = tokio::join!(
        inject_faults(world, kinds, span, &client_log).inspect(|_| finished.set(true)),
        join_all(clients),
        approvers::approve_all(world, &finished),
        holders.watch(world, &finished)
    );
    print_counts(&counts);
    clients::verify_writes(world, &client_log).await;
    final_checks::check_faults_effective(&counts);
    final_checks::check_clients(&client_log.into_inner());
    final_checks::check_promotions(world, &requests).await;
    ok_or_fail("the lease gap checks complete", holders.check_gaps(world).await);
    judge::check_cold_tables(world).await;
    check_ok("all regions have the same chain", final_checks::compare_chains(world).await);
    judge::check_invariants(world).await
}

/// Injects one fault at a time until `span` has elapsed.
async fn inject_faults(
    world: &World,
    kinds: &[&FaultKind],
    span: Millis,
    client_log: &ClientLog,
) -> InjectionCounts {
    let (begun, mut remaining, mut counts) = (now(), Vec::new(), InjectionCounts::new());
    for number in (1..).take_while(|_| since(begun) < span) {
        if remaining.is_empty() {
            remaining = shuffled(kinds, &world.random);
        }
        let Some(fault) = remaining.pop() else { break };
        let (at, name) = (since(begun).to_string(), fault.name);
        let count = counts.entry(name).or_default();
        count.injected += 1;
        match inject_one(world, fault, client_log).await {
            Ok((FaultEffect { target, is_observed, evidence }, recovery_time)) => {
                count.effective += u32::from(is_observed);
                let label = if is_observed { "effective" } else { "NOT EFFECTIVE" };
                println!(
                    "{number:>4} {at:>7} {name:<34} {target:<22} {label}: {evidence}; recovered after {recovery_time}"
                );
            }
            Err(error) => {
                check(&format!("injection {number}, {name}, is followed by recovery"), false, error)
            }
        }
    }
    counts
}

/// Injects and heals one fault, and waits for the cluster to recover. Returns the effect and the recovery time.
async fn inject_one(
    world: &World,
    fault: &FaultKind,
    client_log: &ClientLog,
) -> Result<(FaultEffect, Millis)> {
    let status = world.status().await?;
    let trial = Trial::begin(world, fault.name, warm_scope()).await?;
    let (effect, healed) = ((fault.inject)(&trial).await, world.heal());
    let before = Baseline { at: now(), status, promotions: Vec::new(), audit_seq: 0 };
    let recovery_time = world.wait_until_healthy(&before).await;
    world.outages.end_all();
    let result = (effect?, healed.and(recovery_time)?);
    clients::verify_writes(world, client_log).await;
    Ok(result)
}

fn shuffled<'a>(kinds: &[&'a FaultKind], random: &SeededRandom) -> Vec<&'a FaultKind> {
    let mut remaining = kinds.to_vec();
    for at in (1..remaining.len()).rev() {
        remaining.swap(at, random.below(at as u64 + 1) as usize);
    }
    remaining
}

fn print_counts(counts: &InjectionCounts) {
    println!("\n{:<34} {:>9} {:>9}", "kind", "injected", "effective");
    for (kind, count) in counts {
        println!("{kind:<34} {:>9} {:>9}", count.injected, count.effective);
    }
    let sum = |of: fn(&InjectionCount) -> u32| counts.values().map(of).sum::<u32>();
    println!("{:<34} {:>9} {:>9}\n", "all", sum(|c| c.injected), sum(|c| c.effective));
}
