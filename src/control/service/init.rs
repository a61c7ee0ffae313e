//! Cluster initialization, which is requested once from any one node.
//!
//! That node waits until every configured node responds, starts Raft with them as voters, and proposes the initial
//! configuration. Repeating the request completes an interrupted initialization.

use super::Service;
use super::roster::check_signing_key;
use crate::authz::authorize;
use crate::caller::Caller;
use crate::log::Member;
use crate::peer_rpc::{self, Hello, PeerReply, PeerRequest};
use crate::problem::{ApiResult, RequestFailure, UPGRADING};
use cryptorun_core::model::command::{Command, Initialize};
use cryptorun_core::model::config::{ClusterConfig, ClusterId, RegionConfig};
use cryptorun_core::model::refusal::Refusal;
use cryptorun_core::model::restore::NodeAddress;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::{Accepted, InitRequest};
use cryptorun_platform::boxed;
use cryptorun_raft::DiskId;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long initialization waits for the other nodes to respond.
const INIT_TIMEOUT: Duration = Duration::from_secs(60);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);
/// Time allowed for the first election and the first commit.
const FIRST_COMMIT_TIMEOUT: Duration = Duration::from_secs(20);

/// The voters of a new cluster, by node id.
pub(super) struct InitialVoters {
    pub voters: BTreeMap<u64, Member>,
    /// Whether an earlier attempt has already started Raft.
    pub started: bool,
}

impl Service {
    /// Handles `POST /v1/cluster/init`.
    #[boxed]
    pub async fn init(&self, caller: &Caller, request: InitRequest) -> ApiResult<Accepted> {
        let InitRequest { expect, config, signing_key } = request;
        self.require_uninitialized()?;
        let (id, key) = (self.generate_cluster_id(), signing_key.clone());
        let initialize = Command::Initialize(Initialize { id, config: config.clone(), key });
        self.read_machine(|machine, _| authorize(machine, &caller.actor, &initialize))?;
        self.check_initial_config(&config, expect)?;
        signing_key.iter().try_for_each(check_signing_key)?;
        if self.log().is_empty() {
            self.ensure_peers_are_uninitialized().await?;
        }
        let initial = self.gather_voters(&node_addresses(&config)).await?;
        self.start_raft(&initial).await?;
        let accepted = self.submit_after_first_election(caller, initialize).await?;
        self.record_certificates().await;
        tracing::info!(name = config.name, index = accepted.index, "cluster initialized");
        Ok(accepted)
    }

    pub(super) fn require_uninitialized(&self) -> ApiResult<()> {
        self.cluster_id().map_or(Ok(()), |id| Err(Refusal::AlreadyFounded { id }.into()))
    }

    pub(super) fn generate_cluster_id(&self) -> ClusterId {
        let random = &self.deps().platform.random;
        ClusterId(u128::from(random.next_u64()) << 64 | u128::from(random.next_u64()))
    }

    /// Starts Raft with these voters, unless an earlier attempt already did.
    pub(super) async fn start_raft(&self, initial: &InitialVoters) -> ApiResult<()> {
        if !initial.started {
            self.log().initialize(initial.voters.clone()).await?;
        }
        Ok(())
    }

    /// Submits one of a new cluster's first commands, retrying until a leader is elected.
    pub(super) async fn submit_after_first_election(
        &self,
        caller: &Caller,
        command: Command,
    ) -> ApiResult<Accepted> {
        let first = async {
            loop {
                match self.submit(caller, None, command.clone()).await {
                    Err(RequestFailure::NoLeader | RequestFailure::NotLeader { .. }) => {
                        tokio::time::sleep(POLL_INTERVAL).await;
                    }
                    other => return other,
                }
            }
        };
        tokio::time::timeout(FIRST_COMMIT_TIMEOUT, first)
            .await
            .map_err(|_| RequestFailure::NoLeader)?
    }

    /// Checks that the configuration has `expect` nodes and lists this node in its own region.
    fn check_initial_config(&self, config: &ClusterConfig, expect: u32) -> ApiResult<()> {
        let (count, node, region) = (config.regions.len(), self.log().node(), self.region());
        let problem = match config.regions.get(region).map(|it| it.node) {
            _ if usize::try_from(expect) != Ok(count) => {
                format!("expect {expect}: the configuration names {count} nodes")
            }
            Some(listed) if listed == node => return Ok(()),
            Some(listed) => {
                format!("the configuration has node {listed} in {region}, but this is node {node}")
            }
            None => format!("the configuration does not name this node's region, {region}"),
        };
        Err(RequestFailure::bad_request(problem))
    }

    /// Waits for a [`Hello`] from every node, and checks its identity and that it belongs to no cluster.
    pub(super) async fn gather_voters(
        &self,
        addresses: &[NodeAddress],
    ) -> ApiResult<InitialVoters> {
        let mut initial =
            InitialVoters { voters: BTreeMap::new(), started: !self.log().is_empty() };
        let gathering = async {
            for address in addresses {
                let hello = self.wait_for_hello(address.node).await;
                if let Some(cluster) = hello.cluster {
                    return Err(Refusal::AlreadyFounded { id: cluster }.into());
                }
                if hello.is_upgrading {
                    let why = format!(
                        "node {} has the state of an existing cluster, and is {UPGRADING}",
                        hello.node
                    );
                    return Err(RequestFailure::conflict(why));
                }
                if hello.region != address.region || hello.node != address.node {
                    return Err(RequestFailure::bad_request(format!(
                        "the address of {} leads to node {} of {}, not to node {}",
                        address.region, hello.node, hello.region, address.node
                    )));
                }
                initial.started |= !hello.empty;
                initial.voters.insert(address.node, member(address, &hello));
            }
            Ok::<(), RequestFailure>(())
        };
        if let Ok(result) = tokio::time::timeout(INIT_TIMEOUT, gathering).await {
            return result.map(|()| initial);
        }
        let missing: Vec<String> = addresses
            .iter()
            .filter(|address| !initial.voters.contains_key(&address.node))
            .map(|address| format!("node {} in {}", address.node, address.region))
            .collect();
        Err(RequestFailure::not_ready(format!(
            "these nodes did not respond with an empty disk within {} s: {}; nothing was initialized",
            INIT_TIMEOUT.as_secs(),
            missing.join(", ")
        )))
    }

    /// Polls a node until it responds. The caller sets the timeout.
    pub(super) async fn wait_for_hello(&self, node: u64) -> Hello {
        loop {
            match self.request_hello(node).await {
                Some(hello) => return hello,
                None => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    pub(super) async fn request_hello(&self, node: u64) -> Option<Hello> {
        if node == self.log().node() {
            return Some(self.hello());
        }
        match peer_rpc::ask(self.log(), node, &PeerRequest::Hello, HELLO_TIMEOUT).await {
            Ok(PeerReply::Hello(hello)) => Some(hello),
            _ => None,
        }
    }

    /// Returns this node's identity and disk state.
    pub(crate) fn hello(&self) -> Hello {
        Hello {
            node: self.log().node(),
            region: self.region().clone(),
            name: self.deps().name.clone(),
            empty: self.log().is_empty(),
            cluster: self.cluster_id(),
            disk: self.log().disk_id(),
            is_upgrading: self.log().is_upgrading(),
        }
    }
}

pub(super) fn node_addresses(config: &ClusterConfig) -> Vec<NodeAddress> {
    let address = |(region, at): (&RegionName, &RegionConfig)| NodeAddress {
        region: region.clone(),
        node: at.node,
        raft: at.raft.clone(),
        api: at.api.clone(),
    };
    config.regions.iter().map(address).collect()
}

pub(super) fn member(address: &NodeAddress, hello: &Hello) -> Member {
    let disk = hello.disk.and_then(DiskId::new);
    Member { name: hello.name.clone(), disk, ..Member::from(address) }
}
