//! `refusals`: explains why an unhealthy scope did not move.

use crate::{CommandResult, Context, Exit};
use clap::Args;
use cryptorun_core::wire;
use cryptorun_view::args::{ScopeArgs, TimeWindow};
use cryptorun_view::client::query;
use cryptorun_view::render::decision;
use std::str::FromStr;

#[derive(Clone, Debug, Args)]
pub struct Refusals {
    #[command(flatten)]
    scope: ScopeArgs,
    /// Time window, such as 2025-01-01T00:00:00Z/2025-01-01T06:00:00Z [default: the last day]
    #[arg(long, value_name = "START/END", value_parser = TimeWindow::from_str)]
    window: Option<TimeWindow>,
}

pub async fn run(args: Refusals, context: &mut Context) -> CommandResult {
    let window = args.window.map_or(String::new(), |TimeWindow { start, end }| {
        format!("&since={}&until={}", query(&start.to_string()), query(&end.to_string()))
    });
    let path = format!("/v1/refusals?{}{window}", args.scope.query());
    let found: wire::Refusals = context.client.get(&path).await?;
    context.show(&found, |found, _| decision::refusals(found))?;
    Ok(if found.covered.is_none() { Exit::CheckFailed } else { Exit::Done })
}
