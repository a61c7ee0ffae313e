//! The faults that scenarios inject into real processes. Each is one row of [`table()`]: an injection, a heal, and the
//! signals that it must raise.
//!
//! A scenario runs every row that has its kind of signal:
//!
//! | scenario | runs rows made with | and expects |
//! | --- | --- | --- |
//! | `chaos` | [`Fault::measured`] | evidence of the effect, then recovery |
//! | `diagnosis` | [`Fault::diagnosed_as`] | a diagnosis in `status` |
//! | `indicators` | [`Fault::expecting_indicators`] | objectives, checks and counters that turn red, then green |
//! | `soak-faults` | [`Fault::alerts`] | one Prometheus alert, or none |

mod cold;
mod effects;
mod indicator;
mod signals;
mod table;
mod trial;
mod warm;

pub use cold::flip_middle_bit;
pub use effects::FaultEffect;
pub use indicator::{Indicator, IndicatorReading, error_counts};
pub use signals::{ExpectedAlerts, ExpectedDiagnosis, ExpectedIndicators};
pub use table::table;
pub use trial::{HANG_TIMEOUT, READING_INTERVAL, Trial};

use crate::world::LabConfig;
use cryptorun_lab::probe::{POLL_INTERVAL, Result, now};
use cryptorun_lab::protocol::VenueFault;
use futures_util::future::LocalBoxFuture;
use std::rc::Rc;
use tokio::time::sleep;

/// One async step of a fault, such as injecting or healing it. It is boxed so that all faults have the same type.
type Step = Box<dyn for<'a, 'b> Fn(&'a mut Trial<'b>) -> LocalBoxFuture<'a, Result>>;

pub struct Fault {
    /// The fault's name, which the `--only` option matches against.
    pub name: &'static str,
    pub requires: Option<Requirement>,
    /// Whether the injection step waits while the fault is active and records its effect in [`Trial::effect`].
    pub measures_effect: bool,
    pub diagnosis: Option<ExpectedDiagnosis>,
    pub indicators: Option<ExpectedIndicators>,
    pub alerts: Option<ExpectedAlerts>,
    inject: Step,
    cycle: Option<Step>,
    heal: Option<Step>,
    verify: Option<Step>,
}

/// A capability that the host must have to inject a fault. Without the capability, the fault is skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement {
    /// The host can create a network namespace for each region, and a mount namespace.
    Namespaces,
    /// The host has a C compiler, which builds the preloaded library that fakes clocks and slow disks.
    Compiler,
}

impl Fault {
    /// Returns whether this host can inject the fault into a lab with this configuration.
    pub fn is_possible(&self, config: &LabConfig) -> bool {
        self.requires.is_none_or(|requirement| match requirement {
            Requirement::Namespaces => config.namespaces.is_some(),
            Requirement::Compiler => config.shim.is_some(),
        })
    }

    pub async fn inject(&self, trial: &mut Trial<'_>) -> Result {
        (self.inject)(trial).await?;
        trial.injected_at = now();
        Ok(())
    }

    /// Runs one cycle of a periodic fault. For other faults, only sleeps until the next sample is due.
    pub async fn sustain(&self, trial: &mut Trial<'_>) -> Result {
        let Some(cycle) = &self.cycle else {
            sleep(POLL_INTERVAL * 2).await;
            return Ok(());
        };
        cycle(trial).await
    }

    /// Runs the fault's own healing step, if it has one, and then undoes the injection's changes to processes, links,
    /// clocks and disks.
    pub async fn heal(&self, trial: &mut Trial<'_>) -> Result {
        if let Some(heal) = &self.heal {
            heal(trial).await?;
        }
        trial.world.heal()
    }

    /// Runs the fault's additional checks. Call this after the diagnoses, indicators or alerts that the fault raised
    /// have cleared.
    pub async fn verify(&self, trial: &mut Trial<'_>) -> Result {
        let Some(verify) = &self.verify else { return Ok(()) };
        verify(trial).await
    }

    fn new(name: &'static str, inject: impl AsyncFn(&mut Trial<'_>) -> Result + 'static) -> Self {
        Self {
            name,
            requires: None,
            measures_effect: false,
            diagnosis: None,
            indicators: None,
            alerts: None,
            inject: box_step(inject),
            cycle: None,
            heal: None,
            verify: None,
        }
    }

    /// Creates a fault whose `inject` function picks a random target, keeps the fault active for a while, and returns
    /// evidence of its effect.
    fn measured(
        name: &'static str,
        inject: impl AsyncFn(&Trial<'_>) -> Result<FaultEffect> + 'static,
    ) -> Self {
        let fault = Self::new(name, async move |trial| {
            trial.effect = Some(inject(trial).await?);
            Ok(())
        });
        Self { measures_effect: true, ..fault }
    }

    /// Creates a periodic fault. The `diagnosis` scenario calls `cycle` once before each status sample.
    fn periodic(
        name: &'static str,
        cycle: impl AsyncFn(&mut Trial<'_>) -> Result + 'static,
    ) -> Self {
        Self { cycle: Some(box_step(cycle)), ..Self::new(name, async |_trial| Ok(())) }
    }

    /// Creates a fault of the simulated venues, which ends by itself.
    fn at_venue(name: &'static str, faults: impl IntoIterator<Item = VenueFault>) -> Self {
        let faults: Vec<VenueFault> = faults.into_iter().collect();
        Self::new(name, async move |trial| {
            for fault in &faults {
                trial.world.venue.inject_fault(fault).await?;
            }
            Ok(())
        })
    }

    fn requiring(self, requirement: Requirement) -> Self {
        Self { requires: Some(requirement), ..self }
    }

    fn healed_by(self, heal: impl AsyncFn(&mut Trial<'_>) -> Result + 'static) -> Self {
        Self { heal: Some(box_step(heal)), ..self }
    }

    fn verified_by(self, verify: impl AsyncFn(&mut Trial<'_>) -> Result + 'static) -> Self {
        Self { verify: Some(box_step(verify)), ..self }
    }

    fn diagnosed_as(self, diagnosis: ExpectedDiagnosis) -> Self {
        Self { diagnosis: Some(diagnosis), ..self }
    }

    fn expecting_indicators(self, indicators: ExpectedIndicators) -> Self {
        Self { indicators: Some(indicators), ..self }
    }

    fn alerts(self, alerts: ExpectedAlerts) -> Self {
        Self { alerts: Some(alerts), ..self }
    }
}

fn box_step(step: impl AsyncFn(&mut Trial<'_>) -> Result + 'static) -> Step {
    let step = Rc::new(step);
    Box::new(move |trial| {
        let step = Rc::clone(&step);
        Box::pin(async move { (*step)(trial).await })
    })
}
