//! A worker's settings for one venue, and the adapters and connections that follow from them.

use super::model::{Symbol, VenueId};
use super::sequence::{FollowedPair, FollowedPairs, ResumePoints};
use super::venue::{Channel, VenueAdapter};
use crate::venue::binance::Binance;
use crate::venue::coinbase::Coinbase;
use crate::venue::kraken::Kraken;
use crate::venue::okx::Okx;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VenueSettings {
    pub venue: VenueId,
    pub ws_url: String,
    pub rest_url: String,
    /// The pairs that the feed follows at first.
    pub symbols: Vec<Symbol>,
    /// The levels per side of every subscription at Kraken, and of the deepest snapshot at Binance. Without it, each
    /// pair gets as many as its liquidity bands need.
    pub depth: Option<u16>,
    /// Whether to connect to the venue. If false, the feed receives only trades from other regions.
    pub connects: bool,
    /// The number of processes, including this one, that share an IP address and thus the venue's rate limits.
    pub processes_sharing_ip: u32,
}

impl VenueSettings {
    /// Returns the default settings: the venue's public endpoints and no symbols.
    pub fn of(venue: VenueId) -> Self {
        let (ws_url, rest_url) = match venue {
            VenueId::Kraken => ("wss://ws.kraken.com/v2", "https://api.kraken.com"),
            VenueId::Binance => ("wss://stream.binance.us:9443/stream", "https://api.binance.us"),
            VenueId::Coinbase => {
                ("wss://advanced-trade-ws.coinbase.com", "https://api.exchange.coinbase.com")
            }
            VenueId::Okx => ("wss://wsus.okx.com/ws/v5", "https://us.okx.com"),
        };
        let (ws_url, rest_url) = (ws_url.to_owned(), rest_url.to_owned());
        Self {
            venue,
            ws_url,
            rest_url,
            symbols: Vec::new(),
            depth: None,
            connects: true,
            processes_sharing_ip: 1,
        }
    }

    /// Returns a new adapter for the venue's trades.
    pub fn adapter(&self) -> Box<dyn VenueAdapter> {
        match self.venue {
            VenueId::Kraken => Box::<Kraken>::default(),
            VenueId::Binance => Box::<Binance>::default(),
            VenueId::Coinbase => Box::<Coinbase>::default(),
            VenueId::Okx => Box::new(Okx::new(Channel::Trade)),
        }
    }

    /// Returns the pairs of `symbols`, each with its resume point.
    pub fn followed_pairs(&self, resume: &ResumePoints) -> FollowedPairs {
        let pair = |symbol| FollowedPair { resume: resume.get(symbol).cloned(), since_us: 0 };
        self.symbols.iter().map(|symbol| (symbol.clone(), pair(symbol))).collect()
    }

    /// Returns the URL and adapter of each connection that a pair needs, first the one that carries trades.
    pub(crate) fn connection_kinds(&self) -> Vec<(String, Box<dyn VenueAdapter>)> {
        match self.venue {
            VenueId::Okx => vec![
                (append_path(&self.ws_url, "/business"), self.adapter()),
                (append_path(&self.ws_url, "/public"), Box::new(Okx::new(Channel::Book))),
            ],
            VenueId::Kraken | VenueId::Binance | VenueId::Coinbase => {
                vec![(self.ws_url.clone(), self.adapter())]
            }
        }
    }
}

/// Appends `path` to the URL's path, before any query string.
fn append_path(url: &str, path: &str) -> String {
    let (base, query) = url.find('?').map_or((url, ""), |at| url.split_at(at));
    format!("{}{path}{query}", base.trim_end_matches('/'))
}
