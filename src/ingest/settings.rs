//! A worker's settings for one venue, and the adapters and connections that follow from them.

use super::funding::FundingVenue;
use super::model::{Symbol, VenueId};
use super::sequence::{FollowedPair, FollowedPairs, ResumePoints};
use super::venue::VenueAdapter;
use cryptorun_core::types::market_time::Micros;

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
    /// Whether books are measured every minute or so, instead of streamed.
    pub samples_books: bool,
    /// Whether to connect to the venue. If false, the feed receives only trades from other regions.
    pub connects: bool,
    /// The number of processes, including this one, that share an IP address and thus the venue's rate limits.
    pub processes_sharing_ip: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FundingSettings {
    pub venue: FundingVenue,
    pub rest_url: String,
    pub processes_sharing_ip: u32,
}

impl VenueSettings {
    /// Returns the default settings: the venue's public endpoints and no symbols.
    pub fn of(venue: VenueId) -> Self {
        Self {
            venue,
            ws_url: venue.spec().ws_url.to_owned(),
            rest_url: venue.spec().rest_url.to_owned(),
            symbols: Vec::new(),
            depth: None,
            samples_books: false,
            connects: true,
            processes_sharing_ip: 1,
        }
    }

    /// Returns a new adapter for the venue's trades.
    pub fn adapter(&self) -> Box<dyn VenueAdapter> {
        (self.venue.spec().connections[0].new_adapter)()
    }

    /// Returns the pairs of `symbols`, each with its resume point.
    pub fn followed_pairs(&self, resume: &ResumePoints) -> FollowedPairs {
        let pair =
            |symbol| FollowedPair { resume: resume.get(symbol).cloned(), since_us: Micros::ZERO };
        self.symbols.iter().map(|symbol| (symbol.clone(), pair(symbol))).collect()
    }

    /// Returns the URL and adapter of each connection that a pair needs, first the one that carries trades.
    pub(crate) fn connection_kinds(&self) -> Vec<(String, Box<dyn VenueAdapter>)> {
        let kinds = self.venue.spec().connections.iter();
        kinds.map(|it| (append_path(&self.ws_url, it.path), (it.new_adapter)())).collect()
    }
}

/// Appends `path` to the URL's path, before any query string.
fn append_path(url: &str, path: &str) -> String {
    if path.is_empty() {
        return url.to_owned();
    }
    let (base, query) = url.find('?').map_or((url, ""), |at| url.split_at(at));
    format!("{}{path}{query}", base.trim_end_matches('/'))
}
