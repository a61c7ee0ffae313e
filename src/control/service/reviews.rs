//! Operations that review and merge the writes that diverged during a failover.

use super::promotions::check_reason_length;
use super::{ReadQuery, Service};
use crate::caller::Caller;
use crate::problem::ApiResult;
use cryptorun_core::model::command::{ClaimReview, Command, DecideReview, Reconcile};
use cryptorun_core::model::reconcile::Reconciliation;
use cryptorun_core::model::record::Review;
use cryptorun_core::wire::{Accepted, ReasonRequest, ReconcileRequest};

impl Service {
    /// Handles `GET /v1/reviews`: lists reviews, newest first.
    pub async fn reviews(&self, query: ReadQuery) -> ApiResult<Vec<Review>> {
        self.prepare_read(query).await?;
        Ok(self.read_machine(|machine, _| machine.reviews().values().rev().cloned().collect()))
    }

    /// Handles `POST /v1/reviews/{id}/claim`.
    pub async fn claim_review(
        &self,
        caller: &Caller,
        key: Option<&str>,
        review: u64,
    ) -> ApiResult<Accepted> {
        self.submit(caller, key, Command::ClaimReview(ClaimReview { review })).await
    }

    /// Handles `GET /v1/reconciliations`: lists each scope's last fork merge.
    pub async fn reconciliations(&self, query: ReadQuery) -> ApiResult<Vec<Reconciliation>> {
        self.prepare_read(query).await?;
        Ok(self.read_machine(|machine, _| machine.reconciliations().values().cloned().collect()))
    }

    /// Handles `POST /v1/reconciliations`. The scope's holder merges the forks and reports the result.
    pub async fn reconcile(
        &self,
        caller: &Caller,
        key: Option<&str>,
        request: ReconcileRequest,
    ) -> ApiResult<Accepted> {
        let ReconcileRequest { tier, group, forks, reason } = request;
        check_reason_length(Some(&reason))?;
        let scope = self.scope_id(tier, &group)?;
        let command = Command::Reconcile(Reconcile { scope, forks, reason });
        self.submit(caller, key, command).await
    }

    /// Handles `POST /v1/reviews/{id}/decide`.
    pub async fn decide_review(
        &self,
        caller: &Caller,
        key: Option<&str>,
        review: u64,
        request: ReasonRequest,
    ) -> ApiResult<Accepted> {
        check_reason_length(request.reason.as_deref())?;
        let decision = request.reason.unwrap_or_default();
        let command = Command::DecideReview(DecideReview { review, decision });
        self.submit(caller, key, command).await
    }
}
