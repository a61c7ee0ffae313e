//! Soak tests: a cluster with production timers, mode `auto`, and 100 pairs at four venues. It is monitored as in
//! production, with `status --check`, `slo --check`, and Prometheus with the shipped rules.

pub mod failover;
mod prometheus;
mod timeliness;
pub mod universe;
pub mod watch;

pub use prometheus::Prometheus;

use crate::verdict::{begin_case, begin_part};
use crate::world::{LabConfig, World, launch};
use crate::{Arguments, stored};
use cryptorun_core::model::scope::Tier;
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::DemoOptions;
use cryptorun_lab::probe::{Result, ensure, wait_for};
use cryptorun_platform::clock::{Clock, SystemClock};
use timeliness::Timeliness;
use watch::SoakMonitor;

const PAIRS: u16 = 100;
/// The documented time within which `hot_lag` must be back within its target.
const LAG_RECOVERY_LIMIT: Millis = Millis::secs(30);

/// Runs the soak without faults. No alarm may fire, and candles must become complete in time. `--for` must be at least
/// three minutes, so that at least one minute of candles is checked.
pub async fn run_without_faults(arguments: &Arguments) -> Result {
    let span = arguments.span.unwrap_or(Millis::mins(30));
    run_soak("soak", arguments, async |world, prometheus| {
        let mut watch = SoakMonitor::begin(world, prometheus).await?;
        let ((), timeliness) =
            tokio::join!(watch.sample_for(span), Timeliness::measure(world, span));
        watch.check_no_alarms();
        let pages =
            std::fs::read_to_string(world.lab.folder.join("pages.jsonl")).unwrap_or_default();
        ensure(!pages.contains(r#""event":"incident""#), format!("an incident paged: {pages}"))?;
        timeliness?.check();
        stored::check_event_logs(world, &(world.ready_at..SystemClock.wall())).await
    })
    .await
}

/// Selects production timers, all tiers and venues, and mode `auto` for every scope that can move.
pub fn use_production_options(options: &mut DemoOptions) {
    (options.fast, options.shipped_timers) = (false, true);
    (options.cold_tables, options.feed_failover, options.all_venues) = (true, true, true);
    options.auto_tiers = vec![Tier::Warm, Tier::Cold];
}

/// Starts a test cluster for a soak test and runs `body` on it. Also starts Prometheus, unless `--no-prometheus` is
/// set.
pub async fn run_soak(
    name: &str,
    arguments: &Arguments,
    body: impl AsyncFnOnce(&World, Option<&Prometheus>) -> Result,
) -> Result {
    let options = |options: &mut DemoOptions| {
        use_production_options(options);
        options.pairs = PAIRS;
    };
    run_soak_with(name, arguments, options, body).await
}

async fn run_soak_with(
    name: &str,
    arguments: &Arguments,
    options: fn(&mut DemoOptions),
    body: impl AsyncFnOnce(&World, Option<&Prometheus>) -> Result,
) -> Result {
    begin_case(name);
    let config = LabConfig { adjust_options: Some(options), ..LabConfig::default() };
    launch(&config, name, arguments, async |world| {
        // A trade that was late while all feeds connected at once still counts for ten seconds.
        let levels = async || world.run_cli(&["slo", "--check"], &[0]).await;
        wait_for("the service levels after the start", LAG_RECOVERY_LIMIT, levels).await?;
        let prometheus =
            if arguments.no_prometheus { None } else { Some(Prometheus::start(world).await?) };
        body(world, prometheus.as_ref()).await?;
        begin_part(&format!("{name}, at the end"));
        world.venue.check_rate_limits_kept().await
    })
    .await
}
