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
    Baseline, LabConfig, POLL_INTERVAL, RECOVERY_TIMEOUT, ScenarioError, World, cold, now, since,
    sleep_until_elapsed,
};
use cryptorun_core::model::promotion::{Outcome, State};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::time::{Millis, Timing};
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::{Candles, Fate, Journal};
use cryptorun_lab::demo::stages::warm_scope;
use cryptorun_platform::clock::{BootTime, Clock, SystemClock};
use cryptorun_platform::random::{OsRandom, Random};
use std::collections::BTreeMap;
use std::time::Duration;

/// Allowance for signal delivery. A write within this time counts as made before the freeze.
const SIGNAL_DELAY_NS: u64 = 5_000_000;
/// The interval between reads after the worker resumes.
const READ_EVERY: Duration = Duration::from_millis(10);
const READ_FOR: Millis = Millis::secs(4);
const PROMOTION_TIMEOUT: Millis = Millis::secs(120);

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    // The primary is frozen repeatedly, so relax the limits that protect against a flapping primary.
    let config = LabConfig {
        limits: &[("regrant_max", "1000"), ("cooldown", "1s"), ("daily_budget", "1000")],
        tables: true,
        ..LabConfig::default()
    };
    let rounds = if arguments.quick { 2 } else { 6 };
    for promoted in [false, true] {
        let label = if promoted { "another-promoted" } else { "regrant" };
        let name = format!("stopped-primary {label}");
        if !arguments.selects(&name) {
            continue;
        }
        verdicts.case(name.clone());
        let world = World::start(arguments, &name, &config).await?;
        for round in 1..=rounds {
            verdicts.note(format!("round {round}"));
            let done = run_round(&world, promoted, verdicts).await;
            if verdicts.ok_or_fail("the round completes", done).is_none() {
                break;
            }
        }
        let end = judge::check_invariants(&world, verdicts).await;
        verdicts.ok_or_fail("the final checks complete", end);
        world.stop(verdicts).await;
    }
    Ok(())
}

/// One freeze of a holder. Times are from `CLOCK_BOOTTIME`.
struct Freeze {
    holder: String,
    /// The scopes that the worker held, with their tokens.
    held: Vec<(ScopeId, Token)>,
    frozen_at: BootTime,
    resumed_at: BootTime,
}

async fn run_round(
    world: &World,
    promoted: bool,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let before = world.baseline().await?;
    let holder = before
        .holder(&warm_scope())
        .ok_or_else(|| ScenarioError::new("warm/global has no holder"))?;
    let held =
        [warm_scope(), cold()].into_iter().filter(|it| before.holder(it).as_ref() == Some(&holder));
    let held: Vec<_> = held.map(|scope| (scope.clone(), before.token(&scope))).collect();
    let worker = format!("worker-{holder}");
    let reader = Reader::new(world, &holder)?;
    // Freeze at a random point in the batch interval.
    let sealing = world.options.seal_every().0;
    tokio::time::sleep(Millis(OsRandom.below(sealing)).to_duration()).await;
    world.lab.supervisor.freeze(&worker)?;
    let frozen_at = now();
    let profile = Timing::of(world.options.profile());
    let past_expiry = Millis(profile.ttl.0 * 2);
    let mut moved = BTreeMap::new();
    if promoted {
        for (scope, _) in &held {
            moved.insert(scope, promote(world, scope, &holder).await?);
        }
    }
    sleep_until_elapsed(frozen_at, past_expiry).await;
    // Send the read first, so that it is waiting in the socket when the worker resumes.
    let (response, resumed_at) = tokio::join!(reader.candles(), async {
        tokio::time::sleep(POLL_INTERVAL * 3).await;
        let resumed_at = now();
        world.lab.supervisor.thaw(&worker).map(|_| resumed_at)
    });
    let resumed_at = resumed_at?;
    let freeze = Freeze { holder, held: held.clone(), frozen_at, resumed_at };
    let claims = read_after_resume(&reader, &freeze, response.ok()).await;
    let text = format!(
        "{} responses in {READ_FOR} after resuming: {}",
        claims.responses,
        claims.summary()
    );
    verdicts.check(
        "no response claims to be primary under the old token",
        claims.stale_claims.is_empty(),
        text,
    );
    let again = Baseline { at: resumed_at, ..world.baseline().await? };
    let recovery_time = world.wait_until_healthy(&again, RECOVERY_TIMEOUT).await;
    if let Some(recovery_time) =
        verdicts.ok_or_fail("the cluster recovers within 60 s of resuming", recovery_time)
    {
        verdicts.check("the cluster recovers within 60 s of resuming", true, recovery_time);
    }
    for (scope, token) in &held {
        match moved.get(scope) {
            None => judge::check_regranted(world, &before, scope, verdicts).await?,
            Some(to) => {
                let after = world.baseline().await?;
                let stays = after.holder(scope).as_ref() == Some(to);
                let text = format!("{to}: {token} -> {}", after.token(scope));
                verdicts.check(&format!("{scope} stays in the promoted region"), stays, text);
            }
        }
        check_journals(&freeze, scope, *token, &world.journals(scope).await?, verdicts);
    }
    Ok(())
}

/// Waits for the controller's failover request, approves it as two users, and returns the new holder's region.
async fn promote(world: &World, scope: &ScopeId, holder: &str) -> Result<String, ScenarioError> {
    let response = world
        .wait_for("the controller's failover request", PROMOTION_TIMEOUT, async |world| {
            let all = world.ana().promotions().await?;
            let mut waiting = all
                .into_iter()
                .filter(|p| p.promotion.state == State::Waiting && p.promotion.scope == *scope);
            Ok(waiting.next())
        })
        .await?;
    let id = response.promotion.id;
    world.approve(&world.users.ben, id).await?;
    world.approve(&world.users.eve, id).await?;
    let ended = world.wait_for_promotion_end(id, PROMOTION_TIMEOUT).await?;
    match ended.promotion.state {
        State::Ended(Outcome::Done) if ended.promotion.to.as_str() != holder => {
            Ok(ended.promotion.to.to_string())
        }
        other => Err(ScenarioError::new(format!("{id} ended as {other:?}"))),
    }
}

fn check_journals(
    freeze: &Freeze,
    scope: &ScopeId,
    token: Token,
    journals: &BTreeMap<String, Journal>,
    verdicts: &mut Verdicts,
) {
    let Some(own) = journals.get(&freeze.holder) else { return };
    let of = |journal: &Journal, fate: Fate| -> Vec<_> {
        let ranges = journal.ranges.iter().filter(|r| r.token == token && r.fate == fate);
        ranges.cloned().collect()
    };
    let visible = of(own, Fate::Visible);
    let last = visible.iter().map(|range| range.last_boot_ns).max().unwrap_or(0);
    let end = visible.iter().map(|range| range.to_seq).max().unwrap_or(0);
    let before_stop = Millis(freeze.frozen_at.0.saturating_sub(last) / 1_000_000);
    verdicts.check(
        &format!("{scope}: nothing visible under the old token after the stop"),
        last > 0 && last <= freeze.frozen_at.0 + SIGNAL_DELAY_NS,
        format!(
            "{token} up to record {end}, last {before_stop} before the stop, stopped for {}",
            Millis(freeze.resumed_at.0.saturating_sub(freeze.frozen_at.0) / 1_000_000),
        ),
    );

    let forked = of(own, Fate::Forked);
    let first_forked = forked.iter().map(|range| range.from_seq).min();
    let mut elsewhere = Vec::new();
    for (region, journal) in journals.iter().filter(|(region, _)| **region != freeze.holder) {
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
        judge::forks_cover_journal(scope, &forked.iter().collect::<Vec<_>>(), &kept),
        text,
    );
}

#[derive(Default)]
struct AuthorityClaims {
    responses: u32,
    stale_claims: Vec<String>,
    authorities: BTreeMap<String, u32>,
}

impl AuthorityClaims {
    fn summary(&self) -> String {
        let seen: Vec<String> =
            self.authorities.iter().map(|(label, count)| format!("{count} {label}")).collect();
        match self.stale_claims.is_empty() {
            true => seen.join(", "),
            false => format!("{}; STALE CLAIMS: {}", seen.join(", "), self.stale_claims.join("; ")),
        }
    }
}

/// Reads from the resumed worker for a while, and records each response that claims to be primary under the old token.
async fn read_after_resume(
    reader: &Reader,
    freeze: &Freeze,
    first: Option<Candles>,
) -> AuthorityClaims {
    let mut claims = AuthorityClaims::default();
    let old = freeze.held.iter().find(|(scope, _)| *scope == warm_scope()).map(|(_, token)| *token);
    let mut next = first;
    loop {
        if let Some(candles) = next.take() {
            claims.responses += 1;
            *claims.authorities.entry(candles.authority.clone()).or_default() += 1;
            if candles.authority == "primary" && Some(candles.token) <= old {
                let after = SystemClock.boot() - freeze.resumed_at;
                claims.stale_claims.push(format!("{} {after:?} after the wake", candles.token));
            }
        }
        if since(freeze.resumed_at) > READ_FOR {
            return claims;
        }
        tokio::time::sleep(READ_EVERY).await;
        next = reader.candles().await.ok();
    }
}
