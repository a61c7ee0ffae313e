//! Simulates an application in each region that competes for the application scope's lease, and runs a program while it
//! holds the lease. The program takes time to stop.
//!
//! These candidates run the production lease code. Besides suffering the network faults of their region, they are
//! killed, frozen, cut off from the nodes and stopped cleanly.

use crate::api_client::SimControl;
use crate::clock::SimClock;
use crate::cluster::NODES;
use crate::invariants::Event;
use crate::net::spawn;
use crate::network::{APPLICATION, WORKER};
use crate::session::{SimSession, push_directives, watch_leases};
use crate::spawn::TaskGroup;
use crate::world::{Theme, World};
use cryptorun_client::lease::{Candidate, Tenure};
use cryptorun_client::session::control::Caller;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_platform::disk::SimDisk;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

use crate::signals::Fault;

pub(crate) const SERVICE: &str = "scanner";
const WORK_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) fn scope() -> ScopeId {
    ScopeId::new(Tier::App, "global")
}

/// Keeps a region's candidate for the application lease running until the run ends, and injects faults into that
/// process.
pub(crate) async fn supervise(world: Arc<World>, region_id: u64) {
    let (address, clock) = (APPLICATION + region_id, Arc::new(SimClock::random(&world)));
    let is_region_up = || {
        [region_id, WORKER + region_id].iter().any(|it| world.state().lifetime_ids.contains_key(it))
    };
    let has_faults = || matches!(world.theme, Theme::All | Theme::Wild) && !world.stopping();
    loop {
        while !is_region_up() {
            tokio::time::sleep(WORK_INTERVAL).await;
        }
        let (tasks, leave) = start(&world, address, &clock);
        while is_region_up() {
            tokio::time::sleep(world.random_ms(200, 1000)).await;
            if world.state().signal_faults.contains(&Fault::ApplicationFrozen(region_id)) {
                tasks.freeze();
            } else if world.theme == Theme::Signals {
                tasks.thaw();
            }
            match if has_faults() { world.random_below(120) } else { u64::MAX } {
                0 => {
                    world.tally("application_killed");
                    break;
                }
                1 => {
                    leave.cancel();
                    tokio::time::sleep(Duration::from_secs(2)).await;
                    break;
                }
                2 => {
                    world.trace(format_args!("{address} is frozen"));
                    tasks.freeze();
                    tokio::time::sleep(world.random_ms(500, 12_000)).await;
                    if tasks.thaw() > 0 {
                        world.tally("application_frozen");
                    }
                }
                3 => {
                    world.trace(format_args!("{address} is cut off"));
                    world.cut(&[address], &NODES, "application_cut");
                    tokio::time::sleep(world.random_ms(500, 12_000)).await;
                    world.reconnect("application_cut");
                }
                _ => {}
            }
        }
        world.trace(format_args!("{address} is killed"));
        world.state().lifetime_ids.remove(&address);
        tasks.abort_all();
        world.emit(&Event::Died { worker: address });
        tokio::time::sleep(world.random_ms(50, 9000)).await;
    }
}

/// Starts a process that competes for the application lease. Returns its tasks, and a cancellation token that makes it
/// stop cleanly.
fn start(
    world: &Arc<World>,
    address: u64,
    clock: &Arc<SimClock>,
) -> (Arc<TaskGroup>, CancellationToken) {
    let (lifetime_id, tasks, leave) =
        (world.next_lifetime_id(), Arc::<TaskGroup>::default(), CancellationToken::new());
    world.state().lifetime_ids.insert(address, lifetime_id);
    let platform = world.platform(clock, &tasks, Arc::new(SimDisk::new()));
    let control = Caller::new(Arc::new(SimControl { world: world.clone(), address, lifetime_id }));
    let candidate = Candidate::start(scope(), control, &platform);
    let (client, state) = candidate.session();
    let (client, state, clock) = (client.clone(), state.clone(), clock.clone());
    let session = SimSession { address, lifetime_id, state, client, clock };
    spawn(world, watch_leases(world.clone(), session.clone(), scope()));
    spawn(world, push_directives(world.clone(), session.clone()));
    let program = run(world.clone(), session, candidate, leave.clone());
    platform.spawn.spawn("program", Box::pin(program));
    (tasks, leave)
}

async fn run(
    world: Arc<World>,
    session: SimSession,
    candidate: Candidate,
    leave: CancellationToken,
) {
    while let Some(tenure) = leave.run_until_cancelled(candidate.acquire()).await {
        match tenure {
            Ok(tenure) => run_program(&world, &session, &tenure, &leave).await,
            Err(error) => {
                return world
                    .record_violation(format!("application: {}: {error}", session.address));
            }
        }
    }
    candidate.leave().await;
    world.tally("application_left");
}

/// Runs the simulated program while the lease is held under one fencing token. As under `lease run`, the program is
/// killed at the lease deadline even if it is frozen.
async fn run_program(
    world: &World,
    session: &SimSession,
    tenure: &Tenure,
    leave: &CancellationToken,
) {
    let (worker, token) = (session.address, tenure.token());
    world.trace(format_args!("{worker} starts its program under {token}"));
    tenure.started();
    let (mut exits_at, mut until) = (None, Duration::ZERO);
    while let Some(deadline) =
        tenure.deadline().filter(|_| exits_at.is_none_or(|at| world.now() < at))
    {
        until = session.clock.true_time(deadline.0);
        world.state().program_ran_at = world.now();
        world.emit_in_scope(&scope(), &Event::ProgramRuns { worker, token, until });
        if tenure.stop_reason().is_some() || leave.is_cancelled() {
            exits_at = exits_at.or_else(|| Some(world.now() + world.random_ms(0, 1500)));
        }
        tokio::select! {
            () = tokio::time::sleep(WORK_INTERVAL) => {}
            _ = tenure.next_deadline(Some(deadline)) => {}
        }
    }
    // A program relies on the last deadline that it was given: it does not exit sooner because the lease ended early.
    let left = exits_at.map_or(until, |at| at.min(until)).saturating_sub(world.now());
    if !left.is_zero() {
        tokio::time::sleep(left).await;
    }
    world.trace(format_args!("{worker} has stopped its program"));
    world.emit_in_scope(&scope(), &Event::ProgramStopped { worker });
}
