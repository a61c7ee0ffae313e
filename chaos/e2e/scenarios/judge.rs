//! Runs a test case, and afterwards checks the invariants against the sinks' journals, the audit log and the nodes'
//! state.

use crate::Arguments;
use crate::verdict::{begin_case, check, check_invariant, ok_or_fail};
use crate::world::{Baseline, LabConfig, World, cold_scope, launch, warm_eu_scope};
use cryptorun_core::model::report::Fork;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::wire::{Fate, Journal, JournalRange};
use cryptorun_lab::demo::stages::warm_scope;
use cryptorun_lab::demo::{proof, signing, tiers};
use cryptorun_lab::probe::Result;
use std::collections::BTreeMap;

/// Starts a test cluster, runs `act`, checks the invariants and stops the cluster. Does nothing if `--only` excludes
/// the case.
pub async fn run_case(
    config: &LabConfig<'_>,
    name: &str,
    arguments: &Arguments,
    act: impl AsyncFnOnce(&World) -> Result,
) -> Result {
    if !arguments.selects(name) {
        return Ok(());
    }
    begin_case(name);
    launch(config, name, arguments, async |world| {
        ok_or_fail("the case completes", act(world).await);
        check_invariants(world).await
    })
    .await
}

/// Checks the invariants that must hold in every lab before it is stopped.
pub async fn check_invariants(world: &World) -> Result {
    let tables = world.options.cold_tables.then(cold_scope);
    for scope in [warm_scope(), warm_eu_scope()].into_iter().chain(tables) {
        let mut journals = world.journals(&scope).await?;
        for (region, journal) in &mut journals {
            for range in &mut journal.ranges {
                range.first_boot_ns = world.true_time(region, range.first_boot_ns);
                range.last_boot_ns = world.true_time(region, range.last_boot_ns);
            }
        }
        check_single_writer(&scope, &journals);
        check_forks_recorded(&scope, &journals);
    }
    check_invariant(proof::audit_verifies(world.ana()).await);
    if world.options.signed_approvals {
        let hash = world.first_roster_hash().await?;
        check_invariant(signing::signatures_verify(&world.lab, world.ana(), hash).await);
    }
    check_invariant(proof::nodes_agree(&world.lab, world.ana()).await);
    Ok(())
}

/// Checks that all regions have the same cold tables, with every trade exactly once.
pub async fn check_cold_tables(world: &World) {
    check_invariant(tiers::tables_agree(&world.lab, world.ana()).await);
    check_invariant(tiers::trades_stored_exactly_once(&world.lab, world.ana()).await);
}

/// Checks that the accepted writes of two tokens never overlap, and that no write follows one with a higher token.
fn check_single_writer(scope: &ScopeId, journals: &BTreeMap<String, Journal>) {
    let accepted = proof::accepted_ranges(journals);
    let one = proof::one_accepted_writer(&accepted);
    check(&format!("{scope} {}", one.name), one.holds, one.evidence);
    let mut epochs: Vec<_> = accepted.iter().map(|(_, range)| range.token).collect();
    epochs.dedup();
    if epochs.len() > 1 {
        let order = proof::nothing_visible_after_a_higher_token(&accepted);
        check(&format!("{scope} {}", order.name), order.holds, order.evidence);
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

/// Checks that every write that a journal records as forked, including late writes, is kept in a named fork.
fn check_forks_recorded(scope: &ScopeId, journals: &BTreeMap<String, Journal>) {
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
        check(&format!("{scope} forks are named and counted"), holds, text);
    }
}

/// Checks that the scope's lease was granted again to the same region: the token is higher, and no promotion was
/// requested.
pub async fn check_regranted(world: &World, before: &Baseline, scope: &ScopeId) -> Result {
    let (after, name) = (world.baseline().await?, scope.to_string());
    // In the audit log, the subject of a regrant is only the scope's name. A grant made by a promotion has more words
    // after the name.
    let mut grants = world.audit_entries_after(before.audit_seq).await?;
    grants.retain(|it| it.action == "grant" && it.subject.split(' ').next() == Some(&name));
    let (all, regrants) = (grants.len(), grants.iter().filter(|it| it.subject == name).count());
    let (old, new, holder) = (before.token(scope), after.token(scope), after.holder(scope));
    let has_stayed = holder.is_some() && holder == before.holder(scope);
    let opened = after.promotions.iter().filter(|id| !before.promotions.contains(id)).count();
    let holds = has_stayed && new > old && regrants == all && regrants > 0 && opened == 0;
    let text = format!(
        "{old} -> {new} at {}, {regrants} of {all} grants without a promotion, {opened} requests opened",
        holder.unwrap_or("no holder"),
    );
    check(&format!("{scope} is regranted to the same region"), holds, text);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_core::types::time::WallTime;
    use cryptorun_core::types::token::Token;

    fn fork(epoch: u64, from_seq: u64, to_seq: u64, rows: u64) -> Fork {
        let token = Token { incarnation: 0, epoch };
        Fork { name: String::new(), token, from_seq, to_seq, rows, bytes: 1 }
    }

    #[test]
    fn a_discarded_fork_does_not_cover_the_journal() {
        let (first, second) = (fork(1, 5, 6, 2), fork(2, 9, 9, 1));
        let ranges = [&first, &second].map(|it| JournalRange {
            token: it.token,
            fate: Fate::Forked,
            from_seq: it.from_seq,
            to_seq: it.to_seq,
            rows: it.rows,
            first: WallTime(0),
            last: WallTime(0),
            first_boot_ns: 0,
            last_boot_ns: 0,
        });
        let covers =
            |scope, forks: &[&Fork]| forks_cover_journal(&scope, &ranges.each_ref(), forks);
        for scope in [warm_scope, cold_scope] {
            assert!(covers(scope(), &[&first, &second]));
            assert!(!covers(scope(), &[]), "all forks were discarded");
            assert!(!covers(scope(), &[&first]), "one fork was discarded");
            assert!(!covers(scope(), &[&fork(1, 5, 5, 1), &second]), "one record was discarded");
            assert!(!covers(scope(), &[&first, &second, &fork(3, 12, 12, 1)]), "not journaled");
        }
        assert!(covers(cold_scope(), &[&fork(1, 5, 6, 700), &second]), "a cold fork counts trades");
        assert!(!covers(cold_scope(), &[&fork(3, 5, 6, 2), &second]), "another token's fork");
    }
}
