//! Operations that collect each node's status and compare the nodes' state hashes.

use super::Api;
use crate::log::CallError;
use crate::peer_rpc::{self, PeerReply, PeerRequest};
use crate::problem::ApiError;
use cryptorun_core::model::node_condition::NodeCondition;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::{NodeSeen, NodeStatus, Versions};
use futures_util::future::join_all;
use std::time::Duration;

/// Allows for three intercontinental round trips.
pub(super) const STATUS_TIMEOUT: Duration = Duration::from_millis(1500);

impl Api {
    /// Handles `GET /v1/cluster/node`: returns this node's status. Needs no quorum.
    pub async fn node_status(&self) -> Result<NodeStatus, ApiError> {
        Ok(self.local_status())
    }

    pub(crate) fn local_status(&self) -> NodeStatus {
        let (log, parts) = (self.log(), self.deps());
        let extent = log.positions();
        NodeStatus {
            node: log.node(),
            region: parts.region.clone(),
            program: env!("CARGO_PKG_VERSION").to_owned(),
            versions: Versions::OWN,
            disk: log.disk().map(|disk| format!("{disk:016x}")),
            cluster: self.read_machine(|machine, _| machine.cluster().map(|cluster| cluster.id)),
            empty: log.is_empty(),
            leads: log.leadership().borrow().may_propose,
            term: extent.term,
            applied: extent.applied,
            committed: extent.committed,
            last: extent.last.1,
            last_term: extent.last.0,
            quorum_lost: log.quorum_lost_for(),
            no_space: log.no_space(),
            condition: log.conditions().remove(&log.node()),
            unusable_drivers: self.unusable_drivers(),
            wall: parts.platform.clock.wall(),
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
    pub async fn nodes(&self) -> Result<Vec<NodeSeen>, ApiError> {
        self.ensure_current()?;
        let (members, conditions) = (self.log().members(), self.log().conditions());
        let requests = members.iter().map(|member| self.fetch_node_status(member.node, None));
        let answers = join_all(requests).await;
        let min_applied = answers.iter().flatten().map(|(standing, _)| standing.applied).min();
        let compared =
            min_applied.and_then(|index| Some((index, self.log().state_hash_at(index)?)));
        let mut seen = Vec::new();
        for (member, answer) in members.iter().zip(answers) {
            let (standing, cause) = match answer {
                Ok((standing, _)) => (Some(standing), None),
                Err(_) if conditions.get(&member.node) == Some(&NodeCondition::Wiped) => (
                    None,
                    Some(format!(
                        "it {}; see: cryptorun cluster replace --help",
                        NodeCondition::Wiped
                    )),
                ),
                Err(why) => (None, Some(why)),
            };
            let agrees = match (&standing, compared) {
                (Some(_), Some((index, own))) => {
                    self.state_hash_matches(member.node, index, own).await
                }
                _ => None,
            };
            seen.push(NodeSeen {
                node: member.node,
                region: member.at.region.clone(),
                standing,
                cause,
                agrees,
                compared: compared.map(|(index, _)| index),
            });
        }
        Ok(seen)
    }

    /// Refuses to describe the cluster from a node that is empty or outdated, so that a client asks the next one.
    pub(super) fn ensure_current(&self) -> Result<(), ApiError> {
        match self.log().conditions().get(&self.log().node()) {
            Some(condition) => Err(ApiError::NotReady { why: format!("this node {condition}") }),
            None if self.log().is_empty() => Err(ApiError::no_local_state()),
            None => Ok(()),
        }
    }

    /// Refuses to call the cluster uninitialized if a peer belongs to one. Members reject a wiped node's calls.
    pub(super) async fn ensure_peers_are_uninitialized(&self) -> Result<(), ApiError> {
        let is_member = async |peer: &u64| match peer_rpc::call(
            self.log(),
            *peer,
            &PeerRequest::Hello,
            STATUS_TIMEOUT,
        )
        .await
        {
            Ok(PeerReply::Hello(hello)) => hello.cluster.is_some(),
            other => matches!(other, Err(CallError::Refused(_))),
        };
        if join_all(self.deps().peers.keys().map(is_member)).await.contains(&true) {
            let why = "this node has an empty disk, and its peers reject it or belong to a cluster; \
                       ask one of them, or see: cryptorun cluster replace --help";
            return Err(ApiError::NotReady { why: why.to_owned() });
        }
        Ok(())
    }

    /// Returns whether a node's state hash at `index` equals `own`, or `None` if that hash is unavailable.
    pub(crate) async fn state_hash_matches(
        &self,
        node: u64,
        index: u64,
        own: Hash,
    ) -> Option<bool> {
        let (_, hash) = self.fetch_node_status(node, Some(index)).await.ok()?;
        hash.map(|hash| hash == own)
    }

    async fn fetch_node_status(
        &self,
        node: u64,
        hash_at: Option<u64>,
    ) -> Result<(NodeStatus, Option<Hash>), String> {
        if node == self.log().node() {
            let hash = hash_at.and_then(|index| self.log().state_hash_at(index));
            return Ok((self.local_status(), hash));
        }
        match peer_rpc::ask(self.log(), node, &PeerRequest::Standing { hash_at }, STATUS_TIMEOUT)
            .await
        {
            Ok(PeerReply::Standing { standing, hash }) => Ok((*standing, hash)),
            Ok(PeerReply::Failed(failed)) => Err(format!("{failed:?}")),
            Ok(_) => Err("unexpected response".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Returns the members that do not support cluster `version` or do not respond, with their supported versions.
    pub(crate) async fn members_not_supporting(
        &self,
        version: u32,
    ) -> Vec<(u64, RegionName, Option<Versions>)> {
        let members = self.log().members();
        let requests = members.iter().map(|member| self.request_hello(member.node));
        let hellos = join_all(requests).await;
        let versions = hellos.into_iter().map(|hello| hello.map(|hello| hello.versions));
        members
            .into_iter()
            .zip(versions)
            .filter(|(_, versions)| versions.is_none_or(|v| !(v.min..=v.max).contains(&version)))
            .map(|(member, versions)| (member.node, member.at.region, versions))
            .collect()
    }
}
