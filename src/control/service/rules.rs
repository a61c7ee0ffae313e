//! Operations that read the configuration and that request, approve, deny and cancel rule changes.

use super::promotions::check_reason_length;
use super::roster::check_roster_change_size;
use super::{ReadQuery, Service, resolve_region};
use crate::authz::check_global_role;
use crate::caller::Caller;
use crate::problem::{ApiResult, RequestFailure};
use crate::settings::check_cluster;
use crate::views::can_approve_rule;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::command::{
    ApproveRules, CancelRules, Command, DenyRules, PreferLeader, ProposeRules,
};
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::model::config::edit::Edit;
use cryptorun_core::model::config::redacted::Secrets;
use cryptorun_core::model::refusal::{Operation, Refusal};
use cryptorun_core::model::roster::change::RosterChange;
use cryptorun_core::model::rules::{RuleChange, RuleDiff, RuleId};
use cryptorun_core::model::statement::ProposalId;
use cryptorun_core::model::users::Role;
use cryptorun_core::wire::{
    Accepted, PreferenceRequest, ReasonRequest, RuleAsked, RuleRequest, RuleStatus,
};

impl Service {
    /// Handles `GET /v1/config`: returns the replicated configuration with its secrets redacted.
    pub async fn config(&self, query: ReadQuery) -> ApiResult<ClusterConfig> {
        self.prepare_read(query).await?;
        self.read_machine(|machine, _| {
            Ok(machine.cluster().ok_or(Refusal::NotFounded)?.config.redacted())
        })
    }

    /// Handles `POST /v1/config/diff`: returns the edits that lead to `wanted`, with secrets redacted. Only admins
    /// learn whether a secret differs, so that other users cannot test guesses.
    pub fn config_diff(&self, caller: &Caller, wanted: &ClusterConfig) -> ApiResult<Vec<Edit>> {
        self.read_machine(|machine, _| {
            let config = &machine.cluster().ok_or(Refusal::NotFounded)?.config;
            let is_admin = caller.person(machine).is_some_and(|it| it.has_global_role(Role::Admin));
            let known = if is_admin { config.clone() } else { config.redacted() };
            let edits = known.edits_to(&wanted.clone().comparable_to(&known));
            let edits = edits.map_err(|fixed| RequestFailure::bad_request(fixed.join("; ")))?;
            Ok(edits.iter().map(Edit::redacted).collect())
        })
    }

    /// Handles `GET /v1/rules`: lists rule changes, newest first.
    pub async fn rules(&self, caller: &Caller, query: ReadQuery) -> ApiResult<Vec<RuleStatus>> {
        self.prepare_read(query).await?;
        Ok(self.read_machine(|machine, _| {
            machine.rules().values().rev().map(|rule| rule_status(machine, rule, caller)).collect()
        }))
    }

    /// Handles `GET /v1/rules/{id}`.
    pub async fn rule(
        &self,
        caller: &Caller,
        id: RuleId,
        query: ReadQuery,
    ) -> ApiResult<RuleStatus> {
        self.prepare_read(query).await?;
        self.read_machine(|machine, _| {
            let rule = machine.rules().get(&id).ok_or(Refusal::NoRule { rule: id })?;
            Ok(rule_status(machine, rule, caller))
        })
    }

    /// Handles `POST /v1/rules`. Leader only.
    pub async fn propose_rule(
        &self,
        caller: &Caller,
        key: Option<&str>,
        mut request: RuleRequest,
    ) -> ApiResult<Accepted> {
        self.require_leader()?;
        if let Some((own, key)) = self.read_machine(|machine, _| caller.refused_key(machine)) {
            match &mut request.change {
                RuleAsked::Roster(RosterChange::Recover { lost, user, tls, .. })
                    if *lost == own && *user == own =>
                {
                    *tls = Some(key)
                }
                _ => return Err(RequestFailure::forbidden(key.refusal(&own))),
            }
        }
        // The route also admits approvers, for changes of the roster. The checks below must tell them nothing, such as
        // whether a secret in an edit is right.
        if !matches!(request.change, RuleAsked::Roster(_)) {
            self.read_machine(|machine, _| check_global_role(machine, &caller.actor, Role::Admin))?;
        }
        check_reason_length(request.reason.as_deref())?;
        let change = match request.change {
            RuleAsked::Configuration { edits } => {
                let edits = self.read_machine(|machine, _| {
                    let config = &machine.cluster().ok_or(Refusal::NotFounded)?.config;
                    let secrets = Secrets { config, rules: machine.rules() };
                    secrets.restore(edits).map_err(RequestFailure::bad_request)
                })?;
                let becomes = self.read_machine(|machine, _| machine.edited_config(&edits))?;
                check_cluster(&becomes).map_err(RequestFailure::bad_request)?;
                self.check_removed_regions(&edits)?;
                RuleDiff::Configuration { edits }
            }
            RuleAsked::Roster(change) => {
                check_roster_change_size(&change)?;
                RuleDiff::Roster(change)
            }
            RuleAsked::Members(change) => RuleDiff::Members(self.resolve_member_change(change)?),
            RuleAsked::Data(permit) => RuleDiff::Data(permit),
            RuleAsked::Adopt => RuleDiff::Adopt,
            RuleAsked::Restore => self.read_machine(|machine, _| {
                let refused =
                    || RequestFailure::conflict("this cluster has no restore that awaits approval");
                let restored = machine.restored().filter(|r| r.pending_rule().is_some());
                let restored = restored.ok_or_else(refused)?;
                let earlier = restored.pending_rule().and_then(|id| machine.rules().get(&id));
                earlier.map(|rule| rule.change.clone()).ok_or_else(refused)
            })?,
        };
        let command = Command::ProposeRules(ProposeRules { change, reason: request.reason });
        self.submit(caller, key, command).await
    }

    /// Handles `POST /v1/rules/{id}/approve`. Leader only.
    pub async fn approve_rule(
        &self,
        caller: &Caller,
        key: Option<&str>,
        rule: RuleId,
        request: ReasonRequest,
    ) -> ApiResult<Accepted> {
        self.require_leader()?;
        check_reason_length(request.reason.as_deref())?;
        self.check_rule_against_members(rule).await?;
        let certificate = caller.certificate.as_deref().map(str::to_owned);
        let approve = ApproveRules { rule, reason: request.reason, certificate };
        self.submit(caller, key, Command::ApproveRules(approve)).await
    }

    /// Handles `POST /v1/rules/{id}/deny`. Leader only.
    pub async fn deny_rule(
        &self,
        caller: &Caller,
        key: Option<&str>,
        rule: RuleId,
        request: ReasonRequest,
    ) -> ApiResult<Accepted> {
        let reason =
            self.require_reason(request, Operation::Deny { request: ProposalId::Rule(rule) })?;
        self.submit(caller, key, Command::DenyRules(DenyRules { rule, reason })).await
    }

    /// Handles `POST /v1/rules/{id}/cancel`.
    pub async fn cancel_rule(
        &self,
        caller: &Caller,
        key: Option<&str>,
        rule: RuleId,
        ReasonRequest { reason }: ReasonRequest,
    ) -> ApiResult<Accepted> {
        check_reason_length(reason.as_deref())?;
        self.submit(caller, key, Command::CancelRules(CancelRules { rule, reason })).await
    }

    /// Handles `POST /v1/cluster/preference`.
    pub async fn prefer_leader(
        &self,
        caller: &Caller,
        key: Option<&str>,
        request: PreferenceRequest,
    ) -> ApiResult<Accepted> {
        let regions = self.read_machine(|machine, _| {
            let named = request.regions.iter().map(|typed| resolve_region(machine, typed));
            named.collect::<Result<Vec<_>, _>>()
        })?;
        let command = Command::PreferLeader(PreferLeader { regions });
        self.submit(caller, key, command).await
    }

    /// Repeats a waiting rule change's checks against the Raft members, which may have changed since its request.
    pub(super) async fn check_rule_against_members(&self, id: RuleId) -> ApiResult<()> {
        let change =
            self.read_machine(|machine, _| machine.rules().get(&id).map(|r| r.change.clone()));
        match change {
            Some(RuleDiff::Configuration { edits }) => self.check_removed_regions(&edits),
            _ => Ok(()),
        }
    }

    /// Refuses to remove a region whose node is still a Raft member.
    fn check_removed_regions(&self, edits: &[Edit]) -> ApiResult<()> {
        for member in self.log().members() {
            let (node, region) = (member.node, &member.member.region);
            let removes = |edit: &Edit| match edit {
                Edit::Region { name, becomes: None, .. } => name == region,
                _ => false,
            };
            if edits.iter().any(removes) {
                let why = format!(
                    "node {node} in {region} is still a member; first run: cryptorun cluster remove --node {node}"
                );
                return Err(RequestFailure::conflict(why));
            }
        }
        Ok(())
    }
}

fn rule_status(machine: &Machine, rule: &RuleChange, caller: &Caller) -> RuleStatus {
    let change = rule.change.redacted(rule.id);
    RuleStatus {
        what: change.to_string(),
        people_missing: rule.approvals_missing(),
        can_approve: can_approve_rule(machine, rule, caller),
        lost_signatures: machine.lost_signers(ProposalId::Rule(rule.id)),
        rule: RuleChange { change, ..rule.clone() },
    }
}
