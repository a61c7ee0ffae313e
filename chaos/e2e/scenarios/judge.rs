//! The case runner, and the invariants checked after every case from journals, the audit log and node state.

use crate::Arguments;
use crate::verdict::Verdicts;
use crate::world::{Baseline, LabConfig, ScenarioError, World, cold, warm_eu};
use cryptorun_core::model::report::Fork;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::wire::{Fate, Journal, JournalRange};
use cryptorun_lab::demo::proof;
use cryptorun_lab::demo::stages::warm_scope;
use cryptorun_lab::demo::tiers;
use std::collections::BTreeMap;

/// Starts a lab, runs `act`, checks the invariants and stops the lab. Does nothing if `--only` excludes the case.
pub async fn run_case(
    config: &LabConfig,
    name: &str,
    arguments: &Arguments,
    verdicts: &mut Verdicts,
    act: impl AsyncFnOnce(&World, &mut Verdicts) -> Result<(), ScenarioError>,
) -> Result<(), ScenarioError> {
    if !arguments.selects(name) {
        return Ok(());
    }
    verdicts.case(name);
    let world = World::start(arguments, name, config).await?;
    let done = act(&world, verdicts).await;
    verdicts.ok_or_fail("the case completes", done);
    let end = check_invariants(&world, verdicts).await;
    verdicts.ok_or_fail("the final checks complete", end);
    world.stop(verdicts).await;
    Ok(())
}

/// Checks the invariants that must hold in every lab before it is stopped.
pub async fn check_invariants(world: &World, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    check_invariants_with_clock(world, &|_, shown| shown, verdicts).await
}

/// Like [`check_invariants`], for workers with skewed clocks. `true_time` converts a region's timestamps to real time.
pub async fn check_invariants_with_clock(
    world: &World,
    true_time: &dyn Fn(&str, u64) -> u64,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let tables = world.options.tables.then(cold);
    for scope in [warm_scope(), warm_eu()].into_iter().chain(tables) {
        let mut journals = world.journals(&scope).await?;
        for (region, journal) in &mut journals {
            for range in &mut journal.ranges {
                range.first_boot_ns = true_time(region, range.first_boot_ns);
                range.last_boot_ns = true_time(region, range.last_boot_ns);
            }
        }
        check_single_writer(&scope, &journals, verdicts);
        check_forks_recorded(&scope, &journals, verdicts);
    }
    for invariant in [
        proof::audit_verifies(world.ana()).await,
        proof::nodes_agree(&world.lab, world.ana()).await,
    ] {
        verdicts.check(invariant.name, invariant.holds, invariant.evidence);
    }
    Ok(())
}

/// Checks that all regions have the same cold tables, with every trade exactly once.
pub async fn check_cold_tables(world: &World, verdicts: &mut Verdicts) {
    for invariant in [
        tiers::tables_agree(&world.lab, world.ana()).await,
        tiers::trades_stored_exactly_once(&world.lab, world.ana()).await,
    ] {
        verdicts.check(invariant.name, invariant.holds, invariant.evidence);
    }
}

/// Checks that the accepted writes of two tokens never overlap, and that no write follows one with a higher token.
pub fn check_single_writer(
    scope: &ScopeId,
    journals: &BTreeMap<String, Journal>,
    verdicts: &mut Verdicts,
) {
    let accepted = proof::accepted_ranges(journals);
    let one = proof::one_accepted_writer(&accepted);
    verdicts.check(&format!("{scope} {}", one.name), one.holds, one.evidence);
    let mut epochs: Vec<_> = accepted.iter().map(|(_, range)| range.token).collect();
    epochs.dedup();
    if epochs.len() > 1 {
        let order = proof::nothing_visible_after_a_higher_token(&accepted);
        verdicts.check(&format!("{scope} {}", order.name), order.holds, order.evidence);
    }
}

/// Returns whether the forks hold every write that the journal records as forked.
///
/// A cold fork counts trades while the journal counts table versions, so their record numbers are compared instead.
pub fn forks_cover_journal(scope: &ScopeId, forked: &[&JournalRange], forks: &[&Fork]) -> bool {
    if scope.tier != Tier::Cold {
        return forked.iter().map(|it| it.rows).sum::<u64>()
            == forks.iter().map(|it| it.rows).sum::<u64>();
    }
    let holds = |fork: &Fork, range: &JournalRange| {
        fork.token == range.token && fork.from_seq <= range.from_seq && range.to_seq <= fork.to_seq
    };
    forked.iter().all(|range| range.rows == 0 || forks.iter().any(|fork| holds(fork, range)))
        && forks.iter().all(|fork| forked.iter().any(|range| holds(fork, range)))
}

/// Checks that every forked or late write is in a named fork.
pub fn check_forks_recorded(
    scope: &ScopeId,
    journals: &BTreeMap<String, Journal>,
    verdicts: &mut Verdicts,
) {
    for (region, journal) in journals {
        let forked: Vec<_> = journal.ranges.iter().filter(|it| it.fate == Fate::Forked).collect();
        let journaled_rows: u64 = forked.iter().map(|range| range.rows).sum();
        let kept: u64 = journal.forks.iter().map(|fork| fork.rows).sum();
        if journaled_rows == 0 && kept == 0 {
            continue;
        }
        let names: Vec<String> =
            journal.forks.iter().map(|fork| format!("{} {} rows", fork.name, fork.rows)).collect();
        let text = format!(
            "{region}: {journaled_rows} rows journaled as forked; kept: {}",
            names.join(", ")
        );
        let holds = forks_cover_journal(scope, &forked, &journal.forks.iter().collect::<Vec<_>>());
        verdicts.check(&format!("{scope} forks are named and counted"), holds, text);
    }
}

/// Returns the subject and detail of each audited grant of `scope` since `before`, including grants by promotions.
pub async fn grants_since(
    world: &World,
    before: &Baseline,
    scope: &ScopeId,
) -> Result<Vec<(String, String)>, ScenarioError> {
    let entries = world.audit_entries_after(before.audit_seq).await?;
    let name = scope.to_string();
    Ok(entries
        .into_iter()
        .filter(|entry| entry.action == "grant")
        .filter(|entry| entry.subject.split(' ').next() == Some(&name))
        .map(|entry| (entry.subject, entry.detail))
        .collect())
}

/// Checks that the scope stayed in its region through a regrant: it has a higher token, and no promotion was requested.
pub async fn check_regranted(
    world: &World,
    before: &Baseline,
    scope: &ScopeId,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let after = world.baseline().await?;
    let grants = grants_since(world, before, scope).await?;
    let regrants = grants.iter().filter(|(subject, _)| *subject == scope.to_string()).count();
    let same = before.holder(scope) == after.holder(scope) && before.holder(scope).is_some();
    let token_increased = after.token(scope) > before.token(scope);
    let new_promotions: Vec<String> = after
        .promotions
        .iter()
        .filter(|id| !before.promotions.contains(id))
        .map(ToString::to_string)
        .collect();
    let holds = same
        && token_increased
        && regrants == grants.len()
        && regrants > 0
        && new_promotions.is_empty();
    let text = format!(
        "{} -> {} at {}, {regrants} of {} grants without a promotion, requests opened: {}",
        before.token(scope),
        after.token(scope),
        after.holder(scope).unwrap_or_else(|| "no holder".to_owned()),
        grants.len(),
        if new_promotions.is_empty() { "none".to_owned() } else { new_promotions.join(", ") },
    );
    verdicts.check(&format!("{scope} is regranted to the same region"), holds, text);
    Ok(())
}
