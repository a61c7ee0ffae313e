//! The roster: those who have authority, their keys, and the standing rules under which scopes move.
//!
//! Each entry is a whole roster inside a signed statement, and names the hash of the entry before it. So workers and
//! auditors can tell who may approve what without trusting a node (`docs/adr/0021-signed-approvals.md`).

pub mod chain;
pub mod change;
pub mod listed;
pub mod moves;
pub mod pinned;
mod text;

use crate::model::config::ClusterConfig;
use crate::model::notify::OnSilence;
use crate::model::scope::{Mode, ScopeId};
use crate::model::statement::SignedStatement;
use crate::model::users::{OperatorId, Person, Role};
use crate::types::position::Hash;
use crate::types::region::RegionName;
use crate::types::ssh::PublicKey;
use crate::types::time::Millis;
use listed::Listed;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A roster that has this many approvers needs at least this many signatures for a change, whatever the scopes need.
pub const QUORUM_MIN: u32 = 2;

/// One entry of the roster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Roster {
    /// The entry's number, starting at 1.
    pub number: u64,
    /// The hash of the entry before it; absent in the first.
    pub previous: Option<Hash>,
    /// The number of approvers who must sign the next entry.
    pub quorum: u32,
    pub settings: RosterSettings,
    /// The users who have enrolled a key.
    pub users: BTreeMap<OperatorId, RosterUser>,
    /// Each suspended user, with the admin who suspended them.
    pub suspended: BTreeMap<OperatorId, OperatorId>,
    pub rules: BTreeMap<ScopeId, StandingRule>,
    /// The other users, the services and the workers; absent until the roster is complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listed: Option<Listed>,
}

/// The settings that only the roster holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RosterSettings {
    /// Whether one approver may move a scope whose holder is gone.
    pub break_glass: bool,
    /// How long a recovery from lost keys waits for a denial.
    pub recovery_delay: Millis,
    /// The origin of the page on which users approve with a passkey, such as `https://approve.example.org`.
    pub approval_page: Option<String>,
}

impl Default for RosterSettings {
    fn default() -> Self {
        // Three days let a notice that is sent on a Friday be read on Monday.
        Self { break_glass: true, recovery_delay: Millis::days(3), approval_page: None }
    }
}

/// A user in the roster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RosterUser {
    /// The user's roles, as in the configuration.
    pub roles: Person,
    pub keys: BTreeSet<PublicKey>,
}

/// The signatures that a move of one scope needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StandingRule {
    /// In mode `auto`, a move needs no signature.
    pub mode: Mode,
    /// The number of users who must sign a move.
    pub approvals: u32,
    /// The regions to which the scope may move.
    pub members: Vec<RegionName>,
    /// The policy for approvers who do not respond, if any.
    pub on_silence: Option<OnSilence>,
    /// The region to which the scope was assigned when it entered the roster.
    pub first: RegionName,
    /// The number of the entry with which the scope entered the roster.
    pub since: u64,
}

impl Roster {
    /// Returns the user who has this key, even if that user is suspended.
    pub fn owner(&self, key: &PublicKey) -> Option<&OperatorId> {
        self.users.iter().find(|(_, user)| user.keys.contains(key)).map(|(id, _)| id)
    }

    /// Returns the users who have a key and are not suspended.
    pub fn active_users(&self) -> impl Iterator<Item = (&OperatorId, &RosterUser)> {
        self.users.iter().filter(|(id, user)| !user.keys.is_empty() && !self.is_suspended(id))
    }

    /// Returns the active users who have `role` for all tiers and regions.
    pub fn active_with_role(&self, role: Role) -> Vec<&OperatorId> {
        let users = self.active_users().filter(|(_, user)| user.roles.has_global_role(role));
        users.map(|(id, _)| id).collect()
    }

    pub fn is_suspended(&self, user: &OperatorId) -> bool {
        self.suspended.contains_key(user)
    }

    /// Returns the number of approvers that suffices for every request.
    pub fn approvers_needed(&self) -> u32 {
        self.rules.values().map(|rule| rule.approvals).fold(self.quorum, u32::max)
    }

    /// Returns how many active approvers are missing to [`Self::approvers_needed`].
    pub fn approvers_missing(&self) -> u32 {
        self.approvers_needed().saturating_sub(count(self.active_with_role(Role::Approver)))
    }

    /// Returns whether a statement has a signature in a user's name that names one of that user's keys. The caller must
    /// have called [`SignedStatement::verify`].
    pub fn is_signed_by(&self, signed: &SignedStatement, user: &OperatorId) -> bool {
        let key = signed.signatures.get(user).and_then(|it| it.claimed_key().ok());
        key.is_some_and(|key| self.owner(&key) == Some(user))
    }

    /// Counts the active users who have signed a statement and whose roles satisfy `qualifies`.
    pub fn count_signers(
        &self,
        signed: &SignedStatement,
        qualifies: impl Fn(&Person) -> bool,
    ) -> u32 {
        let qualified = self.active_users().filter(|(_, user)| qualifies(&user.roles));
        count(qualified.filter(|(id, _)| self.is_signed_by(signed, id)))
    }

    /// Counts the signers who have `role` for all tiers and regions.
    pub fn count_global_signers(&self, signed: &SignedStatement, role: Role) -> u32 {
        self.count_signers(signed, |roles| roles.has_global_role(role))
    }

    /// Takes the roles and the standing rules from a configuration, and drops the users that it lacks. `assigned`
    /// returns the region of a scope that already exists. A new scope enters with the next entry.
    ///
    /// A restored configuration may be older than the roster. Given the configuration `before` this change, suspensions
    /// and members that the change does not touch stay as the roster has them.
    pub(crate) fn follow_config(
        &mut self,
        config: &ClusterConfig,
        before: Option<&ClusterConfig>,
        assigned: impl Fn(&ScopeId) -> Option<RegionName>,
    ) {
        self.suspended.retain(|id, _| {
            config.people.contains_key(id) || before.is_some_and(|it| !it.people.contains_key(id))
        });
        self.users.retain(|id, user| {
            config.people.get(id).inspect(|roles| user.roles.clone_from(roles)).is_some()
        });
        let rules = config.scopes.iter().map(|(id, policy)| {
            let region = assigned(id).filter(|region| policy.members.contains(region));
            let (first, since) = match self.rules.get(id) {
                Some(known) => (known.first.clone(), known.since),
                None => (region.unwrap_or_else(|| policy.primary.clone()), self.number + 1),
            };
            let is_untouched = before
                .and_then(|it| it.scopes.get(id))
                .is_some_and(|it| it.members == policy.members);
            let known = self.rules.get(id).filter(|_| is_untouched);
            let members = known.map_or(&policy.members, |it| &it.members).clone();
            let on_silence = policy.on_silence.clone();
            let (mode, approvals) = (policy.mode, policy.people);
            (id.clone(), StandingRule { mode, approvals, members, on_silence, first, since })
        });
        self.rules = rules.collect();
        self.list_configured(config, before.unwrap_or(config));
        // Suspended approvers count, so that an admin cannot lower the quorum by suspending the others. The quorum
        // grows with the users who join a new cluster.
        let has_voice =
            |it: &&RosterUser| !it.keys.is_empty() && it.roles.has_global_role(Role::Approver);
        let enrolled = count(self.users.values().filter(has_voice));
        let wanted = config.approvals_for_rule_change().max(enrolled.min(QUORUM_MIN));
        self.quorum = wanted.min(self.quorum.max(enrolled)).max(1);
    }
}

pub(crate) fn count(items: impl IntoIterator) -> u32 {
    u32::try_from(items.into_iter().count()).unwrap_or(u32::MAX)
}
