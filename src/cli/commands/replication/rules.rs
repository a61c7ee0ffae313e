//! Shows, approves, denies and cancels rule changes, through the same commands as promotions.

use crate::CommandResult;
use crate::invocation::Context;
use cryptorun_client::api::transport::Method;
use cryptorun_core::model::rules::{Outcome, RuleId, State};
use cryptorun_core::model::users::more_people;
use cryptorun_core::wire::{Accepted, ReasonRequest, RuleStatus};
use cryptorun_view::exit::Exit;
use cryptorun_view::failure::Failure;
use cryptorun_view::render::table::Table;
use cryptorun_view::render::text::{NONE, format_time, one_line};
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
        cryptorun_core::model::command::Outcome::Rule { id, people_missing } => {
            Ok((id, people_missing))
        }
        ref other => Err(Failure::Check {
            message: format!("the request was accepted as {other:?}, which is not a rule change"),
            hint: Some("check with: cryptorun replication approve".to_owned()),
        }),
    }
}

/// Returns the message for the requester: `what`, with the approval command if approvals are missing.
pub fn requested_message(id: RuleId, missing: u32, what: &str) -> String {
    match missing {
        0 => format!("{what}\n"),
        _ => format!(
            "{id} waits for {}: {what}\n   approve with:  cryptorun replication approve {id}\n",
            more_people(missing)
        ),
    }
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
    if !yes && !context.screen.confirm(&format!("approve {id}?")) {
        context.screen.print_stderr("nothing was changed");
        return Ok(Exit::Pending);
    }
    post_action(id, "approve", reason, context).await
}

pub async fn deny(id: RuleId, reason: Option<String>, context: &mut Context) -> CommandResult {
    let reason = super::require_reason(reason, &format!("denying {id}"), context)?;
    post_action(id, "deny", Some(reason), context).await.map(|_| Exit::Done)
}

pub async fn cancel(id: RuleId, reason: Option<String>, context: &mut Context) -> CommandResult {
    post_action(id, "cancel", reason, context).await.map(|_| Exit::Done)
}

async fn post_action(
    id: RuleId,
    verb: &str,
    reason: Option<String>,
    context: &mut Context,
) -> CommandResult {
    let path = format!("/v1/rules/{id}/{verb}");
    let accepted = context.client.change(Method::Post, &path, &ReasonRequest { reason }).await?;
    let status = fetch(id, Some(accepted.index), context).await?;
    context.show(&status, |status, _| format!("{}\n", state(status)))?;
    Ok(match &status.rule.state {
        State::Waiting => Exit::Pending,
        State::Ended(Outcome::Applied) => Exit::Done,
        State::Ended(_) => Exit::Refused,
    })
}

/// Renders the rule changes that await the caller's approval, with the commands to approve them.
pub fn pending_table(rules: &[RuleStatus], facts: &TerminalInfo) -> String {
    let mut table = Table::default();
    for title in ["ID", "BY", "MISSING", "EXPIRES"] {
        table = table.column(title);
    }
    table = table.text_column("CHANGE");
    for RuleStatus { rule, what, people_missing, .. } in rules {
        table.row(vec![
            rule.id.into(),
            rule.requester.to_string().into(),
            people_missing.into(),
            expires(rule.expires.map(|(_, wall)| wall)).into(),
            what.clone().into(),
        ]);
    }
    let mut text = table.draw(facts);
    for status in rules {
        let id = status.rule.id;
        text.push_str(&format!("approve with: cryptorun replication approve {id}\n"));
    }
    text
}

fn expires(wall: Option<cryptorun_core::types::time::WallTime>) -> String {
    wall.map_or(NONE.to_owned(), format_time)
}

fn format_details(status: &RuleStatus) -> String {
    let rule = &status.rule;
    let mut text = format!("{} {}\n", rule.id, status.what);
    let mut field = |name: &str, value: String| text.push_str(&format!("  {name:<10}{value}\n"));
    let reason = rule.reason.as_deref().map_or("no reason given".to_owned(), one_line);
    field("asked by", format!("{}, {}: {reason}", rule.requester, format_time(rule.opened.wall)));
    field("expires", expires(rule.expires.map(|(_, wall)| wall)));
    let approvers: Vec<String> = rule.approvals.keys().map(ToString::to_string).collect();
    let approvers =
        if approvers.is_empty() { "nobody yet".to_owned() } else { approvers.join(", ") };
    field("people", format!("{} of {}: {approvers}", rule.approvals.len(), rule.people_needed));
    field("state", state(status));
    text
}

fn state(status: &RuleStatus) -> String {
    let id = status.rule.id;
    match &status.rule.state {
        State::Waiting => format!("{id} waits for {}", more_people(status.people_missing)),
        // A scheduled change is only approved at this point; it has not run yet.
        State::Ended(Outcome::Applied) if status.rule.change.is_scheduled() => {
            format!("{id} agreed to: {}", status.what)
        }
        State::Ended(outcome) => format!("{id} {}", one_line(&outcome.to_string())),
    }
}
