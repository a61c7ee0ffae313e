//! The run of [`Theme::LateRestore`](crate::world::Theme): a node's disk is restored while the peers that could detect
//! that are away.
//!
//! One node is stopped, another is imaged, and both others commit more entries. Then the image is put back, and the
//! nodes return in any order. If the witness comes last, the other two lose its entries.

use crate::cluster::{Cluster, NODES};
use crate::faults::after_power_cut;
use crate::invariants::Event;
use crate::net::spawn;
use crate::world::World;
use cryptorun_control::log::Proposal;
use cryptorun_control::service::ReadQuery;
use cryptorun_core::model::command::Command;
use cryptorun_core::model::users::Actor;
use cryptorun_platform::disk::CrashSurvival;
use std::sync::Arc;
use std::time::Duration;

pub(crate) async fn run(world: &Arc<World>, cluster: &mut Cluster) {
    let pause = async |from_ms, to_ms| tokio::time::sleep(world.random_ms(from_ms, to_ms)).await;
    let clients = NODES.map(|id| spawn(world, use_node(world.clone(), id)));
    let mut order = shuffled(world);
    let [away, restored, witness] = order;
    pause(1000, 4000).await;
    cluster.crash_node(away, CrashSurvival::Nothing);
    pause(200, 6000).await;
    let Some(host) = cluster.nodes.get(&restored) else { return };
    let image = (after_power_cut(&host.disk), host.store.crash_copy());
    // The witness must know that some of these entries are committed, which it stores with the next append.
    commit_entries(cluster, 3 + world.random_below(200)).await;
    pause(1000, 3000).await;
    cluster.crash_node(witness, CrashSurvival::Nothing);
    cluster.crash_node(restored, CrashSurvival::Nothing);
    if let Some(host) = cluster.nodes.get_mut(&restored) {
        (host.disk, host.store) = image;
    }
    world.trace(format_args!("disk of {restored} is restored, {witness} is the witness"));
    if world.random_below(4) == 0 {
        order = shuffled(world);
    }
    for id in order {
        cluster.start_node(id).await;
        let longest_ms = *world.pick(&[300, 8000, 25_000]);
        pause(0, longest_ms).await;
    }
    for _ in 0..world.random_below(6) {
        let [a, b, _] = shuffled(world);
        match world.random_below(2) {
            0 => cluster.crash_node(a, CrashSurvival::Nothing),
            _ => world.cut_link(a, b, "link_cut"),
        }
        pause(200, 8000).await;
        world.reconnect("link_cut");
        cluster.start_node(a).await;
    }
    tokio::time::sleep(Duration::from_secs(25)).await;
    clients.iter().for_each(tokio::task::JoinHandle::abort);
    match cluster.leader() {
        Some(leader) => leader
            .node
            .with_machine(|machine| world.emit(&Event::EndOfNodes { leader: leader.id, machine })),
        None => world.record_violation("converges: no node leads".to_owned()),
    }
}

fn shuffled(world: &World) -> [u64; 3] {
    let mut nodes = NODES;
    nodes.swap(0, *world.pick(&[0, 1, 2]));
    nodes.swap(1, *world.pick(&[1, 2]));
    nodes
}

fn tick(node: u64) -> Proposal {
    Proposal::new(Actor::Node(node), Command::Tick)
}

async fn commit_entries(cluster: &Cluster, mut count: u64) {
    while count > 0 {
        match cluster.leader() {
            Some(leader) if leader.api.log().propose(tick(leader.id)).await.is_ok() => count -= 1,
            _ => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
}

/// Keeps reading from a node, and proposing to it.
async fn use_node(world: Arc<World>, id: u64) {
    loop {
        tokio::time::sleep(world.random_ms(20, 300)).await;
        if let Some(node) = world.node(id) {
            drop(tokio::join!(
                node.api.sessions(ReadQuery::default()),
                node.api.log().propose(tick(id))
            ));
        }
    }
}
