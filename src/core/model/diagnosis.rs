//! The classes of diagnoses, and the causes of incidents.

use crate::model::plan::Step;
use crate::model::promotion::PromotionId;
use crate::model::scope::ScopeId;
use crate::types::region::RegionName;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The kind of problem; see `docs/detection.md`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Class {
    /// This node has no quorum.
    IsolatedSelf,
    /// No other region reaches the region, receives its data or sees its reports.
    RegionLost { region: RegionName },
    /// A scope's lease has expired and was not granted again, although the node of the holder's region still reports.
    HolderLost { scope: ScopeId, region: RegionName },
    /// A holder renews its lease but has overdue work.
    StalledWorker { scope: ScopeId, region: RegionName },
    /// A region's disk is slow, full or failed.
    SlowDisk { region: RegionName },
    /// A region's error rate is above the configured limit.
    ErrorsHigh { region: RegionName },
    /// A region's wall clock is off.
    ClockBad { region: RegionName },
    /// A region responds slowly to both other regions, or its process was suspended.
    Overloaded { region: RegionName },
    /// A venue fails in two or more regions.
    ProviderOutage { venue: String },
    /// A venue fails in one region only, which points to that region's network.
    ProviderDegradedLocal { venue: String, region: RegionName },
    /// A link fails and recovers repeatedly. No failover follows.
    Flapping { a: RegionName, b: RegionName },
    /// One link fails in both directions while another region still reaches both ends. No failover follows.
    LinkCut {
        a: RegionName,
        b: RegionName,
        /// A region that both ends can reach.
        relayed_via: Option<RegionName>,
    },
    /// One link fails in one direction. No failover follows.
    OneWayLink {
        /// The sending region.
        from: RegionName,
        /// The region that the sending region cannot reach.
        to: RegionName,
    },
    /// A region is drained for maintenance. Other problems in that region do not page.
    Drained { region: RegionName },
    /// A region's node reports, and none of its workers has a session.
    WorkerDown { region: RegionName },
    /// A second process was refused because it has a running worker's certificate.
    DuplicateWorker { worker: String, region: RegionName },
    /// A step of a promotion has missed its deadline and is still open.
    PromotionOverdue { promotion: PromotionId, scope: ScopeId, step: Step },
    /// A holder cannot write and serves its scope read-only.
    HolderDegraded { scope: ScopeId, region: RegionName },
    /// A region's copy of a scope is damaged or incomplete.
    CheckFailed { scope: ScopeId, region: RegionName },
}

impl Class {
    /// Returns whether this problem can make a region respond with errors.
    pub(crate) fn can_cause_errors(&self, of: &RegionName) -> bool {
        match self {
            Self::SlowDisk { region } | Self::Overloaded { region } => region == of,
            Self::Flapping { a, b }
            | Self::LinkCut { a, b, .. }
            | Self::OneWayLink { from: a, to: b } => a == of || b == of,
            _ => false,
        }
    }

    /// Returns whether this problem is in a region, or on one of its links.
    pub(crate) fn concerns(&self, of: &RegionName) -> bool {
        match self {
            Self::IsolatedSelf | Self::ProviderOutage { .. } | Self::PromotionOverdue { .. } => {
                false
            }
            Self::RegionLost { region }
            | Self::HolderLost { region, .. }
            | Self::StalledWorker { region, .. }
            | Self::HolderDegraded { region, .. }
            | Self::CheckFailed { region, .. }
            | Self::SlowDisk { region }
            | Self::ErrorsHigh { region }
            | Self::ClockBad { region }
            | Self::Overloaded { region }
            | Self::ProviderDegradedLocal { region, .. }
            | Self::WorkerDown { region }
            | Self::DuplicateWorker { region, .. }
            | Self::Drained { region } => region == of,
            Self::Flapping { a, b }
            | Self::LinkCut { a, b, .. }
            | Self::OneWayLink { from: a, to: b } => a == of || b == of,
        }
    }

    pub fn as_str(&self) -> &'static str {
        self.cause().as_str()
    }

    /// Returns the cause of an incident that this problem explains.
    pub fn cause(&self) -> IncidentCause {
        match self {
            Self::IsolatedSelf => IncidentCause::IsolatedSelf,
            Self::RegionLost { .. } => IncidentCause::RegionLost,
            Self::HolderLost { .. } => IncidentCause::HolderLost,
            Self::StalledWorker { .. } => IncidentCause::StalledWorker,
            Self::SlowDisk { .. } => IncidentCause::SlowDisk,
            Self::ErrorsHigh { .. } => IncidentCause::ErrorsHigh,
            Self::ClockBad { .. } => IncidentCause::ClockBad,
            Self::Overloaded { .. } => IncidentCause::Overloaded,
            Self::ProviderOutage { .. } => IncidentCause::ProviderOutage,
            Self::ProviderDegradedLocal { .. } => IncidentCause::ProviderDegradedLocal,
            Self::Flapping { .. } => IncidentCause::Flapping,
            Self::LinkCut { .. } => IncidentCause::LinkCut,
            Self::OneWayLink { .. } => IncidentCause::OneWayLink,
            Self::Drained { .. } => IncidentCause::Drained,
            Self::WorkerDown { .. } => IncidentCause::WorkerDown,
            Self::DuplicateWorker { .. } => IncidentCause::DuplicateWorker,
            Self::PromotionOverdue { .. } => IncidentCause::PromotionOverdue,
            Self::HolderDegraded { .. } => IncidentCause::HolderDegraded,
            Self::CheckFailed { .. } => IncidentCause::CheckFailed,
        }
    }
}

impl fmt::Display for Class {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())?;
        match self {
            Self::IsolatedSelf => Ok(()),
            Self::RegionLost { region }
            | Self::SlowDisk { region }
            | Self::ErrorsHigh { region }
            | Self::ClockBad { region }
            | Self::Overloaded { region }
            | Self::WorkerDown { region }
            | Self::Drained { region } => write!(f, " {region}"),
            Self::DuplicateWorker { worker, region } => write!(f, " {worker} in {region}"),
            Self::PromotionOverdue { promotion, scope, step } => {
                write!(f, " {promotion} of {scope} at {step}")
            }
            Self::HolderLost { scope, region }
            | Self::StalledWorker { scope, region }
            | Self::HolderDegraded { scope, region }
            | Self::CheckFailed { scope, region } => {
                write!(f, " {scope} in {region}")
            }
            Self::ProviderOutage { venue } => write!(f, " {venue}"),
            Self::ProviderDegradedLocal { venue, region } => write!(f, " {venue} in {region}"),
            Self::Flapping { a, b } | Self::LinkCut { a, b, relayed_via: None } => {
                write!(f, " {a} ⇹ {b}")
            }
            Self::LinkCut { a, b, relayed_via: Some(via) } => {
                write!(f, " {a} ⇹ {b}, relayed via {via}")
            }
            Self::OneWayLink { from, to } => write!(f, " {from} ↛ {to}"),
        }
    }
}

macro_rules! causes {
    ($($variant:ident $name:literal),* $(,)?) => {
        /// The cause of an incident: the class of the diagnosis that explains the others, or a fault outside those classes.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        #[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
        pub enum IncidentCause {
            $($variant,)*
        }

        impl IncidentCause {
            /// Returns the name in JSON and metrics.
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}

causes! {
    IsolatedSelf "isolated_self", RegionLost "region_lost", HolderLost "holder_lost",
    StalledWorker "stalled_worker", SlowDisk "slow_disk", ErrorsHigh "errors_high", ClockBad "clock_bad",
    Overloaded "overloaded", ProviderOutage "provider_outage", ProviderDegradedLocal "provider_degraded_local",
    Flapping "flapping", LinkCut "link_cut", OneWayLink "one_way_link", Drained "drained", WorkerDown "worker_down",
    DuplicateWorker "duplicate_worker", PromotionOverdue "promotion_overdue", HolderDegraded "holder_degraded",
    CheckFailed "check_failed", NoLeader "no_leader", RegionSilent "region_silent", NodeDown "node_down",
    NodeRestored "node_restored", NodeBehind "node_behind", NodeWiped "node_wiped", NodeDiskSlow "node_disk_slow",
    NodeDiskHung "node_disk_hung", CommitsSlow "commits_slow", NodesDiverged "nodes_diverged",
    RestoreWaiting "restore_waiting", JobFailed "job_failed", DrillFailed "drill_failed",
    UnlistedWorker "unlisted_worker", RosterIncomplete "roster_incomplete", CertificatesDue "certificates_due",
            DiskFilling "disk_filling", BackupAtRisk "backup_at_risk", NoPager "no_pager", ReadsFail "reads_fail",
            Unknown "unknown",
}

impl fmt::Display for IncidentCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}
