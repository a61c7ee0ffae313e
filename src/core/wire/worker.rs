//! Response types of a worker's API: its write journal, and the data of the hot, warm and cold tiers.

use super::ForkStatus;
use crate::model::reconcile::Fates;
use crate::model::report::Fork;
use crate::model::scope::ScopeId;
use crate::types::position::{Hash, Position};
use crate::types::quality::Quality;
use crate::types::region::RegionName;
use crate::types::time::{Millis, WallTime};
use crate::types::token::Token;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// `GET /v1/journal`: the writes that a sink accepted and rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Journal {
    /// The scope.
    pub scope: ScopeId,
    /// The sink's region.
    pub region: RegionName,
    /// Ranges, in the order they began.
    pub ranges: Vec<JournalRange>,
    /// Forks kept.
    pub forks: Vec<Fork>,
}

/// Consecutive writes with the same result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct JournalRange {
    /// The token they carried.
    pub token: Token,
    /// The result of the writes.
    pub fate: Fate,
    /// First record.
    pub from_seq: u64,
    /// Last record.
    pub to_seq: u64,
    /// Rows in them.
    pub rows: u64,
    /// Wall clock of the first.
    pub first: WallTime,
    /// Wall clock of the last.
    pub last: WallTime,
    /// CLOCK_BOOTTIME of the first write in nanoseconds, comparable between processes of one host.
    pub first_boot_ns: u64,
    /// CLOCK_BOOTTIME of the last.
    pub last_boot_ns: u64,
}

/// The result of the writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Fate {
    /// Served, replicated or acknowledged as primary.
    Visible,
    /// Applied from another sink.
    Replicated,
    /// Rejected because of a higher token.
    Fenced,
    /// On the holder's disk and never visible: cut into a fork.
    Forked,
}

/// A row of `GET /v1/warm/candles`. Prices and volumes are integers at `scale` decimals.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CandleRow {
    /// The venue.
    pub venue: String,
    /// The symbol.
    pub symbol: String,
    /// Start of the minute.
    pub open_time: WallTime,
    /// First price.
    pub open: String,
    /// Highest.
    pub high: String,
    /// Lowest.
    pub low: String,
    /// Last.
    pub close: String,
    /// Traded quantity.
    pub volume: String,
    /// Trades.
    pub trades: u64,
    /// `open`, `closed` or `revised`.
    pub state: String,
    /// How often it was revised.
    pub revision: u32,
    /// Whether its quality is `proven`.
    #[serde(default)]
    pub complete: bool,
    /// How far it can be trusted. Absent in responses of workers before 0.4.0.
    #[serde(default)]
    pub quality: Option<Quality>,
    /// Why the quality is not `proven`; otherwise empty.
    #[serde(default)]
    pub reason: String,
    /// `drift` or `quarantined` if the writer's clock was off when it wrote this row.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock: Option<String>,
}

/// `GET /v1/warm/cache` of a worker: candle reads in the last five minutes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WarmCache {
    /// The scope.
    pub scope: ScopeId,
    /// The region that answers.
    pub region: RegionName,
    /// All reads.
    pub reads: u64,
    /// Reads served from memory.
    pub hits: u64,
}

/// `GET /v1/warm/digest` of a worker: equal in every region at equal positions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WarmDigest {
    /// The scope.
    pub scope: ScopeId,
    /// The region of the copy.
    pub region: RegionName,
    /// The position of the copy.
    pub position: Position,
    /// One hash over all rows.
    pub digest: Hash,
    /// The number of rows.
    pub rows: u64,
}

/// `GET /v1/warm/reconciliation` of a worker: a dry run of merging forks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReconciliationPlan {
    /// The scope.
    pub scope: ScopeId,
    /// The region of the copy.
    pub region: RegionName,
    /// The position of the copy.
    pub position: Position,
    /// The forks.
    pub forks: Vec<ForkStatus>,
    /// The digest that identifies these forks in a merge request.
    pub digest: Hash,
    /// The outcome that a merge would have for their rows.
    pub fates: Fates,
    /// Trades that are missing.
    pub trades: u64,
    /// Up to 1000 rows that would change or that contradict the current data.
    pub rows: Vec<ReconciledRow>,
    /// Unreachable regions, whose forks are not included.
    pub unheard: Vec<RegionName>,
}

/// A candle that differs between a fork and the current data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReconciledRow {
    /// The current row.
    pub leads: Option<CandleRow>,
    /// The merged row; absent if unchanged.
    pub becomes: Option<CandleRow>,
    /// The contradicting rows, kept for review.
    pub quarantined: Vec<CandleRow>,
}

/// `GET /v1/warm/candles`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Candles {
    /// `primary` under a live lease, otherwise `replica` or `degraded`. `fork` if the region is cut off and serves
    /// rows that no other region has.
    pub authority: String,
    /// Token of the epoch the data was written under.
    pub token: Token,
    /// The end of the chain that was read.
    pub position: Position,
    /// The time since `proven_to`.
    pub staleness: Millis,
    /// Every trade before this time is in the candles, or is known to be lost.
    #[serde(default)]
    pub proven_to: Option<WallTime>,
    /// Every source's connection had reached this time.
    pub watermark: WallTime,
    /// The rows.
    pub rows: Vec<CandleRow>,
    /// The open times of rows that are left out because they are damaged or quarantined.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub withheld: Vec<WallTime>,
}

/// `GET /v1/hot/trades`: one source in one region. `GET /v1/hot/streams` lists all sources without rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HotStream {
    /// The region that answers.
    pub region: RegionName,
    /// The venue.
    pub venue: String,
    /// The symbol.
    pub symbol: String,
    /// The highest trade id received.
    pub last: Option<u64>,
    /// Every trade before this time has arrived, or is known to be lost.
    #[serde(default)]
    pub proven_to: Option<WallTime>,
    /// The venue's connection has reached this time.
    pub watermark: WallTime,
    /// The age of the watermark.
    pub staleness: Millis,
    /// The longest delay in the last minute between another region's announcement of a trade and its arrival here.
    pub lag: Millis,
    /// The number of trades in memory.
    pub trades: u64,
    /// Ids below the last that have not arrived.
    pub missing: Vec<IdSpan>,
    /// Those of the missing ids that the venue itself cannot supply.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<IdSpan>,
    /// Trades, oldest first.
    pub rows: Vec<HotTrade>,
}

/// Ids from the first to the last, both included.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct IdSpan {
    /// The first.
    pub first: u64,
    /// The last.
    pub last: u64,
}

/// One trade.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HotTrade {
    /// The venue's trade id.
    pub id: u64,
    /// The venue's time.
    pub at: WallTime,
    /// Price.
    pub price: String,
    /// Quantity.
    pub quantity: String,
    /// The side that took liquidity: `buy` or `sell`.
    pub taker: String,
    /// The origin: `feed`, `history` (the venue's REST API), another region's name, or `log` (stored before the
    /// worker started).
    pub via: String,
}

/// `GET /v1/hot/quotes`: the best bid and ask of a source in one region. The preferred venue of a pair comes first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HotQuote {
    /// The region that answers.
    pub region: RegionName,
    /// The venue.
    pub venue: String,
    /// The pair.
    pub symbol: String,
    /// Absent until a book has been verified.
    pub best: Option<BestPrices>,
    /// Whether the prices may be out of date.
    #[serde(default)]
    pub stale: bool,
    /// The reason why they are stale.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// The time within the last five minutes without a verified book.
    #[serde(default)]
    pub doubted: Millis,
    /// The delay from the venue to the region; absent without a feed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delay: Option<Millis>,
    /// That region's clock is more than a second off, so times and delays are not to be relied on.
    #[serde(default)]
    pub timing_uncertain: bool,
}

/// The top of a verified order book.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BestPrices {
    /// The best bid.
    pub bid: String,
    /// The quantity at the best bid.
    pub bid_quantity: String,
    /// The best ask.
    pub ask: String,
    /// The quantity at the best ask.
    pub ask_quantity: String,
    /// When the book last changed, by the venue's time.
    pub at: Option<WallTime>,
    /// `feed`, or the region whose book it is.
    pub via: String,
}

/// `GET /v1/hot/pairs`: the pairs that a venue lists, and those that the region ingests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HotPairs {
    /// The region that answers.
    pub region: RegionName,
    /// The venue.
    pub venue: String,
    /// The listed pairs, by name.
    pub pairs: Vec<String>,
    /// The pairs that the region ingests.
    pub followed: Vec<String>,
    /// The cause, if the list is unavailable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}

/// `GET /v1/hot/traffic`: bytes since the worker started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HotTraffic {
    /// The region that answers.
    pub region: RegionName,
    /// The bytes stored in its event log.
    pub stored: u64,
    /// The bytes of trades and quotes sent, by region.
    pub sent: BTreeMap<RegionName, u64>,
}

/// `GET /v1/hot/reconciliation`: the current or last anti-entropy run. `POST` starts a run if none is active and
/// returns the same.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HotReconciliation {
    /// The region that answers.
    pub region: RegionName,
    /// The start; absent before the first run.
    pub began: Option<WallTime>,
    /// The end; absent while it runs.
    pub ended: Option<WallTime>,
    /// The comparisons, in order.
    pub with: Vec<HotComparison>,
}

/// A comparison of trades with one other region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HotComparison {
    /// The other region.
    pub region: RegionName,
    /// The number of local trades compared.
    pub compared: u64,
    /// Trades that were missing here, and came from there.
    pub received: u64,
    /// Trades that were missing there, and went there.
    pub sent: u64,
    /// The bytes transferred.
    pub bytes: u64,
    /// Trades that differed, and the version that was kept.
    pub conflicts: Vec<String>,
    /// The cause, if the comparison failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed: Option<String>,
}

/// `GET /v1/cold/tables`: a table in one region. `POST /v1/cold/backfill` and `/v1/cold/verify` return the same
/// after fetching or reading every file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ColdTable {
    /// The scope.
    pub scope: ScopeId,
    /// The region that answers.
    pub region: RegionName,
    /// Its name.
    pub table: String,
    /// The location that readers open: a directory on the worker or a bucket URL.
    pub folder: String,
    /// The number of visible versions. Versions are numbered from 0.
    pub versions: u64,
    /// The hash of the table's log. Equal hashes mean equal history.
    pub head: Hash,
    /// When the last version was made.
    pub at: WallTime,
    /// Files.
    pub files: u64,
    /// Rows in them.
    pub rows: u64,
    /// The total size of the files.
    pub bytes: u64,
    /// Files of earlier versions that were deleted after compaction.
    #[serde(default)]
    pub cleaned: u64,
    /// For a partial result: the day to continue from, with `table` and `from`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// Files fetched from other regions in the last backfill.
    pub fetched: u64,
    /// Files that are being copied from other regions.
    #[serde(default)]
    pub copying: u64,
    /// The bytes left to copy.
    #[serde(default)]
    pub copying_bytes: u64,
    /// Files that no region could supply.
    pub missing: u64,
    /// Files that were recently found damaged or gone, whether or not they have been repaired since.
    #[serde(default)]
    pub damaged: u64,
    /// The names of the first affected files.
    pub named: Vec<String>,
    /// The first version that does not follow from the one before it.
    pub breaks_at: Option<u64>,
}

/// `POST /v1/cold/import`: the result, or dry-run result, for one source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ImportedRows {
    /// Venue and pair, as `kraken:BTC/USD`.
    pub source: String,
    /// Rows written.
    pub new: u64,
    /// Rows that were already in the table.
    pub known: u64,
    /// Rows skipped because the table has trades from that time with another kind of id.
    pub overlapping: u64,
    /// The time of the first of those.
    pub overlapping_from: Option<WallTime>,
    /// Rows skipped because they contradict stored trades.
    #[serde(default)]
    pub conflicting: u64,
    /// Rows skipped because their file has an equal row with the same id; the client counts them.
    #[serde(default)]
    pub repeated: u64,
}

/// `POST /v1/cold/lost`: a file that is removed from its table because no region has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LostFile {
    /// The scope.
    pub scope: ScopeId,
    /// The table.
    pub table: String,
    /// Its path there.
    pub file: String,
    /// Rows that were in it.
    pub rows: u64,
    /// The time of the first.
    pub first: WallTime,
    /// The time of the last.
    pub last: WallTime,
}
