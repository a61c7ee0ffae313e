//! `approve`: lists the caller's pending approvals, or approves one request.

use super::{follow, rules};
use crate::commands::signing::Approval;
use crate::{CommandResult, Context, Exit, Failure};
use clap::Args;
use cryptorun_core::model::promotion::{PromotionId, State};
use cryptorun_core::model::statement::{ProposalId, Purpose};
use cryptorun_core::wire::{PromotionStatus, RuleStatus, WhoAmI};
use cryptorun_view::args::{WaitArgs, parse_proposal};
use cryptorun_view::render::promotion as render;
use cryptorun_view::signing::Terms;
use serde::Serialize;

#[derive(Clone, Debug, Args)]
pub struct Approve {
    /// Promotion or rule change, such as P-7 or R-7; without it, list pending approvals
    #[arg(value_parser = parse_proposal)]
    id: Option<ProposalId>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Reason, for the audit log; required if the request has none
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Proceed without the missing approvals; all notification targets are alerted and another approver must review the
    /// promotion
    #[arg(long, requires = "reason")]
    break_glass: bool,
    #[command(flatten)]
    wait: WaitArgs,
}

/// A pending approval, for machine-readable output.
#[derive(Serialize)]
#[serde(untagged)]
enum PendingApproval<'a> {
    Promotion(&'a PromotionStatus),
    Rule(&'a RuleStatus),
}

pub async fn run(args: Approve, context: &mut Context) -> CommandResult {
    match args.id {
        None => list_pending(context).await,
        Some(ProposalId::Promotion(id)) => approve(id, args, context).await,
        Some(ProposalId::Rule(id)) if args.break_glass => Err(Failure::usage(format!(
            "{id} is a rule change; --break-glass applies only to promotions"
        ))),
        Some(ProposalId::Rule(id)) => rules::approve(id, args.yes, args.reason, context).await,
    }
}

async fn list_pending(context: &mut Context) -> CommandResult {
    let me: WhoAmI = context.client.get("/v1/whoami").await?;
    let (mut promotions, mut changes) = (Vec::new(), Vec::new());
    for id in me.waiting {
        promotions.push(follow::fetch(id, None, context).await?);
    }
    for id in me.rules {
        changes.push(rules::fetch(id, None, context).await?);
    }
    let all: Vec<PendingApproval<'_>> = promotions
        .iter()
        .map(PendingApproval::Promotion)
        .chain(changes.iter().map(PendingApproval::Rule))
        .collect();
    context.show(&all, |all, screen| {
        let mut parts = Vec::new();
        if !promotions.is_empty() {
            parts.push(render::pending_table(&promotions, &screen.terminal));
        }
        if !changes.is_empty() {
            parts.push(rules::pending_table(&changes, &screen.terminal));
        }
        match all.is_empty() {
            true => "no approval is pending for you\n".to_owned(),
            false => parts.join("\n"),
        }
    })?;
    Ok(Exit::Done)
}

async fn approve(id: PromotionId, args: Approve, context: &mut Context) -> CommandResult {
    let interactive = context.screen.terminal.interactive;
    if !args.yes && !interactive {
        return Err(Failure::usage_hint(
            format!("approving {id} in a script needs --yes"),
            format!("review it first: cryptorun replication history {id}"),
        ));
    }
    let before = follow::fetch(id, None, context).await?;
    context.screen.print_stderr(render::format_approval_terms(&before).trim_end());
    let purpose = if args.break_glass { Purpose::BreakGlass } else { Purpose::Approve };
    let approval =
        Approval::prepare(&Terms::promotion(&before.promotion), purpose, context).await?;
    let mut reason = args.reason.filter(|r| !r.trim().is_empty());
    if reason.is_none() && before.promotion.reason.is_none() {
        reason =
            Some(super::require_reason(None, "approving a request that has no reason", context)?);
    }
    if !args.yes && !context.screen.confirm(&format!("approve {id}?")) {
        context.screen.print_stderr("nothing was changed");
        return Ok(Exit::Pending);
    }
    let accepted = approval.send(reason, context).await?;
    let Some(status) = follow::fetch_after_commit(id, accepted.index, context).await? else {
        return Ok(Exit::Pending);
    };
    if args.wait.should_wait(interactive) {
        return follow::follow_until_ended(id, status, args.wait.timeout, context).await;
    }
    context.show(&status, |status, _| match status.promotion.state {
        State::Running => format!("{id} is approved and running\n"),
        State::Waiting | State::Ended(_) => follow::headline(status) + "\n",
    })?;
    Ok(match status.promotion.state {
        State::Running => Exit::Done,
        State::Waiting | State::Ended(_) => Exit::of(&status.promotion.state),
    })
}
