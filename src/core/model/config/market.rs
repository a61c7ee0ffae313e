//! The market data that scopes hold: symbols, venues and symbol maps.
//!
//! Workers receive their part as an [`Assignment`].

use super::ClusterId;
use crate::model::scope::ScopeId;
use crate::types::region::RegionName;
use crate::types::symbol::{Symbol, SymbolError};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The names of the supported venues. The first is the default.
pub const VENUES: [&str; 4] = ["kraken", "binance", "coinbase", "okx"];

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
}

/// The data of one warm or cold scope.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Listing {
    /// Trading pairs, such as `BTC/USD`.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub symbols: BTreeSet<Symbol>,
    /// Each symbol is followed at each of these venues.
    pub venues: BTreeSet<String>,
    /// Whether a cold scope also stores the best bid and ask of each second.
    pub quotes: bool,
}

/// The part of the configuration that decides what the workers of one region store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
    /// The symbol lists of `scopes`.
    pub market: Market,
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
