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
    pub scope: ScopeId,
    /// The sink's region.
    pub region: RegionName,
    /// The ranges of consecutive writes with the same result, in the order in which they began.
    pub ranges: Vec<JournalRange>,
    /// The sink's forks: records that a later epoch does not include.
    pub forks: Vec<Fork>,
}

/// Consecutive writes with the same result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct JournalRange {
    /// The fencing token of the writes.
    pub token: Token,
    /// The result of the writes.
    pub fate: Fate,
    /// The sequence number of the first record.
    pub from_seq: u64,
    /// The sequence number of the last record.
    pub to_seq: u64,
    /// The number of rows in these records.
    pub rows: u64,
    /// The wall-clock time of the first write.
    pub first: WallTime,
    /// The wall-clock time of the last write.
    pub last: WallTime,
    /// CLOCK_BOOTTIME of the first write in nanoseconds, comparable between processes of one host.
    pub first_boot_ns: u64,
    /// CLOCK_BOOTTIME of the last write, in nanoseconds.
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
    /// Written to the holder's disk but never visible, and moved into a fork.
    Forked,
}

/// A row of `GET /v1/warm/candles`. Prices and volumes are integers at `scale` decimals.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CandleRow {
    pub venue: String,
    pub symbol: String,
    /// The start of the candle's minute.
    pub open_time: WallTime,
    pub open: String,
    pub high: String,
    pub low: String,
    pub close: String,
    /// Traded quantity.
    pub volume: String,
    /// The part of the volume that takers bought; null in candles from before cluster version 5.
    pub taker_buy_volume: Option<String>,
    pub trades: u64,
    /// `open`, `closed` or `revised`.
    pub state: String,
    /// How often the candle was revised.
    pub revision: u32,
    /// Whether the candle is known to contain every trade, that is, whether `quality` is `proven`.
    pub complete: bool,
    /// Whether the candle is proven to contain every trade. Absent in responses of workers before 0.4.0.
    pub quality: Option<Quality>,
    /// Why the quality is not `proven`; otherwise empty.
    pub reason: String,
    /// Whether a price break lies between the previous candle's close and this one's.
    pub price_break: bool,
    /// `drift` or `quarantined` if the writer's clock was off when it wrote this row.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock: Option<String>,
}

/// `GET /v1/residency` of a worker: an outside service that could receive the rows of a resident scope.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ResidentDestination {
    /// A scope that the worker serves, or whose rows it still has.
    pub scope: ScopeId,
    /// The region that the rows may not leave.
    pub residency: RegionName,
    /// `broker`, `bucket` or `backups`.
    pub kind: String,
    /// The kind of broker, a bucket's address or a folder.
    pub name: String,
    /// The region that the worker's settings declare, or `an undeclared region`.
    pub region: RegionName,
    /// Whether the worker sends the scope's rows there.
    pub gets_rows: bool,
}

/// `GET /v1/warm/cache` of a worker: candle reads in the last five minutes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WarmCache {
    pub scope: ScopeId,
    /// The region of the responding worker.
    pub region: RegionName,
    /// The number of reads, including hits.
    pub reads: u64,
    /// Reads served from memory.
    pub hits: u64,
}

/// `GET /v1/warm/digest` of a worker: equal in every region at equal positions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WarmDigest {
    pub scope: ScopeId,
    /// The region of the copy.
    pub region: RegionName,
    /// The position of the copy.
    pub position: Position,
    /// One hash over all rows.
    pub digest: Hash,
    pub rows: u64,
}

/// `GET /v1/warm/reconciliation` of a worker: a dry run of merging forks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReconciliationPlan {
    pub scope: ScopeId,
    /// The region of the copy.
    pub region: RegionName,
    /// The position of the copy.
    pub position: Position,
    pub forks: Vec<ForkStatus>,
    /// The digest that identifies these forks in a merge request.
    pub digest: Hash,
    /// The outcome that a merge would have for their rows.
    pub fates: Fates,
    /// The number of trades that a merge would add.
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
    /// The candle that is currently served.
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
    pub proven_to: Option<WallTime>,
    /// The time up to which the connection to every venue had delivered data.
    pub watermark: WallTime,
    pub rows: Vec<CandleRow>,
    /// The open times of rows that are left out because they are damaged or quarantined.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub withheld: Vec<WallTime>,
    /// Reasons why the rows may mislead although each is right, such as a price break among them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// `GET /v1/hot/trades`: one source in one region. `GET /v1/hot/streams` lists all sources without rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HotStream {
    /// The region of the responding worker.
    pub region: RegionName,
    pub venue: String,
    pub symbol: String,
    /// The highest trade id received.
    pub last: Option<u64>,
    /// Every trade before this time has arrived, or is known to be lost.
    pub proven_to: Option<WallTime>,
    /// The time up to which the venue's connection has delivered data.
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

/// An inclusive range of trade ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct IdSpan {
    pub first: u64,
    pub last: u64,
}

/// A trade in the hot tier.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HotTrade {
    /// The venue's trade id.
    pub id: u64,
    /// The venue's time.
    pub at: WallTime,
    pub price: String,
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
    /// The region of the responding worker.
    pub region: RegionName,
    pub venue: String,
    pub symbol: String,
    /// Absent until a book has been verified.
    pub best: Option<BestPrices>,
    /// Whether the prices may be out of date.
    pub stale: bool,
    /// The reason why the prices are stale.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// How long the source had no verified order book within the last five minutes.
    pub doubted: Millis,
    /// The delay from the venue to the region; absent without a feed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delay: Option<Millis>,
    /// Whether the receiving region's clock is more than a second off, which makes times and delays unreliable.
    pub timing_uncertain: bool,
}

/// The top of a verified order book.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BestPrices {
    pub bid: String,
    pub bid_quantity: String,
    pub ask: String,
    pub ask_quantity: String,
    /// When the book last changed, by the venue's time.
    pub at: Option<WallTime>,
    /// The origin of the order book: `feed` for this region's own venue connection, or the name of another region.
    pub via: String,
}

/// `GET /v1/hot/pairs`: the pairs that a venue lists, and those that the region ingests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HotPairs {
    /// The region of the responding worker.
    pub region: RegionName,
    pub venue: String,
    /// The listed pairs, by name.
    pub pairs: Vec<String>,
    /// The turnover of each listed pair over the last 24 hours, in its quote currency, as far as the venue reports it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub turnover_24h: BTreeMap<String, String>,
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
    /// The region of the responding worker.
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
    /// The region of the responding worker.
    pub region: RegionName,
    /// The start of the run; absent before the first run.
    pub began: Option<WallTime>,
    /// The end of the run; absent while the run is active.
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
    /// The number of missing trades that were received from the other region.
    pub received: u64,
    /// The number of trades that the other region lacked and was sent.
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
    pub scope: ScopeId,
    /// The region of the responding worker.
    pub region: RegionName,
    pub table: String,
    /// The location that readers open: a directory on the worker or a bucket URL.
    pub folder: String,
    /// The number of visible versions. Versions are numbered from 0.
    pub versions: u64,
    /// The hash of the table's log. Equal hashes mean equal history.
    pub head: Hash,
    /// When the last version was made.
    pub at: WallTime,
    pub files: u64,
    /// The number of rows in the files.
    pub rows: u64,
    /// The total size of the files.
    pub bytes: u64,
    /// Files of earlier versions that were deleted after compaction.
    pub cleaned: u64,
    /// If the result is partial, the day at which to continue. The next request passes it as `from`, together with
    /// `table`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// Files fetched from other regions in the last backfill.
    pub fetched: u64,
    /// Files that are being copied from other regions.
    pub copying: u64,
    /// The bytes left to copy.
    pub copying_bytes: u64,
    /// Files that no region could supply.
    pub missing: u64,
    /// Files that were recently found damaged or gone, whether or not they have been repaired since.
    pub damaged: u64,
    /// The names of the first affected files.
    pub named: Vec<String>,
    /// The first table version that does not continue the previous version, if the table's history is broken.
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
    /// The number of rows that were skipped because the table already has trades from that time that use a different
    /// kind of trade id.
    pub overlapping: u64,
    /// The time of the first overlapping row.
    pub overlapping_from: Option<WallTime>,
    /// Rows skipped because they contradict stored trades.
    pub conflicting: u64,
    /// Rows skipped because their file has an equal row with the same id; the client counts them.
    pub repeated: u64,
}

/// `POST /v1/cold/lost`: a file that is removed from its table because no region has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LostFile {
    pub scope: ScopeId,
    pub table: String,
    /// The file's path within the table.
    pub file: String,
    /// The number of rows that the file had.
    pub rows: u64,
    /// The time of the file's first row.
    pub first: WallTime,
    /// The time of the file's last row.
    pub last: WallTime,
}
