//! A scripted operator, who reads `status` and runs each advised command with a second approver.

use crate::api_client;
use crate::cluster::{Cluster, NODES, region};
use crate::invariants::Violation;
use crate::network::USER;
use crate::world::World;
use cryptorun_control::caller::Caller;
use cryptorun_control::problem::RequestFailure;
use cryptorun_control::service::{ReadQuery, Service};
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::promotion::PromotionId;
use cryptorun_core::model::scope::Tier;
use cryptorun_core::wire::{PromotionRequest, ReasonRequest, RegionFailoverRequest, Status};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

const LOOK_INTERVAL: Duration = Duration::from_secs(20);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const REASON: &str = "as advised";

pub(super) struct Operator {
    world: Arc<World>,
    /// In the other runs, outages last as long as their faults.
    runs_commands: bool,
    next_look: Duration,
    pub has_moved_a_scope: bool,
}

enum CommandError {
    Refused(String),
    /// The cluster could not decide, which is no fault of the advice.
    Unavailable,
}

impl From<RequestFailure> for CommandError {
    fn from(failure: RequestFailure) -> Self {
        match failure.status() {
            400..500 => Self::Refused(failure.to_string()),
            _ => Self::Unavailable,
        }
    }
}

impl Operator {
    pub fn new(world: &Arc<World>) -> Self {
        let runs_commands = world.random_below(3) > 0;
        Self {
            world: world.clone(),
            runs_commands,
            next_look: world.now(),
            has_moved_a_scope: false,
        }
    }

    pub async fn follow_advice(&mut self, cluster: &Cluster, is_paged: bool) {
        if self.world.now() >= self.next_look {
            self.next_look = self.world.now() + LOOK_INTERVAL;
            if let Err(why) = self.look(cluster, is_paged).await {
                self.world.record_violation(format!("advice_works: {why}"));
            }
        }
    }

    async fn look(&mut self, cluster: &Cluster, is_paged: bool) -> Result<(), Violation> {
        let Some((status, leader)) = read_status(cluster).await.zip(cluster.leader()) else {
            return Ok(());
        };
        for it in status.incidents.iter().filter(|it| it.confirmed) {
            let command = it.command.as_deref().unwrap_or_default();
            let advice = format!("{} | {} | {} [{command}]", it.headline, it.effect, it.action);
            self.world.trace(format_args!("said status {}: {advice}", it.severity.as_str()));
            let id = NODES.into_iter().find(|id| it.subject == region(*id));
            let is_running = id
                .is_some_and(|id| self.world.worker(id).is_some() && self.world.node(id).is_some());
            // No fault of these runs damages a copy.
            if it.action.contains("lost-copy")
                || is_running && it.action.split(' ').any(|word| word == "start")
            {
                return Err(advice);
            }
            for line in command.split_terminator("; ").filter(|_| self.runs_commands && is_paged) {
                match timeout(REQUEST_TIMEOUT, run(&leader.api, line)).await {
                    Ok(Ok(false)) => {}
                    // The refusal counts unless the cluster has just learnt its reason.
                    Ok(Err(CommandError::Refused(why))) => {
                        let mut again =
                            read_status(cluster).await.into_iter().flat_map(|it| it.incidents);
                        if again.any(|now| now.command == it.command) {
                            return Err(format!("{advice}: {why}"));
                        }
                    }
                    _ => {
                        self.world.tally("advice_followed");
                        self.has_moved_a_scope = true;
                    }
                }
            }
        }
        Ok(())
    }
}

pub(super) async fn read_status(cluster: &Cluster) -> Option<Status> {
    let (leader, user) = (cluster.leader()?, approvers().next()?);
    timeout(REQUEST_TIMEOUT, leader.api.status(&user, ReadQuery::default())).await.ok()?.ok()
}

/// Requests and approves a switchover, unless the scope is already there.
pub(super) async fn switch_over(cluster: &Cluster, tier: Tier, to: &str) {
    let Some(leader) = cluster.leader() else { return };
    let line = format!("cryptorun replication switchover --tier {tier} --to {to} --execute");
    if run(&leader.api, &line).await.is_ok() {
        cluster.world.tally("routine_switchover");
    }
}

fn approvers() -> impl Iterator<Item = Caller> {
    ["ana", "ben"].into_iter().filter_map(|name| api_client::caller(USER + 1, name))
}

/// Sends the requests of a command line. Returns whether the command moves a scope.
async fn run(api: &Service, line: &str) -> Result<bool, CommandError> {
    let words: Vec<&str> = line.split(' ').skip(1).collect();
    let unknown = || CommandError::Refused("the oracle does not know this command".to_owned());
    let option = |name| words.windows(2).find(|it| it[0] == name).map(|it| it[1].to_owned());
    let first = approvers().next().ok_or_else(unknown)?;
    match words[..] {
        ["status" | "slo" | "data" | "hot", ..]
        | ["cluster", "nodes" | "status"]
        | ["replication", "history" | "status", ..] => return Ok(false),
        // Without `--execute`, a drain is only planned.
        ["region", "drain", region] => {
            let moves = api.drain_status(&first, region, None, ReadQuery::default()).await?.moves;
            let stuck = moves.into_iter().find(|it| it.to.is_none() && !it.stays);
            return stuck.map_or(Ok(false), |it| Err(CommandError::Refused(format!("{it:?}"))));
        }
        ["region", "failover", region] => {
            for user in approvers() {
                let scopes = api.region_failover(&user, region, ReadQuery::default()).await?.scopes;
                if let Some(stuck) = scopes.iter().find(|it| !it.blockers.is_empty()) {
                    return Err(CommandError::Refused(format!(
                        "{}: {:?}",
                        stuck.scope, stuck.blockers
                    )));
                }
                api.fail_region_over(
                    &user,
                    region,
                    RegionFailoverRequest { scopes, reason: REASON.to_owned() },
                )
                .await?;
            }
        }
        ["replication", "approve", id] => approve(api, id.parse().map_err(|_| unknown())?).await?,
        ["replication", kind, ..] => {
            let request = PromotionRequest {
                kind: Some(kind.parse().map_err(|_| unknown())?),
                tier: option("--tier").and_then(|it| it.parse().ok()).ok_or_else(unknown)?,
                group: option("--group").unwrap_or_else(|| "global".to_owned()),
                from: option("--demote"),
                to: option("--to").or(option("--promote")).ok_or_else(unknown)?,
                reason: Some(REASON.to_owned()),
                plan: None,
                at: None,
                every: None,
                window: None,
                dry_run: false,
            };
            if let Outcome::Promotion { id, .. } =
                api.request_promotion(&first, None, &request).await?.outcome
            {
                approve(api, id).await?;
            }
        }
        _ => return Err(unknown()),
    }
    Ok(true)
}

async fn approve(api: &Service, id: PromotionId) -> Result<(), CommandError> {
    for user in approvers() {
        let status = api.promotion(&user, id, ReadQuery::default()).await?;
        let has_approved =
            user.operator().is_some_and(|it| status.promotion.approvals.contains_key(it));
        if status.people_missing > 0 && !has_approved {
            api.approve(&user, None, id, ReasonRequest { reason: Some(REASON.to_owned()) }).await?;
        }
    }
    Ok(())
}
