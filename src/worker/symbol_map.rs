//! The user's explicit mapping from configured symbols to a venue's own pairs, such as `BTC/USD` to
//! OKX's `BTC/USDC`.
//!
//! Data is always stored and shown under the venue's own name. That is its provenance, and it keeps the
//! trade ids of two different books apart. The mapping only decides what is followed, and lets readers
//! ask by the configured name.

use crate::ingest::model::{Source, Symbol, VenueId};
use cryptorun_platform::settings::Reader;
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SymbolMap {
    pairs: BTreeMap<Source, Symbol>,
    quote_currencies: BTreeMap<(VenueId, String), String>,
    /// The configured symbol of each mapped source in use.
    configured: BTreeMap<Source, Symbol>,
}

impl SymbolMap {
    /// Reads `map` of each venue in the `venues` section.
    pub fn read(venues: &Reader) -> Self {
        let mut all = Self::default();
        for venue in VenueId::ALL {
            let map = venues.map(venue.as_str()).map("map");
            for from in map.keys() {
                let Some(to) = map.string(from).example("USDC").required() else { continue };
                if let Err(reason) = all.add(venue, from, &to) {
                    map.problem(from, reason, "USD: USDC");
                }
            }
        }
        all
    }

    fn add(&mut self, venue: VenueId, from: &str, to: &str) -> Result<(), String> {
        let pair = |text: &str| text.parse::<Symbol>().map_err(|error| error.to_string());
        let currency = |text: &str| Ok::<_, String>(pair(&format!("A/{text}"))?.quote().to_owned());
        match (from.contains('/'), to.contains('/')) {
            (true, true) => {
                drop(self.pairs.insert(Source { venue, symbol: pair(from)? }, pair(to)?))
            }
            (false, false) => {
                self.quote_currencies.insert((venue, currency(from)?), currency(to)?);
            }
            _ => return Err("must map a currency to a currency, or a pair to a pair".to_owned()),
        }
        Ok(())
    }

    /// Returns the source that serves a symbol at a venue. A pair's entry overrides its currency's.
    pub fn resolve(&self, asked: Source) -> Source {
        let by_currency = || {
            let quote =
                self.quote_currencies.get(&(asked.venue, asked.symbol.quote().to_owned()))?;
            Symbol::exact(&format!("{}/{quote}", asked.symbol.base())).ok()
        };
        let symbol = self.pairs.get(&asked).cloned().or_else(by_currency);
        symbol.map_or_else(|| asked.clone(), |symbol| Source { symbol, ..asked })
    }

    /// Resolves a configured symbol and remembers its name for [`SymbolMap::configured`].
    pub fn follow(&mut self, asked: Source) -> Source {
        let source = self.resolve(asked.clone());
        if source != asked {
            self.configured.insert(source.clone(), asked.symbol);
        }
        source
    }

    /// Returns the symbol under which a source was configured.
    pub fn configured<'a>(&'a self, source: &'a Source) -> &'a Symbol {
        self.configured.get(source).unwrap_or(&source.symbol)
    }
}
