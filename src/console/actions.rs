//! The changes that a user can make. The cluster authorizes each one by the user's certificate, and with a roster
//! an approval is a signature by the user's key.

use crate::facts::Facts;
use crate::monitor::Monitor;
use crate::page::{PageAddress, ViewKind};
use crate::seen::SeenStatement;
use crate::server::Console;
use crate::sources::market::{ScopeCopy, cold_holder};
use crate::sources::promotions::move_request;
use cryptorun_archive::break_decisions::BreakDecision;
use cryptorun_client::api::transport::Method;
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::decision::Decision;
use cryptorun_core::model::promotion::{Difference, Promotion, PromotionId, State};
use cryptorun_core::model::statement::{ProposalId, Purpose, Statement};
use cryptorun_core::wire::{
    Accepted, DryRun, Problem, PromotionRequest, PromotionStatus, ReasonRequest, RuleStatus,
    StatementStatus, Status,
};
use cryptorun_platform::lock;
use cryptorun_view::args::parse_proposal;
use cryptorun_view::client::CliClient;
use cryptorun_view::failure::Failure;
use cryptorun_view::signing::{self, CheckedStatement, KeyFile, Terms};
use serde::Deserialize;
use std::collections::BTreeSet;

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
    /// The hashes of the statements that the page showed, separated by spaces.
    #[serde(default)]
    statements: String,
}

/// An admin's decision about a price break.
#[derive(Debug, Deserialize)]
pub struct BreakForm {
    /// A [`BreakDecision`] as JSON.
    decision: String,
}

impl Submission {
    /// Sends the form's action to the cluster. Returns the log index of the change, and the page that shows the result.
    pub async fn send(
        &self,
        page: &PageAddress,
        console: &Console,
    ) -> Result<(u64, PageAddress), Failure> {
        let (client, key) = (&console.monitor.client(), &console.signing_key);
        let (accepted, id) = match self.action {
            FormAction::Request => (self.request(page, client, key).await?, None),
            FormAction::Approve => approve(std::slice::from_ref(self), client, console).await?,
            FormAction::ApproveAll => approve(&self.split()?, client, console).await?,
            FormAction::Deny if self.reason().is_none() => {
                return Err(Failure::usage("type a reason, and then choose Deny"));
            }
            FormAction::Deny => self.decide("deny", client).await?,
            FormAction::Cancel => self.decide("cancel", client).await?,
        };
        let result = match (id, accepted.outcome) {
            (Some(ProposalId::Promotion(id)), _) | (_, Outcome::Promotion { id, .. }) => {
                PageAddress::new(ViewKind::Promotion).with("id", id)
            }
            _ => PageAddress::new(ViewKind::Approvals).with("decided", self.id.trim()),
        };
        Ok((accepted.index, result))
    }

    /// Sends a decision that needs no signature.
    async fn decide(
        &self,
        verb: &str,
        client: &CliClient,
    ) -> Result<(Accepted, Option<ProposalId>), Failure> {
        let proposal = parse_proposal(&self.id)?;
        let path = match proposal {
            ProposalId::Promotion(id) => format!("/v1/promotions/{id}"),
            ProposalId::Rule(id) => format!("/v1/rules/{id}"),
        };
        let body = ReasonRequest { reason: self.reason() };
        Ok((client.change(Method::Post, &format!("{path}/{verb}"), &body).await?, Some(proposal)))
    }

    /// Checks that a request is still as the page showed it. Returns its statement, if it needs a signature.
    async fn check(
        &self,
        client: &CliClient,
        monitor: &Monitor,
    ) -> Result<Option<CheckedStatement>, Failure> {
        let terms = match parse_proposal(&self.id)? {
            ProposalId::Promotion(id) => {
                let now: PromotionStatus = client.get(&format!("/v1/promotions/{id}")).await?;
                // Only a promotion that waits for approval needs this check. For any other promotion, the cluster
                // itself rejects the approval and gives the reason.
                if let (State::Waiting, Some(decision)) = (&now.promotion.state, &now.decision) {
                    self.ensure_unchanged(decision, client).await?;
                }
                Terms::promotion(&now.promotion)
            }
            ProposalId::Rule(id) => {
                let now: RuleStatus = client.get(&format!("/v1/rules/{id}")).await?;
                Terms::Rule(id, now.rule.change)
            }
        };
        let Some(checked) = signing::prepare(client, &terms, Purpose::Approve).await? else {
            return Ok(None);
        };
        let hash = checked.status.statement.hash().to_string();
        match self.statements.split_whitespace().any(|shown| shown == hash) {
            true => Ok(Some(checked)),
            false => Err(Failure::Refused(Box::new(Problem {
                status: 409,
                detail: format!(
                    "the statement of {} is not the one that this page first showed",
                    terms.request()
                ),
                hint: Some(
                    "nothing was signed; read the current statement and decide again".to_owned(),
                ),
                differences: self.restated_lines(&checked.status, monitor),
                ..Problem::default()
            }))),
        }
    }

    /// Compares a statement with the one that the page showed for the same request.
    fn restated_lines(&self, now: &StatementStatus, monitor: &Monitor) -> Vec<Difference> {
        let was_shown = |it: &SeenStatement| {
            it.request == now.request && self.statements.contains(&it.statement.hash().to_string())
        };
        let Some(shown) = lock(&monitor.seen).find(was_shown) else { return Vec::new() };
        let both = [&shown.statement, &now.statement];
        let keys: BTreeSet<&str> = both.iter().flat_map(|it| it.lines()).map(|it| it.0).collect();
        let difference = |key: &str| {
            let only_in = |own: &Statement, other: &Statement| {
                let others: BTreeSet<&str> = other.all(key).collect();
                Vec::from_iter(own.all(key).filter(|it| !others.contains(it))).join(", ")
            };
            let (bound, now) = (only_in(both[0], both[1]), only_in(both[1], both[0]));
            let change = format!("{key} was '{bound}', and is now '{now}'").into();
            (bound != now).then(|| Difference { field: key.to_owned(), bound, now, change })
        };
        keys.into_iter().filter(|it| *it != "nonce").filter_map(difference).collect()
    }

    /// Splits the form of [`FormAction::ApproveAll`] into one for each promotion.
    fn split(&self) -> Result<Vec<Self>, Failure> {
        let ids: Vec<&str> = self.id.split_whitespace().collect();
        let facts = serde_json::from_str::<Vec<Facts>>(&self.facts).ok();
        let facts =
            facts.filter(|all| all.len() == ids.len()).ok_or_else(missing_evidence_error)?;
        let one = |(id, facts): (&str, Facts)| Self {
            id: id.to_owned(),
            facts: facts.encode(),
            ..self.clone()
        };
        Ok(ids.into_iter().zip(facts).map(one).collect())
    }

    /// Requests a promotion. Its author also approves it, so this first repeats the dry run, and fails if the plan has
    /// changed or the evidence has worsened since the page showed it.
    async fn request(
        &self,
        page: &PageAddress,
        client: &CliClient,
        key: &KeyFile,
    ) -> Result<Accepted, Failure> {
        let dry_run = move_request(page)?;
        let needs_signature = signing::fetch_roster(client).await?.current.is_some();
        let now: DryRun = client.ask("/v1/promotions", &dry_run).await?;
        let plan = Some(self.ensure_unchanged(&now.decision, client).await?.plan.to_string());
        let request = PromotionRequest { dry_run: false, plan, reason: self.reason(), ..dry_run };
        let accepted = client.change(Method::Post, "/v1/promotions", &request).await?;
        let signed = match accepted.outcome {
            Outcome::Promotion { id, people_missing: 1.. } if needs_signature => {
                sign_request(id, &now.decision, self.reason(), client, key).await?
            }
            _ => None,
        };
        Ok(signed.unwrap_or(accepted))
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

impl BreakForm {
    pub async fn send(&self, page: &PageAddress, console: &Console) -> Result<(), Failure> {
        let snapshot = console.monitor.cluster().snapshot();
        let copy = snapshot.as_ref().and_then(|it| Some((it, ScopeCopy::choose(it, page)?)));
        let (snapshot, copy) = copy.ok_or_else(|| Failure::check("no node can be read"))?;
        let (holder, path) = cold_holder(snapshot, &copy.scope.group, "breaks")?;
        let _: BreakDecision = holder.send(&path, self.decision.clone().into()).await?;
        console.sources.market.expire();
        Ok(())
    }
}

/// Approves requests, after checking all of them.
async fn approve(
    forms: &[Submission],
    client: &CliClient,
    console: &Console,
) -> Result<(Accepted, Option<ProposalId>), Failure> {
    let (key, mut statements) = (&console.signing_key, Vec::new());
    for form in forms {
        statements.push(form.check(client, &console.monitor).await?);
    }
    let mut last = None;
    for (form, statement) in forms.iter().zip(statements) {
        last = Some(match statement {
            Some(it) => {
                (it.sign(client, &it.key(key)?, form.reason()).await?, Some(it.status.request))
            }
            None => form.decide("approve", client).await?,
        });
    }
    last.ok_or_else(missing_evidence_error)
}

/// Signs a promotion that the user has just requested, if it is the move of the dry run that the page showed.
async fn sign_request(
    id: PromotionId,
    shown: &Decision,
    reason: Option<String>,
    client: &CliClient,
    key: &KeyFile,
) -> Result<Option<Accepted>, Failure> {
    let read = client.get::<PromotionStatus>(&format!("/v1/promotions/{id}")).await;
    let opened = read.map_err(|failure| {
        Failure::check_hint(
            format_args!("{id} was requested, but not signed: {failure}"),
            "approve it on this page, or cancel it",
        )
    })?;
    let Decision { scope, from, to, kind, .. } = shown.clone();
    let mut expected = Promotion { scope, from, to, kind, ..opened.promotion };
    expected.bound.plan = shown.plan.hash();
    signing::sign_own(client, key, &Terms::promotion(&expected), reason, |_| {}).await
}

fn missing_evidence_error() -> Failure {
    Failure::usage("the form does not say which facts were shown; reload the page")
}
