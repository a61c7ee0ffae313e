//! `status`: shows the active incidents and the table of scopes.

use crate::{CommandResult, Context, Exit, Failure};
use clap::Args;
use cryptorun_core::machine::diagnose::Class;
use cryptorun_core::types::region::{RegionName, resolve};
use cryptorun_core::wire::{RegionStatus, Status as StatusResponse};
use cryptorun_view::args::{Format, ScopeFilter};
use cryptorun_view::render::{incident, status as render};
use std::time::Duration;

/// Refresh interval of `--watch`.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);
const LOCAL_VIEW_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, Args)]
pub struct Status {
    #[command(flatten)]
    scopes: ScopeFilter,
    /// Show only this region's copies, in detail
    #[arg(long, value_parser = cryptorun_view::args::parse_region)]
    region: Option<RegionName>,
    /// Refresh every two seconds
    #[arg(long, short)]
    watch: bool,
    /// Query only the first endpoint, which needs no quorum, and show how stale its data is
    #[arg(long)]
    local: bool,
    /// List the individual symptoms behind each incident
    #[arg(long)]
    symptoms: bool,
    /// Exit 1 if anything needs attention
    #[arg(long)]
    check: bool,
}

pub async fn run(args: Status, context: &mut Context) -> CommandResult {
    if args.local {
        context.client = context.client.local();
    }
    loop {
        let result = show_once(&args, context).await;
        if !args.watch {
            return result;
        }
        match result {
            Ok(_) => {}
            // `--watch` reports an outage and keeps polling.
            Err(failure @ Failure::Unreachable { .. }) => context.screen.print_failure(&failure),
            Err(failure) => return Err(failure),
        }
        tokio::time::sleep(WATCH_INTERVAL).await;
    }
}

async fn show_once(args: &Status, context: &mut Context) -> CommandResult {
    let consistency = if args.local { "stale" } else { "linearizable" };
    let mut answer: StatusResponse =
        match context.client.get(&format!("/v1/status?consistency={consistency}")).await {
            Err(failure @ Failure::Unreachable { .. }) if !args.local => {
                show_lost_quorum(context).await;
                return Err(failure);
            }
            other => other?,
        };
    let region = match &args.region {
        Some(typed) => Some(resolve_region(typed, &answer, consistency, context).await?),
        None => None,
    };
    args.scopes.require_match(answer.scopes.iter().map(|scope| &scope.scope))?;
    answer.scopes.retain(|scope| {
        args.scopes.matches(&scope.scope)
            && region.as_ref().is_none_or(|r| scope.regions.contains_key(r))
    });
    if args.watch && context.format == Format::Table {
        context.screen.clear()?;
    }
    context.show(&answer, |answer, screen| {
        render::status(answer, region.as_ref(), &screen.terminal)
            + &render::symptoms(answer, args.symptoms, &screen.terminal)
    })?;
    Ok(if args.check && !render::is_healthy(&answer) { Exit::CheckFailed } else { Exit::Done })
}

/// Prints that the cluster has lost its quorum, if a node still responds and reports that. The table of scopes is
/// omitted, because that node's data is stale.
async fn show_lost_quorum(context: &mut Context) {
    let client = context.client.clone().within(LOCAL_VIEW_TIMEOUT);
    let Ok(mut view) = client.get::<StatusResponse>("/v1/status?consistency=stale").await else {
        return;
    };
    view.incidents.retain(|it| it.symptoms.contains(&Class::IsolatedSelf));
    if !view.incidents.is_empty() {
        view.todo.clear();
        let summary = incident::summary(&view, &context.screen.terminal);
        context.screen.print_stderr(summary.trim_end());
    }
}

/// Resolves a region name or alias. Only the server knows the aliases.
async fn resolve_region(
    typed: &RegionName,
    answer: &StatusResponse,
    consistency: &str,
    context: &Context,
) -> Result<RegionName, Failure> {
    if answer.scopes.iter().any(|scope| scope.regions.contains_key(typed)) {
        return Ok(typed.clone());
    }
    let regions: Vec<RegionStatus> =
        context.client.get(&format!("/v1/regions?consistency={consistency}")).await?;
    let known = regions.into_iter().map(|r| (r.region, r.aliases)).collect();
    resolve(typed.as_str(), &known).map_err(Failure::usage)
}
