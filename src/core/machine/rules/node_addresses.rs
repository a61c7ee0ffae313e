//! Commands that set the addresses of control nodes and the leader preference.

use crate::machine::{ApplyContext, Machine};
use crate::model::command::{CommandResult, Outcome, PreferLeader, RemoveNode};
use crate::model::membership::MemberChange;
use crate::model::record::RecordKey;
use crate::model::refusal::{Operation, Problem, Refusal, unknown_region};
use crate::model::restore::NodeAddress;
use crate::model::rules::{RuleChange, RuleDiff, RuleId, RuleOutcome, RuleState};
use crate::model::users::{OperatorId, Role};
use crate::types::region::RegionName;
use crate::types::text::comma_list;
use std::collections::BTreeSet;

impl Machine {
    /// Returns the regions preferred for Raft leadership, the most preferred first. Empty without a preference.
    pub fn leader_preference(&self) -> &[RegionName] {
        &self.rules.preferred_leader_regions
    }

    /// Checks that a user may assign a node to a region. Raft changes its voters before the address is committed to the
    /// log, so the caller must run this check first.
    ///
    /// # Errors
    /// The refusal that the command itself would get.
    pub fn may_set_node_address(
        &self,
        who: &OperatorId,
        address: &NodeAddress,
    ) -> Result<(), Refusal> {
        self.require_global_role(who, Role::Admin)?;
        self.validate_node_address(address)?;
        self.require_permit(MemberChange::Set(address.clone()))
    }

    /// Checks a change of the voters for which a user requests approval.
    pub(super) fn validate_member_change(&self, change: &MemberChange) -> Result<(), Refusal> {
        Operation::ChangeMembers.require(self.roster().is_some(), Problem::NoRequestNeeded)?;
        match change {
            MemberChange::Set(address) => self.validate_node_address(address),
            MemberChange::Remove { .. } => Ok(()),
        }
    }

    /// With signed approvals, checks that the last approved change of a region's node is this change, and recent. A
    /// permit is not used up, so that an interrupted change can be repeated.
    fn require_permit(&self, change: MemberChange) -> Result<(), Refusal> {
        let permits = self.rules.changes.values().filter_map(|rule| {
            let permitted =
                rule.change.member_change().filter(|it| it.region() == change.region())?;
            (rule.state == RuleState::Ended(RuleOutcome::Applied)).then_some((rule, permitted))
        });
        let last = permits.max_by_key(|(rule, _)| rule.ended.map(|at| at.log));
        let is_permitted = last.is_some_and(|(rule, permitted)| {
            permitted == change && rule.is_valid_permit(self.clock.now)
        });
        if is_permitted || self.roster().is_none() {
            Ok(())
        } else {
            Err(Refusal::ApprovalRequired { change })
        }
    }

    /// Returns the approved changes of the voters that the leader has yet to carry out, each with its requester.
    pub fn pending_node_changes(&self) -> impl Iterator<Item = (&RuleChange, MemberChange)> {
        let rules =
            self.regions().values().filter_map(|it| self.rules().get(&it.pending_node_change?));
        let valid = rules.filter(|it| it.is_valid_permit(self.clock.now));
        valid.filter_map(|it| Some((it, it.change.member_change()?)))
    }

    pub fn has_permit_to_remove(&self, id: u64) -> bool {
        let mut permits = self.rules().values().filter(|it| it.is_valid_permit(self.clock.now));
        permits.any(|it| matches!(it.change, RuleDiff::Members(MemberChange::Remove { node, .. }) if node == id))
    }

    /// Checks that a node may return with a new disk. Each approval allows that once.
    ///
    /// # Errors
    /// The cluster has signed approvals, and none is pending for this node.
    pub fn may_rejoin(&self, address: &NodeAddress) -> Result<(), Refusal> {
        let change = MemberChange::Set(address.clone());
        match self.roster().is_none() || self.pending_node_changes().any(|it| it.1 == change) {
            true => Ok(()),
            false => Err(Refusal::ApprovalRequired { change }),
        }
    }

    pub(super) fn set_pending_node_change(
        &mut self,
        context: &mut ApplyContext,
        region: &RegionName,
        rule: Option<RuleId>,
    ) {
        if let Some(record) = self.health.regions.get_mut(region) {
            record.pending_node_change = rule;
            context.mark_record_changed(RecordKey::Region(region.clone()));
        }
    }

    fn validate_node_address(&self, address: &NodeAddress) -> Result<(), Refusal> {
        let Some(cluster) = &self.cluster else { return Err(Refusal::NotFounded) };
        match cluster.config.region_of(address.node) {
            Some(other) if *other != address.region => {
                Err(Operation::UseNode { node: address.node }
                    .refuse(Problem::NodeTaken { region: other.clone() }))
            }
            _ if !cluster.config.regions.contains_key(&address.region) => {
                Err(unknown_region(&address.region))
            }
            _ => Ok(()),
        }
    }

    /// Checks that a user may remove a node. Runs before Raft changes its membership.
    ///
    /// # Errors
    /// The refusal that the command itself would get.
    pub fn may_remove_node(&self, who: &OperatorId, leave: &RemoveNode) -> Result<(), Refusal> {
        self.require_global_role(who, Role::Admin)?;
        self.require_permit(MemberChange::Remove { region: leave.region.clone(), node: leave.node })
    }

    pub(in crate::machine) fn set_node_address(
        &mut self,
        context: &mut ApplyContext,
        address: &NodeAddress,
    ) -> CommandResult {
        self.may_set_node_address(&context.require_user(Role::Admin)?, address)?;
        let known = self.cluster.as_mut().and_then(|c| c.config.regions.get_mut(&address.region));
        let Some(region) = known else { return Err(Refusal::NotFounded) };
        let before = region.node;
        (region.node, region.raft, region.api) =
            (address.node, address.raft.clone(), address.api.clone());
        if let Some(cluster) = &mut self.cluster {
            cluster.config.version += 1;
        }
        context.mark_record_changed(RecordKey::Cluster);
        self.set_pending_node_change(context, &address.region, None);
        let detail = format!("node {before} -> node {} at {}", address.node, address.raft);
        self.append_audit(context, "seat", address.region.as_str(), &detail);
        Ok(Outcome::Done)
    }

    /// Audits a node's removal from Raft. Its region keeps the configured address until another node replaces it.
    pub(in crate::machine) fn remove_node(
        &mut self,
        context: &mut ApplyContext,
        leave: &RemoveNode,
    ) -> CommandResult {
        self.may_remove_node(&context.require_user(Role::Admin)?, leave)?;
        self.set_pending_node_change(context, &leave.region, None);
        let detail = format!("node {} was taken out", leave.node);
        self.append_audit(context, "seat", leave.region.as_str(), &detail);
        Ok(Outcome::Done)
    }

    pub(in crate::machine) fn prefer_leader(
        &mut self,
        context: &mut ApplyContext,
        prefer: &PreferLeader,
    ) -> CommandResult {
        let who = context.require_user(Role::Admin)?;
        self.require_global_role(&who, Role::Admin)?;
        let distinct: BTreeSet<&RegionName> = prefer.regions.iter().collect();
        let unknown =
            prefer.regions.iter().find(|region| !self.health.regions.contains_key(*region));
        if let Some(region) = unknown {
            return Err(unknown_region(region));
        }
        if distinct.len() != prefer.regions.len() {
            return Err(Operation::PreferLeader.refuse(Problem::RegionTwice));
        }
        self.rules.preferred_leader_regions.clone_from(&prefer.regions);
        context.mark_record_changed(RecordKey::Preference);
        let shown =
            if prefer.regions.is_empty() { "none".to_owned() } else { comma_list(&prefer.regions) };
        self.append_audit(context, "leader_preference", "cluster", &shown);
        Ok(Outcome::Done)
    }
}
