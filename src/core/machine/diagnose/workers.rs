//! Diagnoses workers that are down or were started twice.

use super::{Class, Diagnosis, fresh_regions, other_regions};
use crate::machine::Machine;
use crate::model::decision::Evidence;
use crate::model::report::RegionRecord;
use crate::model::session::Session;
use crate::model::severity::Severity;
use crate::types::link_stats::Reach;
use crate::types::region::RegionName;
use crate::types::time::Millis;
use std::collections::BTreeMap;

/// How long a worker must be down before the diagnosis is confirmed. A restart takes less time.
const CONFIRMED_AFTER: Millis = Millis::secs(10);

/// Returns the regions whose node reports, but where no worker renews or is reachable from other regions.
pub(super) fn down_workers(machine: &Machine) -> BTreeMap<&RegionName, Diagnosis> {
    fresh_regions(machine)
        .filter_map(|record| Some((&record.name, worker_down(machine, record)?)))
        .collect()
}

/// Returns whether a worker of a region has renewed recently. The session of a killed worker lives on for a while.
pub fn has_renewing_worker(machine: &Machine, region: &RegionName) -> bool {
    let every = machine.timing().map(|timing| timing.renew_every).unwrap_or_default();
    let renews = |session: &Session| machine.now().log.since(session.renewed_at).0 < 2 * every.0;
    machine.live_workers().any(|session| session.region == *region && renews(session))
}

/// Returns whether a worker of another region gets responses from a worker of this one.
pub fn is_worker_reachable(machine: &Machine, region: &RegionName) -> bool {
    let mut paths = machine.live_workers().filter_map(|other| other.report.reach.get(region));
    paths.any(|path| matches!(path.reach, Reach::Up { .. }))
}

fn worker_down(machine: &Machine, record: &RegionRecord) -> Option<Diagnosis> {
    let region = &record.name;
    let mut data = machine.scopes().values().filter(|it| !it.id.is_application());
    let keeps_a_scope = data.any(|it| it.policy.members.contains(region));
    if !keeps_a_scope || has_renewing_worker(machine, region) {
        return None;
    }
    let paths = other_regions(machine, region).filter_map(|other| other.report.data.get(region));
    let lasting = paths.map(|path| path.down_for()).min().filter(|span| *span > Millis::ZERO)?;
    let class = Class::WorkerDown { region: region.clone() };
    let evidence = vec![
        Evidence::NoWorker { region: region.clone() },
        Evidence::NodeReports { region: region.clone() },
    ];
    Some(
        Diagnosis::new(class, Severity::Ticket, lasting, evidence)
            .confirmed_if(lasting >= CONFIRMED_AFTER),
    )
}

pub(super) fn diagnose_duplicate_workers(machine: &Machine) -> impl Iterator<Item = Diagnosis> {
    machine.sessions().values().filter_map(|refused| {
        let original = machine.session_blocking(refused)?;
        let (worker, now) = (refused.key.worker.to_string(), machine.now().log);
        let class = Class::DuplicateWorker { worker, region: refused.region.clone() };
        let evidence = vec![
            Evidence::HasSession { address: original.addresses.api.clone() },
            Evidence::Duplicate {
                address: refused.addresses.api.clone(),
                ago: now.since(refused.renewed_at),
            },
        ];
        let found = Diagnosis::new(class, Severity::Ticket, now.since(refused.opened_at), evidence);
        Some(found.confirmed_if(machine.is_confirmed_duplicate(refused)))
    })
}
