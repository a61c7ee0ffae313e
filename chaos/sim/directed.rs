//! Setup helpers for directed runs, which follow a script instead of injecting random faults.

use crate::api_client;
use crate::cluster::{Cluster, NODES, region, warm_scope};
use crate::network::USER;
use crate::node::NodeHandle;
use crate::world::World;
use cryptorun_core::wire::TransferRequest;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The error for a name on the command line that matches no scripted run.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("no {kind} '{name}'{hint}")]
pub struct UnknownName {
    kind: &'static str,
    name: String,
    hint: String,
}

/// Returns the item that is displayed as `name`. `kind` and `hint` are for the error message.
pub(crate) fn find_by_name<T: ToString>(
    kind: &'static str,
    name: &str,
    all: impl IntoIterator<Item = T>,
    hint: &str,
) -> Result<T, UnknownName> {
    let found = all.into_iter().find(|item| item.to_string() == name);
    found.ok_or_else(|| UnknownName { kind, name: name.to_owned(), hint: hint.to_owned() })
}

/// Waits until the warm scope has a holder and every region has sent a health report, then waits a few more seconds.
/// Records a violation and returns `false` if that takes over a minute.
pub(crate) async fn wait_until_stable(world: &World, cluster: &Cluster) -> bool {
    for _ in 0..60 {
        tokio::time::sleep(POLL_INTERVAL).await;
        let held = cluster.query_leader(|machine| {
            machine.live_lease(&warm_scope()).is_some()
                && machine.regions().values().all(|record| record.reported_at.is_some())
        });
        if held == Some(true) {
            tokio::time::sleep(world.random_ms(6000, 10_000)).await;
            return true;
        }
    }
    world.record_violation("rests: no holder after a minute without faults".to_owned());
    false
}

/// Transfers leadership to a random node. Otherwise the leader would always be the initializing node, in the holder's
/// region.
pub(crate) async fn randomize_leader(world: &World, cluster: &Cluster) {
    let node = 1 + world.random_below(3);
    let Some(leader) = cluster.leader() else { return };
    if leader.id != node {
        transfer_leadership(world, &leader, node).await;
        tokio::time::sleep(world.random_ms(1000, 3000)).await;
    }
}

/// Requests that `leader` transfer leadership to `node`.
pub(crate) async fn transfer_leadership(world: &World, leader: &NodeHandle, node: u64) {
    let Some(root) = api_client::caller(USER + 1, "root") else { return };
    let to = TransferRequest { to: region(node).to_owned() };
    let result = leader.api.transfer_leader(&root, to).await;
    world.trace(format_args!("{node} is to lead: {:?}", result.is_ok()));
}

/// Returns the id of the region that holds the warm scope.
pub(crate) fn holder(cluster: &Cluster) -> Option<u64> {
    let leader = cluster.leader()?;
    let assigned = leader.node.with_machine(|machine| {
        machine
            .live_lease(&warm_scope())
            .and(machine.scopes().get(&warm_scope()))
            .map(|s| s.assigned.clone())
    })?;
    NODES.into_iter().find(|region_id| assigned.as_str() == region(*region_id))
}

/// Returns the ids of the two other regions.
pub(crate) fn other_regions(region_id: u64) -> [u64; 2] {
    let mut rest = NODES.into_iter().filter(|n| *n != region_id);
    [rest.next().unwrap_or(1), rest.next().unwrap_or(1)]
}
