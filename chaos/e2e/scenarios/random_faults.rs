//! Injects random faults into real processes for a given time, and then checks every invariant from journals, the audit
//! log, client histories and node state.
//!
//! Fault kinds run in shuffled rounds, each kind once per round. An injection counts only if it had an observable
//! effect. The cluster must recover from each fault before the next one starts.

mod approvers;
mod clients;
mod disks;
mod final_checks;
mod holders;
mod inject;
mod kind;
mod outages;
pub mod time_shim;

use crate::Arguments;
use crate::judge;
use crate::verdict::Verdicts;
use crate::world::{Before, Equip, LEVEL_WITHIN, Trouble, Wish, World, now, since};
use approvers::Asked;
use clients::Told;
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::layout::{Lab, REGIONS};
use cryptorun_lab::netns::{self, Namespaces};
use cryptorun_platform::random::{Random, SeededRandom};
use disks::Disks;
use futures_util::future::join_all;
use holders::Holders;
use inject::{Actor, Done};
use kind::{Kind, Needs};
use outages::Truth;
use std::cell::{Cell, OnceCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use time_shim::Bends;

/// A short batch interval, so that every injection overlaps some batches.
const SEAL_EVERY: &str = "2000ms";
const LASTS: Millis = Millis::secs(180);

/// How often a fault kind was injected, and how often it had an observable effect.
#[derive(Clone, Copy, Debug, Default)]
struct Count {
    tried: u32,
    effective: u32,
}

type Counts = BTreeMap<Kind, Count>;

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    let ground = match netns::step_inside() {
        Ok(()) => Some(Namespaces::make(&REGIONS)?),
        Err(why) => {
            crate::verdict::skip(format!("faults that need network namespaces: {why}"));
            None
        }
    };
    let bends = Bends::of_this_run();
    let kinds: Vec<Kind> = Kind::ALL
        .into_iter()
        .filter(|kind| arguments.wants(kind.name()))
        .filter(|kind| match kind.needs() {
            Needs::Nothing => true,
            Needs::Namespaces => ground.is_some(),
            Needs::Compiler => bends.is_some(),
        })
        .collect();
    if kinds.is_empty() {
        return Err(Trouble::new("no runnable fault kind matches --only"));
    }
    verdicts.case("chaos");
    let span = arguments.span.unwrap_or(LASTS);
    let random = SeededRandom::new(arguments.seed);
    let disks = Rc::new(OnceCell::new());
    let wish = Wish {
        // Holders fail repeatedly, so relax the limits that protect against a flapping primary.
        limits: &[("regrant_max", "1000"), ("cooldown", "10s"), ("daily_budget", "1000")],
        namespaces: ground.clone(),
        seal_every: Some(SEAL_EVERY),
        tables: true,
        equip: Some(equip(ground.is_some(), bends.clone(), disks.clone(), random.below(3))),
        ..Wish::default()
    };
    let world = World::up(arguments, "chaos", &wish).await?;
    println!(
        "seed {}, {} for {}, {} kinds, regions in {}",
        arguments.seed,
        world.options.profile_word(),
        span,
        kinds.len(),
        if ground.is_some() { "namespaces" } else { "one namespace" },
    );
    let (truth, told, asked, over) =
        (Truth::default(), Told::default(), Asked::default(), Cell::new(false));
    let holders = Holders::default();
    let actor = Actor {
        world: &world,
        truth: &truth,
        holders: &holders,
        random: &random,
        namespaces: ground.as_ref(),
        bends: bends.as_deref(),
        disks: disks.get(),
    };
    let acting = async {
        let counts = inject(&actor, &kinds, span, &told, verdicts).await;
        over.set(true);
        counts
    };
    let clients = join_all((0..clients::CLIENTS).map(|n| clients::client(&world, n, &told, &over)));
    let (counts, _, (), ()) = tokio::join!(
        acting,
        clients,
        approvers::on_call(&world, &truth, &asked, &over),
        holders.watch(&world, &over)
    );
    print_counts(&counts);
    let looked_up = clients::look_up(&world, &told).await;
    verdicts.result("the final lookup of writes completes", looked_up);
    final_checks::effective(&counts, verdicts);
    final_checks::answers(&told, verdicts);
    final_checks::linearizable(&told, verdicts);
    let promotions = final_checks::promotions(&world, &asked, verdicts).await;
    verdicts.result("the promotion checks complete", promotions);
    if let Some(bends) = &bends {
        holders.right(bends);
    }
    let gaps = holders.judge(&world, verdicts).await;
    verdicts.result("the lease gap checks complete", gaps);
    judge::history(&world, verdicts).await;
    let one_chain = final_checks::one_chain(&world, verdicts).await;
    verdicts.result("all regions have the same chain", one_chain);
    let right = |region: &str, shown: u64| match &bends {
        Some(bends) => bends.true_time(&format!("worker-{region}"), shown),
        None => shown,
    };
    let end = judge::the_end_with(&world, &right, verdicts).await;
    verdicts.result("the final checks complete", end);
    if let Some(disks) = disks.get() {
        disks.unmount()?;
    }
    world.down(verdicts).await;
    if let Some(bends) = &bends {
        bends.remove();
    }
    Ok(())
}

/// Returns a setup hook that preloads the time shim into all processes, and gives one node and one worker a small disk.
fn equip(
    small_disks: bool,
    bends: Option<Rc<Bends>>,
    disks: Rc<OnceCell<Disks>>,
    first: u64,
) -> Equip {
    Rc::new(move |lab: &mut Lab| {
        if let Some(bends) = &bends {
            bends.equip(lab)?;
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
async fn inject(
    actor: &Actor<'_>,
    kinds: &[Kind],
    span: Millis,
    told: &Told,
    verdicts: &mut Verdicts,
) -> Counts {
    let mut counts = Counts::new();
    let (begun, mut bag) = (now(), Vec::new());
    for number in 1.. {
        if since(begun) >= span {
            break;
        }
        if bag.is_empty() {
            bag = shuffled(kinds, actor.random);
        }
        let Some(kind) = bag.pop() else { break };
        let at = since(begun);
        let done = one(actor, kind, told).await;
        let count = counts.entry(kind).or_default();
        count.tried += 1;
        match done {
            Ok((Done { target, effect }, level)) => {
                count.effective += u32::from(effect.is_ok());
                let (word, evidence) = match &effect {
                    Ok(evidence) => ("effective", evidence),
                    Err(evidence) => ("NOT EFFECTIVE", evidence),
                };
                println!(
                    "{number:>4} {:>7} {:<34} {target:<22} {word}: {evidence}; recovered after {level}",
                    at.to_string(),
                    kind.name(),
                );
            }
            Err(trouble) => {
                let name = format!("injection {number}, {}, is followed by recovery", kind.name());
                verdicts.check(&name, false, trouble);
            }
        }
    }
    counts
}

/// Injects one fault and waits for the cluster to recover. Returns the result and the recovery time.
async fn one(actor: &Actor<'_>, kind: Kind, told: &Told) -> Result<(Done, Millis), Trouble> {
    let world = actor.world;
    let status = world.status().await?;
    let done = actor.carry_out(kind).await;
    let before = Before { at: now(), status, promotions: Vec::new(), audit: 0 };
    let level = world.level_again(&before, LEVEL_WITHIN).await;
    actor.truth.all_back();
    let (done, level) = (done?, level?);
    clients::look_up(world, told).await?;
    Ok((done, level))
}

fn shuffled(kinds: &[Kind], random: &SeededRandom) -> Vec<Kind> {
    let mut bag = kinds.to_vec();
    for at in (1..bag.len()).rev() {
        let other = usize::try_from(random.below(at as u64 + 1)).unwrap_or(0);
        bag.swap(at, other);
    }
    bag
}

fn print_counts(counts: &Counts) {
    println!("\n{:<34} {:>9} {:>9}", "kind", "injected", "effective");
    for (kind, count) in counts {
        println!("{:<34} {:>9} {:>9}", kind.name(), count.tried, count.effective);
    }
    let sum = |of: fn(&Count) -> u32| counts.values().map(of).sum::<u32>();
    println!("{:<34} {:>9} {:>9}\n", "all", sum(|c| c.tried), sum(|c| c.effective));
}
