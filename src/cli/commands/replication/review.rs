//! `review`: records a second approver's review of a break-glass promotion.

use crate::commands::signing::Approval;
use crate::{CommandResult, Context, Exit};
use clap::Args;
use cryptorun_core::model::promotion::PromotionId;
use cryptorun_core::model::statement::Purpose;
use cryptorun_view::signing::Terms;

#[derive(Clone, Debug, Args)]
pub struct Review {
    /// Promotion, such as P-7
    #[arg(value_name = "P-n")]
    id: PromotionId,
    /// Conclusion of the review; prompted for on a terminal
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

pub async fn run(args: Review, context: &mut Context) -> CommandResult {
    let id = args.id;
    let reason = Some(super::require_reason(args.reason, &format!("reviewing {id}"), context)?);
    let approval = Approval::prepare(&Terms::Review(id), Purpose::Review, context).await?;
    let accepted = approval.send(reason, context).await?;
    context.show(&accepted, |_, _| format!("{id} is reviewed\n"))?;
    Ok(Exit::Done)
}
