//! Putting a command into the log: here when this node leads, through the leader when it does not.

use super::Api;
use crate::authz::{authorize, is_forwardable};
use crate::caller::Caller;
use crate::log::{Committed, Proposal, ProposeError};
use crate::peer_rpc;
use crate::problem::ApiError;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::command::{Command, Outcome};
use cryptorun_core::model::record::RequestKey;
use cryptorun_core::model::refusal::Refusal;
use cryptorun_core::model::session::worker_name;
use cryptorun_core::model::users::Actor;
use cryptorun_core::wire::Accepted;
use cryptorun_platform::boxed;
use std::time::Duration;

/// How long a proposal waits for a leader to appear: an election of the profile `wan` fits.
const LEADER_PATIENCE: Duration = Duration::from_secs(3);
/// Keys are chosen by clients; longer ones serve nobody.
const KEY_BYTES_MAX: usize = 128;

/// An answer that was applied, with where it stands.
pub type Submitted = (u64, Outcome);

impl Api {
    /// Checks, proposes and waits for the answer; a refusal is an error here.
    #[boxed]
    pub(crate) async fn submit(
        &self,
        caller: &Caller,
        key: Option<&str>,
        command: Command,
    ) -> Result<Submitted, ApiError> {
        let request = key.map(|key| request_key(caller, key)).transpose()?;
        let actor = self.read_machine(|machine, _| {
            let candidate = as_candidate(caller, &command);
            authorize(machine, &candidate.clone().unwrap_or_else(|| in_full(caller)), &command)?;
            // An older program could not even decode the entry in order to refuse it.
            if let Some(cluster) = machine.cluster().filter(|it| command.since() > it.version) {
                return Err(
                    Refusal::Version { needs: command.since(), has: cluster.version }.into()
                );
            }
            Ok::<_, ApiError>(candidate.unwrap_or_else(|| in_log(machine, caller)))
        })?;
        let committed = self.propose(actor, request, command).await?;
        Ok((committed.index, committed.answer?))
    }

    /// The same as an answer for the wire.
    pub(crate) async fn submit_accepted(
        &self,
        caller: &Caller,
        key: Option<&str>,
        command: Command,
    ) -> Result<Accepted, ApiError> {
        let (index, outcome) = self.submit(caller, key, command).await?;
        Ok(Accepted { index, outcome })
    }

    /// How the log names a caller.
    pub(crate) fn named_in_log(&self, caller: &Caller) -> Actor {
        self.read_machine(|machine, _| in_log(machine, caller))
    }

    /// Proposes in an actor's name, forwarding where that is allowed.
    pub(crate) async fn propose(
        &self,
        actor: Actor,
        request: Option<RequestKey>,
        command: Command,
    ) -> Result<Committed, ApiError> {
        let log = &self.parts().log;
        let mut leadership = log.leadership();
        let known = leadership.wait_for(|now| now.leader.is_some());
        let leader = match tokio::time::timeout(LEADER_PATIENCE, known).await {
            Ok(Ok(now)) => now.leader,
            Ok(Err(_)) => return Err(ApiError::Stopping),
            Err(_) => return Err(ApiError::NoLeader),
        };
        let proposal = Proposal { actor, via: None, request, command };
        match leader {
            Some(leader) if leader != log.node() => self.propose_at(leader, proposal).await,
            _ => match log.propose(proposal.clone()).await {
                Ok(committed) => Ok(committed),
                // It stepped down between the look and the proposal; nothing happened here.
                Err(ProposeError::NotLeader { leader }) if leader != log.node() => {
                    self.propose_at(leader, proposal).await
                }
                Err(error) => Err(error.into()),
            },
        }
    }

    async fn propose_at(&self, leader: u64, proposal: Proposal) -> Result<Committed, ApiError> {
        if !is_forwardable(&proposal.command) {
            return Err(self.elsewhere(leader));
        }
        let as_the_log = self.read_machine(|machine, _| machine.has_cluster_version(3));
        peer_rpc::propose(&*self.parts().log, leader, proposal, as_the_log).await.map_err(|error| {
            match error {
                ApiError::Elsewhere { node, .. } => self.elsewhere(node),
                other => other,
            }
        })
    }
}

/// Who calls, a worker with its region: the same id in another region is another worker.
fn in_full(caller: &Caller) -> Actor {
    match &caller.actor {
        Actor::Worker(id) => Actor::Worker(worker_name(&caller.spiffe.region, id)),
        other => other.clone(),
    }
}

/// Returns a service with its region, if the command is about an application's session.
fn as_candidate(caller: &Caller, command: &Command) -> Option<Actor> {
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

/// As the log names them: older programs take a worker's region for a part of its id.
fn in_log(machine: &Machine, caller: &Caller) -> Actor {
    if machine.has_cluster_version(3) { in_full(caller) } else { caller.actor.clone() }
}

fn request_key(caller: &Caller, key: &str) -> Result<RequestKey, ApiError> {
    let fits =
        !key.is_empty() && key.len() <= KEY_BYTES_MAX && key.bytes().all(|b| b.is_ascii_graphic());
    if !fits {
        return Err(ApiError::bad(format!(
            "Idempotency-Key must be 1 to {KEY_BYTES_MAX} printable characters without spaces"
        )));
    }
    Ok(RequestKey { identity: caller.spiffe.to_string(), key: key.to_owned() })
}
