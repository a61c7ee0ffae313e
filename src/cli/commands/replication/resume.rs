//! `resume`: ends a pause early.

use crate::{CommandResult, Context, Exit, Failure};
use clap::Args;
use cryptorun_client::api::transport::Method;
use cryptorun_core::model::command::Outcome;
use cryptorun_core::wire::{Accepted, Status};
use cryptorun_view::args::ScopeArgs;

#[derive(Clone, Debug, Args)]
pub struct Resume {
    #[command(flatten)]
    scope: ScopeArgs,
}

pub async fn run(args: Resume, context: &mut Context) -> CommandResult {
    let path = format!("/v1/pauses?{}", args.scope.query());
    let accepted = match context.client.change(Method::Delete, &path, &()).await {
        Ok(accepted) => accepted,
        // Treat the refusal as success if the pause has already expired or another user has ended it.
        Err(Failure::Refused(_)) if is_unpaused(&args.scope, context).await => {
            Accepted { index: 0, outcome: Outcome::Done }
        }
        Err(failure) => return Err(failure),
    };
    let scope = args.scope.id();
    context.show(&accepted, |_, _| format!("{scope} is not paused\n"))?;
    Ok(Exit::Done)
}

/// Returns whether the scope exists and is not paused.
async fn is_unpaused(scope: &ScopeArgs, context: &Context) -> bool {
    let Ok(status) = context.client.get::<Status>("/v1/status").await else { return false };
    let known = scope.id().resolve(status.scopes.iter().map(|it| &it.scope));
    known.is_ok_and(|id| status.scopes.iter().any(|it| it.scope == id && it.pause.is_none()))
}
