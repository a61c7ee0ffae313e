//! Runs the groups of the fault table on clusters side by side.
//!
//! Each group runs in a child process. Labs cannot share a process: one lab's new processes would inherit the sockets
//! with which another lab probes its ports, and its reads of table files would stall the other lab's relays.

use super::table::{Group, Setup, rows, table};
use super::{Fault, Indicator, round};
use crate::soak::{Prometheus, run_soak};
use crate::verdict::{
    begin_case, begin_part, check_empty, check_ok, has_case_failed, note, ok_or_fail,
};
use crate::world::{LabConfig, TimeShim, World, launch};
use crate::{Arguments, judge, stored};
use cryptorun_core::types::time::Millis;
use cryptorun_lab::probe::{OrFail, Result, ensure, now, since};
use futures_util::{StreamExt as _, stream};
use rustix::process::{Pid, Signal, kill_process};
use std::env;
use tokio::process::{Child, Command};

/// The number of clusters that two cores carry.
const LANES: usize = 3;

pub async fn run(arguments: &Arguments) -> Result {
    if let Some(index) = arguments.group {
        return run_group(table().into_iter().nth(index).or_fail("no such group")?, arguments)
            .await;
    }
    let faults: Vec<Fault> = rows().collect();
    let first_selected = |(index, group): (usize, Group)| {
        let mut names = group.rounds.iter().flatten().map(|fault| fault.name);
        Some((index, names.find(|name| arguments.selects(name))?))
    };
    let groups: Vec<_> = table().into_iter().enumerate().filter_map(first_selected).collect();
    ensure(!groups.is_empty(), "no fault matches --only; --list prints the names")?;
    begin_case("faults");
    let required = Indicator::required();
    let fired = || faults.iter().flat_map(|fault| &fault.indicators);
    let without_row = required.iter().filter(|it| !fired().any(|(fired, _)| fired == *it));
    check_empty("every indicator has a row", without_row, format!("{} indicators", required.len()));

    // Only one cluster can use the given ports.
    let lanes = if arguments.base_port.is_some() { 1 } else { LANES };
    let check_group = async |(index, first)| {
        check_ok(
            &format!("the group that starts with \"{first}\" passes"),
            spawn_group(index).await,
        );
    };
    stream::iter(groups).for_each_concurrent(lanes, check_group).await;
    Ok(())
}

/// Runs this program again for one group, and returns the time that it took.
async fn spawn_group(index: usize) -> Result<Millis> {
    let (begun, mut command) = (now(), Command::new(env::current_exe()?));
    command.args(env::args_os().skip(1)).arg(format!("--group={index}"));
    let status = TerminateOnDrop(command.spawn()?).0.wait().await?;
    ensure(status.success(), status).map(|()| since(begun))
}

/// Sends SIGTERM to a child that still runs. Unlike SIGKILL, it lets the child stop its lab.
struct TerminateOnDrop(Child);

impl Drop for TerminateOnDrop {
    fn drop(&mut self) {
        if let Some(pid) = self.0.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            let _ = kill_process(pid, Signal::TERM);
        }
    }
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
                (env::args().next().unwrap_or_default(), arguments.program.display());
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
