//! Promotion plans: the steps are fixed before a promotion runs, so that its execution makes no decisions.

use crate::model::promotion::Kind;
use crate::model::scope::{ScopeId, ScopePolicy};
use crate::types::position::Hash;
use crate::types::region::RegionName;
use crate::types::time::Millis;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The steps of a promotion, in execution order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Step {
    /// Checks every hard predicate again.
    Preflight,
    /// The holder stops writing and appends a final record (the barrier), and the target receives everything up to that
    /// record.
    Drain,
    /// Reserves the next token.
    Reserve,
    /// The required sinks reject lower tokens and report their end positions.
    Seal,
    /// The candidate fetches every record that a sealed sink holds.
    FetchTail,
    /// Grants the lease. The promotion cannot be rolled back after this step.
    Grant,
    /// The new holder starts to write.
    Activate,
    /// Caches drop the entries that were read under the old epoch.
    InvalidateCaches,
    /// Traffic drivers redirect clients.
    Redirect,
    /// The replicas follow the new epoch, and their data is checked.
    Validate,
    /// Records timings and losses.
    Report,
}

impl Step {
    /// All steps, in execution order.
    pub const ALL: [Self; 11] = [
        Self::Preflight,
        Self::Drain,
        Self::Reserve,
        Self::Seal,
        Self::FetchTail,
        Self::Grant,
        Self::Activate,
        Self::InvalidateCaches,
        Self::Redirect,
        Self::Validate,
        Self::Report,
    ];

    /// Returns the name in plans, tables and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Preflight => "preflight",
            Self::Drain => "drain",
            Self::Reserve => "reserve",
            Self::Seal => "seal",
            Self::FetchTail => "fetch_tail",
            Self::Grant => "grant",
            Self::Activate => "activate",
            Self::InvalidateCaches => "invalidate_caches",
            Self::Redirect => "redirect",
            Self::Validate => "validate",
            Self::Report => "report",
        }
    }

    /// Returns the step's time limit. Exceeding it fails the step, or raises an alert if the lease is already granted.
    pub fn deadline(self, lease_expiry: Millis) -> Millis {
        match self {
            Self::Preflight | Self::Reserve | Self::Report => Millis::secs(10),
            Self::Drain | Self::Seal => Millis::secs(30),
            Self::FetchTail => Millis::mins(2),
            // A grant waits for at most one expiry of the old lease.
            Self::Grant => Millis(lease_expiry.0 + 10_000),
            Self::Activate | Self::Validate => Millis::secs(60),
            Self::InvalidateCaches | Self::Redirect => Millis::secs(30),
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The steps and sinks of a promotion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Plan {
    pub scope: ScopeId,
    pub kind: Kind,
    pub from: RegionName,
    pub to: RegionName,
    /// The steps. A failover has no `drain` step.
    pub steps: Vec<Step>,
    /// Regions with a sink of the scope.
    pub sinks: Vec<RegionName>,
    /// The number of sinks that must be sealed.
    pub sinks_needed: u32,
    /// A fingerprint of the scope's policy at the time of planning.
    pub policy_version: u64,
}

impl Plan {
    pub fn new(
        scope: &ScopeId,
        kind: Kind,
        (from, to): (&RegionName, &RegionName),
        policy: &ScopePolicy,
        policy_version: u64,
    ) -> Self {
        let steps = Step::ALL
            .into_iter()
            .filter(|step| kind == Kind::Switchover || *step != Step::Drain)
            .collect();
        Self {
            scope: scope.clone(),
            kind,
            from: from.clone(),
            to: to.clone(),
            steps,
            sinks: policy.members.clone(),
            sinks_needed: u32::try_from(policy.sinks_needed(scope)).unwrap_or(u32::MAX),
            policy_version,
        }
    }

    /// Converts this plan into the plan for a job between two runs, which has no holder to stop or start. The last step
    /// assigns the scope to the target, and the job's next run gets its lease there.
    #[must_use]
    pub fn assignment_only(self) -> Self {
        Self { steps: vec![Step::Preflight, Step::Report], sinks_needed: 0, ..self }
    }

    /// Returns whether this plan only changes the scope's assigned region, without granting a lease.
    pub fn only_assigns(&self) -> bool {
        !self.steps.contains(&Step::Grant)
    }

    /// Returns the hash that `--plan` refers to and that approvals are bound to.
    pub fn hash(&self) -> Hash {
        let mut text = format!(
            "plan 1\n{} {} {} {} v{} n{}\n",
            self.scope, self.kind, self.from, self.to, self.policy_version, self.sinks_needed
        );
        for step in &self.steps {
            text.push_str(step.as_str());
            text.push('\n');
        }
        for sink in &self.sinks {
            text.push_str(sink.as_str());
            text.push('\n');
        }
        Hash::of(text.as_bytes())
    }
}
