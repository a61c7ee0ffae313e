//! Setup helpers for directed runs, which follow a script instead of injecting random faults.

use crate::api_client;
use crate::cluster::{Cluster, NODES, region, warm};
use crate::network::PERSON;
use crate::node::NodeHandle;
use crate::world::World;
use cryptorun_core::wire::TransferRequest;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Waits until the warm scope has a holder and every region has reported, then for a few more seconds. Records a
/// violation and returns `false` if that takes over a minute.
pub(crate) async fn rest(world: &World, cluster: &Cluster) -> bool {
    for _ in 0..60 {
        tokio::time::sleep(POLL_INTERVAL).await;
        let held = cluster.leader().is_some_and(|leader| {
            leader.node.with_machine(|machine| {
                machine.live_lease(&warm()).is_some()
                    && machine.regions().values().all(|record| record.reported_at.is_some())
            })
        });
        if held {
            tokio::time::sleep(world.span_ms(6000, 10_000)).await;
            return true;
        }
    }
    world.violation("rests: no holder after a minute without faults".to_owned());
    false
}

/// Transfers leadership to a random node. Otherwise the leader would always be the initializing node, in the holder's
/// region.
pub(crate) async fn lead_from_anywhere(world: &World, cluster: &Cluster) {
    let node = 1 + world.below(3);
    let Some(leader) = cluster.leader() else { return };
    if leader.id != node {
        hand_lead(world, &leader, node).await;
        tokio::time::sleep(world.span_ms(1000, 3000)).await;
    }
}

/// Requests that `leader` transfer leadership to `node`.
pub(crate) async fn hand_lead(world: &World, leader: &NodeHandle, node: u64) {
    let Some(root) = api_client::caller(PERSON + 1, "root") else { return };
    let to = TransferRequest { to: region(node).to_owned() };
    let asked = leader.api.transfer_leader(&root, to).await;
    world.event(format_args!("{node} is to lead: {:?}", asked.is_ok()));
}

/// Returns the id of the region that holds the warm scope.
pub(crate) fn holder(cluster: &Cluster) -> Option<u64> {
    let leader = cluster.leader()?;
    let assigned = leader.node.with_machine(|machine| {
        machine.live_lease(&warm()).and(machine.scopes().get(&warm())).map(|s| s.assigned.clone())
    })?;
    NODES.into_iter().find(|place| assigned.as_str() == region(*place))
}

/// Returns the ids of the two other regions.
pub(crate) fn others(place: u64) -> [u64; 2] {
    let mut rest = NODES.into_iter().filter(|n| *n != place);
    [rest.next().unwrap_or(1), rest.next().unwrap_or(1)]
}
