//! `deny`: denies a promotion or a rule change, with a reason.

use crate::{CommandResult, Context};
use clap::Args;
use cryptorun_core::model::statement::ProposalId;
use cryptorun_view::args::parse_proposal;

#[derive(Clone, Debug, Args)]
pub struct Deny {
    /// Promotion or rule change, such as P-7 or R-7
    #[arg(value_parser = parse_proposal)]
    id: ProposalId,
    /// Reason, for the audit log; prompted for on a terminal
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

pub async fn run(args: Deny, context: &mut Context) -> CommandResult {
    let action = match args.id {
        ProposalId::Promotion(id) => format!("denying {id}"),
        ProposalId::Rule(id) => format!("denying {id}"),
    };
    let reason = super::require_reason(args.reason, &action, context)?;
    super::cancel::end_request(args.id, "deny", Some(reason), context).await
}
