//! The demo's final checks: invariants computed from the journals, the audit log and each node's state.
//!
//! The checks do not rely on the stages' own results. Journals carry `CLOCK_BOOTTIME` timestamps, which are exactly
//! comparable on one machine.

use super::operator::Operator;
use super::report::Invariant;
use super::stages::{stage_error, warm_scope};
use super::tiers;
use super::{DemoError, layout::Lab};
use cryptorun_core::model::audit;
use cryptorun_core::model::scope::{Mode, Phase, ScopeId, Tier};
use cryptorun_core::model::users::Actor;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::time::Millis;
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::{Consistency, Fate, Journal, JournalRange, PromotionStatus, Status};
use cryptorun_platform::boxed;
use cryptorun_platform::clock::{Clock, SystemClock};
use std::collections::BTreeMap;
use std::time::Duration;

/// How many times to poll the nodes' state hashes. Many polls are needed, because the three nodes are at the same log
/// index only briefly.
const HASH_POLL_ATTEMPTS: u32 = 200;
const POLL_INTERVAL: Duration = Duration::from_millis(25);
const AUDIT_READ_TIMEOUT: Duration = Duration::from_secs(20);

/// The fencing token of every scope before and after the link cut.
pub type TokensAroundCut = (Vec<(ScopeId, Token)>, Vec<(ScopeId, Token)>);

/// The data from which the invariants are checked.
pub struct InvariantInputs {
    pub status: Status,
    pub promotions: Vec<PromotionStatus>,
    /// Each region's journal of `warm/global`.
    pub journals: BTreeMap<String, Journal>,
    /// The processes that were restarted although the scenario never killed them.
    pub crashes: Vec<String>,
    pub tokens_around_cut: TokensAroundCut,
}

/// Collects the cluster status, promotions, journals and process restarts.
#[boxed]
pub async fn gather_invariant_inputs(
    lab: &Lab,
    ana: &Operator,
    tokens_around_cut: TokensAroundCut,
) -> Result<InvariantInputs, DemoError> {
    let stage = |error| stage_error("proof", error);
    let mut journals = BTreeMap::new();
    for site in &lab.sites {
        let journal = ana
            .journal(&site.worker_api.to_string(), &warm_scope())
            .await
            .map_err(|e| stage_error("proof", format!("no journal of {}: {e}", site.name)))?;
        journals.insert(site.name.to_owned(), journal);
    }
    let crashes = lab
        .supervisor
        .status()
        .into_iter()
        .filter(|process| process.starts > 1)
        .map(|process| format!("{} started {} times", process.name, process.starts))
        .collect();
    Ok(InvariantInputs {
        status: ana.status().await.map_err(stage)?,
        promotions: ana.promotions().await.map_err(stage)?,
        journals,
        crashes,
        tokens_around_cut,
    })
}

#[boxed]
pub async fn check_invariants(
    lab: &Lab,
    ana: &Operator,
    evidence: &InvariantInputs,
) -> Vec<Invariant> {
    let visible = accepted_ranges(&evidence.journals);
    vec![
        one_accepted_writer(&visible),
        nothing_visible_after_a_higher_token(&visible),
        tokens_only_grow(evidence),
        promotions_had_two_approvals(evidence),
        promotions_end(evidence),
        link_cut_moves_no_lease(evidence),
        forks_are_kept(evidence),
        promotion_loss_was_known(evidence),
        eu_data_stays_resident(evidence),
        audit_verifies(ana).await,
        nodes_agree(lab, ana).await,
        tiers::tables_agree(lab, ana).await,
        tiers::trades_stored_exactly_once(lab, ana).await,
        no_process_died(evidence),
    ]
}

fn invariant(name: &'static str, holds: bool, evidence: String) -> Invariant {
    Invariant { name, holds, evidence }
}

/// Builds a check result that passes if there are no `violations`. Its evidence text is `if_none` on success, and
/// otherwise `label` followed by the violations.
fn no_violations(
    name: &'static str,
    label: &str,
    violations: impl IntoIterator<Item = impl ToString>,
    if_none: String,
) -> Invariant {
    let violations: Vec<String> = violations.into_iter().map(|it| it.to_string()).collect();
    match violations.is_empty() {
        true => invariant(name, true, if_none),
        false => invariant(name, false, format!("{label}{}", violations.join(", "))),
    }
}

/// Returns the ranges of records that each sink made visible to readers, each with the sink's region.
///
/// Writes that were later moved to a fork are excluded: they lay beyond the start of the next epoch, so they were never
/// accepted.
pub fn accepted_ranges<'a>(
    journals: impl IntoIterator<Item = (&'a String, &'a Journal)>,
) -> Vec<(String, JournalRange)> {
    let mut found = Vec::new();
    for (region, journal) in journals {
        let of = |fate| journal.ranges.iter().filter(move |range| range.fate == fate);
        for range in of(Fate::Visible) {
            let cut = of(Fate::Forked)
                .filter(|cut| cut.token == range.token && cut.to_seq >= range.to_seq)
                .map(|cut| cut.from_seq)
                .min();
            let to_seq = cut.map_or(range.to_seq, |cut| range.to_seq.min(cut.saturating_sub(1)));
            if to_seq >= range.from_seq {
                found.push((region.clone(), JournalRange { to_seq, ..range.clone() }));
            }
        }
    }
    found
}

/// Checks that the accepted ranges of different tokens never overlap.
pub fn one_accepted_writer(visible: &[(String, JournalRange)]) -> Invariant {
    let mut clashes = Vec::new();
    for (i, (region, a)) in visible.iter().enumerate() {
        for (other, b) in &visible[i + 1..] {
            if a.token != b.token && a.from_seq <= b.to_seq && b.from_seq <= a.to_seq {
                clashes.push(format!(
                    "{region} {}: {}–{} and {other} {}: {}–{}",
                    a.token, a.from_seq, a.to_seq, b.token, b.from_seq, b.to_seq
                ));
            }
        }
    }
    let text = match clashes.is_empty() {
        true => format!("{} visible ranges, none overlap", visible.len()),
        false => clashes.join("; "),
    };
    invariant("one accepted writer", clashes.is_empty() && !visible.is_empty(), text)
}

/// Checks that, in real time, each token's last visible write precedes the first write of any higher token.
pub fn nothing_visible_after_a_higher_token(visible: &[(String, JournalRange)]) -> Invariant {
    let mut epochs: BTreeMap<Token, (u64, u64)> = BTreeMap::new();
    for (_, range) in visible {
        let epoch = epochs.entry(range.token).or_insert((u64::MAX, 0));
        epoch.0 = epoch.0.min(range.first_boot_ns);
        epoch.1 = epoch.1.max(range.last_boot_ns);
    }
    let pairs: Vec<_> = epochs.iter().zip(epochs.iter().skip(1)).collect();
    let mut smallest = None;
    let mut late = Vec::new();
    for ((token, (_, last)), (next, (first, _))) in &pairs {
        match first.checked_sub(*last) {
            Some(gap) => smallest = Some(smallest.map_or(gap, |s: u64| s.min(gap))),
            None => late.push(format!("{token} wrote after {next} began")),
        }
    }
    let gap = smallest.map_or("no epoch followed another".to_owned(), |ns| {
        format!("smallest gap between two epochs {}", Millis(ns / 1_000_000))
    });
    invariant(
        "nothing visible after a higher token",
        late.is_empty() && epochs.len() > 1,
        if late.is_empty() { format!("{} epochs, {gap}", epochs.len()) } else { late.join("; ") },
    )
}

fn tokens_only_grow(evidence: &InvariantInputs) -> Invariant {
    let shrunk = evidence.journals.iter().filter(|(_, journal)| {
        let accepted = |r: &&JournalRange| matches!(r.fate, Fate::Visible | Fate::Replicated);
        !journal.ranges.iter().filter(accepted).map(|range| range.token).is_sorted()
    });
    let highest = evidence.status.scopes.iter().map(|s| s.token).max().unwrap_or_default();
    let text = format!("up to {highest} in {} journals", evidence.journals.len());
    no_violations("tokens only grow", "not in ", shrunk.map(|(region, _)| region), text)
}

fn promotions_had_two_approvals(evidence: &InvariantInputs) -> Invariant {
    let is_manual_scope = |id: &ScopeId| {
        evidence.status.scopes.iter().any(|scope| scope.scope == *id && scope.mode != Mode::Auto)
    };
    // A promotion needs approvals unless the controller requested it for a scope in mode `auto`.
    let needs_approval = |p: &&PromotionStatus| {
        is_manual_scope(&p.promotion.scope) || p.promotion.requester != Actor::Controller
    };
    let moved = evidence.promotions.iter().filter(needs_approval);
    let moved: Vec<_> = moved.filter(|p| p.promotion.is_past_grant()).collect();
    let lacking = moved.iter().filter(|p| p.promotion.approvals.len() < 2).map(|p| p.promotion.id);
    let text = format!("{} moves that needed approval, each by two users", moved.len());
    let all = no_violations("nothing moved without approval", "without two users: ", lacking, text);
    Invariant { holds: all.holds && !moved.is_empty(), ..all }
}

fn promotions_end(evidence: &InvariantInputs) -> Invariant {
    let open = evidence.promotions.iter().filter(|p| p.promotion.is_open()).map(|p| p.promotion.id);
    let text = format!("{} promotions, all ended", evidence.promotions.len());
    no_violations("every promotion ends", "still open: ", open, text)
}

fn link_cut_moves_no_lease(evidence: &InvariantInputs) -> Invariant {
    let (before, after) = &evidence.tokens_around_cut;
    invariant(
        "a cut link moves nothing",
        before == after && !before.is_empty(),
        format!("{} epochs before the cut and after", before.len()),
    )
}

/// Checks that every forked range in a journal is kept in a named fork.
fn forks_are_kept(evidence: &InvariantInputs) -> Invariant {
    let mut missing = Vec::new();
    let mut kept = 0;
    for (region, journal) in &evidence.journals {
        for range in journal.ranges.iter().filter(|range| range.fate == Fate::Forked) {
            let named = journal.forks.iter().any(|fork| {
                fork.token == range.token
                    && fork.from_seq <= range.from_seq
                    && fork.to_seq >= range.to_seq
            });
            match named {
                true => kept += 1,
                false => missing.push(format!("{region} {}–{}", range.from_seq, range.to_seq)),
            }
        }
    }
    let text = format!("{kept} ranges cut off, all in named forks");
    no_violations("forks are kept", "not kept: ", missing, text)
}

/// Checks that the amount of data that could be lost was known for every promotion that granted a lease.
fn promotion_loss_was_known(evidence: &InvariantInputs) -> Invariant {
    let promotions = evidence.promotions.iter().map(|p| &p.promotion);
    let unknown = promotions.filter(|p| p.is_past_grant() && !p.loss.known).map(|p| p.id);
    let text = "every move had its loss listed beforehand".to_owned();
    no_violations("nothing lost in silence", "loss unknown: ", unknown, text)
}

fn eu_data_stays_resident(evidence: &InvariantInputs) -> Invariant {
    let eu = ScopeId::new(Tier::Warm, "eu");
    let scope = evidence.status.scopes.iter().find(|scope| scope.scope == eu);
    let regions = scope.into_iter().flat_map(|scope| scope.regions.keys());
    let outside = regions.filter(|region| region.as_str() != "eu-west-1");
    let active = scope.is_some_and(|scope| scope.phase == Phase::Active);
    let text = "no sink elsewhere".to_owned();
    let resident = no_violations("EU data stays in eu-west-1", "sinks in ", outside, text);
    Invariant { holds: resident.holds && active, ..resident }
}

#[boxed]
pub async fn audit_verifies(ana: &Operator) -> Invariant {
    let name = "the audit chain verifies";
    let started = SystemClock.boot();
    let mut page = ana.audit().await;
    // Reads fail during a leader election, so retry until the first success.
    while page.is_err() && SystemClock.boot() - started < AUDIT_READ_TIMEOUT {
        tokio::time::sleep(POLL_INTERVAL).await;
        page = ana.audit().await;
    }
    match page {
        Err(error) => invariant(name, false, error.to_string()),
        Ok(page) => match audit::verify(Position::START, &page.entries) {
            Ok(end) if end == page.end => {
                invariant(name, true, format!("{} entries, recomputed here", page.entries.len()))
            }
            Ok(end) => invariant(name, false, format!("ends at {end}, should at {}", page.end)),
            Err(seq) => invariant(name, false, format!("entry {seq} was changed")),
        },
    }
}

/// Checks that all nodes have the same state hash at a common log index.
#[boxed]
pub async fn nodes_agree(lab: &Lab, ana: &Operator) -> Invariant {
    let name = "three nodes, one state";
    let mut seen: BTreeMap<u64, BTreeMap<&str, String>> = BTreeMap::new();
    for _ in 0..HASH_POLL_ATTEMPTS {
        for site in &lab.sites {
            let endpoint = site.node_api.to_string();
            if let Ok(status) = ana.cluster_at(&endpoint, Consistency::Stale).await {
                let at = seen.entry(status.at.index).or_default();
                at.insert(site.name, status.state_hash.to_string());
            }
        }
        let whole = seen.iter().find(|(_, nodes)| nodes.len() == lab.sites.len());
        if let Some((index, nodes)) = whole {
            let mut hashes: Vec<&String> = nodes.values().collect();
            hashes.dedup();
            let short = hashes.iter().map(|hash| &hash[..8]).collect::<Vec<_>>().join(" ");
            return invariant(name, hashes.len() == 1, format!("at index {index}: {short}"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    invariant(name, false, "the three were never seen at one index".to_owned())
}

fn no_process_died(evidence: &InvariantInputs) -> Invariant {
    let text = "every process was started once".to_owned();
    no_violations("no process died by itself", "", &evidence.crashes, text)
}
