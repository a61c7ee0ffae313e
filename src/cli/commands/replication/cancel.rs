//! `cancel`: cancels a request that the caller made or approved.

use super::{follow, rules};
use crate::{CommandResult, Context, Exit};
use clap::Args;
use cryptorun_core::model::statement::ProposalId;
use cryptorun_core::wire::ReasonRequest;
use cryptorun_view::args::parse_proposal;
use cryptorun_view::render::promotion as render;

#[derive(Clone, Debug, Args)]
pub struct Cancel {
    /// Promotion or rule change, such as P-7 or R-7
    #[arg(value_parser = parse_proposal)]
    id: ProposalId,
    /// Reason, for the audit log
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

pub async fn run(args: Cancel, context: &mut Context) -> CommandResult {
    end_request(args.id, "cancel", args.reason, context).await
}

/// Cancels or denies a request, as `verb` says, and prints its new state.
pub(super) async fn end_request(
    id: ProposalId,
    verb: &str,
    reason: Option<String>,
    context: &mut Context,
) -> CommandResult {
    match id {
        ProposalId::Rule(id) => _ = rules::post_action(id, verb, reason, context).await?,
        ProposalId::Promotion(id) => {
            let path = format!("/v1/promotions/{id}/{verb}");
            let accepted = context.post(&path, &ReasonRequest { reason }).await?;
            if let Some(status) = follow::fetch_after_commit(id, accepted.index, context).await? {
                context.show(&status, |status, _| render::state(&status.promotion) + "\n")?;
            }
        }
    }
    Ok(Exit::Done)
}
