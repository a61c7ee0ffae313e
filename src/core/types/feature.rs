//! The cluster version that introduces each feature.
//!
//! Nodes of different releases must apply an entry identically during a rolling upgrade, so a change of behaviour
//! takes effect only once the cluster has reached its version.

/// First version that records the delivery of notifications and of traffic changes.
pub const RECEIPTS_SINCE: u32 = 2;
/// First version that binds a plan to its scope's policy instead of the whole configuration.
pub const POLICY_FINGERPRINT_SINCE: u32 = 2;
/// First version that forwards and hashes commands in the log's encoding.
pub const COMMAND_ENCODING_SINCE: u32 = 3;
/// First version that identifies a worker by its id and region, and lets several workers share a region.
pub const SEVERAL_WORKERS_SINCE: u32 = 3;
/// First version that waits for caches to be invalidated during a promotion.
pub const CACHE_INVALIDATION_SINCE: u32 = 3;
/// First version that ends waiting promotions and rule changes once a competing one has taken effect.
pub const SUPERSEDING_SINCE: u32 = 3;
/// First version that requires a role in every member region for an action on a whole scope.
pub const ALL_MEMBERS_ROLE_SINCE: u32 = 3;
/// First version that writes durations into refusals as users type them.
pub const EXACT_DURATIONS_SINCE: u32 = 3;
/// First version that masks the secrets in audited addresses.
pub const MASKED_SECRETS_SINCE: u32 = 3;
/// First version that checks which symbols a promotion would stop.
pub const SYMBOL_CHECKS_SINCE: u32 = 3;
/// First version that records the end of the log at which a holder released its lease.
pub const RELEASE_POSITION_SINCE: u32 = 3;
/// First version that updates the outcome of a scheduled switchover's rule change when the switchover is cancelled or
/// missed.
pub const SCHEDULE_OUTCOMES_SINCE: u32 = 3;
/// First version that limits the number of decided reviews that are kept.
pub const REVIEW_LIMIT_SINCE: u32 = 3;
/// First version that allows a promotion to a scope's own region, and resets the regrant count with each promotion.
pub const PROMOTION_IN_PLACE_SINCE: u32 = 4;
/// First version that states a possible loss in trades or candles.
pub const LOSS_UNITS_SINCE: u32 = 4;
/// First version that exempts automatic moves of hot scopes from the controller's cooldown and daily budget.
pub const UNLIMITED_HOT_MOVES_SINCE: u32 = 4;
/// First version that reports overdue promotion steps and overdue batches.
pub const OVERDUE_REPORTS_SINCE: u32 = 4;
/// First version that diagnoses a region whose node runs without a worker.
pub const WORKER_DOWN_SINCE: u32 = 4;
/// First version that refuses a second process with the id of a live worker.
pub const DUPLICATE_WORKERS_SINCE: u32 = 4;
/// First version that records when a lease was released, so that a release does not count as a crash.
pub const RELEASE_TIME_SINCE: u32 = 4;
/// First version that asks for the approval of all failovers of a lost region in one page.
pub const SHARED_PAGE_SINCE: u32 = 4;
/// First version that has application scopes.
pub const APPLICATIONS_SINCE: u32 = 4;
/// First version that knows which failed checks block a promotion.
pub const CHECKS_SINCE: u32 = 4;
/// First version that replicates symbols, retires scopes and changes regions.
pub const MARKET_SINCE: u32 = 4;
/// First version that supports the checks of stored files and of the event log, and that pages when a check keeps
/// failing after a rejoin or a merge of forks.
pub const STORAGE_CHECKS_SINCE: u32 = 5;
/// First version that distinguishes outages and clean releases from crashes, requests approval when a limit stops the
/// controller, and supports jobs and per-scope detection times.
pub const LIVENESS_SINCE: u32 = 5;
/// First version that lets a scope have a retention.
pub const RETENTION_SINCE: u32 = 5;
/// First version that records incidents.
pub const INCIDENTS_SINCE: u32 = 5;
/// First version that requires a role for health routes and metrics on the API ports.
pub const HEALTH_ROLE_SINCE: u32 = 5;
/// First version that has the role `backup`.
pub const BACKUP_ROLE_SINCE: u32 = 5;
/// First version that states in every warm and cold record the time up to which each source's trades are known to be
/// complete.
pub const PROOFS_SINCE: u32 = 5;
/// First version that has signed approvals and invitations.
pub const SIGNED_APPROVALS_SINCE: u32 = 5;
/// First version that replicates revoked certificates.
pub const REVOCATIONS_SINCE: u32 = 5;
/// First version that selects a scope's pairs by a rule, and that has the settings `lookback` and `liquidity`.
pub const UNIVERSE_SINCE: u32 = 5;
/// First version in which a candle's row may have its taker buy volume.
pub const TAKER_VOLUME_SINCE: u32 = 5;
/// First version in which only a request's own notice starts its `on_silence` delay.
pub const OWN_NOTICE_SINCE: u32 = 6;
/// First version in which a report names a failure that is already over, instead of failing the check once more.
pub const PAST_FAILURES_SINCE: u32 = 6;
/// First version in which a move does not wait for a copy whose disk hangs or whose log is not the holder's.
pub const EXCLUDED_COPIES_SINCE: u32 = 6;
/// First version in which data that is dated in the future has an unknown age.
pub const UNKNOWN_AGE_SINCE: u32 = 6;
/// First version whose snapshots and state stores list the last leaderships.
pub const LINEAGE_SINCE: u32 = 6;
/// First version in which an application that ends its session just after a grant has not released the lease.
pub const ENDED_SESSION_WAITS_SINCE: u32 = 6;
/// First version that records the results of jobs, and keeps a job idle through a restore.
pub const JOB_RESULTS_SINCE: u32 = 6;
/// First version in which a table version may hold a user's decision about a price break.
pub const PRICE_BREAKS_SINCE: u32 = 6;
/// First version that counts a table's newer history in a possible loss, and audits its fork as such.
pub const NEWER_HISTORY_SINCE: u32 = 6;
/// First version that measures the loss of an empty copy from the scope's first epoch, instead of from 1970.
pub const EMPTY_COPY_SPAN_SINCE: u32 = 6;
/// First version that has recurring drills.
pub const DRILLS_SINCE: u32 = 6;
/// First version whose roster can name all users, services and workers, and can guard rules and stored history.
pub const COMPLETE_ROSTER_SINCE: u32 = 6;
/// First version that notifies about changes of stored history, lost signatures and approvers' certificates.
pub const AUTHORITY_NOTICES_SINCE: u32 = 6;
/// First version that tells a notification target about its removal.
pub const REMOVAL_NOTICES_SINCE: u32 = 6;
/// A worker's renewal may carry only the changes of its report.
pub const REPORT_CHANGES_SINCE: u32 = 6;
