//! The faults that scenarios inject into real processes. Each is one row of [`table()`]: an injection, a heal, and the
//! signals that it must raise.
//!
//! A scenario runs every row that has its kind of signal:
//!
//! | scenario | runs rows made with | and expects |
//! | --- | --- | --- |
//! | `chaos` | [`Fault::measured`] | evidence of the effect, then recovery |
//! | `diagnosis` | [`Fault::diagnosed_as`] | a diagnosis in `status` |
//! | `indicators` | [`Fault::raises`] | objectives, checks and counters that turn red, then green |
//! | `soak-faults` | [`Fault::alerts`] | one Prometheus alert, or none |

mod cold;
mod effects;
mod indicator;
mod signals;
mod table;
mod trial;
mod warm;

pub use cold::flip_middle_bit;
pub use effects::Effect;
pub use indicator::{Indicator, Reading, error_counts};
pub use signals::{Alerts, Diagnosed, Indicators};
pub use table::table;
pub use trial::{HANG_TIMEOUT, READING_INTERVAL, Trial};

use crate::world::LabConfig;
use cryptorun_lab::probe::{POLL_INTERVAL, Result, now};
use cryptorun_lab::protocol::VenueFault;
use futures_util::future::LocalBoxFuture;
use std::rc::Rc;
use tokio::time::sleep;

/// An async function of a row, boxed so that all rows have one type.
type Step = Box<dyn for<'a, 'b> Fn(&'a mut Trial<'b>) -> LocalBoxFuture<'a, Result>>;

pub struct Fault {
    /// The name that `--only` selects.
    pub name: &'static str,
    pub requires: Option<Requirement>,
    /// Whether the injection holds the fault and records [`Trial::effect`].
    pub measures_effect: bool,
    pub diagnosis: Option<Diagnosed>,
    pub indicators: Option<Indicators>,
    pub alerts: Option<Alerts>,
    inject: Step,
    cycle: Option<Step>,
    heal: Option<Step>,
    verify: Option<Step>,
}

/// A capability of the host without which a fault is skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement {
    /// A network namespace for each region, and a mount namespace.
    Namespaces,
    /// A C compiler, to build the preloaded time shim.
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

    /// Runs the row's own heal, if it has one, and undoes all primitives that the injection used.
    pub async fn heal(&self, trial: &mut Trial<'_>) -> Result {
        if let Some(heal) = &self.heal {
            heal(trial).await?;
        }
        trial.world.heal()
    }

    /// Runs the row's additional checks. Call this once its signals have cleared.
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
            inject: boxed(inject),
            cycle: None,
            heal: None,
            verify: None,
        }
    }

    /// Creates a fault whose injection picks a random target, holds the fault, and returns evidence of its effect.
    fn measured(
        name: &'static str,
        inject: impl AsyncFn(&Trial<'_>) -> Result<Effect> + 'static,
    ) -> Self {
        let fault = Self::new(name, async move |trial| {
            trial.effect = Some(inject(trial).await?);
            Ok(())
        });
        Self { measures_effect: true, ..fault }
    }

    /// Creates a fault that repeats `cycle` between the samples of `diagnosis`.
    fn periodic(
        name: &'static str,
        cycle: impl AsyncFn(&mut Trial<'_>) -> Result + 'static,
    ) -> Self {
        Self { cycle: Some(boxed(cycle)), ..Self::new(name, async |_trial| Ok(())) }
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
        Self { heal: Some(boxed(heal)), ..self }
    }

    fn verified_by(self, verify: impl AsyncFn(&mut Trial<'_>) -> Result + 'static) -> Self {
        Self { verify: Some(boxed(verify)), ..self }
    }

    fn diagnosed_as(self, diagnosis: Diagnosed) -> Self {
        Self { diagnosis: Some(diagnosis), ..self }
    }

    fn raises(self, indicators: Indicators) -> Self {
        Self { indicators: Some(indicators), ..self }
    }

    fn alerts(self, alerts: Alerts) -> Self {
        Self { alerts: Some(alerts), ..self }
    }
}

fn boxed(step: impl AsyncFn(&mut Trial<'_>) -> Result + 'static) -> Step {
    let step = Rc::new(step);
    Box::new(move |trial| {
        let step = Rc::clone(&step);
        Box::pin(async move { (*step)(trial).await })
    })
}
