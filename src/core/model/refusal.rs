//! The reasons for which the state machine refuses a command. Every node computes the same refusal.

use crate::model::data_act::DataPermit;
use crate::model::decision::{Predicate, PredicateName};
use crate::model::membership::MemberChange;
use crate::model::promotion::{Difference, Kind, PromotionId};
use crate::model::rules::RuleId;
use crate::model::scope::ScopeId;
use crate::model::statement::ProposalId;
use crate::model::users::{OperatorId, Role, format_missing_approvers};
use crate::model::wording::{plain, plain_invalid};
use crate::types::region::RegionName;
use crate::types::time::{LogTime, WallTime};
use crate::types::token::Token;
use serde::{Deserialize, Serialize};

/// The reason why a command was refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Refusal {
    /// The cluster is not initialized.
    #[error("the cluster has not been founded; run: cryptorun cluster init")]
    NotFounded,
    /// The cluster is already initialized, with this id.
    #[error("the cluster was founded before, as {id}")]
    AlreadyFounded { id: crate::model::config::ClusterId },
    /// The session does not exist, or has expired and was removed.
    #[error("no session {session}; open a new one")]
    NoSession { session: String },
    /// A newer boot of the same worker has opened a session.
    #[error("session {session} is barred: a newer start of the same worker has a session")]
    Barred { session: String },
    /// The session expired before this renewal.
    #[error("session {session} ran out; open a new one")]
    Expired { session: String },
    /// The renewal's sequence number does not follow the previous renewal's.
    #[error("renewal {got} is not the next one, {want}")]
    WrongSequence {
        /// The received number.
        got: u64,
        /// The expected number.
        want: u64,
    },
    /// No such scope.
    #[error("no scope {scope}; known: {known}")]
    NoScope {
        scope: ScopeId,
        /// The configured scopes, separated by commas.
        known: String,
    },
    /// No such region in the scope.
    #[error("{region} keeps no copy of {scope}; its regions: {members}")]
    NotAMember {
        region: RegionName,
        scope: ScopeId,
        /// The scope's member regions, separated by commas.
        members: String,
    },
    /// Data of this scope may not leave a region.
    #[error("{scope} cannot move to {to}: its data stays in {home}")]
    Residency {
        scope: ScopeId,
        to: RegionName,
        /// The region that the data must stay in.
        home: RegionName,
    },
    /// Another region holds the scope.
    #[error("{from} does not hold {scope}; {holder} does, since epoch {epoch}{detail}")]
    NotTheHolder {
        /// The region named in the request.
        from: RegionName,
        scope: ScopeId,
        /// The region that holds the scope.
        holder: RegionName,
        /// The holder's epoch.
        epoch: u64,
        /// The time and promotion of the holder's grant, formatted as ` (14:02:31Z, P-2)`.
        detail: String,
    },
    /// The target already holds the scope.
    #[error("{to} holds {scope} already")]
    AlreadyThere { to: RegionName, scope: ScopeId },
    /// The lease has not expired.
    #[error("{scope} is held by {holder} until {until}")]
    LeaseHeld {
        scope: ScopeId,
        holder: String,
        /// The log time at which it expires unless it is renewed.
        until: LogTime,
    },
    /// The token is not the current one.
    #[error("token {shown} does not count for {scope}; the current one is {current}")]
    WrongToken {
        scope: ScopeId,
        /// The token in the request.
        shown: Token,
        current: Token,
    },
    /// Another promotion of the scope has already reserved a token.
    #[error("{promotion} is moving {scope}")]
    Moving { scope: ScopeId, promotion: PromotionId },
    /// The scope's phase does not allow the command.
    #[error("{scope} is {phase}; this needs {needs}")]
    WrongPhase {
        scope: ScopeId,
        /// The scope's current phase.
        phase: String,
        /// The required phase.
        needs: String,
    },
    /// A request of the same kind is already waiting.
    #[error("{promotion} asks for the same already")]
    AlreadyAsked { promotion: PromotionId },
    /// Some of the required sinks have not confirmed that they reject older tokens.
    #[error("{scope}: sinks not sealed yet: {missing}")]
    NotSealed {
        scope: ScopeId,
        /// The regions of the unsealed sinks, separated by commas.
        missing: String,
    },
    /// The future holder lacks records that a sealed sink has.
    #[error("the candidate stands at {has} and must have {needs} first")]
    TailMissing {
        /// The sequence number of the candidate's last record.
        has: u64,
        /// The sequence number of the sealed sinks' last record.
        needs: u64,
    },
    /// No live session of a worker in the region.
    #[error("no worker with a live session in {region} for {scope}")]
    NoCandidate { region: RegionName, scope: ScopeId },
    /// The scope's region has been granted the lease again without approval too often.
    #[error("{scope} was regranted {count} times within the window; it takes a person now")]
    RegrantLimit {
        scope: ScopeId,
        /// The number of regrants.
        count: u32,
    },
    /// A mandatory condition of the promotion does not hold.
    #[error("{kind} of {scope} to {to} is refused: {}", describe_blocking(.predicates))]
    Predicates { kind: Kind, scope: ScopeId, to: RegionName, predicates: Vec<Predicate> },
    /// No such promotion.
    #[error("no promotion {promotion}")]
    NoPromotion { promotion: PromotionId },
    /// The promotion has ended.
    #[error("{promotion} is over: {outcome}")]
    Ended { promotion: PromotionId, outcome: String },
    /// The promotion has passed the last step at which the command was possible.
    #[error("{promotion} is past {step}; {hint}")]
    TooLate {
        promotion: PromotionId,
        /// The step that the promotion has passed.
        step: String,
        /// The suggested alternative.
        hint: String,
    },
    /// Something that users approved, such as the plan or the maximum loss, has changed.
    #[error("{promotion} is void: {}", describe_differences(.differences))]
    Void {
        promotion: PromotionId,
        /// The values that changed, each with its approved and its current value.
        differences: Vec<Difference>,
    },
    /// The plan differs from the one named in the request.
    #[error("plan {named} is not the plan now, {current}; look at it with a dry run")]
    PlanChanged {
        /// The plan hash in the request.
        named: String,
        /// The current plan hash.
        current: String,
    },
    /// This user has already approved.
    #[error("{operator} stands behind {promotion} already; it needs another person")]
    SamePerson { operator: OperatorId, promotion: PromotionId },
    /// The user lacks the required role.
    #[error("{who} is not {role} for this; ask an admin for the role")]
    NotAllowed { who: String, role: Role },
    /// A reason is needed.
    #[error("{what} needs a reason: --reason \"…\"")]
    ReasonMissing {
        /// The operation that needs a reason.
        what: String,
    },
    /// The scope is paused.
    #[error("{scope} is paused by {owner} until {until}: {reason}")]
    Paused {
        scope: ScopeId,
        /// The user who paused the scope.
        owner: String,
        reason: String,
        /// The end of the pause.
        until: WallTime,
    },
    /// The controller's daily budget is used up.
    #[error(
        "the controller has acted {acted} times today in {scope}; it leaves the next to people"
    )]
    Budget {
        scope: ScopeId,
        /// The number of automatic promotions.
        acted: u32,
    },
    /// The promotion is at another step.
    #[error("{promotion} is not at {step}")]
    NotAtStep { promotion: PromotionId, step: String },
    /// The idempotency key was already used for a different command.
    #[error("idempotency key {key} was used for another request")]
    KeyReused { key: String },
    /// The cluster's version does not have this command yet.
    #[error("needs cluster version {needs}; it is {has}: finish the upgrade")]
    Version {
        /// The required version.
        needs: u32,
        /// The current version.
        has: u32,
    },
    /// No such rule change.
    #[error("no rule change {rule}")]
    NoRule { rule: RuleId },
    /// The rule change has ended.
    #[error("{rule} is over: {outcome}")]
    RuleEnded { rule: RuleId, outcome: String },
    /// This user has already approved.
    #[error("{operator} stands behind {rule} already; it needs another person")]
    SamePersonRule { operator: OperatorId, rule: RuleId },
    /// Another rule change of the same kind is waiting for approval.
    #[error("{rule} asks for a change of that kind already")]
    RuleWaits { rule: RuleId },
    /// The cluster was restored, and the restore is not approved yet.
    #[error(
        "this cluster was restored and waits for {missing} more {} before it grants anything: cryptorun replication approve {rule}",
        if *missing == 1 { "person" } else { "people" }
    )]
    Restoring {
        /// The rule change that waits for approval.
        rule: RuleId,
        /// The number of missing approvals.
        missing: u32,
    },
    /// The cluster was restored, and leases of the previous cluster may still be live.
    #[error("leases of the cluster that this one was restored from may live until {until}")]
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
    /// A value out of its bounds.
    #[error("{what}: {why}")]
    Invalid {
        /// The name of the value.
        what: String,
        /// The problem and the valid range.
        why: String,
    },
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
        "{request} needs a signature by a key in the roster; a certificate alone cannot approve"
    )]
    SignatureRequired { request: ProposalId },
    /// A signature is invalid, or its key is not the sender's key in the roster.
    #[error("the signature for {request} is refused: {why}")]
    BadSignature { request: ProposalId, why: String },
    /// A change of the voters has no approved rule change.
    #[error("one user cannot {change}; it needs an approved rule change")]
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

/// Returns the refusal of an invalid value: `what` names the value, and `why` describes the problem.
pub(crate) fn invalid(what: impl Into<String>, why: impl Into<String>) -> Refusal {
    Refusal::Invalid { what: what.into(), why: why.into() }
}

fn describe_blocking(predicates: &[Predicate]) -> String {
    let failing: Vec<String> =
        predicates.iter().filter(|p| p.blocks()).take(3).map(Predicate::to_string).collect();
    failing.join("; ")
}

pub(crate) fn describe_differences(differences: &[Difference]) -> String {
    let lines: Vec<String> =
        differences.iter().map(|d| format!("{} was {}, is {}", d.field, d.bound, d.now)).collect();
    lines.join("; ")
}

/// Returns the outcome of a void request for users.
pub fn explain_void(differences: &[Difference]) -> String {
    let changes: Vec<String> = differences.iter().map(Difference::explanation).collect();
    format!("void: {}", changes.join("; "))
}

fn explain_end(request: impl std::fmt::Display, outcome: &str) -> String {
    let cause = match outcome.strip_prefix("void: ") {
        Some(why) => format!(": {}", plain(why)),
        None if outcome == "void" => {
            format!("; for the cause, run: cryptorun replication history {request}")
        }
        None => return format!("{request} has already ended: {}", plain(outcome)),
    };
    format!("{request} is void, so it must be requested again{cause}")
}

impl Difference {
    /// Returns the text for users.
    pub fn explanation(&self) -> String {
        let (before, now) = (plain(&self.bound), plain(&self.now));
        match self.field.as_str() {
            "assignment_version" => "the scope has moved since the request".to_owned(),
            "from" => format!("the scope is now in {now}, not in {before}"),
            "plan" => "an approval covers a fixed list of steps, but the move now has other steps (a dry run lists them)".to_owned(),
            "loss" => format!("the possible loss was {before}, but has risen and is now {now}"),
            "cluster" => format!(
                "it was made before the cluster was restored from a backup (cluster id {before}, now {now})"
            ),
            "primary" if before == "gone" => format!("the holder is no longer lost ({now})"),
            field if field.starts_with("people.") => plain(&format!("{field} {}", self.now)),
            field => format!("{field} was {before}, and is now {now}"),
        }
    }
}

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
            Self::Paused { .. } => "paused",
            Self::Budget { .. } => "budget",
            Self::NotAtStep { .. } => "not_at_step",
            Self::KeyReused { .. } => "key_reused",
            Self::Version { .. } => "version",
            Self::NoRule { .. } => "no_rule",
            Self::RuleEnded { .. } => "rule_ended",
            Self::SamePersonRule { .. } => "same_person",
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

    /// Returns the text for users. `Display` is hashed into the audit chain and cannot be reworded.
    pub fn explanation(&self) -> String {
        match self {
            Self::Predicates { kind, scope, to, predicates } => {
                // A request waits for its approvers, so they are a cause only if nothing else is.
                let (approvers, others): (Vec<_>, Vec<_>) = predicates
                    .iter()
                    .filter(|it| it.blocks())
                    .partition(|it| it.name == PredicateName::People);
                let failing =
                    if others.is_empty() { approvers } else { others }.into_iter().zip(1..);
                let failing: Vec<String> =
                    failing.map(|(it, number)| format!("({number}) {}", it.summary())).collect();
                let noun = if *kind == Kind::Emergency { " failover" } else { "" };
                format!(
                    "{kind}{noun} of {scope} to {to} is refused. Unmet conditions: {}",
                    failing.join("; ")
                )
            }
            Self::NotFounded => {
                "the cluster is not initialized; run: cryptorun cluster init".to_owned()
            }
            Self::AlreadyFounded { id } => format!("the cluster is already initialized, as {id}"),
            Self::Expired { session } => format!("session {session} has expired; open a new one"),
            Self::AlreadyAsked { promotion } => {
                format!("this move has already been requested, as {promotion}")
            }
            Self::TailMissing { has, needs } => {
                format!("the target is at record {has} and must first reach record {needs}")
            }
            Self::RegrantLimit { scope, count } => {
                format!(
                    "{scope} was regranted {count} times within `regrant_window`; the next grant needs approval"
                )
            }
            Self::SamePerson { operator, promotion } => {
                format!("{operator} has already approved {promotion}; it needs another user")
            }
            Self::SamePersonRule { operator, rule } => {
                format!("{operator} has already approved {rule}; it needs another user")
            }
            Self::Budget { scope, acted } => {
                format!(
                    "the controller has moved {scope} {acted} times today; the next move needs approval"
                )
            }
            Self::RuleWaits { rule } => {
                format!(
                    "an earlier request for such a change, {rule}, still waits for approval, and only one may wait at a time; approve it, or cancel it with: cryptorun replication cancel {rule}"
                )
            }
            Self::Barred { session } => {
                format!("session {session} has ended, because its worker has restarted")
            }
            Self::WrongToken { scope, shown, current } => {
                format!(
                    "fencing token {shown} is not valid for {scope}; the current one is {current}"
                )
            }
            Self::Moving { scope, promotion } => {
                format!("{promotion} is moving {scope}; wait until it has ended")
            }
            Self::WrongPhase { scope, phase, needs } => {
                format!(
                    "{scope} is in the phase {phase}, but the operation requires {}",
                    plain(needs)
                )
            }
            Self::NotSealed { scope, missing } => {
                format!(
                    "the copies of {scope} in {missing} do not reject the old holder's writes yet"
                )
            }
            Self::TooLate { promotion, step, hint } => {
                format!("{promotion} is past {}; {}", plain(step), plain(hint))
            }
            Self::Void { promotion, differences } => {
                explain_end(promotion, &explain_void(differences))
            }
            Self::PlanChanged { named, current } => {
                format!("the plan has changed from {named} to {current}; review it with a dry run")
            }
            Self::NotAllowed { who, role } => {
                format!("{who} lacks the role {role} for this operation; ask an admin for the role")
            }
            Self::Restoring { rule, missing } => format!(
                "this cluster was restored and waits for {} before it grants anything: cryptorun replication approve {rule}",
                format_missing_approvers(*missing)
            ),
            Self::Quiet { .. } => {
                "the restored cluster grants no leases until those of the old cluster have expired"
                    .to_owned()
            }
            Self::Invalid { what, why } => plain_invalid(what, why),
            Self::Ended { promotion, outcome } => explain_end(promotion, outcome),
            Self::RuleEnded { rule, outcome } => explain_end(rule, outcome),
            Self::SignatureRequired { request } => format!(
                "{request} needs a signature by an approver's registered SSH key; a certificate alone cannot approve"
            ),
            Self::ApprovalRequired { change } => {
                format!("one user cannot {change}; the change must first be requested and approved")
            }
            Self::BadSignature { request, why } => {
                format!("the signature for {request} is refused: {}", plain(why))
            }
            Self::NoPromotion { promotion } => format!("there is no promotion {promotion}"),
            Self::ReasonMissing { what } => Self::ReasonMissing { what: plain(what) }.to_string(),
            Self::WrongSequence { got, want } => {
                format!("the session's renewal has sequence number {got}, but {want} was expected")
            }
            Self::Version { needs, has } => format!(
                "this operation needs cluster version {needs}, but the cluster is at version {has}; finish the upgrade"
            ),
            other => other.to_string(),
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
