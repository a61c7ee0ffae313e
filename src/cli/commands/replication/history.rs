//! `history`: lists promotions, or shows one promotion or rule change in detail.

use super::{follow, rules};
use crate::{CommandResult, Context, Exit};
use clap::Args;
use cryptorun_core::model::statement::ProposalId;
use cryptorun_core::wire::{PromotionStatus, Status};
use cryptorun_view::args::{ScopeFilter, parse_proposal};
use cryptorun_view::render::promotion as render;

#[derive(Clone, Debug, Args)]
pub struct History {
    /// Promotion or rule change, such as P-7 or R-7; without it, list all promotions
    #[arg(value_parser = parse_proposal)]
    id: Option<ProposalId>,
    #[command(flatten)]
    scopes: ScopeFilter,
}

pub async fn run(args: History, context: &mut Context) -> CommandResult {
    match args.id {
        Some(ProposalId::Promotion(id)) => {
            let status = follow::fetch(id, None, context).await?;
            context.show(&status, |status, _| render::details(status))?;
            return Ok(Exit::Done);
        }
        Some(ProposalId::Rule(id)) => return rules::show(id, context).await,
        None => {}
    }
    let mut all: Vec<PromotionStatus> = context.client.get("/v1/promotions").await?;
    let total = all.len();
    all.retain(|status| args.scopes.matches(&status.promotion.scope));
    if all.is_empty() && (args.scopes.tier.is_some() || args.scopes.group.is_some()) {
        let status: Status = context.client.get("/v1/status").await?;
        args.scopes.require_match(status.scopes.iter().map(|scope| &scope.scope))?;
    }
    context.show(&all, |all, screen| match all.is_empty() {
        true if total > 0 => "this scope has no promotions\n".to_owned(),
        true => "there are no promotions\n".to_owned(),
        false => render::table(all, &screen.terminal),
    })?;
    Ok(Exit::Done)
}
