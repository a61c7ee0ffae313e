//! Requests or approves the failover of all scopes of a region in one call.

use super::promotions::check_required_reason;
use super::{ReadQuery, Service, resolve_region};
use crate::caller::Caller;
use crate::problem::ApiResult;
use cryptorun_core::controller::dry_run;
use cryptorun_core::controller::region_failover::plan;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::command::{Approve, Command, Outcome, RequestPromotion};
use cryptorun_core::model::refusal::{Operation, Refusal};
use cryptorun_core::model::users::OperatorId;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::{Accepted, RegionFailover, RegionFailoverRequest};

impl Service {
    /// Handles `GET /v1/regions/{region}/failover`.
    pub async fn region_failover(
        &self,
        caller: &Caller,
        region: &str,
        query: ReadQuery,
    ) -> ApiResult<RegionFailover> {
        self.prepare_read(query).await?;
        self.read_machine(|machine, _| {
            let region = resolve_region(machine, region)?;
            Ok(RegionFailover { scopes: plan(machine, &region, &user_id_or_empty(caller)), region })
        })
    }

    /// Handles `POST /v1/regions/{region}/failover`. Repeating the request is harmless: an approval counts once.
    /// With signed approvals it only opens the missing promotions, each of which the client then signs.
    pub async fn fail_region_over(
        &self,
        caller: &Caller,
        region: &str,
        request: RegionFailoverRequest,
    ) -> ApiResult<Accepted> {
        self.require_leader()?;
        check_required_reason(&request.reason, Operation::FailOver { region: region.into() })?;
        let mut index = self.prepare_read(ReadQuery::default()).await?.index;
        let commands = self.read_machine(|machine, _| {
            failover_commands(machine, caller, &resolve_region(machine, region)?, &request)
        })?;
        for command in commands {
            index = self.submit(caller, None, command).await?.index;
        }
        Ok(Accepted { index, outcome: Outcome::Done })
    }
}

fn user_id_or_empty(caller: &Caller) -> OperatorId {
    caller.operator().cloned().unwrap_or_else(|| OperatorId::from(""))
}

/// Returns a command that requests or approves each scope's failover, for the failovers that the caller has seen and
/// may approve. Every command is first tested in a dry run, so that nothing changes if one of them would be refused.
fn failover_commands(
    machine: &Machine,
    caller: &Caller,
    region: &RegionName,
    request: &RegionFailoverRequest,
) -> ApiResult<Vec<Command>> {
    let (user, reason) = (user_id_or_empty(caller), Some(request.reason.clone()));
    let (mut commands, mut forbidden, mut unsigned) = (Vec::new(), None, None);
    for current in plan(machine, region, &user) {
        let seen =
            request.scopes.iter().find(|it| it.scope == current.scope && it.blockers.is_empty());
        let Some((seen, target)) = seen.and_then(|it| it.target.as_ref()).zip(current.target)
        else {
            continue;
        };
        let is_replaced = seen.promotion.is_some() && seen.promotion != target.promotion;
        if is_replaced || (&seen.to, seen.kind, seen.plan) != (&target.to, target.kind, target.plan)
        {
            let (named, current) = (seen.plan.short(), target.plan);
            return Err(Refusal::PlanChanged { named, current }.into());
        }
        let command = match target.promotion {
            Some(_) if target.approvals_missing == 0 || target.approved_by.contains(&user) => {
                continue;
            }
            Some(promotion) => {
                let certificate = caller.certificate.as_deref().map(str::to_owned);
                Command::Approve(Approve { promotion, reason: reason.clone(), certificate })
            }
            None => Command::RequestPromotion(RequestPromotion {
                kind: target.kind,
                scope: current.scope,
                from: None,
                to: target.to,
                reason: reason.clone().map(Into::into),
                plan: Some(target.plan),
            }),
        };
        match dry_run::try_command(machine, &caller.actor, command.clone()) {
            Ok(_) => commands.push(command),
            // Skip a scope that the caller's role does not cover, because a role may be limited to a tier or a region.
            Err(refusal @ Refusal::NotAllowed { .. }) => forbidden = Some(refusal),
            Err(refusal @ Refusal::SignatureRequired { .. }) => {
                unsigned = unsigned.or(Some(refusal))
            }
            Err(refusal) => return Err(refusal.into()),
        }
    }
    match unsigned.or(forbidden) {
        Some(refusal) if commands.is_empty() => Err(refusal.into()),
        _ => Ok(commands),
    }
}
