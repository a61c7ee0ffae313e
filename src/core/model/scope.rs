//! Scopes, the units that leases cover, with their policies, phases and epochs.

use crate::model::backup_state::ScopeBackups;
use crate::model::notify::OnSilence;
use crate::model::promotion::PromotionId;
use crate::model::roster::moves::EndedStatement;
use crate::model::rules::RuleId;
use crate::model::session::SessionKey;
use crate::types::name::Name;
use crate::types::parse::ParseError;
use crate::types::position::{Hash, Position};
use crate::types::region::RegionName;
use crate::types::text::{FreeText, comma_list};
use crate::types::time::{LogTime, Millis, Stamp, WallTime};
use crate::types::token::Token;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// A data tier, or `app` for the scopes of users' own programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Tier {
    /// Live feeds.
    Hot,
    /// Candles.
    Warm,
    /// History files.
    Cold,
    /// A lease for a user's program. The cluster tracks no data for it.
    App,
}

impl Tier {
    /// Returns the name that operators type.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Hot => "hot",
            Self::Warm => "warm",
            Self::Cold => "cold",
            Self::App => "app",
        }
    }
}

impl fmt::Display for Tier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for Tier {
    /// `String`, because `cryptorun-client` has released this signature.
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let mut tiers = [Self::Hot, Self::Warm, Self::Cold, Self::App].into_iter();
        tiers
            .find(|tier| tier.as_str().eq_ignore_ascii_case(text))
            .ok_or_else(|| ParseError::unknown_name("tier", text, "hot, warm, cold, app").into())
    }
}

/// A scope's id: a tier and a group, such as `warm/global`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ScopeId {
    pub tier: Tier,
    /// The group within the tier: `global`, a residency group such as `eu`, or a region for the hot tier.
    pub group: Name,
}

impl ScopeId {
    pub fn new(tier: Tier, group: &str) -> Self {
        Self { tier, group: group.into() }
    }

    /// Returns whether a user's program holds this scope, instead of a worker.
    pub fn is_application(&self) -> bool {
        self.tier == Tier::App
    }

    /// Finds this scope among `known`, ignoring case unless there is an exact match.
    ///
    /// # Errors
    /// Returns a message that lists the known scopes.
    pub fn resolve<'a>(
        &self,
        known: impl Iterator<Item = &'a Self> + Clone,
    ) -> Result<Self, String> {
        let matches_ignoring_case =
            |id: &&Self| id.tier == self.tier && id.group.eq_ignore_ascii_case(&self.group);
        let exact = known.clone().find(|id| *id == self);
        let found = exact.or_else(|| known.clone().find(matches_ignoring_case));
        found.cloned().ok_or_else(|| format!("no scope {self}; known: {}", comma_list(known)))
    }
}

impl fmt::Display for ScopeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}/{}", self.tier, self.group))
    }
}

impl FromStr for ScopeId {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || format!("'{text}' is not a scope like warm/global");
        let (tier, group) = text.split_once('/').ok_or_else(wrong)?;
        let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        if group.is_empty() || group.len() > 64 || !group.chars().all(plain) {
            return Err(wrong());
        }
        Ok(Self { tier: tier.parse()?, group: group.into() })
    }
}

crate::types::text::text_serde!(ScopeId);

/// The actions that the controller may take without approval.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Mode {
    /// The controller only reports the action that it would take.
    Observe,
    /// Opens a request and waits for approvals.
    Approve,
    /// Fails over without approval.
    Auto,
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Observe => "observe",
            Self::Approve => "approve",
            Self::Auto => "auto",
        })
    }
}

/// The phase of a scope.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Phase {
    /// No region may write. Readers get replica data, marked as such.
    #[default]
    Vacant,
    /// The lease holder writes.
    Active,
    /// The holder was told to stop writing and to append a final record, for a switchover.
    Draining,
    /// A token is reserved and sinks are being sealed. The new token cannot write yet.
    Sealing,
    /// The holder has the lease and a check failed; it serves read-only.
    Degraded {
        /// The failed check and its cause.
        why: String,
    },
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Vacant => "vacant",
            Self::Active => "active",
            Self::Draining => "draining",
            Self::Sealing => "sealing",
            Self::Degraded { .. } => "degraded",
        })
    }
}

/// The role of a worker in one scope.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum SinkRole {
    /// Writes, under a live lease.
    Primary,
    /// Replicating, and caught up or nearly so.
    Replica,
    /// Replicating, and behind.
    #[default]
    CatchingUp,
    /// Rejected by a sink because another writer has a higher token.
    Fenced,
    /// A former holder that is rejoining as a replica.
    Rejoining,
}

impl fmt::Display for SinkRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Primary => "primary",
            Self::Replica => "replica",
            Self::CatchingUp => "catching_up",
            Self::Fenced => "fenced",
            Self::Rejoining => "rejoining",
        })
    }
}

/// The behaviour of a primary whose region loses the quorum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum PartitionWrites {
    /// Stops at the lease deadline and serves degraded read-only.
    #[default]
    Stop,
    /// Keeps writing into a fork that only the region's own readers see.
    Fork,
}

impl fmt::Display for PartitionWrites {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Stop => "stop",
            Self::Fork => "fork",
        })
    }
}

/// A scope's configured policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ScopePolicy {
    /// The region to which the scope is initially assigned.
    pub primary: RegionName,
    /// The regions that keep a copy of the scope, including the primary.
    pub members: Vec<RegionName>,
    /// The actions that the controller may take without approval.
    pub mode: Mode,
    /// The number of distinct approvers that a promotion needs.
    pub people: u32,
    /// The behaviour of the scope's primary when it cannot reach a quorum.
    pub partition_writes: PartitionWrites,
    /// The region that the scope's data may not leave, if any.
    pub residency: Option<RegionName>,
    /// The policy for approvers who do not respond, if any.
    pub on_silence: Option<OnSilence>,
}

impl ScopePolicy {
    /// Returns how many sinks must confirm a seal before a new holder may write: two if the scope has three or more
    /// members, otherwise one. An application scope has no data to recover, so its candidate is enough.
    pub fn sinks_needed(&self, scope: &ScopeId) -> usize {
        if self.members.len() >= 3 && !scope.is_application() { 2 } else { 1 }
    }

    /// Returns a hash of the approval settings, so that a plan made under different settings is a different plan. Every
    /// node computes it, so the hashed text is a stable format.
    pub fn fingerprint(&self) -> u32 {
        let mut text = format!("policy 1\n{} {}\n", self.mode, self.people);
        if let Some(silence) = &self.on_silence {
            let OnSilence { after, kinds, people, max_loss_rows } = silence;
            text.push_str(&format!("{} {people} {max_loss_rows}\n", after.0));
            kinds.iter().for_each(|kind| text.push_str(&format!("{kind}\n")));
        }
        let [a, b, c, d, ..] = Hash::of(text.as_bytes()).0;
        u32::from_le_bytes([a, b, c, d])
    }
}

/// One session's right to write a scope under one token.
///
/// A lease stores no expiry. Its expiry is counted from the session's last renewal, or from `withheld_from` if a
/// renewal did not extend the lease ([`crate::machine::lease_expiry`]).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    pub holder: SessionKey,
    pub token: Token,
    pub granted_at: LogTime,
    /// The time of the last renewal that extended the lease. It is set only after a later renewal has declined to
    /// extend the lease.
    pub withheld_from: Option<LogTime>,
    /// The reason why the lease is not being extended.
    pub withheld_why: Option<Withheld>,
}

/// Why a renewal did not extend a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Withheld {
    /// A token above the lease's token is reserved.
    Reserved,
    /// The holder's work was overdue for three renewals.
    NoProgress,
    /// The lease expired before the renewal arrived.
    Expired,
}

/// One epoch of a scope: its token, region and start position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Epoch {
    pub token: Token,
    pub region: RegionName,
    /// The position after which the epoch's first record is written. Records of an earlier token beyond it are a fork.
    pub start: Position,
    /// The time at which the epoch's lease was granted.
    pub at: Stamp,
    /// The promotion that began this epoch; `None` for a first grant, or for a new grant inside the same region.
    pub promotion: Option<PromotionId>,
}

/// A token that is reserved but not yet granted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reservation {
    /// The reserved token. It is never reused, even if no grant follows.
    pub token: Token,
    /// The session that will hold the lease.
    pub candidate: SessionKey,
    /// The candidate's region.
    pub region: RegionName,
    /// The promotion that reserved the token; `None` for a first grant, or for a new grant inside the same region.
    pub promotion: Option<PromotionId>,
    pub at: LogTime,
    /// The sinks that reject lower tokens, with the end position that each reported.
    pub sealed: BTreeMap<RegionName, Position>,
    /// The sinks that must confirm the seal before the grant.
    pub required: Vec<RegionName>,
    /// The sinks that could not be reached. Each is sealed on first contact, before any other operation.
    pub unsealed: Vec<RegionName>,
}

impl Reservation {
    /// Returns the highest end position that a sealed sink reported. The candidate must reach it before the grant.
    pub fn highest_sealed_end(&self) -> Position {
        self.sealed.values().copied().max().unwrap_or_default()
    }
}

/// A maintenance pause. The controller does not move the scope until it ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Pause {
    /// The user who made the request.
    pub owner: String,
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub reason: FreeText,
    /// The time at which the pause began.
    pub at: Stamp,
    /// The end of the pause in log time. The pause expires only once both `until_log` and `until_wall` have passed.
    pub until_log: LogTime,
    /// The end of the pause in wall-clock time.
    pub until_wall: WallTime,
}

impl Pause {
    /// Returns whether the pause has expired. A pause is a protection, so both log time and wall time must have reached
    /// its end.
    pub fn is_over(&self, now: Stamp) -> bool {
        now.log >= self.until_log && now.wall >= self.until_wall
    }
}

/// The maximum duration of a pause.
pub const PAUSE_MAX: Millis = Millis::mins(24 * 60);

/// The state machine's record of a scope.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scope {
    pub id: ScopeId,
    pub policy: ScopePolicy,
    /// The current mode, which limits what the controller may do without approval.
    pub mode: Mode,
    pub phase: Phase,
    pub phase_since: LogTime,
    /// The region that may be granted the lease without approval.
    pub assigned: RegionName,
    /// Incremented whenever `assigned` changes. Approvals are bound to this version.
    pub assignment_version: u64,
    /// The current lease, until it is released or removed on expiry.
    pub lease: Option<Lease>,
    /// The highest token ever reserved.
    pub highest: Token,
    /// The latest signed statements that could move this scope and have ended, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ended_statements: Vec<EndedStatement>,
    /// The last [`HISTORY_MAX`] epochs, oldest first.
    pub history: Vec<Epoch>,
    /// The token that is reserved but not yet granted, if any.
    pub reservation: Option<Reservation>,
    /// The approved promotion that is moving the scope, if any.
    pub moving: Option<PromotionId>,
    pub pause: Option<Pause>,
    /// The latest times at which the assigned region was granted the lease again without approval, oldest first.
    pub regrants: Vec<LogTime>,
    /// The recent times in which the assigned region's holder had let its lease expire, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lapses: Vec<Lapse>,
    #[serde(default)]
    pub backups: ScopeBackups,
    /// The latest rule change that permits a destructive change of the scope's history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_permit: Option<RuleId>,
    /// Set when the holder releases its lease, until the next grant.
    pub kept_until: Option<KeptUntil>,
    /// The last known end of the last holder's chain, from a committed report.
    pub last_known: Option<KnownEnd>,
    /// For each region, the sequence number of the last record that it is known to have written in isolation
    /// ([`crate::model::report::Fork::is_isolated`]).
    #[serde(default)]
    pub apart: BTreeMap<RegionName, u64>,
    /// Grows with each change of the workers' desired state for this scope. It is the `rev` of the scope's directives.
    pub rev: u64,
}

/// The time from a holder's last renewal until its scope was reserved again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lapse {
    pub from: LogTime,
    pub to: LogTime,
}

/// How long a released scope is kept for its holder's return, and does not count as lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeptUntil {
    Time(LogTime),
    /// The scope's job is between two runs.
    NextRun,
}

impl KeptUntil {
    pub fn is_after(self, now: LogTime) -> bool {
        match self {
            Self::Time(until) => now < until,
            Self::NextRun => true,
        }
    }
}

/// The maximum number of epochs in a scope's record. Older epochs remain in the audit log.
pub const HISTORY_MAX: usize = 256;

/// The last reported end of a holder's chain of records. It is used to measure how much data another region lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownEnd {
    /// The holder's region.
    pub region: RegionName,
    /// The holder's token at the time of the report.
    pub token: Token,
    pub end: Position,
    /// The number of rows in the chain up to `end`.
    pub rows: u64,
    /// The seal time of the last record, by the holder's wall clock.
    pub sealed_at: WallTime,
    /// The commit time of the report.
    pub at: LogTime,
}

impl Scope {
    /// Creates a vacant scope that has never had a holder.
    pub fn new(id: ScopeId, policy: ScopePolicy, now: LogTime, index: u64) -> Self {
        Self {
            id,
            mode: policy.mode,
            phase: Phase::Vacant,
            phase_since: now,
            assigned: policy.primary.clone(),
            assignment_version: 1,
            lease: None,
            highest: Token::NONE,
            ended_statements: Vec::new(),
            history: Vec::new(),
            reservation: None,
            moving: None,
            pause: None,
            regrants: Vec::new(),
            lapses: Vec::new(),
            backups: ScopeBackups::default(),
            last_permit: None,
            kept_until: None,
            last_known: None,
            apart: BTreeMap::new(),
            rev: index,
            policy,
        }
    }

    /// See [`ScopePolicy::sinks_needed`].
    pub fn sinks_needed(&self) -> usize {
        self.policy.sinks_needed(&self.id)
    }

    /// Returns whether a token above the lease's has been reserved. Such a lease is never extended again.
    pub fn is_superseded(&self) -> bool {
        self.lease.as_ref().is_some_and(|lease| lease.token < self.highest)
    }

    /// Returns the lease that a grant must wait for, because its holder may still act under it.
    pub fn lease_blocking_grant(&self) -> Option<&Lease> {
        self.lease.as_ref()
    }

    /// Returns the current or most recent epoch.
    pub fn epoch(&self) -> Option<&Epoch> {
        self.history.last()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scope_ids_round_trip_and_invalid_ones_are_rejected() {
        assert_eq!("warm/global".parse::<ScopeId>().unwrap().to_string(), "warm/global");
        for invalid in ["warm", "warm/", "tepid/global", "warm/a b", "warm/a/b"] {
            assert!(invalid.parse::<ScopeId>().is_err(), "{invalid}");
        }
    }
}
