//! `switchover`: moves a scope from a healthy holder without loss, or leaves it with that holder.

use super::request::{self, MoveSchedule, PromotionArgs};
use crate::{CommandResult, Context};
use clap::Args;
use cryptorun_core::model::promotion::Kind;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_view::args::parse_span;
use std::time::Duration;

#[derive(Clone, Debug, Args)]
pub struct Switchover {
    #[command(flatten)]
    request: PromotionArgs,
    /// Collect approvals now and move at this time, such as 2026-01-10T02:00:00Z; retried for 30 minutes
    #[arg(long, value_name = "TIME", value_parser = WallTime::parse)]
    at: Option<WallTime>,
    /// Make it a drill that returns and recurs at this interval, such as 7d; `replication cancel` ends it
    #[arg(long, value_name = "DURATION", requires = "at", value_parser = parse_span)]
    every: Option<Duration>,
    /// Time within which each drill starts and returns; 30m by default
    #[arg(long, value_name = "DURATION", requires = "every", value_parser = parse_span)]
    window: Option<Duration>,
}

pub async fn run(args: Switchover, context: &mut Context) -> CommandResult {
    let [every, window] = [args.every, args.window].map(|it| it.map(Millis::from));
    let schedule = args.at.map(|at| MoveSchedule { at, every, window });
    request::run("switchover", Some(Kind::Switchover), schedule, args.request, context).await
}
