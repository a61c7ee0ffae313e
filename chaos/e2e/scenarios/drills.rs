//! Schedules drills of the warm and the cold scope by their runbook, lets them recur under load, and then kills the
//! target while it holds a scope.

use crate::Arguments;
use crate::candle_check::{check_served_candles, unix_minute, wait_for_next_minute};
use crate::judge::{check_cold_tables, run_case};
use crate::runbook::Runbook;
use crate::verdict::{check, check_empty};
use crate::world::{LabConfig, World, cold_scope};
use crate::writes::{WritePace, check_writes_durable, under_load};
use cryptorun_core::model::diagnosis::IncidentCause;
use cryptorun_core::model::drill::DrillResult;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::REGIONS;
use cryptorun_lab::demo::stages::{holder_of, scope_of, summarize_status, warm_scope};
use cryptorun_lab::probe::{Result, ensure, wait_for};
use cryptorun_lab::protocol::KillSignal;
use cryptorun_platform::clock::{Clock, SystemClock};
use std::fs;
use std::time::Duration;

const NAME: &str = "drills";
const RUNBOOK: &str = include_str!("../../../docs/runbooks/switchover.md");
const HOME: &str = REGIONS[0];
const TARGET: &str = REGIONS[1];
const EVERY_SECONDS: u64 = 15;
const WRITES_EVERY: Duration = Duration::from_millis(300);
const FAILURE_TIMEOUT: Millis = Millis::secs(90);

pub async fn run(arguments: &Arguments) -> Result {
    let rounds = if arguments.quick { 4 } else { 20 };
    let config = LabConfig { cold_tables: true, ..LabConfig::default() };
    run_case(&config, NAME, arguments, async |world: &World| {
        recur(world, rounds).await?;
        fail_target(world).await
    })
    .await
}

async fn recur(world: &World, rounds: usize) -> Result {
    let first_minute = wait_for_next_minute().await;
    for tier in ["warm", "cold"] {
        let book = Runbook::new(world, NAME, RUNBOOK).with("TIER", tier).with("TARGET", TARGET);
        let at = SystemClock.wall() + Millis::secs(10);
        book.with("FIRST", at)
            .with("EVERY", format!("{EVERY_SECONDS}s"))
            .follow(&["Rehearse it"])
            .await?;
    }
    let pages = || fs::read_to_string(world.lab.pager_log()).unwrap_or_default();
    let (before, within) = (pages().len(), Millis::secs(EVERY_SECONDS * (rounds as u64 + 3)));
    let all_ran = wait_for("the drills", within, async || {
        let status = world.status().await?;
        let drills = status.scopes.iter().filter_map(|it| it.drill.as_ref());
        let count =
            drills.map(|it| it.due.since(it.plan.at).0 / it.plan.every.0).min().unwrap_or(0);
        ensure(count >= rounds as u64, format!("{count} drills"))
    });
    let ((), written) = under_load(world, NAME, WritePace::Every(WRITES_EVERY), all_ran).await?;
    for scope in [warm_scope(), cold_scope()] {
        let reports = reports(world, &scope).await?;
        let others =
            reports.iter().filter(|it| !it.contains(" passed; ") || it.contains("not measured"));
        let text = format!("{} drills; the last: {}", reports.len(), reports[reports.len() - 1]);
        check_empty(&format!("every drill of {scope} passes"), others, text);
    }
    check_empty("no one is notified", pages()[before..].lines(), "the pager's log is unchanged");
    check_writes_durable(world, &written).await;
    Runbook::new(world, NAME, RUNBOOK).follow(&["Read a drill's result"]).await?;
    let last_minute = unix_minute(SystemClock.wall()).max(first_minute);
    check_served_candles(world, "BTC/USD", first_minute..=last_minute).await?;
    check_cold_tables(world).await;
    Ok(())
}

/// Returns the audited results of a scope's drills.
async fn reports(world: &World, scope: &ScopeId) -> Result<Vec<String>> {
    let (mut reports, mut after, end) = (Vec::new(), 0, world.audit().await?.end.seq);
    loop {
        let entries = world.audit_entries_after(after).await?;
        let Some(last) = entries.last() else { return Ok(reports) };
        after = last.seq;
        let own = entries
            .into_iter()
            .filter(|it| it.action == "drill" && it.subject == scope.to_string());
        reports.extend(own.map(|it| it.detail));
        // The background writes keep adding entries.
        if after >= end {
            return Ok(reports);
        }
    }
}

async fn fail_target(world: &World) -> Result {
    let (scope, worker) = (warm_scope(), world.site(TARGET)?.worker_process_name());
    wait_for("a drill's move", FAILURE_TIMEOUT, async || {
        let status = world.status().await?;
        ensure(holder_of(&status, &scope) == Some(TARGET), summarize_status(&status))
    })
    .await?;
    world.kill_and_keep_down(&worker, KillSignal::Kill)?;
    let incident = wait_for("the drill's failure", FAILURE_TIMEOUT, async || {
        let status = world.status().await?;
        let last = scope_of(&status, &scope).and_then(|it| it.drill.as_ref()?.last.as_ref());
        let has_failed = last.is_some_and(|it| it.result == DrillResult::Failed);
        ensure(has_failed && holder_of(&status, &scope) == Some(HOME), summarize_status(&status))?;
        Ok(status.incidents.into_iter().find(|it| it.cause == IncidentCause::DrillFailed))
    });
    let incident = incident.await?.map(|it| format!("{}: {}", it.headline, it.effect));
    check(
        "the scope returns without an approval, and an incident opens",
        incident.is_some(),
        incident.unwrap_or_default(),
    );
    world.start_process(&worker).await?;
    wait_for("the incident's end", FAILURE_TIMEOUT, async || {
        let status = world.status().await?;
        ensure(status.incidents.is_empty(), summarize_status(&status))
    })
    .await?;
    check_cold_tables(world).await;
    Ok(())
}
