//! `region failover`: shows, requests or approves the failover of all scopes of a region. Each approver runs the
//! same command.

use crate::commands::replication::{follow, require_reason};
use crate::commands::signing::{check_key, other_move, print_statement};
use crate::{CommandResult, Context, Exit, Failure};
use clap::Args;
use cryptorun_core::controller::region_failover::{FailoverTarget, ScopeFailover};
use cryptorun_core::model::promotion::{Promotion, PromotionId, State};
use cryptorun_core::model::statement::Purpose;
use cryptorun_core::model::users::format_missing_approvers;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::{PromotionStatus, RegionFailover, RegionFailoverRequest};
use cryptorun_view::args::WaitArgs;
use cryptorun_view::render::promotion::state;
use cryptorun_view::signing::{self, Terms};
use std::time::Instant;

#[derive(Clone, Debug, Args)]
pub struct Failover {
    /// The lost region
    #[arg(value_name = "REGION", value_parser = cryptorun_view::args::parse_region)]
    region: RegionName,
    /// Request or approve the moves; without it, only show them
    #[arg(long)]
    execute: bool,
    /// Proceed only if the moves match this hash from a dry run
    #[arg(long, value_name = "HASH")]
    plan: Option<String>,
    /// Reason, for the audit log
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    #[command(flatten)]
    wait: WaitArgs,
}

pub async fn run(args: Failover, context: &mut Context) -> CommandResult {
    let path = format!("/v1/regions/{}/failover", args.region);
    let plan: RegionFailover = context.client.get(&path).await?;
    let (region, hash) = (&plan.region, plan_hash(&plan));
    let command =
        format!("cryptorun region failover {region} --plan {hash} --execute --reason \"…\"");
    if movable_scopes(&plan).next().is_none() {
        context.show(&plan, |plan, _| format_moves(plan))?;
        if plan.scopes.iter().all(|it| it.target.is_none()) {
            return Ok(Exit::Done);
        }
        context.screen.print_stderr(format_args!(
            "no scope can fail over now; to empty a healthy region: cryptorun region drain {region}"
        ));
        return Ok(Exit::Refused);
    }
    if !args.execute {
        context.show(&plan, |plan, _| {
            format!("dry run: nothing was changed\n{}to do it:  {command}\n", format_moves(plan))
        })?;
        return Ok(Exit::Done);
    }
    if args.plan.as_ref().is_some_and(|given| !given.eq_ignore_ascii_case(&hash)) {
        context.screen.print_stderr(format_args!(
            "refused: the plan has changed\n{}to do it:  {command}",
            format_moves(&plan)
        ));
        return Ok(Exit::Refused);
    }
    context.screen.print_stderr(format_moves(&plan).trim_end());
    let is_signed = check_key(context).await?;
    let reason = require_reason(args.reason, "a region's failover", context)?;
    let request = RegionFailoverRequest { scopes: plan.scopes.clone(), reason };
    let mut index = match context.post(&path, &request).await {
        // Every promotion is already open, and only signatures are missing.
        Err(Failure::Refused(problem)) if is_signed && problem.name() == "signature_required" => 0,
        other => other?.index,
    };
    let mut promotions = fetch_promotions(&plan, index, context).await?;
    if is_signed {
        for status in promotions.iter().filter(|it| it.promotion.state == State::Waiting) {
            // One scope's failure must not keep the others from moving. Its promotion is reported as waiting.
            match sign(&status.promotion, &plan, &request.reason, context).await {
                Ok(signed) => index = signed.unwrap_or(index),
                Err(failure) => context.screen.print_failure(&failure),
            }
        }
        promotions = fetch_promotions(&plan, index, context).await?;
    }
    let missing =
        promotions.iter().filter(|it| it.promotion.is_open()).map(|it| it.people_missing).max();
    if let Some(missing) = missing.filter(|missing| *missing > 0) {
        context.screen.print_stderr(format_args!(
            "the failover waits for {}\n   approve with:  {command}",
            format_missing_approvers(missing)
        ));
    }
    let promotions = match args.wait.should_wait(context.screen.terminal.interactive) {
        true => wait(promotions, &args.wait, context).await?,
        false => promotions,
    };
    context.show(&promotions, |all, _| all.iter().map(|it| format_outcome(it) + "\n").collect())?;
    // As in the `approve` command, a fully approved promotion that is still running counts as success, unless
    // `--timeout` was given.
    let is_approved = |it: &PromotionStatus| {
        it.promotion.is_open() && it.people_missing == 0 && args.wait.timeout.is_none()
    };
    let exits =
        promotions.iter().filter(|it| !is_approved(it)).map(|it| Exit::of(&it.promotion.state));
    let blocked = plan.scopes.iter().any(|it| !it.blockers.is_empty()).then_some(Exit::Refused);
    Ok(exits.chain(blocked).max_by_key(|exit| exit.code()).unwrap_or(Exit::Done))
}

/// Shows and signs the statement of a planned move, and returns the log index of the signature. Returns `None` if the
/// caller's signature would not count.
async fn sign(
    promotion: &Promotion,
    plan: &RegionFailover,
    reason: &str,
    context: &mut Context,
) -> Result<Option<u64>, Failure> {
    let opened = (&promotion.scope, &promotion.to, promotion.kind, promotion.bound.plan);
    if !movable_scopes(plan)
        .any(|(it, target)| (&it.scope, &target.to, target.kind, target.plan) == opened)
    {
        return Err(other_move(promotion));
    }
    // Each signature needs its own idempotency key.
    let client = context.client.clone().with_request(None);
    let checked = signing::prepare(&client, &Terms::promotion(promotion), Purpose::Approve).await?;
    let Some(checked) = checked.filter(|it| !it.status.your_keys.is_empty()) else {
        if promotion.approvals.is_empty() {
            context.screen.print_stderr(format_args!(
                "your request counts as no approval of {}",
                promotion.id
            ));
        }
        return Ok(None);
    };
    print_statement(&checked, &mut context.screen);
    let key = checked.key(&context.key_file()?)?;
    Ok(Some(checked.sign(&client, &key, Some(reason.to_owned())).await?.index))
}

fn movable_scopes(
    plan: &RegionFailover,
) -> impl Iterator<Item = (&ScopeFailover, &FailoverTarget)> {
    let unblocked = plan.scopes.iter().filter(|it| it.blockers.is_empty());
    unblocked.filter_map(|it| Some((it, it.target.as_ref()?)))
}

/// Returns the hash for `--plan`. It omits hot scopes, which fail over automatically.
fn plan_hash(plan: &RegionFailover) -> String {
    let stored = movable_scopes(plan)
        .filter(|(it, _)| it.scope.tier != cryptorun_core::model::scope::Tier::Hot);
    Hash::of(stored.map(|(_, target)| target.plan.to_string()).collect::<String>().as_bytes())
        .short()
}

fn format_moves(RegionFailover { region, scopes }: &RegionFailover) -> String {
    if scopes.is_empty() {
        return format!("no scope is assigned to {region}\n");
    }
    let line = |ScopeFailover { scope, target, blockers }: &ScopeFailover| match target {
        None => format!("  {scope} stays: no other region has a copy\n"),
        Some(_) if !blockers.is_empty() => {
            format!("  {scope} cannot move: {}\n", blockers.join("; "))
        }
        Some(FailoverTarget { to, kind, loss, approved_by, .. }) => {
            let approvals: String =
                approved_by.iter().map(|user| format!(", approved by {user}")).collect();
            format!(
                "  {scope} → {to} ({kind}), possible loss: {}{approvals}\n",
                loss.describe(scope.tier)
            )
        }
    };
    scopes.iter().map(line).collect()
}

/// Returns the newest promotion out of the region for each planned move.
async fn fetch_promotions(
    plan: &RegionFailover,
    index: u64,
    context: &Context,
) -> Result<Vec<PromotionStatus>, Failure> {
    let all: Vec<PromotionStatus> =
        context.client.get(&format!("/v1/promotions?wait_index={index}")).await?;
    let newest = |(planned, target): (&ScopeFailover, &FailoverTarget)| {
        let is_planned = |it: &Promotion| match target.promotion {
            Some(id) => it.id == id,
            None => it.scope == planned.scope && it.from == plan.region,
        };
        all.iter().find(|it| is_planned(&it.promotion)).cloned()
    };
    Ok(movable_scopes(plan).filter_map(newest).collect())
}

async fn wait(
    mut all: Vec<PromotionStatus>,
    wait: &WaitArgs,
    context: &Context,
) -> Result<Vec<PromotionStatus>, Failure> {
    let (begun, spinner) = (Instant::now(), follow::spinner(context));
    while all.iter().any(|it| it.promotion.is_open())
        && wait.timeout.is_none_or(|limit| begun.elapsed() < limit)
    {
        tokio::time::sleep(super::POLL_INTERVAL).await;
        for status in &mut all {
            let id: PromotionId = status.promotion.id;
            match follow::fetch(id, None, context).await {
                Ok(now) => *status = now,
                Err(Failure::Unreachable { .. }) => {} // Keep polling: the cluster is briefly unreachable while the Raft leader changes.
                Err(failure) => return Err(failure),
            }
        }
    }
    spinner.iter().for_each(indicatif::ProgressBar::finish_and_clear);
    Ok(all)
}

fn format_outcome(PromotionStatus { promotion, .. }: &PromotionStatus) -> String {
    format!("{} → {}: {}", promotion.scope, promotion.to, state(promotion))
}
