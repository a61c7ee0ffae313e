//! Signs the requests that commands make or approve, if the cluster has a roster (`docs/approvals.md`).

use super::replication::rules;
use crate::output::screen::Screen;
use crate::{Context, Failure};
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::promotion::Promotion;
use cryptorun_core::model::roster::Roster;
use cryptorun_core::model::rules::{RuleDiff, RuleOutcome, RuleState};
use cryptorun_core::model::statement::{ProposalId, Purpose};
use cryptorun_core::model::users::OperatorId;
use cryptorun_core::wire::{Accepted, Problem, ReasonRequest, StatementStatus, WhoAmI};
use cryptorun_platform::identity::SpiffeId;
use cryptorun_view::signing::{self, CheckedStatement, SigningKey, Terms, fetch_roster};

/// An approval that the user has been shown and has yet to confirm.
pub struct Approval {
    request: ProposalId,
    purpose: Purpose,
    /// Absent without signed approvals.
    signed: Option<(CheckedStatement, SigningKey)>,
}

impl Approval {
    /// Checks and prints the request's statement, if it has one, and loads the caller's key.
    pub async fn prepare(
        terms: &Terms,
        purpose: Purpose,
        context: &mut Context,
    ) -> Result<Self, Failure> {
        let signed = match signing::prepare(&context.client, terms, purpose).await? {
            Some(checked) => {
                print_statement(&checked, &mut context.screen);
                let key = checked.key(&context.key_file()?)?;
                Some((checked, key))
            }
            None => None,
        };
        Ok(Self { request: terms.request(), purpose, signed })
    }

    pub async fn send(
        self,
        reason: Option<String>,
        context: &Context,
    ) -> Result<Accepted, Failure> {
        if let Some((checked, key)) = &self.signed {
            return checked.sign(&context.client, key, reason).await;
        }
        let verb = match self.purpose {
            Purpose::Approve => "approve",
            Purpose::BreakGlass => "break-glass",
            Purpose::Review => "review",
        };
        let path = match self.request {
            ProposalId::Promotion(id) => format!("/v1/promotions/{id}/{verb}"),
            ProposalId::Rule(id) => format!("/v1/rules/{id}/{verb}"),
        };
        context.post(&path, &ReasonRequest { reason }).await
    }
}

/// Returns the roster in force. A caller who may not read it gets none, so that the cluster refuses and audits the
/// request itself.
pub async fn current_roster(context: &Context) -> Result<Option<Roster>, Failure> {
    match fetch_roster(&context.client).await {
        Err(Failure::Refused(_)) => Ok(None),
        other => Ok(other?.current),
    }
}

/// Returns whether signed approvals are on. Call this before a request, which it prevents if the roster lists keys for
/// the caller and none is usable here.
pub async fn check_key(context: &Context) -> Result<bool, Failure> {
    let Some(roster) = current_roster(context).await? else { return Ok(false) };
    let me = roster.users.get(&caller(context).await?).filter(|user| !user.keys.is_empty());
    if let Some(me) = me {
        context.key_file()?.load_one_of(&me.keys)?;
    }
    Ok(true)
}

/// Returns the caller's name as the configuration lists it.
pub async fn caller(context: &Context) -> Result<OperatorId, Failure> {
    user_of(&context.client.get("/v1/whoami?consistency=stale").await?)
}

pub fn user_of(me: &WhoAmI) -> Result<OperatorId, Failure> {
    let id: SpiffeId = me.spiffe.parse().map_err(Failure::check)?;
    Ok(id.user().unwrap_or_else(|| OperatorId(format!("{}:{}", id.class, id.id))))
}

/// Signs the rule change that the caller has just requested as `change`, if the caller's signature counts. Returns the
/// response with the number of approvals that are then missing.
pub async fn sign_rule(
    accepted: Accepted,
    change: RuleDiff,
    context: &mut Context,
) -> Result<Accepted, Failure> {
    let (id, _) = rules::id_and_missing_approvals(&accepted)?;
    let unread = |failure| signing::not_signed(ProposalId::Rule(id), &failure);
    // A repeated request gets its first response, which may be out of date.
    let before = rules::fetch(id, Some(accepted.index), context).await.map_err(unread)?;
    let mut latest = Accepted { outcome: Outcome::Rule { id, people_missing: 0 }, ..accepted };
    let mut state = before.rule.state.clone();
    if before.rule.is_open() {
        latest.outcome = Outcome::Rule { id, people_missing: before.people_missing };
        let (file, screen) = (context.key_file()?, &mut context.screen);
        let show = |checked: &CheckedStatement| print_derived_terms(checked, screen);
        let reason = before.rule.reason.as_ref().map(|it| it.raw().to_owned());
        match signing::sign_own(&context.client, &file, &Terms::OwnRule(id, change), reason, show)
            .await?
        {
            Some(signed) => {
                let after = rules::fetch(id, Some(signed.index), context).await;
                (latest, state) = (signed, after.map_or(state, |it| it.rule.state));
            }
            None if before.rule.approvals.is_empty() => {
                note_no_approval(ProposalId::Rule(id), context)
            }
            None => {}
        }
    }
    match state {
        RuleState::Waiting => Ok(latest),
        RuleState::Ended(RuleOutcome::Applied) => {
            rules::warn_of_lost_signatures(latest.index, context).await;
            Ok(latest)
        }
        RuleState::Ended(outcome) => {
            Err(refusal("rule_ended", format!("{id} has ended: {outcome}")))
        }
    }
}

/// Signs a promotion that the caller has just requested, if the caller's signature counts.
pub async fn sign_promotion(
    promotion: &Promotion,
    context: &mut Context,
) -> Result<Option<Accepted>, Failure> {
    let Promotion { id, scope, bound, .. } = promotion;
    let (file, screen) = (context.key_file()?, &mut context.screen);
    let (plan, loss) = (bound.plan.short(), bound.loss_ceiling.audit_text(scope));
    let show = |_: &CheckedStatement| {
        screen.print_stderr(format_args!("signing {id}: plan {plan}, loss limit {loss}"));
    };
    let signed = signing::sign_own(
        &context.client,
        &file,
        &Terms::promotion(promotion),
        promotion.reason.as_ref().map(|it| it.raw()),
        show,
    )
    .await?;
    if signed.is_none() && promotion.approvals.is_empty() {
        note_no_approval(ProposalId::Promotion(*id), context);
    }
    Ok(signed)
}

/// Returns the error for a promotion that is not the one that the user asked for.
pub fn other_move(promotion: &Promotion) -> Failure {
    let Promotion { id, kind, scope, to, bound, .. } = promotion;
    Failure::check_hint(
        format!(
            "{id} was not signed: it is a {kind} of {scope} to {to} with plan {}, which you did not ask for",
            bound.plan.short()
        ),
        format!("read it: cryptorun replication history {id}"),
    )
}

pub fn print_statement(checked: &CheckedStatement, screen: &mut Screen) {
    screen.print_stderr(format_args!("the statement to sign:\n{}", checked.text.trim_end()));
}

/// Returns a refusal that the client has found by itself.
pub fn refusal(name: &str, detail: String) -> Failure {
    let kind = format!("https://cryptorun.dev/problems/{name}");
    Failure::Refused(Box::new(Problem { kind, status: 409, detail, ..Problem::default() }))
}

/// Prints the parts of the caller's own statement that the caller did not type: the roster's differences, and the moves
/// that the signature allows.
fn print_derived_terms(checked: &CheckedStatement, screen: &mut Screen) {
    let StatementStatus { request, statement, .. } = &checked.status;
    let moves = statement.lines().filter(|(key, _)| ["scope", "holder"].contains(key));
    let mut lines: Vec<String> = moves.map(|(key, value)| format!("{key}: {value}")).collect();
    lines.extend_from_slice(&checked.roster_changes);
    if !lines.is_empty() {
        screen.print_stderr(format_args!("signing {request}:\n  {}", lines.join("\n  ")));
    }
}

fn note_no_approval(request: ProposalId, context: &mut Context) {
    context.screen.print_stderr(format_args!(
        "your request counts as no approval of {request}: only an approver with a key in the roster can sign it"
    ));
}
