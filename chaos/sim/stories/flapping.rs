//! Story: one link, or every link of the holder's region, is down for five seconds out of every ten, for ten minutes.
//!
//! One flapping link must cause no promotion request. A flapping region loses its lease if an outage outlasts it. The
//! lease must then be granted to the same region again, never to another.

use super::Run;
use crate::cluster::{NODES, warm_scope};
use crate::directed::other_regions;
use crate::network::addresses_of;
use cryptorun_core::machine::Machine;
use std::time::Duration;

const UP_TIME: Duration = Duration::from_secs(5);
const DOWN_TIME: Duration = Duration::from_secs(5);
const CYCLES: u64 = 60;
const CUT_LABEL: &str = "story_flapping";

pub(super) async fn run(run: &mut Run<'_>) {
    let world = run.world;
    let whole = world.random_below(2) == 0;
    let a = if whole { run.initial_holder } else { *world.pick(&NODES) };
    let far = if whole { other_regions(a).to_vec() } else { vec![*world.pick(&other_regions(a))] };
    world.trace(format_args!("{a} and {far:?} flap"));
    let far: Vec<u64> = far.into_iter().flat_map(addresses_of).collect();
    let epochs = |run: &Run<'_>| {
        let scope = |m: &Machine| m.scopes().get(&warm_scope()).map(|s| s.history.len());
        run.query_leader(scope).flatten().unwrap_or(0) as u64
    };
    let before = epochs(run);
    for _ in 0..CYCLES {
        world.cut(&addresses_of(a), &far, CUT_LABEL);
        run.check_unmoved_for(DOWN_TIME).await;
        world.reconnect(CUT_LABEL);
        run.check_unmoved_for(UP_TIME).await;
    }
    if !run.wait_until_held().await {
        return;
    }
    run.check_unmoved();
    let (requested, granted) = (run.promotions().len() as u64, epochs(run).saturating_sub(before));
    run.result.incident_occurred = true;
    if whole {
        run.count("runs with a whole region", 1);
        run.count("asked for, whole region", requested);
        run.count("regrants, whole region", granted);
        return;
    }
    run.count("runs with one link", 1);
    run.count("regrants, one link", granted);
    if requested > 0 {
        run.fail(format_args!("one link flaps, and {:?}", run.promotions()));
    }
}
