//! Decides which pairs enter and leave a universe, from one venue's list and turnovers.
//!
//! A pair leaves only on positive evidence: a status, a known turnover, or its absence from two lists in a row and from
//! the tickers.

use crate::ingest::model::{PairStatus, Symbol};
use crate::ingest::tickers::{Turnovers, VenueMarket};
use cryptorun_core::model::universe::{UniverseExit, UniverseRule, UniverseTask};
use std::collections::{BTreeMap, BTreeSet};

/// A selected pair's turnover counts this many times, so that a pair at the edge of the rule does not flap.
const MEMBER_WEIGHT: f64 = 2.0;
/// A list that lacks more than half of the selected pairs is not believed, unless it lacks at most this many.
const FEW_PAIRS: usize = 5;

/// The result of one evaluation.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Selection {
    pub entered: BTreeSet<Symbol>,
    pub left: BTreeMap<Symbol, UniverseExit>,
    /// Why the evaluation is incomplete.
    pub problem: Option<String>,
}

impl Selection {
    pub fn failed(problem: String) -> Self {
        Self { problem: Some(problem), ..Self::default() }
    }
}

/// Evaluates a rule against successive lists of one venue.
#[derive(Default)]
pub(super) struct Selector {
    /// The selected pairs that the last list lacked.
    missing: BTreeSet<Symbol>,
    /// Whether the last list had a selected pair that is suspended. At Binance, its turnover tells whether it is
    /// delisted.
    has_suspended: bool,
}

impl Selector {
    pub fn has_missing_pairs(&self) -> bool {
        !self.missing.is_empty()
    }

    pub fn needs_turnover(&self, task: &UniverseTask) -> bool {
        task.filter.rule.needs_turnover() || self.has_missing_pairs() || self.has_suspended
    }

    pub fn select(
        &mut self,
        task: &UniverseTask,
        members: &BTreeSet<Symbol>,
        market: &VenueMarket,
    ) -> Selection {
        let status = |symbol: &Symbol| market.pairs.get(symbol).copied();
        let missing = members.iter().filter(|it| status(it).is_none()).cloned().collect();
        let missed_before = std::mem::replace(&mut self.missing, missing);
        self.has_suspended = members.iter().any(|it| status(it) == Some(PairStatus::Suspended));
        if market.pairs.is_empty() || self.missing.len() > FEW_PAIRS.max(members.len() / 2) {
            let lacks = std::mem::take(&mut self.missing).len();
            return Selection::failed(match market.pairs.is_empty() {
                true => "the venue's list of pairs is empty".to_owned(),
                false => format!(
                    "the venue's list lacks {lacks} of the {} selected pairs; if they are delisted, add them to `exclude`",
                    members.len()
                ),
            });
        }
        let turnovers = match &market.turnovers {
            Some(Ok(all)) if all.values().any(|it| *it > 0.0) => Ok(all),
            Some(Err(error)) => Err(format!("the turnovers are unavailable: {error}")),
            _ => Err("the venue reports no turnover for any pair".to_owned()),
        };
        let is_delisted = |symbol: &&Symbol| match status(symbol) {
            Some(status) => status == PairStatus::Delisted,
            None => {
                missed_before.contains(*symbol)
                    && turnovers.as_ref().is_ok_and(|all| !all.contains_key(*symbol))
            }
        };
        let delisted = members.iter().filter(is_delisted);
        let left = delisted.map(|it| (it.clone(), UniverseExit::Delisted)).collect();
        let mut selection = Selection { left, ..Selection::default() };
        self.missing.retain(|symbol| !selection.left.contains_key(symbol));
        let staying = members.iter().filter(|it| !selection.left.contains_key(*it)).collect();
        let chosen = match turnovers {
            Ok(turnovers) => choose(task, &staying, market, turnovers),
            Err(problem) if task.filter.rule.needs_turnover() => {
                return Selection { problem: Some(problem), ..selection };
            }
            Err(_) => choose(task, &staying, market, &Turnovers::new()),
        };
        let exit =
            if task.is_evaluated { UniverseExit::BelowRule } else { UniverseExit::RuleChanged };
        selection.left.extend(staying.difference(&chosen).map(|it| ((*it).clone(), exit)));
        selection.entered = chosen.difference(&staying).map(|it| (*it).clone()).collect();
        selection
    }
}

/// Returns the pairs that the rule selects. The first evaluation of a rule gives members no advantage.
fn choose<'a>(
    task: &UniverseTask,
    members: &BTreeSet<&'a Symbol>,
    market: &'a VenueMarket,
    turnovers: &Turnovers,
) -> BTreeSet<&'a Symbol> {
    let is_traded = |symbol: &Symbol| market.pairs.get(symbol).is_some_and(|it| it.has_data());
    // The turnover of a suspended or missing member says nothing about the pair, so it keeps its place.
    let kept = members.iter().map(|symbol| {
        let turnover = turnovers.get(*symbol).filter(|_| is_traded(symbol));
        (*symbol, turnover.copied().unwrap_or(f64::INFINITY))
    });
    let candidates = market
        .pairs
        .keys()
        .filter(|it| !members.contains(it) && is_traded(it) && task.filter.admits(it))
        .map(|symbol| (symbol, turnovers.get(symbol).copied().unwrap_or(0.0)));
    apply_rule(&task.filter.rule, task.is_evaluated, kept, candidates)
}

/// Returns those of the members and the other candidates that the rule selects by their turnover.
pub fn apply_rule<T: Ord>(
    rule: &UniverseRule,
    favours_members: bool,
    members: impl Iterator<Item = (T, f64)>,
    candidates: impl Iterator<Item = (T, f64)>,
) -> BTreeSet<T> {
    let weight = if favours_members { MEMBER_WEIGHT } else { 1.0 };
    let least = rule.min_turnover.map_or(0.0, |amount| amount.0 as f64);
    let weighted = members.map(|(pair, turnover)| (pair, turnover * weight));
    let mut ranked: Vec<_> = weighted.chain(candidates).filter(|(_, it)| *it >= least).collect();
    ranked.sort_by(|a, b| b.1.total_cmp(&a.1)); // The sort is stable, so a member wins a tie.
    ranked.into_iter().take(rule.members_max()).map(|(pair, _)| pair).collect()
}

#[cfg(test)]
mod tests;
