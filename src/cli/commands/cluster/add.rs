//! `cluster add`: adds a node with an empty disk as a learner, which becomes a voter once it has caught up.

use super::permit::{self, VoterChange};
use crate::{CommandResult, Context, Failure};
use clap::Args;
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::types::region::{RegionName, resolve};
use cryptorun_core::wire::AddMemberRequest;

#[derive(Clone, Debug, Args)]
pub struct Add {
    /// Region of the new node
    #[arg(long, value_name = "REGION", value_parser = cryptorun_view::args::parse_region)]
    region: RegionName,
    /// Node number; a wiped node needs a new one [default: the region's, from the configuration]
    #[arg(long, value_name = "N")]
    node: Option<u64>,
    /// Raft address [default: from the configuration]
    #[arg(long, value_name = "HOST:PORT")]
    raft: Option<String>,
    /// Admin API address [default: from the configuration]
    #[arg(long, value_name = "HOST:PORT")]
    api: Option<String>,
    /// Reason, for the audit log, if the change needs approval
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

pub async fn run(args: Add, context: &mut Context) -> CommandResult {
    let (node, raft, api) = match (args.node, args.raft, args.api) {
        (Some(node), Some(raft), Some(api)) => (node, raft, api),
        (node, raft, api) => {
            let mut config: ClusterConfig = context.client.get("/v1/config").await?;
            let unknown = |why: String| {
                Failure::usage_hint(why, "add the region first: cryptorun config apply FILE")
            };
            let name = resolve(args.region.as_str(), &config.region_aliases())
                .map_err(|why| unknown(why.to_string()))?;
            let known =
                config.regions.remove(&name).ok_or_else(|| unknown(format!("no region {name}")))?;
            (node.unwrap_or(known.node), raft.unwrap_or(known.raft), api.unwrap_or(known.api))
        }
    };
    let body =
        AddMemberRequest { node, region: args.region.to_string(), raft, api, replaces: None };
    let done = format!("node {node} has joined\ncheck with: cryptorun cluster status\n");
    permit::run(VoterChange::Add(body), args.reason, done, context).await
}
