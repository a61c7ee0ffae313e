//! The user's mapping from configured symbols to a venue's own pairs, such as `BTC/USD` to OKX's `BTC/USDC`.
//!
//! Data is always stored and shown under the venue's own name, which preserves its provenance and keeps the trade ids
//! of different books apart. The mapping only decides which pairs are followed, and lets readers use the configured
//! name.

use crate::ingest::model::{Source, Symbol, VenueId};
use cryptorun_core::model::config::market::SymbolMaps;
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SymbolMap {
    pairs: BTreeMap<Source, Symbol>,
    quote_currencies: BTreeMap<(VenueId, String), String>,
    /// The configured symbol of each mapped source in use.
    configured: BTreeMap<Source, Symbol>,
}

impl SymbolMap {
    /// Builds the lookup from validated maps.
    pub fn new(maps: &SymbolMaps) -> Self {
        let mut all = Self::default();
        for venue in VenueId::ALL {
            for (from, to) in maps.get(venue.as_str()).into_iter().flatten() {
                match (Symbol::parse_exact(from), Symbol::parse_exact(to)) {
                    (Ok(symbol), Ok(to)) => drop(all.pairs.insert(Source { venue, symbol }, to)),
                    _ => drop(all.quote_currencies.insert((venue, from.clone()), to.clone())),
                }
            }
        }
        all
    }

    /// Returns the entries of one venue.
    pub fn of(&self, venue: VenueId) -> BTreeMap<String, String> {
        let pairs = self
            .pairs
            .iter()
            .filter(|it| it.0.venue == venue)
            .map(|(from, to)| (from.symbol.to_string(), to.to_string()));
        let quotes = self
            .quote_currencies
            .iter()
            .filter(|it| it.0.0 == venue)
            .map(|((_, from), to)| (from.clone(), to.clone()));
        pairs.chain(quotes).collect()
    }

    /// Returns the source that serves a symbol at a venue. A mapping for the whole pair takes precedence over a mapping
    /// for its quote currency.
    pub fn resolve(&self, requested: Source) -> Source {
        let by_currency = || {
            let quote = self
                .quote_currencies
                .get(&(requested.venue, requested.symbol.quote().to_owned()))?;
            Symbol::parse_exact(&format!("{}/{quote}", requested.symbol.base())).ok()
        };
        let symbol = self.pairs.get(&requested).cloned().or_else(by_currency);
        symbol.map_or_else(|| requested.clone(), |symbol| Source { symbol, ..requested })
    }

    /// Resolves a configured symbol and remembers its name for [`SymbolMap::configured`].
    pub fn resolve_and_remember(&mut self, requested: Source) -> Source {
        let source = self.resolve(requested.clone());
        if source != requested {
            self.configured.insert(source.clone(), requested.symbol);
        }
        source
    }

    /// Returns the symbol under which a source was configured.
    pub fn configured<'a>(&'a self, source: &'a Source) -> &'a Symbol {
        self.configured.get(source).unwrap_or(&source.symbol)
    }
}
