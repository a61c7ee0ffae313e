//! Tests of regions with several workers.

use super::world::{EAST, WEST, World, warm};
use crate::controller::directive::{self, Want};
use crate::model::scope::Mode;
use crate::model::session::SessionKey;
use crate::types::time::Millis;

fn holder(world: &World) -> Option<SessionKey> {
    Some(world.machine.live_lease(&warm())?.holder.clone())
}

fn end_positions(world: &World) -> Vec<u64> {
    world.workers.values().map(|worker| worker.end.seq).collect()
}

#[test]
fn newest_worker_takes_over_the_scopes_that_it_keeps() {
    let mut world = World::running(Mode::Approve);
    let first = holder(&world).unwrap();
    world.join(EAST, "second");
    world.advance(Millis::secs(25));
    assert_eq!(
        holder(&world),
        Some(first.clone()),
        "the new worker has not received its venues for long enough"
    );
    world.advance(Millis::secs(20));
    let second = holder(&world).unwrap();
    assert_eq!(&*second.worker, "w-second");
    assert!(world.machine.promotions().is_empty(), "no promotion was requested");
    let scope = &world.machine.scopes()[&warm()];
    assert_eq!((scope.assigned.as_str(), scope.history.len()), (EAST, 2));
    // The new holder continues where the old one ended. The old one keeps a copy, and takes over if the new one is
    // lost.
    world.advance(Millis::mins(1));
    let ends = end_positions(&world);
    assert!(ends.iter().all(|end| end.abs_diff(ends[0]) <= 1), "{ends:?}");
    assert_eq!(holder(&world), Some(second), "the lease does not alternate between the workers");
    world.workers.get_mut("second").unwrap().up = false;
    world.advance(Millis::secs(30));
    assert_eq!(holder(&world), Some(first));
}

#[test]
fn region_is_represented_by_the_worker_that_keeps_the_scope() {
    for region in [EAST, WEST] {
        let mut world = World::running(Mode::Approve);
        let holder_before = holder(&world);
        world.join(region, "others");
        world.worker_report_overrides.insert("others".into(), |report| report.scopes.clear());
        world.advance(Millis::mins(2));
        assert_eq!(holder(&world), holder_before);
        let worker = &world.machine.sink_of(&region.into(), &warm()).unwrap().0.key;
        assert_eq!(worker.worker.to_string(), format!("w-{region}"));
        let sent = directive::directives_for_session(&world.machine, &holder_before.unwrap());
        let sent = sent.into_iter().find(|directive| directive.scope == warm()).unwrap();
        assert!(matches!(sent.want, Want::Primary { .. }), "{sent:?}");
        assert!(sent.peers.iter().all(|peer| !peer.worker.contains("others")), "{sent:?}");
    }
}

#[test]
fn switchover_works_with_several_workers_per_region() {
    let mut world = World::running(Mode::Approve);
    world.join(WEST, "second");
    world.join(EAST, "third");
    world.advance(Millis::mins(1));
    let promotion = world.switchover(WEST);
    world.approve("ben", promotion).unwrap();
    world.advance(Millis::secs(30));
    assert_eq!(&*holder(&world).unwrap().worker, "w-second");
    let scope = &world.machine.scopes()[&warm()];
    assert_eq!(scope.assigned.as_str(), WEST);
    world.advance(Millis::secs(30));
    let ends = end_positions(&world);
    assert!(ends.iter().all(|end| end.abs_diff(ends[0]) <= 1), "{ends:?}");
}
