//! Checks the diagnosis classes of `docs/detection.md` with real processes, one known fault at a time.
//!
//! Most status samples at the end of a fault must report its class. No region may be diagnosed as lost while one of its
//! links works, and no promotion may be requested unless a region or holder is lost.
//!
//! The simulator (`cryptorun-chaos detect`) covers many more runs, and the faults that take too long to cause here.

use crate::Arguments;
use crate::faults::{ExpectedDiagnosis, Fault, Trial};
use crate::verdict::{begin_case, check, check_ok, ok_or_fail};
use crate::world::{LabConfig, TimeShim, World, launch};
use cryptorun_core::machine::diagnose::{Class, Diagnosis};
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::Status;
use cryptorun_lab::demo::stages::summarize_status;
use cryptorun_lab::probe::{OrFail, Result, ensure, now, since, wait_for};
use std::collections::BTreeMap;

/// The length of the final part of a fault. Only the status samples from this period decide whether the diagnosis is
/// correct.
const VERDICT_WINDOW: Millis = Millis::secs(8);
/// The faults that run in a second test cluster, because a link's failure history would still affect later test cases.
const SECOND_LAB_DIAGNOSES: [ExpectedDiagnosis; 3] =
    [ExpectedDiagnosis::OneWayLink, ExpectedDiagnosis::Flapping, ExpectedDiagnosis::RegionLost];

/// The time since the injection, and the confirmed diagnoses at that time.
type DiagnosisSample = (Millis, Vec<Diagnosis>);

pub async fn run(arguments: &Arguments, faults: &[Fault]) -> Result {
    let config = LabConfig {
        limits: &[("regrant_max", "1000")],
        shim: TimeShim::build_or_skip(),
        ..LabConfig::default()
    };
    let name = |fault: &Fault| format!("diagnosis {}", fault.name);
    let wanted = faults.iter().filter(|it| arguments.selects(&name(it)) && it.is_possible(&config));
    let (second, first): (Vec<_>, Vec<_>) = wanted
        .filter_map(|fault| Some((fault, fault.diagnosis?)))
        .partition(|(_, expected)| SECOND_LAB_DIAGNOSES.contains(expected));
    for cases in [first, second].iter().filter(|cases| !cases.is_empty()) {
        launch(&config, "diagnosis", arguments, async |world| {
            for (at, &(fault, expected)) in cases.iter().enumerate() {
                begin_case(&name(fault));
                ok_or_fail("the case completes", run_fault(world, fault, expected).await);
                if at + 1 < cases.len() && expected != ExpectedDiagnosis::Flapping {
                    ok_or_fail("every diagnosis clears afterwards", wait_until_clear(world).await);
                }
            }
            Ok(())
        })
        .await?;
    }
    Ok(())
}

async fn run_fault(world: &World, fault: &Fault, expected: ExpectedDiagnosis) -> Result {
    let before = world.baseline().await?;
    let mut trial = Trial::begin(world, fault).await?;
    fault.inject(&mut trial).await?;
    let (mut samples, mut slowest) = (Vec::new(), Millis::ZERO);
    while since(trial.injected_at) < expected.duration() {
        fault.sustain(&mut trial).await?;
        // A request to a frozen node may fail. Skip that sample.
        let requested_at = now();
        if let Ok(Status { mut diagnoses, .. }) = world.status().await {
            diagnoses.retain(|it| it.confirmed);
            samples.push((since(trial.injected_at), diagnoses));
        }
        slowest = slowest.max(since(requested_at));
    }
    fault.heal(&mut trial).await?;
    let audited = world.audit_entries_after(before.audit_seq).await?;
    if expected == ExpectedDiagnosis::ClockBad {
        let region = trial.replica.name;
        let entry = audited.iter().find(|it| it.action == "quarantine" && it.subject == region);
        let detail = entry.map(|it| &it.detail).or_fail("no quarantine entry in the audit log");
        check_ok("the skewed region is quarantined", detail);
    }
    check_samples(&trial, expected, &samples, slowest);
    let requests = audited.iter().filter(|entry| entry.action == "request");
    let requests: Vec<_> = requests.map(|it| format!("{} {}", it.subject, it.detail)).collect();
    let is_loss = matches!(expected, ExpectedDiagnosis::RegionLost | ExpectedDiagnosis::HolderLost);
    let text = if requests.is_empty() { "none".to_owned() } else { requests.join("; ") };
    check("no promotion is requested without a loss", is_loss || requests.is_empty(), text);
    check_ok("the cluster recovers within 60 s", world.wait_for_recovery(before).await);
    fault.verify(&mut trial).await
}

/// Waits until no diagnosis is left, so that the next case starts on a healthy cluster.
async fn wait_until_clear(world: &World) -> Result {
    wait_for("a status without diagnoses", Millis::secs(90), async || {
        let status = world.status().await?;
        ensure(status.diagnoses.is_empty(), summarize_status(&status))
    })
    .await
}

fn check_samples(
    trial: &Trial,
    expected: ExpectedDiagnosis,
    samples: &[DiagnosisSample],
    slowest: Millis,
) {
    let is_right =
        |(_, found): &&DiagnosisSample| expected.matches(found.first().map(|it| &it.class), trial);
    let from = Millis(expected.duration().0.saturating_sub(VERDICT_WINDOW.0));
    let last = samples.iter().filter(|(at, _)| *at >= from);
    let mut votes: BTreeMap<String, usize> = BTreeMap::new();
    for (_, found) in last.clone() {
        let class = found.first().map_or("nothing".to_owned(), |it| it.class.to_string());
        *votes.entry(class).or_default() += 1;
    }
    let first = samples.iter().find(is_right).map(|(at, _)| format!("after {at}"));
    let first = first.as_deref().unwrap_or("never");
    let text = format!(
        "{votes:?} in the final samples, first correct {first}; slowest response {slowest}"
    );
    let is_majority = last.clone().filter(is_right).count() * 2 > last.count();
    check("the fault is diagnosed correctly", is_majority, text);

    let is_lost = |it: &Diagnosis| matches!(it.class, Class::RegionLost { .. });
    let lost = samples.iter().filter(|(_, found)| found.iter().any(is_lost)).count();
    let text = format!("{lost} of {} samples report region_lost", samples.len());
    let holds = expected == ExpectedDiagnosis::RegionLost || lost == 0;
    check("no reachable region is diagnosed as lost", holds, text);
}
