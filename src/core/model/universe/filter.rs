//! Decides which of a venue's pairs a scope's rule may select. The holder and the state machine use the same filter.

use super::UniverseRule;
use crate::model::config::ClusterConfig;
use crate::model::scope::{ScopeId, Tier};
use crate::types::symbol::Symbol;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The part of the configuration that decides a scope's universe at one venue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct UniverseFilter {
    pub rule: UniverseRule,
    /// The venue's symbol map.
    pub map: BTreeMap<String, String>,
    /// The pairs that scopes with another residency name.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub resident_symbols: BTreeSet<Symbol>,
    /// The rules of those scopes. Every match stays in their region, because its turnover may bring it in later.
    pub resident_rules: Vec<UniverseRule>,
}

/// Returns a message for each pair that a resident scope has, and that a scope without that residency names.
pub fn residency_overlaps(config: &ClusterConfig) -> Vec<String> {
    let listed = || {
        config
            .scopes
            .iter()
            .filter_map(|(id, it)| Some((id, &it.residency, config.market.scopes.get(id)?)))
    };
    let mut found = Vec::new();
    for (id, home, own) in listed().filter_map(|(id, home, it)| Some((id, home.as_ref()?, it))) {
        for (other, _, theirs) in listed().filter(|(_, of, _)| of.as_ref() != Some(home)) {
            let is_resident = |symbol: &&Symbol| {
                own.venues.intersection(&theirs.venues).any(|venue| {
                    own.symbols.contains(symbol)
                        || UniverseFilter::of(config, id, venue).is_some_and(|it| it.admits(symbol))
                })
            };
            found.extend(theirs.symbols.iter().find(is_resident).map(|symbol| {
                format!("{other} names {symbol}, which {id} keeps in {home}: remove it from {other}, or give {other} that residency")
            }));
        }
    }
    found
}

impl UniverseFilter {
    /// Returns a scope's filter at a venue, or `None` if the scope has no rule for that venue.
    pub fn of(config: &ClusterConfig, scope: &ScopeId, venue: &str) -> Option<Self> {
        let at_venue = |id| config.market.scopes.get(id).filter(|it| it.venues.contains(venue));
        let rule = at_venue(scope)?.rule.clone()?;
        let home = &config.scopes.get(scope)?.residency;
        let resident =
            config.scopes.iter().filter(|(_, it)| it.residency.is_some() && it.residency != *home);
        let resident = resident.filter_map(|(id, _)| at_venue(id));
        Some(Self {
            rule,
            map: config.market.maps.get(venue).cloned().unwrap_or_default(),
            resident_symbols: resident.clone().flat_map(|it| &it.symbols).cloned().collect(),
            resident_rules: resident.filter_map(|it| it.rule.clone()).collect(),
        })
    }

    /// Returns whether the rule may select the pair that the venue calls `symbol`, whatever its turnover.
    pub fn admits(&self, symbol: &Symbol) -> bool {
        let names = self.configured_names(symbol);
        let matches = |rule: &UniverseRule| {
            let is_excluded = |name| rule.exclude.iter().any(|it| it.matches(name));
            names.iter().any(|name| rule.patterns.iter().any(|it| it.matches(name)))
                && !names.iter().chain([symbol]).any(is_excluded)
        };
        matches(&self.rule)
            && !names.iter().any(|name| self.resident_symbols.contains(name))
            && !self.resident_rules.iter().any(matches)
    }

    /// Returns each name that the symbol map resolves to the venue's `symbol`.
    fn configured_names(&self, symbol: &Symbol) -> Vec<Symbol> {
        let mapped = self.map.iter().filter_map(|(from, to)| match to.as_str() {
            pair if pair == symbol.as_str() => Symbol::parse_exact(from).ok(),
            quote if quote == symbol.quote() => with_quote(symbol, from),
            _ => None,
        });
        mapped.chain([symbol.clone()]).filter(|name| self.resolve(name) == *symbol).collect()
    }

    fn resolve(&self, name: &Symbol) -> Symbol {
        let by_pair = self.map.get(name.as_str()).and_then(|to| Symbol::parse_exact(to).ok());
        let by_quote = || with_quote(name, self.map.get(name.quote())?);
        by_pair.or_else(by_quote).unwrap_or_else(|| name.clone())
    }
}

impl ClusterConfig {
    /// Returns the warm scope whose pairs at `venue` a cold scope shares: that of its group, if the filters are equal.
    pub fn universe_source(&self, scope: &ScopeId, venue: &str) -> Option<ScopeId> {
        let warm = ScopeId::new(Tier::Warm, scope.group.as_str());
        let own = UniverseFilter::of(self, scope, venue).filter(|_| scope.tier == Tier::Cold)?;
        (UniverseFilter::of(self, &warm, venue)? == own).then_some(warm)
    }
}

fn with_quote(symbol: &Symbol, quote: &str) -> Option<Symbol> {
    Symbol::parse_exact(&format!("{}/{quote}", symbol.base())).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_and_exclusions_apply_to_the_names_that_the_map_resolves() {
        let patterns = |all: &[&str]| all.iter().map(|it| it.parse().unwrap()).collect();
        let rule = UniverseRule {
            patterns: patterns(&["*/USD"]),
            exclude: patterns(&["DAI/USD", "*UP/USDC"]),
            ..UniverseRule::default()
        };
        let map = [("USD", "USDC"), ("TON/USD", "TON/USDT")];
        let map = map.map(|(from, to)| (from.to_owned(), to.to_owned())).into();
        let resident_symbols = ["ADA/USD".parse().unwrap()].into();
        let filter = UniverseFilter { rule, map, resident_symbols, resident_rules: Vec::new() };
        let listed = "BTC/USDC BTC/USD BTC/USDT TON/USDT TON/USDC DAI/USDC BTCUP/USDC ADA/USDC";
        let admitted = listed.split(' ').filter(|it| filter.admits(&it.parse().unwrap()));
        assert_eq!(admitted.collect::<Vec<_>>(), ["BTC/USDC", "TON/USDT"]);
    }
}
