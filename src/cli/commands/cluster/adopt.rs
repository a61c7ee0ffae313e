//! `cluster adopt`: a newly initialized cluster takes over the data that its workers already have.

use crate::Ended;
use crate::commands::replication::{reason_needed, rules};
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

pub async fn run(args: Adopt, context: &mut Context) -> Ended {
    let reason = Some(reason_needed(args.reason, "an adoption", context)?);
    let request = RuleRequest { change: RuleAsked::Adopt, reason };
    let accepted = context.client.change(Method::Post, "/v1/rules", &request).await?;
    let (id, missing) = rules::asked(&accepted)?;
    context.show(&accepted, |_, _| rules::waits(id, missing, "adopt the workers' data"))?;
    Ok(if missing > 0 { Exit::Pending } else { Exit::Done })
}
