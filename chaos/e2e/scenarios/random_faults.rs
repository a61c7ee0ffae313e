//! Injects random faults into real processes for a given time, and then checks every invariant from journals, the audit
//! log, client histories and node state.
//!
//! Fault kinds run in shuffled rounds, each kind once per round. An injection counts only if it had an observable
//! effect. The cluster must recover from each fault before the next one starts.

mod approvers;
mod clients;
mod final_checks;
pub mod holders;

use crate::Arguments;
use crate::judge;
use crate::verdict::Verdicts;
use crate::world::{
    Baseline, LabConfig, RECOVERY_TIMEOUT, ScenarioError, SetupHook, World, now, since,
};
use approvers::ControllerRequests;
use clients::ClientLog;
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::layout::{Lab, REGIONS};
use cryptorun_lab::netns::{self, Namespaces};
use cryptorun_platform::random::{Random, SeededRandom};
use crate::world::disks::Disks;
use futures_util::future::join_all;
use holders::LeaseObserver;
use crate::faults::effects::{InjectionResult, Injector};
use crate::faults::kind::{FaultKind, Requirement};
use crate::world::outages::OutageLog;
use std::cell::{Cell, OnceCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use crate::world::time_shim::TimeShim;

/// A short batch interval, so that every injection overlaps some batches.
const SEAL_EVERY: &str = "2000ms";
const DEFAULT_DURATION: Millis = Millis::secs(180);

/// How often a fault kind was injected, and how often it had an observable effect.
#[derive(Clone, Copy, Debug, Default)]
struct InjectionCount {
    tried: u32,
    effective: u32,
}

type InjectionCounts = BTreeMap<FaultKind, InjectionCount>;

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    let namespaces = match netns::reexec_in_namespace() {
        Ok(()) => Some(Namespaces::create(&REGIONS)?),
        Err(error) => {
            crate::verdict::skip(format!("faults that need network namespaces: {error}"));
            None
        }
    };
    let shim = TimeShim::build_or_skip();
    let kinds: Vec<FaultKind> = FaultKind::ALL
        .into_iter()
        .filter(|kind| arguments.selects(kind.name()))
        .filter(|kind| match kind.requirement() {
            Requirement::Nothing => true,
            Requirement::Namespaces => namespaces.is_some(),
            Requirement::Compiler => shim.is_some(),
        })
        .collect();
    if kinds.is_empty() {
        return Err(ScenarioError::new("no runnable fault kind matches --only"));
    }
    verdicts.case("chaos");
    let span = arguments.span.unwrap_or(DEFAULT_DURATION);
    let random = SeededRandom::new(arguments.seed);
    let disks = Rc::new(OnceCell::new());
    let config = LabConfig {
        // Holders fail repeatedly, so relax the limits that protect against a flapping primary.
        limits: &[("regrant_max", "1000"), ("cooldown", "10s"), ("daily_budget", "1000")],
        namespaces: namespaces.clone(),
        seal_every: Some(SEAL_EVERY),
        tables: true,
        setup: Some(setup_hook(namespaces.is_some(), shim.clone(), disks.clone(), random.below(3))),
        ..LabConfig::default()
    };
    let world = World::start(arguments, "chaos", &config).await?;
    println!(
        "seed {}, {} for {}, {} kinds, regions in {}",
        arguments.seed,
        world.options.profile_name(),
        span,
        kinds.len(),
        if namespaces.is_some() { "namespaces" } else { "one namespace" },
    );
    let (outages, client_log, requests, finished) = (
        OutageLog::default(),
        ClientLog::default(),
        ControllerRequests::default(),
        Cell::new(false),
    );
    let holders = LeaseObserver::default();
    let injector = Injector {
        world: &world,
        outages: &outages,
        holders: &holders,
        random: &random,
        namespaces: namespaces.as_ref(),
        shim: shim.as_deref(),
        disks: disks.get(),
    };
    let injecting = async {
        let counts = inject_faults(&injector, &kinds, span, &client_log, verdicts).await;
        finished.set(true);
        counts
    };
    let clients = join_all(
        (0..clients::CLIENTS).map(|n| clients::run_client(&world, n, &client_log, &finished)),
    );
    let (counts, _, (), ()) = tokio::join!(
        injecting,
        clients,
        approvers::approve_all(&world, &outages, &requests, &finished),
        holders.watch(&world, &finished)
    );
    print_counts(&counts);
    let looked_up = clients::verify_writes(&world, &client_log).await;
    verdicts.ok_or_fail("the final lookup of writes completes", looked_up);
    final_checks::check_faults_effective(&counts, verdicts);
    final_checks::check_acknowledged_writes(&client_log, verdicts);
    final_checks::check_linearizable(&client_log, verdicts);
    let promotions = final_checks::check_promotions(&world, &requests, verdicts).await;
    verdicts.ok_or_fail("the promotion checks complete", promotions);
    if let Some(shim) = &shim {
        holders.convert_to_true_time(shim);
    }
    let gaps = holders.check_gaps(&world, verdicts).await;
    verdicts.ok_or_fail("the lease gap checks complete", gaps);
    judge::check_cold_tables(&world, verdicts).await;
    let one_chain = final_checks::check_chains_match(&world, verdicts).await;
    verdicts.ok_or_fail("all regions have the same chain", one_chain);
    let to_true_time = |region: &str, shown: u64| match &shim {
        Some(shim) => shim.true_time(&format!("worker-{region}"), shown),
        None => shown,
    };
    let end = judge::check_invariants_with_clock(&world, &to_true_time, verdicts).await;
    verdicts.ok_or_fail("the final checks complete", end);
    if let Some(disks) = disks.get() {
        disks.unmount()?;
    }
    world.stop(verdicts).await;
    if let Some(shim) = &shim {
        shim.remove();
    }
    Ok(())
}

/// Returns a setup hook that preloads the time shim into all processes, and gives one node and one worker a small disk.
fn setup_hook(
    small_disks: bool,
    shim: Option<Rc<TimeShim>>,
    disks: Rc<OnceCell<Disks>>,
    first: u64,
) -> SetupHook {
    Rc::new(move |lab: &mut Lab| {
        if let Some(shim) = &shim {
            shim.preload_into(lab)?;
        }
        if small_disks {
            let first = usize::try_from(first).unwrap_or(0);
            let (node, worker) = (lab.sites[first].clone(), lab.sites[(first + 1) % 3].clone());
            let _ = disks.set(Disks::mount(lab, &node, &worker)?);
        }
        Ok(())
    })
}

/// Injects one fault at a time until `span` has elapsed.
async fn inject_faults(
    injector: &Injector<'_>,
    kinds: &[FaultKind],
    span: Millis,
    client_log: &ClientLog,
    verdicts: &mut Verdicts,
) -> InjectionCounts {
    let mut counts = InjectionCounts::new();
    let (begun, mut remaining) = (now(), Vec::new());
    for number in 1.. {
        if since(begun) >= span {
            break;
        }
        if remaining.is_empty() {
            remaining = shuffled(kinds, injector.random);
        }
        let Some(kind) = remaining.pop() else { break };
        let at = since(begun);
        let done = inject_one(injector, kind, client_log).await;
        let count = counts.entry(kind).or_default();
        count.tried += 1;
        match done {
            Ok((InjectionResult { target, effect }, recovery_time)) => {
                count.effective += u32::from(effect.is_ok());
                let (label, evidence) = match &effect {
                    Ok(evidence) => ("effective", evidence),
                    Err(evidence) => ("NOT EFFECTIVE", evidence),
                };
                println!(
                    "{number:>4} {:>7} {:<34} {target:<22} {label}: {evidence}; recovered after {recovery_time}",
                    at.to_string(),
                    kind.name(),
                );
            }
            Err(error) => {
                let name = format!("injection {number}, {}, is followed by recovery", kind.name());
                verdicts.check(&name, false, error);
            }
        }
    }
    counts
}

/// Injects one fault and waits for the cluster to recover. Returns the result and the recovery time.
async fn inject_one(
    injector: &Injector<'_>,
    kind: FaultKind,
    client_log: &ClientLog,
) -> Result<(InjectionResult, Millis), ScenarioError> {
    let world = injector.world;
    let status = world.status().await?;
    let done = injector.inject(kind).await;
    let before = Baseline { at: now(), status, promotions: Vec::new(), audit_seq: 0 };
    let recovery_time = world.wait_until_healthy(&before, RECOVERY_TIMEOUT).await;
    injector.outages.end_all();
    let (done, recovery_time) = (done?, recovery_time?);
    clients::verify_writes(world, client_log).await?;
    Ok((done, recovery_time))
}

fn shuffled(kinds: &[FaultKind], random: &SeededRandom) -> Vec<FaultKind> {
    let mut remaining = kinds.to_vec();
    for at in (1..remaining.len()).rev() {
        let other = usize::try_from(random.below(at as u64 + 1)).unwrap_or(0);
        remaining.swap(at, other);
    }
    remaining
}

fn print_counts(counts: &InjectionCounts) {
    println!("\n{:<34} {:>9} {:>9}", "kind", "injected", "effective");
    for (kind, count) in counts {
        println!("{:<34} {:>9} {:>9}", kind.name(), count.tried, count.effective);
    }
    let sum = |of: fn(&InjectionCount) -> u32| counts.values().map(of).sum::<u32>();
    println!("{:<34} {:>9} {:>9}\n", "all", sum(|c| c.tried), sum(|c| c.effective));
}
