//! The promotion request that `failover`, `switchover` and `emergency` share.
//!
//! The default is a dry run, which prints the plan's hash and the command that executes it.

use super::{follow, rules};
use crate::commands::signing::{check_key, other_move, sign_promotion, sign_rule};
use crate::{CommandResult, Context, Exit, Failure};
use clap::{ArgAction, Args};
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::model::config::edit::format_duration;
use cryptorun_core::model::drill::DrillPlan;
use cryptorun_core::model::promotion::{Kind, Promotion, PromotionId, State};
use cryptorun_core::model::refusal::Refusal;
use cryptorun_core::model::rules::RuleDiff;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::region::{RegionName, resolve};
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::wire::{DryRun, Problem, PromotionRequest, ScopeStatus};
use cryptorun_view::args::{ScopeArgs, WaitArgs};
use cryptorun_view::client::query;
use cryptorun_view::render::{decision, promotion as render};

#[derive(Clone, Debug, Args)]
pub struct PromotionArgs {
    #[command(flatten)]
    scope: ScopeArgs,
    /// Region that becomes the holder
    #[arg(long = "to", visible_alias = "promote", value_name = "REGION", value_parser = cryptorun_view::args::parse_region)]
    to: RegionName,
    /// Expected current holder; refused if another region holds the scope
    #[arg(long = "from", visible_alias = "demote", value_name = "REGION", value_parser = cryptorun_view::args::parse_region)]
    from: Option<RegionName>,
    /// Show the plan and change nothing; this is the default
    #[arg(
        long,
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        action = ArgAction::Set
    )]
    dry_run: Option<bool>,
    /// Submit the request; the same as --dry-run=false
    #[arg(long)]
    execute: bool,
    /// Proceed only if the plan matches this hash from a dry run
    #[arg(long, value_name = "HASH")]
    plan: Option<String>,
    /// Reason, for the audit log
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    #[command(flatten)]
    wait: WaitArgs,
}

/// The time of a switchover that is approved in advance, and how it recurs if it is a drill.
#[derive(Clone, Copy)]
pub struct MoveSchedule {
    pub at: WallTime,
    pub every: Option<Millis>,
    pub window: Option<Millis>,
}

/// Requests a promotion. `verb` is the command name to print, and `kind` requires a specific kind.
pub async fn run(
    verb: &str,
    kind: Option<Kind>,
    schedule: Option<MoveSchedule>,
    args: PromotionArgs,
    context: &mut Context,
) -> CommandResult {
    let dry_run = match (args.dry_run, args.execute) {
        (Some(true), true) => {
            return Err(Failure::usage("--execute and --dry-run=true contradict each other"));
        }
        (given, execute) => given.unwrap_or(!execute),
    };
    let mut body = PromotionRequest {
        kind,
        tier: args.scope.tier,
        group: args.scope.group.clone(),
        from: args.from.as_ref().map(ToString::to_string),
        to: args.to.to_string(),
        reason: args.reason.clone().filter(|r| !r.trim().is_empty()),
        plan: args.plan.clone(),
        at: schedule.map(|it| it.at),
        every: schedule.and_then(|it| it.every),
        window: schedule.and_then(|it| it.window),
        dry_run,
    };
    if dry_run {
        return show_dry_run(verb, kind, &body, context).await;
    }
    check_residency(&args, context).await?;
    let signed_move = match check_key(context).await? {
        true => resolve_move(&args, context).await?,
        false => None,
    };
    if body.reason.is_none() {
        body.reason = match kind {
            Some(Kind::Emergency) => Some(super::require_reason(None, "an emergency", context)?),
            _ => context.optional_reason(None),
        };
    }
    if let Some(schedule) = schedule {
        return request_scheduled(schedule, body, signed_move, &args, context).await;
    }
    let accepted = context.post("/v1/promotions", &body).await?;
    match accepted.outcome {
        Outcome::Promotion { id, .. } => {
            report_opened((id, accepted.index), kind, signed_move, &args, context).await
        }
        other => Err(Failure::check_hint(
            format!("the request was accepted as {other:?}, which is not a promotion"),
            "check with: cryptorun replication history",
        )),
    }
}

async fn request_scheduled(
    MoveSchedule { at, every, window }: MoveSchedule,
    mut body: PromotionRequest,
    signed_move: Option<(ScopeId, RegionName)>,
    args: &PromotionArgs,
    context: &mut Context,
) -> CommandResult {
    let is_signed = signed_move.is_some();
    let (scope, to) = signed_move.unwrap_or_else(|| (args.scope.id(), args.to.clone()));
    let (description, change) = match every {
        Some(every) => {
            let path = format!("/v1/scopes/{}/{}", scope.tier, query(&scope.group));
            let home = context.client.get::<ScopeStatus>(&path).await?.assigned;
            body.from.get_or_insert_with(|| home.to_string());
            let window = DrillPlan::window_or_default(every, window);
            let plan = DrillPlan { scope, home, to, at, every, window };
            (plan.to_string(), RuleDiff::Drill(plan))
        }
        None => (format!("{scope} moves to {to} at {at}"), RuleDiff::Switchover { scope, to, at }),
    };
    let mut accepted = context.post("/v1/promotions", &body).await?;
    if is_signed {
        accepted = sign_rule(accepted, change, context).await?;
    }
    rules::show_requested(&accepted, &description, context)
}

/// Returns the full names of the scope and the target, which the statement must have. Returns `None` for an unknown
/// name, which the server then refuses.
async fn resolve_move(
    args: &PromotionArgs,
    context: &Context,
) -> Result<Option<(ScopeId, RegionName)>, Failure> {
    let config: ClusterConfig = context.client.get("/v1/config").await?;
    let scope = args.scope.id().resolve(config.scopes.keys()).ok();
    Ok(scope.zip(resolve(args.to.as_str(), &config.region_aliases()).ok()))
}

/// Refuses a move that would violate the scope's residency before it is requested. If the scope cannot be read, the
/// check is left to the server.
async fn check_residency(args: &PromotionArgs, context: &Context) -> Result<(), Failure> {
    let id = args.scope.id();
    let path = format!("/v1/scopes/{}/{}", id.tier, query(&id.group));
    let known: Option<ScopeStatus> = context.client.get(&path).await.ok();
    let home = known.and_then(|scope| scope.residency).filter(|home| *home != args.to);
    let Some(home) = home else { return Ok(()) };
    let refusal = Refusal::Residency { scope: id, to: args.to.clone(), home };
    Err(Failure::Refused(Box::new(Problem {
        kind: format!("https://cryptorun.dev/problems/{}", refusal.kind()),
        title: "Residency".to_owned(),
        status: 409,
        detail: refusal.to_string(),
        ..Problem::default()
    })))
}

async fn show_dry_run(
    verb: &str,
    kind: Option<Kind>,
    body: &PromotionRequest,
    context: &mut Context,
) -> CommandResult {
    let run: DryRun = context.client.ask("/v1/promotions", body).await?;
    let mut command = decision::execute_line(verb, kind, &run);
    if let Some(at) = body.at {
        command.push_str(&format!(" --at {at}"));
    }
    for (flag, span) in [("every", body.every), ("window", body.window)] {
        command.extend(span.map(|span| format!(" --{flag} {}", format_duration(span))));
    }
    if kind.is_none() {
        context.screen.print_stderr(render::kind_explanation(run.kind));
    }
    context.show(&run, |run, _| decision::dry_run(run, &command))?;
    Ok(if run.refusal.is_some() { Exit::Refused } else { Exit::Done })
}

async fn report_opened(
    (id, index): (PromotionId, u64),
    kind: Option<Kind>,
    signed_move: Option<(ScopeId, RegionName)>,
    args: &PromotionArgs,
    context: &mut Context,
) -> CommandResult {
    let Some(mut status) = follow::fetch_after_commit(id, index, context).await? else {
        if signed_move.is_some() {
            context
                .screen
                .print_stderr(format_args!("   sign it: cryptorun replication approve {id}"));
        }
        return Ok(Exit::Pending);
    };
    if kind.is_none() {
        context.screen.print_stderr(render::kind_explanation(status.promotion.kind));
    }
    if let Some((scope, to)) = signed_move.filter(|_| status.promotion.state == State::Waiting) {
        let opened: &Promotion = &status.promotion;
        let plan = args.plan.as_deref().unwrap_or_default().trim().to_ascii_lowercase();
        let is_requested = (opened.id, &opened.scope, &opened.to) == (id, &scope, &to)
            && kind.is_none_or(|kind| kind == opened.kind)
            && opened.bound.plan.to_string().starts_with(&plan);
        if !is_requested {
            return Err(other_move(opened));
        }
        if let Some(signed) = sign_promotion(opened, context).await? {
            let Some(now) = follow::fetch_after_commit(id, signed.index, context).await? else {
                return Ok(Exit::Pending);
            };
            status = now;
        }
    }
    if args.wait.should_wait(context.screen.terminal.interactive) {
        return follow::follow_until_ended(id, status, args.wait.timeout, context).await;
    }
    context.show(&status, |status, _| follow::headline(status) + "\n")?;
    Ok(Exit::of(&status.promotion.state))
}
