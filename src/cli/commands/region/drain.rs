//! `region drain`: previews or requests a drain, and can wait until the region is empty.

use super::{drain_api_path, is_region_drained, poll_until, unmovable_scopes_note};
use crate::commands::replication::rules;
use crate::commands::signing::{check_key, sign_rule};
use crate::{CommandResult, Context, Exit};
use clap::Args;
use cryptorun_core::model::rules::RuleDiff;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{DrainRequest, DrainStatus};
use cryptorun_platform::settings::show_duration;
use cryptorun_view::args::{WaitArgs, parse_span};
use cryptorun_view::render::text::format_time;
use std::time::Duration;

#[derive(Clone, Debug, Args)]
pub struct Drain {
    /// Region to drain
    #[arg(value_name = "REGION", value_parser = cryptorun_view::args::parse_region)]
    region: RegionName,
    /// Maximum duration, such as 30m or 2h
    #[arg(long = "for", value_name = "SPAN", value_parser = parse_span, default_value = "2h")]
    span: Duration,
    /// Submit the request; without it, this is a dry run
    #[arg(long)]
    execute: bool,
    /// Reason, for the audit log
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    #[command(flatten)]
    wait: WaitArgs,
}

pub async fn run(args: Drain, context: &mut Context) -> CommandResult {
    let for_ms = Millis::from(args.span).0;
    let path = format!("{}?for_ms={for_ms}", drain_api_path(&args.region));
    let before: DrainStatus = context.client.get(&path).await?;
    if !args.execute {
        context.show(&before, |status, _| format_plan(status, args.span))?;
        return Ok(match (&before.drain, is_region_drained(&before)) {
            (Some(_), true) => Exit::Done,
            (Some(_), false) => Exit::Pending,
            (None, _) if refusal(&before).is_some() => Exit::Refused,
            (None, _) => Exit::Done,
        });
    }
    let is_signed = check_key(context).await?;
    let reason = context.optional_reason(args.reason);
    let body = DrainRequest { for_ms, reason };
    let mut accepted = context.post(&drain_api_path(&before.region), &body).await?;
    if is_signed {
        let change = RuleDiff::Drain { region: before.region.clone(), span: Millis(for_ms) };
        accepted = sign_rule(accepted, change, context).await?;
    }
    let (id, people_missing) = rules::id_and_missing_approvals(&accepted)?;
    let region = &before.region;
    if people_missing > 0 {
        let what = format!("drain {region}");
        context.screen.print_stderr(rules::requested_message(id, people_missing, &what).trim_end());
    }
    if !args.wait.should_wait(context.screen.terminal.interactive) {
        context.show(&accepted, |_, _| String::new())?;
        return Ok(if people_missing > 0 { Exit::Pending } else { Exit::Done });
    }
    let drained = |status: &DrainStatus| {
        status.drain.as_ref().is_some_and(|drain| drain.rule == id) && is_region_drained(status)
    };
    let Some(empty) = poll_until(region, args.wait.timeout, context, drained).await? else {
        context.screen.print_stderr(format_args!(
            "{id} continues in the background\n\x20  check:   cryptorun region drain {region}\n\x20  \
             cancel:  cryptorun replication cancel {id}"
        ));
        return Ok(Exit::Pending);
    };
    context.show(&empty, |status, _| {
        let until = status.drain.as_ref().map(|drain| format_time(drain.until_wall));
        format!(
            "{region} is empty{}\nits alerts are silenced until {}; afterwards run: cryptorun region \
             restore {region}\n",
            unmovable_scopes_note(status),
            until.unwrap_or_default()
        )
    })?;
    Ok(Exit::Done)
}

/// Returns why a new drain would be refused, if it would.
fn refusal(status: &DrainStatus) -> Option<&str> {
    let is_stuck = status.moves.iter().any(|it| it.to.is_none() && !it.stays);
    status.refusal.as_deref().or(is_stuck.then_some("each scope that must move needs a target"))
}

/// Describes the current drain, or the moves that a new drain would make.
fn format_plan(status: &DrainStatus, span: Duration) -> String {
    let region = &status.region;
    let mut text = match &status.drain {
        Some(drain) => {
            let people: Vec<String> = drain.people.keys().map(ToString::to_string).collect();
            format!(
                "{region} is drained until {} ({}, {}: {})\n",
                format_time(drain.until_wall),
                drain.rule,
                people.join(" and "),
                drain.reason.clone().unwrap_or("no reason given".into())
            )
        }
        None => "dry run: nothing was changed\n".to_owned(),
    };
    if status.moves.is_empty() {
        text.push_str(&format!("{region} holds no scope\n"));
    }
    for it in &status.moves {
        let (scope, why) =
            (&it.scope, it.why.as_ref().map(ToString::to_string).unwrap_or_default());
        text.push_str(&match (&it.to, it.stays) {
            (Some(to), _) => format!("  {scope} → {to}\n"),
            (None, true) => format!("  {scope} stays: {why}\n"),
            (None, false) => format!("  {scope} has no target: {why}\n"),
        });
    }
    text.push_str(&match (&status.drain, refusal(status)) {
        (Some(_), _) => format!("to end the drain:  cryptorun region restore {region}\n"),
        (None, Some(refusal)) => format!("would be refused: {refusal}\n"),
        (None, None) => format!(
            "to do it:  cryptorun region drain {region} --for {} --execute --reason \"…\"\n",
            show_duration(span)
        ),
    });
    text
}
