//! The records that make up the state machine's state. The Raft layer stores them individually and snapshots them
//! together.

use crate::model::audit::{AuditEntry, AuditHead, Mark};
use crate::model::break_glass::BrokenGlass;
use crate::model::config::Cluster;
use crate::model::drain::Drain;
use crate::model::drill::Drill;
use crate::model::enrollment::Enrollment;
use crate::model::incident::IncidentRecord;
use crate::model::job::JobRun;
use crate::model::notify::{CallKey, Receipt};
use crate::model::promotion::{Promotion, PromotionId};
use crate::model::reconcile::Reconciliation;
use crate::model::report::{Fork, RegionRecord};
use crate::model::restore::Restored;
use crate::model::revocation::RevokedCertificate;
use crate::model::roster::chain::RosterRecord;
use crate::model::roster::moves::MoveProof;
use crate::model::rules::{RuleChange, RuleId};
use crate::model::schedule::Scheduled;
use crate::model::scope::{Scope, ScopeId};
use crate::model::session::{Session, SessionKey};
use crate::model::statement::{LostSignatures, ProposalId, RequestStatement};
use crate::model::tls_key::RecordedCertificate;
use crate::model::trade_comparison::ComparedTrades;
use crate::model::universe::Universe;
use crate::model::worker_key::WorkerKey;
use crate::types::fact::facts;
use crate::types::name::Name;
use crate::types::region::RegionName;
use crate::types::text::comma_list;
use crate::types::time::Stamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The key of a record. Snapshots list records in key order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RecordKey {
    /// The LogTime and wall time of the last entry, and the id counters.
    Clock,
    /// The cluster's id, version and configuration.
    Cluster,
    Region(RegionName),
    Session(SessionKey),
    Scope(ScopeId),
    Promotion(PromotionId),
    /// The stored result of a request with an idempotency key.
    Request(RequestKey),
    Review(u64),
    AuditHead,
    /// A recent audit entry, by sequence number.
    Audit(u64),
    /// A rule change.
    Rule(RuleId),
    /// The progress of a restore from a backup.
    Restored,
    /// The regions whose nodes are preferred as Raft leader.
    Preference,
    /// The result of a notification delivery.
    Receipt(CallKey),
    Drain(RegionName),
    /// A break-glass promotion that awaits review.
    Glass(PromotionId),
    /// A scheduled switchover.
    Scheduled(ScopeId),
    /// The latest merge of a scope's forks.
    Reconciliation(ScopeId),
    /// The saved heads of the audit chain: the position at which the retained audit log starts, and the positions at
    /// which it may be truncated later.
    AuditMarks,
    /// A scope that was removed from the configuration.
    Retired(ScopeId),
    /// The latest incident of a subject, such as a region.
    Incident(Name),
    /// An entry of the roster, by number.
    Roster(u64),
    /// The statement of an open request, with its signatures.
    Statement(ProposalId),
    /// The proof of a scope's latest move.
    Proof(ScopeId),
    /// The invitations and the offered keys.
    Enrollment,
    /// The revoked certificates.
    Revocations,
    /// The pairs that a scope's rule selects at a venue.
    Universe(ScopeId, String),
    /// The last period of a scheduled job.
    Job(ScopeId),
    /// A recurring drill.
    Drill(ScopeId),
    /// The keys that workers have offered.
    WorkerKeys,
    /// The waiting requests that must be signed again.
    LostSignatures,
    /// The certificates with which approvers last connected.
    UserCertificates,
}

/// The content of a record. Values exist only briefly on their way to or from storage, so the enum's size matters
/// little.
#[allow(clippy::large_enum_variant)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Record {
    Clock(Clock),
    Cluster(Cluster),
    Region(RegionRecord),
    Session(Session),
    Scope(Scope),
    Promotion(Promotion),
    Request(Request),
    Review(Review),
    AuditHead(AuditHead),
    Audit(AuditEntry),
    Rule(RuleChange),
    Restored(Restored),
    Preference(Vec<RegionName>),
    Receipt(Receipt),
    Drain(Drain),
    Glass(BrokenGlass),
    Scheduled(Scheduled),
    Reconciliation(Reconciliation),
    AuditMarks(Vec<Mark>),
    Retired(Scope),
    Incident(IncidentRecord),
    Roster(RosterRecord),
    Statement(RequestStatement),
    Proof(MoveProof),
    Enrollment(Enrollment),
    Revocations(BTreeSet<RevokedCertificate>),
    Universe(Universe),
    Job(JobRun),
    Drill(Drill),
    WorkerKeys(Vec<WorkerKey>),
    LostSignatures(Vec<LostSignatures>),
    UserCertificates(Vec<RecordedCertificate>),
}

impl Record {
    pub fn key(&self) -> RecordKey {
        match self {
            Self::Clock(_) => RecordKey::Clock,
            Self::Cluster(_) => RecordKey::Cluster,
            Self::Region(it) => RecordKey::Region(it.name.clone()),
            Self::Session(it) => RecordKey::Session(it.key.clone()),
            Self::Scope(it) => RecordKey::Scope(it.id.clone()),
            Self::Promotion(it) => RecordKey::Promotion(it.id),
            Self::Request(it) => RecordKey::Request(it.key.clone()),
            Self::Review(it) => RecordKey::Review(it.id),
            Self::AuditHead(_) => RecordKey::AuditHead,
            Self::Audit(it) => RecordKey::Audit(it.seq),
            Self::Rule(it) => RecordKey::Rule(it.id),
            Self::Restored(_) => RecordKey::Restored,
            Self::Preference(_) => RecordKey::Preference,
            Self::Receipt(it) => RecordKey::Receipt(it.call.clone()),
            Self::Drain(it) => RecordKey::Drain(it.region.clone()),
            Self::Glass(it) => RecordKey::Glass(it.promotion),
            Self::Scheduled(it) => RecordKey::Scheduled(it.scope.clone()),
            Self::Reconciliation(it) => RecordKey::Reconciliation(it.scope.clone()),
            Self::AuditMarks(_) => RecordKey::AuditMarks,
            Self::Retired(it) => RecordKey::Retired(it.id.clone()),
            Self::Incident(it) => RecordKey::Incident(it.opening.subject.clone()),
            Self::Roster(it) => RecordKey::Roster(it.number),
            Self::Statement(it) => RecordKey::Statement(it.request),
            Self::Proof(it) => RecordKey::Proof(it.scope.clone()),
            Self::Enrollment(_) => RecordKey::Enrollment,
            Self::Revocations(_) => RecordKey::Revocations,
            Self::Universe(it) => RecordKey::Universe(it.scope.clone(), it.venue.clone()),
            Self::Job(it) => RecordKey::Job(it.scope.clone()),
            Self::Drill(it) => RecordKey::Drill(it.plan.scope.clone()),
            Self::WorkerKeys(_) => RecordKey::WorkerKeys,
            Self::LostSignatures(_) => RecordKey::LostSignatures,
            Self::UserCertificates(_) => RecordKey::UserCertificates,
        }
    }
}

macro_rules! borrowed {
    ($($name:ident($content:ty)),* $(,)?) => {
        /// A record borrowed from the state machine. Most records are only serialized, which needs no copy.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
        pub enum RecordRef<'a> {
            $($name(&'a $content),)*
        }

        impl RecordRef<'_> {
            /// Returns an owned copy.
            pub fn to_record(self) -> Record {
                match self {
                    $(Self::$name(content) => Record::$name(content.to_owned()),)*
                }
            }
        }

        impl<'a> From<&'a Record> for RecordRef<'a> {
            fn from(record: &'a Record) -> Self {
                match record {
                    $(Record::$name(content) => Self::$name(content),)*
                }
            }
        }
    };
}

borrowed! {
    Clock(Clock), Cluster(Cluster), Region(RegionRecord), Session(Session), Scope(Scope),
    Promotion(Promotion), Request(Request), Review(Review), AuditHead(AuditHead), Audit(AuditEntry),
    Rule(RuleChange), Restored(Restored), Preference([RegionName]),
    Receipt(Receipt), Drain(Drain), Glass(BrokenGlass), Scheduled(Scheduled),
    Reconciliation(Reconciliation), AuditMarks([Mark]), Retired(Scope), Incident(IncidentRecord),
    Roster(RosterRecord), Statement(RequestStatement), Proof(MoveProof), Enrollment(Enrollment),
    Revocations(BTreeSet<RevokedCertificate>), Universe(Universe), Job(JobRun), Drill(Drill),
    WorkerKeys([WorkerKey]), LostSignatures([LostSignatures]), UserCertificates([RecordedCertificate]),
}

/// The state machine's time and id counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clock {
    /// The highest timestamp of any applied entry.
    pub now: Stamp,
    pub next_promotion: u64,
    pub next_review: u64,
}

/// The sender and idempotency key of a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RequestKey {
    /// The certificate's identity.
    pub identity: String,
    /// The `Idempotency-Key` that the sender chose.
    pub key: String,
}

/// The stored result of a request, returned when it is repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Request {
    pub key: RequestKey,
    /// The hash of the command. The same key with another body is refused.
    pub command: crate::types::position::Hash,
    /// The index of the log entry that contained the request.
    pub index: u64,
    pub at: Stamp,
    /// The stored response.
    #[cfg_attr(feature = "openapi", schema(value_type = Object))]
    pub answer: crate::model::command::CommandResult,
}

impl Request {
    /// Stands for the hash of a command from before an upgrade, which cannot be computed again.
    pub const ANY_COMMAND: crate::types::position::Hash = crate::types::position::Hash::ZERO;
}

facts! {
    /// The subject of a review. It names no data values.
    Conflict {
        Forks { promotion: PromotionId, rows: u64, records: u64, forks: Vec<Fork> } =>
            "{promotion}: {rows} rows in {records} records did not reach the new holder, and are kept as forks: {}", comma_list(forks);
        WroteApart { region: RegionName, fork: String } =>
            "{region} kept writing without a lease; its writes are kept as the fork {fork}";
        Quarantined { rows: u64 } => "{rows} rows of forks contradict the holder's data";
        Trades { found: ComparedTrades } => "{found}";
    }
}

/// A conflict that needs a user's decision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Review {
    pub id: u64,
    pub scope: ScopeId,
    /// A description of the conflict, without data values.
    pub what: Conflict,
    /// The time at which the review was opened.
    pub at: Stamp,
    /// The user who is working on the review, and the time at which they claimed it.
    pub claimed: Option<(crate::model::users::OperatorId, Stamp)>,
    /// The user who decided the review, the text of the decision, and its time.
    pub decided: Option<(crate::model::users::OperatorId, String, Stamp)>,
}
