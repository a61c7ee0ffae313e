//! Tests of changing symbols, scopes and regions in a running cluster, and of adopting workers' data in a new cluster.

use super::configuration::{config, edits, propose_edits};
use super::world::{self, WEST, World, assert_refused, warm};
use crate::model::command::{Command, Initialize, Outcome};
use crate::model::config::market::{Assignment, Listing};
use crate::model::config::{ClusterConfig, ClusterId, RegionConfig};
use crate::model::rules::RuleDiff;
use crate::model::scope::Mode;
use crate::model::users::Actor;
use crate::types::region::RegionName;
use crate::types::time::Millis;

fn listing(symbols: &[&str]) -> Listing {
    let symbols = symbols.iter().map(|symbol| symbol.parse().unwrap()).collect();
    Listing { symbols, venues: ["kraken".to_owned()].into(), ..Listing::default() }
}

pub(super) fn apply(world: &mut World, change: impl FnOnce(&mut ClusterConfig)) {
    let edits = edits(world, change);
    let Outcome::Rule { id, .. } = propose_edits(world, "root", edits).unwrap() else { panic!() };
    world.approve_rule("ben", id.0).unwrap();
}

pub(super) fn assignment(world: &World, region: &str) -> Assignment {
    Assignment::of(&world.machine, &region.into()).unwrap()
}

#[test]
fn an_approved_symbol_reaches_every_region_and_moves_no_lease() {
    let mut world = World::running(Mode::Approve);
    let token = world.scope().highest;
    for symbols in [&["BTC/USD"][..], &["BTC/USD", "SOL/USD"], &["SOL/USD"]] {
        apply(&mut world, |config| drop(config.market.scopes.insert(warm(), listing(symbols))));
        for region in ["us-east-1", "us-west-2", "eu-west-1"] {
            assert_eq!(assignment(&world, region).market.scopes[&warm()], listing(symbols));
        }
    }
    world.advance(Millis::secs(30));
    assert_eq!((world.scope().highest, world.holder()), (token, Some("us-east-1".into())));
}

#[test]
fn retired_scope_writes_its_last_batch_and_keeps_its_tokens() {
    let mut world = World::running(Mode::Approve);
    let (policy, token) = (config(&world).scopes[&warm()].clone(), world.scope().highest);
    let written = world.workers[WEST].end.seq;
    apply(&mut world, |config| drop(config.scopes.remove(&warm())));
    assert_eq!(world.holder(), Some("us-east-1".into()), "the last batch is not written yet");

    world.advance(Millis::secs(60));
    assert!(!world.machine.scopes().contains_key(&warm()));
    assert!(world.workers[WEST].end.seq > written);
    let assigned = assignment(&world, "us-east-1");
    assert!(assigned.retired.contains(&warm()) && !assigned.scopes.contains(&warm()));

    apply(&mut world, |config| drop(config.scopes.insert(warm(), policy)));
    world.advance(Millis::secs(30));
    assert_eq!(world.holder(), Some("us-east-1".into()));
    assert!(world.scope().highest > token);
    assert!(world.machine.retired_scopes().is_empty());
}

#[test]
fn a_region_is_replaced_only_after_its_scopes_have_left() {
    let mut world = World::running(Mode::Approve);
    let (old, new) = (RegionName::from("us-east-1"), RegionName::from("ap-south-1"));
    let replace = |config: &mut ClusterConfig| {
        let region = config.regions.remove(&old).unwrap();
        let (raft, api) = ("10.0.4.1:7401".to_owned(), "10.0.4.1:7400".to_owned());
        assert_ne!(region.node, 4);
        config
            .regions
            .insert(new.clone(), RegionConfig { aliases: Vec::new(), node: 4, raft, api });
        let policy = config.scopes.get_mut(&warm()).unwrap();
        policy.members.retain(|member| *member != old);
        policy.members.push(new.clone());
        policy.primary = "us-west-2".into();
    };
    let early = edits(&world, replace);
    assert_refused(propose_edits(&mut world, "root", early), "region failover us-east-1");

    let moved = world.switchover("us-west-2");
    world.approve("ben", moved).unwrap();
    world.advance(Millis::secs(60));
    world.lost_regions.insert(old.clone(), world.now);
    apply(&mut world, replace);
    world.advance(Millis::secs(20));
    assert!(
        world.machine.regions().contains_key(&new) && !world.machine.regions().contains_key(&old)
    );
    assert!(assignment(&world, "ap-south-1").scopes.contains(&warm()));
    assert_eq!(world.holder(), Some("us-west-2".into()));
}

#[test]
fn a_new_cluster_adopts_the_workers_data_under_a_higher_token() {
    let mut world = World::running(Mode::Approve);
    assert_refused(world.propose_rule("root", RuleDiff::Adopt), "no running worker stores data");
    let moved = world.switchover("us-west-2");
    world.approve("ben", moved).unwrap();
    world.advance(Millis::secs(60));
    let (token, written) = (world.scope().highest, world.workers[WEST].end.seq);

    world.lose_the_cluster();
    let init = Initialize { id: ClusterId(2), config: world::config(Mode::Approve), key: None };
    world.propose(Actor::Node(1), Command::Initialize(init)).answer.unwrap();
    world.advance(Millis::secs(30));
    assert_eq!(world.holder(), None);
    assert_eq!(world.machine.foreign_token(world.scope()), Some(token));

    world.propose_rule("root", RuleDiff::Adopt).unwrap();
    world.advance(Millis::secs(30));
    assert_eq!(world.holder(), None, "one approval is not enough");
    world.approve_rule("ben", 1).unwrap();
    assert_eq!(world.holder(), None, "a lease of the earlier cluster may still be live");
    world.advance(Millis::secs(90));
    assert!(world.holder().is_some() && world.scope().highest > token);
    assert!(world.workers.values().all(|worker| worker.end.seq > written));
}
