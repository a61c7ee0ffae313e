//! Operations that collect each node's status and compare the nodes' state hashes.

use super::Service;
use crate::log::CallError;
use crate::peer_rpc::{self, ForwardError, PeerReply, PeerRequest};
use crate::problem::{ApiResult, RequestFailure};
use cryptorun_core::model::node_condition::NodeCondition;
use cryptorun_core::types::position::Hash;
use cryptorun_core::wire::{NodeSeen, NodeStatus, Versions};
use futures_util::future::join_all;
use std::time::Duration;

/// The timeout of a query to another node. It allows for three intercontinental round trips.
const STATUS_TIMEOUT: Duration = Duration::from_millis(1500);

/// The reason why a node's status or certificates are unavailable.
#[derive(Debug, thiserror::Error)]
pub(super) enum PeerQueryError {
    #[error(transparent)]
    Unreachable(#[from] RequestFailure),
    #[error("{0:?}")]
    Failed(ForwardError),
    #[error("unexpected response")]
    Unexpected,
    #[error("it runs without certificates")]
    NoCertificates,
}

impl Service {
    /// Handles `GET /v1/cluster/node`: returns this node's status. Needs no quorum.
    pub fn node_status(&self) -> NodeStatus {
        let (log, deps) = (self.log(), self.deps());
        let (positions, condition) = (log.positions(), log.condition());
        let describe = |condition: NodeCondition| match log.slow_write_time() {
            Some(time) if condition.is_about_disk_speed() => format!("{condition} ({time})"),
            _ => condition.to_string(),
        };
        NodeStatus {
            node: log.node(),
            region: deps.region.clone(),
            program: env!("CARGO_PKG_VERSION").to_owned(),
            versions: Versions::OWN,
            disk: log.disk_id().map(|disk| format!("{disk:016x}")),
            cluster: self.cluster_id(),
            empty: log.is_empty(),
            leads: log.leadership().borrow().may_propose,
            term: positions.term,
            applied: positions.applied,
            committed: positions.committed,
            last: positions.last.1,
            last_term: positions.last.0,
            quorum_lost: log.quorum_lost_for(),
            no_space: log.disk_full_message(),
            condition: condition.filter(|it| !it.counts_as_voter()),
            problem: condition.map(describe),
            unusable_drivers: self.unusable_drivers(),
            wall: deps.platform.clock.wall(),
        }
    }

    fn unusable_drivers(&self) -> Vec<String> {
        let drivers = self.read_machine(|machine, _| {
            let config = machine.cluster().map(|cluster| &cluster.config);
            let all = config.into_iter().flat_map(|it| it.notify.drivers.iter().chain(&it.traffic));
            all.map(|(name, driver)| (name.clone(), driver.clone())).collect::<Vec<_>>()
        });
        let sender = &self.deps().notification_sender;
        drivers
            .iter()
            .filter_map(|(name, driver)| Some(format!("{name}: {}", sender.check(driver).err()?)))
            .collect()
    }

    /// Handles `GET /v1/cluster/nodes`: collects every member's status and compares their state hashes.
    pub async fn nodes(&self) -> ApiResult<Vec<NodeSeen>> {
        // Diverged nodes may be the only ones that respond, and this table shows how they differ.
        if self.log().condition() != Some(NodeCondition::Diverged) {
            self.ensure_current()?;
        }
        let (members, conditions) = (self.log().members(), self.log().node_conditions());
        let requests = members.iter().map(|member| self.fetch_node_status(member.node, None));
        let answers = join_all(requests).await;
        let min_applied = answers.iter().flatten().map(|(standing, _)| standing.applied).min();
        let compared =
            min_applied.and_then(|index| Some((index, self.log().state_hash_at(index)?)));
        let mut seen = Vec::new();
        for (member, answer) in members.iter().zip(answers) {
            let wiped = NodeCondition::Wiped;
            let (standing, cause) = match answer {
                Ok((standing, _)) => (Some(standing), None),
                Err(_) if conditions.get(&member.node) == Some(&wiped) => (
                    None,
                    Some(format!(
                        "it {wiped}; see: cryptorun cluster replace --region {}",
                        member.member.region
                    )),
                ),
                Err(error) => (None, Some(error.to_string())),
            };
            let agrees = match (&standing, compared) {
                (Some(_), Some((index, own))) => {
                    self.state_hash_matches(member.node, index, own).await
                }
                _ => None,
            };
            seen.push(NodeSeen {
                is_wiped: conditions.get(&member.node) == Some(&wiped),
                node: member.node,
                region: member.member.region.clone(),
                standing,
                cause,
                agrees,
                compared: compared.map(|(index, _)| index),
            });
        }
        Ok(seen)
    }

    /// Fails if this node's log is empty or the node does not count as a voter, so that the client asks another node
    /// about the cluster.
    pub(super) fn ensure_current(&self) -> ApiResult<()> {
        match self.log().condition().filter(|it| !it.counts_as_voter()) {
            Some(condition) => Err(RequestFailure::not_ready(format!("this node {condition}"))),
            None if self.log().is_empty() => Err(RequestFailure::no_local_state()),
            None => Ok(()),
        }
    }

    /// Fails if other nodes contradict this node's state, from which no session may then be instructed.
    pub(super) fn ensure_not_diverged(&self) -> ApiResult<()> {
        match self.log().condition() {
            Some(NodeCondition::Diverged) => self.ensure_current(),
            _ => Ok(()),
        }
    }

    /// Fails if any peer already belongs to a cluster, so that a node with a wiped disk does not treat the cluster as
    /// uninitialized. A peer that rejects this node's calls counts as belonging to a cluster.
    pub(super) async fn ensure_peers_are_uninitialized(&self) -> ApiResult<()> {
        let is_member = async |peer: &u64| match peer_rpc::call(
            self.log(),
            *peer,
            &PeerRequest::Hello,
            STATUS_TIMEOUT,
        )
        .await
        {
            Ok(PeerReply::Hello(hello)) => hello.cluster.is_some() || hello.is_upgrading,
            other => matches!(other, Err(CallError::Refused(_))),
        };
        if join_all(self.deps().peers.keys().map(is_member)).await.contains(&true) {
            let why = "this node has an empty disk, and its peers reject it or belong to a cluster; \
                       ask one of them, or see: cryptorun cluster replace --help";
            return Err(RequestFailure::not_ready(why));
        }
        Ok(())
    }

    /// Returns whether a node's state hash at `index` equals `own`, or `None` if that hash is unavailable.
    async fn state_hash_matches(&self, node: u64, index: u64, own: Hash) -> Option<bool> {
        let (_, hash) = self.fetch_node_status(node, Some(index)).await.ok()?;
        hash.map(|hash| hash == own)
    }

    async fn fetch_node_status(
        &self,
        node: u64,
        hash_at: Option<u64>,
    ) -> Result<(NodeStatus, Option<Hash>), PeerQueryError> {
        if node == self.log().node() {
            let hash = hash_at.and_then(|index| self.log().state_hash_at(index));
            return Ok((self.node_status(), hash));
        }
        match self.query_peer(node, &PeerRequest::Standing { hash_at }).await? {
            PeerReply::Standing { standing, hash } => Ok((*standing, hash)),
            _ => Err(PeerQueryError::Unexpected),
        }
    }

    pub(super) async fn query_peer(
        &self,
        node: u64,
        request: &PeerRequest,
    ) -> Result<PeerReply, PeerQueryError> {
        match peer_rpc::ask(self.log(), node, request, STATUS_TIMEOUT).await? {
            PeerReply::Failed(error) => Err(PeerQueryError::Failed(error)),
            reply => Ok(reply),
        }
    }
}
