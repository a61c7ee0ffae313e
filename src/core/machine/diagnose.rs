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

use crate::model::decision::Evidence;
pub use crate::model::diagnosis::Class;
use crate::types::fact::clauses;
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
use crate::model::report::RegionRecord;
use crate::model::severity::Severity;
use crate::types::region::RegionName;
use crate::types::text::raw_reason;
use crate::types::time::Millis;
use serde::{Deserialize, Serialize};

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
    pub doubt: Option<Evidence>,
    /// The supporting observations and their sources.
    pub evidence: Vec<Evidence>,
}

impl Diagnosis {
    fn new(class: Class, severity: Severity, lasting: Millis, evidence: Vec<Evidence>) -> Self {
        Self { class, severity, lasting, confirmed: true, doubt: None, evidence }
    }

    fn confirmed_if(self, confirmed: bool) -> Self {
        Self { confirmed, ..self }
    }

    /// Returns whether users see the diagnosis: a lost region or holder at once, other classes once confirmed.
    pub fn is_shown(&self) -> bool {
        self.confirmed || matches!(self.class, Class::RegionLost { .. } | Class::HolderLost { .. })
    }

    /// Formats the class and its evidence as one line.
    pub fn to_summary_line(&self) -> String {
        format!("{}: {}", self.class, clauses(&self.evidence))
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
    found.sort_by(|a, b| (a.severity, &a.class).cmp(&(b.severity, &b.class)));
    found
}

fn overdue_promotions(machine: &Machine) -> impl Iterator<Item = Diagnosis> {
    let now = machine.now().log;
    machine.open_promotions().filter_map(move |promotion| {
        let (step, due) = promotion.overdue(now, machine.session_expiry())?;
        let (deadline, scope) = (step.deadline(machine.session_expiry()), promotion.scope.clone());
        let class = Class::PromotionOverdue { promotion: promotion.id, scope, step };
        let evidence = vec![Evidence::StepOverdue { step, region: promotion.to.clone(), deadline }];
        Some(Diagnosis::new(class, Severity::Page, now.since(due), evidence))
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
        let class = Class::Drained { region: drain.region.clone() };
        let evidence = Evidence::Drained {
            until: drain.until_wall,
            rule: drain.rule,
            reason: why.to_string(),
        };
        found.push(Diagnosis::new(
            class,
            Severity::Info,
            now.log.since(drain.at.log),
            vec![evidence],
        ));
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
