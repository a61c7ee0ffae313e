//! Operations that drain a region and return it to service.

use super::promotions::check_reason_length;
use super::{ReadQuery, Service, resolve_region};
use crate::caller::Caller;
use crate::problem::ApiResult;
use cryptorun_core::machine::drain_plan;
use cryptorun_core::model::command::{Command, ProposeRules, RestoreRegion};
use cryptorun_core::model::rules::RuleDiff;
use cryptorun_core::model::users::OperatorId;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{Accepted, DrainRequest, DrainStatus};

impl Service {
    /// Handles `GET /v1/regions/{region}/drain`: returns a drain's progress, or the plan for a new drain.
    pub async fn drain_status(
        &self,
        caller: &Caller,
        region: &str,
        span: Option<Millis>,
        query: ReadQuery,
    ) -> ApiResult<DrainStatus> {
        self.prepare_read(query).await?;
        self.read_machine(|machine, _| {
            let region = resolve_region(machine, region)?;
            let drain = machine.drains().get(&region).cloned();
            // A caller that is not a user sees the plan that an operator would get.
            let anonymous = OperatorId::from("");
            let by = drain.as_ref().map(|drain| &drain.by).or(caller.operator());
            let moves = drain_plan::plan_moves(machine, &region, by.unwrap_or(&anonymous));
            let refusal = span
                .filter(|_| drain.is_none())
                .and_then(|span| machine.may_drain(&region, span).err());
            Ok(DrainStatus { region, drain, moves, refusal: refusal.map(|it| it.to_string()) })
        })
    }

    /// Handles `POST /v1/regions/{region}/drain`: requests approval for a drain.
    pub async fn drain(
        &self,
        caller: &Caller,
        key: Option<&str>,
        region: &str,
        request: DrainRequest,
    ) -> ApiResult<Accepted> {
        check_reason_length(request.reason.as_deref())?;
        let region = self.read_machine(|machine, _| resolve_region(machine, region))?;
        let change = RuleDiff::Drain { region, span: Millis(request.for_ms) };
        let command = Command::ProposeRules(ProposeRules { change, reason: request.reason });
        self.submit(caller, key, command).await
    }

    /// Handles `DELETE /v1/regions/{region}/drain`: ends the drain.
    pub async fn restore_region(
        &self,
        caller: &Caller,
        key: Option<&str>,
        region: &str,
    ) -> ApiResult<Accepted> {
        let region = self.read_machine(|machine, _| resolve_region(machine, region))?;
        let command = Command::RestoreRegion(RestoreRegion { region });
        self.submit(caller, key, command).await
    }
}
