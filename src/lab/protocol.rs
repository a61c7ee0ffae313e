//! The JSON requests and responses of a running demo's control API, and of its links and venues.
//!
//! `cryptorun lab -o json` prints these types, so fields may be added but never renamed.

pub use cryptorun_platform::supervisor::{Addresses, KillSignal, ProcessState, ProcessStatus};

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZeroU32;

/// A fault to inject into the venue simulator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "fault", rename_all = "snake_case", deny_unknown_fields)]
pub enum VenueFault {
    /// Each matching connection loses its next `frames` data frames of `channel`.
    Drop {
        channel: VenueChannel,
        frames: u32,
        client: Option<String>,
    },
    /// The next `frames` data frames are sent twice.
    Double {
        channel: VenueChannel,
        frames: u32,
        client: Option<String>,
    },
    /// Each of the next `frames` data frames is sent after its successor.
    Swap {
        channel: VenueChannel,
        frames: u32,
        client: Option<String>,
    },
    /// The next `frames` data frames are truncated to half their length.
    Cut {
        channel: VenueChannel,
        frames: u32,
        client: Option<String>,
    },
    /// The next `frames` book frames of each matching connection carry a wrong checksum.
    CorruptChecksum {
        frames: u32,
        client: Option<String>,
    },
    /// For `ms`, connections stay open and requests are acknowledged, but all other frames are dropped. This includes
    /// new connections.
    Stall {
        ms: u64,
        client: Option<String>,
    },
    /// Matching connections are closed without a closing handshake.
    Disconnect {
        client: Option<String>,
    },
    /// Matching connections are closed after `ms` milliseconds. OKX clients receive a notice in advance, as on the real
    /// venue.
    Retire {
        ms: u64,
        client: Option<String>,
    },
    /// Trading stops. Kraken sends a status message; the other venues close connections and respond with 503.
    Maintenance {
        venue: Exchange,
        ms: u64,
    },
    /// Trading stops in all pairs, while the order books keep changing.
    Quiet {
        venue: Exchange,
        ms: u64,
    },
    /// Every pair trades `factor` times as often, at all venues.
    Surge {
        factor: u8,
        ms: u64,
    },
    /// REST requests get 429 with `Retry-After`, or Binance's 418 if `ban` is set.
    RateLimit {
        venue: Exchange,
        ms: u64,
        ban: bool,
    },
    /// All REST requests share a burst of 30 and then one a second, whatever their pair or client.
    AddressLimit {
        venue: Exchange,
        ms: u64,
    },
    /// REST responses are not what the market is.
    Rest {
        venue: Exchange,
        kind: RestFault,
        /// The affected responses, or `None` for all three kinds.
        route: Option<RestRoute>,
        ms: u64,
        /// The lag of late and cached responses.
        #[serde(default)]
        lag_ms: u64,
    },
    /// Kraken reports the status `limit_only`, while trading continues.
    LimitOnly {
        ms: u64,
    },
    Pair {
        venue: Exchange,
        symbol: String,
        kind: PairFault,
        ms: u64,
    },
    /// The pair's next trade skips this many ids, on streams and REST.
    SkipIds {
        venue: Exchange,
        symbol: String,
        ids: u32,
    },
    /// For `ms`, subscribe and unsubscribe requests are handled `delay_ms` after they arrive.
    LateAcks {
        venue: Exchange,
        ms: u64,
        delay_ms: u64,
    },
    /// For `ms`, each frame of market data is sent `min_ms` to `max_ms` late. A pair's frames keep their order.
    Delay {
        venue: Exchange,
        ms: u64,
        min_ms: u32,
        max_ms: u32,
        /// The delayed frames, or `None` for both kinds.
        channel: Option<VenueChannel>,
    },
    /// Requests are rejected with an HTTP status and open connections are closed, while trading continues.
    Block {
        venue: Exchange,
        /// The HTTP status: 403 or 451 for a blocked region, 503 for an outage.
        status: u16,
        ms: u64,
        /// The `?client=` name to block, or `None` to block all clients.
        region: Option<String>,
        /// Block only REST requests, not WebSocket streams.
        #[serde(default)]
        rest_only: bool,
    },
    /// A funding venue, such as `hyperliquid`, rejects all requests with an HTTP status.
    BlockFunding {
        venue: String,
        status: u16,
        ms: u64,
    },
    /// From now on, OKX fixes the funding rate of every contract at this interval. Only the first such fault counts.
    FundingInterval {
        seconds: NonZeroU32,
    },
    /// New, suspended or delisted pairs begin to trade at `venue`, or at all venues.
    List {
        symbols: Vec<String>,
        venue: Option<Exchange>,
    },
    /// Pairs are delisted at `venue`, or at all venues, until they are listed again.
    Delist {
        symbols: Vec<String>,
        venue: Option<Exchange>,
    },
}

/// A simulated venue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Exchange {
    Kraken,
    Binance,
    Coinbase,
    Okx,
    #[serde(rename = "binance.com")]
    #[value(name = "binance.com")]
    BinanceCom,
}

impl Exchange {
    pub const ALL: [Self; 5] =
        [Self::Kraken, Self::Binance, Self::Coinbase, Self::Okx, Self::BinanceCom];
    /// The venues that the demo follows.
    pub const OF_DEMO: [Self; 4] = [Self::Kraken, Self::Binance, Self::Coinbase, Self::Okx];

    pub fn name(self) -> &'static str {
        match self {
            Self::Kraken => "kraken",
            Self::Binance => "binance",
            Self::Coinbase => "coinbase",
            Self::Okx => "okx",
            Self::BinanceCom => "binance.com",
        }
    }
}

/// A fault of one pair at one venue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum PairFault {
    /// List the pair as suspended and stop trading it
    Suspend,
    /// List the pair as delisted and stop trading it
    Delist,
    /// Refuse new subscriptions while the pair stays listed
    Refuse,
    /// Send book frames that fail verification
    BadBook,
    /// Make the pair's tick size ten times as large, then restore it
    TickSize,
    /// Omit the next trade from streams, and list it with an unreadable quantity
    BadRow,
    /// Omit all trades from the streams, while order book updates continue and the REST API still lists the trades
    SilentTrades,
    /// Restart the pair's trade ids from 1; only Kraken still lists the earlier trades
    RestartIds,
    /// Stop listing all trades before the newest one
    ForgetHistory,
    /// Suspend the pair, and resume at 1,000 times its price
    Redenominate,
    /// Delist the pair, and list another asset under its name, at 1,000 times the price and with ids from 1
    ReuseTicker,
    /// Add a bid at the lowest tick to the book's snapshots, with a quantity that does not fit 64 bits
    FarBid,
}

/// A way in which a venue's REST responses differ from its market.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum RestFault {
    /// Trail the market without saying so
    Late,
    /// Trail the market, and state the lag in the header `Age`
    Cached,
    /// List no rows
    Empty,
    /// Make every seventh row unreadable; of candles and tickers, also omit some or change their time or count
    Odd,
    /// Stop updating the tickers of every second pair
    Frozen,
    /// Lower the count of trades in every seventh of Kraken's tickers
    FallingCounts,
    /// Refuse with a documented rate limit in the body and status 200, as Kraken and OKX can
    LimitInBody,
    /// Refuse with an undocumented error in the body and status 200, at Kraken and OKX
    ErrorInBody,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum RestRoute {
    Trades,
    Candles,
    Tickers,
}

/// A trade in the simulator's reference list, as returned by `GET /trades` on its control port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedTrade {
    /// The number of times that the pair's ids had restarted before this trade.
    #[serde(default)]
    pub series: u32,
    pub id: u64,
    pub at_us: u64,
    pub price: String,
    pub quantity: String,
    /// Whether the taker was the buyer.
    #[serde(default)]
    pub buy: bool,
    /// Whether a fault made this trade unreadable or unavailable to clients.
    pub unreadable: bool,
}

/// A candle in the simulator's reference list, as returned by `GET /candles` on its control port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedCandle {
    pub start_us: u64,
    pub open: String,
    pub high: String,
    pub low: String,
    pub close: String,
    pub volume: String,
    pub quote_volume: String,
    pub taker_buy_volume: String,
    pub trades: u64,
}

impl VenueFault {
    /// Returns the client that the fault targets: a `?client=` name with an optional venue, such as `us-east-1` or
    /// `us-east-1/okx`. `None` targets all connections.
    pub fn client(&self) -> Option<&str> {
        match self {
            Self::Drop { client, .. }
            | Self::Double { client, .. }
            | Self::Swap { client, .. }
            | Self::Cut { client, .. }
            | Self::CorruptChecksum { client, .. }
            | Self::Stall { client, .. }
            | Self::Disconnect { client }
            | Self::Retire { client, .. } => client.as_deref(),
            Self::Maintenance { .. }
            | Self::Quiet { .. }
            | Self::Surge { .. }
            | Self::RateLimit { .. }
            | Self::AddressLimit { .. }
            | Self::Rest { .. }
            | Self::LimitOnly { .. }
            | Self::Pair { .. }
            | Self::SkipIds { .. }
            | Self::LateAcks { .. }
            | Self::Delay { .. }
            | Self::BlockFunding { .. }
            | Self::FundingInterval { .. }
            | Self::List { .. }
            | Self::Delist { .. }
            | Self::Block { .. } => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VenueChannel {
    Book,
    Trade,
}

/// The venue simulator's state, and its counters since it started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VenueStatus {
    pub name: String,
    pub seed: u64,
    pub uptime_ms: u64,
    pub connections: usize,
    pub connections_total: u64,
    /// The state of each pair in the simulated Kraken market.
    pub pairs: BTreeMap<String, VenuePair>,
    pub sent: VenueSentCounts,
    pub faults: VenueFaultCounts,
    /// The number of times that clients exceeded each rate limit.
    #[serde(default)]
    pub limits_exceeded: BTreeMap<String, u64>,
    /// The number of REST requests by venue and last part of the route, such as `kraken OHLC`.
    #[serde(default)]
    pub requests: BTreeMap<String, u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VenuePair {
    pub last_trade_id: u64,
    /// The number of updates of the order book so far.
    pub book_steps: u64,
    /// The source of the order book: `generated` or `recorded`.
    pub book: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VenueSentCounts {
    pub book: u64,
    pub trade: u64,
    pub heartbeat: u64,
    /// The number of frames sent in response to clients' requests.
    pub answer: u64,
}

/// The effects of injected faults, summed over all connections.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VenueFaultCounts {
    /// The number of faults injected.
    pub commands: u64,
    pub book_frames_dropped: u64,
    pub trade_frames_dropped: u64,
    pub trades_dropped: u64,
    pub checksums_corrupted: u64,
    /// Frames that were duplicated, reordered or truncated.
    #[serde(default)]
    pub frames_bent: u64,
    pub frames_stalled: u64,
    pub disconnected: u64,
    /// Connections that were closed because the client read too slowly.
    pub slow_readers: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VenueFaultResponse {
    /// The number of connections that were open when the fault was injected.
    pub connections: usize,
}

/// The direction of a link between regions `a` and `b`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Direction {
    /// Both directions.
    #[default]
    Both,
    /// From the first region to the second.
    AToB,
    /// From the second region to the first.
    BToA,
}

/// A change to the links between regions. An omitted region means all other regions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "act", rename_all = "snake_case", deny_unknown_fields)]
pub enum LinkCommand {
    Cut {
        a: String,
        b: Option<String>,
        #[serde(default)]
        direction: Direction,
    },
    Heal {
        a: Option<String>,
        b: Option<String>,
        #[serde(default)]
        direction: Direction,
    },
    /// Sets the round-trip time. Each direction gets half of it.
    Delay { a: String, b: Option<String>, rtt_us: u64 },
}

/// The ids of the links that a command changed. Empty if they were already in the requested state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinksChanged {
    pub changed: Vec<String>,
}

/// The state of one direction of a link between two regions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkStatus {
    /// The link's id, such as `us-east-1>eu-west-1`.
    pub id: String,
    pub from: String,
    pub to: String,
    pub delay_us: u64,
    pub bandwidth_bytes_per_second: Option<u64>,
    pub cut: bool,
    pub cuts: u64,
    /// The total time that the link has been cut, including the current cut.
    pub cut_ms: u64,
    /// The bytes delivered so far.
    pub bytes: u64,
    /// The bytes that are in transit, or are buffered because the link is cut.
    pub held_bytes: u64,
    /// The number of open connections that were initiated in this direction.
    pub connections: u64,
    pub routes: Vec<RouteStatus>,
}

/// A relay through which the link's source region reaches a service in its destination region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteStatus {
    pub purpose: String,
    pub listen: SocketAddr,
    pub target: SocketAddr,
}

/// A request to a running demo: the body of `POST /v1/lab`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "verb", rename_all = "snake_case")]
pub enum LabRequest {
    Status,
    Link(LinkCommand),
    /// Kills `target`, which names one process, or a region for all of its processes.
    Kill {
        target: String,
        #[serde(default)]
        signal: KillSignal,
        /// Do not restart the process until a `Start` request.
        #[serde(default)]
        keep_down: bool,
    },
    Start {
        target: String,
    },
    Freeze {
        target: String,
    },
    Thaw {
        target: String,
    },
    Fault {
        venue: String,
        /// The fault to inject.
        order: VenueFault,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "answer", rename_all = "snake_case")]
pub enum LabResponse {
    Status(LabStatus),
    Links(LinksChanged),
    /// The status of the affected processes immediately after the action.
    Processes {
        processes: Vec<ProcessStatus>,
    },
    Fault(VenueFaultResponse),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabStatus {
    pub processes: Vec<ProcessStatus>,
    pub links: Vec<LinkStatus>,
    /// The status of each venue by name, or `None` if it did not respond.
    pub venues: BTreeMap<String, Option<VenueStatus>>,
}
