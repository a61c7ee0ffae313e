//! Diagnoses faults inside a region or at a venue. None of them alone makes a region or a holder count as lost.
//!
//! [`current_faults`] derives the faults from the latest reports. The state machine records since when each fault has
//! appeared in every report, and a diagnosis is confirmed once the fault has lasted too long to be transient.

use super::{
    CLOCK_CRITICAL_MS, CLOCK_RECOVERY_PERIOD, CLOCK_TARGET_MS, CLOCK_WARN_MS, Class, Diagnosis,
    clocks, fresh_regions, other_regions,
};
use crate::machine::{MAX_STALLED_RENEWALS, Machine};
use crate::model::decision::Evidence;
use crate::model::report::{DiskState, RegionFault, RegionRecord, RegionReport};
use crate::model::scope::{Scope, ScopeId};
use crate::model::session::{Session, Stall};
use crate::model::severity::Severity;
use crate::types::link_stats::Reach;
use crate::types::region::RegionName;
use crate::types::time::Millis;
use std::collections::{BTreeMap, BTreeSet};

/// Minimum number of responses for an error rate to be meaningful.
const MIN_RESPONSES_FOR_RATE: u64 = 20;
/// A round trip is an outlier if it exceeds twice the usual time by more than this margin.
const RTT_OUTLIER_MARGIN_US: u64 = 50_000;
/// A node is overloaded if it was suspended for longer than this at once. Its own work does not take that long.
const MAX_SINGLE_SUSPENSION: Millis = Millis::secs(1);
/// A node is also overloaded if it was suspended for longer than this in total during the last minute.
const MAX_TOTAL_SUSPENSION: Millis = Millis::secs(6);
/// How long a fault must last to be confirmed.
const CONFIRMED_AFTER: Millis = Millis::secs(10);
/// How long a venue must send no data before its failure is confirmed.
const VENUE_CONFIRMED_AFTER: Millis = Millis::secs(30);

/// Returns a region's current faults, from its own last report and those of the other regions.
pub fn current_faults(machine: &Machine, region: &RegionName) -> BTreeSet<RegionFault> {
    let mut found = BTreeSet::new();
    let Some(record) = machine.regions().get(region) else { return found };
    let report = &record.report;
    if report.disk != DiskState::Ok {
        found.insert(RegionFault::Disk);
    }
    let answers = report.answers;
    if answers.all >= MIN_RESPONSES_FOR_RATE
        && answers.errors_permille() > machine.limits().errors_max_permille
    {
        found.insert(RegionFault::Errors);
    }
    let off =
        clocks::worst_offset(machine, region).map_or(0, |(offset, _)| offset.lower_bound_ms());
    if off > CLOCK_TARGET_MS || record.clock_wrong_at.is_some() {
        found.insert(RegionFault::Clock);
    }
    if was_suspended(report) || slow_response_evidence(machine, region).is_some() {
        found.insert(RegionFault::Load);
    }
    let silent = report.feeds.iter().filter(|(_, feed)| !feed.live);
    found.extend(silent.map(|(venue, _)| RegionFault::Venue(venue.clone())));
    found
}

fn was_suspended(report: &RegionReport) -> bool {
    report.stood_still > MAX_SINGLE_SUSPENSION || report.held_up > MAX_TOTAL_SUSPENSION
}

/// Returns the current and the usual round-trip time in microseconds, if the current one is an outlier.
fn rtt_outlier(from: &RegionRecord, to: &RegionName) -> Option<(u64, u64)> {
    let path = from.report.control.get(to)?;
    let Reach::Up { rtt_us } = path.reach else { return None };
    let late =
        path.usual_us > 0 && rtt_us > (2 * path.usual_us).saturating_add(RTT_OUTLIER_MARGIN_US);
    late.then_some((rtt_us, path.usual_us))
}

/// Returns evidence if a region responds slowly to all other regions while they respond to each other as usual, which
/// rules out the links as the cause.
fn slow_response_evidence(machine: &Machine, region: &RegionName) -> Option<Vec<Evidence>> {
    let witnesses: Vec<&RegionRecord> = other_regions(machine, region).collect();
    if witnesses.len() < 2 {
        return None;
    }
    let among = witnesses.iter().flat_map(|a| witnesses.iter().map(move |b| (a, b)));
    if among.filter(|(a, b)| a.name != b.name).any(|(a, b)| rtt_outlier(a, &b.name).is_some()) {
        return None;
    }
    let evidence_of = |witness: &&RegionRecord| {
        let (now, usual) = rtt_outlier(witness, region)?;
        Some(Evidence::SlowResponse {
            witness: witness.name.clone(),
            ms: now / 1000,
            usual_ms: usual / 1000,
        })
    };
    witnesses.iter().map(evidence_of).collect()
}

/// Diagnoses the disk, error, clock and load faults of the regions with fresh reports.
pub(super) fn region_faults(machine: &Machine) -> Vec<Diagnosis> {
    let mut found = Vec::new();
    for record in fresh_regions(machine) {
        // Always check the disk: a worker reports a disk fault together with its failed data checks, earlier than the
        // region's node does.
        let mut troubles = record.troubles.clone();
        troubles.entry(RegionFault::Disk).or_insert(machine.now().log);
        for (fault, since) in &troubles {
            let Some((class, severity, evidence)) = classify_fault(machine, record, fault) else {
                continue;
            };
            let lasting = machine.now().log.since(*since);
            found.push(
                Diagnosis::new(class, severity, lasting, evidence)
                    .confirmed_if(lasting >= CONFIRMED_AFTER),
            );
        }
    }
    found
}

/// Returns the worst state of a disk that a region's node or one of its workers reports.
pub fn worst_disk(machine: &Machine, region: &RegionName) -> DiskState {
    let workers = machine.live_workers().filter(|session| session.region == *region);
    let of_node = machine.regions().get(region).map(|record| record.report.disk);
    workers.map(|session| session.report.disk).chain(of_node).max().unwrap_or_default()
}

fn classify_fault(
    machine: &Machine,
    record: &RegionRecord,
    fault: &RegionFault,
) -> Option<(Class, Severity, Vec<Evidence>)> {
    let (report, region) = (&record.report, record.name.clone());
    Some(match fault {
        RegionFault::Disk => {
            let (severity, what) = match worst_disk(machine, &region) {
                DiskState::Ok => return None,
                DiskState::Slow => (Severity::Ticket, Evidence::SyncsSlow),
                DiskState::Full => (Severity::Page, Evidence::FullDiskKeepsData),
                DiskState::Failed => (Severity::Page, Evidence::FailedDiskStops),
            };
            (Class::SlowDisk { region }, severity, vec![what])
        }
        RegionFault::Errors => {
            let (errors, all) = (report.answers.errors, report.answers.all);
            let what =
                Evidence::Errors { errors, all, permille: report.answers.errors_permille().into() };
            (Class::ErrorsHigh { region }, Severity::Ticket, vec![what])
        }
        RegionFault::Clock => {
            let (offset, process) = clocks::worst_offset(machine, &region)?;
            let severity = match offset.lower_bound_ms() {
                off if off <= CLOCK_WARN_MS => Severity::Info,
                off if off <= CLOCK_CRITICAL_MS => Severity::Ticket,
                _ => Severity::Page,
            };
            let (process, ms, within_ms) = (process.to_string(), offset.ms, offset.within_ms);
            let what = Evidence::ClockOffset { process, ms, within_ms, target_ms: CLOCK_TARGET_MS };
            let right_for = record.clock_wrong_at.map(|at| machine.now().log.since(at));
            let quarantine = right_for
                .map(|has| Evidence::ClockQuarantine { needs: CLOCK_RECOVERY_PERIOD, has });
            let evidence = [what].into_iter().chain(quarantine).collect();
            (Class::ClockBad { region }, severity, evidence)
        }
        RegionFault::Load => {
            let mut evidence = slow_response_evidence(machine, &region).unwrap_or_default();
            if was_suspended(report) {
                evidence.push(Evidence::Suspensions {
                    longest: report.stood_still,
                    all: report.held_up,
                });
            }
            (Class::Overloaded { region }, Severity::Ticket, evidence)
        }
        RegionFault::Venue(_) => return None, // This needs the reports of several regions; see `venue_faults`.
    })
}

/// Diagnoses venues that fail in one region or in several.
pub(super) fn venue_faults(machine: &Machine) -> Vec<Diagnosis> {
    let mut silent: BTreeMap<&String, Vec<(&RegionRecord, Millis)>> = BTreeMap::new();
    for record in fresh_regions(machine) {
        for (fault, since) in &record.troubles {
            if let RegionFault::Venue(venue) = fault {
                let lasting = machine.now().log.since(*since);
                silent.entry(venue).or_default().push((record, lasting));
            }
        }
    }
    silent.into_iter().map(|(venue, regions)| diagnose_venue(machine, venue, regions)).collect()
}

fn diagnose_venue(
    machine: &Machine,
    venue: &str,
    mut regions: Vec<(&RegionRecord, Millis)>,
) -> Diagnosis {
    regions.sort_by_key(|(_, lasting)| std::cmp::Reverse(*lasting));
    let silent = regions
        .iter()
        .map(|&(it, lasting)| Evidence::NoVenueData { region: it.name.clone(), lasting });
    let receives_venue =
        |record: &&RegionRecord| record.report.feeds.get(venue).is_some_and(|feed| feed.live);
    let live = fresh_regions(machine).filter(receives_venue);
    let evidence =
        silent.chain(live.map(|it| Evidence::ReceivesVenue { region: it.name.clone() })).collect();
    let venue = venue.to_owned();
    let (class, severity, lasting) = match regions.as_slice() {
        [(only, lasting)] => {
            let region = only.name.clone();
            (Class::ProviderDegradedLocal { venue, region }, Severity::Ticket, *lasting)
        }
        // The outage has lasted for as long as two regions have been without the venue.
        several => {
            let lasting = several.get(1).map_or(Millis::ZERO, |(_, lasting)| *lasting);
            (Class::ProviderOutage { venue }, Severity::Page, lasting)
        }
    };
    Diagnosis::new(class, severity, lasting, evidence).confirmed_if(lasting > VENUE_CONFIRMED_AFTER)
}

/// Diagnoses holders that renew their leases but do not process their input.
pub(super) fn stalled_workers(machine: &Machine) -> Vec<Diagnosis> {
    // Skip workers with a full or failed disk: it explains the lack of progress.
    let with_working_disk =
        machine.live_sessions().filter(|session| session.report.disk <= DiskState::Slow);
    with_working_disk
        .flat_map(|session| {
            session.stalled.keys().filter_map(|id| diagnose_stall(machine, session, id))
        })
        .collect()
}

/// Diagnoses a scope's holder that renews but does not process its input, whatever the cause. Once the stall has lasted
/// for the detection time, it justifies an emergency promotion.
pub fn stalled_holder(machine: &Machine, scope: &Scope) -> Option<Diagnosis> {
    let session = machine.live_session(&machine.live_lease(&scope.id)?.holder)?;
    let mut found = diagnose_stall(machine, session, &scope.id)?;
    found.confirmed = found.lasting > machine.detection_time(&scope.id);
    match session.report.disk {
        DiskState::Ok => {}
        DiskState::Slow => found.evidence.push(Evidence::DiskSlow),
        DiskState::Full => found.evidence.push(Evidence::DiskFull),
        DiskState::Failed => found.evidence.push(Evidence::DiskFailed),
    }
    Some(found)
}

/// Returns the diagnosis for which the controller would request a move: the holder is lost, read-only or stalled.
pub fn failover_cause(machine: &Machine, scope: &Scope) -> Option<Diagnosis> {
    super::region_or_holder_lost(machine, scope)
        .or_else(|| super::degraded_holder(machine, scope))
        .or_else(|| stalled_holder(machine, scope))
}

fn diagnose_stall(machine: &Machine, session: &Session, scope: &ScopeId) -> Option<Diagnosis> {
    let Stall { renewals, since } = *session.stalled.get(scope)?;
    if renewals < MAX_STALLED_RENEWALS {
        return None;
    }
    let lasting = machine.now().log.since(since);
    let class = Class::StalledWorker { scope: scope.clone(), region: session.region.clone() };
    let evidence = vec![
        Evidence::NoProgress { worker: session.key.worker.clone(), renewals },
        Evidence::BatchOverdue,
    ];
    Some(
        Diagnosis::new(class, Severity::Page, lasting, evidence)
            .confirmed_if(lasting >= CONFIRMED_AFTER),
    )
}
