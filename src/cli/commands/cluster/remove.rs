//! `cluster remove`: removes a node from the cluster permanently.

use crate::{CommandResult, Context, Exit};
use clap::Args;
use cryptorun_client::api::transport::Method;
use std::time::Duration;

/// Request timeout. Allows for two commits and for finding the leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);

#[derive(Clone, Debug, Args)]
pub struct Remove {
    /// Number of the node; it cannot be used again
    #[arg(long, value_name = "N")]
    node: u64,
}

pub async fn run(args: Remove, context: &mut Context) -> CommandResult {
    let node = args.node;
    let client = context.client.clone().with_attempt(REQUEST_TIMEOUT);
    let path = format!("/v1/cluster/members/{node}");
    let accepted = client.change(Method::Delete, &path, &()).await?;
    context.show(&accepted, |_, _| {
        format!("node {node} was removed\ncheck with: cryptorun cluster nodes\n")
    })?;
    Ok(Exit::Done)
}
