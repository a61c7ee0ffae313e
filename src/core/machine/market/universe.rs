//! Records the pairs that each scope's rule selects.
//!
//! Invariants:
//!
//! 1. The approved configuration admits the pair of every open span.
//! 2. A cold scope that shares its warm scope's universe has the same open pairs after every entry.

use crate::machine::leases::{wrong_phase, wrong_token};
use crate::machine::{ApplyContext, Machine};
use crate::model::command::{CommandResult, Outcome, RecordUniverse};
use crate::model::config::ClusterConfig;
use crate::model::record::RecordKey;
use crate::model::refusal::{Needs, Operation, Problem, Refusal};
use crate::model::scope::{ScopeId, Tier};
use crate::model::universe::{
    PROBLEM_BYTES_MAX, Universe, UniverseChange, UniverseExit, UniverseFilter,
};
use crate::types::symbol::Symbol;
use crate::types::text::comma_list;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of pairs that an audit entry names for each kind of change.
const AUDITED_NAMES_MAX: usize = 50;

impl Machine {
    /// Returns the universe of each scope and venue that has or had a rule.
    pub fn universes(&self) -> impl Iterator<Item = &Universe> + Clone {
        self.market.universes.values()
    }

    pub(in crate::machine) fn record_universe(
        &mut self,
        context: &mut ApplyContext,
        RecordUniverse { session, change }: &RecordUniverse,
    ) -> CommandResult {
        self.require_own_session(context, session)?;
        let scope = self.scope(&change.scope)?;
        let Some(lease) = self.live_lease(&scope.id).filter(|it| it.holder == *session) else {
            return Err(wrong_phase(scope, Needs::OwnLiveLease));
        };
        if lease.token != change.token {
            return Err(wrong_token(scope, change.token, lease.token));
        }
        let mut universe = self.validate_universe_change(change)?.clone();
        universe.is_evaluated |= change.problem.is_none();
        universe.problem.clone_from(&change.problem);
        self.store_universe(context, universe, &change.entered, &change.left);
        self.share_universe(
            context,
            &ScopeId::new(Tier::Cold, change.scope.group.as_str()),
            &change.venue,
        );
        Ok(Outcome::Done)
    }

    /// Returns the universe that a change applies to, if the configuration allows the change.
    fn validate_universe_change(&self, change: &UniverseChange) -> Result<&Universe, Refusal> {
        let UniverseChange { scope, venue, revision, entered, left, problem, .. } = change;
        let refuse = |why| Err(Operation::ChangePairs.refuse(why));
        let config = &self.cluster.as_ref().ok_or(Refusal::NotFounded)?.config;
        let universe = self.market.universes.get(&(scope.clone(), venue.clone()));
        let Some((universe, filter)) = universe.zip(UniverseFilter::of(config, scope, venue))
        else {
            return refuse(Problem::NoPairRule { scope: scope.clone() });
        };
        if let Some(warm) = config.universe_source(scope, venue) {
            return refuse(Problem::SharedPairs { scope: scope.clone(), warm });
        }
        if *revision != universe.revision {
            return refuse(Problem::Revision { named: *revision, current: universe.revision });
        }
        let is_unfit =
            |text: &String| text.len() > PROBLEM_BYTES_MAX || text.contains(char::is_control);
        if problem.as_ref().is_some_and(is_unfit) {
            return refuse(Problem::TooLong { max_bytes: PROBLEM_BYTES_MAX });
        }
        let members = universe.members();
        if let Some(symbol) = left.keys().find(|it| !members.contains(*it)) {
            return refuse(Problem::PairAbsent { symbol: symbol.clone(), scope: scope.clone() });
        }
        let (count, most) = (members.len() - left.len() + entered.len(), filter.rule.members_max());
        // After `top` is lowered, pairs may leave although too many remain.
        if count > most && !entered.is_empty() {
            return refuse(Problem::TooManyPairs {
                scope: scope.clone(),
                venue: venue.clone(),
                count,
                max: most,
            });
        }
        match entered.iter().find(|it| members.contains(*it) || !filter.admits(it)) {
            Some(symbol) if members.contains(symbol) => {
                refuse(Problem::PairPresent { symbol: symbol.clone(), scope: scope.clone() })
            }
            Some(symbol) => {
                refuse(Problem::PairNotAdmitted { symbol: symbol.clone(), scope: scope.clone() })
            }
            None => Ok(universe),
        }
    }

    /// Adapts the universes to the configuration, which has just replaced `before`.
    pub(in crate::machine) fn configure_universes(
        &mut self,
        context: &mut ApplyContext,
        before: Option<&ClusterConfig>,
    ) {
        let Some(config) = self.cluster.as_ref().map(|it| it.config.clone()) else { return };
        let ruled = config.market.scopes.iter().filter(|(_, listing)| listing.rule.is_some());
        let ruled =
            ruled.flat_map(|(id, it)| it.venues.iter().map(|venue| (id.clone(), venue.clone())));
        let keys: BTreeSet<_> = ruled.chain(self.market.universes.keys().cloned()).collect();
        for key @ (scope, venue) in &keys {
            let filter = UniverseFilter::of(&config, scope, venue);
            if filter == before.and_then(|it| UniverseFilter::of(it, scope, venue)) {
                continue;
            }
            let new = || Universe::new(scope.clone(), venue.clone(), context.at.wall);
            let known = self.market.universes.get(key).cloned().unwrap_or_else(new);
            let universe = Universe { is_evaluated: false, problem: None, ..known };
            let mut left = universe.members();
            left.retain(|symbol| !filter.as_ref().is_some_and(|it| it.admits(symbol)));
            let left = left.into_iter().map(|it| (it, UniverseExit::RuleChanged)).collect();
            self.store_universe(context, universe, &BTreeSet::new(), &left);
        }
        for (scope, venue) in &keys {
            self.share_universe(context, scope, venue);
        }
    }

    /// Gives a cold scope the pairs of its warm scope, if it shares them.
    fn share_universe(&mut self, context: &mut ApplyContext, cold: &ScopeId, venue: &str) {
        let of = |scope: &ScopeId| self.market.universes.get(&(scope.clone(), venue.to_owned()));
        let warm = self.cluster.as_ref().and_then(|it| it.config.universe_source(cold, venue));
        let Some((source, own)) = warm.as_ref().and_then(of).zip(of(cold)) else { return };
        let (wanted, members) = (source.members(), own.members());
        let (is_evaluated, problem) = (source.is_evaluated, source.problem.clone());
        if (&wanted, is_evaluated, &problem) == (&members, own.is_evaluated, &own.problem) {
            return;
        }
        let just_ended = source.spans.iter().filter(|span| span.until >= Some(context.at.wall));
        let exits: BTreeMap<_, _> =
            just_ended.filter_map(|it| Some((&it.symbol, it.ended_by?))).collect();
        let exit = |symbol| exits.get(symbol).copied().unwrap_or(UniverseExit::RuleChanged);
        let left = members.difference(&wanted).map(|it| (it.clone(), exit(it))).collect();
        let universe = Universe { is_evaluated, problem, ..own.clone() };
        self.store_universe(context, universe, &(&wanted - &members), &left);
    }

    /// Stores the next revision of a universe with these changes, and audits them.
    fn store_universe(
        &mut self,
        context: &mut ApplyContext,
        mut universe: Universe,
        entered: &BTreeSet<Symbol>,
        left: &BTreeMap<Symbol, UniverseExit>,
    ) {
        universe.advance(context.at.wall, entered, left);
        let (scope, venue) = (universe.scope.clone(), universe.venue.clone());
        if !(entered.is_empty() && left.is_empty()) {
            let detail = format!("{venue}: {}", describe_changes(entered, left));
            self.append_audit(context, "universe", &scope.to_string(), &detail);
        }
        context.mark_record_changed(RecordKey::Universe(scope.clone(), venue.clone()));
        self.market.universes.insert((scope, venue), universe);
    }
}

fn describe_changes(entered: &BTreeSet<Symbol>, left: &BTreeMap<Symbol, UniverseExit>) -> String {
    let mut kinds: BTreeMap<&str, Vec<&Symbol>> = BTreeMap::new();
    let added = entered.iter().map(|symbol| (symbol, "added"));
    for (symbol, kind) in added.chain(left.iter().map(|(symbol, exit)| (symbol, exit.as_str()))) {
        kinds.entry(kind).or_default().push(symbol);
    }
    let describe = |(kind, symbols): (&str, Vec<&Symbol>)| {
        let names = comma_list(symbols.iter().take(AUDITED_NAMES_MAX));
        match symbols.len().saturating_sub(AUDITED_NAMES_MAX) {
            0 => format!("{kind} {names}"),
            more => format!("{kind} {names} and {more} more"),
        }
    };
    kinds.into_iter().map(describe).collect::<Vec<_>>().join("; ")
}
