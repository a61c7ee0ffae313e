//! The holder renews and does nothing with what comes in, until two people take the scope from it.
//!
//! It is the only move away from a lease that lives: everybody else has sealed long before the old lease
//! is over, and nothing but that lease keeps the grant waiting. The old holder's clock runs as slowly as
//! is tolerated and everybody else's as fast, so that what is left between the two is the guard alone. In
//! half of the runs the holder hears of nothing any more, and counts on its lease to the end.

use super::Run;
use crate::clock::RATE_WITHIN_PPM;
use crate::cluster::{NODES, warm};
use crate::directed::others;
use crate::network::WORKER;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::promotion::{Outcome, State};
use std::time::Duration;

const WHY: &str = "story_idle";
/// A lease that runs out and what follows.
const DONE_WITHIN: Duration = Duration::from_secs(90);

pub(super) async fn run(run: &mut Run<'_>) {
    let (world, holder) = (run.world, run.holder);
    clocks_drift_apart(run);
    let Some(old) = run.worker(holder) else { return run.broken("the holder's worker is gone") };
    old.tasks.freeze_one("scope");
    world.event(format_args!("{holder} does nothing any more"));
    let Some(asked) = run.asked(None).await else { return };
    if world.below(2) == 0 {
        world.state().network.cut_both(&[WORKER + holder], &NODES, WHY);
        run.count("holders that heard of nothing", 1);
    }
    run.both_agree(others(holder)[0], &asked).await;
    let id = asked.id;
    let reserved = |machine: &Machine| {
        machine.promotions().get(&id).is_some_and(|p| p.token.is_some() || !p.is_open())
    };
    if run.until("a token is reserved", DONE_WITHIN, reserved).await {
        let lives = run.ask(|machine| machine.live_lease(&warm()).is_some());
        run.told.came_about = lives == Some(true);
    }
    let over = |machine: &Machine| machine.promotions().get(&id).is_some_and(|p| !p.is_open());
    if run.until("it ended", DONE_WITHIN, over).await {
        let end = run.promotions().into_iter().find(|p| p.id == id).map(|p| p.state);
        if end != Some(State::Ended(Outcome::Done)) {
            run.broken(format_args!("{id} ended as {end:?}"));
        }
    }
    // What it wakes up to belongs to somebody else by now.
    old.tasks.thaw();
    world.state().network.mend(WHY);
    run.held_again().await;
}

/// The holder's worker is slow, and the nodes are fast: both as far as nobody notices.
fn clocks_drift_apart(run: &Run<'_>) {
    let most = i64::try_from(RATE_WITHIN_PPM).unwrap_or(0);
    if let Some(worker) = run.cluster.workers.get(&run.holder) {
        worker.clock.set_rate(-most);
    }
    run.cluster.nodes.values().for_each(|node| node.clock.set_rate(most));
}
