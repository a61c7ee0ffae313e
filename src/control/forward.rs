//! What one node asks another: proposals for the leader, pings, and the hello before founding.
//!
//! What always holds:
//!  1. the leader looks again at the actor's right, with its own machine, whoever forwarded;
//!  2. approvals, denials and whatever else is verified where it counts never travel: one that
//!     arrives is refused, counted and logged, whoever it claims to come from;
//!  3. no node speaks for the controller or for another node.
//!
//! Messages are JSON behind a version byte, and a node of another version answers that it does not know
//! this one. From cluster version 3 on a proposal's command is written as the log has it, behind another
//! version byte: older programs call it by its name in their source.

use crate::api::Api;
use crate::caller::{Permission, check};
use crate::history::{Line, LineBody, OwnReport};
use crate::http::{Route, route};
use crate::log::{CallError, Committed, ForwardHandler, Log, MemberView, Proposal, ProposeError};
use crate::problem::ApiError;
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_core::command::{Answer, Command, Initialize, codec};
use cryptorun_core::config::ClusterId;
use cryptorun_core::machine::Machine;
use cryptorun_core::people::{Actor, Role};
use cryptorun_core::position::Hash;
use cryptorun_core::promotion::PromotionId;
use cryptorun_core::record::RequestKey;
use cryptorun_core::region::RegionName;
use cryptorun_core::scope::ScopeId;
use cryptorun_core::session::{SessionKey, worker_name, worker_named};
use cryptorun_core::time::{Millis, Stamp, WallTime};
use cryptorun_core::wire::{Credentials, NodeStatus, Versions};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::time::Duration;

/// Before the JSON.
const VERSION: u8 = 1;
/// Before a proposal: the length of its head u32, the head as JSON, the command as the log has it.
const PROPOSAL_VERSION: u8 = 2;
/// A proposal's way to the leader, its commit and the way back.
pub const PROPOSE_TTL: Duration = Duration::from_secs(5);

/// A message to another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Forwarded {
    /// Put this into the log.
    Propose(Box<Propose>),
    /// Are you there, and what time is it?
    Ping,
    /// Who are you, and is your disk empty?
    Hello,
    /// How far have you come, and what was your state at that index?
    Standing {
        /// Whose state hash is wanted, if any.
        hash_at: Option<u64>,
    },
    /// What do you present and trust, and who came to you with what?
    Credentials,
    /// Who answers you, and how far has each come? Only the leader knows.
    Members,
    /// Keep these reports of mine, which no quorum took.
    Late(Vec<OwnReport>),
}

/// See [`Forwarded::Propose`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Propose {
    /// Verified by the sender.
    pub actor: Actor,
    /// Idempotency.
    pub request: Option<RequestKey>,
    /// What to do.
    pub command: Command,
}

/// What comes back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    /// It is in the log.
    Committed {
        /// Where.
        index: u64,
        /// When.
        stamp: Stamp,
        /// What the machine said.
        answer: Answer,
    },
    /// It is not, or may not be.
    Failed(ForwardError),
    /// Here I am.
    Pong {
        /// The wall clock.
        wall: WallTime,
        /// Nodes whose own probes came in lately.
        hears: Vec<u64>,
    },
    /// Your reports are in my history.
    Kept,
    /// Who I am.
    Hello(Hello),
    /// How far I have come.
    Standing {
        /// In full.
        standing: Box<NodeStatus>,
        /// The state hash asked for, while it is remembered.
        hash: Option<Hash>,
    },
    /// What I present and trust; none where nothing is encrypted.
    Credentials(Option<Box<Credentials>>),
    /// Who answers me, and how far each has come; nothing of either where I do not lead.
    Members(Vec<MemberProgress>),
}

/// How far a member has come, as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberProgress {
    /// Which.
    pub node: u64,
    /// Highest index known to be on its disk.
    pub matched: Option<u64>,
    /// How long ago it last answered.
    pub answered: Option<Millis>,
}

/// Why a forwarded proposal has no answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ForwardError {
    /// Another node leads now.
    NotLeader {
        /// Which.
        leader: u64,
    },
    /// Nobody does.
    NoLeader,
    /// Too much is waiting.
    Overloaded,
    /// It does not fit a log entry.
    TooLarge {
        /// How so.
        why: String,
    },
    /// It may have happened.
    OutcomeUnknown,
    /// The leader is going down.
    Stopped,
    /// Its disk is full.
    NoSpace {
        /// Which, and how full.
        why: String,
    },
    /// It may not be forwarded, or its actor may not.
    Refused {
        /// Why.
        why: String,
    },
}

/// What a node says of itself before and after founding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// Its number.
    pub node: u64,
    /// Its region.
    pub region: RegionName,
    /// The id in its certificate.
    pub name: String,
    /// Whether its disk holds no log.
    pub empty: bool,
    /// The cluster it belongs to, once founded.
    pub cluster: Option<ClusterId>,
    /// The id of its disk.
    #[serde(default)]
    pub disk: Option<u64>,
    /// Cluster versions that its program takes part in.
    #[serde(default)]
    pub versions: Versions,
}

impl From<Proposal> for Propose {
    fn from(Proposal { actor, via: _, request, command }: Proposal) -> Self {
        Self { actor, request, command }
    }
}

impl MemberProgress {
    fn of(member: &MemberView) -> Self {
        Self { node: member.node, matched: member.matched, answered: member.answered }
    }
}

impl Reply {
    /// The answer to a proposal.
    ///
    /// # Errors
    /// Why there is none.
    pub fn committed(self) -> Result<Committed, ApiError> {
        match self {
            Self::Committed { index, stamp, answer } => Ok(Committed { index, stamp, answer }),
            Self::Failed(failed) => Err(match failed {
                ForwardError::NotLeader { leader } => {
                    ApiError::Elsewhere { node: leader, api: None }
                }
                ForwardError::NoLeader => ApiError::NoLeader,
                ForwardError::NoSpace { why } => ApiError::NoSpace { why },
                ForwardError::Overloaded => ApiError::Overloaded,
                ForwardError::TooLarge { why } => ApiError::bad(why),
                ForwardError::OutcomeUnknown => ApiError::OutcomeUnknown,
                // Another leader will be found by trying again.
                ForwardError::Stopped => ApiError::NoLeader,
                ForwardError::Refused { why } => ApiError::forbidden(why),
            }),
            Self::Pong { .. }
            | Self::Kept
            | Self::Hello(_)
            | Self::Standing { .. }
            | Self::Credentials(_)
            | Self::Members(_) => Err(ApiError::OutcomeUnknown),
        }
    }
}

impl From<ProposeError> for ForwardError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { leader } => Self::NotLeader { leader },
            ProposeError::NoLeader => Self::NoLeader,
            full @ ProposeError::NoSpace(_) => Self::NoSpace { why: full.to_string() },
            ProposeError::Overloaded => Self::Overloaded,
            ProposeError::TooLarge(why) => Self::TooLarge { why },
            ProposeError::OutcomeUnknown => Self::OutcomeUnknown,
            ProposeError::Stopped => Self::Stopped,
        }
    }
}

/// Who stands behind a proposal.
#[derive(Serialize, Deserialize)]
struct Head<'a> {
    actor: Cow<'a, Actor>,
    request: Cow<'a, Option<RequestKey>>,
}

impl Propose {
    pub(crate) fn encode(&self) -> Result<Bytes, ApiError> {
        let unwritten =
            |why: String| ApiError::Internal { why: format!("cannot encode a message: {why}") };
        let head =
            Head { actor: Cow::Borrowed(&self.actor), request: Cow::Borrowed(&self.request) };
        let head = serde_json::to_vec(&head).map_err(|e| unwritten(e.to_string()))?;
        let command = codec::encode(&self.command).map_err(|e| unwritten(e.to_string()))?;
        let length = u32::try_from(head.len()).map_err(|e| unwritten(e.to_string()))?;
        Ok([&[PROPOSAL_VERSION], &length.to_le_bytes()[..], &head, &command].concat().into())
    }

    /// What stands behind the version byte.
    fn decode(bytes: &[u8]) -> Result<Self, String> {
        let short = || "a truncated proposal".to_owned();
        let (length, rest) = bytes.split_first_chunk().ok_or_else(short)?;
        let length = usize::try_from(u32::from_le_bytes(*length)).unwrap_or(usize::MAX);
        let (head, command) = rest.split_at_checked(length).ok_or_else(short)?;
        let head: Head<'_> = serde_json::from_slice(head).map_err(|e| e.to_string())?;
        let command = codec::decode(command).map_err(|e| e.to_string())?;
        Ok(Self { actor: head.actor.into_owned(), request: head.request.into_owned(), command })
    }
}

impl Forwarded {
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, String> {
        match bytes.split_first() {
            Some((&PROPOSAL_VERSION, proposal)) => {
                Propose::decode(proposal).map(|it| Self::Propose(Box::new(it)))
            }
            _ => decode(bytes),
        }
    }
}

/// Has the leader propose something.
///
/// # Errors
/// Nothing was done, or it is not known whether it was.
pub async fn propose(
    log: &dyn Log,
    leader: u64,
    proposal: Proposal,
    as_the_log: bool,
) -> Result<Committed, ApiError> {
    let propose = Propose::from(proposal);
    let body = match as_the_log {
        true => propose.encode()?,
        false => encode(&Forwarded::Propose(Box::new(propose)))?,
    };
    send(log, leader, body, PROPOSE_TTL).await?.committed()
}

/// Asks another node.
///
/// # Errors
/// Nothing was done, or it is not known whether it was.
pub async fn ask(
    log: &dyn Log,
    to: u64,
    message: &Forwarded,
    ttl: Duration,
) -> Result<Reply, ApiError> {
    send(log, to, encode(message)?, ttl).await
}

async fn send(log: &dyn Log, to: u64, body: Bytes, ttl: Duration) -> Result<Reply, ApiError> {
    match log.forward(to, body, ttl).await {
        Ok(reply) => decode(&reply).map_err(|_| ApiError::OutcomeUnknown),
        Err(CallError::Unreachable) => Err(ApiError::NoLeader),
        Err(CallError::TimedOut) => Err(ApiError::OutcomeUnknown),
        // Wiped or replaced, or this node was: whoever turns it away does not lead it.
        Err(CallError::Refused(why)) => {
            tracing::warn!(to, why, "the leader rejected this node");
            Err(ApiError::NoLeader)
        }
    }
}

fn encode<T: Serialize>(message: &T) -> Result<Bytes, ApiError> {
    let mut bytes = vec![VERSION];
    serde_json::to_writer(&mut bytes, message)
        .map_err(|e| ApiError::Internal { why: format!("cannot encode a message: {e}") })?;
    Ok(bytes.into())
}

fn decode<T: for<'de> Deserialize<'de>>(bytes: &[u8]) -> Result<T, String> {
    match bytes.split_first() {
        Some((&VERSION, json)) => serde_json::from_slice(json).map_err(|e| e.to_string()),
        Some((version, _)) => Err(format!("message version {version} is not known here")),
        None => Err("an empty message".to_owned()),
    }
}

/// Whether a command may reach the leader through another node.
pub fn is_forwardable(command: &Command) -> bool {
    match command {
        Command::Found(_)
        | Command::Initialize(_)
        | Command::OpenSession(_)
        | Command::Renew(_)
        | Command::EndSession(_)
        | Command::Release(_)
        | Command::Handover(_)
        | Command::RequestPromotion(_)
        | Command::Cancel(_)
        | Command::Report(_)
        | Command::Pause(_)
        | Command::Unpause(_)
        | Command::OpenReview(_)
        | Command::DecideReview(_)
        | Command::SetClusterVersion(_)
        | Command::ProposeRules(_)
        | Command::CancelRules(_)
        | Command::Restore(_)
        | Command::SetNodeAddress(_)
        | Command::RemoveNode(_)
        | Command::PreferLeader(_)
        | Command::RestoreRegion(_)
        | Command::Reconcile(_)
        | Command::ClaimReview(_)
        | Command::CompareTrades(_)
        | Command::AuditDataAct(_)
        | Command::TurnedAway(_) => true,
        Command::Approve(_)
        | Command::Deny(_)
        | Command::BreakGlass(_)
        | Command::ReviewGlass(_)
        | Command::ApproveRules(_)
        | Command::DenyRules(_)
        | Command::Reserve(_)
        | Command::Grant(_)
        | Command::StepStarted(_)
        | Command::StepDone(_)
        | Command::StepFailed(_)
        | Command::Rollback(_)
        | Command::SetLink(_)
        | Command::NotificationResult(_)
        | Command::Tick => false,
    }
}

/// Why a node's forwarded command is turned away, as the counter's label has it.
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

/// Whether an actor may ask for a command at all: what the API's routes need, by their own table, and for the
/// scope and region that it is about. The machine checks what depends on its state; this checks who.
///
/// # Errors
/// What the actor lacks.
pub fn authorize(machine: &Machine, actor: &Actor, command: &Command) -> Result<(), ApiError> {
    let needs = |route: &Route| match route.need {
        Permission::Role(role) if route.everywhere => everywhere(machine, actor, role),
        need => check(actor, machine, need, None, None),
    };
    let about = |route: &Route, scope| about_scope(machine, actor, route.need, scope);
    let moves = |route: &Route, id| about_promotion(machine, actor, route.need, id);
    let review = |id| machine.reviews().get(&id).map(|review| &review.scope);
    match command {
        Command::OpenSession(c) => own(machine, actor, &c.session, Some(&c.region)),
        Command::Renew(c) => own(machine, actor, &c.session, None),
        Command::EndSession(c) => own(machine, actor, &c.session, None),
        Command::Release(c) => own(machine, actor, &c.session, None),
        Command::Handover(c) => own(machine, actor, &c.session, None),
        Command::AuditDataAct(c) => own(machine, actor, &c.session, None),
        Command::CompareTrades(c) => own(machine, actor, &c.session, None),
        Command::Found(c) | Command::Initialize(Initialize { cluster: c, .. }) => match actor {
            Actor::Person(id)
                if c.config.people.get(id).is_some_and(|p| p.has_everywhere(Role::Admin)) =>
            {
                Ok(())
            }
            _ => Err(ApiError::not_allowed(actor, Role::Admin)),
        },
        // Its route is open to readers, who may try it.
        Command::RequestPromotion(c) => {
            check(actor, machine, Permission::Role(Role::Operator), Some(&c.scope), Some(&c.to))
        }
        Command::Approve(c) => {
            moves(const { route("post", "/v1/promotions/{id}/approve") }, c.promotion)
        }
        Command::Deny(c) => moves(const { route("post", "/v1/promotions/{id}/deny") }, c.promotion),
        Command::BreakGlass(c) => {
            moves(const { route("post", "/v1/promotions/{id}/break-glass") }, c.promotion)
        }
        Command::ReviewGlass(c) => {
            moves(const { route("post", "/v1/promotions/{id}/review") }, c.promotion)
        }
        Command::Cancel(c) => {
            moves(const { route("post", "/v1/promotions/{id}/cancel") }, c.promotion)
        }
        Command::Pause(c) => about(const { route("post", "/v1/pauses") }, Some(&c.scope)),
        Command::Unpause(c) => about(const { route("delete", "/v1/pauses") }, Some(&c.scope)),
        Command::ClaimReview(c) => {
            about(const { route("post", "/v1/reviews/{id}/claim") }, review(c.review))
        }
        Command::DecideReview(c) => {
            about(const { route("post", "/v1/reviews/{id}/decide") }, review(c.review))
        }
        Command::Reconcile(c) => {
            about(const { route("post", "/v1/reconciliations") }, Some(&c.scope))
        }
        // Who may ask depends on what for: some of it has a route of its own.
        Command::ProposeRules(c) => everywhere(machine, actor, c.change.asked_by()),
        Command::ApproveRules(_) => needs(const { route("post", "/v1/rules/{id}/approve") }),
        Command::DenyRules(_) => needs(const { route("post", "/v1/rules/{id}/deny") }),
        Command::CancelRules(_) => needs(const { route("post", "/v1/rules/{id}/cancel") }),
        Command::RestoreRegion(_) => needs(const { route("delete", "/v1/regions/{region}/drain") }),
        Command::SetNodeAddress(_) | Command::SetClusterVersion(_) => {
            needs(const { route("post", "/v1/cluster/members") })
        }
        Command::RemoveNode(_) => needs(const { route("delete", "/v1/cluster/members/{node}") }),
        Command::PreferLeader(_) => needs(const { route("post", "/v1/cluster/preference") }),
        // The machine holds them to the backup's own people.
        Command::Restore(_) => match actor {
            Actor::Person(_) => Ok(()),
            _ => Err(ApiError::not_allowed(actor, Role::Admin)),
        },
        Command::Report(c) => match actor {
            Actor::Node(id)
                if machine
                    .cluster()
                    .is_none_or(|cluster| cluster.config.region_of(*id) == Some(&c.region)) =>
            {
                Ok(())
            }
            _ => Err(ApiError::forbidden(format!("{actor} may not report for {}", c.region))),
        },
        Command::TurnedAway(_) => match actor {
            Actor::Node(_) => Ok(()),
            _ => Err(ApiError::forbidden(format!("{actor} is not a node"))),
        },
        // A person tries the drivers; the machine tells the two apart.
        Command::NotificationResult(_) if matches!(actor, Actor::Person(_)) => {
            needs(const { route("post", "/v1/notify/test") })
        }
        Command::Reserve(_)
        | Command::Grant(_)
        | Command::StepStarted(_)
        | Command::StepDone(_)
        | Command::StepFailed(_)
        | Command::Rollback(_)
        | Command::SetLink(_)
        | Command::OpenReview(_)
        | Command::NotificationResult(_)
        | Command::Tick => match actor {
            Actor::Controller => Ok(()),
            _ => Err(ApiError::forbidden(format!("{actor} is not the controller"))),
        },
    }
}

/// A worker acts for its own sessions alone; the same id in another region is another worker.
fn own(
    machine: &Machine,
    actor: &Actor,
    session: &SessionKey,
    region: Option<&RegionName>,
) -> Result<(), ApiError> {
    let Actor::Worker(name) = actor else {
        return check(actor, machine, Permission::Worker, None, None);
    };
    let region = region.or_else(|| machine.sessions().get(session).map(|known| &known.region));
    let (of, id) = worker_named(name);
    let elsewhere = of.zip(region).is_some_and(|(of, region)| of != region.as_str());
    if *id == *session.worker && !elsewhere {
        return Ok(());
    }
    let worker = region.map_or_else(
        || session.worker.to_string(),
        |region| worker_name(region.as_str(), &session.worker),
    );
    Err(ApiError::forbidden(format!("{actor} may not act for worker {worker}")))
}

/// What concerns everybody takes a person whose role no tier and no region limits.
fn everywhere(machine: &Machine, actor: &Actor, role: Role) -> Result<(), ApiError> {
    check(actor, machine, Permission::Role(role), None, None)?;
    let people = machine.cluster().map(|cluster| &cluster.config.people);
    match actor {
        Actor::Person(id)
            if people.and_then(|all| all.get(id)).is_some_and(|p| p.has_everywhere(role)) =>
        {
            Ok(())
        }
        _ => Err(ApiError::not_allowed(actor, role)),
    }
}

/// What is about a scope in all its regions takes a role that reaches each of them.
fn about_scope(
    machine: &Machine,
    actor: &Actor,
    need: Permission,
    scope: Option<&ScopeId>,
) -> Result<(), ApiError> {
    check(actor, machine, need, scope, None)?;
    let known = scope.and_then(|id| machine.scopes().get(id));
    let mut members = known.iter().flat_map(|scope| &scope.policy.members);
    members.try_for_each(|region| check(actor, machine, need, scope, Some(region)))
}

/// Roles for a promotion are those for its scope and target.
fn about_promotion(
    machine: &Machine,
    actor: &Actor,
    need: Permission,
    id: PromotionId,
) -> Result<(), ApiError> {
    let promotion = machine.promotions().get(&id);
    let (scope, region) = (promotion.map(|p| &p.scope), promotion.map(|p| &p.to));
    check(actor, machine, need, scope, region)
}

/// The leader's side, and every node's answer to pings and hellos.
pub struct PeerHandler(pub Api);

#[async_trait]
impl ForwardHandler for PeerHandler {
    async fn handle(&self, from: u64, body: Bytes) -> Bytes {
        let reply = match Forwarded::decode(&body) {
            Ok(message) => self.answer(from, message).await,
            Err(why) => Reply::Failed(ForwardError::Refused { why }),
        };
        // A reply that cannot be written is an answer that did not come.
        encode(&reply).unwrap_or_default()
    }
}

impl PeerHandler {
    /// Another node's reports of a time without a quorum: its own alone.
    fn keep_late(&self, from: u64, reports: Vec<OwnReport>) -> Reply {
        let region =
            self.0.read_machine(|machine, _| machine.cluster()?.config.region_of(from).cloned());
        if reports.iter().any(|report| Some(&report.region) != region.as_ref()) {
            let why = format!("node {from} may report only for its own region");
            return Reply::Failed(ForwardError::Refused { why });
        }
        let at = self.0.parts().platform.clock.wall();
        for report in reports {
            let line = Line { at, what: LineBody::Late(Box::new(report)) };
            if let Err(error) = self.0.parts().history.append(&line) {
                tracing::warn!(%error, "late reports are not recorded");
                return Reply::Failed(ForwardError::NoSpace { why: error.to_string() });
            }
        }
        Reply::Kept
    }

    async fn answer(&self, from: u64, message: Forwarded) -> Reply {
        let parts = self.0.parts();
        match message {
            Forwarded::Ping => {
                self.0.record_probe(from);
                Reply::Pong { wall: parts.platform.clock.wall(), hears: self.0.recent_probers() }
            }
            Forwarded::Late(reports) => self.keep_late(from, reports),
            Forwarded::Hello => Reply::Hello(self.0.hello()),
            Forwarded::Standing { hash_at } => Reply::Standing {
                standing: Box::new(self.0.local_status()),
                hash: hash_at.and_then(|index| parts.log.state_hash_at(index)),
            },
            Forwarded::Credentials => Reply::Credentials(self.0.own_credentials().map(Box::new)),
            Forwarded::Members => {
                let members = parts.log.members().into_iter();
                Reply::Members(members.map(|m| MemberProgress::of(&m)).collect())
            }
            Forwarded::Propose(propose) => match self.admit(from, &propose) {
                Ok(()) => self.propose(from, *propose).await,
                Err((reason, why)) => {
                    self.turn_away(from, &propose, reason, &why);
                    Reply::Failed(ForwardError::Refused { why })
                }
            },
        }
    }

    /// Counted, logged, and told to the audit as the node's doing: in whose name it came is its word.
    fn turn_away(&self, from: u64, propose: &Propose, reason: RejectReason, why: &str) {
        let reason = reason.as_str();
        let Propose { actor, command, .. } = propose;
        self.0.parts().metrics.forwards_refused_total.inc([reason]);
        tracing::warn!(from, %actor, reason, "forwarded command rejected");
        let subject = command.subject().unwrap_or_else(|| "cluster".to_owned());
        let text = format!("{reason}: {} in the name of {actor}: {why}", command.as_str());
        self.0.record_denial(Actor::Node(from), &subject, &text);
    }

    /// Whether a node may bring this in that actor's name.
    fn admit(&self, from: u64, propose: &Propose) -> Result<(), (RejectReason, String)> {
        let Propose { actor, command, .. } = propose;
        if !is_forwardable(command) {
            let text = "only the leader can verify this command; it cannot be forwarded";
            return Err((RejectReason::LeaderOnly, text.to_owned()));
        }
        match actor {
            Actor::Node(id) if *id != from => {
                return Err((
                    RejectReason::OtherNode,
                    format!("node {from} may not act for node {id}"),
                ));
            }
            Actor::Controller | Actor::Time => {
                return Err((
                    RejectReason::Controller,
                    format!("node {from} is not the controller"),
                ));
            }
            Actor::Node(_) | Actor::Person(_) | Actor::Service(_) | Actor::Worker(_) => {}
        }
        self.0
            .read_machine(|machine, _| authorize(machine, actor, command))
            .map_err(|error| (RejectReason::NotAllowed, error.to_string()))
    }

    async fn propose(&self, from: u64, propose: Propose) -> Reply {
        let Propose { actor, request, command } = propose;
        let proposal = Proposal { actor, via: Some(from), request, command };
        match self.0.parts().log.propose(proposal).await {
            Ok(Committed { index, stamp, answer }) => Reply::Committed { index, stamp, answer },
            Err(error) => Reply::Failed(error.into()),
        }
    }
}
