//! The symptoms that a fault is expected to cause: a diagnosis, failing health indicators, and alerts.

use super::{Indicator, Trial};
use cryptorun_core::machine::diagnose::Class;
use cryptorun_core::model::scope::Tier;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::Site;
use cryptorun_lab::protocol::Exchange;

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
    /// Returns how long the fault stays injected.
    pub fn duration(self) -> Millis {
        match self {
            // A feed must be silent for 30 s before it is diagnosed.
            Self::ProviderDegradedLocal | Self::ProviderOutage => Millis::secs(55),
            Self::Overloaded | Self::Flapping | Self::SlowDisk | Self::ClockBad => Millis::secs(32),
            _ => Millis::secs(18),
        }
    }

    pub fn matches(self, class: Option<&Class>, trial: &Trial) -> bool {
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

/// The indicators that must fire under a fault, and clear afterwards.
pub struct ExpectedIndicators {
    /// The tier whose `global` scope the fault damages.
    pub tier: Tier,
    /// The indicators that must show a problem, in the order in which the test waits for them.
    pub must_fire: Vec<Indicator>,
    /// Whether the indicators are read in the holder's region instead of the replica's.
    pub read_at_holder: bool,
    pub fire_timeout: Millis,
    /// Whether the test cluster must simulate all four venues.
    pub all_venues: bool,
    /// Whether the fault takes so long that `--quick` skips it.
    pub is_slow: bool,
}

impl ExpectedIndicators {
    pub fn of(tier: Tier, must_fire: &[Indicator]) -> Self {
        let (must_fire, fire_timeout) = (must_fire.to_vec(), Millis::secs(60));
        Self {
            tier,
            must_fire,
            read_at_holder: false,
            fire_timeout,
            all_venues: false,
            is_slow: false,
        }
    }
}

/// The alerts that a fault raises during a soak. No other alert may fire.
#[derive(Default)]
pub struct ExpectedAlerts {
    /// How long the fault lasts.
    pub duration: Millis,
    /// The alert that must fire: its name, followed by its class, venue and cause where it has them.
    pub must_fire: Option<&'static str>,
    /// Other alerts that are allowed to fire, because the fault causes them in some runs.
    pub may_fire: &'static [&'static str],
    /// The venues and pairs whose quotes may become stale. `None` means all pairs of the venue.
    pub may_be_stale: Vec<(Exchange, Option<&'static str>)>,
}

impl ExpectedAlerts {
    pub fn none(duration_ms: u64) -> Self {
        Self { duration: Millis(duration_ms), ..Self::default() }
    }

    pub fn only(alert: &'static str, duration_ms: u64) -> Self {
        Self { must_fire: Some(alert), ..Self::none(duration_ms) }
    }

    pub fn allowing_stale(mut self, venue: Exchange, symbol: Option<&'static str>) -> Self {
        self.may_be_stale.push((venue, symbol));
        self
    }
}
