//! `cluster adopt`: a newly initialized cluster takes over the data that its workers already have.

use crate::commands::replication::{require_reason, rules};
use crate::{CommandResult, Context};
use clap::Args;
use cryptorun_core::model::rules::RuleDiff;
use cryptorun_core::wire::{RuleAsked, RuleRequest};

#[derive(Clone, Debug, Args)]
pub struct Adopt {
    /// Reason, for the audit log; the earlier cluster's nodes must be gone for good
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

pub async fn run(args: Adopt, context: &mut Context) -> CommandResult {
    let reason = Some(require_reason(args.reason, "an adoption", context)?);
    let request = RuleRequest { change: RuleAsked::Adopt, reason };
    rules::request(request, RuleDiff::Adopt, "adopt the workers' data", context).await
}
