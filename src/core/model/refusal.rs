//! The reasons for which the state machine refuses a command. Every node computes the same refusal.

mod invalid;

use crate::model::plan::Step;
use crate::model::promotion::PromotionOutcome;
use crate::model::rules::RuleOutcome;
use crate::model::scope::{Epoch, Phase};
use crate::model::session::SessionKey;
use crate::types::fact::{clauses, optional};
use crate::types::text::comma_list;
pub(crate) use invalid::unknown_region;
pub use invalid::{Needs, Operation, Problem, SignatureFault};
use std::fmt::Display;

use crate::model::data_act::DataPermit;
use crate::model::decision::{Predicate, PredicateName};
use crate::model::membership::MemberChange;
use crate::model::promotion::{Difference, Kind, PromotionId};
use crate::model::rules::RuleId;
use crate::model::scope::ScopeId;
use crate::model::statement::ProposalId;
use crate::model::users::{OperatorId, Role, format_missing_approvers};
use crate::types::position::Hash;
use crate::types::region::RegionName;
use crate::types::time::LogTime;
use crate::types::token::Token;
use serde::{Deserialize, Serialize};

/// The reason why a command was refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Refusal {
    /// The cluster is not initialized.
    #[error("the cluster is not initialized; run: cryptorun cluster init")]
    NotFounded,
    /// The cluster is already initialized, with this id.
    #[error("the cluster is already initialized, as {id}")]
    AlreadyFounded { id: crate::model::config::ClusterId },
    /// The session does not exist, or has expired and was removed.
    #[error("no session {session}; open a new one")]
    NoSession { session: SessionKey },
    /// A newer boot of the same worker has opened a session.
    #[error("session {session} has ended, because its worker has restarted")]
    Barred { session: SessionKey },
    /// The session expired before this renewal.
    #[error("session {session} has expired; open a new one")]
    Expired { session: SessionKey },
    /// The renewal's sequence number does not follow the previous renewal's.
    #[error("the session's renewal has sequence number {got}, but {want} was expected")]
    WrongSequence { got: u64, want: u64 },
    /// No such scope.
    #[error("no scope {scope}; known: {}", if known.is_empty() { "none".to_owned() } else { comma_list(known) })]
    NoScope { scope: ScopeId, known: Vec<ScopeId> },
    /// No such region in the scope.
    #[error("{region} keeps no copy of {scope}; its regions: {}", comma_list(members))]
    NotAMember { region: RegionName, scope: ScopeId, members: Vec<RegionName> },
    /// Data of this scope may not leave a region.
    #[error("{scope} cannot move to {to}: its data stays in {home}")]
    Residency {
        scope: ScopeId,
        to: RegionName,
        /// The region that the data must stay in.
        home: RegionName,
    },
    /// Another region holds the scope.
    #[error("{from} does not hold {scope}; {holder} does, since epoch {}", describe_epoch(epoch))]
    NotTheHolder { from: RegionName, scope: ScopeId, holder: RegionName, epoch: Option<Box<Epoch>> },
    /// The target already holds the scope.
    #[error("{to} holds {scope} already")]
    AlreadyThere { to: RegionName, scope: ScopeId },
    /// The lease has not expired.
    #[error("{scope} is held by {holder} until {until}")]
    LeaseHeld { scope: ScopeId, holder: SessionKey, until: LogTime },
    /// The token is not the current one.
    #[error("fencing token {shown} is not valid for {scope}; the current one is {current}")]
    WrongToken { scope: ScopeId, shown: Token, current: Token },
    /// Another promotion of the scope has already reserved a token.
    #[error("{promotion} is moving {scope}; wait until it has ended")]
    Moving { scope: ScopeId, promotion: PromotionId },
    /// The scope's phase does not allow the command.
    #[error("{scope} is in the phase {phase}, but the operation requires {needs}")]
    WrongPhase { scope: ScopeId, phase: Phase, needs: Needs },
    /// A request of the same kind is already waiting.
    #[error("this move has already been requested, as {promotion}")]
    AlreadyAsked { promotion: PromotionId },
    /// Some of the required sinks have not confirmed that they reject older tokens.
    #[error(
        "the copies of {scope} in {} do not reject the old holder's writes yet",
        comma_list(missing)
    )]
    NotSealed { scope: ScopeId, missing: Vec<RegionName> },
    /// The future holder lacks records that a sealed sink has.
    #[error("the target is at record {has} and must first reach record {needs}")]
    TailMissing { has: u64, needs: u64 },
    /// No live session of a worker in the region.
    #[error("no worker with a live session in {region} for {scope}")]
    NoCandidate { region: RegionName, scope: ScopeId },
    /// The scope's region has been granted the lease again without approval too often.
    #[error(
        "{scope} was regranted {count} times within `regrant_window`; the next grant needs approval"
    )]
    RegrantLimit { scope: ScopeId, count: u32 },
    /// A mandatory condition of the promotion does not hold.
    #[error("{kind}{} of {scope} to {to} is refused. Unmet conditions: {}", if *kind == Kind::Emergency { " failover" } else { "" }, describe_unmet(predicates))]
    Predicates { kind: Kind, scope: ScopeId, to: RegionName, predicates: Vec<Predicate> },
    /// No such promotion.
    #[error("there is no promotion {promotion}")]
    NoPromotion { promotion: PromotionId },
    /// The promotion has ended.
    #[error("{}", describe_end(promotion, outcome, matches!(outcome, PromotionOutcome::Void { .. })))]
    Ended { promotion: PromotionId, outcome: PromotionOutcome },
    /// The promotion has passed the last step at which the command was possible.
    #[error("{promotion} {}", describe_too_late(*step))]
    TooLate {
        promotion: PromotionId,
        /// The step that the promotion has passed; absent if it has only been approved.
        step: Option<Step>,
    },
    /// Something that users approved, such as the plan or the maximum loss, has changed.
    #[error("{promotion} is void, so it must be requested again: {}", clauses(differences.iter().map(|it| &it.change)))]
    Void {
        promotion: PromotionId,
        /// The values that changed, each with its approved and its current value.
        differences: Vec<Difference>,
    },
    /// The plan differs from the one named in the request.
    #[error("the plan has changed from {named} to {}; review it with a dry run", current.short())]
    PlanChanged {
        /// The first digits of the hash of the plan that the user saw.
        named: String,
        current: Hash,
    },
    /// This user has already approved.
    #[error("{operator} has already approved {request}; it needs another user")]
    SamePerson { operator: OperatorId, request: ProposalId },
    /// The user lacks the required role.
    #[error("{who} lacks the role {role} for this operation; ask an admin for the role")]
    NotAllowed { who: String, role: Role },
    /// A reason is needed.
    #[error("the request to {what} needs a reason: --reason \"…\"")]
    ReasonMissing { what: Operation },
    /// The promotion is at another step.
    #[error("{promotion} is not at {step}")]
    NotAtStep { promotion: PromotionId, step: Step },
    /// The idempotency key was already used for a different command.
    #[error("idempotency key {key} was used for another request")]
    KeyReused { key: String },
    /// No such rule change.
    #[error("no rule change {rule}")]
    NoRule { rule: RuleId },
    /// The rule change has ended.
    #[error("{}", describe_end(rule, outcome, matches!(outcome, RuleOutcome::Void { .. })))]
    RuleEnded { rule: RuleId, outcome: RuleOutcome },
    /// Another rule change of the same kind is waiting for approval.
    #[error(
        "an earlier request for such a change, {rule}, still waits for approval, and only one may wait at a time; approve it, or cancel it with: cryptorun replication cancel {rule}"
    )]
    RuleWaits { rule: RuleId },
    /// The cluster was restored, and the restore is not approved yet.
    #[error("this cluster was restored and waits for {} before it grants anything: cryptorun replication approve {rule}", format_missing_approvers(*missing))]
    Restoring {
        /// The rule change that waits for approval.
        rule: RuleId,
        /// The number of missing approvals.
        missing: u32,
    },
    /// The cluster was restored, and leases of the previous cluster may still be live.
    #[error("the restored cluster grants no leases until those of the old cluster have expired")]
    Quiet {
        /// The log time at which the previous cluster's leases will have expired.
        until: LogTime,
    },
    /// After a restore, another region has more records than the scope's assigned region.
    #[error(
        "{scope}: {region} has {records} records that {candidate} lacks; ask for a failover to {region}"
    )]
    NotFurthest {
        scope: ScopeId,
        /// The assigned region.
        candidate: RegionName,
        /// The region with more data.
        region: RegionName,
        /// The number of records that the assigned region lacks.
        records: u64,
    },
    /// The request is not valid in the current state.
    #[error("cannot {what}: {why}")]
    Invalid { what: Operation, why: Box<Problem> },
    /// Another process with this worker's certificate has a session, and may have stopped.
    #[error("worker {worker} at {address} still has a session; waiting for it to expire")]
    SessionOpen {
        worker: String,
        /// The other process's API address.
        address: String,
    },
    /// Another process with this worker's certificate keeps renewing its session.
    #[error(
        "worker {worker} is already running at {address} with the same certificate; stop one of \
         them, or issue a certificate with another worker id"
    )]
    DuplicateWorker {
        worker: String,
        /// The other process's API address.
        address: String,
    },
    /// A service asks for an application scope that the configuration does not grant it.
    #[error(
        "service {service} may not hold {scope}; add it to that scope's `services` in cluster.yaml"
    )]
    NotGranted { service: String, scope: ScopeId },
    /// Signed approvals are on, and an approval came without a signature.
    #[error(
        "{request} needs a signature by an approver's registered SSH key; a certificate alone cannot approve"
    )]
    SignatureRequired { request: ProposalId },
    /// A signature is invalid, or its key is not the sender's key in the roster.
    #[error("the signature for {request} is refused: {why}")]
    BadSignature { request: ProposalId, why: SignatureFault },
    /// A change of the voters has no approved rule change.
    #[error("one user cannot {change}; the change must first be requested and approved")]
    ApprovalRequired { change: MemberChange },
    /// A change that destroys stored history has no approved rule change.
    #[error("one user cannot {permit}; the change must first be requested and approved")]
    PermitRequired { permit: DataPermit },
    /// The roster does not list a worker's key.
    #[error(
        "the roster does not list this key of the worker {worker}; to admit it, run: cryptorun roster set --add-worker {worker}"
    )]
    UnlistedWorker { worker: String },
}

/// The [`Refusal::kind`] of [`Refusal::NotGranted`].
pub const NOT_GRANTED: &str = "not_granted";

/// The [`Refusal::kind`] of [`Refusal::UnlistedWorker`].
pub const UNLISTED_WORKER: &str = "unlisted_worker";

/// The [`Refusal::kind`] of [`Refusal::ApprovalRequired`] and [`Refusal::PermitRequired`].
pub const APPROVAL_REQUIRED: &str = "approval_required";

/// The [`Refusal::kind`] that tells a worker to exit.
pub const DUPLICATE_WORKER: &str = "duplicate_worker";

impl Refusal {
    /// Returns a stable identifier for problem documents, metrics and the audit log.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::NotFounded => "not_founded",
            Self::AlreadyFounded { .. } => "already_founded",
            Self::NoSession { .. } => "no_session",
            Self::Barred { .. } => "barred",
            Self::Expired { .. } => "expired",
            Self::WrongSequence { .. } => "wrong_sequence",
            Self::NoScope { .. } => "no_scope",
            Self::NotAMember { .. } => "not_a_member",
            Self::Residency { .. } => "residency",
            Self::NotTheHolder { .. } => "not_the_holder",
            Self::AlreadyThere { .. } => "already_there",
            Self::LeaseHeld { .. } => "lease_held",
            Self::WrongToken { .. } => "wrong_token",
            Self::Moving { .. } => "moving",
            Self::WrongPhase { .. } => "wrong_phase",
            Self::AlreadyAsked { .. } => "already_asked",
            Self::NotSealed { .. } => "not_sealed",
            Self::TailMissing { .. } => "tail_missing",
            Self::NoCandidate { .. } => "no_candidate",
            Self::RegrantLimit { .. } => "regrant_limit",
            Self::Predicates { .. } => "predicates",
            Self::NoPromotion { .. } => "no_promotion",
            Self::Ended { .. } => "ended",
            Self::TooLate { .. } => "too_late",
            Self::Void { .. } => "void",
            Self::PlanChanged { .. } => "plan_changed",
            Self::SamePerson { .. } => "same_person",
            Self::NotAllowed { .. } => "not_allowed",
            Self::ReasonMissing { .. } => "reason_missing",
            Self::NotAtStep { .. } => "not_at_step",
            Self::KeyReused { .. } => "key_reused",
            Self::NoRule { .. } => "no_rule",
            Self::RuleEnded { .. } => "rule_ended",
            Self::RuleWaits { .. } => "rule_waits",
            Self::Restoring { .. } => "restoring",
            Self::Quiet { .. } => "quiet",
            Self::NotFurthest { .. } => "not_furthest",
            Self::Invalid { .. } => "invalid",
            Self::SessionOpen { .. } => "session_open",
            Self::DuplicateWorker { .. } => DUPLICATE_WORKER,
            Self::NotGranted { .. } => NOT_GRANTED,
            Self::SignatureRequired { .. } => "signature_required",
            Self::BadSignature { .. } => "bad_signature",
            Self::ApprovalRequired { .. } | Self::PermitRequired { .. } => APPROVAL_REQUIRED,
            Self::UnlistedWorker { .. } => UNLISTED_WORKER,
        }
    }

    /// Returns the evaluated predicates, or an empty slice if the refusal has none.
    pub fn predicates(&self) -> &[Predicate] {
        match self {
            Self::Predicates { predicates, .. } => predicates,
            _ => &[],
        }
    }
}

fn describe_unmet(predicates: &[Predicate]) -> String {
    // A request waits for its approvers, so they are a cause only if nothing else is.
    let (approvers, others): (Vec<_>, Vec<_>) =
        predicates.iter().filter(|it| it.blocks()).partition(|it| it.name == PredicateName::People);
    let unmet = if others.is_empty() { approvers } else { others };
    clauses(unmet.into_iter().zip(1..).map(|(it, number)| format!("({number}) {}", it.summary())))
}

fn describe_epoch(epoch: &Option<Box<Epoch>>) -> String {
    let Some(epoch) = epoch else { return "0".to_owned() };
    let promotion = optional(&epoch.promotion, |id| format!(", {id}"));
    format!("{} ({}{promotion})", epoch.token.epoch, epoch.at.wall)
}

fn describe_end(request: &dyn Display, outcome: &dyn Display, is_void: bool) -> String {
    match is_void {
        true => format!("{request} must be requested again, because it is {outcome}"),
        false => format!("{request} has already ended: {outcome}"),
    }
}

fn describe_too_late(step: Option<Step>) -> String {
    match step {
        None => "has all its approvals, and is already running".to_owned(),
        Some(step) => format!("is past {step}; wait until it has ended, then request a move back"),
    }
}
