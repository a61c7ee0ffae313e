//! `emergency`: moves a scope from a lost holder when the possible loss is large, old or unknown.

use super::request::{self, Request};
use crate::Ended;
use crate::invocation::Context;
use clap::Args;
use cryptorun_core::model::promotion::Kind;

#[derive(Clone, Debug, Args)]
pub struct Emergency {
    #[command(flatten)]
    request: Request,
}

pub async fn run(args: Emergency, context: &mut Context) -> Ended {
    request::run("emergency", Some(Kind::Emergency), None, args.request, context).await
}
