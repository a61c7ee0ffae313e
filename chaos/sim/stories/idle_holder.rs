//! Story: the holder keeps renewing but writes nothing, until two users move the scope.
//!
//! This is the only promotion away from a live lease: the other sinks are sealed long before it expires, so only the
//! lease delays the grant. The old holder's clock is as slow as the protocol tolerates and the nodes' clocks are as
//! fast, so only the guard interval separates the two holders. In half of the runs the holder is also partitioned from
//! the nodes, and relies on its lease until the deadline.

use super::Run;
use crate::clock::MAX_DRIFT_PPM;
use crate::cluster::{NODES, warm_scope};
use crate::directed::other_regions;
use crate::network::WORKER;
use cryptorun_core::machine::Machine;
use std::time::Duration;

const CUT_LABEL: &str = "story_idle";
/// The time allowed for the promotion, which covers the expiry of the old lease and the remaining steps.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(90);

pub(super) async fn run(run: &mut Run<'_>) {
    let (world, holder) = (run.world, run.initial_holder);
    skew_clocks(run);
    let Some(old) = run.worker(holder) else { return run.fail("the holder's worker is gone") };
    old.tasks.freeze_one("scope");
    world.trace(format_args!("{holder} does nothing any more"));
    let Some(request) = run.wait_for_request(None).await else { return };
    if world.random_below(2) == 0 {
        world.cut(&[WORKER + holder], &NODES, CUT_LABEL);
        run.count("holders that heard of nothing", 1);
    }
    run.approve_as_both(other_regions(holder)[0], &request).await;
    let id = request.id;
    let reserved = |machine: &Machine| {
        machine.promotions().get(&id).is_some_and(|p| p.token.is_some() || !p.is_open())
    };
    if run.wait_until("a token is reserved", PROMOTION_TIMEOUT, reserved).await {
        let lives = run.query_leader(|machine| machine.live_lease(&warm_scope()).is_some());
        run.result.incident_occurred = lives == Some(true);
    }
    run.check_ends_done(id, PROMOTION_TIMEOUT).await;
    // The old holder resumes after the scope has moved to another region.
    old.tasks.thaw();
    world.reconnect(CUT_LABEL);
    run.wait_until_held().await;
}

/// Slows the holder's clock and speeds up the nodes' clocks, each by the largest tolerated rate error.
fn skew_clocks(run: &Run<'_>) {
    let most = i64::try_from(MAX_DRIFT_PPM).unwrap_or(0);
    run.cluster.clock(WORKER + run.initial_holder).set_rate(-most);
    run.cluster.nodes.values().for_each(|node| node.clock.set_rate(most));
}
