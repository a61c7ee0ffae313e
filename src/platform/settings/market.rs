//! Reads the keys that describe market data. `cluster.yaml` and `worker.yaml` share them.

use super::{InvalidValue, Reader};
use cryptorun_core::model::config::market::{Listing, SymbolMaps, VENUES, normalize_map_entry};
use cryptorun_core::model::scope::Tier;
use std::collections::BTreeSet;
use std::str::FromStr;

/// Maximum symbols per scope, which is more than any venue lists.
const SYMBOLS_MAX: usize = 5_000;

/// Reads which market data a scope covers, from its `symbols`, `venues` and `quotes` keys. Returns `None` if the scope
/// has no symbol list of its own, as is always the case for hot and application scopes.
pub fn read_listing(scope: &Reader, tier: Option<Tier>) -> Option<Listing> {
    let symbols: BTreeSet<_> = scope.parsed_list("symbols").into_iter().collect();
    let venues = scope.parsed_list::<VenueName>("venues").into_iter();
    let mut venues: BTreeSet<String> = venues.map(|venue| venue.0.to_owned()).collect();
    if venues.is_empty() {
        venues.insert(VENUES[0].to_owned());
    }
    let quotes = scope.bool("quotes").example("true").default(false);
    if quotes && tier.is_some_and(|tier| tier != Tier::Cold) {
        scope.problem("quotes", "only a cold scope stores quotes; remove this key", "");
    }
    let given = ["symbols", "venues"].into_iter().filter(|key| scope.has(key));
    if let Some(tier @ (Tier::Hot | Tier::App)) = tier {
        let reason = match tier {
            Tier::App => "an application scope has no market data; remove this key",
            _ => "a hot scope has the symbols of the other scopes; remove this key",
        };
        given.for_each(|key| scope.problem(key, reason, ""));
        return None;
    }
    if symbols.len() > SYMBOLS_MAX {
        let reason = format!("has {} entries; the limit is {SYMBOLS_MAX}", symbols.len());
        scope.problem("symbols", reason, "");
    }
    if symbols.is_empty() && (quotes || given.count() > 0) {
        scope.problem("symbols", "names no symbol", "[BTC/USD, ETH/USD]");
    }
    (!symbols.is_empty()).then_some(Listing { symbols, venues, quotes })
}

/// Reads the `map` of each venue in a `venues` section.
pub fn read_symbol_maps(venues: &Reader) -> SymbolMaps {
    let mut maps = SymbolMaps::new();
    for venue in VENUES {
        let map = venues.map(venue).map("map");
        for from in map.keys() {
            let Some(to) = map.string(from).example("USDC").required() else { continue };
            match normalize_map_entry(from, &to) {
                Ok((from, to)) => drop(maps.entry(venue.to_owned()).or_default().insert(from, to)),
                Err(reason) => map.problem(from, reason.to_string(), "USD: USDC"),
            }
        }
    }
    maps
}

struct VenueName(&'static str);

impl FromStr for VenueName {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        let known = VENUES.into_iter().find(|venue| venue.eq_ignore_ascii_case(text));
        known.map(Self).ok_or_else(|| format!("unknown venue; known: {}", VENUES.join(", ")).into())
    }
}
