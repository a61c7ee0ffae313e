//! `cancel`: cancels a request that the caller made or approved.

use super::{follow, rules};
use crate::CommandResult;
use crate::invocation::Context;
use clap::Args;
use cryptorun_client::api::transport::Method;
use cryptorun_core::model::promotion::PromotionId;
use cryptorun_core::wire::ReasonRequest;
use cryptorun_view::args::ProposalId;
use cryptorun_view::exit::Exit;
use cryptorun_view::render::promotion as render;
use std::str::FromStr;

#[derive(Clone, Debug, Args)]
pub struct Cancel {
    /// Promotion or rule change, such as P-7 or R-7
    #[arg(value_parser = ProposalId::from_str)]
    id: ProposalId,
    /// Reason, for the audit log
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

pub async fn run(args: Cancel, context: &mut Context) -> CommandResult {
    match args.id {
        ProposalId::Promotion(id) => cancel(id, args.reason, context).await,
        ProposalId::Rule(id) => rules::cancel(id, args.reason, context).await,
    }
}

async fn cancel(id: PromotionId, reason: Option<String>, context: &mut Context) -> CommandResult {
    let path = format!("/v1/promotions/{id}/cancel");
    let accepted = context.client.change(Method::Post, &path, &ReasonRequest { reason }).await?;
    if let Some(status) = follow::read_back(id, accepted.index, context).await? {
        context.show(&status, |status, _| format!("{}\n", render::state(&status.promotion)))?;
    }
    Ok(Exit::Done)
}
