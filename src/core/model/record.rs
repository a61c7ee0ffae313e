//! The records the machine is made of: what `raft/` stores one by one and snapshots as a whole.

use crate::model::audit::{AuditEntry, AuditHead, Mark};
use crate::model::break_glass::BrokenGlass;
use crate::model::config::Cluster;
use crate::model::drain::Drain;
use crate::model::incident::IncidentRecord;
use crate::model::notify::{CallKey, Receipt};
use crate::model::promotion::{Promotion, PromotionId};
use crate::model::reconcile::Reconciliation;
use crate::model::report::RegionRecord;
use crate::model::restore::Restored;
use crate::model::rules::{RuleChange, RuleId};
use crate::model::schedule::Scheduled;
use crate::model::scope::{Scope, ScopeId};
use crate::model::session::{Session, SessionKey};
use crate::types::name::Name;
use crate::types::region::RegionName;
use crate::types::time::Stamp;
use serde::{Deserialize, Serialize};

/// Names one record. Its order is the order of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RecordKey {
    /// LogTime and wall clock of the last entry, and the id counters.
    Clock,
    /// Cluster id, version, configuration.
    Cluster,
    /// A region.
    Region(RegionName),
    /// A session.
    Session(SessionKey),
    /// A scope.
    Scope(ScopeId),
    /// A promotion.
    Promotion(PromotionId),
    /// An idempotent request.
    Request(RequestKey),
    /// A review.
    Review(u64),
    /// The head of the audit chain.
    AuditHead,
    /// One of the last audit entries.
    Audit(u64),
    /// A rule change.
    Rule(RuleId),
    /// How far a restore has come.
    Restored,
    /// Which regions' nodes shall lead.
    Preference,
    /// Whether a call to people was taken.
    Receipt(CallKey),
    /// A region that is drained.
    Drain(RegionName),
    /// A promotion that somebody moved alone.
    Glass(PromotionId),
    /// A switchover at a time.
    Scheduled(ScopeId),
    /// When a scope's forks were last taken back in.
    Reconciliation(ScopeId),
    /// Where the audit begins, and may begin later.
    AuditMarks,
    /// A scope that was removed from the configuration.
    Retired(ScopeId),
    /// A subject's latest incident.
    Incident(Name),
}

/// One record's content. Short-lived on its way to or from a store, so its size matters little.
#[allow(clippy::large_enum_variant)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Record {
    /// See [`RecordKey::Clock`].
    Clock(Clock),
    /// See [`RecordKey::Cluster`].
    Cluster(Cluster),
    /// See [`RecordKey::Region`].
    Region(RegionRecord),
    /// See [`RecordKey::Session`].
    Session(Session),
    /// See [`RecordKey::Scope`].
    Scope(Scope),
    /// See [`RecordKey::Promotion`].
    Promotion(Promotion),
    /// See [`RecordKey::Request`].
    Request(Request),
    /// See [`RecordKey::Review`].
    Review(Review),
    /// See [`RecordKey::AuditHead`].
    AuditHead(AuditHead),
    /// See [`RecordKey::Audit`].
    Audit(AuditEntry),
    /// See [`RecordKey::Rule`].
    Rule(RuleChange),
    /// See [`RecordKey::Restored`].
    Restored(Restored),
    /// See [`RecordKey::Preference`].
    Preference(Vec<RegionName>),
    /// See [`RecordKey::Receipt`].
    Receipt(Receipt),
    /// See [`RecordKey::Drain`].
    Drain(Drain),
    /// See [`RecordKey::Glass`].
    Glass(BrokenGlass),
    /// See [`RecordKey::Scheduled`].
    Scheduled(Scheduled),
    /// See [`RecordKey::Reconciliation`].
    Reconciliation(Reconciliation),
    /// See [`RecordKey::AuditMarks`].
    AuditMarks(Vec<Mark>),
    /// See [`RecordKey::Retired`].
    Retired(Scope),
    /// See [`RecordKey::Incident`].
    Incident(IncidentRecord),
}

macro_rules! borrowed {
    ($($name:ident($content:ty)),* $(,)?) => {
        /// A record where it stands in the machine: most are written out, and not kept.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[allow(missing_docs)]
        pub enum RecordRef<'a> {
            $($name(&'a $content),)*
        }

        impl RecordRef<'_> {
            /// A copy that stands on its own.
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
}

/// The machine's time and counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clock {
    /// The highest stamp applied.
    pub now: Stamp,
    /// Number of the next promotion.
    pub next_promotion: u64,
    /// Number of the next review.
    pub next_review: u64,
}

/// The sender and idempotency key of a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RequestKey {
    /// The certificate's identity.
    pub identity: String,
    /// The `Idempotency-Key` it chose.
    pub key: String,
}

/// The stored result of a request, returned when it is repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Request {
    /// The sender and key.
    pub key: RequestKey,
    /// The hash of the command. The same key with another body is refused.
    pub command: crate::types::position::Hash,
    /// The log index that carried it.
    pub index: u64,
    /// The time.
    pub at: Stamp,
    /// The stored response.
    #[cfg_attr(feature = "openapi", schema(value_type = Object))]
    pub answer: crate::model::command::Answer,
}

/// A conflict that needs a user's decision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Review {
    /// The id.
    pub id: u64,
    /// The scope it is about.
    pub scope: ScopeId,
    /// A description of the conflict, without data values.
    pub what: String,
    /// The time it was opened.
    pub at: Stamp,
    /// The user who claimed it, and when.
    pub claimed: Option<(crate::model::users::OperatorId, Stamp)>,
    /// The deciding user, the decision and the reason.
    pub decided: Option<(crate::model::users::OperatorId, String, Stamp)>,
}
