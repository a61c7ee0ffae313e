//! What a venue itself says of a stretch of time, by REST: the last word on a minute that nobody saw whole.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use futures_util::future::join_all;

use super::model::{PairStatus, Source, Symbol, Trade, VenueId};
use super::rest::RestClient;
use super::venue::{Cursor, Venue};

/// A page holds a thousand trades; a minute with more than twenty of them is a mistake.
const PAGES_MAX: usize = 20;

#[async_trait]
pub trait History: Send + Sync + 'static {
    /// All trades in `from_us..to_us`, by id.
    ///
    /// # Errors
    /// Why they are not to be had, in a sentence.
    async fn trades(&self, source: &Source, from_us: u64, to_us: u64)
    -> Result<Vec<Trade>, String>;

    /// What each venue lists to be traded now, or why it is not known.
    async fn pairs(&self) -> BTreeMap<VenueId, Result<BTreeSet<Symbol>, String>> {
        BTreeMap::new()
    }
}

/// What the venues that are connected from here say, each of its own sources.
pub struct Histories(pub BTreeMap<VenueId, VenueHistory>);

#[async_trait]
impl History for Histories {
    async fn trades(&self, source: &Source, from: u64, to: u64) -> Result<Vec<Trade>, String> {
        match self.0.get(&source.venue) {
            Some(history) => history.trades(source, from, to).await,
            None => Err(format!("no venue is configured to ask about {source}")),
        }
    }

    async fn pairs(&self) -> BTreeMap<VenueId, Result<BTreeSet<Symbol>, String>> {
        let asked =
            self.0.iter().map(|(venue, history)| async { (*venue, history.listed().await) });
        join_all(asked).await.into_iter().collect()
    }
}

/// A venue's, in the same line as the requests that repair its stream.
pub struct VenueHistory {
    rest: Arc<RestClient>,
    adapter: Mutex<Adapter>,
}

struct Adapter {
    venue: Box<dyn Venue>,
    /// Pairs whose precision it has learnt.
    known: BTreeSet<Symbol>,
}

impl VenueHistory {
    pub fn new(venue: Box<dyn Venue>, rest: Arc<RestClient>) -> Self {
        Self { rest, adapter: Mutex::new(Adapter { venue, known: BTreeSet::new() }) }
    }

    async fn learn(&self, symbol: &Symbol) -> Result<(), String> {
        let path = {
            let adapter = self.adapter();
            if adapter.known.contains(symbol) {
                return Ok(());
            }
            adapter.venue.instrument_path(symbol)
        };
        let body = self.rest.listing(&path).await.map_err(|error| error.to_string())?.body;
        let mut adapter = self.adapter();
        let instruments = adapter.venue.decode_instruments(symbol, &body);
        for instrument in instruments.map_err(|error| error.to_string())? {
            adapter.known.insert(instrument.symbol.clone());
            adapter.venue.learn(instrument);
        }
        let known = adapter.known.contains(symbol);
        known.then_some(()).ok_or_else(|| format!("the venue lists no {symbol}"))
    }

    async fn listed(&self) -> Result<BTreeSet<Symbol>, String> {
        let path = self.adapter().venue.pairs_path();
        let body = self.rest.listing(path).await.map_err(|error| error.to_string())?.body;
        let pairs = self.adapter().venue.decode_pairs(&body).map_err(|error| error.to_string())?;
        let trading = pairs.into_iter().filter(|pair| pair.status == PairStatus::Trading);
        Ok(trading.map(|pair| pair.symbol).collect())
    }

    fn adapter(&self) -> MutexGuard<'_, Adapter> {
        self.adapter.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait]
impl History for VenueHistory {
    async fn trades(
        &self,
        source: &Source,
        from_us: u64,
        to_us: u64,
    ) -> Result<Vec<Trade>, String> {
        let symbol = &source.symbol;
        self.learn(symbol).await?;
        let mut trades: Vec<Trade> = Vec::new();
        let mut from = Cursor { at_us: from_us, id: None };
        for _ in 0..PAGES_MAX {
            let path = self.adapter().venue.trades_path(symbol, from);
            let path = path.ok_or_else(|| format!("{source} is not listed by time"))?;
            let response = self.rest.get(symbol.as_str(), &path).await;
            let body = response.map_err(|error| error.to_string())?.body;
            let page = self.adapter().venue.decode_trades(symbol, &body);
            let page = page.map_err(|error| error.to_string())?;
            if page.unreadable > 0 {
                return Err(format!("the venue's history of {source} has unreadable rows there"));
            }
            let over = page.trades.iter().any(|trade| trade.at_us >= to_us);
            let last = trades.last().map(|trade| trade.id);
            let new = page.trades.into_iter().filter(|trade| last.is_none_or(|id| trade.id > id));
            trades.extend(new.filter(|trade| (from_us..to_us).contains(&trade.at_us)));
            if over {
                return Ok(trades);
            }
            match page.next.filter(|next| *next > from) {
                Some(next) => from = next,
                // The list may trail the market, so its end is not the end of the trades there.
                None => return Err(format!("{source} is not listed beyond that time yet")),
            }
        }
        Err(format!("{source} has more than {PAGES_MAX} pages of trades there"))
    }
}
