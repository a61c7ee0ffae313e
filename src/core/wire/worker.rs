//! What a worker's own API answers: its journal, its candles.

use super::ForkStatus;
use crate::position::{Hash, Position};
use crate::reconcile::Fates;
use crate::region::RegionName;
use crate::report::Fork;
use crate::scope::ScopeId;
use crate::time::{Millis, WallTime};
use crate::token::Token;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// `GET /v1/journal`: what a sink accepted and turned away.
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

/// A run of writes with one fate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct JournalRange {
    /// The token they carried.
    pub token: Token,
    /// What became of them.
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
    /// CLOCK_BOOTTIME of the first, in nanoseconds: exact between processes of one machine.
    pub first_boot_ns: u64,
    /// CLOCK_BOOTTIME of the last.
    pub last_boot_ns: u64,
}

/// What became of writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Fate {
    /// Served, replicated or acknowledged as primary.
    Visible,
    /// Applied from another sink.
    Replicated,
    /// Turned away by a higher token.
    Fenced,
    /// On the holder's disk and never visible: cut into a fork.
    Forked,
}

/// A row of `GET /v1/warm/candles`. Prices and volumes are integers at `scale` decimals.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CandleRow {
    /// Venue.
    pub venue: String,
    /// Symbol.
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
    /// Whether it holds every trade of its interval: it is closed, and its trade ids continue those of its
    /// neighbours or the venue confirms that no trade followed.
    #[serde(default)]
    pub complete: bool,
    /// `drift` or `quarantined` if the writer's clock was off when it wrote this row.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock: Option<String>,
}

/// `GET /v1/warm/cache` of a worker: questions about candles in the last five minutes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WarmCache {
    /// The scope.
    pub scope: ScopeId,
    /// The region that answers.
    pub region: RegionName,
    /// All of them.
    pub reads: u64,
    /// Those that were answered from memory.
    pub hits: u64,
}

/// `GET /v1/warm/digest` of a worker: equal in every region at equal positions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WarmDigest {
    /// The scope.
    pub scope: ScopeId,
    /// Whose copy.
    pub region: RegionName,
    /// Where it stands.
    pub position: Position,
    /// One hash over all rows.
    pub digest: Hash,
    /// How many.
    pub rows: u64,
}

/// `GET /v1/warm/reconciliation` of a worker: what taking forks back in would change. Nothing is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReconciliationPlan {
    /// The scope.
    pub scope: ScopeId,
    /// Whose copy the forks are compared with.
    pub region: RegionName,
    /// Where that stands.
    pub position: Position,
    /// The forks.
    pub forks: Vec<ForkStatus>,
    /// What names them: whoever has them taken in says so for these.
    pub digest: Hash,
    /// What would become of their rows.
    pub fates: Fates,
    /// Trades that are missing.
    pub trades: u64,
    /// Rows that would change, and rows that contradict what leads, at most 1000.
    pub rows: Vec<ReconciledRow>,
    /// Regions that did not answer: what they keep is not in this.
    pub unheard: Vec<RegionName>,
}

/// One minute of one symbol that a fork says more or something else about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReconciledRow {
    /// As it leads now.
    pub leads: Option<CandleRow>,
    /// As it would; none where it stays.
    pub becomes: Option<CandleRow>,
    /// What contradicts it, and is left to people.
    pub quarantined: Vec<CandleRow>,
}

/// `GET /v1/warm/candles`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Candles {
    /// `primary` only under a live lease, else `replica` or `degraded`; `fork` where the region is cut off and
    /// goes on for its own readers, who then get rows that no other region has.
    pub authority: String,
    /// Token of the epoch the data was written under.
    pub token: Token,
    /// The end of the chain that was read.
    pub position: Position,
    /// Age of the newest record.
    pub staleness: Millis,
    /// Everything at or below it has arrived.
    pub watermark: WallTime,
    /// The rows.
    pub rows: Vec<CandleRow>,
    /// The open times of rows that are left out because they are damaged or quarantined.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub withheld: Vec<WallTime>,
}

/// `GET /v1/hot/trades`: a source as one region has it; `GET /v1/hot/streams`: all of them, without rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HotStream {
    /// The region that answers.
    pub region: RegionName,
    /// Venue.
    pub venue: String,
    /// Symbol.
    pub symbol: String,
    /// The venue's highest id there.
    pub last: Option<u64>,
    /// Everything at or below it has arrived.
    pub watermark: WallTime,
    /// How long ago that was.
    pub staleness: Millis,
    /// The longest of the last minute from another region's first word of a trade until it was here.
    pub lag: Millis,
    /// Trades at hand.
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
    /// The venue's number.
    pub id: u64,
    /// The venue's time.
    pub at: WallTime,
    /// Price.
    pub price: String,
    /// Quantity.
    pub quantity: String,
    /// The side that took liquidity: `buy` or `sell`.
    pub taker: String,
    /// How it came here: `feed`, `history` of the venue, the region that had it, or `log`, which is from
    /// before the worker started.
    pub via: String,
}

/// `GET /v1/hot/quotes`: what a source is bid and asked now, as one region has it. Of the venues that have a pair the
/// one to go by comes first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HotQuote {
    /// The region that answers.
    pub region: RegionName,
    /// Where it trades.
    pub venue: String,
    /// The pair.
    pub symbol: String,
    /// None where there was no verified book yet.
    pub best: Option<BestPrices>,
    /// Whether these may not be the prices now.
    #[serde(default)]
    pub stale: bool,
    /// Why not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// For how long of the last five minutes the region had no book of it to trust.
    #[serde(default)]
    pub doubted: Millis,
    /// What the venue says takes so long to come there. None where the region does not hear it.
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
    /// The highest price that somebody pays.
    pub bid: String,
    /// How much of it.
    pub bid_quantity: String,
    /// The lowest price that somebody takes.
    pub ask: String,
    /// How much of it.
    pub ask_quantity: String,
    /// When the book last changed, by the venue's time.
    pub at: Option<WallTime>,
    /// `feed`, or the region whose book it is.
    pub via: String,
}

/// `GET /v1/hot/pairs`: what a venue lists to be traded now, beside what the region follows of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HotPairs {
    /// The region that answers.
    pub region: RegionName,
    /// The venue.
    pub venue: String,
    /// By name.
    pub pairs: Vec<String>,
    /// Those that the region follows.
    pub followed: Vec<String>,
    /// Why nothing is known of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}

/// `GET /v1/hot/traffic`: bytes since the worker started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HotTraffic {
    /// The region that answers.
    pub region: RegionName,
    /// Events that its log took in.
    pub stored: u64,
    /// What it sent about trades and quotes, by region.
    pub sent: BTreeMap<RegionName, u64>,
}

/// `GET /v1/hot/reconciliation`: how this region's trades were compared with others' last, or are being compared.
/// `POST` begins where nothing is under way, and answers the same.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HotReconciliation {
    /// The region that answers.
    pub region: RegionName,
    /// None before the first.
    pub began: Option<WallTime>,
    /// None while it is under way.
    pub ended: Option<WallTime>,
    /// In the order in which it went.
    pub with: Vec<HotComparison>,
}

/// One region's trades with another's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HotComparison {
    /// The other region.
    pub region: RegionName,
    /// Trades that were looked at here.
    pub compared: u64,
    /// Trades that were missing here, and came from there.
    pub received: u64,
    /// Trades that were missing there, and went there.
    pub sent: u64,
    /// What all of that took on the way.
    pub bytes: u64,
    /// Trades that were not the same, and which one counts.
    pub conflicts: Vec<String>,
    /// Why it did not come to its end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed: Option<String>,
}

/// `GET /v1/cold/tables`: a table as one region has it. `POST /v1/cold/backfill` and `/v1/cold/verify` answer
/// the same after they have looked for every file, or read each.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ColdTable {
    /// The scope.
    pub scope: ScopeId,
    /// The region that answers.
    pub region: RegionName,
    /// Its name.
    pub table: String,
    /// What readers open: a folder on that worker's disk, or in a bucket.
    pub folder: String,
    /// Versions that readers see. The last one's number is one less.
    pub versions: u64,
    /// Hash of the table's log: where two regions have the same, they have the same history.
    pub head: Hash,
    /// When the last version was made.
    pub at: WallTime,
    /// Files.
    pub files: u64,
    /// Rows in them.
    pub rows: u64,
    /// Their length together.
    pub bytes: u64,
    /// Files of an earlier version that are gone since: merged ones have their rows.
    #[serde(default)]
    pub cleaned: u64,
    /// The day to go on with (`table` and `from`), where this is about a part of the files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// Files that came from other regions when all were last looked for.
    pub fetched: u64,
    /// Files on their way here from other regions right now.
    #[serde(default)]
    pub copying: u64,
    /// What is left of them.
    #[serde(default)]
    pub copying_bytes: u64,
    /// Files that nobody gave.
    pub missing: u64,
    /// Files that were recently found damaged or gone, whether or not they have been repaired since.
    #[serde(default)]
    pub damaged: u64,
    /// The first of them.
    pub named: Vec<String>,
    /// The first version that does not follow from the one before it.
    pub breaks_at: Option<u64>,
}

/// `POST /v1/cold/import`: what became of the rows of one source; in a dry run what would.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ImportedRows {
    /// Venue and pair, as `kraken:BTC/USD`.
    pub source: String,
    /// Written.
    pub new: u64,
    /// In the table already.
    pub known: u64,
    /// Left out, because the table has trades of their time that are told apart in another way.
    pub overlapping: u64,
    /// The time of the first of those.
    pub overlapping_from: Option<WallTime>,
}

/// `POST /v1/cold/lost`: a file that the next version of its table leaves out, because nobody has it.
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
