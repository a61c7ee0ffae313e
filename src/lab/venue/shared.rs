//! The state that the simulator's listeners and sessions share: markets, rate limits, faults and counters.

use super::VenueSimulatorSettings;
use super::limits::VenueRateLimiter;
use super::market::{FaultError, SimulatedMarket};
use super::pair::PairName;
use super::schedule::seeded_hash;
use super::tape::BookRecording;
use crate::protocol::{
    Exchange, RestFault, RestRoute, VenueFault, VenueFaultCounts, VenueFaultResponse,
    VenueSentCounts, VenueStatus,
};
use axum::http::StatusCode;
use cryptorun_core::types::symbol::Symbol;
use cryptorun_platform::clock::{BootTime, Clock};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

/// The maximum number of active timed faults. The oldest is dropped when another is added.
const TIMED_FAULTS_MAX: usize = 64;

const LAG_MAX_MS: u64 = 86_400_000;

/// A connection's client name and venue, taken from its URL.
pub struct SimulatorClient {
    pub name: Option<String>,
    pub exchange: Exchange,
}

impl SimulatorClient {
    /// Returns whether this client matches a fault's [`client`](VenueFault::client) filter.
    pub fn matches_filter(&self, filter: Option<&str>) -> bool {
        let Some(filter) = filter else { return true };
        let (name, venue) = filter.split_once('/').unwrap_or((filter, self.exchange.name()));
        self.name.as_deref() == Some(name) && self.exchange.name() == venue
    }
}

/// The extractor through which an HTTP handler receives the simulator's state.
pub type SharedState = axum::extract::State<Arc<SimulatorState>>;

pub struct SimulatorState {
    pub name: String,
    pub seed: u64,
    started: BootTime,
    pub clock: Arc<dyn Clock>,
    markets: [Arc<SimulatedMarket>; Exchange::ALL.len()],
    pub limits: VenueRateLimiter,
    connections: AtomicUsize,
    connections_total: AtomicU64,
    /// Timed faults, each with its end time. They also apply to connections that are opened later.
    timed_faults: Mutex<Vec<(VenueFault, BootTime)>>,
    pub counters: Counters,
    /// Since when OKX has had another funding interval, and its length, in milliseconds.
    pub funding_interval: OnceLock<(u64, u64)>,
    requests: Mutex<BTreeMap<String, u64>>,
}

/// A guard that counts a connection as open until it is dropped.
pub struct OpenConnectionGuard<'a> {
    shared: &'a SimulatorState,
    /// The connection id in Kraken's status message.
    pub connection_id: u64,
}

impl<'a> OpenConnectionGuard<'a> {
    pub fn new(shared: &'a SimulatorState) -> Self {
        shared.connections.fetch_add(1, Ordering::Relaxed);
        let nth = shared.connections_total.fetch_add(1, Ordering::Relaxed);
        // Imitate Kraken's connection ids, which are large and unordered. Keep only 53 bits, so that every JSON parser
        // can represent the id exactly.
        Self { shared, connection_id: seeded_hash(shared.seed, 10, nth) >> 11 }
    }
}

impl Drop for OpenConnectionGuard<'_> {
    fn drop(&mut self) {
        self.shared.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Counters since the simulator started, reported by `GET /status`.
#[derive(Default)]
pub struct Counters {
    pub book: AtomicU64,
    pub trade: AtomicU64,
    pub heartbeat: AtomicU64,
    pub response: AtomicU64,
    pub faults_injected: AtomicU64,
    pub book_frames_dropped: AtomicU64,
    pub trade_frames_dropped: AtomicU64,
    pub trades_dropped: AtomicU64,
    pub checksums_corrupted: AtomicU64,
    pub frames_mangled: AtomicU64,
    pub frames_stalled: AtomicU64,
    pub disconnected: AtomicU64,
    pub slow_readers: AtomicU64,
}

impl Counters {
    pub fn add(counter: &AtomicU64, by: u64) {
        counter.fetch_add(by, Ordering::Relaxed);
    }
}

impl SimulatorState {
    /// Creates the markets. The recordings in `tapes` replace Kraken's generated books.
    pub fn new(settings: VenueSimulatorSettings, mut tapes: Vec<Option<BookRecording>>) -> Self {
        let VenueSimulatorSettings { name, seed, shape, clock, .. } = settings;
        let market = |exchange| {
            let tapes =
                if exchange == Exchange::Kraken { std::mem::take(&mut tapes) } else { vec![] };
            Arc::new(SimulatedMarket::new(exchange, shape, seed, tapes, clock.clone()))
        };
        Self {
            name,
            seed,
            started: clock.boot(),
            markets: Exchange::ALL.map(market),
            limits: VenueRateLimiter::new(clock.clone()),
            clock,
            connections: AtomicUsize::new(0),
            connections_total: AtomicU64::new(0),
            timed_faults: Mutex::new(Vec::new()),
            counters: Counters::default(),
            funding_interval: OnceLock::new(),
            requests: Mutex::default(),
        }
    }

    pub fn market(&self, exchange: Exchange) -> &Arc<SimulatedMarket> {
        &self.markets[exchange as usize]
    }

    /// Returns the number of requests for the route, including this one.
    pub fn count_request(&self, exchange: Exchange, route: &str) -> u64 {
        let mut requests = self.requests.lock().unwrap_or_else(PoisonError::into_inner);
        let count = requests.entry(format!("{} {route}", exchange.name())).or_default();
        *count += 1;
        *count
    }

    /// Returns the active faults of a venue's route, each with its lag in microseconds.
    pub fn rest_faults(&self, exchange: Exchange, of: RestRoute) -> Vec<(RestFault, u64)> {
        let active = |(fault, until): &(VenueFault, BootTime)| match *fault {
            VenueFault::Rest { venue, kind, route, ms, lag_ms }
                if venue == exchange && route.is_none_or(|it| it == of) =>
            {
                let lasted_ms = ms.saturating_sub((*until - self.clock.boot()).as_millis() as u64);
                let lag_ms = if kind == RestFault::Frozen { lasted_ms } else { lag_ms };
                Some((kind, lag_ms.min(LAG_MAX_MS) * 1_000))
            }
            _ => None,
        };
        self.timed_faults().iter().filter_map(active).collect()
    }

    /// Returns the status that Kraken reports for its system.
    pub fn kraken_status(&self) -> &'static str {
        let is_limit_only =
            |it: &(VenueFault, BootTime)| matches!(it.0, VenueFault::LimitOnly { .. });
        match () {
            () if self.market(Exchange::Kraken).is_in_maintenance() => "maintenance",
            () if self.timed_faults().iter().any(is_limit_only) => "limit_only",
            () => "online",
        }
    }

    /// Returns the time until which a stall fault withholds market data from `client`.
    pub fn stalled_until(&self, client: &SimulatorClient) -> BootTime {
        let until = |(fault, until): &(VenueFault, BootTime)| match fault {
            VenueFault::Stall { .. } if client.matches_filter(fault.client()) => Some(*until),
            _ => None,
        };
        self.timed_faults().iter().filter_map(until).max().unwrap_or_default()
    }

    /// Returns the HTTP status with which a block fault currently rejects the client's REST requests or connections.
    pub fn block_status(&self, client: &SimulatorClient, is_rest: bool) -> Option<StatusCode> {
        self.timed_faults().iter().find_map(|(fault, _)| match fault {
            VenueFault::Block { venue, status, region, rest_only, .. }
                if *venue == client.exchange
                    && client.matches_filter(region.as_deref())
                    && (is_rest || !rest_only) =>
            {
                StatusCode::from_u16(*status).ok()
            }
            _ => None,
        })
    }

    /// Returns the HTTP status with which a funding venue currently rejects all requests.
    pub fn funding_block_status(&self, name: &str) -> Option<StatusCode> {
        self.timed_faults().iter().find_map(|(fault, _)| match fault {
            VenueFault::BlockFunding { venue, status, .. } if venue == name => {
                StatusCode::from_u16(*status).ok()
            }
            _ => None,
        })
    }

    /// Returns the delay that a fault currently adds to a venue's subscription requests.
    pub fn ack_delay(&self, exchange: Exchange) -> Option<Duration> {
        self.timed_faults().iter().find_map(|(fault, _)| match fault {
            VenueFault::LateAcks { venue, delay_ms, .. } if *venue == exchange => {
                Some(Duration::from_millis(*delay_ms))
            }
            _ => None,
        })
    }

    /// Returns the faults that delay a venue's frames, each with its end.
    pub fn frame_delays(&self, exchange: Exchange) -> Vec<(VenueFault, BootTime)> {
        let is_delay =
            |it: &VenueFault| matches!(it, VenueFault::Delay { venue, .. } if *venue == exchange);
        self.timed_faults().iter().filter(|it| is_delay(&it.0)).cloned().collect()
    }

    pub fn inject_fault(&self, fault: VenueFault) -> Result<VenueFaultResponse, FaultError> {
        Counters::add(&self.counters.faults_injected, 1);
        tracing::info!(venue = self.name, ?fault, "fault ordered");
        let connections = self.connections.load(Ordering::Relaxed);
        match &fault {
            VenueFault::Maintenance { venue, ms } => self.market(*venue).begin_maintenance(*ms),
            VenueFault::Quiet { venue, ms } => self.market(*venue).pause_trades(*ms),
            VenueFault::Surge { factor, ms } => {
                self.markets.iter().for_each(|it| it.begin_surge(*factor, *ms))
            }
            VenueFault::RateLimit { venue, ms, ban } => {
                self.limits.throttle(*venue, Duration::from_millis(*ms), *ban);
            }
            VenueFault::Pair { venue, symbol, kind, ms } => {
                self.market(*venue).begin_pair_fault(symbol, *kind, *ms)?;
            }
            VenueFault::SkipIds { venue, symbol, ids } => {
                self.market(*venue).skip_ids(symbol, *ids)?;
            }
            VenueFault::List { symbols, venue } => {
                for symbol in parse_symbols(symbols)? {
                    self.markets_of(*venue).try_for_each(|market| market.list(&symbol))?;
                }
            }
            VenueFault::Delist { symbols, venue } => self.delist(symbols, *venue)?,
            VenueFault::AddressLimit { venue, ms } => {
                self.limits.limit_address(*venue, Duration::from_millis(*ms));
            }
            VenueFault::FundingInterval { seconds } => {
                self.funding_interval
                    .get_or_init(|| (self.clock.wall().0, u64::from(seconds.get()) * 1_000));
            }
            VenueFault::LateAcks { ms, .. }
            | VenueFault::Rest { ms, .. }
            | VenueFault::BlockFunding { ms, .. } => self.add_timed_fault(&fault, *ms),
            VenueFault::Delay { venue, ms, .. } => {
                self.add_timed_fault(&fault, *ms);
                self.market(*venue).relay_fault(fault.clone());
            }
            VenueFault::Block { status, .. } if !(400..600).contains(status) => {
                return Err(FaultError::NotAnErrorStatus(*status));
            }
            _ => {
                if let VenueFault::Stall { ms, .. }
                | VenueFault::Block { ms, .. }
                | VenueFault::LimitOnly { ms } = &fault
                {
                    self.add_timed_fault(&fault, *ms);
                }
                self.markets.iter().for_each(|market| market.relay_fault(fault.clone()));
            }
        }
        Ok(VenueFaultResponse { connections })
    }

    /// Delists all of `symbols`, or none if one of them is listed at none of the venues.
    fn delist(&self, symbols: &[String], venue: Option<Exchange>) -> Result<(), FaultError> {
        let symbols = parse_symbols(symbols)?;
        let is_unknown = |symbol: &&Symbol| {
            let name = PairName::Symbol(symbol.as_str());
            self.markets_of(venue).all(|market| market.listed(name).is_none())
        };
        if let Some(unknown) = symbols.iter().find(is_unknown) {
            return Err(FaultError::NotListed(unknown.to_string()));
        }
        for symbol in &symbols {
            self.markets_of(venue).for_each(|market| market.delist(symbol));
        }
        Ok(())
    }

    /// Returns the market of `venue`, or all markets.
    fn markets_of(&self, venue: Option<Exchange>) -> impl Iterator<Item = &Arc<SimulatedMarket>> {
        let named =
            Exchange::ALL.into_iter().filter(move |it| venue.is_none_or(|only| only == *it));
        named.map(|exchange| self.market(exchange))
    }

    fn add_timed_fault(&self, fault: &VenueFault, ms: u64) {
        let mut faults = self.timed_faults();
        if faults.len() == TIMED_FAULTS_MAX {
            faults.remove(0);
        }
        faults.push((fault.clone(), self.clock.boot() + Duration::from_millis(ms)));
    }

    /// Removes the expired timed faults and returns the rest.
    fn timed_faults(&self) -> MutexGuard<'_, Vec<(VenueFault, BootTime)>> {
        let now = self.clock.boot();
        let mut faults = self.timed_faults.lock().unwrap_or_else(PoisonError::into_inner);
        faults.retain(|(_, until)| *until > now);
        faults
    }

    pub fn status(&self) -> VenueStatus {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let counters = &self.counters;
        let pairs = self.market(Exchange::Kraken).status().into_iter();
        VenueStatus {
            name: self.name.clone(),
            seed: self.seed,
            uptime_ms: (self.clock.boot() - self.started).as_millis() as u64,
            connections: self.connections.load(Ordering::Relaxed),
            connections_total: read(&self.connections_total),
            pairs: pairs.map(|(pair, status)| (pair.symbol.to_owned(), status)).collect(),
            sent: VenueSentCounts {
                book: read(&counters.book),
                trade: read(&counters.trade),
                heartbeat: read(&counters.heartbeat),
                answer: read(&counters.response),
            },
            faults: VenueFaultCounts {
                commands: read(&counters.faults_injected),
                book_frames_dropped: read(&counters.book_frames_dropped),
                trade_frames_dropped: read(&counters.trade_frames_dropped),
                trades_dropped: read(&counters.trades_dropped),
                checksums_corrupted: read(&counters.checksums_corrupted),
                frames_bent: read(&counters.frames_mangled),
                frames_stalled: read(&counters.frames_stalled),
                disconnected: read(&counters.disconnected),
                slow_readers: read(&counters.slow_readers),
            },
            limits_exceeded: self.limits.exceeded(),
            requests: self.requests.lock().unwrap_or_else(PoisonError::into_inner).clone(),
        }
    }
}

fn parse_symbols(symbols: &[String]) -> Result<Vec<Symbol>, FaultError> {
    Ok(symbols.iter().map(|text| text.parse()).collect::<Result<_, _>>()?)
}
