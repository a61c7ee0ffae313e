//! The market data that scopes hold: symbols, venues and symbol maps.
//!
//! Workers receive their part as an [`Assignment`].

use super::ClusterId;
use crate::model::scope::{ScopeId, Tier};
use crate::model::universe::{UniverseRule, UniverseSpan, UniverseTask};
use crate::types::region::RegionName;
use crate::types::symbol::{Symbol, SymbolError};
use crate::types::time::Millis;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Calls a macro with the venues that have an adapter: the variant of `VenueId`, the code on disk, which is never
/// reused, the name, and the venue's spec below `src/ingest/venue/`. A new venue goes last.
#[macro_export]
macro_rules! with_venues {
    ($then:ident) => {
        $then! {
            Kraken 1 "kraken" kraken::spec::SPEC;
            Binance 2 "binance" binance::spec::US;
            Coinbase 3 "coinbase" coinbase::spec::SPEC;
            Okx 4 "okx" okx::spec::SPEC;
            BinanceCom 5 "binance.com" binance::spec::GLOBAL;
        }
    };
}

macro_rules! venue_names {
    ($($variant:ident $code:literal $name:literal $spec:path;)*) => {
        /// The names of the supported venues. The first is the default.
        pub const VENUES: [&str; [$($code),*].len()] = [$($name),*];
    };
}
with_venues!(venue_names);

/// For each venue, a map from configured currencies or pairs to the venue's own names for them.
pub type SymbolMaps = BTreeMap<String, BTreeMap<String, String>>;

/// The replicated symbol lists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Market {
    /// The symbols and venues of each scope. A scope without an entry uses the lists in the workers' settings files.
    pub scopes: BTreeMap<ScopeId, Listing>,
    /// For each venue, a map from configured currencies or pairs to the venue's own names for them.
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, BTreeMap<String, String>>))]
    pub maps: SymbolMaps,
}

impl Market {
    /// Returns whether no listing and no symbol map is configured.
    pub fn is_empty(&self) -> bool {
        self.scopes.is_empty() && self.maps.is_empty()
    }

    /// Returns the look-back of a cold scope: its own, or else that of the warm scope of its group.
    pub fn lookback_of(&self, cold: &ScopeId) -> Option<Millis> {
        let warm = ScopeId::new(Tier::Warm, cold.group.as_str());
        [cold, &warm].into_iter().find_map(|id| self.scopes.get(id)?.lookback)
    }
}

/// The data of one warm or cold scope.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Listing {
    /// Trading pairs, such as `BTC/USD`, which are followed whatever `rule` selects.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub symbols: BTreeSet<Symbol>,
    /// Each symbol is followed at each of these venues.
    pub venues: BTreeSet<String>,
    /// Whether a cold scope also stores the best bid and ask of each second.
    pub quotes: bool,
    /// Selects further pairs at each venue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rule: Option<UniverseRule>,
    /// How much history is fetched from the venues. A warm scope's value applies to the cold scope of its group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lookback: Option<Millis>,
    /// Whether a cold scope also stores the spread and depth of each minute.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub liquidity: bool,
    /// Whether a cold scope also stores funding rates and open interest.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub funding: bool,
}

impl Listing {
    /// Returns the entries of the key `symbols`: the names, then the patterns.
    pub fn symbol_entries(&self) -> Vec<String> {
        let patterns = self.rule.iter().flat_map(|rule| &rule.patterns).map(ToString::to_string);
        self.symbols.iter().map(ToString::to_string).chain(patterns).collect()
    }
}

/// The part of the configuration that decides what the workers of one region store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Assignment {
    /// The id of the cluster. Values of `version` are comparable only within one cluster.
    pub cluster: ClusterId,
    /// The configuration version.
    pub version: u64,
    /// All regions. Their workers apply a change in this order.
    pub regions: Vec<RegionName>,
    /// The scopes that the region is a member of.
    pub scopes: BTreeSet<ScopeId>,
    /// Those of `scopes` whose data may not leave the region.
    pub resident: BTreeSet<ScopeId>,
    /// Scopes that the region must not serve, whatever its settings files say.
    pub retired: BTreeSet<ScopeId>,
    /// The symbol lists of `scopes`. A cold scope's `lookback` is the one in effect.
    pub market: Market,
    /// The present and past pairs that the rules of `scopes` have selected, oldest first.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub universe: BTreeMap<ScopeId, Vec<UniverseSpan>>,
    /// The rules that the holders of `scopes` evaluate.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub universe_tasks: Vec<UniverseTask>,
    /// Grows with every change of `universe` and `universe_tasks` within one configuration version.
    #[serde(default)]
    pub universe_version: u64,
}

impl Assignment {
    pub fn full_version(&self) -> AssignmentVersion {
        AssignmentVersion { config: self.version, universe: self.universe_version }
    }

    /// Returns the rule that the holder of `scope` evaluates at `venue`.
    pub fn task(&self, scope: &ScopeId, venue: &str) -> Option<&UniverseTask> {
        self.universe_tasks.iter().find(|task| task.scope == *scope && task.venue == venue)
    }
}

/// Orders the assignments of one region in one cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AssignmentVersion {
    /// The configuration version.
    pub config: u64,
    /// The assignment's `universe_version`; 0 if none of its scopes ever had a rule.
    pub universe: u64,
}

/// The reason why an entry of a symbol map is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MapEntryError {
    #[error(transparent)]
    Symbol(#[from] SymbolError),
    #[error("must map a currency to a currency, or a pair to a pair")]
    MixedKinds,
}

/// Validates one entry of a symbol map and returns it in canonical spelling.
///
/// # Errors
/// Fails unless both sides are valid currencies or both are valid pairs.
pub fn normalize_map_entry(from: &str, to: &str) -> Result<(String, String), MapEntryError> {
    let pair = |text: &str| text.parse::<Symbol>();
    let currency = |text: &str| pair(&format!("A/{text}")).map(|it| it.quote().to_owned());
    match (from.contains('/'), to.contains('/')) {
        (true, true) => Ok((pair(from)?.to_string(), pair(to)?.to_string())),
        (false, false) => Ok((currency(from)?, currency(to)?)),
        _ => Err(MapEntryError::MixedKinds),
    }
}
