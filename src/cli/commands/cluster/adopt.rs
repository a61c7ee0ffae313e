//! `cluster adopt`: a newly initialized cluster takes over the data that its workers already have.

use crate::CommandResult;
use crate::commands::replication::{require_reason, rules};
use crate::invocation::Context;
use clap::Args;
use cryptorun_client::api::transport::Method;
use cryptorun_core::wire::{RuleAsked, RuleRequest};
use cryptorun_view::exit::Exit;

#[derive(Clone, Debug, Args)]
pub struct Adopt {
    /// Reason, for the audit log; the earlier cluster's nodes must be gone for good
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

pub async fn run(args: Adopt, context: &mut Context) -> CommandResult {
    let reason = Some(require_reason(args.reason, "an adoption", context)?);
    let request = RuleRequest { change: RuleAsked::Adopt, reason };
    let accepted = context.client.change(Method::Post, "/v1/rules", &request).await?;
    let (id, missing) = rules::id_and_missing_approvals(&accepted)?;
    context
        .show(&accepted, |_, _| rules::requested_message(id, missing, "adopt the workers' data"))?;
    Ok(if missing > 0 { Exit::Pending } else { Exit::Done })
}
