//! Diagnoses problems from the regions' reports. Each diagnosis has a class and evidence; this module decides nothing.
//!
//! Besides probes, it uses two signals that no probe can replace: which regions still receive a venue's feed, and
//! whether a region's data still arrives. The controller requests a failover only for [`Class::RegionLost`],
//! [`Class::HolderLost`], [`Class::HolderDegraded`] and [`Class::StalledWorker`].

mod clocks;
mod data;
mod faults;
mod health;
mod links;
mod lost;
mod workers;

pub use clocks::{
    CLOCK_CRITICAL_MS, CLOCK_QUARANTINE_MS, CLOCK_RECOVERY_PERIOD, CLOCK_TARGET_MS, CLOCK_WARN_MS,
    last_clock_fault, node_clock_offset, worst_offset as worst_clock,
};
pub use data::{are_copies_verified, degraded_holder, is_only_late};
pub use faults::{current_faults, failover_cause, stalled_holder, worst_disk};
pub use health::health;
pub use links::node_unreachable;
pub use lost::{next_confirmation, region_lost, region_or_holder_lost};
pub use workers::{has_renewing_worker, is_worker_reachable};

use crate::machine::Machine;
use crate::model::plan::Step;
use crate::model::promotion::PromotionId;
use crate::model::report::RegionRecord;
use crate::model::scope::ScopeId;
use crate::model::severity::Severity;
use crate::model::wording::plain;
use crate::types::feature::OVERDUE_REPORTS_SINCE;
use crate::types::region::RegionName;
use crate::types::text::raw_reason;
use crate::types::time::Millis;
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
    fn can_cause_errors(&self, of: &RegionName) -> bool {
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
        match self {
            Self::IsolatedSelf => "isolated_self",
            Self::RegionLost { .. } => "region_lost",
            Self::HolderLost { .. } => "holder_lost",
            Self::StalledWorker { .. } => "stalled_worker",
            Self::SlowDisk { .. } => "slow_disk",
            Self::ErrorsHigh { .. } => "errors_high",
            Self::ClockBad { .. } => "clock_bad",
            Self::Overloaded { .. } => "overloaded",
            Self::ProviderOutage { .. } => "provider_outage",
            Self::ProviderDegradedLocal { .. } => "provider_degraded_local",
            Self::Flapping { .. } => "flapping",
            Self::LinkCut { .. } => "link_cut",
            Self::OneWayLink { .. } => "one_way_link",
            Self::Drained { .. } => "drained",
            Self::WorkerDown { .. } => "worker_down",
            Self::DuplicateWorker { .. } => "duplicate_worker",
            Self::PromotionOverdue { .. } => "promotion_overdue",
            Self::HolderDegraded { .. } => "holder_degraded",
            Self::CheckFailed { .. } => "check_failed",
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

/// A diagnosed problem with its evidence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Diagnosis {
    pub class: Class,
    pub severity: Severity,
    /// How long the problem has lasted.
    pub lasting: Millis,
    /// Whether the problem has lasted long enough to act on.
    pub confirmed: bool,
    /// The reason why the controller does not act on a confirmed diagnosis, such as an observing region whose clock is
    /// wrong. Users may still act.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub doubt: Option<String>,
    /// The supporting observations and their sources.
    pub evidence: Vec<String>,
}

impl Diagnosis {
    /// Returns whether users see the diagnosis: a lost region or holder at once, other classes once confirmed.
    pub fn is_shown(&self) -> bool {
        self.confirmed || matches!(self.class, Class::RegionLost { .. } | Class::HolderLost { .. })
    }

    /// Formats the class and its evidence as one line.
    pub fn to_summary_line(&self) -> String {
        format!("{}: {}", self.class, self.evidence.join("; "))
    }
}

/// Returns all current problems, the most severe first. Every node computes the same result from the same state.
pub fn diagnose(machine: &Machine) -> Vec<Diagnosis> {
    let mut found: Vec<Diagnosis> =
        machine.regions().keys().filter_map(|region| lost::region_lost(machine, region)).collect();
    let lost: Vec<RegionName> = found
        .iter()
        .filter_map(|d| match &d.class {
            Class::RegionLost { region } => Some(region.clone()),
            _ => None,
        })
        .collect();
    let scopes = machine.scopes().values().filter(|scope| !lost.contains(&scope.assigned));
    // Every run of a job begins with a short wait for the lease.
    found.extend(scopes.filter_map(|scope| {
        lost::holder_lost(machine, scope).filter(|it| it.confirmed || !scope.is_idle())
    }));
    let degraded: Vec<Diagnosis> =
        machine.scopes().values().filter_map(|scope| degraded_holder(machine, scope)).collect();
    let is_explained = |stalled: &Diagnosis| match stalled.class.clone() {
        Class::StalledWorker { scope, region } => {
            let class = Class::HolderDegraded { scope, region };
            degraded.iter().any(|found| found.class == class)
        }
        _ => false,
    };
    found.extend(faults::stalled_workers(machine).into_iter().filter(|it| !is_explained(it)));
    found.extend(degraded);
    found.extend(data::failed_checks(machine));
    found.extend(faults::region_faults(machine));
    found.extend(faults::venue_faults(machine));
    let down = workers::down_workers(machine);
    found.extend(links::link_faults(machine, &lost, &down.keys().copied().collect::<Vec<_>>()));
    found.extend(down.into_values());
    found.extend(workers::diagnose_duplicate_workers(machine));
    found.extend(overdue_promotions(machine));
    merge_explained_errors(&mut found);
    add_drained_regions(machine, &mut found);
    for text in found.iter_mut().flat_map(|it| it.evidence.iter_mut().chain(&mut it.doubt)) {
        *text = plain(text);
    }
    found.sort_by(|a, b| (a.severity, &a.class).cmp(&(b.severity, &b.class)));
    found
}

fn overdue_promotions(machine: &Machine) -> impl Iterator<Item = Diagnosis> {
    let now = machine.now().log;
    // Older clients cannot read the class `PromotionOverdue`, so it depends on the cluster version.
    let open =
        machine.open_promotions().filter(|_| machine.has_cluster_version(OVERDUE_REPORTS_SINCE));
    open.filter_map(move |promotion| {
        let (step, due) = promotion.overdue(now, machine.session_expiry())?;
        let (deadline, scope) = (step.deadline(machine.session_expiry()), promotion.scope.clone());
        Some(Diagnosis {
            class: Class::PromotionOverdue { promotion: promotion.id, scope, step },
            severity: Severity::Page,
            lasting: now.since(due),
            confirmed: true,
            doubt: None,
            evidence: vec![format!(
                "{step} in {} has not finished within {deadline}",
                promotion.to
            )],
        })
    })
}

/// Turns a region's high error rate into evidence of a confirmed link fault, overload or disk fault that explains it,
/// so that it is not a separate diagnosis.
fn merge_explained_errors(found: &mut Vec<Diagnosis>) {
    let is_errors = |d: &mut Diagnosis| matches!(d.class, Class::ErrorsHigh { .. });
    for mut errors in found.extract_if(.., is_errors).collect::<Vec<_>>() {
        let Class::ErrorsHigh { region } = &errors.class else { continue };
        match found.iter_mut().find(|d| d.confirmed && d.class.can_cause_errors(region)) {
            Some(cause) => cause.evidence.append(&mut errors.evidence),
            None => found.push(errors),
        }
    }
}

/// Adds a diagnosis for each drained region, and lowers its other diagnoses to `Info` so that they do not page.
fn add_drained_regions(machine: &Machine, found: &mut Vec<Diagnosis>) {
    let now = machine.now();
    for drain in machine.drains().values().filter(|drain| !drain.is_over(now)) {
        for other in found.iter_mut().filter(|other| other.class.concerns(&drain.region)) {
            other.severity = Severity::Info;
        }
        let why = raw_reason(&drain.reason);
        found.push(Diagnosis {
            class: Class::Drained { region: drain.region.clone() },
            severity: Severity::Info,
            lasting: now.log.since(drain.at.log),
            confirmed: true,
            doubt: None,
            evidence: vec![format!("until {} by {}: {why}", drain.until_wall, drain.rule)],
        });
    }
}

/// Returns the age of a region's last committed report, or `None` if it has never reported.
fn region_report_age(machine: &Machine, record: &RegionRecord) -> Option<Millis> {
    record.reported_at.map(|at| machine.now().log.since(at))
}

/// Returns the regions whose last report is younger than `report_fresh`.
fn fresh_regions(machine: &Machine) -> impl Iterator<Item = &RegionRecord> {
    let limit = machine.limits().report_fresh;
    machine
        .regions()
        .values()
        .filter(move |record| region_report_age(machine, record).is_some_and(|age| age < limit))
}

/// Returns the other regions whose reports are fresh.
fn other_regions<'a>(
    machine: &'a Machine,
    region: &'a RegionName,
) -> impl Iterator<Item = &'a RegionRecord> {
    fresh_regions(machine).filter(move |record| record.name != *region)
}
