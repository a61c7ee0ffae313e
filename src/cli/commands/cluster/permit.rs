//! Sends a change of the voters, and requests its approval if the cluster requires one.

use crate::commands::replication::rules;
use crate::{CommandResult, Context, Exit, Failure};
use cryptorun_client::api::transport::Method;
use cryptorun_core::model::membership::MemberChange;
use cryptorun_core::model::restore::NodeAddress;
use cryptorun_core::model::rules::RuleDiff;
use cryptorun_core::wire::{Accepted, AddMemberRequest, NodeSeen, RuleAsked};
use cryptorun_view::workers::resolve_region;
use std::time::Duration;

/// Request timeout. The new node receives the whole state within this one request.
const ADD_TIMEOUT: Duration = Duration::from_secs(110);
/// Request timeout. Allows for two commits and for finding the leader.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(40);

pub enum VoterChange {
    Add(AddMemberRequest),
    Remove(u64),
}

/// Carries out a change and prints `done`, or prints the rule change that it waits for.
pub async fn run(
    change: VoterChange,
    reason: Option<String>,
    done: String,
    context: &mut Context,
) -> CommandResult {
    let accepted = match change.send(context).await {
        Err(Failure::Refused(problem)) if problem.name() == "approval_required" => {
            let permit = change.permit(context).await?;
            let (asked, diff) = (RuleAsked::Members(permit.clone()), RuleDiff::Members(permit));
            if let Some(exit) = rules::request_permit(asked, diff, reason, context).await? {
                return Ok(exit);
            }
            change.send(context).await?
        }
        other => other?,
    };
    context.show(&accepted, |_, _| done)?;
    Ok(Exit::Done)
}

impl VoterChange {
    async fn send(&self, context: &Context) -> Result<Accepted, Failure> {
        let client = context.client.clone();
        match self {
            Self::Add(body) => {
                client
                    .with_attempt(ADD_TIMEOUT)
                    .change(Method::Post, "/v1/cluster/members", body)
                    .await
            }
            Self::Remove(node) => {
                let path = format!("/v1/cluster/members/{node}");
                client.with_attempt(REMOVE_TIMEOUT).change(Method::Delete, &path, &()).await
            }
        }
    }

    async fn permit(&self, context: &Context) -> Result<MemberChange, Failure> {
        match self {
            Self::Add(AddMemberRequest { node, region, raft, api, .. }) => {
                let typed = region.as_str().into();
                let region = resolve_region(Some(&typed), &context.client).await?.unwrap_or(typed);
                Ok(MemberChange::Set(NodeAddress {
                    region,
                    node: *node,
                    raft: raft.clone(),
                    api: api.clone(),
                }))
            }
            Self::Remove(node) => {
                let members: Vec<NodeSeen> = context.client.get("/v1/cluster/nodes").await?;
                let member = members.into_iter().find(|member| member.node == *node);
                let member =
                    member.ok_or_else(|| Failure::usage(format!("node {node} is not a member")))?;
                Ok(MemberChange::Remove { region: member.region, node: *node })
            }
        }
    }
}
