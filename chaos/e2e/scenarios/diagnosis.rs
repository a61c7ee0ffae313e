//! Checks the diagnosis classes of `docs/detection.md` with real processes, one known fault at a time.
//!
//! Most status samples at the end of a fault must report its class. No region may be diagnosed as lost while one of its
//! links works, and no promotion may be requested unless a region or holder is lost.
//!
//! The simulator (`cryptorun-chaos detect`) covers many more runs, and the faults that take too long to cause here.

use crate::Arguments;
use crate::random_faults::time_shim::Bends;
use crate::venue::Venue;
use crate::verdict::Verdicts;
use crate::world::{LEVEL_WITHIN, LOOK, Trouble, Wish, World, now, since};
use cryptorun_core::machine::diagnose::{Class, Diagnosis};
use cryptorun_core::model::audit::AuditEntry;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::layout::{Lab, Site};
use cryptorun_lab::demo::stages::warm;
use cryptorun_lab::protocol::{Direction, KillSignal, LinkAct, VenueFault};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// A fault to inject, named after the expected diagnosis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Case {
    Nothing,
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
            Self::Nothing,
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

    fn word(self) -> &'static str {
        match self {
            Self::Nothing => "nothing",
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
    fn lasts(self) -> Millis {
        match self {
            // A feed must be silent for 30 s before it is diagnosed.
            Self::ProviderDegradedLocal | Self::ProviderOutage => Millis::secs(55),
            Self::Overloaded | Self::Flapping | Self::SlowDisk | Self::ClockBad => Millis::secs(32),
            _ => Millis::secs(18),
        }
    }

    fn needs_bends(self) -> bool {
        matches!(self, Self::SlowDisk | Self::ClockBad)
    }
}

/// The final part of a fault, whose status samples decide the verdict.
const JUDGED: Millis = Millis::secs(8);
/// The injected wall clock offset. It exceeds the threshold that quarantines a region.
const AHEAD_MS: i64 = 12_000;
const SYNC_MS: u64 = 1500;
/// How long an overloaded node is frozen and how long it then runs, in each cycle.
const STARVED: (Duration, Duration) = (Duration::from_millis(400), Duration::from_millis(200));
/// How long a flapping link stays cut, and how long it then stays up.
const FLAPS: Millis = Millis::secs(5);

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    let bends = Bends::of_this_run();
    let equipped = bends.clone();
    let wish = Wish {
        limits: &[("regrant_max", "1000")],
        equip: Some(Rc::new(move |lab: &mut Lab| match &equipped {
            Some(bends) => bends.equip(lab),
            None => Ok(()),
        })),
        ..Wish::default()
    };
    for cases in Case::LABS {
        let wanted = |case: &&Case| {
            let is_asked = arguments.wants(&format!("diagnosis {}", case.word()));
            is_asked && (bends.is_some() || !case.needs_bends())
        };
        let cases: Vec<Case> = cases.iter().filter(wanted).copied().collect();
        if cases.is_empty() {
            continue;
        }
        let world = World::up(arguments, "diagnosis", &wish).await?;
        for (at, case) in cases.iter().enumerate() {
            verdicts.case(format!("diagnosis {}", case.word()));
            let done = one(&world, bends.as_deref(), *case, verdicts).await;
            verdicts.result("the case completes", done);
            if at + 1 < cases.len() && *case != Case::Flapping {
                verdicts.result("every diagnosis clears afterwards", calm(&world).await);
            }
        }
        world.down(verdicts).await;
    }
    if let Some(bends) = bends {
        bends.remove();
    }
    Ok(())
}

async fn one(
    world: &World,
    bends: Option<&Bends>,
    case: Case,
    verdicts: &mut Verdicts,
) -> Result<(), Trouble> {
    let before = world.before().await?;
    let holder = before.holder(&warm()).ok_or_else(|| Trouble::new("warm/global has no holder"))?;
    let act = Act { world, bends, case, holder };
    act.begin().await?;
    let mut seen: Vec<(Millis, Vec<Diagnosis>)> = Vec::new();
    let mut longest = Millis::ZERO;
    let begun = now();
    while since(begun) < case.lasts() {
        act.keep_up(since(begun)).await?;
        // A request to a frozen node may fail. Skip that sample.
        let asked = now();
        if let Ok(status) = world.status().await {
            seen.push((since(begun), status.diagnoses));
        }
        longest = longest.max(since(asked));
    }
    act.end()?;
    let audited = world.audited(before.audit).await?;
    if case == Case::ClockBad {
        let region = act.others().0.name;
        let said = |entry: &&AuditEntry| entry.action == "quarantine" && entry.subject == region;
        let said = audited.iter().find(said).map(|entry| entry.detail.as_str());
        verdicts.check(
            "the skewed region is quarantined",
            said.is_some(),
            said.unwrap_or("no quarantine entry in the audit log"),
        );
    }
    let moved: Vec<String> = audited
        .iter()
        .filter(|entry| entry.action == "request")
        .map(|entry| format!("{} {}", entry.subject, entry.detail))
        .collect();
    act.judge(&seen, longest, &moved, verdicts);
    let back = crate::world::Before { at: now(), ..before };
    let level = world.level_again(&back, LEVEL_WITHIN).await;
    if let Some(level) = verdicts.result("the cluster recovers within 60 s", level) {
        verdicts.check("the cluster recovers within 60 s", true, level);
    }
    Ok(())
}

/// Waits until no diagnosis is left, so that the next case starts on a healthy cluster.
async fn calm(world: &World) -> Result<(), Trouble> {
    let calm = async |world: &World| {
        let status = world.status().await.map_err(|why| why.to_string())?;
        Ok(status.diagnoses.is_empty().then_some(()))
    };
    world.until("a status without diagnoses", Millis::secs(90), calm).await
}

/// Injects one case's fault into a lab, and checks the diagnosis.
struct Act<'a> {
    world: &'a World,
    bends: Option<&'a Bends>,
    case: Case,
    /// The region that holds `warm/global`.
    holder: String,
}

impl Act<'_> {
    /// Returns the two sites that do not hold the scope, in the lab's order.
    fn others(&self) -> (&Site, &Site) {
        let mut rest = self.world.lab.sites.iter().filter(|site| site.name != self.holder);
        let first = rest.next().unwrap_or(&self.world.lab.sites[0]);
        (first, rest.next().unwrap_or(first))
    }

    fn holders_site(&self) -> Result<&Site, Trouble> {
        self.world.site(&self.holder)
    }

    /// Returns the two ends of the link to cut. Cases that share a lab use different links.
    fn link(&self) -> (&str, &str) {
        let (first, second) = self.others();
        match self.case {
            Case::OneWayLink => (first.name, &self.holder),
            _ => (first.name, second.name),
        }
    }

    fn cut(&self, direction: Direction) -> Result<(), Trouble> {
        let (a, b) = self.link();
        let act = LinkAct::Cut { a: a.into(), b: Some(b.into()), direction };
        self.world.lab.links.act(&act)?;
        Ok(())
    }

    fn heal(&self) -> Result<(), Trouble> {
        let act = LinkAct::Heal { a: None, b: None, direction: Direction::Both };
        self.world.lab.links.act(&act)?;
        Ok(())
    }

    fn bends(&self) -> Result<&Bends, Trouble> {
        self.bends.ok_or_else(|| Trouble::new("the time shim is not available"))
    }

    async fn silence_venue(&self, client: Option<String>) -> Result<(), Trouble> {
        Venue::of(self.world)?.fault(&VenueFault::Stall { ms: self.case.lasts().0, client }).await
    }

    async fn begin(&self) -> Result<(), Trouble> {
        let supervisor = &self.world.lab.supervisor;
        let (other, _) = self.others();
        match self.case {
            Case::Nothing | Case::Flapping | Case::Overloaded => {}
            Case::LinkCut => self.cut(Direction::Both)?,
            Case::OneWayLink => self.cut(Direction::AToB)?,
            Case::RegionLost => {
                supervisor.freeze(&other.node_process())?;
                supervisor.freeze(&other.worker_process())?;
            }
            Case::HolderLost => {
                let worker = self.holders_site()?.worker_process();
                supervisor.kill(&worker, KillSignal::Kill, true)?;
            }
            Case::SlowDisk => self.bends()?.slow_syncs(&other.worker_process(), SYNC_MS)?,
            Case::ClockBad => {
                self.bends()?.clock(&other.node_process(), 0, AHEAD_MS)?;
                self.bends()?.clock(&other.worker_process(), 0, AHEAD_MS)?;
            }
            Case::ProviderDegradedLocal => {
                self.silence_venue(Some(other.name.to_owned())).await?;
            }
            Case::ProviderOutage => self.silence_venue(None).await?,
        }
        Ok(())
    }

    /// Runs one cycle of a periodic fault. For other faults, only sleeps until the next sample.
    async fn keep_up(&self, at: Millis) -> Result<(), Trouble> {
        match self.case {
            Case::Overloaded => {
                let node = self.others().0.node_process();
                self.world.lab.supervisor.freeze(&node)?;
                tokio::time::sleep(STARVED.0).await;
                self.world.lab.supervisor.thaw(&node)?;
                tokio::time::sleep(STARVED.1).await;
            }
            Case::Flapping => {
                match (at.0 / FLAPS.0).is_multiple_of(2) {
                    true => self.cut(Direction::Both)?,
                    false => self.heal()?,
                }
                tokio::time::sleep(LOOK * 2).await;
            }
            _ => tokio::time::sleep(LOOK * 2).await,
        }
        Ok(())
    }

    fn end(&self) -> Result<(), Trouble> {
        let supervisor = &self.world.lab.supervisor;
        let (other, _) = self.others();
        match self.case {
            Case::Nothing | Case::ProviderDegradedLocal | Case::ProviderOutage => {}
            Case::LinkCut | Case::OneWayLink | Case::Flapping => self.heal()?,
            Case::Overloaded => drop(supervisor.thaw(&other.node_process())?),
            Case::RegionLost => {
                supervisor.thaw(&other.node_process())?;
                supervisor.thaw(&other.worker_process())?;
            }
            Case::HolderLost => {
                supervisor.start_again(&self.holders_site()?.worker_process())?;
            }
            Case::SlowDisk => self.bends()?.slow_syncs(&other.worker_process(), 0)?,
            Case::ClockBad => {
                self.bends()?.clock(&other.node_process(), 0, 0)?;
                self.bends()?.clock(&other.worker_process(), 0, 0)?;
            }
        }
        Ok(())
    }

    fn is_right(&self, class: Option<&Class>) -> bool {
        let (first, _) = self.others();
        let is = |region: &RegionName, site: &str| region.as_str() == site;
        let (from, to) = self.link();
        let pair = |a: &RegionName, b: &RegionName| {
            (is(a, from) && is(b, to)) || (is(b, from) && is(a, to))
        };
        match (self.case, class) {
            (Case::Nothing, None) => true,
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

    fn judge(
        &self,
        seen: &[(Millis, Vec<Diagnosis>)],
        longest: Millis,
        moved: &[String],
        verdicts: &mut Verdicts,
    ) {
        let first = |said: &[Diagnosis]| said.iter().find(|d| d.confirmed).map(|d| d.class.clone());
        let from = Millis(self.case.lasts().0.saturating_sub(JUDGED.0));
        let mut votes: BTreeMap<String, usize> = BTreeMap::new();
        let (mut right, mut all) = (0, 0);
        for (_, said) in seen.iter().filter(|(at, _)| *at >= from) {
            let class = first(said);
            right += usize::from(self.is_right(class.as_ref()));
            all += 1;
            *votes.entry(class.map_or("nothing".to_owned(), |c| c.to_string())).or_default() += 1;
        }
        let since = seen.iter().find(|(_, said)| self.is_right(first(said).as_ref()));
        let since = since.map_or("never".to_owned(), |(at, _)| format!("after {at}"));
        let text = format!(
            "{votes:?} in the final samples, first correct {since}; slowest response {longest}"
        );
        verdicts.check("the fault is diagnosed correctly", all > 0 && right * 2 > all, text);
        let lost = |said: &[Diagnosis]| {
            said.iter().any(|d| d.confirmed && matches!(d.class, Class::RegionLost { .. }))
        };
        let wrongly = seen.iter().filter(|(_, said)| lost(said)).count();
        let may = self.case == Case::RegionLost;
        let text = format!("{wrongly} of {} samples report region_lost", seen.len());
        verdicts.check("no reachable region is diagnosed as lost", may || wrongly == 0, text);
        let may = matches!(self.case, Case::RegionLost | Case::HolderLost);
        let text = if moved.is_empty() { "none".to_owned() } else { moved.join("; ") };
        verdicts.check("no promotion is requested without a loss", may || moved.is_empty(), text);
    }
}
