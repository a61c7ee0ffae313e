//! Cluster operations: status, leadership transfer, snapshots and configuration drift.

use super::{ReadQuery, Service, resolve_region};
use crate::caller::Caller;
use crate::log::MemberView;
use crate::peer_rpc::{PeerReply, PeerRequest};
use crate::problem::{ApiResult, RequestFailure};
use crate::views::{self, ReadContext, is_clock_wrong};
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::model::refusal::Refusal;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::{Accepted, ClusterStatus, Consistency, Member, TransferRequest};
use cryptorun_platform::boxed;

impl Service {
    /// Handles `GET /v1/cluster`.
    pub async fn cluster(&self, query: ReadQuery) -> ApiResult<ClusterStatus> {
        let mut context = match self.read_context(query).await {
            // An uninitialized cluster has no quorum to confirm a read, and no state that could be stale.
            Err(_) if self.cluster_id().is_none() => {
                self.ensure_peers_are_uninitialized().await?;
                self.read_context(ReadQuery { consistency: Consistency::Stale, wait_index: None })
                    .await?
            }
            other => other?,
        };
        let members = self.members_with_progress(&mut context).await;
        let leader = self.log().leadership().borrow().leader;
        let (hash_index, state_hash) = self.log().state_hash();
        Ok(self.read_machine(|machine, index| {
            let cluster = machine.cluster();
            let config = cluster.map(|c| &c.config);
            let mut at = views::read_at(machine, index, &context);
            at.index = hash_index;
            ClusterStatus {
                at,
                id: cluster.map(|c| c.id),
                version: cluster.map_or(0, |c| c.version),
                incarnation: cluster.map_or(0, |c| c.incarnation),
                members: members.iter().map(|m| member(m, leader, config)).collect(),
                timing: cluster.map(|c| c.config.timing),
                config_version: cluster.map_or(0, |c| c.config.version),
                state_hash,
            }
        }))
    }

    /// Returns the members with their replication progress, fetched from the leader. Uses this node's own view for a
    /// stale read or if the leader does not respond.
    async fn members_with_progress(&self, context: &mut ReadContext) -> Vec<MemberView> {
        let mut members = self.log().members();
        let leadership = *self.log().leadership().borrow();
        let Some(leader) = leadership.leader.filter(|_| !leadership.may_propose) else {
            return members;
        };
        if context.consistency == Consistency::Stale {
            return members;
        }
        let reply = self.query_peer(leader, &PeerRequest::Members).await;
        let Ok(PeerReply::Members(progress)) = reply else { return members };
        for member in &mut members {
            if let Some(known) = progress.iter().find(|known| known.node == member.node) {
                (member.matched_index, member.since_last_response) =
                    (known.matched, known.answered);
            }
        }
        let responding =
            members.iter().filter(|m| m.voter && m.since_last_response.is_some()).count();
        if responding > 0 {
            context.voters.up = u32::try_from(responding).unwrap_or(u32::MAX);
        }
        members
    }

    /// Handles `POST /v1/cluster/transfer-leader`. Leader only.
    #[boxed]
    pub async fn transfer_leader(
        &self,
        caller: &Caller,
        request: TransferRequest,
    ) -> ApiResult<Accepted> {
        self.require_leader()?;
        let (region, node) = self.read_machine(|machine, _| {
            let region = resolve_region(machine, &request.to)?;
            if is_clock_wrong(machine, &region) {
                let why = format!("the node in {region} cannot lead until its clock is corrected");
                return Err(RequestFailure::conflict(why));
            }
            let node =
                machine.cluster().and_then(|c| c.config.regions.get(&region)).map(|r| r.node);
            Ok::<_, RequestFailure>((region, node.ok_or(Refusal::NotFounded)?))
        })?;
        self.log().transfer_leader(node).await?;
        tracing::info!(actor = %caller.actor, to = %region, "leadership transferred");
        Ok(Accepted { index: *self.log().applied().borrow(), outcome: Outcome::Done })
    }

    /// Handles `POST /v1/cluster/snapshot`: writes a snapshot on this node.
    pub async fn snapshot(&self) -> ApiResult<Accepted> {
        self.log().snapshot().await?;
        Ok(Accepted { index: *self.log().applied().borrow(), outcome: Outcome::Done })
    }

    /// Describes each difference between `node.yaml` and the replicated configuration.
    pub fn config_drift(&self) -> Vec<String> {
        let (node, region) = (self.log().node(), self.region());
        self.read_machine(|machine, _| {
            let Some(cluster) = machine.cluster() else { return Vec::new() };
            let config = &cluster.config;
            let mut lines = Vec::new();
            if config.region_of(node) != Some(region) {
                lines.push(format!(
                    "node.yaml has node {node} in {region}; the cluster has node {node} in {}",
                    config.region_of(node).map_or("no region", |r| r.as_str())
                ));
            }
            let (own, agreed) = (self.deps().profile, config.timing.profile);
            if own != agreed {
                lines.push(format!(
                    "node.yaml has profile {own:?} and the cluster has {agreed:?}; its election timers do \
                     not fit the leases"
                ));
            }
            for (peer, at) in &self.deps().peers {
                if config.region_of(*peer) != Some(&at.region) {
                    lines.push(format!("node.yaml has a peer, node {peer} in {}, that the cluster does not have", at.region));
                }
            }
            for (name, known) in &config.regions {
                if known.node != node && !self.deps().peers.contains_key(&known.node) {
                    lines.push(format!("node.yaml has no peer for node {} in {name}", known.node));
                }
            }
            lines
        })
    }
}

fn member(view: &MemberView, leader: Option<u64>, config: Option<&ClusterConfig>) -> Member {
    let region = config.and_then(|config| config.region_of(view.node));
    Member {
        node: view.node,
        region: region.cloned().unwrap_or_else(|| RegionName::from("unknown")),
        voter: view.voter,
        leader: leader == Some(view.node),
        matched: view.matched_index,
        answered: view.since_last_response,
    }
}
