//! Checks the diagnosis classes of `docs/detection.md` with real processes, one known fault at a time.
//!
//! Most status samples at the end of a fault must report its class. No region may be diagnosed as lost while one of its
//! links works, and no promotion may be requested unless a region or holder is lost.
//!
//! The simulator (`cryptorun-chaos detect`) covers many more runs, and the faults that take too long to cause here.

use crate::Arguments;
use crate::world::time_shim::TimeShim;
use crate::venue::Venue;
use crate::verdict::Verdicts;
use crate::world::{LabConfig, POLL_INTERVAL, RECOVERY_TIMEOUT, ScenarioError, World, now, since};
use cryptorun_core::machine::diagnose::{Class, Diagnosis};
use cryptorun_core::model::audit::AuditEntry;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::layout::{Lab, Site};
use cryptorun_lab::demo::stages::warm_scope;
use cryptorun_lab::protocol::{Direction, KillSignal, LinkCommand, VenueFault};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// A fault to inject, named after the expected diagnosis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Case {
    NoFault,
    LinkCut,
    OneWayLink,
    Flapping,
    RegionLost,
    HolderLost,
    Overloaded,
    SlowDisk,
    ClockBad,
    ProviderDegradedLocal,
    ProviderOutage,
}

impl Case {
    /// The cases, split over two labs because the failure history of a link outlasts a case. `Overloaded` runs last in
    /// its lab, because its evidence persists for a minute.
    const LABS: [&[Self]; 2] = [
        &[
            Self::NoFault,
            Self::LinkCut,
            Self::HolderLost,
            Self::SlowDisk,
            Self::ClockBad,
            Self::ProviderDegradedLocal,
            Self::ProviderOutage,
            Self::Overloaded,
        ],
        &[Self::OneWayLink, Self::Flapping, Self::RegionLost],
    ];

    fn name(self) -> &'static str {
        match self {
            Self::NoFault => "nothing",
            Self::LinkCut => "link_cut",
            Self::OneWayLink => "one_way_link",
            Self::Flapping => "flapping",
            Self::RegionLost => "region_lost",
            Self::HolderLost => "holder_lost",
            Self::Overloaded => "overloaded",
            Self::SlowDisk => "slow_disk",
            Self::ClockBad => "clock_bad",
            Self::ProviderDegradedLocal => "provider_degraded_local",
            Self::ProviderOutage => "provider_outage",
        }
    }

    /// Returns how long the fault stays injected.
    fn duration(self) -> Millis {
        match self {
            // A feed must be silent for 30 s before it is diagnosed.
            Self::ProviderDegradedLocal | Self::ProviderOutage => Millis::secs(55),
            Self::Overloaded | Self::Flapping | Self::SlowDisk | Self::ClockBad => Millis::secs(32),
            _ => Millis::secs(18),
        }
    }

    fn needs_time_shim(self) -> bool {
        matches!(self, Self::SlowDisk | Self::ClockBad)
    }
}

/// The final part of a fault, whose status samples decide the verdict.
const VERDICT_WINDOW: Millis = Millis::secs(8);
/// The injected wall clock offset. It exceeds the threshold that quarantines a region.
const CLOCK_OFFSET_MS: i64 = 12_000;
const SYNC_DELAY_MS: u64 = 1500;
/// How long an overloaded node is frozen and how long it then runs, in each cycle.
const OVERLOAD_CYCLE: (Duration, Duration) =
    (Duration::from_millis(400), Duration::from_millis(200));
/// How long a flapping link stays cut, and how long it then stays up.
const FLAP_INTERVAL: Millis = Millis::secs(5);

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    let shim = TimeShim::build_or_skip();
    let setup_shim = shim.clone();
    let config = LabConfig {
        limits: &[("regrant_max", "1000")],
        setup: Some(Rc::new(move |lab: &mut Lab| match &setup_shim {
            Some(shim) => shim.preload_into(lab),
            None => Ok(()),
        })),
        ..LabConfig::default()
    };
    for cases in Case::LABS {
        let wanted = |case: &&Case| {
            let is_selected = arguments.selects(&format!("diagnosis {}", case.name()));
            is_selected && (shim.is_some() || !case.needs_time_shim())
        };
        let cases: Vec<Case> = cases.iter().filter(wanted).copied().collect();
        if cases.is_empty() {
            continue;
        }
        let world = World::start(arguments, "diagnosis", &config).await?;
        for (at, case) in cases.iter().enumerate() {
            verdicts.case(format!("diagnosis {}", case.name()));
            let done = run_fault_case(&world, shim.as_deref(), *case, verdicts).await;
            verdicts.ok_or_fail("the case completes", done);
            if at + 1 < cases.len() && *case != Case::Flapping {
                verdicts.ok_or_fail(
                    "every diagnosis clears afterwards",
                    wait_until_no_diagnosis(&world).await,
                );
            }
        }
        world.stop(verdicts).await;
    }
    if let Some(shim) = shim {
        shim.remove();
    }
    Ok(())
}

async fn run_fault_case(
    world: &World,
    shim: Option<&TimeShim>,
    case: Case,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let before = world.baseline().await?;
    let holder = before
        .holder(&warm_scope())
        .ok_or_else(|| ScenarioError::new("warm/global has no holder"))?;
    let act = FaultRun { world, shim, case, holder };
    act.inject().await?;
    let mut samples: Vec<(Millis, Vec<Diagnosis>)> = Vec::new();
    let mut longest = Millis::ZERO;
    let begun = now();
    while since(begun) < case.duration() {
        act.sustain(since(begun)).await?;
        // A request to a frozen node may fail. Skip that sample.
        let requested_at = now();
        if let Ok(status) = world.status().await {
            samples.push((since(begun), status.diagnoses));
        }
        longest = longest.max(since(requested_at));
    }
    act.remove_fault()?;
    let audited = world.audit_entries_after(before.audit_seq).await?;
    if case == Case::ClockBad {
        let region = act.other_sites().0.name;
        let reported =
            |entry: &&AuditEntry| entry.action == "quarantine" && entry.subject == region;
        let reported = audited.iter().find(reported).map(|entry| entry.detail.as_str());
        verdicts.check(
            "the skewed region is quarantined",
            reported.is_some(),
            reported.unwrap_or("no quarantine entry in the audit log"),
        );
    }
    let requests: Vec<String> = audited
        .iter()
        .filter(|entry| entry.action == "request")
        .map(|entry| format!("{} {}", entry.subject, entry.detail))
        .collect();
    act.check_samples(&samples, longest, &requests, verdicts);
    let back = crate::world::Baseline { at: now(), ..before };
    let recovery_time = world.wait_until_healthy(&back, RECOVERY_TIMEOUT).await;
    if let Some(recovery_time) =
        verdicts.ok_or_fail("the cluster recovers within 60 s", recovery_time)
    {
        verdicts.check("the cluster recovers within 60 s", true, recovery_time);
    }
    Ok(())
}

/// Waits until no diagnosis is left, so that the next case starts on a healthy cluster.
async fn wait_until_no_diagnosis(world: &World) -> Result<(), ScenarioError> {
    let calm = async |world: &World| {
        let status = world.status().await.map_err(|error| error.to_string())?;
        Ok(status.diagnoses.is_empty().then_some(()))
    };
    world.wait_for("a status without diagnoses", Millis::secs(90), calm).await
}

/// Injects one case's fault into a lab, and checks the diagnosis.
struct FaultRun<'a> {
    world: &'a World,
    shim: Option<&'a TimeShim>,
    case: Case,
    /// The region that holds `warm/global`.
    holder: String,
}

impl FaultRun<'_> {
    /// Returns the two sites that do not hold the scope, in the lab's order.
    fn other_sites(&self) -> (&Site, &Site) {
        let mut rest = self.world.lab.sites.iter().filter(|site| site.name != self.holder);
        let first = rest.next().unwrap_or(&self.world.lab.sites[0]);
        (first, rest.next().unwrap_or(first))
    }

    fn holder_site(&self) -> Result<&Site, ScenarioError> {
        self.world.site(&self.holder)
    }

    /// Returns the two ends of the link to cut. Cases that share a lab use different links.
    fn link(&self) -> (&str, &str) {
        let (first, second) = self.other_sites();
        match self.case {
            Case::OneWayLink => (first.name, &self.holder),
            _ => (first.name, second.name),
        }
    }

    fn cut(&self, direction: Direction) -> Result<(), ScenarioError> {
        let (a, b) = self.link();
        let act = LinkCommand::Cut { a: a.into(), b: Some(b.into()), direction };
        self.world.lab.links.apply(&act)?;
        Ok(())
    }

    fn heal(&self) -> Result<(), ScenarioError> {
        let act = LinkCommand::Heal { a: None, b: None, direction: Direction::Both };
        self.world.lab.links.apply(&act)?;
        Ok(())
    }

    fn shim(&self) -> Result<&TimeShim, ScenarioError> {
        self.shim.ok_or_else(|| ScenarioError::new("the time shim is not available"))
    }

    async fn silence_venue(&self, client: Option<String>) -> Result<(), ScenarioError> {
        Venue::of(self.world)?
            .inject_fault(&VenueFault::Stall { ms: self.case.duration().0, client })
            .await
    }

    async fn inject(&self) -> Result<(), ScenarioError> {
        let supervisor = &self.world.lab.supervisor;
        let (other, _) = self.other_sites();
        match self.case {
            Case::NoFault | Case::Flapping | Case::Overloaded => {}
            Case::LinkCut => self.cut(Direction::Both)?,
            Case::OneWayLink => self.cut(Direction::AToB)?,
            Case::RegionLost => {
                supervisor.freeze(&other.node_process_name())?;
                supervisor.freeze(&other.worker_process_name())?;
            }
            Case::HolderLost => {
                let worker = self.holder_site()?.worker_process_name();
                supervisor.kill(&worker, KillSignal::Kill, true)?;
            }
            Case::SlowDisk => {
                self.shim()?.slow_syncs(&other.worker_process_name(), SYNC_DELAY_MS)?
            }
            Case::ClockBad => {
                self.shim()?.set_clock(&other.node_process_name(), 0, CLOCK_OFFSET_MS)?;
                self.shim()?.set_clock(&other.worker_process_name(), 0, CLOCK_OFFSET_MS)?;
            }
            Case::ProviderDegradedLocal => {
                self.silence_venue(Some(other.name.to_owned())).await?;
            }
            Case::ProviderOutage => self.silence_venue(None).await?,
        }
        Ok(())
    }

    /// Runs one cycle of a periodic fault. For other faults, only sleeps until the next sample.
    async fn sustain(&self, at: Millis) -> Result<(), ScenarioError> {
        match self.case {
            Case::Overloaded => {
                let node = self.other_sites().0.node_process_name();
                self.world.lab.supervisor.freeze(&node)?;
                tokio::time::sleep(OVERLOAD_CYCLE.0).await;
                self.world.lab.supervisor.thaw(&node)?;
                tokio::time::sleep(OVERLOAD_CYCLE.1).await;
            }
            Case::Flapping => {
                match (at.0 / FLAP_INTERVAL.0).is_multiple_of(2) {
                    true => self.cut(Direction::Both)?,
                    false => self.heal()?,
                }
                tokio::time::sleep(POLL_INTERVAL * 2).await;
            }
            _ => tokio::time::sleep(POLL_INTERVAL * 2).await,
        }
        Ok(())
    }

    fn remove_fault(&self) -> Result<(), ScenarioError> {
        let supervisor = &self.world.lab.supervisor;
        let (other, _) = self.other_sites();
        match self.case {
            Case::NoFault | Case::ProviderDegradedLocal | Case::ProviderOutage => {}
            Case::LinkCut | Case::OneWayLink | Case::Flapping => self.heal()?,
            Case::Overloaded => drop(supervisor.thaw(&other.node_process_name())?),
            Case::RegionLost => {
                supervisor.thaw(&other.node_process_name())?;
                supervisor.thaw(&other.worker_process_name())?;
            }
            Case::HolderLost => {
                supervisor.start_again(&self.holder_site()?.worker_process_name())?;
            }
            Case::SlowDisk => self.shim()?.slow_syncs(&other.worker_process_name(), 0)?,
            Case::ClockBad => {
                self.shim()?.set_clock(&other.node_process_name(), 0, 0)?;
                self.shim()?.set_clock(&other.worker_process_name(), 0, 0)?;
            }
        }
        Ok(())
    }

    fn is_expected_class(&self, class: Option<&Class>) -> bool {
        let (first, _) = self.other_sites();
        let is = |region: &RegionName, site: &str| region.as_str() == site;
        let (from, to) = self.link();
        let pair = |a: &RegionName, b: &RegionName| {
            (is(a, from) && is(b, to)) || (is(b, from) && is(a, to))
        };
        match (self.case, class) {
            (Case::NoFault, None) => true,
            (Case::LinkCut, Some(Class::LinkCut { a, b, .. }))
            | (Case::Flapping, Some(Class::Flapping { a, b }))
            // Once TCP times out the connection, a one-way cut looks like a cut in both directions.
            | (Case::OneWayLink, Some(Class::LinkCut { a, b, .. })) => pair(a, b),
            (Case::OneWayLink, Some(Class::OneWayLink { from: a, to: b })) => {
                is(a, from) && is(b, to)
            }
            (Case::HolderLost, Some(Class::HolderLost { region, .. })) => is(region, &self.holder),
            (Case::RegionLost, Some(Class::RegionLost { region }))
            | (Case::Overloaded, Some(Class::Overloaded { region }))
            | (Case::SlowDisk, Some(Class::SlowDisk { region }))
            | (Case::ClockBad, Some(Class::ClockBad { region }))
            | (
                Case::ProviderDegradedLocal,
                Some(Class::ProviderDegradedLocal { region, .. }),
            ) => is(region, first.name),
            (Case::ProviderOutage, Some(Class::ProviderOutage { .. })) => true,
            _ => false,
        }
    }

    fn check_samples(
        &self,
        samples: &[(Millis, Vec<Diagnosis>)],
        longest: Millis,
        requests: &[String],
        verdicts: &mut Verdicts,
    ) {
        let first =
            |reported: &[Diagnosis]| reported.iter().find(|d| d.confirmed).map(|d| d.class.clone());
        let from = Millis(self.case.duration().0.saturating_sub(VERDICT_WINDOW.0));
        let mut votes: BTreeMap<String, usize> = BTreeMap::new();
        let (mut right, mut all) = (0, 0);
        for (_, reported) in samples.iter().filter(|(at, _)| *at >= from) {
            let class = first(reported);
            right += usize::from(self.is_expected_class(class.as_ref()));
            all += 1;
            *votes.entry(class.map_or("nothing".to_owned(), |c| c.to_string())).or_default() += 1;
        }
        let since =
            samples.iter().find(|(_, reported)| self.is_expected_class(first(reported).as_ref()));
        let since = since.map_or("never".to_owned(), |(at, _)| format!("after {at}"));
        let text = format!(
            "{votes:?} in the final samples, first correct {since}; slowest response {longest}"
        );
        verdicts.check("the fault is diagnosed correctly", all > 0 && right * 2 > all, text);
        let lost = |reported: &[Diagnosis]| {
            reported.iter().any(|d| d.confirmed && matches!(d.class, Class::RegionLost { .. }))
        };
        let lost_samples = samples.iter().filter(|(_, reported)| lost(reported)).count();
        let allowed = self.case == Case::RegionLost;
        let text = format!("{lost_samples} of {} samples report region_lost", samples.len());
        verdicts.check(
            "no reachable region is diagnosed as lost",
            allowed || lost_samples == 0,
            text,
        );
        let allowed = matches!(self.case, Case::RegionLost | Case::HolderLost);
        let text = if requests.is_empty() { "none".to_owned() } else { requests.join("; ") };
        verdicts.check(
            "no promotion is requested without a loss",
            allowed || requests.is_empty(),
            text,
        );
    }
}
