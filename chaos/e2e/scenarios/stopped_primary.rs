//! Freezes the primary worker with SIGSTOP for longer than its lease, and resumes it into a burst of buffered venue
//! frames. One case promotes another region meanwhile, and the other does not.
//!
//! A read request waits in the frozen worker's socket, so that it is served before any timer fires. This is when the
//! worker is most likely to claim an authority that it has lost.

use crate::Arguments;
use crate::judge;
use crate::reader::Reader;
use crate::verdict::Verdicts;
use crate::world::{
    Before, LEVEL_WITHIN, LOOK, Trouble, Wish, World, cold, now, since, until_after,
};
use cryptorun_core::model::promotion::{Outcome, State};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::time::{Millis, Timing};
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::{Candles, Fate, Journal};
use cryptorun_lab::demo::stages::warm;
use cryptorun_platform::clock::{BootTime, Clock, SystemClock};
use cryptorun_platform::random::{OsRandom, Random};
use std::collections::BTreeMap;
use std::time::Duration;

/// Allowance for signal delivery. A write within this time counts as made before the freeze.
const STOP_TAKES_NS: u64 = 5_000_000;
/// The interval between reads after the worker resumes.
const READ_EVERY: Duration = Duration::from_millis(10);
const READ_FOR: Millis = Millis::secs(4);
const PROMOTE_WITHIN: Millis = Millis::secs(120);

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    // The primary is frozen repeatedly, so relax the limits that protect against a flapping primary.
    let wish = Wish {
        limits: &[("regrant_max", "1000"), ("cooldown", "1s"), ("daily_budget", "1000")],
        tables: true,
        ..Wish::default()
    };
    let rounds = if arguments.quick { 2 } else { 6 };
    for promoted in [false, true] {
        let word = if promoted { "another-promoted" } else { "regrant" };
        let name = format!("stopped-primary {word}");
        if !arguments.wants(&name) {
            continue;
        }
        verdicts.case(name.clone());
        let world = World::up(arguments, &name, &wish).await?;
        for round in 1..=rounds {
            verdicts.note(format!("round {round}"));
            let done = case(&world, promoted, verdicts).await;
            if verdicts.result("the round completes", done).is_none() {
                break;
            }
        }
        let end = judge::the_end(&world, verdicts).await;
        verdicts.result("the final checks complete", end);
        world.down(verdicts).await;
    }
    Ok(())
}

/// One freeze of a holder. Times are from `CLOCK_BOOTTIME`.
struct Stop {
    holder: String,
    /// The scopes that the worker held, with their tokens.
    held: Vec<(ScopeId, Token)>,
    stopped: BootTime,
    woken: BootTime,
}

async fn case(world: &World, promoted: bool, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    let before = world.before().await?;
    let holder = before.holder(&warm()).ok_or_else(|| Trouble::new("warm/global has no holder"))?;
    let held =
        [warm(), cold()].into_iter().filter(|it| before.holder(it).as_ref() == Some(&holder));
    let held: Vec<_> = held.map(|scope| (scope.clone(), before.token(&scope))).collect();
    let worker = format!("worker-{holder}");
    let reader = Reader::new(world, &holder)?;
    // Freeze at a random point in the batch interval.
    let sealing = world.options.seal_every().0;
    tokio::time::sleep(Millis(OsRandom.below(sealing)).to_duration()).await;
    world.lab.supervisor.freeze(&worker)?;
    let stopped = now();
    let profile = Timing::of(world.options.profile());
    let ran_out = Millis(profile.ttl.0 * 2);
    let mut moved = BTreeMap::new();
    if promoted {
        for (scope, _) in &held {
            moved.insert(scope, promote(world, scope, &holder).await?);
        }
    }
    until_after(stopped, ran_out).await;
    // Send the read first, so that it is waiting in the socket when the worker resumes.
    let (asked, woken) = tokio::join!(reader.candles(), async {
        tokio::time::sleep(LOOK * 3).await;
        let woken = now();
        world.lab.supervisor.thaw(&worker).map(|_| woken)
    });
    let woken = woken?;
    let stop = Stop { holder, held: held.clone(), stopped, woken };
    let lies = read_on(&reader, &stop, asked.ok()).await;
    let text = format!("{} responses in {READ_FOR} after resuming: {}", lies.answers, lies.told());
    verdicts.check(
        "no response claims to be primary under the old token",
        lies.lies.is_empty(),
        text,
    );
    let again = Before { at: woken, ..world.before().await? };
    let level = world.level_again(&again, LEVEL_WITHIN).await;
    if let Some(level) = verdicts.result("the cluster recovers within 60 s of resuming", level) {
        verdicts.check("the cluster recovers within 60 s of resuming", true, level);
    }
    for (scope, token) in &held {
        match moved.get(scope) {
            None => judge::by_regrant(world, &before, scope, verdicts).await?,
            Some(to) => {
                let after = world.before().await?;
                let stays = after.holder(scope).as_ref() == Some(to);
                let text = format!("{to}: {token} -> {}", after.token(scope));
                verdicts.check(&format!("{scope} stays in the promoted region"), stays, text);
            }
        }
        judge_journals(&stop, scope, *token, &world.journals(scope).await?, verdicts);
    }
    Ok(())
}

/// Waits for the controller's failover request, approves it as two users, and returns the new holder's region.
async fn promote(world: &World, scope: &ScopeId, holder: &str) -> Result<String, Trouble> {
    let asked = world
        .until("the controller's failover request", PROMOTE_WITHIN, async |world| {
            let all = world.ana().promotions().await?;
            let mut waits = all
                .into_iter()
                .filter(|p| p.promotion.state == State::Waiting && p.promotion.scope == *scope);
            Ok(waits.next())
        })
        .await?;
    let id = asked.promotion.id;
    world.approve(&world.people.ben, id).await?;
    world.approve(&world.people.eve, id).await?;
    let ended = world.ended(id, PROMOTE_WITHIN).await?;
    match ended.promotion.state {
        State::Ended(Outcome::Done) if ended.promotion.to.as_str() != holder => {
            Ok(ended.promotion.to.to_string())
        }
        other => Err(Trouble::new(format!("{id} ended as {other:?}"))),
    }
}

fn judge_journals(
    stop: &Stop,
    scope: &ScopeId,
    token: Token,
    journals: &BTreeMap<String, Journal>,
    verdicts: &mut Verdicts,
) {
    let Some(own) = journals.get(&stop.holder) else { return };
    let of = |journal: &Journal, fate: Fate| -> Vec<_> {
        let ranges = journal.ranges.iter().filter(|r| r.token == token && r.fate == fate);
        ranges.cloned().collect()
    };
    let visible = of(own, Fate::Visible);
    let last = visible.iter().map(|range| range.last_boot_ns).max().unwrap_or(0);
    let end = visible.iter().map(|range| range.to_seq).max().unwrap_or(0);
    let before_stop = Millis(stop.stopped.0.saturating_sub(last) / 1_000_000);
    verdicts.check(
        &format!("{scope}: nothing visible under the old token after the stop"),
        last > 0 && last <= stop.stopped.0 + STOP_TAKES_NS,
        format!(
            "{token} up to record {end}, last {before_stop} before the stop, stopped for {}",
            Millis(stop.woken.0.saturating_sub(stop.stopped.0) / 1_000_000),
        ),
    );

    let forked = of(own, Fate::Forked);
    let first_forked = forked.iter().map(|range| range.from_seq).min();
    let mut elsewhere = Vec::new();
    for (region, journal) in journals.iter().filter(|(region, _)| **region != stop.holder) {
        let taken = [of(journal, Fate::Visible), of(journal, Fate::Replicated)].concat();
        for range in taken {
            if range.to_seq > end || first_forked.is_some_and(|from| range.to_seq >= from) {
                elsewhere.push(format!("{region} accepted {}–{}", range.from_seq, range.to_seq));
            }
        }
    }
    let text = match elsewhere.is_empty() {
        true => format!("no other sink accepted a record of {token} beyond {end}"),
        false => elsewhere.join("; "),
    };
    let name = format!("{scope}: no other sink accepts a late write");
    verdicts.check(&name, elsewhere.is_empty(), text);

    let fenced: u64 = of(own, Fate::Fenced).iter().map(|range| range.rows).sum();
    let rows: u64 = forked.iter().map(|range| range.rows).sum();
    let kept: Vec<_> = own.forks.iter().filter(|fork| fork.token == token).collect();
    let names: Vec<String> = kept
        .iter()
        .map(|fork| format!("{} {} rows {} bytes", fork.name, fork.rows, fork.bytes))
        .collect();
    let text = match kept.is_empty() {
        true => format!("no rows forked; {fenced} rows fenced"),
        false => format!("{rows} rows forked, {fenced} fenced; {}", names.join(", ")),
    };
    let name = format!("{scope}: the old holder's late writes are in a named fork");
    verdicts.check(
        &name,
        judge::forks_hold(scope, &forked.iter().collect::<Vec<_>>(), &kept),
        text,
    );
}

#[derive(Default)]
struct Lies {
    answers: u32,
    lies: Vec<String>,
    authorities: BTreeMap<String, u32>,
}

impl Lies {
    fn told(&self) -> String {
        let seen: Vec<String> =
            self.authorities.iter().map(|(word, count)| format!("{count} {word}")).collect();
        match self.lies.is_empty() {
            true => seen.join(", "),
            false => format!("{}; STALE CLAIMS: {}", seen.join(", "), self.lies.join("; ")),
        }
    }
}

/// Reads from the resumed worker for a while, and records each response that claims to be primary under the old token.
async fn read_on(reader: &Reader, stop: &Stop, first: Option<Candles>) -> Lies {
    let mut lies = Lies::default();
    let old = stop.held.iter().find(|(scope, _)| *scope == warm()).map(|(_, token)| *token);
    let mut next = first;
    loop {
        if let Some(candles) = next.take() {
            lies.answers += 1;
            *lies.authorities.entry(candles.authority.clone()).or_default() += 1;
            if candles.authority == "primary" && Some(candles.token) <= old {
                let after = SystemClock.boot() - stop.woken;
                lies.lies.push(format!("{} {after:?} after the wake", candles.token));
            }
        }
        if since(stop.woken) > READ_FOR {
            return lies;
        }
        tokio::time::sleep(READ_EVERY).await;
        next = reader.candles().await.ok();
    }
}
