//! The changes that a user can make. The cluster authorizes each one by the user's certificate.

use crate::facts::Facts;
use crate::page::{PageAddress, ViewKind};
use crate::sources::promotions::move_request;
use cryptorun_client::api::transport::Method;
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::decision::Decision;
use cryptorun_core::model::promotion::{PromotionId, State};
use cryptorun_core::wire::{
    Accepted, DryRun, Problem, PromotionRequest, PromotionStatus, ReasonRequest, Status,
};
use cryptorun_view::args::ProposalId;
use cryptorun_view::client::CliClient;
use cryptorun_view::failure::Failure;
use serde::Deserialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FormAction {
    Approve,
    /// Approves several promotions. The form's `id` field lists their ids, separated by spaces, and its `facts` field
    /// is a JSON array with the evidence that the page showed for each promotion.
    ApproveAll,
    Deny,
    Cancel,
    /// Requests the promotion that the page's query string describes.
    Request,
}

/// A submitted form.
#[derive(Clone, Debug, Deserialize)]
pub struct Submission {
    action: FormAction,
    /// The id of the promotion or rule change. Empty when a new promotion is requested.
    #[serde(default)]
    pub id: String,
    #[serde(default)]
    pub reason: String,
    #[serde(default)]
    facts: String,
}

impl Submission {
    /// Sends the form's action to the cluster. Returns the log index of the change, and the page that shows the result.
    pub async fn send(
        &self,
        page: &PageAddress,
        client: &CliClient,
    ) -> Result<(u64, PageAddress), Failure> {
        let (accepted, id) = match self.action {
            FormAction::Request => (self.request(page, client).await?, None),
            FormAction::Approve => self.decide("approve", client).await?,
            FormAction::ApproveAll => self.approve_all(client).await?,
            FormAction::Deny => self.decide("deny", client).await?,
            FormAction::Cancel => self.decide("cancel", client).await?,
        };
        let result = match (id, accepted.outcome) {
            (Some(ProposalId::Promotion(id)), _) | (_, Outcome::Promotion { id, .. }) => {
                PageAddress::new(ViewKind::Promotion).with("id", id)
            }
            _ => PageAddress::new(ViewKind::Audit).with("search", self.id.trim()),
        };
        Ok((accepted.index, result))
    }

    async fn decide(
        &self,
        verb: &str,
        client: &CliClient,
    ) -> Result<(Accepted, Option<ProposalId>), Failure> {
        let proposal: ProposalId = self.id.parse()?;
        let path = match proposal {
            ProposalId::Promotion(id) => format!("/v1/promotions/{id}"),
            ProposalId::Rule(id) => format!("/v1/rules/{id}"),
        };
        if let (FormAction::Approve, ProposalId::Promotion(id)) = (self.action, &proposal) {
            self.check_promotion(*id, client).await?;
        }
        let body = ReasonRequest { reason: self.reason() };
        Ok((client.change(Method::Post, &format!("{path}/{verb}"), &body).await?, Some(proposal)))
    }

    async fn check_promotion(&self, id: PromotionId, client: &CliClient) -> Result<(), Failure> {
        let now: PromotionStatus = client.get(&format!("/v1/promotions/{id}")).await?;
        // Only a promotion that waits for approval needs this check. For any other promotion, the cluster itself
        // rejects the approval and gives the reason.
        if let (State::Waiting, Some(decision)) = (&now.promotion.state, &now.decision) {
            self.ensure_unchanged(decision, client).await?;
        }
        Ok(())
    }

    /// Approves several promotions, after checking that the evidence for none of them has worsened since the page
    /// showed it.
    async fn approve_all(
        &self,
        client: &CliClient,
    ) -> Result<(Accepted, Option<ProposalId>), Failure> {
        let ids: Vec<&str> = self.id.split_whitespace().collect();
        let facts = serde_json::from_str::<Vec<Facts>>(&self.facts).ok();
        let facts =
            facts.filter(|all| all.len() == ids.len()).ok_or_else(missing_evidence_error)?;
        let mut checked = Vec::new();
        for (id, facts) in ids.into_iter().zip(facts) {
            let one = Self { id: id.to_owned(), facts: facts.encode(), ..self.clone() };
            one.check_promotion(id.parse().map_err(Failure::usage)?, client).await?;
            checked.push(one);
        }
        let mut last = None;
        for one in checked {
            last = Some(one.decide("approve", client).await?);
        }
        last.ok_or_else(missing_evidence_error)
    }

    /// Requests a promotion. A request counts as its author's approval, so this first repeats the dry run, and fails if
    /// the plan has changed or the evidence has worsened since the page showed it.
    async fn request(&self, page: &PageAddress, client: &CliClient) -> Result<Accepted, Failure> {
        let dry_run = move_request(page)?;
        let now: DryRun = client.ask("/v1/promotions", &dry_run).await?;
        let plan = Some(self.ensure_unchanged(&now.decision, client).await?.plan.to_string());
        let request = PromotionRequest { dry_run: false, plan, reason: self.reason(), ..dry_run };
        client.change(Method::Post, "/v1/promotions", &request).await
    }

    async fn ensure_unchanged(
        &self,
        decision: &Decision,
        client: &CliClient,
    ) -> Result<Facts, Failure> {
        let shown: Facts =
            serde_json::from_str(&self.facts).map_err(|_| missing_evidence_error())?;
        let status: Status = client.get("/v1/status").await?;
        let differences = shown.differences(decision, &status);
        if differences.is_empty() {
            return Ok(shown);
        }
        Err(Failure::Refused(Box::new(Problem {
            status: 409,
            detail: "the facts have changed since this page first showed them".to_owned(),
            hint: Some(
                "nothing was changed; review the current evidence and decide again".to_owned(),
            ),
            differences,
            ..Problem::default()
        })))
    }

    fn reason(&self) -> Option<String> {
        Some(self.reason.trim().to_owned()).filter(|reason| !reason.is_empty())
    }
}

fn missing_evidence_error() -> Failure {
    Failure::usage("the form does not say which facts were shown; reload the page")
}
