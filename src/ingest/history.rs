//! A venue's REST history: the last resort for filling a gap, the authority when regions disagree, and the source of
//! fetched candles and trades.

mod candle_pages;
mod walk;

pub use walk::TradeWalk;

use super::candles::{CandlePage, CandleRequest, OtherCandles};
use super::rest::{Priority, RestClient, RestError};
use super::tickers::{VenueMarket, read_market};
use super::venue::{DecodeError, Paging, TradeCursor, TradePage, VenueAdapter};
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::wire::RestLimit;

use super::ids::IdSet;
use super::model::{IdRange, Source, Symbol, Trade, VenueId};
use super::sequence::SHORT_GAP_MAX_US;
use super::series::{in_series_of, is_out_of_order, venue_id};

/// The maximum number of pages fetched for one time range. A page holds a thousand trades, so needing more pages for a
/// one-minute range is treated as an error.
const PAGES_MAX: usize = 20;

/// The maximum number of requests in a binary search for an id at a venue that pages by time.
const SEARCH_STEPS_MAX: usize = 48;
/// The search pages forward instead of bisecting when the id is at most this many pages ahead.
const FORWARD_PAGES_MAX: u64 = 3;
/// If a trade has a requested id but is more than this much later than the expected times, it is a different trade: the
/// venue restarted its numbering and reused the id.
const SERIES_TIME_TOLERANCE_US: Micros = Micros::SECOND;

/// Why a venue's history could not serve a request.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    #[error(transparent)]
    Rest(#[from] RestError),
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error("no venue is configured to ask about {0}")]
    NoVenue(Source),
    #[error("the venue lists no {0}")]
    UnknownPair(Symbol),
    #[error("the venue cannot list {0} by time")]
    NotListedByTime(Source),
    #[error("{0} is not listed beyond that time yet")]
    NotListedYet(Source),
    #[error("trade {0} of {1} was not found in {SEARCH_STEPS_MAX} requests")]
    TradeNotFound(TradeId, Source),
    #[error("the venue's history of {0} has unreadable rows there")]
    UnreadableRows(Source),
    #[error("{0} has more than {PAGES_MAX} pages of trades there")]
    TooManyPages(Source),
    /// A trade history that does not use REST, such as a simulated history, is unavailable.
    #[error("{0}")]
    Unavailable(&'static str),
}

impl HistoryError {
    /// Returns whether the venue is unreachable or overloaded, as opposed to unable to serve this request.
    pub fn is_temporary(&self) -> bool {
        // Kraken's and OKX's codes for their own faults, which they send with status 200.
        const OUTAGES: [&str; 4] = ["EService", "EGeneral:Internal", "EGeneral:Temporary", "500"];
        match self {
            Self::Rest(RestError::Status { status, .. }) => !matches!(status, 400 | 404),
            Self::Rest(_) | Self::Unavailable(_) | Self::Decode(DecodeError::NotJson { .. }) => {
                true
            }
            Self::Decode(DecodeError::ErrorResponse { reason }) => {
                OUTAGES.iter().any(|code| reason.starts_with(code))
            }
            _ => false,
        }
    }
}

/// A venue's response to a request for a range of ids.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ListedTrades {
    pub trades: Vec<Trade>,
    /// The requested ids that the response accounts for: the venue has no trades with these ids other than those in
    /// `trades`. Empty if the venue's list does not reach the requested range.
    pub covered_ids: IdSet,
    /// The ids in `covered_ids` that the venue never assigned to a trade.
    pub skipped_ids: IdSet,
}

impl ListedTrades {
    /// Returns what a page shows about `ids`, whose trades happened by `until_us`.
    pub fn on_page(mut page: TradePage, paging: Paging, ids: IdRange, until_us: Micros) -> Self {
        page.trades = page.trades.into_iter().map(|trade| in_series_of(ids.first, trade)).collect();
        let latest_us = until_us.saturating_add(SERIES_TIME_TOLERANCE_US);
        if page.trades.iter().any(|trade| ids.contains(trade.id) && trade.at_us > latest_us) {
            return Self::default();
        }
        let (first, last) =
            (page.trades.first().map(|it| it.id), page.trades.last().map(|it| it.id));
        let listed = match (paging, first.zip(last)) {
            // When paging backwards, a full page says nothing about ids below its first trade. A shorter page has
            // reached the start of the venue's history, and is handled below. The lowest rows may be unreadable.
            (Paging::Backwards(_), Some((first, last))) if page.next.is_some() => {
                IdSet::span(first.saturating_sub(page.unreadable_rows as u64), last)
            }
            (_, Some((_, last))) => IdSet::span(TradeId::ZERO, last),
            (_, None) if page.extends_beyond(ids, paging) => IdSet::span(TradeId::ZERO, ids.last),
            (_, None) => IdSet::new(),
        };
        let covered_ids = IdSet::span(ids.first, ids.last).within(&listed);
        let skipped_ids = covered_ids.within(&page.skipped_ids());
        page.trades.retain(|trade| ids.contains(trade.id));
        Self { trades: page.trades, covered_ids, skipped_ids }
    }
}

#[async_trait]
pub trait TradeHistory: Send + Sync + 'static {
    /// Returns all trades in `from_us..to_us` with the venue's ids.
    async fn trades(
        &self,
        source: &Source,
        from_us: Micros,
        to_us: Micros,
    ) -> Result<Vec<Trade>, HistoryError>;

    /// Returns one page of the trades with these ids, which happened within `times_us`.
    async fn trades_by_id(
        &self,
        source: &Source,
        ids: IdRange,
        times_us: RangeInclusive<Micros>,
    ) -> Result<ListedTrades, HistoryError>;

    /// Returns the final candles of one page. Intervals without a candle may take three more requests to prove.
    async fn candles(
        &self,
        source: &Source,
        _request: CandleRequest,
        _priority: Priority,
    ) -> Result<CandlePage, HistoryError> {
        Err(HistoryError::NoVenue(source.clone()))
    }

    /// Advances `walk` by one request, and returns the trades that it found, except those in `stored`. If the call
    /// fails or is cancelled, `walk` is unchanged.
    async fn walk_trades(
        &self,
        source: &Source,
        _walk: &mut TradeWalk,
        _stored: &IdSet,
    ) -> Result<Vec<Trade>, HistoryError> {
        Err(HistoryError::NoVenue(source.clone()))
    }

    /// Returns a venue's pairs with their status and, if `with_turnover` is set, their turnover.
    async fn market(
        &self,
        _venue: VenueId,
        _with_turnover: bool,
    ) -> Result<VenueMarket, HistoryError> {
        Err(HistoryError::Unavailable("this venue has no list of pairs"))
    }

    /// Returns the pace of requests to a venue, if its refusals have lowered it.
    fn rest_limit(&self, _venue: VenueId) -> Option<RestLimit> {
        None
    }
}

/// Routes each request to the trade history of the source's venue.
pub struct VenueHistories(pub BTreeMap<VenueId, Arc<dyn TradeHistory>>);

impl VenueHistories {
    fn history_for(&self, source: &Source) -> Result<&Arc<dyn TradeHistory>, HistoryError> {
        self.0.get(&source.venue).ok_or_else(|| HistoryError::NoVenue(source.clone()))
    }
}

#[async_trait]
impl TradeHistory for VenueHistories {
    async fn trades(
        &self,
        source: &Source,
        from: Micros,
        to: Micros,
    ) -> Result<Vec<Trade>, HistoryError> {
        self.history_for(source)?.trades(source, from, to).await
    }

    async fn trades_by_id(
        &self,
        source: &Source,
        ids: IdRange,
        times_us: RangeInclusive<Micros>,
    ) -> Result<ListedTrades, HistoryError> {
        self.history_for(source)?.trades_by_id(source, ids, times_us).await
    }

    async fn candles(
        &self,
        source: &Source,
        request: CandleRequest,
        priority: Priority,
    ) -> Result<CandlePage, HistoryError> {
        self.history_for(source)?.candles(source, request, priority).await
    }

    async fn walk_trades(
        &self,
        source: &Source,
        walk: &mut TradeWalk,
        stored: &IdSet,
    ) -> Result<Vec<Trade>, HistoryError> {
        self.history_for(source)?.walk_trades(source, walk, stored).await
    }

    async fn market(
        &self,
        venue: VenueId,
        with_turnover: bool,
    ) -> Result<VenueMarket, HistoryError> {
        let disabled =
            HistoryError::Unavailable("the venue is disabled in this region's worker.yaml");
        self.0.get(&venue).ok_or(disabled)?.market(venue, with_turnover).await
    }

    fn rest_limit(&self, venue: VenueId) -> Option<RestLimit> {
        self.0.get(&venue)?.rest_limit(venue)
    }
}

/// One venue's trade history. It shares the REST rate limit with the feed.
pub struct VenueHistory {
    rest: Arc<RestClient>,
    adapter: Mutex<Adapter>,
    /// The candles of other intervals that recent pages were compared with, and when they were fetched.
    other_candles: Mutex<BTreeMap<(Symbol, u64), (WallTime, OtherCandles)>>,
}

struct Adapter {
    venue: Box<dyn VenueAdapter>,
    /// Pairs whose precision the adapter has loaded.
    loaded_symbols: BTreeSet<Symbol>,
}

impl VenueHistory {
    pub fn new(venue: Box<dyn VenueAdapter>, rest: Arc<RestClient>) -> Self {
        let adapter = Mutex::new(Adapter { venue, loaded_symbols: BTreeSet::new() });
        Self { rest, adapter, other_candles: Mutex::default() }
    }

    async fn load_instrument(
        &self,
        symbol: &Symbol,
        priority: Priority,
    ) -> Result<(), HistoryError> {
        let path = {
            let adapter = self.adapter();
            if adapter.loaded_symbols.contains(symbol) {
                return Ok(());
            }
            adapter.venue.instrument_path(symbol)
        };
        // The list of all pairs is requested once, but a request for each pair must not overtake live repairs.
        let is_shared = priority == Priority::Listing || path == self.adapter().venue.pairs_path();
        let body = match is_shared {
            true => self.rest.cached_listing(&path).await?.body,
            false => self.rest.get(priority, "", &path).await?.body,
        };
        let mut adapter = self.adapter();
        for instrument in adapter.venue.decode_instruments(symbol, &body)? {
            adapter.loaded_symbols.insert(instrument.symbol.clone());
            adapter.venue.set_instrument(instrument);
        }
        let known = adapter.loaded_symbols.contains(symbol);
        known.then_some(()).ok_or_else(|| HistoryError::UnknownPair(symbol.clone()))
    }

    async fn fetch_page(
        &self,
        source: &Source,
        from: TradeCursor,
        priority: Priority,
    ) -> Result<TradePage, HistoryError> {
        let symbol = &source.symbol;
        let path = self.adapter().venue.trades_path(symbol, from);
        let path = path.ok_or_else(|| HistoryError::NotListedByTime(source.clone()))?;
        let body = self.rest.get(priority, symbol.as_str(), &path).await?.body;
        Ok(self.adapter().venue.decode_trades(symbol, &body)?)
    }

    async fn latest_trades(
        &self,
        symbol: &Symbol,
        priority: Priority,
    ) -> Result<TradePage, HistoryError> {
        self.load_instrument(symbol, priority).await?;
        let path = self.adapter().venue.latest_trades_path(symbol);
        let body = self.rest.get(priority, symbol.as_str(), &path).await?.body;
        Ok(self.adapter().venue.decode_trades(symbol, &body)?)
    }

    /// Binary-searches by time for the page of trades that contains the venue's trade id `wanted`. If no page contains
    /// that id, returns the last page before it.
    async fn search_page_by_id(
        &self,
        source: &Source,
        wanted: TradeId,
        times_us: &RangeInclusive<Micros>,
        priority: Priority,
    ) -> Result<TradePage, HistoryError> {
        let at = |at_us| TradeCursor { at_us, id: None };
        // Invariant: the page at `early` does not begin after the wanted trade.
        let (mut early, mut late_us) = (at(*times_us.start()), *times_us.end());
        let mut from = early;
        for _ in 0..SEARCH_STEPS_MAX {
            let mut page = self.fetch_page(source, from, priority).await?;
            // The venue may have restarted its trade numbering within this page. Keep only the run of trades whose ids
            // are closest to the wanted id.
            page.trades.sort_by_key(|trade| (trade.at_us, trade.id));
            let runs =
                page.trades.chunk_by(|a, b| !is_out_of_order(a.id_and_time(), b.id_and_time()));
            let distance = |run: &&[Trade]| run.iter().map(|trade| trade.id.abs_diff(wanted)).min();
            page.trades = runs.min_by_key(distance).unwrap_or_default().to_vec();
            page.trades.sort_by_key(|trade| trade.id);
            let ends = page.trades.first().zip(page.trades.last()).map(|(a, b)| (a.id, b.id));
            let mut is_near = false;
            match (ends, page.next.filter(|next| *next > early)) {
                (Some((first, last)), Some(next)) if last < wanted => {
                    is_near = wanted - last <= FORWARD_PAGES_MAX * (last - first + 1);
                    early = next;
                }
                (Some((first, _)), _) if first <= wanted => return Ok(page),
                _ if from == early => return Ok(page),
                _ => late_us = from.at_us,
            }
            let span_us = late_us.saturating_sub(early.at_us);
            from = if is_near || span_us < Micros::SECOND {
                early
            } else {
                at(early.at_us + span_us / 2)
            };
        }
        Err(HistoryError::TradeNotFound(wanted, source.clone()))
    }

    fn adapter(&self) -> MutexGuard<'_, Adapter> {
        self.adapter.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait]
impl TradeHistory for VenueHistory {
    async fn trades(
        &self,
        source: &Source,
        from_us: Micros,
        to_us: Micros,
    ) -> Result<Vec<Trade>, HistoryError> {
        let symbol = &source.symbol;
        self.load_instrument(symbol, Priority::Listing).await?;
        let mut trades: Vec<Trade> = Vec::new();
        let mut from = TradeCursor { at_us: from_us, id: None };
        for _ in 0..PAGES_MAX {
            let page = self.fetch_page(source, from, Priority::GapRepair).await?;
            if page.unreadable_rows > 0 {
                return Err(HistoryError::UnreadableRows(source.clone()));
            }
            let is_past_end = page.trades.iter().any(|trade| trade.at_us >= to_us);
            let last = trades.last().map(|trade| trade.id);
            let new = page.trades.into_iter().filter(|trade| last.is_none_or(|id| trade.id > id));
            trades.extend(new.filter(|trade| (from_us..to_us).contains(&trade.at_us)));
            if is_past_end {
                return Ok(trades);
            }
            match page.next.filter(|next| *next > from) {
                Some(next) => from = next,
                // The REST list may lag behind the market, so later trades may exist beyond its end.
                None => return Err(HistoryError::NotListedYet(source.clone())),
            }
        }
        Err(HistoryError::TooManyPages(source.clone()))
    }

    /// Fetches the trades with one request if the venue pages by id, or with a binary search if the venue pages by
    /// time.
    async fn trades_by_id(
        &self,
        source: &Source,
        ids: IdRange,
        times_us: RangeInclusive<Micros>,
    ) -> Result<ListedTrades, HistoryError> {
        self.load_instrument(&source.symbol, Priority::Listing).await?;
        let paging = self.adapter().venue.capabilities().paging;
        let is_long = times_us.end().saturating_sub(*times_us.start()) > SHORT_GAP_MAX_US
            && ids.count() > paging.page_size();
        let priority = if is_long { Priority::LongGap } else { Priority::GapRepair };
        let page = match paging {
            Paging::ByTime => {
                self.search_page_by_id(source, venue_id(ids.first), &times_us, priority).await?
            }
            Paging::Forwards(_) | Paging::Backwards(_) => {
                self.fetch_page(source, paging.cursor(ids, *times_us.start()), priority).await?
            }
        };
        // An empty page counts only while the venue lists the pair's other trades. Otherwise its lists may be failing.
        if page.trades.is_empty()
            && page.extends_beyond(ids, paging)
            && self.latest_trades(&source.symbol, priority).await?.trades.is_empty()
        {
            return Ok(ListedTrades::default());
        }
        Ok(ListedTrades::on_page(page, paging, ids, *times_us.end()))
    }

    async fn candles(
        &self,
        source: &Source,
        request: CandleRequest,
        priority: Priority,
    ) -> Result<CandlePage, HistoryError> {
        self.candle_page(source, request, priority).await
    }

    async fn walk_trades(
        &self,
        source: &Source,
        walk: &mut TradeWalk,
        stored: &IdSet,
    ) -> Result<Vec<Trade>, HistoryError> {
        let symbol = &source.symbol;
        self.load_instrument(symbol, Priority::Bulk).await?;
        let paging = self.adapter().venue.capabilities().paging;
        let page = match walk.cursor(paging) {
            Some(from) => self.fetch_page(source, from, Priority::Bulk).await?,
            None => self.latest_trades(symbol, Priority::Bulk).await?,
        };
        if page.unreadable_rows > 0 {
            return Err(HistoryError::UnreadableRows(source.clone()));
        }
        walk.advance(paging, page, stored).ok_or_else(|| HistoryError::TooManyPages(source.clone()))
    }

    async fn market(
        &self,
        venue: VenueId,
        with_turnover: bool,
    ) -> Result<VenueMarket, HistoryError> {
        let path = self.adapter().venue.pairs_path();
        let list = self.rest.cached_listing(path).await?.body;
        let pairs = self.adapter().venue.decode_pairs(&list)?;
        Ok(read_market(&self.rest, venue, (pairs, &list), with_turnover).await)
    }

    fn rest_limit(&self, _venue: VenueId) -> Option<RestLimit> {
        self.rest.rest_limit()
    }
}
