//! A cluster with shipped timers, mode `auto`, and 100 pairs at four venues, watched as an on-call
//! engineer would: `status --check`, `slo --check`, and Prometheus with the shipped rules.

pub mod failover;
pub mod faults;
mod prometheus;
mod timeliness;
pub mod watch;

use crate::Arguments;
use crate::stored;
use crate::venue::Venue;
use crate::verdict::Verdicts;
use crate::world::{Trouble, Wish, World};
use cryptorun_core::model::scope::Tier;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_lab::demo::DemoOptions;
use cryptorun_platform::clock::{Clock, SystemClock};
use prometheus::Prometheus;
use timeliness::Timeliness;
use watch::Watch;

const PAIRS: u16 = 100;

/// Without faults, nothing may raise an alarm, and candles become complete in time. `--for` needs at
/// least three minutes, so that one minute is due.
pub async fn quiet(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    let span = arguments.span.unwrap_or(Millis::mins(30));
    Soak::run("soak", arguments, verdicts, async |soak, verdicts| {
        let mut watch = soak.watch().await?;
        let ((), timeliness) = tokio::join!(watch.during(span), Timeliness::measure(soak, span));
        watch.judge_silence(verdicts);
        timeliness?.judge(verdicts);
        stored::judge_event_logs(&soak.world, &(soak.begun..SystemClock.wall()), verdicts).await
    })
    .await
}

/// Shipped timers, and every scope that can move in mode `auto`.
pub fn as_shipped(options: &mut DemoOptions) {
    (options.fast, options.shipped_timers) = (false, true);
    (options.tables, options.feeds, options.all_venues) = (true, true, true);
    options.automatic = vec![Tier::Warm, Tier::Cold];
}

struct Soak {
    world: World,
    venue: Venue,
    prometheus: Option<Prometheus>,
    /// Every trade from here on has to be stored.
    begun: WallTime,
}

impl Soak {
    async fn run(
        name: &str,
        arguments: &Arguments,
        verdicts: &mut Verdicts,
        body: impl AsyncFnOnce(&Self, &mut Verdicts) -> Result<(), Trouble>,
    ) -> Result<(), Trouble> {
        verdicts.case(name);
        let options = |options: &mut DemoOptions| {
            as_shipped(options);
            options.pairs = PAIRS;
        };
        let wish = Wish { options: Some(options), ..Wish::default() };
        let world = World::up(arguments, name, &wish).await?;
        let (venue, begun) = (Venue::of(&world)?, SystemClock.wall());
        let mut soak = Self { world, venue, prometheus: None, begun };
        let ran = async {
            if !arguments.no_prometheus {
                soak.prometheus = Some(Prometheus::start(&soak.world).await?);
            }
            body(&soak, verdicts).await?;
            verdicts.part(format!("{name}, at the end"));
            let exceeded = soak.venue.status().await?.limits_exceeded;
            let exceeded = exceeded.iter().map(|(limit, count)| format!("{limit}: {count} times"));
            verdicts.none("the venues' limits are kept", exceeded, "none was exceeded");
            Ok::<_, Trouble>(())
        };
        let ran = ran.await;
        verdicts.result("it runs to its end", ran);
        soak.world.down(verdicts).await;
        Ok(())
    }

    async fn watch(&self) -> Result<Watch<'_>, Trouble> {
        Watch::begin(&self.world, self.prometheus.as_ref()).await
    }
}
