//! Freezes the primary worker with SIGSTOP for longer than its lease, and then resumes it while a burst of venue frames
//! is waiting in its buffers. One case promotes another region meanwhile, and the other does not.
//!
//! A read request waits in the frozen worker's socket, so that it is served before any timer fires. At that moment the
//! worker is most likely to claim wrongly that it is still the primary.

use crate::Arguments;
use crate::judge::{self, run_case};
use crate::reader::CandleClient;
use crate::verdict::{check, check_empty, check_ok, note};
use crate::world::{Baseline, LabConfig, World, cold_scope, is_done};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::time::{Millis, Timing};
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::{Candles, Fate, Journal};
use cryptorun_lab::demo::stages::warm_scope;
use cryptorun_lab::probe::{
    OrFail, POLL_INTERVAL, Result, ensure, now, since, sleep_until_elapsed,
};
use cryptorun_platform::clock::{BootTime, Clock, SystemClock};
use cryptorun_platform::random::{OsRandom, Random};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::sleep;

/// The time allowed for SIGSTOP to be delivered. A write within this time after the signal counts as made before the
/// freeze.
const SIGNAL_DELAY_NS: u64 = 5_000_000;
/// The interval between reads after the worker resumes.
const READ_EVERY: Duration = Duration::from_millis(10);
const READ_FOR: Millis = Millis::secs(4);
const PROMOTION_TIMEOUT: Millis = Millis::secs(120);

pub async fn run(arguments: &Arguments) -> Result {
    // The primary is frozen repeatedly, so relax the limits that protect against a flapping primary.
    let config = LabConfig {
        limits: &[("regrant_max", "1000"), ("cooldown", "1s"), ("daily_budget", "1000")],
        cold_tables: true,
        ..LabConfig::default()
    };
    let rounds = if arguments.quick { 2 } else { 6 };
    for promoted in [false, true] {
        let label = if promoted { "another-promoted" } else { "regrant" };
        let name = format!("stopped-primary {label}");
        run_case(&config, &name, arguments, async |world| {
            for round in 1..=rounds {
                note(format!("round {round}"));
                run_round(world, promoted).await?;
            }
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// The record of one freeze of a lease holder's worker. Its times come from `CLOCK_BOOTTIME`.
struct Freeze {
    holder: String,
    /// The scopes that the worker held, with their tokens.
    held: Vec<(ScopeId, Token)>,
    frozen_at: BootTime,
    resumed_at: BootTime,
}

async fn run_round(world: &World, promoted: bool) -> Result {
    let before = world.baseline().await?;
    let holder = before.holder(&warm_scope()).or_fail("warm/global has no holder")?;
    let held =
        [warm_scope(), cold_scope()].into_iter().filter(|it| before.holder(it) == Some(holder));
    let held: Vec<_> = held.map(|scope| (scope.clone(), before.token(&scope))).collect();
    let worker = format!("worker-{holder}");
    let reader = CandleClient::new(world, holder)?;
    // Freeze at a random point in the batch interval.
    let sealing = world.options.batch_interval().0;
    sleep(Millis(OsRandom.below(sealing)).to_duration()).await;
    world.freeze(&worker)?;
    let frozen_at = now();
    let profile = Timing::of(world.options.profile());
    let past_expiry = Millis(profile.ttl.0 * 2);
    let mut moved = BTreeMap::new();
    if promoted {
        for (scope, _) in &held {
            moved.insert(scope, promote(world, scope, holder).await?);
        }
    }
    sleep_until_elapsed(frozen_at, past_expiry).await;
    // Send the read first, so that it is waiting in the socket when the worker resumes.
    let (response, resumed_at) = tokio::join!(reader.candles(), async {
        sleep(POLL_INTERVAL * 3).await;
        let resumed_at = now();
        world.heal().map(|()| resumed_at)
    });
    let resumed_at = resumed_at?;
    let freeze = Freeze { holder: holder.to_owned(), held: held.clone(), frozen_at, resumed_at };
    let claims = read_after_resume(&reader, &freeze, response.ok()).await;
    let (responses, summary) = (claims.responses, claims.summary());
    let text = format!("{responses} responses in {READ_FOR} after resuming: {summary}");
    let holds = claims.stale_primary_claims.is_empty();
    check("no response claims to be primary under the old token", holds, text);
    let again = Baseline { at: resumed_at, ..world.baseline().await? };
    check_ok(
        "the cluster recovers within 60 s of resuming",
        world.wait_until_healthy(&again).await,
    );
    for (scope, token) in &held {
        match moved.get(scope) {
            None => judge::check_regranted(world, &before, scope).await?,
            Some(to) => {
                let after = world.baseline().await?;
                let stays = after.holder(scope) == Some(to.as_str());
                let text = format!("{to}: {token} -> {}", after.token(scope));
                check(&format!("{scope} stays in the promoted region"), stays, text);
            }
        }
        check_journals(&freeze, scope, *token, &world.journals(scope).await?);
    }
    Ok(())
}

/// Waits for the controller's failover request, approves it as two users, and returns the new holder's region.
async fn promote(world: &World, scope: &ScopeId, holder: &str) -> Result<String> {
    let id = world.wait_for_request(PROMOTION_TIMEOUT, |it| it.scope == *scope).await?.id;
    world.approve(&world.users.ben, id).await?;
    world.approve(&world.users.eve, id).await?;
    let ended = world.wait_for_promotion_end(id, PROMOTION_TIMEOUT).await?;
    let has_moved = is_done(&ended) && ended.to.as_str() != holder;
    ensure(has_moved, format!("{id} ended as {:?}", ended.state)).map(|()| ended.to.to_string())
}

fn check_journals(
    freeze: &Freeze,
    scope: &ScopeId,
    token: Token,
    journals: &BTreeMap<String, Journal>,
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
    check(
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
    let text = format!("no other sink accepted a record of {token} beyond {end}");
    check_empty(&format!("{scope}: no other sink accepts a late write"), elsewhere, text);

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
    check(
        &name,
        judge::forks_cover_journal(scope, &forked.iter().collect::<Vec<_>>(), &kept),
        text,
    );
}

#[derive(Default)]
struct ResponsesAfterResume {
    responses: u32,
    stale_primary_claims: Vec<String>,
    counts_by_authority: BTreeMap<String, u32>,
}

impl ResponsesAfterResume {
    fn summary(&self) -> String {
        let seen: Vec<String> = self
            .counts_by_authority
            .iter()
            .map(|(label, count)| format!("{count} {label}"))
            .collect();
        match self.stale_primary_claims.is_empty() {
            true => seen.join(", "),
            false => format!(
                "{}; STALE CLAIMS: {}",
                seen.join(", "),
                self.stale_primary_claims.join("; ")
            ),
        }
    }
}

/// Reads from the resumed worker for a while, and records each response that claims to be primary under the old token.
async fn read_after_resume(
    reader: &CandleClient,
    freeze: &Freeze,
    first: Option<Candles>,
) -> ResponsesAfterResume {
    let mut claims = ResponsesAfterResume::default();
    let old = freeze.held.iter().find(|(scope, _)| *scope == warm_scope()).map(|(_, token)| *token);
    let mut next = first;
    loop {
        if let Some(candles) = next.take() {
            claims.responses += 1;
            *claims.counts_by_authority.entry(candles.authority.clone()).or_default() += 1;
            if candles.authority == "primary" && Some(candles.token) <= old {
                let after = SystemClock.boot() - freeze.resumed_at;
                claims
                    .stale_primary_claims
                    .push(format!("{} {after:?} after the wake", candles.token));
            }
        }
        if since(freeze.resumed_at) > READ_FOR {
            return claims;
        }
        sleep(READ_EVERY).await;
        next = reader.candles().await.ok();
    }
}
