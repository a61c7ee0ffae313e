//! Shows, approves, denies and cancels rule changes, through the same commands as promotions.

use crate::commands::signing::{Approval, check_key, current_roster, sign_rule};
use crate::{CommandResult, Context, Exit, Failure};
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::rules::{RuleDiff, RuleId, RuleOutcome, RuleState};
use cryptorun_core::model::statement::Purpose;
use cryptorun_core::model::users::format_missing_approvers;
use cryptorun_core::wire::{
    Accepted, ReasonRequest, RuleAsked, RuleRequest, RuleStatus, StatementStatus,
};
use cryptorun_view::render::table::Table;
use cryptorun_view::render::text::{format_time, list, one_line, or_none};
use cryptorun_view::signing::Terms;
use cryptorun_view::terminal::TerminalInfo;

/// Reads one rule change, as of log index `index` or later.
pub async fn fetch(
    id: RuleId,
    index: Option<u64>,
    context: &Context,
) -> Result<RuleStatus, Failure> {
    let wait = index.map(|i| format!("?wait_index={i}")).unwrap_or_default();
    context.client.get(&format!("/v1/rules/{id}{wait}")).await
}

/// Returns the id of a requested rule change and the number of approvals that it still needs.
pub fn id_and_missing_approvals(accepted: &Accepted) -> Result<(RuleId, u32), Failure> {
    match accepted.outcome {
        Outcome::Rule { id, people_missing } => Ok((id, people_missing)),
        ref other => Err(Failure::check_hint(
            format!("the request was accepted as {other:?}, which is not a rule change"),
            "check with: cryptorun replication approve",
        )),
    }
}

/// Returns the message for the user who requested a rule change: the description `what`, plus the approval command if
/// `missing` approvals are still needed.
pub fn requested_message(id: RuleId, missing: u32, what: &str) -> String {
    match missing {
        0 => format!("{what}\n"),
        _ => format!(
            "{id} waits for {}: {what}\n   approve with:  cryptorun replication approve {id}\n",
            format_missing_approvers(missing)
        ),
    }
}

/// Requests a rule change that must result in `change`, signs it if there is a roster, and prints its description and
/// the approvals that it still needs.
pub async fn request(
    request: RuleRequest,
    change: RuleDiff,
    what: &str,
    context: &mut Context,
) -> CommandResult {
    let is_signed = check_key(context).await?;
    let mut accepted = context.post("/v1/rules", &request).await?;
    // An adoption can bring the earlier cluster's roster with it.
    if is_signed
        || (change == RuleDiff::Adopt && matches!(current_roster(context).await, Ok(Some(_))))
    {
        accepted = sign_rule(accepted, change, context).await?;
    }
    show_requested(&accepted, what, context)
}

/// Requests a rule change unless the same change already waits, so that a command can be repeated.
pub async fn open_once(
    asked: RuleAsked,
    change: &RuleDiff,
    reason: Option<String>,
    context: &mut Context,
) -> Result<Accepted, Failure> {
    let known: Vec<RuleStatus> = context.client.get("/v1/rules").await?;
    if let Some(waiting) = known.iter().find(|it| it.rule.is_open() && it.rule.change == *change) {
        let outcome = Outcome::Rule { id: waiting.rule.id, people_missing: waiting.people_missing };
        return Ok(Accepted { index: 0, outcome });
    }
    let reason = context.optional_reason(reason);
    context.post("/v1/rules", &RuleRequest { change: asked, reason }).await
}

/// Requests and signs the rule change that permits a command. Returns `None` if it is applied, and otherwise prints what
/// it waits for.
pub async fn request_permit(
    asked: RuleAsked,
    change: RuleDiff,
    reason: Option<String>,
    context: &mut Context,
) -> Result<Option<Exit>, Failure> {
    check_key(context).await?;
    let (opened, what) = (open_once(asked, &change, reason, context).await?, change.to_string());
    let signed = sign_rule(opened, change, context).await?;
    if id_and_missing_approvals(&signed)?.1 == 0 {
        return Ok(None);
    }
    let exit = show_requested(&signed, &one_line(&what), context)?;
    context.screen.print_stderr("the change is made once it is approved");
    Ok(Some(exit))
}

/// Warns about the waiting requests that have lost signatures, as after a change of the roster.
pub async fn warn_of_lost_signatures(index: u64, context: &mut Context) {
    let waiting = context
        .client
        .get::<Vec<StatementStatus>>(&format!("/v1/statements?wait_index={index}"))
        .await;
    for it in waiting.unwrap_or_default().iter().filter(|it| !it.lost_signatures.is_empty()) {
        context.screen.print_stderr(format_args!(
            "warning: {0} must be signed again, because the signature of {1} no longer counts: cryptorun replication approve {0}",
            it.request,
            list(&it.lost_signatures)
        ));
    }
}

/// Prints the response to a request for a rule change.
pub fn show_requested(accepted: &Accepted, what: &str, context: &mut Context) -> CommandResult {
    let (id, missing) = id_and_missing_approvals(accepted)?;
    context.show(accepted, |_, _| requested_message(id, missing, what))?;
    Ok(if missing > 0 { Exit::Pending } else { Exit::Done })
}

/// Prints one rule change in detail.
pub async fn show(id: RuleId, context: &mut Context) -> CommandResult {
    let status = fetch(id, None, context).await?;
    context.show(&status, |status, _| format_details(status))?;
    Ok(Exit::Done)
}

/// Shows a rule change, asks for confirmation unless `yes` is set, and approves it.
pub async fn approve(
    id: RuleId,
    yes: bool,
    reason: Option<String>,
    context: &mut Context,
) -> CommandResult {
    if !yes && !context.screen.terminal.interactive {
        return Err(Failure::usage_hint(
            format!("approving {id} in a script needs --yes"),
            format!("review it first: cryptorun replication history {id}"),
        ));
    }
    let before = fetch(id, None, context).await?;
    context.screen.print_stderr(format_details(&before).trim_end());
    let terms = Terms::Rule(id, before.rule.change);
    let approval = Approval::prepare(&terms, Purpose::Approve, context).await?;
    if !yes && !context.screen.confirm(&format!("approve {id}?")) {
        context.screen.print_stderr("nothing was changed");
        return Ok(Exit::Pending);
    }
    let accepted = approval.send(reason, context).await?;
    show_state(id, &accepted, context).await
}

/// Denies or cancels a rule change, as `verb` says, and prints its new state.
pub async fn post_action(
    id: RuleId,
    verb: &str,
    reason: Option<String>,
    context: &mut Context,
) -> CommandResult {
    let path = format!("/v1/rules/{id}/{verb}");
    let accepted = context.post(&path, &ReasonRequest { reason }).await?;
    show_state(id, &accepted, context).await
}

async fn show_state(id: RuleId, accepted: &Accepted, context: &mut Context) -> CommandResult {
    let status = fetch(id, Some(accepted.index), context).await?;
    context.show(&status, |status, _| format!("{}\n", format_state(status)))?;
    if status.rule.state == RuleState::Ended(RuleOutcome::Applied) {
        warn_of_lost_signatures(accepted.index, context).await;
    }
    Ok(match &status.rule.state {
        RuleState::Waiting => Exit::Pending,
        RuleState::Ended(RuleOutcome::Applied) => Exit::Done,
        RuleState::Ended(_) => Exit::Refused,
    })
}

/// Renders the rule changes that await the caller's approval, with the commands to approve them.
pub fn pending_table(rules: &[RuleStatus], terminal: &TerminalInfo) -> String {
    let mut table = Table::new(&["ID", "BY", "MISSING", "EXPIRES"]).text_column("CHANGE");
    for RuleStatus { rule, what, people_missing, .. } in rules {
        table.row(&[
            &rule.id,
            &rule.requester,
            &people_missing,
            &or_none(rule.expires.map(|(_, wall)| format_time(wall))),
            &what,
        ]);
    }
    let mut text = table.draw(terminal);
    for status in rules {
        let id = status.rule.id;
        text.push_str(&format!("approve with: cryptorun replication approve {id}\n"));
    }
    text
}

fn format_details(status: &RuleStatus) -> String {
    let rule = &status.rule;
    let mut text = format!("{} {}\n", rule.id, status.what);
    let mut field = |name: &str, value: String| text.push_str(&format!("  {name:<10}{value}\n"));
    let reason = rule.reason.clone().unwrap_or("no reason given".into());
    field("asked by", format!("{}, {}: {reason}", rule.requester, format_time(rule.opened.wall)));
    field("expires", or_none(rule.expires.map(|(_, wall)| format_time(wall))));
    let approvers: Vec<String> = rule.approvals.keys().map(ToString::to_string).collect();
    let approvers =
        if approvers.is_empty() { "nobody yet".to_owned() } else { approvers.join(", ") };
    field("approvals", format!("{} of {}: {approvers}", rule.approvals.len(), rule.people_needed));
    field("state", format_state(status));
    text
}

fn format_state(status: &RuleStatus) -> String {
    let id = status.rule.id;
    match &status.rule.state {
        RuleState::Waiting => {
            let again = match &status.lost_signatures[..] {
                [] => String::new(),
                users => format!(
                    "; it must be signed again, because the signature of {} no longer counts",
                    list(users)
                ),
            };
            format!("{id} waits for {}{again}", format_missing_approvers(status.people_missing))
        }
        // For a scheduled change, `Applied` only means that it was approved. The change itself runs later.
        RuleState::Ended(RuleOutcome::Applied) if status.rule.change.is_scheduled() => {
            format!("{id} agreed to: {}", status.what)
        }
        RuleState::Ended(outcome) => format!("{id} {}", one_line(&outcome.to_string())),
    }
}
