//! Kills a whole region and keeps it down. The controller requests a failover, which two users approve early or late.
//!
//! From the detection time on, `explain` must name an allowed command every second. While the report of the loss is
//! still being applied, it may instead say when a command becomes allowed.
//!
//! Without `--real-times` the limits are scaled down with the detection time, so that a late approval still crosses the
//! emergency threshold, as an approval after six minutes does with real times.

use crate::Arguments;
use crate::judge;
use crate::verdict::Verdicts;
use crate::world::{LEVEL_WITHIN, Trouble, Wish, World, now, since, until_after};
use cryptorun_core::model::promotion::{Outcome, State};
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::PromotionStatus;
use cryptorun_lab::demo::layout::REGIONS;
use cryptorun_lab::demo::stages::{scope_of, warm};
use cryptorun_lab::protocol::KillSignal;
use cryptorun_platform::clock::BootTime;
use std::cell::Cell;
use std::time::Duration;

const LOST: &str = REGIONS[0];
const MOVE_WITHIN: Millis = Millis::secs(10);
const EVERY: Duration = Duration::from_secs(1);
/// The time allowed from detection until `explain` names a command: one report and one polling interval.
const SAY_WITHIN: Millis = Millis::secs(3);

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    let seconds: &[u64] = match (arguments.real_times, arguments.quick) {
        (true, _) => &[0, 120, 180, 360],
        (false, true) => &[0, 10, 40],
        (false, false) => &[0, 20, 40, 90],
    };
    let wish = match arguments.real_times {
        true => Wish::default(),
        false => {
            Wish { limits: &[("emergency_age", "30s"), ("behind_max", "10s")], ..Wish::default() }
        }
    };
    for seconds in seconds {
        let name = match seconds {
            0 => "region-lost approved-at-once".to_owned(),
            late => format!("region-lost approved-after-{late}s"),
        };
        let delay = Millis::secs(*seconds);
        let act = async |world: &World, verdicts: &mut Verdicts| case(world, delay, verdicts).await;
        judge::case(&wish, &name, arguments, verdicts, act).await?;
    }
    Ok(())
}

async fn case(world: &World, delay: Millis, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    let before = world.before().await?;
    let lost = now();
    world.lab.supervisor.kill(LOST, KillSignal::Kill, true)?;
    let over = Cell::new(false);
    let (explained, moved) = tokio::join!(explain_all_the_while(world, lost, &over), async {
        let moved = move_it(world, lost, delay, verdicts).await;
        over.set(true);
        moved
    });
    let detection = world.options.detection();
    let text = match explained.first {
        Some(first) => format!(
            "first after {first}, then {} of {} polls; polls without a command: {}",
            explained.named,
            explained.looks,
            if explained.gaps.is_empty() { "none".into() } else { explained.gaps.join("; ") },
        ),
        None => format!(
            "the scope moved before explain named a command, after {} polls",
            explained.looks
        ),
    };
    // The approvers may start the failover before any poll has seen the allowed command.
    let first = explained.first.or(explained.moving);
    // Compare whole seconds, because each poll starts just after a whole second.
    let timely = first.is_some_and(|first| first.0 / 1000 <= (detection.0 + SAY_WITHIN.0) / 1000);
    let holds = timely && explained.gaps.is_empty();
    verdicts.check("explain names an allowed command once the loss is detected", holds, text);
    moved?;

    world.lab.supervisor.start_again(LOST)?;
    let back = crate::world::Before { at: now(), ..before };
    let level = world.level_again(&back, LEVEL_WITHIN).await;
    if let Some(level) = verdicts.result("the lost region catches up within 60 s", level) {
        verdicts.check("the lost region catches up within 60 s", true, level);
    }
    Ok(())
}

async fn move_it(
    world: &World,
    lost: BootTime,
    delay: Millis,
    verdicts: &mut Verdicts,
) -> Result<(), Trouble> {
    let patience = Millis(world.options.detection().0 + 60_000);
    let asked = world
        .until("the controller's failover request", patience, async |world| {
            Ok(waiting(world).await?.into_iter().next())
        })
        .await;
    let Some(asked) = verdicts.result("the controller requests a failover", asked) else {
        return Err(Trouble::new("nothing to approve"));
    };
    let (mut id, mut to) = (asked.promotion.id, asked.promotion.to.to_string());
    let text = format!("{id} {} to {to} after {}", asked.promotion.kind, since(lost));
    verdicts.check("the controller requests a failover", true, text);
    world.approve(&world.people.ben, id).await?;
    until_after(lost, delay).await;
    // If the facts changed, a new request has replaced the first one, without its approvals.
    if let Some(other) = waiting_now(world).await?
        && other.promotion.id != id
    {
        (id, to) = (other.promotion.id, other.promotion.to.to_string());
        verdicts.note(format!("now {id} {} to {to}", other.promotion.kind));
    }
    if !world.promotion(id).await?.promotion.approvals.contains_key(&"ben".into()) {
        verdicts.note("the first approval has to be given again");
        world.approve(&world.people.ben, id).await?;
    }
    let second = now();
    let said = world.approve(&world.people.eve, id).await?;
    verdicts.note(format!("second approval {} after the loss: exit {}", since(lost), said.code));
    let holder = world
        .until("a new holder", Millis::secs(60), async |world| {
            let status = world.ana().status().await?;
            let scope = scope_of(&status, &warm()).ok_or("no scope")?;
            match &scope.holder {
                Some(holder) if holder.as_str() != LOST => Ok(Some(holder.to_string())),
                _ => Err(format!("{} {}: {}{}", scope.scope, scope.phase, said.out, said.err)),
            }
        })
        .await;
    if let Some(holder) =
        verdicts.result("the scope moves within 10 s of the second approval", holder)
    {
        let took = since(second);
        let holds = took <= MOVE_WITHIN && holder == to;
        let text = format!("{holder} holds the scope {took} after the second approval");
        verdicts.check("the scope moves within 10 s of the second approval", holds, text);
    }
    let ended = world.ended(id, Millis::secs(120)).await?;
    let p = &ended.promotion;
    let done = p.state == State::Ended(Outcome::Done);
    let text = format!("{id} {} {:?}, loss {}", p.kind, p.state, p.loss);
    verdicts.check("the promotion completes", done, text);
    Ok(())
}

async fn waiting(world: &World) -> Result<Vec<PromotionStatus>, String> {
    let all = world.ana().promotions().await?;
    let is =
        |p: &PromotionStatus| p.promotion.state == State::Waiting && p.promotion.scope == warm();
    Ok(all.into_iter().filter(is).collect())
}

async fn waiting_now(world: &World) -> Result<Option<PromotionStatus>, Trouble> {
    let all = world
        .until("the requests", Millis::secs(20), async |world| waiting(world).await.map(Some))
        .await?;
    Ok(all.into_iter().max_by_key(|p| p.promotion.id))
}

#[derive(Default)]
struct Explained {
    /// Time from the loss until `explain` first named a command.
    first: Option<Millis>,
    /// Time from the loss until a promotion was first seen running.
    moving: Option<Millis>,
    looks: u32,
    named: u32,
    gaps: Vec<String>,
}

/// Calls `explain` every second for both surviving regions, until `finished` is set.
async fn explain_all_the_while(world: &World, lost: BootTime, over: &Cell<bool>) -> Explained {
    let mut found = Explained::default();
    let mut look = 0;
    loop {
        look += 1;
        until_after(lost, Millis(look * u64::try_from(EVERY.as_millis()).unwrap_or(1000))).await;
        // Check before calling `explain`, because a running promotion may finish during the call.
        if over.get() || moving(world).await {
            if over.get() {
                return found;
            }
            found.moving = found.moving.or(Some(since(lost)));
            continue; // The failover is approved and running.
        }
        let at = since(lost);
        if at < world.options.detection() {
            continue; // A switchover may be offered until the lease expires.
        }
        let mut why = Vec::new();
        let (mut named, mut opens) = (false, false);
        for to in &REGIONS[1..] {
            match world.ana().explain("warm", to).await {
                Ok(explained) => match (explained.command, explained.opens_in) {
                    (Some(_), _) => named = true,
                    (None, Some(_)) => opens = true,
                    (None, None) => why.push(format!("{to}: {:?}", explained.decision.choice)),
                },
                Err(error) => why.push(format!("{to}: {error}")),
            }
        }
        if !named && (moving(world).await || over.get()) {
            continue;
        }
        found.looks += 1;
        if named {
            found.first = found.first.or(Some(at));
            found.named += 1;
        } else if found.first.is_some() || !opens {
            found.gaps.push(format!("at {at} {}", why.join(", ")));
        }
    }
}

async fn moving(world: &World) -> bool {
    let all = world.ana().promotions().await.unwrap_or_default();
    all.iter().any(|p| p.promotion.scope == warm() && p.promotion.state == State::Running)
}
