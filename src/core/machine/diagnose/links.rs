//! Diagnoses faulty links between regions that are otherwise alive. A link fault never moves a scope.

use super::{Class, Diagnosis, fresh_regions, other_regions, region_report_age};
use crate::machine::Machine;
use crate::model::decision::Evidence;
use crate::model::report::RegionRecord;
use crate::model::severity::Severity;
use crate::types::link_stats::{INBOUND_PROBE_AGE_MAX, Path, STATS_WINDOW};
use crate::types::region::RegionName;
use crate::types::time::Millis;
use std::borrow::Cow;

/// A link whose state changed more often than this within [`STATS_WINDOW`] is flapping.
const FLAP_THRESHOLD: u32 = 3;
const CONFIRMED_AFTER: Millis = Millis::secs(3);
/// How long after the start of a link failure that only one end sees the other end must still be reporting, for the
/// failure to count. When a node or a worker dies, its peers report that at different moments, and the first report
/// would otherwise look like a bad link.
const ONE_SIDED_FAILURE_GRACE: Millis = Millis::secs(5);
/// The margin by which a region's last status report may be younger than the outage that probes of the region show.
/// That report may commit after the first lost probe, and if the region's node was the leader, log time may omit the
/// election.
const REPORT_AGE_TOLERANCE: Millis = Millis::secs(6);

/// Returns for how long no other region has reached a region's node, if its reports have stopped as well.
pub fn node_unreachable(machine: &Machine, region: &RegionName) -> Option<Millis> {
    let report_age = region_report_age(machine, machine.regions().get(region)?)?;
    let down_for = |it: &RegionRecord| {
        it.report.control.get(region).map_or(Millis::ZERO, |path| path.down_for())
    };
    let spans: Vec<Millis> = other_regions(machine, region).map(down_for).collect();
    let lasting =
        spans.iter().copied().min().filter(|span| spans.len() >= 2 && *span > Millis::ZERO)?;
    (report_age.0 + REPORT_AGE_TOLERANCE.0 >= lasting.0).then_some(lasting)
}

/// Returns the links that fail or flap between regions that are otherwise alive.
///
/// If one end's reports do not commit, because the leader is at the other end, the third region decides: while it still
/// reaches that end, only the link is at fault.
///
/// Data paths to and from a region in `without_worker` are ignored, because their failure is not a link fault.
pub(super) fn link_faults(
    machine: &Machine,
    lost: &[RegionName],
    without_worker: &[&RegionName],
) -> Vec<Diagnosis> {
    let is_gone =
        |region: &RegionName| lost.contains(region) || node_unreachable(machine, region).is_some();
    let records = fresh_regions(machine).filter(|record| !is_gone(&record.name));
    let mut records: Vec<Cow<'_, RegionRecord>> = records.map(Cow::Borrowed).collect();
    for record in records.iter_mut().filter(|_| !without_worker.is_empty()) {
        let has_worker = !without_worker.contains(&&record.name);
        record.to_mut().report.data.retain(|to, _| has_worker && !without_worker.contains(&to));
    }
    let records: Vec<&RegionRecord> = records.iter().map(AsRef::as_ref).collect();
    let mut found = Vec::new();
    for (i, a) in records.iter().enumerate() {
        for b in &records[i + 1..] {
            let steady = || diagnose_reporting_link(&records, a, b);
            found.extend(diagnose_flapping(a, &b.name, Some(b)).or_else(steady));
        }
        let silent = machine
            .regions()
            .values()
            .filter(|b| !is_gone(&b.name) && !records.iter().any(|heard| heard.name == b.name));
        for b in silent {
            let steady = || diagnose_link_to_silent(&records, a, b);
            found.extend(diagnose_flapping(a, &b.name, None).or_else(steady));
        }
    }
    found
}

/// Returns the control path and then the data path from one region to another.
fn paths_to<'a>(from: &'a RegionRecord, to: &RegionName) -> impl Iterator<Item = Path> + use<'a> {
    let (control, data) = (from.report.control.get(to), from.report.data.get(to));
    control.into_iter().chain(data).copied()
}

/// Returns how long one region has been unable to reach another, by the worse of the two paths.
fn outage_duration(from: &RegionRecord, to: &RegionName) -> Option<Millis> {
    paths_to(from, to).map(Path::down_for).max().filter(|span| *span > Millis::ZERO)
}

/// Diagnoses a link that changes state too often for its current state to be meaningful. If both ends report, both must
/// have seen the changes: a restarted process has not seen them, and a restart is not a link fault.
fn diagnose_flapping(
    a: &RegionRecord,
    b: &RegionName,
    b_record: Option<&RegionRecord>,
) -> Option<Diagnosis> {
    let changes_seen_by_a = paths_to(a, b).map(|path| path.changes).max()?;
    let changes_seen_by_b =
        b_record.map(|b| paths_to(b, &a.name).map(|path| path.changes).max().unwrap_or_default());
    let most = changes_seen_by_a.min(changes_seen_by_b.unwrap_or(u32::MAX));
    if most <= FLAP_THRESHOLD {
        return None;
    }
    let mut evidence = vec![
        Evidence::LinkChanges { changes: most, within: STATS_WINDOW },
        describe_reachability(a, b),
    ];
    evidence.extend(b_record.map(|b| describe_reachability(b, &a.name)));
    let class = Class::Flapping { a: a.name.clone(), b: b.clone() };
    Some(Diagnosis::new(class, Severity::Ticket, STATS_WINDOW, evidence))
}

/// Diagnoses the link between two regions that both report.
fn diagnose_reporting_link(
    records: &[&RegionRecord],
    a: &RegionRecord,
    b: &RegionRecord,
) -> Option<Diagnosis> {
    let (class, lasting) = match (outage_duration(a, &b.name), outage_duration(b, &a.name)) {
        (None, None) => return None,
        (Some(ab), None) if !has_reported_since_failure(b, a, ab) => return None,
        (None, Some(ba)) if !has_reported_since_failure(a, b, ba) => return None,
        // Neither end gets responses. The end that still receives the other's probes shows which direction works.
        (Some(ab), Some(ba)) => match (receives_probes(a, &b.name), receives_probes(b, &a.name)) {
            (true, false) => (one_way(a, b), ab),
            (false, true) => (one_way(b, a), ba),
            _ => (link_cut(records, a, b), ab.min(ba)),
        },
        (Some(ab), None) => (one_way(a, b), ab),
        (None, Some(ba)) => (one_way(b, a), ba),
    };
    let evidence = vec![
        describe_reachability(a, &b.name),
        describe_reachability(b, &a.name),
        Evidence::BothReport { a: a.name.clone(), b: b.name.clone() },
    ];
    Some(link_diagnosis(class, lasting, evidence))
}

/// Returns whether `region` was still reporting well after the start of a failure that the region `witness` has
/// observed for the duration `lasting`.
fn has_reported_since_failure(
    region: &RegionRecord,
    witness: &RegionRecord,
    lasting: Millis,
) -> bool {
    let times = region.reported_at.zip(witness.reported_at);
    times.is_some_and(|(reported, witnessed)| {
        reported + lasting >= witnessed + ONE_SIDED_FAILURE_GRACE
    })
}

/// Diagnoses the link to a region whose reports do not commit, but which a third region still reaches.
fn diagnose_link_to_silent(
    records: &[&RegionRecord],
    a: &RegionRecord,
    b: &RegionRecord,
) -> Option<Diagnosis> {
    let lasting = outage_duration(a, &b.name)?;
    let third =
        records.iter().find(|c| c.name != a.name && outage_duration(c, &b.name).is_none())?;
    let mut evidence = vec![
        describe_reachability(a, &b.name),
        describe_reachability(third, &b.name),
        Evidence::NoCommittedReport { region: b.name.clone() },
    ];
    let b_hears_a = third.report.hears.get(&b.name).is_some_and(|hears| hears.contains(&a.name));
    if b_hears_a && !receives_probes(a, &b.name) {
        let [region, witness, from] = [b, third, a].map(|it| it.name.clone());
        evidence.push(Evidence::ReceivesProbes { region, witness, from });
        return Some(link_diagnosis(one_way(b, a), lasting, evidence));
    }
    Some(link_diagnosis(link_cut(records, a, b), lasting, evidence))
}

fn one_way(from: &RegionRecord, to: &RegionRecord) -> Class {
    Class::OneWayLink { from: from.name.clone(), to: to.name.clone() }
}

/// Returns whether a region was receiving probes from another region's node at the time of its report.
fn receives_probes(here: &RegionRecord, of: &RegionName) -> bool {
    let heard = here.report.control.get(of).and_then(|path| path.heard_ago);
    heard.is_some_and(|ago| ago <= INBOUND_PROBE_AGE_MAX)
}

fn link_cut(records: &[&RegionRecord], a: &RegionRecord, b: &RegionRecord) -> Class {
    let via = records.iter().find(|c| {
        c.name != a.name
            && c.name != b.name
            && outage_duration(c, &a.name).is_none()
            && outage_duration(c, &b.name).is_none()
    });
    Class::LinkCut {
        a: a.name.clone(),
        b: b.name.clone(),
        relayed_via: via.map(|c| c.name.clone()),
    }
}

fn link_diagnosis(class: Class, lasting: Millis, evidence: Vec<Evidence>) -> Diagnosis {
    Diagnosis::new(class, Severity::Ticket, lasting, evidence)
        .confirmed_if(lasting >= CONFIRMED_AFTER)
}

fn describe_reachability(from: &RegionRecord, to: &RegionName) -> Evidence {
    let [control, data] =
        [&from.report.control, &from.report.data].map(|it| Some(it.get(to)?.reach));
    Evidence::Paths { from: from.name.clone(), to: to.clone(), control, data }
}
