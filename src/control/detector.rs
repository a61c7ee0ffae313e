//! The failure detector. It writes this region's observations of the other regions to the log, as periodic reports.
//!
//! It observes two network paths, because one path alone is not enough evidence: the control path (probes between
//! nodes) and the data path (connections between workers). It only collects observations, which `diagnose` interprets.
//!
//! Invariants:
//!  1. The detector reports at most once a second, and at least every [`REPORT_INTERVAL`] or half of
//!     `limits.report_fresh`.
//!  2. A report that is not committed is still written to the on-disk history, which thus keeps the isolated side's
//!     view of a partition.
//!  3. A node reports the times when its own process was stalled, and does not count them as silence from other nodes.

mod probes;
mod response_counts;
mod stalls;
mod unsent;
mod workers;

use crate::history::{HistoryLine, LineBody, OwnReport};
use crate::service::Service;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::command::{Command, Report};
use cryptorun_core::model::disk_space::DiskSpace;
use cryptorun_core::model::report::{DiskState, RegionReport};
use cryptorun_core::model::session::Session;
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::link_stats::Path;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_platform::clock::BootTime;
use cryptorun_platform::disk::space_watch::measure_space;
use cryptorun_platform::{boxed, lock};
use probes::Probes;
use response_counts::ResponseCounts;
use stalls::Stalls;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use unsent::UnsentReports;

/// How often the other nodes are probed. This is also the shortest time between two health reports from this node.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The longest time between two health reports from this node while nothing changes.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// If the last applied log entry is older than this, this node has fallen behind, because workers' session renewals add
/// entries more often.
const CURRENT_STATE_AGE_MAX: Millis = Millis::secs(5);
/// The time limit for committing a health report. A slower proposal is abandoned, because the next report replaces it.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Probes the other nodes and proposes this region's health reports until the log stops.
#[boxed]
pub async fn detect(service: Service) {
    let (stalls, space) = (Stalls::default(), Arc::default());
    tokio::select! {
                    () = measure_space(&service.deps().platform, &space) => {}
        () = stalls.run(&*service.deps().platform.clock) => {}
        () = probe_and_report(&service, &stalls, &space) => {}
    }
}

async fn probe_and_report(service: &Service, stalls: &Stalls, space: &Mutex<Option<DiskSpace>>) {
    let clock = service.deps().platform.clock.clone();
    let mut probes = Probes::default();
    let mut last: Option<(BootTime, ReportSummary)> = None;
    let mut counted = ResponseCounts::default();
    let mut unsent = UnsentReports::default();
    let leadership = service.log().leadership();
    loop {
        let began = clock.boot();
        probes.probe_all(service).await;
        probes.record_stall(stalls.take_unreported());
        let can_serve = service.log().quorum_lost_for().is_none()
            && service.read_machine(|machine, _| machine.cluster().is_some());
        let answers = counted.recent(&service.deps().metrics, clock.boot(), can_serve);
        let (longest, all) = stalls.recent(clock.boot());
        let (report, every) = service.read_machine(|machine, _| {
            let now = (clock.boot(), service.cluster_time());
            let report = build_report(service, machine, &probes, now).map(|report| RegionReport {
                answers,
                stood_still: longest.into(),
                held_up: all.into(),
                ..report
            });
            (report, report_interval(machine))
        });
        if let Some(mut report) = report {
            report.space = *lock(space);
            let summary = ReportSummary::of(&report);
            // During an outage, send a report after every round of probes, because failover decisions wait for the
            // reported duration of the outage to reach a threshold.
            let due = last.as_ref().is_none_or(|(at, known)| {
                *known != summary || summary.any_path_down || clock.boot() - *at >= every
            });
            if due {
                let sent_at = clock.boot();
                let own_report = propose(service, report).await;
                // If the report was not committed, report again in the next round.
                last = own_report.committed.is_some().then_some((sent_at, summary));
                match own_report.committed {
                    Some(_) => unsent.send(service, |node| probes.is_responding(node)).await,
                    None => unsent.buffer(probes.nodes(), &own_report),
                }
            }
        }
        tokio::time::sleep(PROBE_INTERVAL.saturating_sub(clock.boot() - began)).await;
        if leadership.has_changed().is_err() {
            return; // The log has stopped.
        }
    }
}

fn report_interval(machine: &Machine) -> Duration {
    let fresh = machine.cluster().map(|cluster| cluster.config.limits.report_fresh);
    fresh.map_or(REPORT_INTERVAL, |fresh| REPORT_INTERVAL.min(fresh.to_duration() / 2))
}

/// Builds this region's health report. Returns `None` before the cluster is initialized.
fn build_report(
    service: &Service,
    machine: &Machine,
    probes: &Probes,
    (now, wall): (BootTime, WallTime),
) -> Option<RegionReport> {
    let config = &machine.cluster()?.config;
    let region_of = |node| config.region_of(node).cloned();
    let own = service.region();
    let workers: Vec<(&Session, Millis)> = machine
        .live_workers()
        .filter(|session| session.region == *own)
        .map(|session| (session, machine.now().log.since(session.renewed_at)))
        .collect();
    // A node that is behind on the log sees only old reports from its workers, so it must not conclude that their venue
    // feeds are down.
    let is_current = wall.since(machine.now().wall) <= CURRENT_STATE_AGE_MAX;
    let mut feeds = workers::best_feeds(&workers);
    feeds.retain(|_, feed| feed.live || is_current);
    Some(RegionReport {
        wall,
        control: probes.paths(region_of, now),
        data: workers::best_paths(&workers),
        arrived_ago: workers::last_arrivals(&workers),
        feeds,
        disk: workers::worst_disk(&workers),
        hears: probes.probers_by_region(region_of),
        offsets: probes.clock_offsets(region_of),
        ..RegionReport::default()
    })
}

/// The key values of a region's health report. If one of them changes, the next report is sent early.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ReportSummary {
    paths_up: Vec<(RegionName, bool, bool)>,
    feeds_live: Vec<(String, bool)>,
    disk: DiskState,
    /// Whether any connection to another region is down, between nodes or between workers.
    any_path_down: bool,
}

impl ReportSummary {
    fn of(report: &RegionReport) -> Self {
        let is_up = |path: Option<&Path>| path.is_some_and(|path| path.down_for() == Millis::ZERO);
        let up = report.control.iter().map(|(region, path)| {
            (region.clone(), is_up(Some(path)), is_up(report.data.get(region)))
        });
        let down =
            report.control.values().chain(report.data.values()).any(|path| !is_up(Some(path)));
        Self {
            paths_up: up.collect(),
            feeds_live: report
                .feeds
                .iter()
                .map(|(venue, feed)| (venue.clone(), feed.live))
                .collect(),
            disk: report.disk,
            any_path_down: down,
        }
    }
}

/// Proposes a region's health report, and appends the report to the on-disk history whether or not it is committed.
async fn propose(service: &Service, report: RegionReport) -> OwnReport {
    let region = service.region().clone();
    let command = Command::Report(Report { region: region.clone(), report: report.clone() });
    let actor = Actor::Node(service.log().node());
    let proposed = service.propose(actor, None, command);
    let committed = match tokio::time::timeout(PROPOSE_TIMEOUT, proposed).await {
        Ok(Ok(committed)) => match committed.answer {
            Ok(_) => Some(committed.index),
            Err(refusal) => {
                tracing::warn!(%refusal, "this region's report was refused");
                None
            }
        },
        Ok(Err(_)) | Err(_) => None,
    };
    let own = OwnReport { region, report, committed };
    let line = HistoryLine { at: own.report.wall, what: LineBody::Report(Box::new(own.clone())) };
    // Ignore the error, because the `recorder` task already logs failures to write the history.
    let _ = service.deps().history.append(&line);
    own
}
