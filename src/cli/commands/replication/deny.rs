//! `deny`: denies a promotion or a rule change, with a reason.

use super::{follow, rules};
use crate::Ended;
use crate::invocation::Context;
use clap::Args;
use cryptorun_client::api::transport::Method;
use cryptorun_core::model::promotion::PromotionId;
use cryptorun_core::wire::ReasonRequest;
use cryptorun_view::args::Proposal;
use cryptorun_view::exit::Exit;
use cryptorun_view::render::promotion as render;
use std::str::FromStr;

#[derive(Clone, Debug, Args)]
pub struct Deny {
    /// Promotion or rule change, such as P-7 or R-7
    #[arg(value_parser = Proposal::from_str)]
    id: Proposal,
    /// Reason, for the audit log; prompted for on a terminal
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

pub async fn run(args: Deny, context: &mut Context) -> Ended {
    match args.id {
        Proposal::Promotion(id) => deny(id, args.reason, context).await,
        Proposal::Rule(id) => rules::deny(id, args.reason, context).await,
    }
}

async fn deny(id: PromotionId, reason: Option<String>, context: &mut Context) -> Ended {
    let reason = Some(super::reason_needed(reason, &format!("denying {id}"), context)?);
    let path = format!("/v1/promotions/{id}/deny");
    let accepted = context.client.change(Method::Post, &path, &ReasonRequest { reason }).await?;
    if let Some(status) = follow::after(id, accepted.index, context).await? {
        context.show(&status, |status, _| format!("{}\n", render::state(&status.promotion)))?;
    }
    Ok(Exit::Done)
}
