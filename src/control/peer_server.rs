//! Handles requests from other nodes.
//!
//! Invariants:
//!  1. The leader authorizes a forwarded command again, against its own state.
//!  2. Approvals, denials and controller commands are never forwarded. One that arrives is rejected and audited.
//!  3. A node cannot act as the controller or as another node.

use crate::authz::{authorize, is_forwardable};
use crate::history::{HistoryLine, LineBody, OwnReport};
use crate::log::{Committed, ForwardHandler, MemberView, Proposal};
use crate::peer_rpc::{ForwardError, MemberProgress, PeerReply, PeerRequest, Propose, encode};
use crate::service::Service;
use crate::service::every_node::deliver_here;
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::codec::get_named;

/// The reason why a forwarded command was rejected, used as a metric label.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RejectReason {
    LeaderOnly,
    OtherNode,
    Controller,
    NotAllowed,
}

impl RejectReason {
    pub const ALL: [Self; 4] =
        [Self::LeaderOnly, Self::OtherNode, Self::Controller, Self::NotAllowed];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::LeaderOnly => "leader_only",
            Self::OtherNode => "other_node",
            Self::Controller => "controller",
            Self::NotAllowed => "not_allowed",
        }
    }
}

/// Responds to the requests of other nodes.
pub struct NodeRequestHandler(pub Service);

#[async_trait]
impl ForwardHandler for NodeRequestHandler {
    async fn handle(&self, from: u64, body: Bytes) -> Bytes {
        let reply = match get_named(&body) {
            Ok(message) => self.respond(from, message).await,
            Err(error) => refusal(error.to_string()),
        };
        // If encoding fails, the sender gets an empty reply and treats the outcome as unknown.
        encode(&reply).unwrap_or_default()
    }
}

fn refusal(why: String) -> PeerReply {
    PeerReply::Failed(ForwardError::Refused { why })
}

impl NodeRequestHandler {
    /// Records the health reports that node `from` could not commit while it had no quorum. Rejects reports for any
    /// region other than the sender's.
    fn record_late_reports(&self, from: u64, reports: Vec<OwnReport>) -> PeerReply {
        let region =
            self.0.read_machine(|machine, _| machine.cluster()?.config.region_of(from).cloned());
        if reports.iter().any(|report| Some(&report.region) != region.as_ref()) {
            return refusal(format!("node {from} may report only for its own region"));
        }
        let at = self.0.cluster_time();
        for report in reports {
            let line = HistoryLine { at, what: LineBody::Late(Box::new(report)) };
            if let Err(error) = self.0.deps().history.append(&line) {
                tracing::warn!(%error, "late reports are not recorded");
                return PeerReply::Failed(ForwardError::NoSpace { why: error.to_string() });
            }
        }
        PeerReply::Kept
    }

    async fn respond(&self, from: u64, message: PeerRequest) -> PeerReply {
        let deps = self.0.deps();
        match message {
            PeerRequest::Ping => {
                self.0.record_probe(from);
                let (wall, venues) = (deps.platform.clock.wall(), deps.log.clock().venue_time());
                PeerReply::Pong { wall, hears: self.0.recent_probers(), venues }
            }
            PeerRequest::Late(reports) => self.record_late_reports(from, reports),
            PeerRequest::LogTime => PeerReply::LogTime(deps.log.log_time()),
            PeerRequest::Hello => PeerReply::Hello(self.0.hello()),
            PeerRequest::Standing { hash_at } => PeerReply::Standing {
                standing: Box::new(self.0.node_status()),
                hash: hash_at.and_then(|index| deps.log.state_hash_at(index)),
            },
            PeerRequest::Credentials => {
                PeerReply::Credentials(self.0.own_credentials().map(Box::new))
            }
            PeerRequest::Deliver { .. } if deps.log.leadership().borrow().leader != Some(from) => {
                refusal(format!("node {from} is not the leader"))
            }
            PeerRequest::Deliver { driver, notice } => {
                let failed = deliver_here(&self.0, &driver, &notice).await.err();
                PeerReply::Delivered { failed: failed.map(|why| why.to_string()) }
            }
            PeerRequest::Members => {
                let progress =
                    |MemberView { node, matched_index, since_last_response, .. }: MemberView| {
                        MemberProgress {
                            node,
                            matched: matched_index,
                            answered: since_last_response,
                        }
                    };
                PeerReply::Members(deps.log.members().into_iter().map(progress).collect())
            }
            PeerRequest::Propose(propose) => match self.admit(from, &propose) {
                Ok(()) => self.propose(from, *propose).await,
                Err((reason, why)) => {
                    self.reject(from, &propose, reason, &why);
                    refusal(why)
                }
            },
        }
    }

    /// Counts, logs and audits a rejection. The audit entry names the sending node, because the actor is unverified.
    fn reject(&self, from: u64, propose: &Propose, reason: RejectReason, why: &str) {
        let reason = reason.as_str();
        let Propose { actor, command, .. } = propose;
        self.0.deps().metrics.forwards_refused_total.inc([reason]);
        tracing::warn!(from, %actor, reason, "forwarded command rejected");
        let subject = command.audit_subject().unwrap_or_else(|| "cluster".to_owned());
        let text = format!("{reason}: {} in the name of {actor}: {why}", command.as_str());
        self.0.record_denial(Actor::Node(from), &subject, &text);
    }

    /// Checks that a node may forward this command for its actor.
    fn admit(&self, from: u64, propose: &Propose) -> Result<(), (RejectReason, String)> {
        let Propose { actor, command, .. } = propose;
        if !is_forwardable(command) {
            let text = "only the leader can verify this command; it cannot be forwarded";
            return Err((RejectReason::LeaderOnly, text.to_owned()));
        }
        match actor {
            Actor::Node(id) if *id != from => {
                Err((RejectReason::OtherNode, format!("node {from} may not act for node {id}")))
            }
            Actor::Controller | Actor::Time => {
                Err((RejectReason::Controller, format!("node {from} is not the controller")))
            }
            Actor::Node(_) | Actor::Person(_) | Actor::Service(_) | Actor::Worker(_) => self
                .0
                .read_machine(|machine, _| authorize(machine, actor, command))
                .map_err(|error| (RejectReason::NotAllowed, error.to_string())),
        }
    }

    async fn propose(&self, from: u64, propose: Propose) -> PeerReply {
        let Propose { actor, request, command } = propose;
        let proposal = Proposal { actor, via: Some(from), request, command };
        match self.0.deps().log.propose(proposal).await {
            Ok(Committed { index, stamp, answer }) => PeerReply::Committed { index, stamp, answer },
            Err(error) => PeerReply::Failed(error.into()),
        }
    }
}
