//! `switchover`: moves a scope from a healthy holder without loss, or leaves it with that holder.

use super::request::{self, PromotionArgs};
use crate::{CommandResult, Context};
use clap::Args;
use cryptorun_core::model::promotion::Kind;
use cryptorun_core::types::time::WallTime;

#[derive(Clone, Debug, Args)]
pub struct Switchover {
    #[command(flatten)]
    request: PromotionArgs,
    /// Collect approvals now and move at this time, such as 2026-01-10T02:00:00Z; retried for 30 minutes
    #[arg(long, value_name = "TIME", value_parser = WallTime::parse)]
    at: Option<WallTime>,
}

pub async fn run(args: Switchover, context: &mut Context) -> CommandResult {
    request::run("switchover", Some(Kind::Switchover), args.at, args.request, context).await
}
