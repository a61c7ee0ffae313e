//! A venue's own list of trades, by REST: the last resort for a hole, and the arbiter between regions.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use futures_util::future::join_all;

use super::model::{IdRange, PairStatus, Source, Symbol, Trade, VenueId};
use super::rest::RestClient;
use super::venue::{Cursor, TradePage, Venue};

/// A page holds a thousand trades; a minute with more than twenty of them is a mistake.
const PAGES_MAX: usize = 20;

/// Requests to find an id at a venue that lists by time; each halves the span.
const SEARCH_STEPS_MAX: usize = 48;
/// An id that is at most this many pages ahead is reached by paging.
const NEAR_PAGES: u64 = 3;

/// A venue's answer about a range of ids.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ListedTrades {
    pub trades: Vec<Trade>,
    /// The venue has no other trade of the range up to this id.
    pub answered_to: u64,
}

#[async_trait]
pub trait History: Send + Sync + 'static {
    /// All trades in `from_us..to_us`, by id.
    ///
    /// # Errors
    /// Why they are not to be had, in a sentence.
    async fn trades(&self, source: &Source, from_us: u64, to_us: u64)
    -> Result<Vec<Trade>, String>;

    /// Returns the first page of the trades with these ids, which happened within `times_us`.
    ///
    /// # Errors
    /// Why the venue gave no usable answer, in a sentence.
    async fn trades_by_id(
        &self,
        source: &Source,
        ids: IdRange,
        times_us: RangeInclusive<u64>,
    ) -> Result<ListedTrades, String>;

    /// What each venue lists to be traded now, or why it is not known.
    async fn pairs(&self) -> BTreeMap<VenueId, Result<BTreeSet<Symbol>, String>> {
        BTreeMap::new()
    }
}

/// What the venues that are connected from here say, each of its own sources.
pub struct Histories(pub BTreeMap<VenueId, Arc<dyn History>>);

#[async_trait]
impl History for Histories {
    async fn trades(&self, source: &Source, from: u64, to: u64) -> Result<Vec<Trade>, String> {
        match self.0.get(&source.venue) {
            Some(history) => history.trades(source, from, to).await,
            None => Err(format!("no venue is configured to ask about {source}")),
        }
    }

    async fn trades_by_id(
        &self,
        source: &Source,
        ids: IdRange,
        times_us: RangeInclusive<u64>,
    ) -> Result<ListedTrades, String> {
        match self.0.get(&source.venue) {
            Some(history) => history.trades_by_id(source, ids, times_us).await,
            None => Err(format!("no venue is configured to ask about {source}")),
        }
    }

    async fn pairs(&self) -> BTreeMap<VenueId, Result<BTreeSet<Symbol>, String>> {
        let asked = self.0.values().map(|history| history.pairs());
        join_all(asked).await.into_iter().flatten().collect()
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

    async fn page(&self, source: &Source, from: Cursor) -> Result<TradePage, String> {
        let symbol = &source.symbol;
        let path = self.adapter().venue.trades_path(symbol, from);
        let path = path.ok_or_else(|| format!("the venue cannot list {source} by time"))?;
        let response = self.rest.get(symbol.as_str(), &path).await;
        let body = response.map_err(|error| error.to_string())?.body;
        self.adapter().venue.decode_trades(symbol, &body).map_err(|error| error.to_string())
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
            let page = self.page(source, from).await?;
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

    /// A venue that lists by id answers the first request. One that lists by time is searched by bisection.
    async fn trades_by_id(
        &self,
        source: &Source,
        ids: IdRange,
        times_us: RangeInclusive<u64>,
    ) -> Result<ListedTrades, String> {
        self.learn(&source.symbol).await?;
        let at = |at_us| Cursor { at_us, id: Some(ids.first) };
        // A page from `early` cannot begin after the wanted trade.
        let (mut early, mut late_us) = (at(*times_us.start()), *times_us.end());
        let mut from = early;
        for _ in 0..SEARCH_STEPS_MAX {
            let mut page = self.page(source, from).await?;
            let ends = page.trades.first().zip(page.trades.last()).map(|(a, b)| (a.id, b.id));
            let mut is_near = false;
            match ends {
                Some((first, last))
                    if last >= ids.first && (first <= ids.first || from == early) =>
                {
                    page.trades.retain(|trade| ids.contains(trade.id));
                    return Ok(ListedTrades {
                        trades: page.trades,
                        answered_to: last.min(ids.last),
                    });
                }
                Some((first, last)) if last < ids.first => {
                    let Some(next) = page.next.filter(|next| *next > early) else { break };
                    is_near = ids.first - last <= NEAR_PAGES * (last - first + 1);
                    early = next;
                }
                _ if from == early => break,
                _ => late_us = from.at_us,
            }
            let span_us = late_us.saturating_sub(early.at_us);
            from =
                if is_near || span_us < 1_000_000 { early } else { at(early.at_us + span_us / 2) };
        }
        Err(format!("the venue does not list trade {} of {source} yet", ids.first))
    }

    async fn pairs(&self) -> BTreeMap<VenueId, Result<BTreeSet<Symbol>, String>> {
        let venue = self.adapter().venue.capabilities().venue;
        BTreeMap::from([(venue, self.listed().await)])
    }
}
