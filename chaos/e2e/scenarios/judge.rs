//! Judged at the end of every case, whatever it did: from journals, audit and the nodes' own state.

use crate::Arguments;
use crate::verdict::Verdicts;
use crate::world::{Before, Trouble, Wish, World, cold, warm_eu};
use cryptorun_core::model::report::Fork;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::wire::{Fate, Journal, JournalRange};
use cryptorun_lab::demo::proof;
use cryptorun_lab::demo::stages::warm;
use cryptorun_lab::demo::tiers;
use std::collections::BTreeMap;

/// One lab for one case: up, the case, the end's judgement, down.
pub async fn case(
    wish: &Wish,
    name: &str,
    arguments: &Arguments,
    verdicts: &mut Verdicts,
    act: impl AsyncFnOnce(&World, &mut Verdicts) -> Result<(), Trouble>,
) -> Result<(), Trouble> {
    if !arguments.wants(name) {
        return Ok(());
    }
    verdicts.case(name);
    let world = World::up(arguments, name, wish).await?;
    let done = act(&world, verdicts).await;
    verdicts.result("the case comes to its end", done);
    let end = the_end(&world, verdicts).await;
    verdicts.result("the end", end);
    world.down(verdicts).await;
    Ok(())
}

/// What must hold of every lab before it is taken down.
pub async fn the_end(world: &World, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    the_end_with(world, &|_, shown| shown, verdicts).await
}

/// The same where a region's worker had a clock of its own: `true_time` brings its stamps back.
pub async fn the_end_with(
    world: &World,
    true_time: &dyn Fn(&str, u64) -> u64,
    verdicts: &mut Verdicts,
) -> Result<(), Trouble> {
    let tables = world.options.tables.then(cold);
    for scope in [warm(), warm_eu()].into_iter().chain(tables) {
        let mut journals = world.journals(&scope).await?;
        for (region, journal) in &mut journals {
            for range in &mut journal.ranges {
                range.first_boot_ns = true_time(region, range.first_boot_ns);
                range.last_boot_ns = true_time(region, range.last_boot_ns);
            }
        }
        one_writer(&scope, &journals, verdicts);
        forks_are_named(&scope, &journals, verdicts);
    }
    for invariant in [
        proof::audit_verifies(world.ana()).await,
        proof::nodes_agree(&world.lab, world.ana()).await,
    ] {
        verdicts.check(invariant.name, invariant.holds, invariant.evidence);
    }
    Ok(())
}

/// Every region has the same history, and every trade in it once.
pub async fn history(world: &World, verdicts: &mut Verdicts) {
    for invariant in [
        tiers::tables_agree(&world.lab, world.ana()).await,
        tiers::trades_are_there_once(&world.lab, world.ana()).await,
    ] {
        verdicts.check(invariant.name, invariant.holds, invariant.evidence);
    }
}

/// Accepted ranges of two tokens never overlap, and no token's writes come after a higher one's.
pub fn one_writer(scope: &ScopeId, journals: &BTreeMap<String, Journal>, verdicts: &mut Verdicts) {
    let accepted = proof::accepted(journals);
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
pub fn forks_hold(scope: &ScopeId, forked: &[&JournalRange], forks: &[&Fork]) -> bool {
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
pub fn forks_are_named(
    scope: &ScopeId,
    journals: &BTreeMap<String, Journal>,
    verdicts: &mut Verdicts,
) {
    for (region, journal) in journals {
        let forked: Vec<_> = journal.ranges.iter().filter(|it| it.fate == Fate::Forked).collect();
        let noted: u64 = forked.iter().map(|range| range.rows).sum();
        let kept: u64 = journal.forks.iter().map(|fork| fork.rows).sum();
        if noted == 0 && kept == 0 {
            continue;
        }
        let names: Vec<String> =
            journal.forks.iter().map(|fork| format!("{} {} rows", fork.name, fork.rows)).collect();
        let text = format!("{region}: {noted} rows noted as forked; kept: {}", names.join(", "));
        let holds = forks_hold(scope, &forked, &journal.forks.iter().collect::<Vec<_>>());
        verdicts.check(&format!("{scope} forks are named and counted"), holds, text);
    }
}

/// Grants of a scope behind an audit entry: (subject, detail), promotions among them.
pub async fn grants(
    world: &World,
    before: &Before,
    scope: &ScopeId,
) -> Result<Vec<(String, String)>, Trouble> {
    let entries = world.audited(before.audit).await?;
    let name = scope.to_string();
    Ok(entries
        .into_iter()
        .filter(|entry| entry.action == "grant")
        .filter(|entry| entry.subject.split(' ').next() == Some(&name))
        .map(|entry| (entry.subject, entry.detail))
        .collect())
}

/// The scope went on in its region by regrant: a new token, no promotion, nobody asked.
pub async fn by_regrant(
    world: &World,
    before: &Before,
    scope: &ScopeId,
    verdicts: &mut Verdicts,
) -> Result<(), Trouble> {
    let after = world.before().await?;
    let grants = grants(world, before, scope).await?;
    let regrants = grants.iter().filter(|(subject, _)| *subject == scope.to_string()).count();
    let same = before.holder(scope) == after.holder(scope) && before.holder(scope).is_some();
    let grown = after.token(scope) > before.token(scope);
    let asked: Vec<String> = after
        .promotions
        .iter()
        .filter(|id| !before.promotions.contains(id))
        .map(ToString::to_string)
        .collect();
    let holds = same && grown && regrants == grants.len() && regrants > 0 && asked.is_empty();
    let text = format!(
        "{} -> {} at {}, {regrants} of {} grants without a promotion, requests opened: {}",
        before.token(scope),
        after.token(scope),
        after.holder(scope).unwrap_or_else(|| "nobody".to_owned()),
        grants.len(),
        if asked.is_empty() { "none".to_owned() } else { asked.join(", ") },
    );
    verdicts.check(&format!("{scope} goes on by regrant"), holds, text);
    Ok(())
}
