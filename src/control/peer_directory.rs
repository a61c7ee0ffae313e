//! Keeps the addresses of the other nodes up to date, from `node.yaml` and the Raft membership.
//!
//! Behind a relay or load balancer, the address in `node.yaml` differs from the one in the membership. Both are tried,
//! unless `node.yaml` marks the region as reachable only by relay. The certificate proves the peer's identity. A node
//! that appears in neither source is removed.

use crate::log::{ReplicatedLog, read_machine};
use cryptorun_core::types::region::RegionName;
use cryptorun_platform::framed::{FramedPeers, PeerTarget};
use cryptorun_platform::lock;
use cryptorun_raft::{Member, Members, Node};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

/// Manages the connections to other nodes.
pub trait PeerDirectory: Send + Sync + 'static {
    /// Registers the address of a node that is not a member yet.
    fn add_candidate(&self, node: u64, at: &Member);
}

/// A no-op directory for transports that need no addresses.
impl PeerDirectory for () {
    fn add_candidate(&self, _node: u64, _at: &Member) {}
}

/// The production [`PeerDirectory`].
pub struct AddressBook {
    peers: Arc<FramedPeers>,
    own_node_id: u64,
    routes: PeerRoutes,
    /// Nodes that are being added but are not members yet.
    candidates: Mutex<BTreeMap<u64, Member>>,
}

/// The addresses at which this host reaches the other nodes, as configured in `node.yaml`.
pub struct PeerRoutes {
    /// The nodes listed in `node.yaml`, by id.
    pub configured_nodes: BTreeMap<u64, Member>,
    /// Regions that are reachable only at the address in `node.yaml`.
    pub relay_only_regions: BTreeSet<RegionName>,
}

impl PeerRoutes {
    /// Returns the addresses to try for a node, in this order: the node's entry in `node.yaml`, the entry for its
    /// region in `node.yaml`, and the address in `at`. The last is omitted if the region is reachable only through a
    /// relay.
    fn target_for(&self, node: u64, at: &Member) -> PeerTarget {
        let node_route = self.configured_nodes.get(&node);
        let region_route = self.configured_nodes.values().find(|route| route.region == at.region);
        let direct = (!self.relay_only_regions.contains(&at.region)).then_some(at);
        let mut routes =
            node_route.into_iter().chain(region_route).chain(direct).map(|route| &route.raft);
        let first = routes.next().cloned().unwrap_or_default();
        let target = match at.name.is_empty() {
            true => PeerTarget::in_region(first, at.region.as_str()),
            false => PeerTarget::named(first, at.region.as_str(), &at.name),
        };
        routes.fold(target, |target, route| target.with_fallback(route))
    }
}

impl AddressBook {
    pub fn new(peers: Arc<FramedPeers>, own_node_id: u64, routes: PeerRoutes) -> Arc<Self> {
        Arc::new(Self { peers, own_node_id, routes, candidates: Mutex::default() })
    }

    /// Sets the peers' addresses. A node must do so before it serves, because it refuses peers without an address.
    pub fn follow_once(&self, node: &Node) {
        let members = node.watch_members().borrow().clone();
        self.update_peers(&members, &configured_addresses(node));
    }

    /// Updates the peers' addresses whenever the Raft membership or the cluster configuration changes, until the node
    /// stops.
    pub async fn follow(self: Arc<Self>, node: Arc<Node>) {
        let (mut members, mut changes) = (node.watch_members(), ReplicatedLog::last_change(&*node));
        let mut settled = None;
        loop {
            let now = (members.borrow_and_update().clone(), configured_addresses(&node));
            if settled.as_ref() != Some(&now) {
                self.update_peers(&now.0, &now.1);
                settled = Some(now);
            }
            let changed = tokio::select! {
                changed = members.changed() => changed,
                changed = changes.changed() => changed,
            };
            if changed.is_err() {
                return;
            }
        }
    }

    fn update_peers(&self, members: &Members, configured: &BTreeMap<u64, String>) {
        let candidates = {
            let mut candidates = lock(&self.candidates);
            candidates.retain(|node, _| !members.nodes.contains_key(node));
            candidates.clone()
        };
        let known = self
            .routes
            .configured_nodes
            .keys()
            .chain(members.nodes.keys())
            .chain(candidates.keys());
        let known: BTreeSet<u64> = known.copied().collect();
        for node in self.peers.status().into_keys().filter(|node| !known.contains(node)) {
            self.peers.set_peer(node, None);
        }
        for node in known.into_iter().filter(|node| *node != self.own_node_id) {
            let member = members.nodes.get(&node);
            if let Some(at) =
                member.or(candidates.get(&node)).or(self.routes.configured_nodes.get(&node))
            {
                // Prefer the address in the cluster configuration, because Raft's membership still has the address with
                // which the node joined.
                let raft = configured.get(&node).unwrap_or(&at.raft).clone();
                let target = self.routes.target_for(node, &Member { raft, ..at.clone() });
                self.peers.set_peer(node, Some(target));
            }
        }
    }
}

fn configured_addresses(node: &Node) -> BTreeMap<u64, String> {
    read_machine(node, |machine, _| {
        let regions = machine.cluster().into_iter().flat_map(|it| it.config.regions.values());
        regions.map(|region| (region.node, region.raft.clone())).collect()
    })
}

impl PeerDirectory for AddressBook {
    fn add_candidate(&self, node: u64, at: &Member) {
        if node == self.own_node_id {
            return;
        }
        lock(&self.candidates).insert(node, at.clone());
        self.peers.set_peer(node, Some(self.routes.target_for(node, at)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member_at(region: &str, raft: &str) -> Member {
        let (region, raft) = (region.into(), raft.to_owned());
        Member { region, name: "n2".to_owned(), raft, api: String::new(), disk: None }
    }

    #[test]
    fn relayed_region_is_never_dialed_directly() {
        let configured_nodes = BTreeMap::from([(2, member_at("west", "relay:1"))]);
        let mut routes = PeerRoutes { configured_nodes, relay_only_regions: BTreeSet::new() };
        assert_eq!(routes.target_for(2, &member_at("west", "host:1")).addrs, ["relay:1", "host:1"]);
        assert_eq!(routes.target_for(4, &member_at("west", "new:1")).addrs, ["relay:1", "new:1"]);
        routes.relay_only_regions.insert("west".into());
        assert_eq!(routes.target_for(2, &member_at("west", "host:1")).addrs, ["relay:1"]);
        assert_eq!(routes.target_for(4, &member_at("west", "new:1")).addrs, ["relay:1"]);
        assert_eq!(routes.target_for(5, &member_at("east", "far:1")).addrs, ["far:1"]);
    }
}
