//! Membership changes: adding, removing and replacing nodes.
//!
//! A new node joins as a learner and becomes a voter once it has caught up. A replacement is a single change, so the
//! number of voters never drops. A node that has lost its disk is first removed, so that it keeps its id without ever
//! voting twice. Repeating a request resumes an interrupted attempt.
//!
//! Invariants:
//!  1. A voter is not removed if the remaining voters could not form a quorum.
//!  2. Raft's membership changes only if the state machine would accept the change ([`Service::change_members`]).

use super::init::{POLL_INTERVAL, member};
use super::roster::NAMES_BYTES_MAX;
use super::submit::check_size;
use super::{Service, resolve_region};
use crate::caller::Caller;
use crate::log::{Member, MemberView};
use crate::peer_rpc::Hello;
use crate::problem::{ApiResult, RequestFailure};
use cryptorun_core::model::command::{Command, Outcome, RemoveNode, TurnedAway};
use cryptorun_core::model::membership::MemberChange;
use cryptorun_core::model::node_condition::NodeCondition;
use cryptorun_core::model::refusal::Refusal;
use cryptorun_core::model::restore::NodeAddress;
use cryptorun_core::model::users::{Actor, Role};
use cryptorun_core::wire::{Accepted, AddMemberRequest};
use cryptorun_raft::DiskId;
use std::time::Duration;

const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(90);
/// How long to wait for a new member's first response.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);

impl Service {
    /// Handles `POST /v1/cluster/members`. Leader only.
    pub async fn add_member(
        &self,
        caller: &Caller,
        request: AddMemberRequest,
    ) -> ApiResult<Accepted> {
        let _turn = self.state.member_change.lock().await;
        self.require_leader()?;
        let region = self.read_machine(|machine, _| resolve_region(machine, &request.region))?;
        let AddMemberRequest { node, raft, api, replaces, .. } = request;
        let address = NodeAddress { region: region.clone(), node, raft, api };
        check_size("a node's addresses", &address, NAMES_BYTES_MAX)?;
        let member = self.log().members().into_iter().find(|m| m.node == address.node);
        let is_wiped = self.log().node_conditions().get(&node) == Some(&NodeCondition::Wiped)
            && member.as_ref().is_some_and(|it| it.member.region == region);
        if is_wiped {
            self.read_machine(|machine, _| machine.may_rejoin(&address))?;
        }
        let is_voter = !is_wiped && member.as_ref().is_some_and(|member| member.voter);
        // Users must not be asked to approve a change that would then be refused.
        if !is_voter && self.read_machine(|machine, _| machine.roster().is_some()) {
            self.check_one_node_per_region(&address, replaces)?;
        }
        let join = async {
            if is_voter {
                return Ok(());
            }
            self.check_one_node_per_region(&address, replaces)?;
            if is_wiped {
                self.check_quorum_without(node)?;
                self.log().remove(node).await?;
            }
            let joined_disk = member
                .filter(|_| !is_wiped)
                .and_then(|member| member.member.disk)
                .map(DiskId::number);
            self.join_as_learner(&address, joined_disk).await?;
            // Catching up is slow, so the caller may have lost the admin role in the meantime.
            self.check_membership_command(caller, &Command::SetNodeAddress(address.clone()))
                .await?;
            match replaces {
                None => self.log().promote(node).await?,
                Some(old) => self.log().replace(old, node).await?,
            }
            Ok::<_, RequestFailure>(())
        };
        // Record the region's new node in the log. A repeated request records it again.
        let command = Command::SetNodeAddress(address.clone());
        let accepted = self.change_members(caller, command, join).await?;
        tracing::info!(actor = %caller.actor, node, %region, "a member was added");
        Ok(accepted)
    }

    /// Checks that the state machine would accept `command`, runs the Raft membership `change`, and then proposes
    /// `command`. Every membership change requested through the API goes through here.
    async fn change_members(
        &self,
        caller: &Caller,
        command: Command,
        change: impl Future<Output = ApiResult<()>> + Send,
    ) -> ApiResult<Accepted> {
        self.check_membership_command(caller, &command).await?;
        change.await?;
        self.submit(caller, None, command).await
    }

    /// Checks that the state machine would accept this membership command from the caller. A missing approval is
    /// audited before the response.
    async fn check_membership_command(&self, caller: &Caller, command: &Command) -> ApiResult<()> {
        let who = caller.require_user(Role::Admin)?;
        let verdict = self.read_machine(|machine, _| match command {
            Command::SetNodeAddress(address) => machine.may_set_node_address(who, address),
            Command::RemoveNode(leave) => machine.may_remove_node(who, leave),
            _ => Err(Refusal::NotAllowed { who: who.to_string(), role: Role::Admin }),
        });
        if let Err(refusal @ Refusal::ApprovalRequired { .. }) = &verdict {
            // The command itself is not proposed: an approval that arrived in between would let it record a change that
            // Raft has not made.
            let why = format!("{}: {refusal}", refusal.kind());
            let denial = TurnedAway::new(caller.actor.clone(), "cluster", &why);
            self.propose(Actor::Node(self.log().node()), None, Command::TurnedAway(denial)).await?;
        }
        Ok(verdict?)
    }

    /// Resolves the region of a change for which a user requests approval, and checks the change against the Raft
    /// members.
    pub(super) fn resolve_member_change(
        &self,
        mut change: MemberChange,
    ) -> ApiResult<MemberChange> {
        check_size("a change of the members", &change, NAMES_BYTES_MAX)?;
        let (region, node, member) = match &mut change {
            MemberChange::Set(NodeAddress { region, node, .. }) => {
                (region, *node, self.find_member(*node).ok())
            }
            MemberChange::Remove { region, node } => {
                (region, *node, Some(self.find_member(*node)?))
            }
        };
        *region = self.read_machine(|machine, _| resolve_region(machine, region.as_str()))?;
        match member.map(|it| it.member.region).filter(|actual| actual != region) {
            Some(actual) => Err(RequestFailure::bad_request(format!(
                "node {node} is in {actual}, not in {region}"
            ))),
            None => Ok(change),
        }
    }

    fn find_member(&self, node: u64) -> ApiResult<MemberView> {
        let member = self.log().members().into_iter().find(|member| member.node == node);
        member.ok_or_else(|| RequestFailure::not_found(format!("node {node} is not a member")))
    }

    /// Rejects a second node in a region, unless it replaces the existing one.
    fn check_one_node_per_region(
        &self,
        address: &NodeAddress,
        replaces: Option<u64>,
    ) -> ApiResult<()> {
        let (members, NodeAddress { node, region, .. }) = (self.log().members(), address);
        if let Some(old) = replaces {
            let Some(member) = members.iter().find(|member| member.node == old) else {
                let reason = format!("node {old} is not a member, so it cannot be replaced");
                return Err(RequestFailure::bad_request(reason));
            };
            let old_region = &member.member.region;
            if old_region != region {
                let reason =
                    format!("node {old} is in {old_region}, but the new node is in {region}");
                return Err(RequestFailure::bad_request(reason));
            }
        }
        let mut in_region =
            members.iter().filter(|it| it.member.region == *region).map(|it| it.node);
        match in_region.find(|other| other != node && Some(*other) != replaces) {
            None => Ok(()),
            Some(other) => Err(RequestFailure::conflict(format!(
                "node {other} is already in {region}; to replace it with node {node}: cryptorun cluster replace \
                 --old {other} --node {node} …"
            ))),
        }
    }

    /// Adds a node as a learner and waits until it has caught up.
    async fn join_as_learner(&self, address: &NodeAddress, joined: Option<u64>) -> ApiResult<()> {
        let hello = self.connect_to_new_node(address).await?;
        if hello.node != address.node {
            let (found, wanted) = (hello.node, address.node);
            let why = format!(
                "the process in {} runs as node {found}; set `node: {wanted}` in its node.yaml and restart it",
                hello.region
            );
            return Err(RequestFailure::conflict(why));
        }
        // A learner from an earlier attempt has a non-empty disk, so it is recognized by its disk id.
        let is_resuming = joined.is_some() && hello.disk == joined;
        if hello.region != address.region || !(hello.empty || is_resuming) {
            return Err(RequestFailure::conflict(format!(
                "node {} of {} has {} disk; a new member needs an empty one and must be in {}",
                hello.node,
                hello.region,
                if hello.empty { "an empty" } else { "a used" },
                address.region
            )));
        }
        if !is_resuming {
            self.log().add_learner(address.node, member(address, &hello)).await?;
        }
        self.wait_until_caught_up(address.node).await
    }

    /// Connects to the node at `address` and waits for its [`Hello`].
    async fn connect_to_new_node(&self, address: &NodeAddress) -> ApiResult<Hello> {
        self.deps().peer_directory.add_candidate(address.node, &Member::from(address));
        let hello = self.wait_for_hello(address.node);
        tokio::time::timeout(CONNECT_TIMEOUT, hello).await.map_err(|_| {
            RequestFailure::not_ready(format!(
                "node {} does not answer at {} within {} s; is it up, and are this cluster's nodes \
                 among its peers?",
                address.node,
                address.raft,
                CONNECT_TIMEOUT.as_secs()
            ))
        })
    }

    async fn wait_until_caught_up(&self, node: u64) -> ApiResult<()> {
        let target = *self.log().applied().borrow();
        let matched = || {
            let members = self.log().members();
            members.iter().find(|m| m.node == node).and_then(|m| m.matched_index)
        };
        let catching = async {
            while matched().is_none_or(|at| at < target) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(CATCH_UP_TIMEOUT, catching).await.map_err(|_| {
            let reached = matched().unwrap_or(0);
            RequestFailure::not_ready(format!(
                "node {node} is a learner and has reached index {reached} of {target}; \
                 repeat the request to make it a voter"
            ))
        })
    }

    /// Handles `DELETE /v1/cluster/members/{node}`. Leader only.
    pub async fn remove_member(&self, caller: &Caller, node: u64) -> ApiResult<Accepted> {
        let _turn = self.state.member_change.lock().await;
        self.require_leader()?;
        let member = match self.find_member(node) {
            // The approval has already carried the request out.
            Err(_) if self.read_machine(|machine, _| machine.has_permit_to_remove(node)) => {
                return Ok(Accepted {
                    index: *self.log().applied().borrow(),
                    outcome: Outcome::Done,
                });
            }
            found => found?,
        };
        let leave = async {
            if member.voter {
                self.check_quorum_without(node)?;
            }
            if node == self.log().node() {
                return Err(RequestFailure::conflict(format!(
                    "node {node} is the leader; first run: cryptorun cluster transfer-leader --to …"
                )));
            }
            self.log().remove(node).await.map_err(RequestFailure::from)
        };
        let command =
            Command::RemoveNode(RemoveNode { region: member.member.region.clone(), node });
        let accepted = self.change_members(caller, command, leave).await?;
        tracing::info!(actor = %caller.actor, node, "a member was removed");
        Ok(accepted)
    }

    /// Checks that a majority of the remaining voters is responding.
    fn check_quorum_without(&self, node: u64) -> ApiResult<()> {
        let members = self.log().members();
        let staying: Vec<_> = members.iter().filter(|m| m.voter && m.node != node).collect();
        let own = self.log().node();
        let answering =
            staying.iter().filter(|m| m.node == own || m.since_last_response.is_some()).count();
        if answering * 2 > staying.len() {
            return Ok(());
        }
        Err(RequestFailure::conflict(format!(
            "without node {node} there would be {} voters, of which {answering} respond: that is no \
                 quorum; replace the unreachable node instead",
            staying.len()
        )))
    }
}
