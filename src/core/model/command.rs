//! The commands in the Raft log: a closed set, each applied only if its preconditions hold, and timestamped by the
//! leader.
//!
//! The names of the variants and fields are stored in the log, and golden tests pin them.

pub mod renewal;
pub mod signing;

use crate::model::config::{ClusterConfig, ClusterId};
use crate::model::drill::RecordDrill;
use crate::model::enrollment::{Invite, Join};
use crate::model::incident::{CloseIncident, OpenIncident};
use crate::model::notify::{CallKey, Receipt};
use crate::model::plan::Step;
use crate::model::promotion::{Kind, PromotionId, Reason, StepFailure, StepNote};
use crate::model::record::RequestKey;
use crate::model::refusal::Refusal;
use crate::model::report::{RegionReport, WorkerReport};
use crate::model::restore::{NodeAddress, Restore};
use crate::model::rules::{self, RuleId};
use crate::model::scope::{ScopeId, Withheld};
use crate::model::session::{SessionKey, WorkerAddresses};
use crate::model::tls_key::SeenCertificate;
use crate::model::trade_comparison::ComparedTrades;
use crate::model::universe::UniverseChange;
use crate::model::users::Actor;
use crate::types::codec::put;
use crate::types::position::{Hash, Position};
use crate::types::region::{Link, RegionName};
use crate::types::ssh::PublicKey;
use crate::types::time::{LogTime, Millis, Stamp};
use crate::types::token::Token;
use serde::{Deserialize, Serialize};
use signing::{DeliverCertificate, OfferKey, OfferRoster, OfferWorkerKey, Revoke, Sign};

/// A command in the Raft log, with its metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The time at which the leader received the command, assigned in append order.
    pub stamp: Stamp,
    /// The sender, authenticated by certificate at the node that received the command.
    pub actor: Actor,
    /// The node that received the command, if it was not the leader.
    pub via: Option<u64>,
    /// The idempotency key, if the sender chose one.
    pub request: Option<RequestKey>,
    pub command: Command,
}

/// An operation on the state machine. `apply` validates each command, and refuses it unless the state allows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Initializes the cluster, as its first command.
    Initialize(Initialize),
    /// Opens a session for a worker or an application.
    OpenSession(OpenSession),
    /// Renews a session and its leases.
    Renew(Renew),
    /// Ends the session of a stopped worker and releases all its leases.
    EndSession(EndSession),
    /// Reserves the next epoch's token for a candidate.
    Reserve(Reserve),
    /// Grants the lease to the reserved candidate.
    Grant(Grant),
    /// Releases one lease at its holder's request.
    Release(Release),
    /// Gives up the lease during a switchover, after the holder has permanently stopped writing under it.
    Handover(Handover),
    /// Requests that a scope move to another region.
    RequestPromotion(RequestPromotion),
    /// Approves a promotion.
    Approve(Approve),
    /// Denies a promotion.
    Deny(Deny),
    /// Withdraws a promotion.
    Cancel(Cancel),
    /// Records that a promotion step has started.
    StepStarted(StepStarted),
    /// Records that a promotion step has finished or was skipped.
    StepDone(StepDone),
    /// Records that a promotion step has failed permanently.
    StepFailed(StepFailed),
    /// Undoes a promotion before its grant, or a regrant that did not complete.
    Rollback(Rollback),
    /// Records the observations of a region's node.
    Report(Report),
    /// Sets a region's connectivity state.
    SetLink(SetLink),
    /// Pauses a scope for maintenance.
    Pause(PauseScope),
    /// Ends a scope's maintenance pause.
    Unpause(Unpause),
    /// Opens a review of a conflict that a user must decide.
    OpenReview(OpenReview),
    /// Records a user's decision on a review.
    DecideReview(DecideReview),
    /// Advances the state machine's time.
    Tick,
    /// Requests a rule change.
    ProposeRules(ProposeRules),
    /// Approves a rule change.
    ApproveRules(ApproveRules),
    /// Denies a rule change.
    DenyRules(DenyRules),
    /// Withdraws a rule change.
    CancelRules(CancelRules),
    /// Performs one step of restoring a cluster from a backup.
    Restore(Restore),
    /// Replaces a region's node or changes its addresses.
    SetNodeAddress(NodeAddress),
    /// Sets the regions whose nodes are preferred as Raft leader.
    PreferLeader(PreferLeader),
    /// Records that a node was removed from the Raft membership.
    RemoveNode(RemoveNode),
    /// Records that a node denied access to a client.
    TurnedAway(TurnedAway),
    /// Records whether a notification was delivered.
    NotificationResult(NotificationResult),
    /// Ends the maintenance of a drained region, so that its scopes move back.
    RestoreRegion(RestoreRegion),
    /// Lets one approver run a promotion without the other approvals.
    BreakGlass(BreakGlass),
    /// Records another approver's review of a break-glass promotion.
    ReviewGlass(ReviewGlass),
    /// Orders a scope's holder to merge the scope's forks.
    Reconcile(Reconcile),
    /// Records that a user is working on a review.
    ClaimReview(ClaimReview),
    /// Records the result of comparing a region's trades with those of other regions.
    CompareTrades(CompareTrades),
    /// Records that a worker is about to change stored history at a user's request.
    AuditDataAct(AuditDataAct),
    /// Records an incident that pages, or additional scopes that the incident affects.
    OpenIncident(OpenIncident),
    /// Records the end of an incident.
    CloseIncident(CloseIncident),
    /// Approves, breaks glass or reviews, with a signature.
    Sign(Sign),
    /// Offers the sender's key for the first roster.
    OfferKey(OfferKey),
    /// Offers the roster entries that a worker has pinned and the cluster lacks.
    OfferRoster(OfferRoster),
    /// Records an invitation.
    Invite(Invite),
    /// Uses the invitation whose certificate the sender presents.
    Join(Join),
    /// Stores the certificate that an invited user waits for.
    DeliverCertificate(DeliverCertificate),
    /// Adds certificates to the revoked ones.
    Revoke(Revoke),
    /// Records the pairs that enter and leave a scope under its approved rule.
    RecordUniverse(RecordUniverse),
    /// Records a measurement or the result of a drill.
    RecordDrill(RecordDrill),
    /// Records a worker's own key, and the TLS key that it uses.
    OfferWorkerKey(OfferWorkerKey),
    /// Records the certificate with which an approver has connected.
    RecordCertificate(SeenCertificate),
    /// Works like `Renew`, with only the changes of the report.
    RenewChanges(renewal::RenewChanges),
}

impl Command {
    /// Returns the hash by which a repeated request is recognized. All commands that cannot be encoded have the same.
    pub fn hash(&self) -> Hash {
        let mut bytes = Vec::new();
        Hash::of(put(&mut bytes, self).map_or(&[], |()| &bytes))
    }

    /// Returns the audit subject for a refusal of this command, such as a scope, a promotion, a rule change or
    /// `cluster`.
    ///
    /// Returns `None` for commands whose refusals are not audited, because the cluster's own components keep retrying
    /// them.
    pub fn audit_subject(&self) -> Option<String> {
        Some(match self {
            Self::RequestPromotion(request) => request.scope.to_string(),
            Self::Approve(approve) => approve.promotion.to_string(),
            Self::Deny(deny) => deny.promotion.to_string(),
            Self::Cancel(cancel) => cancel.promotion.to_string(),
            Self::Pause(pause) => pause.scope.to_string(),
            Self::Unpause(unpause) => unpause.scope.to_string(),
            Self::Handover(handover) => handover.promotion.to_string(),
            Self::Release(release) => release.scope.to_string(),
            Self::ApproveRules(approve) => approve.rule.to_string(),
            Self::DenyRules(deny) => deny.rule.to_string(),
            Self::CancelRules(cancel) => cancel.rule.to_string(),
            Self::RestoreRegion(restore) => restore.region.to_string(),
            Self::BreakGlass(break_glass) => break_glass.promotion.to_string(),
            Self::ReviewGlass(review) => review.promotion.to_string(),
            Self::Reconcile(ask) => ask.scope.to_string(),
            Self::ClaimReview(claim) => claim.review.to_string(),
            Self::DecideReview(decide) => decide.review.to_string(),
            Self::Sign(sign) => sign.request.to_string(),
            Self::OfferKey(_)
            | Self::OfferRoster(_)
            | Self::Invite(_)
            | Self::Join(_)
            | Self::DeliverCertificate(_) => "roster".to_owned(),
            Self::ProposeRules(_)
            | Self::SetNodeAddress(_)
            | Self::RemoveNode(_)
            | Self::PreferLeader(_) => "cluster".to_owned(),
            _ => return None,
        })
    }

    /// Returns the command's name for logs.
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Initialize(_) => "found",
            Self::OpenSession(_) => "open_session",
            Self::Renew(_) | Self::RenewChanges(_) => "renew",
            Self::EndSession(_) => "end_session",
            Self::Reserve(_) => "reserve",
            Self::Grant(_) => "grant",
            Self::Release(_) => "release",
            Self::Handover(_) => "handover",
            Self::RequestPromotion(_) => "request_promotion",
            Self::Approve(_) => "approve",
            Self::Deny(_) => "deny",
            Self::Cancel(_) => "cancel",
            Self::StepStarted(_) => "step_started",
            Self::StepDone(_) => "step_done",
            Self::StepFailed(_) => "step_failed",
            Self::Rollback(_) => "rollback",
            Self::Report(_) => "report",
            Self::SetLink(_) => "set_link",
            Self::Pause(_) => "pause",
            Self::Unpause(_) => "unpause",
            Self::OpenReview(_) => "open_review",
            Self::DecideReview(_) => "decide_review",
            Self::Tick => "tick",
            Self::ProposeRules(_) => "propose_rules",
            Self::ApproveRules(_) => "approve_rules",
            Self::DenyRules(_) => "deny_rules",
            Self::CancelRules(_) => "cancel_rules",
            Self::Restore(_) => "restore",
            Self::SetNodeAddress(_) => "set_seat",
            Self::RemoveNode(_) => "leave_seat",
            Self::PreferLeader(_) => "prefer_leader",
            Self::TurnedAway(_) => "turned_away",
            Self::NotificationResult(_) => "rang",
            Self::RestoreRegion(_) => "restore_region",
            Self::BreakGlass(_) => "break_glass",
            Self::ReviewGlass(_) => "review_glass",
            Self::Reconcile(_) => "reconcile",
            Self::ClaimReview(_) => "claim_review",
            Self::CompareTrades(_) => "compare_trades",
            Self::AuditDataAct(_) => "audit_data_act",
            Self::OpenIncident(_) => "open_incident",
            Self::CloseIncident(_) => "close_incident",
            Self::Sign(_) => "sign",
            Self::OfferKey(_) => "offer_key",
            Self::OfferRoster(_) => "offer_roster",
            Self::Invite(_) => "invite",
            Self::Join(_) => "join",
            Self::DeliverCertificate(_) => "deliver_certificate",
            Self::Revoke(_) => "revoke",
            Self::RecordUniverse(_) => "record_universe",
            Self::RecordDrill(_) => "record_drill",
            Self::OfferWorkerKey(_) => "offer_worker_key",
            Self::RecordCertificate(_) => "record_certificate",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Initialize {
    pub id: ClusterId,
    pub config: ClusterConfig,
    /// The signing key of the admin who sends the command, with which the first roster is requested.
    pub key: Option<PublicKey>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenSession {
    pub session: SessionKey,
    /// The worker's region, from its certificate.
    pub region: RegionName,
    pub addresses: WorkerAddresses,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renew {
    pub session: SessionKey,
    /// The previous renewal's sequence number plus one. A renewal that repeats the previous number gets a response but
    /// changes nothing.
    pub seq: u64,
    pub report: WorkerReport,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndSession {
    pub session: SessionKey,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reserve {
    pub scope: ScopeId,
    /// The promotion that the token is reserved for. `None` for a first grant, or for a new grant inside the assigned
    /// region.
    pub promotion: Option<PromotionId>,
    /// The session that will hold the lease.
    pub candidate: SessionKey,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    pub scope: ScopeId,
    /// The reserved token.
    pub token: Token,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// The holder's session.
    pub session: SessionKey,
    pub scope: ScopeId,
    pub token: Token,
    /// The end position of the holder's chain.
    pub end: Position,
    /// How long the scope stays reserved for this worker, in case the worker returns.
    pub keep_for: Option<Millis>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handover {
    /// The holder's session.
    pub session: SessionKey,
    pub promotion: PromotionId,
    pub token: Token,
    /// The barrier: the last record written under the holder's token.
    pub end: Position,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestPromotion {
    pub kind: Kind,
    pub scope: ScopeId,
    /// The expected current holder. If set, the request is refused when another region holds the scope.
    pub from: Option<RegionName>,
    pub to: RegionName,
    pub reason: Option<Reason>,
    /// The expected plan hash. If set, the request is refused when the current plan differs.
    pub plan: Option<Hash>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Approve {
    pub promotion: PromotionId,
    /// The reason for the approval. It is required if the requester gave no reason.
    pub reason: Option<String>,
    /// The serial number of the approver's certificate, for the audit log.
    pub certificate: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BreakGlass {
    pub promotion: PromotionId,
    /// The justification, which must not be blank.
    pub reason: String,
    /// The serial number of the approver's certificate, for the audit log.
    pub certificate: Option<String>,
}

/// A second approver's review of a break-glass promotion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReviewGlass {
    pub promotion: PromotionId,
    /// The reviewer's findings.
    pub reason: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deny {
    pub promotion: PromotionId,
    pub reason: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cancel {
    pub promotion: PromotionId,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepStarted {
    pub promotion: PromotionId,
    pub step: Step,
    pub attempt: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepDone {
    pub promotion: PromotionId,
    pub step: Step,
    pub attempt: u32,
    pub done: Done,
}

/// The result of a finished promotion step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Done {
    /// The step succeeded. The text is shown by `replication history`.
    Note(StepNote),
    /// The step had nothing to do, for the given reason.
    Skipped(StepNote),
    /// The result of the `drain` step: the position of the holder's last record, which the target and the replica have
    /// reached.
    Barrier(Position),
    /// The result of the `seal` step, in which the sinks start to reject older tokens.
    Sealed {
        /// The regions whose sinks could not be reached.
        unsealed: Vec<RegionName>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepFailed {
    pub promotion: PromotionId,
    pub step: Step,
    pub attempt: u32,
    pub why: StepFailure,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollback {
    pub scope: ScopeId,
    /// The promotion to roll back, or `None` to roll back an unfinished grant inside the assigned region.
    pub promotion: Option<PromotionId>,
    pub why: StepFailure,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub region: RegionName,
    pub report: RegionReport,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetLink {
    pub region: RegionName,
    pub link: Link,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PauseScope {
    pub scope: ScopeId,
    pub reason: String,
    /// The duration of the pause.
    pub span: Millis,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unpause {
    pub scope: ScopeId,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenReview {
    pub scope: ScopeId,
    /// A description of the conflict.
    pub what: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DecideReview {
    pub review: u64,
    pub decision: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimReview {
    pub review: u64,
}

/// A worker's announcement of a destructive data change. It changes only the audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditDataAct {
    pub session: SessionKey,
    /// The planned change and its requester.
    pub act: crate::model::data_act::DataAct,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordUniverse {
    /// The session of the scope's holder.
    pub session: SessionKey,
    pub change: UniverseChange,
}

/// The result of a trade comparison. It is audited, and conflicting trades open a review for users.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompareTrades {
    /// The session of the worker that ran the comparison.
    pub session: SessionKey,
    /// The result of the comparison.
    pub found: ComparedTrades,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reconcile {
    pub scope: ScopeId,
    /// The [`crate::model::reconcile::digest`] of the forks that the user inspected.
    pub forks: Hash,
    /// The justification, which must not be blank.
    pub reason: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProposeRules {
    pub change: rules::RuleDiff,
    pub reason: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApproveRules {
    pub rule: RuleId,
    /// The reason for the approval. It is required if the requester gave no reason.
    pub reason: Option<String>,
    /// The serial number of the approver's certificate, for the audit log.
    pub certificate: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DenyRules {
    pub rule: RuleId,
    pub reason: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CancelRules {
    pub rule: RuleId,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveNode {
    pub region: RegionName,
    pub node: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreferLeader {
    /// Regions in order of preference: the first with a healthy node leads. Empty for no preference.
    pub regions: Vec<RegionName>,
}

/// A request that a node rejected before it reached the Raft log, because of a missing role, a rejected certificate or
/// a command sent under another identity. It changes only the audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TurnedAway {
    /// The authenticated client, or the node itself if the client was not authenticated.
    pub who: Actor,
    /// The target of the request, such as `P-3`, `/v1/pauses` or `login`; at most [`TurnedAway::SUBJECT_MAX`] bytes.
    pub subject: String,
    /// The reason for the denial; at most [`TurnedAway::WHY_MAX`] bytes.
    pub why: String,
}

impl TurnedAway {
    /// The maximum length of `subject` in bytes. The state machine refuses a longer subject.
    pub const SUBJECT_MAX: usize = 128;
    /// The maximum length of `why` in bytes. The state machine refuses a longer reason.
    pub const WHY_MAX: usize = 512;

    /// Creates the payload, truncating `subject` and `why` to their limits.
    pub fn new(who: Actor, subject: &str, why: &str) -> Self {
        let subject = truncate_text(subject, Self::SUBJECT_MAX);
        Self { who, subject, why: truncate_text(why, Self::WHY_MAX) }
    }
}

/// The result of a notification delivery, submitted by the leader's controller or by a user who tests the drivers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotificationResult {
    /// The notice and the driver.
    pub call: CallKey,
    /// The number of delivery attempts so far.
    pub tries: u32,
    /// The cause, if the delivery failed; at most [`crate::model::notify::Receipt::WHY_MAX`] bytes.
    pub failed: Option<String>,
    /// Whether the driver received the notice and refused the move. `failed` then holds its reason.
    pub refused: bool,
}

impl NotificationResult {
    /// Creates a result that is not a refusal, truncating `failed` to its limit.
    pub fn new(call: CallKey, tries: u32, failed: Option<&str>) -> Self {
        let failed = failed.map(|why| truncate_text(why, Receipt::WHY_MAX));
        Self { call, tries, failed, refused: false }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreRegion {
    pub region: RegionName,
}

/// Truncates text to at most `max_bytes` bytes, ending it with `…` if it was longer.
pub fn truncate_text(text: &str, max_bytes: usize) -> String {
    match text.len() > max_bytes {
        true => format!("{}…", &text[..text.floor_char_boundary(max_bytes - '…'.len_utf8())]),
        false => text.to_owned(),
    }
}

/// The result that the sender of a command receives.
pub type CommandResult = Result<Outcome, Refusal>;

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Outcome {
    /// The command took effect.
    Done,
    /// A session was opened or renewed.
    Renewed(Renewed),
    /// A token was reserved.
    Reserved { token: Token },
    /// A lease was granted or handed over.
    Granted {
        token: Token,
        /// The position after which the epoch's first record is written.
        start: Position,
    },
    /// A promotion was requested or approved.
    Promotion {
        id: PromotionId,
        /// The number of approvals still needed.
        people_missing: u32,
    },
    /// A review was opened.
    Review { id: u64 },
    /// A rule change was requested or approved.
    Rule {
        id: RuleId,
        /// The number of approvals still needed; at zero the change has been applied.
        people_missing: u32,
    },
    /// A part of a restore was accepted.
    Restoring {
        /// The number of the next expected part.
        next: u32,
    },
}

/// The response to a renewal. Only the listed leases were extended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Renewed {
    pub cluster: ClusterId,
    pub session: SessionKey,
    /// The renewal's sequence number.
    pub seq: u64,
    /// The log time at which the renewal was applied.
    pub now: LogTime,
    /// Leases that this renewal extended.
    pub extended: Vec<Extended>,
    /// Leases that were not extended, with the reason.
    pub withheld: Vec<(ScopeId, Withheld)>,
}

/// A lease that a renewal extended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Extended {
    pub scope: ScopeId,
    pub token: Token,
    /// The position after which the epoch's first record is written.
    pub start: Position,
}
