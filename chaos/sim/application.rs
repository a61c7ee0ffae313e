//! A candidate for the application scope in each region, with a program that takes time to stop.
//!
//! The candidates run the production lease code. Besides the network faults of their region, they are killed, frozen,
//! cut off from the nodes and stopped cleanly.

use crate::api_client::Line;
use crate::clock::SimClock;
use crate::invariants::Event;
use crate::net::spawn;
use crate::network::{APPLICATION, WORKER};
use crate::session::{SimSession, push, watch_leases};
use crate::spawn::{Life, SimSpawn};
use crate::world::{Theme, World};
use cryptorun_client::lease::{Candidate, Tenure};
use cryptorun_client::session::control::Caller;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_platform::Platform;
use cryptorun_platform::disk::SimDisk;
use cryptorun_platform::random::SeededRandom;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

pub(crate) const SERVICE: &str = "scanner";
const WORK_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) fn scope() -> ScopeId {
    ScopeId::new(Tier::App, "global")
}

/// Keeps a region's candidate running until the run ends, and injects its faults.
pub(crate) async fn supervise(world: Arc<World>, place: u64) {
    let (end, clock) = (APPLICATION + place, Arc::new(SimClock::draw(&world)));
    let is_region_up =
        || [place, WORKER + place].iter().any(|it| world.state().alive.contains_key(it));
    let has_faults = || matches!(world.theme, Theme::All | Theme::Wild) && !world.stopping();
    loop {
        while !is_region_up() {
            tokio::time::sleep(WORK_INTERVAL).await;
        }
        let (tasks, leave) = start(&world, end, &clock);
        while is_region_up() {
            tokio::time::sleep(world.span_ms(200, 1000)).await;
            match if has_faults() { world.below(120) } else { u64::MAX } {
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
                    world.event(format_args!("{end} is frozen"));
                    tasks.freeze();
                    tokio::time::sleep(world.span_ms(500, 12_000)).await;
                    if tasks.thaw() > 0 {
                        world.tally("application_frozen");
                    }
                }
                3 => {
                    world.event(format_args!("{end} is cut off"));
                    world.state().network.cut_both(
                        &[end],
                        &crate::cluster::NODES,
                        "application_cut",
                    );
                    tokio::time::sleep(world.span_ms(500, 12_000)).await;
                    world.state().network.mend("application_cut");
                }
                _ => {}
            }
        }
        world.event(format_args!("{end} is killed"));
        world.state().alive.remove(&end);
        tasks.end();
        world.show(&Event::Died { worker: end });
        tokio::time::sleep(world.span_ms(50, 9000)).await;
    }
}

/// Starts a candidate process. Returns its tasks, and the token that makes it leave cleanly.
fn start(world: &Arc<World>, end: u64, clock: &Arc<SimClock>) -> (Arc<Life>, CancellationToken) {
    let (life, tasks, leave) =
        (world.next_life(), Arc::<Life>::default(), CancellationToken::new());
    world.state().alive.insert(end, life);
    let platform = Platform {
        clock: clock.clone(),
        random: Arc::new(SeededRandom::new(world.draw())),
        spawn: Arc::new(SimSpawn(tasks.clone())),
        disk: Arc::new(SimDisk::new()),
    };
    let control = Caller::new(Arc::new(Line { world: world.clone(), end, life }));
    let candidate = Candidate::start(scope(), control, &platform);
    let (client, state) = candidate.session();
    let session = SimSession {
        end,
        life,
        state: state.clone(),
        client: client.clone(),
        clock: clock.clone(),
    };
    spawn(world, watch_leases(world.clone(), session.clone(), scope()));
    spawn(world, push(world.clone(), session.clone()));
    platform
        .spawn
        .spawn("program", Box::pin(run(world.clone(), session, candidate, leave.clone())));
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
            Ok(tenure) => work(&world, &session, &tenure, &leave).await,
            Err(error) => return world.violation(format!("application: {}: {error}", session.end)),
        }
    }
    candidate.leave().await;
    world.tally("application_left");
}

/// Runs the program under one tenure. As under `lease run`, it is killed at the deadline even if frozen.
async fn work(world: &World, session: &SimSession, tenure: &Tenure, leave: &CancellationToken) {
    let (worker, token) = (session.end, tenure.token());
    world.event(format_args!("{worker} starts its program under {token}"));
    tenure.started();
    let (mut exits_at, mut until) = (None, Duration::ZERO);
    while let Some(deadline) =
        tenure.deadline().filter(|_| exits_at.is_none_or(|at| world.now() < at))
    {
        until = session.clock.true_time(deadline.0);
        world.show_in(&scope(), &Event::ProgramRuns { worker, token, until });
        if tenure.stop_reason().is_some() || leave.is_cancelled() {
            exits_at = exits_at.or_else(|| Some(world.now() + world.span_ms(0, 1500)));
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
    world.event(format_args!("{worker} has stopped its program"));
    world.show_in(&scope(), &Event::ProgramStopped { worker });
}
