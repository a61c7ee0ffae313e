//! `explain`: shows why a scope can or cannot move, and which command to run.

use crate::{CommandResult, Context, Exit};
use clap::Args;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::Explanation;
use cryptorun_view::args::ScopeArgs;
use cryptorun_view::client::query;
use cryptorun_view::render::decision;

#[derive(Clone, Debug, Args)]
pub struct Explain {
    #[command(flatten)]
    scope: ScopeArgs,
    /// Target region
    #[arg(long, visible_alias = "to", value_name = "REGION", value_parser = cryptorun_view::args::parse_region)]
    target: RegionName,
}

pub async fn run(args: Explain, context: &mut Context) -> CommandResult {
    let path = format!("/v1/explain?{}&target={}", args.scope.query(), query(args.target.as_str()));
    let answer: Explanation = context.client.get(&path).await?;
    context.show(&answer, |answer, _| decision::explanation(answer))?;
    Ok(Exit::Done)
}
