//! The state that the simulator's listeners and sessions share: markets, rate limits, faults and counters.

use super::VenueSettings;
use super::limits::Limits;
use super::market::Market;
use super::schedule::mix;
use super::tape::Tape;
use crate::protocol::{
    Exchange, VenueFault, VenueFaultAnswer, VenueFaultCounts, VenueSent, VenueStatus,
};
use axum::http::StatusCode;
use cryptorun_platform::clock::{BootTime, Clock};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The maximum number of active timed faults. The oldest is dropped when another is added.
const LASTING_MAX: usize = 64;

/// A connection's client name and venue, taken from its URL.
pub struct Client {
    pub name: Option<String>,
    pub exchange: Exchange,
}

impl Client {
    /// Returns whether this client matches a fault's [`client`](VenueFault::client) filter.
    pub fn is_called(&self, asked: Option<&str>) -> bool {
        let Some(asked) = asked else { return true };
        let (name, venue) = asked.split_once('/').unwrap_or((asked, self.exchange.name()));
        self.name.as_deref() == Some(name) && self.exchange.name() == venue
    }
}

pub struct Shared {
    pub name: String,
    pub seed: u64,
    started: BootTime,
    pub clock: Arc<dyn Clock>,
    markets: [Arc<Market>; Exchange::ALL.len()],
    pub limits: Limits,
    connections: AtomicUsize,
    connections_total: AtomicU64,
    /// Timed faults, each with its end time. They also apply to connections that are opened later.
    lasting: Mutex<Vec<(VenueFault, BootTime)>>,
    pub counters: Counters,
}

/// A guard that counts a connection as open until it is dropped.
pub struct Open<'a> {
    shared: &'a Shared,
    /// The connection id in Kraken's status message.
    pub number: u64,
}

impl<'a> Open<'a> {
    pub fn new(shared: &'a Shared) -> Self {
        shared.connections.fetch_add(1, Ordering::Relaxed);
        let nth = shared.connections_total.fetch_add(1, Ordering::Relaxed);
        // Kraken's connection ids are large and unordered. Every JSON parser can represent 53 bits exactly.
        Self { shared, number: mix(shared.seed, 10, nth) >> 11 }
    }
}

impl Drop for Open<'_> {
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
    pub answer: AtomicU64,
    pub commands: AtomicU64,
    pub book_dropped: AtomicU64,
    pub trade_dropped: AtomicU64,
    pub trades_dropped: AtomicU64,
    pub corrupted: AtomicU64,
    pub bent: AtomicU64,
    pub frames_stalled: AtomicU64,
    pub disconnected: AtomicU64,
    pub slow_readers: AtomicU64,
}

impl Counters {
    pub fn add(counter: &AtomicU64, by: u64) {
        counter.fetch_add(by, Ordering::Relaxed);
    }
}

impl Shared {
    /// Creates the markets. The recordings in `tapes` replace Kraken's generated books.
    pub fn new(settings: VenueSettings, mut tapes: Vec<Option<Tape>>) -> Self {
        let VenueSettings { name, seed, shape, clock, .. } = settings;
        let market = |exchange| {
            let tapes =
                if exchange == Exchange::Kraken { std::mem::take(&mut tapes) } else { vec![] };
            Arc::new(Market::new(exchange, shape, seed, tapes, clock.clone()))
        };
        Self {
            name,
            seed,
            started: clock.boot(),
            markets: Exchange::ALL.map(market),
            limits: Limits::new(clock.clone()),
            clock,
            connections: AtomicUsize::new(0),
            connections_total: AtomicU64::new(0),
            lasting: Mutex::new(Vec::new()),
            counters: Counters::default(),
        }
    }

    pub fn market(&self, exchange: Exchange) -> &Arc<Market> {
        &self.markets[exchange as usize]
    }

    /// Returns the time until which a stall fault withholds market data from `client`.
    pub fn stalled_until(&self, client: &Client) -> BootTime {
        let until = |(fault, until): &(VenueFault, BootTime)| match fault {
            VenueFault::Stall { .. } if client.is_called(fault.client()) => Some(*until),
            _ => None,
        };
        self.lasting().iter().filter_map(until).max().unwrap_or_default()
    }

    /// Returns the HTTP status with which a block fault currently rejects the client's REST requests or connections.
    pub fn blocked_with(&self, client: &Client, is_rest: bool) -> Option<StatusCode> {
        self.lasting().iter().find_map(|(fault, _)| match fault {
            VenueFault::Block { venue, status, region, rest_only, .. }
                if *venue == client.exchange
                    && client.is_called(region.as_deref())
                    && (is_rest || !rest_only) =>
            {
                StatusCode::from_u16(*status).ok()
            }
            _ => None,
        })
    }

    /// Returns the delay that a fault currently adds to a venue's subscription requests.
    pub fn ack_delay(&self, exchange: Exchange) -> Option<Duration> {
        self.lasting().iter().find_map(|(fault, _)| match fault {
            VenueFault::LateAcks { venue, delay_ms, .. } if *venue == exchange => {
                Some(Duration::from_millis(*delay_ms))
            }
            _ => None,
        })
    }

    /// Injects a fault. Returns the reason if the fault cannot be applied.
    pub fn fault(&self, fault: VenueFault) -> Result<VenueFaultAnswer, String> {
        Counters::add(&self.counters.commands, 1);
        tracing::info!(venue = self.name, ?fault, "fault ordered");
        let connections = self.connections.load(Ordering::Relaxed);
        match &fault {
            VenueFault::Maintenance { venue, ms } => self.market(*venue).begin_maintenance(*ms),
            VenueFault::Quiet { venue, ms } => self.market(*venue).pause_trades(*ms),
            VenueFault::RateLimit { venue, ms, ban } => {
                self.limits.throttle(*venue, Duration::from_millis(*ms), *ban);
            }
            VenueFault::Pair { venue, symbol, kind, ms } => {
                self.market(*venue).begin_pair_fault(symbol, *kind, *ms)?;
            }
            VenueFault::SkipIds { venue, symbol, ids } => {
                self.market(*venue).skip_ids(symbol, *ids)?;
            }
            VenueFault::LateAcks { ms, .. } => self.remember(&fault, *ms),
            VenueFault::Block { status, .. } if !(400..600).contains(status) => {
                return Err(format!("{status} is not an HTTP error status"));
            }
            _ => {
                if let VenueFault::Stall { ms, .. } | VenueFault::Block { ms, .. } = &fault {
                    self.remember(&fault, *ms);
                }
                self.markets.iter().for_each(|market| market.relay_fault(fault.clone()));
            }
        }
        Ok(VenueFaultAnswer { connections })
    }

    fn remember(&self, fault: &VenueFault, ms: u64) {
        let mut lasting = self.lasting();
        if lasting.len() == LASTING_MAX {
            lasting.remove(0);
        }
        lasting.push((fault.clone(), self.clock.boot() + Duration::from_millis(ms)));
    }

    /// Removes the expired timed faults and returns the rest.
    fn lasting(&self) -> MutexGuard<'_, Vec<(VenueFault, BootTime)>> {
        let now = self.clock.boot();
        let mut lasting = self.lasting.lock().unwrap_or_else(PoisonError::into_inner);
        lasting.retain(|(_, until)| *until > now);
        lasting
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
            sent: VenueSent {
                book: read(&counters.book),
                trade: read(&counters.trade),
                heartbeat: read(&counters.heartbeat),
                answer: read(&counters.answer),
            },
            faults: VenueFaultCounts {
                commands: read(&counters.commands),
                book_frames_dropped: read(&counters.book_dropped),
                trade_frames_dropped: read(&counters.trade_dropped),
                trades_dropped: read(&counters.trades_dropped),
                checksums_corrupted: read(&counters.corrupted),
                frames_bent: read(&counters.bent),
                frames_stalled: read(&counters.frames_stalled),
                disconnected: read(&counters.disconnected),
                slow_readers: read(&counters.slow_readers),
            },
            limits_exceeded: self.limits.exceeded(),
        }
    }
}
