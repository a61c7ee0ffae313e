//! Injects each fault of the [table](table) once into real processes, and checks all of its signals.
//!
//! A row is an injection, a heal, and the signals that it must raise: a [diagnosis], [indicators](indicator), Prometheus
//! [alerts] and [pages]. [`round`] has the checks that apply to every row, and [`lanes`] runs clusters side by side.

mod alerts;
mod cold;
mod diagnosis;
mod indicator;
mod lanes;
mod pages;
mod round;
mod table;
mod trial;
mod warm;

pub use cold::flip_middle_bit;
pub use lanes::run;
pub use table::names;
pub use trial::Trial;

use alerts::ExpectedAlerts;
use cryptorun_core::model::scope::Tier;
use cryptorun_core::types::time::Millis;
use cryptorun_lab::probe::Result;
use cryptorun_lab::protocol::{Exchange, VenueFault};
use diagnosis::ExpectedDiagnosis;
use futures_util::future::LocalBoxFuture;
use indicator::Indicator;
use pages::Paging;
use std::rc::Rc;
use trial::{HANG_TIMEOUT, READING_INTERVAL};

/// One async step of a fault, such as injecting or healing it. It is boxed so that all faults have the same type.
type Step = Box<dyn for<'a, 'b> Fn(&'a mut Trial<'b>) -> LocalBoxFuture<'a, Result>>;

pub struct Fault {
    /// The fault's name, which the `--only` option matches against.
    name: &'static str,
    inject: Step,
    /// One cycle of a periodic fault, which is repeated while the fault lasts.
    cycle: Option<Step>,
    /// Runs before the injection's changes to processes, links, clocks and disks are undone.
    heal: Option<Step>,
    /// Further checks, which run after the fault's signals have cleared.
    verify: Option<Step>,
    /// The shortest time that the fault lasts. It also lasts until its indicators have fired.
    duration: Millis,
    /// The tier whose `global` scope the fault damages.
    tier: Tier,
    /// Whether the fault can make a scope's holder unavailable, which justifies a failover.
    stops_holder: bool,
    diagnosis: Option<ExpectedDiagnosis>,
    /// The indicators that must show a problem, each within its time since the injection. The test waits for them in
    /// this order.
    indicators: Vec<(Indicator, Millis)>,
    /// Whether the indicators are read in the holder's region instead of the replica's.
    read_at_holder: bool,
    alerts: ExpectedAlerts,
    paging: Paging,
}

impl Fault {
    /// Creates a fault that raises no signal.
    fn new(name: &'static str, inject: impl AsyncFn(&mut Trial<'_>) -> Result + 'static) -> Self {
        Self {
            name,
            inject: box_step(inject),
            cycle: None,
            heal: None,
            verify: None,
            duration: Millis::ZERO,
            tier: Tier::Warm,
            stops_holder: false,
            diagnosis: None,
            indicators: Vec::new(),
            read_at_holder: false,
            alerts: ExpectedAlerts::default(),
            paging: Paging::Forbidden,
        }
    }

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

    fn healed_by(self, heal: impl AsyncFn(&mut Trial<'_>) -> Result + 'static) -> Self {
        Self { heal: Some(box_step(heal)), ..self }
    }

    fn verified_by(self, verify: impl AsyncFn(&mut Trial<'_>) -> Result + 'static) -> Self {
        Self { verify: Some(box_step(verify)), ..self }
    }

    fn lasting(self, duration_ms: u64) -> Self {
        Self { duration: Millis(duration_ms), ..self }
    }

    fn stopping_holder(self) -> Self {
        Self { stops_holder: true, ..self.paging(Paging::Allowed) }
    }

    fn diagnosed_as(self, diagnosis: ExpectedDiagnosis) -> Self {
        let duration = self.duration.max(diagnosis.deadline());
        Self { diagnosis: Some(diagnosis), duration, ..self }
    }

    fn indicated_by(self, tier: Tier, indicators: &[Indicator]) -> Self {
        self.indicated_within(Millis::secs(60), tier, indicators)
    }

    fn indicated_within(mut self, timeout: Millis, tier: Tier, indicators: &[Indicator]) -> Self {
        self.indicators.extend(indicators.iter().map(|indicator| (*indicator, timeout)));
        Self { tier, ..self }
    }

    fn paging(self, paging: Paging) -> Self {
        Self { paging, ..self }
    }

    fn alerting(mut self, alert: impl Into<String>) -> Self {
        self.alerts.must_fire = Some(alert.into());
        self
    }

    fn allowing_stale(mut self, venue: Exchange, symbol: Option<&'static str>) -> Self {
        self.alerts.may_be_stale.push((venue, symbol));
        self
    }
}

fn box_step(step: impl AsyncFn(&mut Trial<'_>) -> Result + 'static) -> Step {
    let step = Rc::new(step);
    Box::new(move |trial| {
        let step = Rc::clone(&step);
        Box::pin(async move { (*step)(trial).await })
    })
}
