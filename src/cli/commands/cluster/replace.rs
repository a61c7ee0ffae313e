//! `cluster replace`: replaces a lost or wiped node with a new one that has an empty disk.

use super::permit::{self, VoterChange};
use crate::commands::roster::keys::unlisted_workers;
use crate::commands::roster::request_change;
use crate::commands::roster::set::worker_key;
use crate::commands::signing::current_roster;
use crate::{CommandResult, Context, Failure};
use clap::Args;
use cryptorun_core::model::config::{ClusterConfig, RegionConfig};
use cryptorun_core::model::restore::NodeAddress;
use cryptorun_core::model::roster::change::RosterChange;
use cryptorun_core::model::session::split_worker_name;
use cryptorun_core::model::tls_key::TlsKeys;
use cryptorun_core::types::region::{RegionName, resolve};
use cryptorun_core::types::ssh::PublicKey;
use cryptorun_core::wire::{AddMemberRequest, NodeSeen};
use cryptorun_view::signing::fetch_roster;
use std::collections::BTreeMap;
use std::time::Duration;

/// A node that has just started contacts its peers within a few seconds.
const ASK_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Args)]
pub struct Replace {
    /// Let this region's wiped or replaced host rejoin, with its node's number and addresses and its workers' new keys
    #[arg(long, value_name = "REGION", value_parser = cryptorun_view::args::parse_region,
                    conflicts_with_all = ["old", "node", "raft", "api"])]
    region: Option<RegionName>,
    /// Number of the node to replace
    #[arg(long, value_name = "N", required_unless_present = "region")]
    old: Option<u64>,
    /// Number of the new node, never used before
    #[arg(long, value_name = "N", required_unless_present = "region")]
    node: Option<u64>,
    /// Raft address of the new node
    #[arg(long, value_name = "HOST:PORT", required_unless_present = "region")]
    raft: Option<String>,
    /// Admin API address of the new node
    #[arg(long, value_name = "HOST:PORT", required_unless_present = "region")]
    api: Option<String>,
    /// Reason, for the audit log, if the change needs approval
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

pub async fn run(args: Replace, context: &mut Context) -> CommandResult {
    let (Some(old), Some(node), Some(raft), Some(api)) = (args.old, args.node, args.raft, args.api)
    else {
        return rejoin(args.region.unwrap_or("".into()), args.reason, context).await;
    };
    let members: Vec<NodeSeen> = context.client.get("/v1/cluster/nodes").await?;
    let at = |number| members.iter().find(|member| member.node == number);
    // Look up the new node too: if the command is repeated after it succeeded, the old node is no longer a member.
    let Some(there) = at(old).or_else(|| at(node)) else {
        let known: Vec<String> = members.iter().map(|member| member.node.to_string()).collect();
        return Err(Failure::usage_hint(
            format!("node {old} is not a member; members are {}", known.join(", ")),
            "check with: cryptorun cluster nodes",
        ));
    };
    let body = AddMemberRequest {
        node,
        region: there.region.to_string(),
        raft,
        api,
        replaces: at(old).map(|_| old),
    };
    let done =
        format!("node {node} has replaced node {old}\ncheck with: cryptorun cluster nodes\n");
    permit::run(VoterChange::Add(body), args.reason, done, context).await
}

/// Requests everything that a region's new host needs as one change.
async fn rejoin(typed: RegionName, reason: Option<String>, context: &mut Context) -> CommandResult {
    let mut config: ClusterConfig = context.client.get("/v1/config").await?;
    let region = resolve(typed.as_str(), &config.region_aliases()).map_err(Failure::usage)?;
    let known = config
        .regions
        .remove(&region)
        .ok_or_else(|| Failure::usage(format!("no region {region}")))?;
    let RegionConfig { node, raft, api, .. } = known;
    context.screen.print_stderr(format_args!("waiting for node {node} in {region} to ask"));
    let asked = tokio::time::timeout(ASK_TIMEOUT, wait_until_wiped(node, context)).await;
    asked.map_err(|_| {
        Failure::check_hint(
            format!("node {node} in {region} has not asked to rejoin with an empty disk"),
            format!("install its host first: cryptorun deploy apply --host {region}"),
        )
    })??;
    let workers = new_workers(&region, context).await?;
    if !workers.is_empty() {
        let node = Some(NodeAddress { region, node, raft, api });
        let change = RosterChange::Admit { workers, tls_keys: TlsKeys::new(), node };
        return request_change(change, reason, context).await;
    }
    let body = AddMemberRequest { node, region: region.to_string(), raft, api, replaces: None };
    let done = format!("node {node} has rejoined\ncheck with: cryptorun cluster nodes\n");
    permit::run(VoterChange::Add(body), reason, done, context).await
}

/// Also returns if the node is no member, as after an interrupted attempt.
async fn wait_until_wiped(node: u64, context: &Context) -> Result<(), Failure> {
    loop {
        let members: Vec<NodeSeen> = context.client.get("/v1/cluster/nodes").await?;
        if members.iter().all(|it| it.node != node || it.is_wiped) {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Returns the keys that a region's workers have offered in place of their listed ones.
async fn new_workers(
    region: &RegionName,
    context: &mut Context,
) -> Result<BTreeMap<String, PublicKey>, Failure> {
    let Some(roster) = current_roster(context).await? else { return Ok(BTreeMap::new()) };
    let status = fetch_roster(&context.client).await?;
    let is_replacement = |name: &&String| {
        split_worker_name(name).0 == Some(region.as_str())
            && roster.workers().is_some_and(|it| it.contains_key(*name))
    };
    let names = unlisted_workers(&status).into_iter().map(|it| &it.worker).filter(is_replacement);
    names.map(|it| Ok((it.clone(), worker_key(it, None, &status)?))).collect()
}
