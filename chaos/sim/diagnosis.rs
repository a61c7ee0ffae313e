//! Directed runs that inject one fault of a known class, and check that the cluster diagnoses it correctly.
//!
//! A run waits for a stable cluster, adds background noise (lost and delayed messages), then injects the fault and
//! samples the leader's diagnoses once a second. The most frequent diagnosis in the last samples is compared with the
//! run's label. The cluster is then healed as in any other run.
//!
//! For every label, no region may be diagnosed as lost while any of its links works, and the controller may request a
//! promotion only if a holder or a region is really lost or stalled.

mod fault;
#[cfg(test)]
mod tests;

use crate::cluster::Cluster;
use crate::directed::{UnknownName, find_by_name, wait_until_stable};
use crate::world::{Outcome, World};
use cryptorun_control::history::{LineBody, ReportHistory};
use cryptorun_control::views;
use cryptorun_core::machine::diagnose::{Class, Diagnosis, diagnose};
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::fact::clauses;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::disk::SimDisk;
use fault::Fault;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

/// The diagnosis that a run's injected fault should produce.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Label {
    /// No fault, only background noise.
    NoFault,
    RegionLost,
    IsolatedSelf,
    HolderLost,
    StalledWorker,
    SlowDisk,
    ErrorsHigh,
    ClockBad,
    Overloaded,
    ProviderOutage,
    ProviderDegradedLocal,
    Flapping,
    LinkCut,
    OneWayLink,
}

impl Label {
    pub const ALL: [Self; 14] = [
        Self::NoFault,
        Self::RegionLost,
        Self::IsolatedSelf,
        Self::HolderLost,
        Self::StalledWorker,
        Self::SlowDisk,
        Self::ErrorsHigh,
        Self::ClockBad,
        Self::Overloaded,
        Self::ProviderOutage,
        Self::ProviderDegradedLocal,
        Self::Flapping,
        Self::LinkCut,
        Self::OneWayLink,
    ];

    /// Returns the name of the expected diagnosis class.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NoFault => NO_DIAGNOSIS,
            Self::RegionLost => "region_lost",
            Self::IsolatedSelf => "isolated_self",
            Self::HolderLost => "holder_lost",
            Self::StalledWorker => "stalled_worker",
            Self::SlowDisk => "slow_disk",
            Self::ErrorsHigh => "errors_high",
            Self::ClockBad => "clock_bad",
            Self::Overloaded => "overloaded",
            Self::ProviderOutage => "provider_outage",
            Self::ProviderDegradedLocal => "provider_degraded_local",
            Self::Flapping => "flapping",
            Self::LinkCut => "link_cut",
            Self::OneWayLink => "one_way_link",
        }
    }

    /// Returns the fault class that a run with this seed injects by default.
    pub fn of(seed: u64) -> Self {
        Self::ALL[usize::try_from(seed % Self::ALL.len() as u64).unwrap_or(0)]
    }

    /// Returns whether the fault justifies a promotion, because a region or the holder is lost, or the holder is
    /// stalled.
    fn justifies_promotion(self) -> bool {
        let gone = matches!(self, Self::RegionLost | Self::IsolatedSelf | Self::HolderLost);
        gone || self == Self::StalledWorker
    }
}

/// The class name that stands for the absence of a diagnosis.
const NO_DIAGNOSIS: &str = "nothing";

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for Label {
    type Err = UnknownName;
    fn from_str(text: &str) -> Result<Self, UnknownName> {
        find_by_name("label", text, Self::ALL, "")
    }
}

/// The runs on which the failure detector is evaluated, none of which was used to tune it. Each line has a seed and a
/// fault label, and `#` starts a comment.
pub const HELD_OUT: &str = include_str!("diagnosis/held_out.txt");

/// Parses [`HELD_OUT`], skipping malformed lines. A test checks that no run is dropped.
pub fn held_out_runs() -> Vec<(u64, Label)> {
    let read = |line: &str| {
        let (seed, label) = line.split_once(' ')?;
        seed.parse().ok().zip(label.parse().ok())
    };
    HELD_OUT.lines().filter_map(read).collect()
}

/// The diagnosis that one run produced, compared with the fault that the run injected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiagnosisResult {
    /// The injected fault.
    pub label: Label,
    /// The diagnosis class that occurred most often in the last samples, or `nothing`.
    pub class: &'static str,
    /// Whether the diagnosis named both the correct fault class and the correct region, link or venue.
    pub is_correct: bool,
    /// The time from the fault's start to the first correct, confirmed diagnosis.
    pub time_to_detect: Option<Duration>,
}

/// The range of a fault's duration. A venue must be silent for 30 s before it is diagnosed.
const FAULT_DURATION_MS: (u64, u64) = (60_000, 75_000);
/// The number of final samples that determine the result.
const FINAL_SAMPLES: usize = 12;
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Injects one fault into a stable cluster, samples the diagnoses while it lasts, and records the result.
pub(crate) async fn run(world: &Arc<World>, cluster: &mut Cluster, label: Label) {
    if !wait_until_stable(world, cluster).await {
        return;
    }
    fault::add_noise(world);
    tokio::time::sleep(world.random_ms(3000, 9000)).await;
    let fault = Fault::random(world, cluster, label);
    let (begun, end) =
        (world.now(), world.now() + world.random_ms(FAULT_DURATION_MS.0, FAULT_DURATION_MS.1));
    world.trace(format_args!("fault {label}: {fault:?}"));
    fault.begin(cluster);
    let mut samples: Vec<(Duration, Vec<Diagnosis>)> = Vec::new();
    while world.now() < end && !world.has_violation() {
        fault.sustain(world, POLL_INTERVAL).await;
        drop(cluster.remove_stopped_processes());
        let diagnosed = sample_diagnoses(cluster, &fault);
        if samples.last().is_none_or(|(_, before)| top_class(before) != top_class(&diagnosed)) {
            let summaries: Vec<_> = diagnosed.iter().map(summarize).collect();
            world.trace(format_args!("said {summaries:?}"));
        }
        samples.push((world.now() - begun, diagnosed));
    }
    check_no_false_promotion(world, cluster, label);
    fault.end(world);
    let result = evaluate(world, &fault, &samples);
    world.trace(format_args!("called {result:?}"));
    world.state().outcome.diagnosis = Some(result);
}

/// Returns the current diagnoses of the leader or, for `IsolatedSelf`, of the isolated node.
fn sample_diagnoses(cluster: &Cluster, fault: &Fault) -> Vec<Diagnosis> {
    if let Some(own) = fault.sampled_node() {
        let nodes = &cluster.world.state().nodes;
        let Some(handle) = nodes.get(&own) else { return Vec::new() };
        let lost = handle.api.log().quorum_lost_for();
        return handle.node.with_machine(|machine| views::diagnoses(machine, lost));
    }
    cluster.query_leader(diagnose).unwrap_or_default()
}

fn summarize(found: &Diagnosis) -> String {
    let sure = if found.confirmed { "" } else { "?" };
    format!("{}{sure}: {}", found.class, clauses(&found.evidence))
}

/// Returns the class of the most serious confirmed diagnosis.
fn top_class(diagnosed: &[Diagnosis]) -> Option<&Class> {
    diagnosed.iter().find(|found| found.confirmed).map(|found| &found.class)
}

fn evaluate(
    world: &World,
    fault: &Fault,
    samples: &[(Duration, Vec<Diagnosis>)],
) -> DiagnosisResult {
    let label = fault.label;
    let mut votes: BTreeMap<(&'static str, bool), usize> = BTreeMap::new();
    for (_, diagnosed) in samples.iter().rev().take(FINAL_SAMPLES) {
        let class = top_class(diagnosed);
        let is_correct = fault.matches_diagnosis(class);
        *votes.entry((class.map_or(NO_DIAGNOSIS, Class::as_str), is_correct)).or_default() += 1;
    }
    let most = votes.into_iter().max_by_key(|(_, count)| *count).map(|(what, _)| what);
    let (class, is_correct) = most.unwrap_or((NO_DIAGNOSIS, label == Label::NoFault));
    for (at, diagnosed) in samples {
        let lost = diagnosed
            .iter()
            .find(|found| found.confirmed && matches!(found.class, Class::RegionLost { .. }));
        if let Some(found) = lost.filter(|_| !fault.loses_a_region()) {
            world.record_violation(format!(
                "no_link_is_a_loss: {} is called at {at:?} while its links work: {:?}",
                found.class, found.evidence
            ));
        }
    }
    let after = samples.iter().find(|(_, diagnosed)| fault.matches_diagnosis(top_class(diagnosed)));
    DiagnosisResult { label, class, is_correct, time_to_detect: after.map(|(at, _)| *at) }
}

/// Records a violation if the controller requested a promotion that the fault does not justify.
fn check_no_false_promotion(world: &World, cluster: &Cluster, label: Label) {
    let Some(leader) = cluster.leader().filter(|_| !label.justifies_promotion()) else { return };
    let request = leader.node.with_machine(|machine| {
        let own = machine.promotions().values().find(|p| p.requester == Actor::Controller);
        own.map(|promotion| format!("{}: {:?}", promotion.id, promotion.reason))
    });
    if let Some(request) = request {
        world.record_violation(format!("no_false_promotion: {label} and yet {request}"));
    }
}

/// Checks that the health reports which a node made while it had no quorum reach the other nodes' report histories
/// after it reconnects.
pub(crate) fn check_late_reports(world: &World, cluster: &Cluster) {
    let kept = cluster.nodes.iter().map(|(id, remains)| (*id, reports_of(&remains.history_disk)));
    let kept: BTreeMap<u64, HistoryReports> = kept.collect();
    let uncommitted_count: usize = kept.values().map(|reports| reports.uncommitted.len()).sum();
    if uncommitted_count < 10 {
        world.record_violation(format!(
            "told_late: {uncommitted_count} reports in a minute without a quorum"
        ));
    }
    for ((id, own), (other, others)) in kept.iter().flat_map(|a| kept.iter().map(move |b| (a, b))) {
        let missing = own.uncommitted.difference(&others.delivered_late).count();
        if id != other && missing > 0 {
            world.record_violation(format!(
                "told_late: {missing} reports of {id} never came to {other}"
            ));
        }
    }
}

/// The health reports in one node's history, each identified by the wall time of the node that made it.
#[derive(Default)]
struct HistoryReports {
    /// The node's own health reports that were not committed to the log.
    uncommitted: BTreeSet<WallTime>,
    /// Other nodes' health reports that were delivered late.
    delivered_late: BTreeSet<WallTime>,
}

fn reports_of(disk: &SimDisk) -> HistoryReports {
    let mut found = HistoryReports::default();
    let history = ReportHistory::open(Arc::new(disk.clone()), u64::MAX);
    let read = history.and_then(|history| {
        let all = (WallTime(0), WallTime(u64::MAX));
        history.read(
            all,
            |_| true,
            |line| match line.what {
                LineBody::Report(own) if own.committed.is_none() => {
                    found.uncommitted.insert(own.report.wall);
                }
                LineBody::Late(late_report) => {
                    found.delivered_late.insert(late_report.report.wall);
                }
                LineBody::Report(_) | LineBody::Records(_) => {}
            },
        )
    });
    drop(read); // Ignore a read error. Unreadable reports count as missing, and the caller records missing reports as a violation.
    found
}

/// The confusion matrix of many diagnosis runs.
#[derive(Clone, Debug, Default)]
pub struct ConfusionMatrix {
    /// Run counts by label, then by diagnosed class. `*` marks the correct class with the wrong region, link or venue.
    pub counts: BTreeMap<Label, BTreeMap<String, u64>>,
    /// The times to the first correct diagnosis, by label.
    pub times_to_detect: BTreeMap<Label, Vec<Duration>>,
    /// The number of correctly diagnosed runs.
    pub correct: u64,
    pub runs: u64,
}

impl crate::RunSummary for ConfusionMatrix {
    fn record(&mut self, outcome: &Outcome) {
        outcome.diagnosis.iter().for_each(|result| self.add(result));
    }
}

impl ConfusionMatrix {
    fn add(&mut self, result: &DiagnosisResult) {
        let starred = result.class == result.label.as_str() && !result.is_correct;
        let class_name = format!("{}{}", result.class, if starred { "*" } else { "" });
        *self.counts.entry(result.label).or_default().entry(class_name).or_default() += 1;
        self.times_to_detect.entry(result.label).or_default().extend(result.time_to_detect);
        self.runs += 1;
        self.correct += u64::from(result.is_correct);
    }

    /// Returns the share of correctly diagnosed runs, in permille.
    pub fn correct_permille(&self) -> u64 {
        self.correct * 1000 / self.runs.max(1)
    }
}

impl fmt::Display for ConfusionMatrix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "| fault | runs | correct | misdiagnosed as | time to detect, median | max |")?;
        writeln!(f, "| --- | --- | --- | --- | --- | --- |")?;
        for (label, diagnosed) in &self.counts {
            let runs: u64 = diagnosed.values().sum();
            let right = diagnosed.get(label.as_str()).copied().unwrap_or(0);
            let others = diagnosed.iter().filter(|(class_name, _)| *class_name != label.as_str());
            let others: Vec<String> =
                others.map(|(class_name, n)| format!("{class_name} {n}")).collect();
            let others = if others.is_empty() { "–".to_owned() } else { others.join(", ") };
            let mut after = self.times_to_detect.get(label).cloned().unwrap_or_default();
            after.sort_unstable();
            let (median, most) = match label {
                Label::NoFault => ("–".to_owned(), "–".to_owned()),
                _ => (format_secs(after.get(after.len() / 2)), format_secs(after.last())),
            };
            writeln!(f, "| `{label}` | {runs} | {right} | {others} | {median} | {most} |")?;
        }
        Ok(())
    }
}

fn format_secs(span: Option<&Duration>) -> String {
    span.map_or("never".to_owned(), |span| format!("{:.0} s", span.as_secs_f64()))
}
