//! Cluster initialization, which is requested once from any one node.
//!
//! That node waits until every configured node responds, starts Raft with them as voters, and proposes the initial
//! configuration. Repeating the request completes an interrupted initialization.

use super::Api;
use crate::authz::authorize;
use crate::caller::Caller;
use crate::log::Member;
use crate::peer_rpc::{self, Hello, PeerReply, PeerRequest};
use crate::problem::ApiError;
use cryptorun_core::model::command::{Command, Found, Initialize, Outcome, SetClusterVersion};
use cryptorun_core::model::config::{CLUSTER_VERSION_MIN, ClusterConfig, ClusterId};
use cryptorun_core::model::refusal::Refusal;
use cryptorun_core::model::restore::NodeAddress;
use cryptorun_core::wire::{Accepted, InitRequest, Versions};
use cryptorun_platform::boxed;
use cryptorun_raft::DiskId;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long initialization waits for the other nodes to respond.
pub const INIT_TIMEOUT: Duration = Duration::from_secs(60);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);
/// Time allowed for the first election and the first commit.
const FIRST_COMMIT_TIMEOUT: Duration = Duration::from_secs(20);

/// The voters of a new cluster, by node id.
pub(super) struct InitialVoters {
    pub voters: BTreeMap<u64, Member>,
    /// Whether an earlier attempt has already started Raft.
    pub started: bool,
    /// The highest cluster version that all voters support.
    pub version: u32,
}

impl Api {
    /// Handles `POST /v1/cluster/init`.
    #[boxed]
    pub async fn init(&self, caller: &Caller, request: InitRequest) -> Result<Accepted, ApiError> {
        let config = request.config;
        if let Some(id) =
            self.read_machine(|machine, _| machine.cluster().map(|cluster| cluster.id))
        {
            return Err(Refusal::AlreadyFounded { id }.into());
        }
        let cluster = Found { id: self.generate_cluster_id(), config: config.clone() };
        let found = Command::Found(cluster.clone());
        self.read_machine(|machine, _| authorize(machine, &caller.actor, &found))?;
        self.check_initial_config(&config, request.expect)?;
        if self.log().is_empty() {
            self.ensure_peers_are_uninitialized().await?;
        }
        let gathered = self.gather_voters(&node_addresses(&config)).await?;
        let version = gathered.version;
        if version < config.min_cluster_version() {
            let why = "a node runs an older program that cannot replicate symbols or application scopes; upgrade it first";
            return Err(ApiError::Conflict { why: why.to_owned() });
        }
        self.start_raft(&gathered).await?;
        let initialize = Command::Initialize(Initialize { cluster, version });
        let (index, outcome) = if initialize.min_cluster_version() <= version {
            self.submit_after_first_election(caller, initialize).await?
        } else {
            // A node with an older program needs two commits. A worker's session must not come between.
            let done = self.submit_after_first_election(caller, found).await?;
            if version > CLUSTER_VERSION_MIN {
                self.submit_after_first_election(
                    caller,
                    Command::SetClusterVersion(SetClusterVersion { version }),
                )
                .await?;
            }
            done
        };
        tracing::info!(name = config.name, index, version, "cluster initialized");
        Ok(Accepted { index, outcome })
    }

    pub(super) fn generate_cluster_id(&self) -> ClusterId {
        let random = &self.deps().platform.random;
        ClusterId(u128::from(random.next_u64()) << 64 | u128::from(random.next_u64()))
    }

    /// Starts Raft with these voters, unless an earlier attempt already did.
    pub(super) async fn start_raft(&self, gathered: &InitialVoters) -> Result<(), ApiError> {
        if gathered.started {
            return Ok(());
        }
        let started = self.log().initialize(gathered.voters.clone()).await;
        started.map_err(|error| ApiError::Conflict { why: error.to_string() })
    }

    /// Submits one of a new cluster's first commands, retrying until a leader is elected.
    pub(super) async fn submit_after_first_election(
        &self,
        caller: &Caller,
        command: Command,
    ) -> Result<(u64, Outcome), ApiError> {
        let first = async {
            loop {
                match self.submit(caller, None, command.clone()).await {
                    Err(ApiError::NoLeader | ApiError::NotLeader { .. }) => {
                        tokio::time::sleep(POLL_INTERVAL).await;
                    }
                    other => return other,
                }
            }
        };
        tokio::time::timeout(FIRST_COMMIT_TIMEOUT, first).await.map_err(|_| ApiError::NoLeader)?
    }

    /// Checks that the configuration has `expect` nodes and lists this node in its own region.
    fn check_initial_config(&self, config: &ClusterConfig, expect: u32) -> Result<(), ApiError> {
        let named = config.regions.len();
        if usize::try_from(expect) != Ok(named) {
            return Err(ApiError::bad_request(format!(
                "expect {expect}: the configuration names {named} nodes"
            )));
        }
        let node = self.log().node();
        match config.regions.get(&self.deps().region) {
            Some(region) if region.node == node => Ok(()),
            Some(region) => Err(ApiError::bad_request(format!(
                "the configuration has node {} in {}, but this is node {node}",
                region.node,
                self.deps().region
            ))),
            None => Err(ApiError::bad_request(format!(
                "the configuration does not name this node's region, {}",
                self.deps().region
            ))),
        }
    }

    /// Waits for a [`Hello`] from every node, and checks its identity and that it belongs to no cluster.
    pub(super) async fn gather_voters(
        &self,
        addresses: &[NodeAddress],
    ) -> Result<InitialVoters, ApiError> {
        let mut gathered = InitialVoters {
            voters: BTreeMap::new(),
            started: !self.log().is_empty(),
            version: Versions::OWN.max,
        };
        let asking = async {
            for address in addresses {
                let hello = loop {
                    match self.request_hello(address.node).await {
                        Some(hello) => break hello,
                        None => tokio::time::sleep(POLL_INTERVAL).await,
                    }
                };
                if let Some(cluster) = hello.cluster {
                    return Err(Refusal::AlreadyFounded { id: cluster }.into());
                }
                if hello.region != address.region || hello.node != address.node {
                    return Err(ApiError::bad_request(format!(
                        "the address of {} leads to node {} of {}, not to node {}",
                        address.region, hello.node, hello.region, address.node
                    )));
                }
                gathered.started |= !hello.empty;
                gathered.version = gathered.version.min(hello.versions.max);
                gathered.voters.insert(address.node, member(address, &hello));
            }
            Ok::<(), ApiError>(())
        };
        match tokio::time::timeout(INIT_TIMEOUT, asking).await {
            Ok(done) => done?,
            Err(_) => {
                let missing: Vec<String> = addresses
                    .iter()
                    .filter(|address| !gathered.voters.contains_key(&address.node))
                    .map(|address| format!("node {} in {}", address.node, address.region))
                    .collect();
                return Err(ApiError::NotReady {
                    why: format!(
                        "these nodes did not respond with an empty disk within {} s: {}; nothing was initialized",
                        INIT_TIMEOUT.as_secs(),
                        missing.join(", ")
                    ),
                });
            }
        }
        Ok(gathered)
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

    /// Returns this node's identity, disk state and supported versions.
    pub(crate) fn hello(&self) -> Hello {
        Hello {
            node: self.log().node(),
            region: self.deps().region.clone(),
            name: self.deps().name.clone(),
            empty: self.log().is_empty(),
            cluster: self.read_machine(|machine, _| machine.cluster().map(|cluster| cluster.id)),
            disk: self.log().disk(),
            versions: Versions::OWN,
        }
    }
}

pub(super) fn node_addresses(config: &ClusterConfig) -> Vec<NodeAddress> {
    let regions = config.regions.iter();
    regions
        .map(|(region, at)| NodeAddress {
            region: region.clone(),
            node: at.node,
            raft: at.raft.clone(),
            api: at.api.clone(),
        })
        .collect()
}

pub(super) fn member(address: &NodeAddress, hello: &Hello) -> Member {
    let disk = hello.disk.and_then(DiskId::new);
    Member { name: hello.name.clone(), disk, ..Member::from(address) }
}
