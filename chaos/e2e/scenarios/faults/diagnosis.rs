//! Checks the diagnosis classes of `docs/detection.md`, from status samples that are taken while a fault lasts.
//!
//! The simulator (`cryptorun-chaos detect`) covers many more runs, and the faults that take too long to cause here.

use super::Trial;
use crate::verdict::check;
use crate::world::World;
use cryptorun_core::machine::diagnose::Class;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::Site;
use cryptorun_lab::demo::stages::summarize_status;
use cryptorun_lab::probe::{POLL_INTERVAL, Result, ensure, now, wait_for};
use cryptorun_platform::clock::BootTime;
use std::cell::Cell;
use std::collections::BTreeMap;
use tokio::time::sleep;

/// Most status samples from this period before [`ExpectedDiagnosis::deadline`] must be correct.
const VERDICT_WINDOW: Millis = Millis::secs(8);
const CLEAR_TIMEOUT: Millis = Millis::secs(90);

/// The diagnosis that a fault is expected to cause. Unless a variant says otherwise, the diagnosis must name the region
/// [`Trial::replica`], or that region's link to [`Trial::third_region`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpectedDiagnosis {
    Nothing,
    LinkCut,
    /// The link is cut only in the direction from the replica's region to the holder's region.
    OneWayLink,
    Flapping,
    RegionLost,
    /// The worker that holds the scope's lease is lost.
    HolderLost,
    Overloaded,
    SlowDisk,
    ClockBad,
    ProviderDegradedLocal,
    /// A venue's feed is down in all regions.
    ProviderOutage,
}

impl ExpectedDiagnosis {
    /// Returns the time after the injection by which the diagnosis must be stable.
    pub fn deadline(self) -> Millis {
        match self {
            // A feed must be silent for 30 s before it is diagnosed.
            Self::ProviderDegradedLocal | Self::ProviderOutage => Millis::secs(55),
            Self::Overloaded | Self::Flapping | Self::SlowDisk | Self::ClockBad => Millis::secs(32),
            _ => Millis::secs(18),
        }
    }

    fn matches(self, class: Option<&Class>, trial: &Trial) -> bool {
        let is = |region: &RegionName, site: &Site| region.as_str() == site.name;
        let (from, to) = (
            trial.replica,
            if self == Self::OneWayLink { trial.holder } else { trial.third_region },
        );
        match (self, class) {
            (Self::Nothing, None) | (Self::ProviderOutage, Some(Class::ProviderOutage { .. })) => {
                true
            }
            // Once TCP times out the connection, a one-way cut looks like a cut in both directions.
            (Self::LinkCut | Self::OneWayLink, Some(Class::LinkCut { a, b, .. }))
            | (Self::Flapping, Some(Class::Flapping { a, b })) => {
                (is(a, from) && is(b, to)) || (is(b, from) && is(a, to))
            }
            (Self::OneWayLink, Some(Class::OneWayLink { from: a, to: b })) => {
                is(a, from) && is(b, to)
            }
            (Self::HolderLost, Some(Class::HolderLost { region, .. })) => is(region, trial.holder),
            (Self::RegionLost, Some(Class::RegionLost { region }))
            | (Self::Overloaded, Some(Class::Overloaded { region }))
            | (Self::SlowDisk, Some(Class::SlowDisk { region }))
            | (Self::ClockBad, Some(Class::ClockBad { region }))
            | (Self::ProviderDegradedLocal, Some(Class::ProviderDegradedLocal { region, .. })) => {
                is(region, trial.replica)
            }
            _ => false,
        }
    }
}

/// The confirmed diagnoses of each status sample, and its time.
pub struct DiagnosisSamples(Vec<(BootTime, Vec<Class>)>);

impl DiagnosisSamples {
    pub async fn take(world: &World, is_over: &Cell<bool>) -> Self {
        let mut samples = Vec::new();
        while !is_over.get() {
            // A request to a frozen node may fail. Skip that sample.
            if let Ok(status) = world.ana().status().await {
                let confirmed = status.diagnoses.into_iter().filter(|it| it.confirmed);
                samples.push((now(), confirmed.map(|it| it.class).collect()));
            }
            sleep(POLL_INTERVAL * 5).await;
        }
        Self(samples)
    }

    /// Checks that most samples before the deadline have the expected diagnosis first.
    pub fn check_diagnosis(&self, trial: &Trial, expected: ExpectedDiagnosis) {
        let window = expected.deadline().0 - VERDICT_WINDOW.0..=expected.deadline().0;
        let (mut votes, mut correct, mut first) = (BTreeMap::<String, usize>::new(), 0, None);
        for (at, found) in self.0.iter().filter(|(at, _)| *at >= trial.injected_at) {
            let after = Millis::from(*at - trial.injected_at);
            let is_correct = expected.matches(found.first(), trial);
            first = first.or(is_correct.then(|| format!("after {after}")));
            if window.contains(&after.0) {
                let class = found.first().map_or("nothing".to_owned(), Class::to_string);
                *votes.entry(class).or_default() += 1;
                correct += usize::from(is_correct);
            }
        }
        let first = first.as_deref().unwrap_or("never");
        let evidence = format!("{votes:?} in the final samples, first correct {first}");
        check(
            &format!("the diagnosis is {expected:?}"),
            correct * 2 > votes.values().sum(),
            evidence,
        );
    }

    pub fn check_no_region_lost(&self) {
        let is_lost = |class: &Class| matches!(class, Class::RegionLost { .. });
        let lost = self.0.iter().filter(|(_, found)| found.iter().any(is_lost)).count();
        let evidence = format!("{lost} of {} samples report region_lost", self.0.len());
        check("no reachable region is diagnosed as lost", lost == 0, evidence);
    }
}

pub async fn wait_until_clear(world: &World) -> Result<String> {
    wait_for("a status without diagnoses", CLEAR_TIMEOUT, async || {
        let status = world.status().await?;
        let summary = summarize_status(&status);
        ensure(status.diagnoses.is_empty(), &summary).map(|()| summary)
    })
    .await
}
