//! A worker's settings for one venue, and the adapters and connections that follow from them.

use super::binance::Binance;
use super::coinbase::Coinbase;
use super::kraken::Kraken;
use super::model::{Symbol, VenueId};
use super::okx::Okx;
use super::venue::{Channel, VenueAdapter};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VenueSettings {
    pub venue: VenueId,
    pub ws_url: String,
    pub rest_url: String,
    pub symbols: Vec<Symbol>,
    /// The number of order book levels per side to subscribe to at Kraken, and to request in Binance's deepest
    /// snapshots. The other venues send their whole book.
    pub depth: u16,
    /// Whether to connect to the venue. If false, the feed receives only trades from other regions.
    pub connects: bool,
    /// The number of processes, including this one, that share an IP address and thus the venue's rate limits.
    pub processes_sharing_ip: u32,
}

impl VenueSettings {
    /// Returns the default settings: the venue's public endpoints and no symbols.
    pub fn of(venue: VenueId) -> Self {
        let (ws_url, rest_url, depth) = match venue {
            VenueId::Kraken => ("wss://ws.kraken.com/v2", "https://api.kraken.com", 10),
            VenueId::Binance => {
                ("wss://stream.binance.us:9443/stream", "https://api.binance.us", 1_000)
            }
            VenueId::Coinbase => {
                ("wss://advanced-trade-ws.coinbase.com", "https://api.exchange.coinbase.com", 100)
            }
            VenueId::Okx => ("wss://wsus.okx.com/ws/v5", "https://us.okx.com", 100),
        };
        let (ws_url, rest_url) = (ws_url.to_owned(), rest_url.to_owned());
        Self {
            venue,
            ws_url,
            rest_url,
            symbols: Vec::new(),
            depth,
            connects: true,
            processes_sharing_ip: 1,
        }
    }

    /// Returns a new adapter for the venue's trades.
    pub fn adapter(&self) -> Box<dyn VenueAdapter> {
        match self.venue {
            VenueId::Kraken => Box::new(Kraken::new(self.depth)),
            VenueId::Binance => Box::<Binance>::default(),
            VenueId::Coinbase => Box::<Coinbase>::default(),
            VenueId::Okx => Box::new(Okx::new(Channel::Trade)),
        }
    }

    /// Returns the connections needed for the symbols, each within the venue's limit on pairs.
    pub fn connection_specs(&self) -> Vec<ConnectionSpec> {
        let parts = match self.venue {
            VenueId::Okx => vec![
                (append_path(&self.ws_url, "/business"), self.adapter()),
                (append_path(&self.ws_url, "/public"), Box::new(Okx::new(Channel::Book))),
            ],
            VenueId::Kraken | VenueId::Binance | VenueId::Coinbase => {
                vec![(self.ws_url.clone(), self.adapter())]
            }
        };
        let specs = parts.into_iter().flat_map(|(url, venue)| {
            let chunks = self.symbols.chunks(venue.capabilities().pairs_max);
            let spec = |symbols: &[Symbol]| {
                let (url, venue, symbols) = (url.clone(), venue.new_instance(), symbols.to_vec());
                ConnectionSpec { url, venue, symbols }
            };
            chunks.map(spec).collect::<Vec<_>>()
        });
        specs.collect()
    }
}

/// Appends `path` to the URL's path, before any query string.
fn append_path(url: &str, path: &str) -> String {
    let (base, query) = url.find('?').map_or((url, ""), |at| url.split_at(at));
    format!("{}{path}{query}", base.trim_end_matches('/'))
}

/// The URL, adapter and pairs of one connection.
pub struct ConnectionSpec {
    pub url: String,
    pub venue: Box<dyn VenueAdapter>,
    pub symbols: Vec<Symbol>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_are_split_by_the_venues_connection_limit() {
        let symbols: Vec<Symbol> = (0..120).map(|n| format!("A{n}/USD").parse().unwrap()).collect();
        let sizes = |venue| -> Vec<usize> {
            let settings = VenueSettings { symbols: symbols.clone(), ..VenueSettings::of(venue) };
            settings.connection_specs().iter().map(|spec| spec.symbols.len()).collect()
        };
        assert_eq!(sizes(VenueId::Kraken), [120]);
        assert_eq!(sizes(VenueId::Coinbase), [30, 30, 30, 30]);
        assert_eq!(sizes(VenueId::Okx), [120, 29, 29, 29, 29, 4], "trades, and books");
    }
}
