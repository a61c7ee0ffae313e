//! Operations that request, approve, deny and cancel promotions, and that pause scopes.

use super::{ReadQuery, Service, resolve_region, resolve_scope};
use crate::caller::Caller;
use crate::problem::{ApiResult, RequestFailure};
use crate::views;
use cryptorun_core::controller::dry_run;
use cryptorun_core::machine::Machine;
use cryptorun_core::machine::decide::{MoveRequest, applicable_kind, decide};
use cryptorun_core::model::command::{
    Approve, BreakGlass, Cancel, Command, Deny, PauseScope, ProposeRules, RequestPromotion,
    ReviewGlass, Unpause,
};
use cryptorun_core::model::drill::DrillPlan;
use cryptorun_core::model::promotion::{Kind, PromotionId};
use cryptorun_core::model::refusal::{Operation, Refusal};
use cryptorun_core::model::rules::RuleDiff;
use cryptorun_core::model::scope::{PAUSE_MAX, ScopeId, Tier};
use cryptorun_core::model::statement::ProposalId;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{
    Accepted, DryRun, PauseRequest, PromotionRequest, PromotionStatus, ReasonRequest,
};

/// Limits the reason that a user gives for a request to a sentence or two.
const REASON_BYTES_MAX: usize = 500;

/// A promotion request with its scope and region names resolved.
struct ResolvedRequest {
    proposed: MoveRequest,
    from: Option<RegionName>,
}

impl Service {
    /// Handles `POST /v1/promotions` with `dry_run`, which is the default. Changes nothing.
    pub async fn promotion_dry_run(
        &self,
        caller: &Caller,
        request: &PromotionRequest,
        query: ReadQuery,
    ) -> ApiResult<DryRun> {
        self.prepare_read(query).await?;
        self.read_machine(|machine, _| {
            let resolved = resolve_request(machine, caller, request)?;
            let decision = decide(machine, &resolved.proposed)?;
            let plan = request.plan.as_deref();
            let plan =
                plan.map(|named| check_plan_hash(named, decision.plan.hash())).transpose()?;
            // A dry run needs no reason from the user, so supply a placeholder.
            let reason = request.reason.clone().or_else(|| Some("a dry run".to_owned()));
            let command = command(machine, resolved, request, reason, plan)?;
            let refusal = dry_run::try_command(machine, &caller.actor, command).err();
            Ok(views::dry_run(machine, decision, refusal))
        })
    }

    /// Handles `POST /v1/promotions` without `dry_run`.
    pub async fn request_promotion(
        &self,
        caller: &Caller,
        key: Option<&str>,
        request: &PromotionRequest,
    ) -> ApiResult<Accepted> {
        check_reason_length(request.reason.as_deref())?;
        // Resolve the request's names against up-to-date state.
        self.prepare_read(ReadQuery::default()).await?;
        let command = self.read_machine(|machine, _| {
            let resolved = resolve_request(machine, caller, request)?;
            let check =
                |named| check_plan_hash(named, decide(machine, &resolved.proposed)?.plan.hash());
            let plan = request.plan.as_deref().map(check).transpose()?;
            command(machine, resolved, request, request.reason.clone(), plan)
        })?;
        self.submit(caller, key, command).await
    }

    /// Handles `GET /v1/promotions`: lists promotions, newest first.
    pub async fn promotions(
        &self,
        caller: &Caller,
        query: ReadQuery,
    ) -> ApiResult<Vec<PromotionStatus>> {
        self.prepare_read(query).await?;
        Ok(self.read_machine(|machine, _| {
            let newest_first = machine.promotions().values().rev();
            newest_first.map(|p| views::promotion_status(machine, p, caller)).collect()
        }))
    }

    /// Handles `GET /v1/promotions/{id}`.
    pub async fn promotion(
        &self,
        caller: &Caller,
        id: PromotionId,
        query: ReadQuery,
    ) -> ApiResult<PromotionStatus> {
        self.prepare_read(query).await?;
        self.read_machine(|machine, _| {
            let promotion =
                machine.promotions().get(&id).ok_or(Refusal::NoPromotion { promotion: id })?;
            Ok(views::promotion_status(machine, promotion, caller))
        })
    }

    /// Handles `POST /v1/promotions/{id}/approve`. Leader only.
    pub async fn approve(
        &self,
        caller: &Caller,
        key: Option<&str>,
        promotion: PromotionId,
        request: ReasonRequest,
    ) -> ApiResult<Accepted> {
        self.require_leader()?;
        check_reason_length(request.reason.as_deref())?;
        let certificate = caller.certificate.as_deref().map(str::to_owned);
        let command = Command::Approve(Approve { promotion, reason: request.reason, certificate });
        self.submit(caller, key, command).await
    }

    /// Handles `POST /v1/promotions/{id}/break-glass`. Leader only.
    pub async fn break_glass(
        &self,
        caller: &Caller,
        key: Option<&str>,
        promotion: PromotionId,
        request: ReasonRequest,
    ) -> ApiResult<Accepted> {
        let reason = self.require_reason(request, Operation::BreakGlass { promotion })?;
        let certificate = caller.certificate.as_deref().map(str::to_owned);
        let command = Command::BreakGlass(BreakGlass { promotion, reason, certificate });
        self.submit(caller, key, command).await
    }

    /// Handles `POST /v1/promotions/{id}/review`. Leader only.
    pub async fn review(
        &self,
        caller: &Caller,
        key: Option<&str>,
        promotion: PromotionId,
        request: ReasonRequest,
    ) -> ApiResult<Accepted> {
        let reason = self.require_reason(request, Operation::ReviewGlass { promotion })?;
        let command = Command::ReviewGlass(ReviewGlass { promotion, reason });
        self.submit(caller, key, command).await
    }

    /// Returns the request's reason. Fails if it is blank or too long, or if this node is not the leader.
    pub(super) fn require_reason(
        &self,
        request: ReasonRequest,
        action: Operation,
    ) -> ApiResult<String> {
        self.require_leader()?;
        let reason = request.reason.unwrap_or_default();
        check_required_reason(&reason, action)?;
        Ok(reason)
    }

    /// Handles `POST /v1/promotions/{id}/deny`. Leader only.
    pub async fn deny(
        &self,
        caller: &Caller,
        key: Option<&str>,
        promotion: PromotionId,
        request: ReasonRequest,
    ) -> ApiResult<Accepted> {
        let reason = self.require_reason(
            request,
            Operation::Deny { request: ProposalId::Promotion(promotion) },
        )?;
        self.submit(caller, key, Command::Deny(Deny { promotion, reason })).await
    }

    /// Handles `POST /v1/promotions/{id}/cancel`.
    pub async fn cancel(
        &self,
        caller: &Caller,
        key: Option<&str>,
        promotion: PromotionId,
        ReasonRequest { reason }: ReasonRequest,
    ) -> ApiResult<Accepted> {
        check_reason_length(reason.as_deref())?;
        self.submit(caller, key, Command::Cancel(Cancel { promotion, reason })).await
    }

    /// Handles `POST /v1/pauses`.
    pub async fn pause(
        &self,
        caller: &Caller,
        key: Option<&str>,
        request: PauseRequest,
    ) -> ApiResult<Accepted> {
        check_required_reason(&request.reason, Operation::PauseScopes)?;
        let span = Millis(request.for_ms);
        if span == Millis::ZERO || span > PAUSE_MAX {
            return Err(RequestFailure::bad_request(format!(
                "for_ms must be from 1 to {}",
                PAUSE_MAX.0
            )));
        }
        let scope = self.scope_id(request.tier, &request.group)?;
        let command = Command::Pause(PauseScope { scope, reason: request.reason, span });
        self.submit(caller, key, command).await
    }

    /// Handles `DELETE /v1/pauses?tier=&group=`.
    pub async fn unpause(
        &self,
        caller: &Caller,
        key: Option<&str>,
        (tier, group): (Tier, &str),
    ) -> ApiResult<Accepted> {
        let scope = self.scope_id(tier, group)?;
        self.submit(caller, key, Command::Unpause(Unpause { scope })).await
    }

    pub(super) fn scope_id(&self, tier: Tier, group: &str) -> ApiResult<ScopeId> {
        self.read_machine(|machine, _| resolve_scope(machine, tier, group))
    }
}

/// Builds the command for a promotion request or its dry run. If the request has a start time (`at`), the command
/// proposes a scheduled switchover, or with `every` a drill.
fn command(
    machine: &Machine,
    ResolvedRequest { proposed, from }: ResolvedRequest,
    &PromotionRequest { at, every, window, .. }: &PromotionRequest,
    reason: Option<String>,
    plan: Option<Hash>,
) -> ApiResult<Command> {
    if every.is_some() && at.is_none() || window.is_some() && every.is_none() {
        return Err(RequestFailure::bad_request("a drill needs both `at` and `every`"));
    }
    let Some(at) = at else {
        let MoveRequest { kind, scope, to, .. } = proposed;
        let request =
            RequestPromotion { kind, scope, from, to, reason: reason.map(Into::into), plan };
        return Ok(Command::RequestPromotion(request));
    };
    if proposed.kind != Kind::Switchover {
        return Err(RequestFailure::bad_request(format!(
            "only a switchover can be scheduled, and this is {}",
            proposed.kind
        )));
    }
    let MoveRequest { scope, to, .. } = proposed;
    let change = match every {
        Some(every) => {
            let assigned = machine.scopes().get(&scope).map(|it| it.assigned.clone());
            let (home, window) = (
                from.or(assigned).unwrap_or_else(|| to.clone()),
                DrillPlan::window_or_default(every, window),
            );
            RuleDiff::Drill(DrillPlan { scope, home, to, at, every, window })
        }
        None => RuleDiff::Switchover { scope, to, at },
    };
    Ok(Command::ProposeRules(ProposeRules { change, reason }))
}

fn resolve_request(
    machine: &Machine,
    caller: &Caller,
    request: &PromotionRequest,
) -> ApiResult<ResolvedRequest> {
    let scope = resolve_scope(machine, request.tier, &request.group)?;
    let to = resolve_region(machine, &request.to)?;
    let from = request.from.as_deref().map(|from| resolve_region(machine, from)).transpose()?;
    let kind = request.kind.unwrap_or_else(|| applicable_kind(machine, &scope, &to));
    let by = caller.operator().cloned().into();
    Ok(ResolvedRequest { proposed: MoveRequest { kind, scope, to, by, promotion: None }, from })
}

/// Checks that `named` is the current plan's hash or a prefix of it, and returns the full hash.
fn check_plan_hash(named: &str, current: Hash) -> ApiResult<Hash> {
    const DIGITS_MIN: usize = 4;
    if named.len() < DIGITS_MIN {
        return Err(RequestFailure::bad_request(format!(
            "plan '{named}' needs at least {DIGITS_MIN} digits"
        )));
    }
    if current.to_string().starts_with(&named.to_ascii_lowercase()) {
        return Ok(current);
    }
    Err(Refusal::PlanChanged { named: named.to_owned(), current }.into())
}

/// Rejects a blank or overlong reason for `action`.
pub(super) fn check_required_reason(reason: &str, action: Operation) -> ApiResult<()> {
    check_reason_length(Some(reason))?;
    if reason.trim().is_empty() {
        return Err(Refusal::ReasonMissing { what: action }.into());
    }
    Ok(())
}

pub(super) fn check_reason_length(reason: Option<&str>) -> ApiResult<()> {
    match reason {
        Some(text) if text.len() > REASON_BYTES_MAX => Err(RequestFailure::bad_request(format!(
            "a reason may have at most {REASON_BYTES_MAX} bytes"
        ))),
        _ => Ok(()),
    }
}
