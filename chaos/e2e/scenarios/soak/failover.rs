//! Kills the primary region during a soak. The warm and cold scopes must fail over without an operator, and no trade
//! may be lost or duplicated.

use super::Soak;
use crate::Arguments;
use crate::stored;
use crate::verdict::Verdicts;
use crate::world::{ScenarioError, cold};
use cryptorun_core::model::plan::Step;
use cryptorun_core::model::promotion::{Kind, Outcome, Promotion, State};
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_lab::demo::stages::{scope_of, warm_scope};
use cryptorun_lab::protocol::KillSignal;
use cryptorun_platform::clock::{Clock, SystemClock};

const PRIMARY: &str = "us-east-1";
/// Places the kill between the cold tier's first and second commits.
const KILLED_AFTER: Millis = Millis::secs(230);
const DOWN_FOR: Millis = Millis::mins(3);
/// The time allowed for a failover, in addition to the detection time.
const FAILOVER_MARGIN: Millis = Millis::secs(15);
const ALERTS_CLEAR_TIMEOUT: Millis = Millis::mins(12);

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    Soak::run("soak-failover", arguments, verdicts, async |soak, verdicts| {
        let (world, mut watch) = (&soak.world, soak.watch().await?);
        watch.sample_for(arguments.span.unwrap_or(KILLED_AFTER)).await;
        watch.check_no_alarms(verdicts);

        verdicts.part(format!("{PRIMARY} killed"));
        let (killed_at, mut watch) = (SystemClock.wall(), soak.watch().await?);
        world.lab.supervisor.kill(PRIMARY, KillSignal::Kill, true)?;
        watch.sample_for(DOWN_FOR).await;
        world.lab.supervisor.start_again(PRIMARY)?;
        let is_calm = watch.wait_until_clear(ALERTS_CLEAR_TIMEOUT).await;
        let after = Millis(watch.elapsed().0 - DOWN_FOR.0);
        verdicts.note(format!("alerts: {:?}", watch.alerts.keys()));
        let evidence = format!("{after} after the region's restart; firing: {:?}", watch.firing);
        verdicts.check("every alert and diagnosis clears", is_calm, evidence);

        let span = soak.begun..SystemClock.wall();
        stored::check_event_logs(&soak.world, &span, verdicts).await?;
        stored::check_tables(&soak.world, &span, verdicts).await?;
        let promotions = world.promotions().await?.into_iter().map(|it| it.promotion);
        let promotions: Vec<Promotion> = promotions.collect();
        let limit = Millis(world.options.detection().0 + FAILOVER_MARGIN.0);
        for scope in [warm_scope(), cold()] {
            check_failover(&scope, &promotions, (killed_at, limit), verdicts);
        }
        let (feed, status) = (ScopeId::new(Tier::Hot, PRIMARY), world.status().await?);
        let holder = scope_of(&status, &feed).and_then(|scope| scope.holder.as_ref());
        let is_home = holder.is_some_and(|holder| holder.as_str() == PRIMARY);
        verdicts.check(
            &format!("{feed} is handed back"),
            is_home,
            format!("to do: {:?}", status.todo),
        );
        Ok(())
    })
    .await
}

fn check_failover(
    scope: &ScopeId,
    promotions: &[Promotion],
    (killed_at, limit): (WallTime, Millis),
    verdicts: &mut Verdicts,
) {
    let name = format!("{scope} moves by one automatic failover");
    let moves: Vec<&Promotion> = promotions.iter().filter(|it| it.scope == *scope).collect();
    let [only] = moves[..] else {
        return verdicts.check(&name, false, format!("{} promotions", moves.len()));
    };
    let is_automatic = only.requester == Actor::Controller && only.approvals.is_empty();
    let is_done = only.kind == Kind::Failover && only.state == State::Ended(Outcome::Done);
    let evidence =
        format!("{} {} to {}, {} approvals", only.id, only.kind, only.to, only.approvals.len());
    verdicts.check(&name, is_automatic && is_done, evidence);
    let activated = only.steps.iter().find(|it| it.step == Step::Activate).and_then(|it| it.ended);
    let took = activated.map(|at| at.wall.since(killed_at));
    let evidence = took.map_or("never".to_owned(), |took| format!("after {took}"));
    let name = format!("{scope} is written elsewhere within {limit}");
    verdicts.check(&name, took.is_some_and(|took| took <= limit), evidence);
}
