//! `emergency`: moves a scope from a lost holder when the possible loss is large, old or unknown.

use super::request::{self, PromotionArgs};
use crate::{CommandResult, Context};
use clap::Args;
use cryptorun_core::model::promotion::Kind;

#[derive(Clone, Debug, Args)]
pub struct Emergency {
    #[command(flatten)]
    request: PromotionArgs,
}

pub async fn run(args: Emergency, context: &mut Context) -> CommandResult {
    request::run("emergency", Some(Kind::Emergency), None, args.request, context).await
}
