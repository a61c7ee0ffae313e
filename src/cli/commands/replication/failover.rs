//! `failover`: requests a promotion. The scope's state determines its kind (switchover, failover or emergency), unless
//! `--kind` requires a specific kind.

use super::request::{self, PromotionArgs};
use crate::{CommandResult, Context};
use clap::Args;
use cryptorun_core::model::promotion::Kind;
use std::str::FromStr;

#[derive(Clone, Debug, Args)]
pub struct Failover {
    #[command(flatten)]
    request: PromotionArgs,
    /// Required kind: switchover, failover or emergency; refused if the scope's state needs another
    #[arg(long, value_parser = Kind::from_str)]
    kind: Option<Kind>,
}

pub async fn run(args: Failover, context: &mut Context) -> CommandResult {
    request::run("failover", args.kind, None, args.request, context).await
}
