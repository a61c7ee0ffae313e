//! Reads the keys that describe market data. `cluster.yaml` and `worker.yaml` share them.

use super::{InvalidValue, Reader};
use cryptorun_core::model::config::market::{Listing, SymbolMaps, VENUES, normalize_map_entry};
use cryptorun_core::model::scope::Tier;
use cryptorun_core::model::universe::{MEMBERS_MAX, UniverseRule};
use cryptorun_core::types::amount::Amount;
use cryptorun_core::types::pattern::SymbolPattern;
use cryptorun_core::types::symbol::Symbol;
use cryptorun_core::types::time::Millis;
use std::collections::BTreeSet;
use std::str::FromStr;

/// Maximum symbols per scope, which is more than any venue lists.
const SYMBOLS_MAX: usize = 5_000;
/// Maximum patterns, and maximum exclusions, per scope. Every node matches each selected pair against all of them.
const PATTERNS_MAX: usize = 500;
/// The keys that narrow the patterns of `symbols`.
const RULE_KEYS: [&str; 3] = ["exclude", "min_turnover", "top"];
/// A shorter look-back is most likely `6m` written for six months.
const LOOKBACK_MIN: Millis = Millis::mins(60);
/// No venue has an older history.
const LOOKBACK_MAX: Millis = Millis::days(20 * 365);

/// Reads which market data a scope covers. Returns `None` if the scope has no symbol list of its own, as is always the
/// case for hot and application scopes.
pub fn read_listing(scope: &Reader, tier: Option<Tier>) -> Option<Listing> {
    let (mut symbols, mut patterns) = (BTreeSet::new(), BTreeSet::new());
    for entry in scope.parsed_list("symbols") {
        match entry {
            SymbolEntry::Name(symbol) => symbols.insert(symbol),
            SymbolEntry::Pattern(pattern) => patterns.insert(pattern),
        };
    }
    let venues = scope.parsed_list::<VenueName>("venues").into_iter();
    let mut venues: BTreeSet<String> = venues.map(|venue| venue.0.to_owned()).collect();
    if venues.is_empty() {
        venues.insert(VENUES[0].to_owned());
    }
    let [quotes, liquidity, funding] = ["quotes", "liquidity", "funding"].map(|key| {
        let is_stored = scope.bool(key).example("true").default(false);
        if is_stored && tier.is_some_and(|tier| tier != Tier::Cold) {
            scope.problem(key, format!("only a cold scope stores {key}; remove this key"), "");
        }
        is_stored
    });
    let keys = ["symbols", "venues", "lookback"].into_iter().chain(RULE_KEYS);
    let given = keys.filter(|key| scope.has(key));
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
    let (rule, lookback) = (read_rule(scope, patterns), read_lookback(scope));
    if symbols.is_empty() && rule.is_none() {
        if given.count() > 0 || quotes || liquidity || funding {
            scope.problem("symbols", "names no symbol", "[BTC/USD, ETH/USD]");
        }
        return None;
    }
    let is_excluded = |symbol: &&Symbol| {
        rule.iter().flat_map(|it| &it.exclude).any(|it| it.to_string() == symbol.as_str())
    };
    if let Some(symbol) = symbols.iter().find(is_excluded) {
        let reason = format!(
            "{symbol} is also in `symbols`, whose names are always followed; remove one of the two"
        );
        scope.problem("exclude", reason, "");
    }
    Some(Listing { symbols, venues, quotes, rule, lookback, liquidity, funding })
}

/// Like [`read_listing`], for `worker.yaml`. Rejects the settings that only the cluster's configuration may have.
pub fn read_named_listing(scope: &Reader, tier: Option<Tier>) -> Option<Listing> {
    let listing = read_listing(scope, tier)?;
    for (is_set, key, what) in [
        (listing.rule.is_some(), "symbols", "a pattern"),
        (listing.lookback.is_some(), "lookback", "this key"),
        (listing.liquidity, "liquidity", "this key"),
        (listing.funding, "funding", "this key"),
    ] {
        if is_set {
            let reason = format!(
                "{what} must be the same in every region; move it to the scope in cluster.yaml"
            );
            scope.problem(key, reason, "");
        }
    }
    Some(listing)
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

fn read_rule(scope: &Reader, patterns: BTreeSet<SymbolPattern>) -> Option<UniverseRule> {
    let exclude: BTreeSet<SymbolPattern> = scope.parsed_list("exclude").into_iter().collect();
    let min_turnover = scope.parsed::<Amount>("min_turnover").example("100k").optional();
    let top = scope.count("top").example("200").check(|top| {
        (!(1..=MEMBERS_MAX).contains(&(*top as usize)))
            .then(|| format!("must be from 1 to {MEMBERS_MAX}"))
    });
    let top = top.optional();
    if patterns.is_empty() {
        for key in RULE_KEYS.into_iter().filter(|key| scope.has(key)) {
            scope.problem(
                key,
                "applies only to patterns, and `symbols` has none",
                "symbols: [\"*/USD\"]",
            );
        }
        return None;
    }
    for (key, count) in [("symbols", patterns.len()), ("exclude", exclude.len())] {
        if count > PATTERNS_MAX {
            scope.problem(key, format!("has {count} patterns; the limit is {PATTERNS_MAX}"), "");
        }
    }
    Some(UniverseRule { patterns, exclude, min_turnover, top })
}

fn read_lookback(scope: &Reader) -> Option<Millis> {
    let lookback = scope.duration("lookback").example("30d").map(|span| match Millis::from(span) {
        span if span < LOOKBACK_MIN => {
            Err("must be at least 1h (m means minutes); without the key, nothing is fetched"
                .to_owned())
        }
        span if span > LOOKBACK_MAX => Err("must be at most 20y".to_owned()),
        span => Ok(span),
    });
    lookback.optional()
}

/// An entry of `symbols`.
enum SymbolEntry {
    Name(Symbol),
    Pattern(SymbolPattern),
}

impl FromStr for SymbolEntry {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        match text.contains('*') {
            true => text.parse().map(Self::Pattern).map_err(|error| error.to_string().into()),
            false => text.parse().map(Self::Name).map_err(|error| error.to_string().into()),
        }
    }
}

struct VenueName(&'static str);

impl FromStr for VenueName {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        let known = VENUES.into_iter().find(|venue| venue.eq_ignore_ascii_case(text));
        known.map(Self).ok_or_else(|| format!("unknown venue; known: {}", VENUES.join(", ")).into())
    }
}
