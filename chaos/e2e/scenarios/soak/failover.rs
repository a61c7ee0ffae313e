//! Kills the primary region during a soak. The warm and cold scopes must fail over without an operator, and no trade
//! may be lost or duplicated.

use super::run_soak;
use super::watch::SoakMonitor;
use crate::verdict::{begin_part, check};
use crate::world::{cold_scope, is_done};
use crate::{Arguments, stored};
use cryptorun_core::model::plan::Step;
use cryptorun_core::model::promotion::{Kind, Promotion};
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_lab::demo::stages::{holder_of, warm_scope};
use cryptorun_lab::probe::Result;
use cryptorun_lab::protocol::KillSignal;
use cryptorun_platform::clock::{Clock, SystemClock};

const PRIMARY: &str = "us-east-1";
/// How long after the start the primary region is killed. This falls between the cold tier's first and second table
/// commits.
const KILLED_AFTER: Millis = Millis::secs(230);
const DOWN_FOR: Millis = Millis::mins(3);
/// The time allowed for a failover, in addition to the detection time.
const FAILOVER_MARGIN: Millis = Millis::secs(15);
const ALERTS_CLEAR_TIMEOUT: Millis = Millis::mins(12);

pub async fn run(arguments: &Arguments) -> Result {
    run_soak("soak-failover", arguments, async |world, prometheus| {
        let mut watch = SoakMonitor::begin(world, prometheus).await?;
        watch.sample_for(arguments.span.unwrap_or(KILLED_AFTER)).await;
        watch.check_no_alarms();

        begin_part(&format!("{PRIMARY} killed"));
        let (killed_at, mut watch) =
            (SystemClock.wall(), SoakMonitor::begin(world, prometheus).await?);
        world.kill_and_keep_down(PRIMARY, KillSignal::Kill)?;
        watch.sample_for(DOWN_FOR).await;
        world.heal()?;
        watch.check_clears(DOWN_FOR, ALERTS_CLEAR_TIMEOUT).await;
        if prometheus.is_some() {
            let pages: Vec<_> =
                watch.alerts.keys().filter(|it| it.starts_with("CryptorunPage ")).collect();
            let alerts = format!("{:?}", watch.alerts.keys());
            check(
                "the lost region pages once",
                pages == [&format!("CryptorunPage {PRIMARY}")],
                alerts,
            );
        }

        let span = world.ready_at..SystemClock.wall();
        stored::check_event_logs(world, &span).await?;
        stored::check_tables(world, &span).await?;
        let promotions = world.promotions().await?;
        let limit = Millis(world.options.detection_time().0 + FAILOVER_MARGIN.0);
        for scope in [warm_scope(), cold_scope()] {
            check_failover(&scope, &promotions, (killed_at, limit));
        }
        let (feed, status) = (ScopeId::new(Tier::Hot, PRIMARY), world.status().await?);
        let is_home = holder_of(&status, &feed) == Some(PRIMARY);
        check(&format!("{feed} is handed back"), is_home, format!("to do: {:?}", status.todo));
        Ok(())
    })
    .await
}

fn check_failover(
    scope: &ScopeId,
    promotions: &[Promotion],
    (killed_at, limit): (WallTime, Millis),
) {
    let name = format!("{scope} moves by one automatic failover");
    let moves: Vec<&Promotion> = promotions.iter().filter(|it| it.scope == *scope).collect();
    let [only] = moves[..] else {
        return check(&name, false, format!("{} promotions", moves.len()));
    };
    let is_automatic = only.requester == Actor::Controller && only.approvals.is_empty();

    let evidence =
        format!("{} {} to {}, {} approvals", only.id, only.kind, only.to, only.approvals.len());
    check(&name, is_automatic && only.kind == Kind::Failover && is_done(only), evidence);
    let activated = only.steps.iter().find(|it| it.step == Step::Activate).and_then(|it| it.ended);
    let took = activated.map(|at| at.wall.since(killed_at));
    let evidence = took.map_or("never".to_owned(), |took| format!("after {took}"));
    let name = format!("{scope} is written elsewhere within {limit}");
    check(&name, took.is_some_and(|took| took <= limit), evidence);
}
