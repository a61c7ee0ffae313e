//! Proposes commands to the log, directly on the leader and by forwarding on a follower.

use super::Service;
use crate::authz::{authorize, is_forwardable};
use crate::caller::Caller;
use crate::log::{Committed, Proposal, ProposeError};
use crate::peer_rpc;
use crate::problem::{ApiResult, RequestFailure};
use cryptorun_core::model::command::Command;
use cryptorun_core::model::record::RequestKey;
use cryptorun_core::model::session::worker_name;
use cryptorun_core::model::users::Actor;
use cryptorun_core::wire::Accepted;
use cryptorun_platform::boxed;
use serde::Serialize;
use std::time::Duration;

/// How long a proposal waits for a leader. Long enough for an election in the `wan` profile.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum length of a client's idempotency key.
const KEY_BYTES_MAX: usize = 128;

impl Service {
    /// Authorizes and proposes a command, and waits for its outcome. A refusal is returned as an error.
    #[boxed]
    pub(crate) async fn submit(
        &self,
        caller: &Caller,
        key: Option<&str>,
        command: Command,
    ) -> ApiResult<Accepted> {
        self.ensure_not_diverged()?;
        let request = key.map(|key| request_key(caller, key)).transpose()?;
        let actor = application_actor(caller, &command).unwrap_or_else(|| caller.qualified_actor());
        self.read_machine(|machine, _| authorize(machine, &actor, &command))?;
        let committed = self.propose(actor, request, command).await?;
        Ok(Accepted { index: committed.index, outcome: committed.answer? })
    }

    /// Proposes a command on behalf of `actor`. A follower forwards it to the leader if the command allows that.
    pub(crate) async fn propose(
        &self,
        actor: Actor,
        request: Option<RequestKey>,
        command: Command,
    ) -> ApiResult<Committed> {
        let log = &self.deps().log;
        let mut leadership = log.leadership();
        let known = leadership.wait_for(|now| now.leader.is_some());
        let leader = match tokio::time::timeout(LEADER_WAIT_TIMEOUT, known).await {
            Ok(Ok(now)) => now.leader,
            Ok(Err(_)) => return Err(RequestFailure::Stopping),
            Err(_) => return Err(RequestFailure::NoLeader),
        };
        let proposal = Proposal { actor, via: None, request, command };
        match leader {
            Some(leader) if leader != log.node() => self.forward_to_leader(leader, proposal).await,
            _ => match log.propose(proposal.clone()).await {
                Ok(committed) => Ok(committed),
                // This node stepped down before appending the proposal, so forwarding it is safe.
                Err(ProposeError::NotLeader { leader }) if leader != log.node() => {
                    self.forward_to_leader(leader, proposal).await
                }
                Err(error) => Err(error.into()),
            },
        }
    }

    async fn forward_to_leader(&self, leader: u64, proposal: Proposal) -> ApiResult<Committed> {
        if !is_forwardable(&proposal.command) {
            return Err(self.redirect_to_leader(leader));
        }
        match peer_rpc::propose(self.log(), leader, proposal).await {
            Err(RequestFailure::NotLeader { node, .. }) => Err(self.redirect_to_leader(node)),
            other => other,
        }
    }
}

/// Rejects a part of a request whose JSON has more than `max` bytes, so that it reaches neither the log nor the audit
/// log.
pub(super) fn check_size(what: &str, value: &impl Serialize, max: usize) -> ApiResult<()> {
    if serde_json::to_vec(value).map_err(RequestFailure::internal)?.len() > max {
        return Err(RequestFailure::bad_request(format!("{what} may have at most {max} bytes")));
    }
    Ok(())
}

impl Caller {
    /// Returns the actor for the log. A worker's includes its region, because worker ids are unique only per region.
    pub(crate) fn qualified_actor(&self) -> Actor {
        match &self.actor {
            Actor::Worker(id) => Actor::Worker(worker_name(&self.spiffe.region, id)),
            other => other.clone(),
        }
    }
}

/// Returns the calling service's actor, qualified with its region, if the command concerns an application's session.
fn application_actor(caller: &Caller, command: &Command) -> Option<Actor> {
    let Actor::Service(name) = &caller.actor else { return None };
    let session = match command {
        Command::OpenSession(it) => &it.session,
        Command::Renew(it) => &it.session,
        Command::EndSession(it) => &it.session,
        Command::Release(it) => &it.session,
        Command::Handover(it) => &it.session,
        _ => return None,
    };
    (!session.is_worker()).then(|| Actor::Service(worker_name(&caller.spiffe.region, name)))
}

fn request_key(caller: &Caller, key: &str) -> ApiResult<RequestKey> {
    let fits =
        !key.is_empty() && key.len() <= KEY_BYTES_MAX && key.bytes().all(|b| b.is_ascii_graphic());
    if !fits {
        return Err(RequestFailure::bad_request(format!(
            "Idempotency-Key must be 1 to {KEY_BYTES_MAX} printable characters without spaces"
        )));
    }
    Ok(RequestKey { identity: caller.spiffe.to_string(), key: key.to_owned() })
}
