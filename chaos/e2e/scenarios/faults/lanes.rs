//! Runs the groups of the fault table on clusters side by side.
//!
//! Each lane is a thread, because a lab relays its regions' traffic on its own runtime, which another lab's reads of
//! table files would stall.

use super::table::{Group, Setup, rows, table};
use super::{Fault, Indicator, round};
use crate::soak::{Prometheus, run_soak};
use crate::verdict::{begin_case, begin_part, check_empty, has_case_failed, note, ok_or_fail};
use crate::world::{LabConfig, TimeShim, World, launch};
use crate::{Arguments, judge, stored, until_signal};
use cryptorun_lab::probe::{OrFail, Result, ensure, now, since};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{panic, thread};

/// The number of clusters that two cores carry.
const LANES: usize = 3;
/// The size of a main thread's stack, which the scenarios' futures need in a debug build.
const STACK_BYTES: usize = 8 << 20;

/// Blocks until all lanes have ended.
pub fn run(arguments: &Arguments) -> Result {
    let faults: Vec<Fault> = rows().collect();
    let is_any_selected = faults.iter().any(|fault| arguments.selects(fault.name));
    ensure(is_any_selected, "no fault matches --only; --list prints the names")?;
    begin_case("faults");
    let required = Indicator::required();
    let fired = || faults.iter().flat_map(|fault| &fault.indicators);
    let without_row = required.iter().filter(|it| !fired().any(|(fired, _)| fired == *it));
    check_empty("every indicator has a row", without_row, format!("{} indicators", required.len()));

    let next_group = AtomicUsize::new(0);
    let lane = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(until_signal(async {
            while let Some(group) =
                table().into_iter().nth(next_group.fetch_add(1, Ordering::Relaxed))
            {
                run_group(group, arguments).await?;
            }
            Ok(())
        }))
    };
    // Only one cluster can use the given ports.
    let lanes = if arguments.base_port.is_some() { 1 } else { LANES };
    thread::scope(|scope| {
        let spawn = |_| thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, lane);
        let lanes = (0..lanes).map(spawn).collect::<Result<Vec<_>, _>>()?;
        lanes.into_iter().try_for_each(|it| it.join().unwrap_or_else(|it| panic::resume_unwind(it)))
    })
}

/// Runs the selected rounds of a group. They share a cluster until one of them fails a check.
async fn run_group(Group { setup, mut rounds }: Group, arguments: &Arguments) -> Result {
    rounds.iter_mut().for_each(|round| round.retain(|fault| arguments.selects(fault.name)));
    let mut rounds = rounds.iter().filter(|round| !round.is_empty()).peekable();
    while let Some(first) = rounds.peek() {
        let cluster = format!("cluster of {}", first[0].name);
        // The faults that can have caused a failed check.
        let mut suspects = Vec::new();
        let body = async |world: &World, prometheus: Option<&Prometheus>| {
            let mut healed_at = None;
            for faults in rounds.by_ref() {
                let (names, begun) = (faults.iter().map(|it| it.name).collect::<Vec<_>>(), now());
                begin_case(&names.join(" + "));
                let round = round::run(world, prometheus, faults).await;
                healed_at = ok_or_fail("the round completes", round);
                note(format!("{} took {}", names.join(" + "), since(begun)));
                if has_case_failed() {
                    suspects = names;
                    break;
                }
                suspects.extend(names);
            }
            begin_part(&cluster);
            // With production timers, tables are committed too seldom to be checked after each round.
            if let Some(end) = healed_at.filter(|_| setup == Setup::Production) {
                stored::check_tables(world, &(world.ready_at..end)).await?;
            }
            judge::check_invariants(world).await
        };
        launch_cluster(setup, &cluster, arguments, body).await?;
        if has_case_failed() {
            ensure(!suspects.is_empty(), format!("the {cluster} did not become ready"))?;
            let (tool, program) =
                (std::env::args().next().unwrap_or_default(), arguments.program.display());
            println!("repeat: {tool} faults --program {program} --only \"{}\"", suspects.join("|"));
        }
    }
    Ok(())
}

async fn launch_cluster(
    setup: Setup,
    name: &str,
    arguments: &Arguments,
    body: impl AsyncFnOnce(&World, Option<&Prometheus>) -> Result,
) -> Result {
    if setup == Setup::Production {
        return run_soak(name, arguments, body).await;
    }
    begin_case(name);
    let mut config = LabConfig {
        // Lease holders are restarted more often than the default limit allows without an approval.
        limits: &[("regrant_max", "1000")],
        shim: Some(TimeShim::build_or_skip().or_fail("the fault table needs a C compiler")?),
        cold_tables: setup != Setup::WithoutTables,
        all_venues: setup == Setup::AllVenues,
        ..LabConfig::default()
    };
    if config.cold_tables {
        // Use only the two busy pairs, which have a candle in every minute.
        config.adjust_options = Some(|options| options.pairs = 2);
    }
    launch(&config, name, arguments, async |world| body(world, None).await).await
}
