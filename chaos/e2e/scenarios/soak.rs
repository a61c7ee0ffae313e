//! Soak tests: a cluster with production timers, mode `auto`, and 100 pairs at four venues. It is monitored as in
//! production, with `status --check`, `slo --check`, and Prometheus with the shipped rules.

pub mod failover;
pub mod faults;
mod prometheus;
mod timeliness;
pub mod watch;

use crate::Arguments;
use crate::stored;
use crate::venue::Venue;
use crate::verdict::Verdicts;
use crate::world::{LabConfig, ScenarioError, World};
use cryptorun_core::model::scope::Tier;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_lab::demo::DemoOptions;
use cryptorun_platform::clock::{Clock, SystemClock};
use prometheus::Prometheus;
use timeliness::Timeliness;
use watch::Watch;

const PAIRS: u16 = 100;

/// Runs the soak without faults. No alarm may fire, and candles must become complete in time. `--for` must be at least
/// three minutes, so that at least one minute of candles is checked.
pub async fn run_without_faults(
    arguments: &Arguments,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let span = arguments.span.unwrap_or(Millis::mins(30));
    Soak::run("soak", arguments, verdicts, async |soak, verdicts| {
        let mut watch = soak.watch().await?;
        let ((), timeliness) =
            tokio::join!(watch.sample_for(span), Timeliness::measure(soak, span));
        watch.check_no_alarms(verdicts);
        timeliness?.check(verdicts);
        stored::check_event_logs(&soak.world, &(soak.begun..SystemClock.wall()), verdicts).await
    })
    .await
}

/// Selects production timers, all tiers and venues, and mode `auto` for every scope that can move.
pub fn use_production_options(options: &mut DemoOptions) {
    (options.fast, options.shipped_timers) = (false, true);
    (options.tables, options.feeds, options.all_venues) = (true, true, true);
    options.auto_tiers = vec![Tier::Warm, Tier::Cold];
}

struct Soak {
    world: World,
    venue: Venue,
    prometheus: Option<Prometheus>,
    /// The start of the soak. Every later trade must be stored.
    begun: WallTime,
}

impl Soak {
    async fn run(
        name: &str,
        arguments: &Arguments,
        verdicts: &mut Verdicts,
        body: impl AsyncFnOnce(&Self, &mut Verdicts) -> Result<(), ScenarioError>,
    ) -> Result<(), ScenarioError> {
        verdicts.case(name);
        let options = |options: &mut DemoOptions| {
            use_production_options(options);
            options.pairs = PAIRS;
        };
        let config = LabConfig { options: Some(options), ..LabConfig::default() };
        let world = World::start(arguments, name, &config).await?;
        let (venue, begun) = (Venue::of(&world)?, SystemClock.wall());
        let mut soak = Self { world, venue, prometheus: None, begun };
        let result = async {
            if !arguments.no_prometheus {
                soak.prometheus = Some(Prometheus::start(&soak.world).await?);
            }
            body(&soak, verdicts).await?;
            verdicts.part(format!("{name}, at the end"));
            let exceeded = soak.venue.status().await?.limits_exceeded;
            let exceeded = exceeded.iter().map(|(limit, count)| format!("{limit}: {count} times"));
            verdicts.check_empty(
                "no venue's rate limit is exceeded",
                exceeded,
                "none was exceeded",
            );
            Ok::<_, ScenarioError>(())
        };
        let result = result.await;
        verdicts.ok_or_fail("the case completes", result);
        soak.world.stop(verdicts).await;
        Ok(())
    }

    async fn watch(&self) -> Result<Watch<'_>, ScenarioError> {
        Watch::begin(&self.world, self.prometheus.as_ref()).await
    }
}
