//! Status reports. Workers send theirs with each renewal, and each region's node commits its own to the Raft log.
//!
//! Reports contain only observations; [`crate::machine::diagnose`] interprets them.

use crate::model::application::JobState;
use crate::model::backup_state::BackupState;
use crate::model::checks::{Check, CheckResult, ValidationProgress};
use crate::model::disk_space::{DiskSpace, SpaceTrend};
use crate::model::fresh_pairs::FreshPairs;
use crate::model::job::JobResult;
use crate::model::newer_history::NewerHistory;
use crate::model::reconcile::ReconcileResult;
use crate::model::rules::RuleId;
use crate::model::scope::{ScopeId, SinkRole};
use crate::types::clock_offset::Offset;
use crate::types::link_stats::Path;
use crate::types::parse::ParseError;
use crate::types::position::{Hash, Position};
use crate::types::region::{Link, RegionName};
use crate::types::time::{LogTime, Millis, WallTime};
use crate::types::token::Token;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

/// The status that a worker sends with each renewal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WorkerReport {
    // `RenewChanges` encodes a report by position, so serde must not skip any field.
    /// The status of each scope of which the worker stores a copy.
    pub scopes: BTreeMap<ScopeId, ScopeReport>,
    pub disk: DiskState,
    /// The offset of the worker's wall clock from the cluster's time, in milliseconds; positive if the worker's clock
    /// is ahead.
    pub clock_offset_ms: i64,
    /// The uncertainty of `clock_offset_ms`, in milliseconds.
    pub clock_within_ms: u64,
    /// The bytes in the worker's event log that its slowest consumer has not acknowledged.
    pub queue_bytes: u64,
    /// The number of fsyncs of the event log since the worker started.
    pub queue_syncs: u64,
    pub feeds: BTreeMap<String, FeedState>,
    /// When data of each region's primary last arrived, as milliseconds before this report.
    pub arrived_ago: BTreeMap<RegionName, Millis>,
    /// The reachability of other regions' workers over the data path.
    pub reach: BTreeMap<RegionName, Path>,
    /// The number of writes that the worker's sinks have rejected since the worker started, by scope.
    pub fenced: BTreeMap<ScopeId, u64>,
    /// The volume of the worker's data folder.
    #[serde(default)]
    pub space: Option<DiskSpace>,
    /// Set while many of the recent reads have failed.
    #[serde(default)]
    pub failed_reads: Option<FailedReads>,
    /// The hash of the last roster entry that the worker has pinned.
    #[serde(default)]
    pub roster: Option<Hash>,
}

/// The reads of the last half minute that a worker could not serve.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FailedReads {
    pub failed: u64,
    pub all: u64,
    /// The cause of the last failure.
    pub cause: String,
}

impl FailedReads {
    pub fn new(failed: u64, all: u64, cause: &str) -> Self {
        Self { failed, all, cause: super::checks::bounded(cause) }
    }
}

/// A worker's status report on its copy of one scope.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ScopeReport {
    pub role: SinkRole,
    /// The revision (`rev`) of the directive that the worker follows.
    pub rev: u64,
    /// The token under which the worker writes or replicates.
    pub token: Token,
    /// The highest token that the worker's sink has stored.
    pub highest: Token,
    /// The position of the sink's last record.
    pub end: Position,
    /// The number of rows in the chain up to `end`.
    pub rows: u64,
    /// The seal time of the last record, by the writer's wall clock.
    pub sealed_at: WallTime,
    /// The latest time up to which the trades of one of the scope's sources are known to be complete.
    pub watermark: WallTime,
    /// `watermark` plus the time by which the holder's next batch is overdue.
    pub input: WallTime,
    /// Set once the sink has been sealed, meaning that it rejects tokens below the reserved token.
    pub sealed: Option<Sealed>,
    /// The position of the holder's last record, once it has stopped writing for a switchover.
    pub barrier: Option<Position>,
    /// The sink's forks: records that a later epoch does not include.
    pub forks: Vec<Fork>,
    /// The results of the copy's validation checks.
    pub results: BTreeMap<Check, CheckResult>,
    /// The causes of failures that began and ended since the previous report. They are audited, and block nothing.
    pub past_failures: BTreeMap<Check, String>,
    /// Absent if the process does not validate on request.
    pub validation: Option<ValidationProgress>,
    /// The symbols whose candles the worker could not continue, because it receives no trades for them.
    pub uncovered_symbols: Vec<String>,
    /// The cache holds no entry that was read under a lower token. Absent without a cache.
    pub cache_token: Option<Token>,
    /// Whether a check keeps failing after a rejoin or a merge of forks. This pages.
    pub is_escalated: bool,
    /// Whether the copy can take no part in a move: its disk hangs, or its log is not a prefix of the holder's.
    pub is_excluded: bool,
    /// Whether this process has lost a session and kept running, and has not held the scope since.
    pub has_resumed: bool,
    /// The fresh pairs of each venue, in a warm scope.
    pub fresh_pairs: Vec<FreshPairs>,
    /// Absent if the worker takes no backups.
    pub backup: Option<BackupState>,
    pub newer_history: Option<NewerHistory>,
    /// In a cold scope, the time up to which the versions that readers can open are proven.
    pub published_to: Option<WallTime>,
    /// The recent failure of an application's program.
    pub program_failure: Option<String>,
    /// Absent unless the process runs a scheduled job.
    pub job: Option<JobState>,
    pub job_result: Option<JobResult>,
    /// The wall-clock time of the first visible write under `token`, if there was one.
    pub first_visible: Option<WallTime>,
    /// The wall-clock time of the last visible write.
    pub last_visible: Option<WallTime>,
    /// The result of the last merge order.
    pub carried: Option<ReconcileResult>,
}

/// The state of a sink that has been told to reject older tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Sealed {
    /// The sink rejects tokens below this one.
    pub token: Token,
    /// The position of the sink's last record.
    pub end: Position,
}

/// Records that an earlier holder wrote beyond the start of the next epoch. They are kept and counted, but never served.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Fork {
    /// The fork's name, such as `warm-global-0.3-us-west-2`.
    pub name: String,
    /// The fencing token under which the fork's records were written.
    pub token: Token,
    /// The sequence number of the first record.
    pub from_seq: u64,
    /// The sequence number of the last record.
    pub to_seq: u64,
    /// The number of rows in these records.
    pub rows: u64,
    /// The size of the fork on disk.
    pub bytes: u64,
}

impl Fork {
    /// Returns whether an isolated region wrote this fork without a lease (`partition_writes: fork`). Such a fork is a
    /// separate chain with its own sequence numbers, and belongs to no epoch.
    pub fn is_isolated(&self) -> bool {
        self.token == Token::NONE
    }
}

impl fmt::Display for Fork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (records {}–{}, {} rows)", self.name, self.from_seq, self.to_seq, self.rows)
    }
}

/// A disk's state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum DiskState {
    /// Accepting writes.
    #[default]
    Ok,
    /// Slow: syncs take longer than a second.
    Slow,
    /// Full: writes are refused and stored data is kept.
    Full,
    /// Failed: the process is about to stop.
    Failed,
}

/// One venue feed at one worker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FeedState {
    /// Whether data frames arrive and pass verification.
    pub live: bool,
    /// Frames since start.
    pub frames: u64,
    /// Trades since start.
    pub trades: u64,
    /// Gaps seen since start.
    pub gaps: u64,
    /// Gaps open now.
    pub gaps_open: u32,
    /// Checksums that failed since start.
    pub bad_checksums: u64,
    /// Frames that did not decode since start.
    pub quarantined: u64,
    /// The time since the last message from the venue; zero if there was none.
    pub silent: Millis,
}

/// The observations of a region's node, committed at most once a second.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RegionReport {
    /// The node's wall-clock time when it wrote the report.
    pub wall: WallTime,
    /// The network paths from this region's node to the other regions' nodes.
    pub control: BTreeMap<RegionName, Path>,
    /// The network paths from this region's workers to the other regions' workers.
    pub data: BTreeMap<RegionName, Path>,
    /// For each other region, how long ago its data last arrived at this region's workers.
    pub arrived_ago: BTreeMap<RegionName, Millis>,
    /// The state of each venue's feed, from the worker that receives it best.
    pub feeds: BTreeMap<String, FeedState>,
    /// The counts of the region's API responses over the last 60 s.
    pub answers: Answers,
    pub disk: DiskState,
    /// The regions that each other node can reach, from its last probe response.
    pub hears: BTreeMap<RegionName, BTreeSet<RegionName>>,
    /// For each other region, its node's wall clock minus the cluster's time as this node knows it.
    pub offsets: BTreeMap<RegionName, Offset>,
    /// The longest suspension of the node in the last 60 s. The node's observations from that time are unreliable.
    pub stood_still: Millis,
    /// The total time that the node was suspended in the last 60 s.
    pub held_up: Millis,
    /// The volume of the node's data folder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub space: Option<DiskSpace>,
}

impl RegionReport {
    /// Returns when a fault began, judging by this report alone. A silent feed reports how long it has been silent,
    /// even across reconnects, new sessions and gaps between reports. Any other fault counts from `now`.
    pub fn fault_start(&self, fault: &RegionFault, now: LogTime) -> LogTime {
        match fault {
            RegionFault::Venue(venue) => {
                let silent = self.feeds.get(venue).map_or(Millis::ZERO, |feed| feed.silent);
                LogTime(now.0.saturating_sub(silent.0))
            }
            _ => now,
        }
    }
}

/// Counts of responses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Answers {
    /// The number of responses, including errors.
    pub all: u64,
    /// The number of responses with a server error.
    pub errors: u64,
}

impl Answers {
    /// Returns the share of responses that were server errors, in permille.
    pub fn errors_permille(self) -> u32 {
        u32::try_from(self.errors.saturating_mul(1000) / self.all.max(1)).unwrap_or(1000)
    }
}

/// The state machine's record of a region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionRecord {
    pub name: RegionName,
    /// The region's connectivity to the other regions.
    pub link: Link,
    /// The region's last committed report.
    pub report: RegionReport,
    /// The commit time of `report`, or `None` before the first report.
    pub reported_at: Option<LogTime>,
    /// The last time at which the region's clock was wrong. Set only while the region is in clock quarantine
    /// ([`crate::machine::diagnose::CLOCK_QUARANTINE_MS`]).
    pub clock_wrong_at: Option<LogTime>,
    /// The region's current faults, each with the time since which it has been present in every report.
    pub troubles: BTreeMap<RegionFault, LogTime>,
    /// The trend of each volume, by the name `node` or the worker's id.
    #[serde(default)]
    pub space: BTreeMap<String, SpaceTrend>,
    /// The approved change of the region's node that the leader has yet to carry out.
    #[serde(default)]
    pub pending_node_change: Option<RuleId>,
}

/// A fault in a region, according to its own and the other regions' reports. [`crate::machine::diagnose`] defines when
/// each fault is present, and maps it to a diagnosis class.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RegionFault {
    /// The region's disk is slow, full or failed.
    Disk,
    /// Too many of the region's API responses are errors.
    Errors,
    /// The region's wall clock is skewed.
    Clock,
    /// The region's node responds slowly to all peers, or stalls.
    Load,
    /// The region receives no valid data from this venue.
    Venue(String),
}

impl fmt::Display for RegionFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Disk => f.pad("disk"),
            Self::Errors => f.pad("errors"),
            Self::Clock => f.pad("clock"),
            Self::Load => f.pad("load"),
            Self::Venue(venue) => write!(f, "venue {venue}"),
        }
    }
}

impl FromStr for RegionFault {
    type Err = ParseError;
    fn from_str(text: &str) -> Result<Self, ParseError> {
        match (text, text.split_once(' ')) {
            ("disk", _) => Ok(Self::Disk),
            ("errors", _) => Ok(Self::Errors),
            ("clock", _) => Ok(Self::Clock),
            ("load", _) => Ok(Self::Load),
            (_, Some(("venue", venue))) => Ok(Self::Venue(venue.to_owned())),
            _ => Err(ParseError::UnknownFault(text.to_owned())),
        }
    }
}

// Serialized as text because it is a map key: recorded history is JSON lines, and JSON keys must be strings.
crate::types::text::text_serde!(RegionFault);
