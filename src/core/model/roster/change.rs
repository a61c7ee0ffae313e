//! The changes that users can request of the roster.

use super::listed::Listed;
use super::{Roster, RosterSettings, RosterUser};
use crate::model::config::edit::format_duration;
use crate::model::refusal::{Refusal, invalid};
use crate::model::session::split_worker_name;
use crate::model::users::{OperatorId, Role};
use crate::types::feature::{COMPLETE_ROSTER_SINCE, SIGNED_APPROVALS_SINCE};
use crate::types::ssh::PublicKey;
use crate::types::text::comma_list;
use crate::types::time::Millis;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// Every entry repeats all keys, so their number is limited.
pub const KEYS_PER_USER_MAX: usize = 8;
pub const RECOVERY_DELAY_MIN: Millis = Millis::secs(10);
pub const RECOVERY_DELAY_MAX: Millis = Millis::days(30);
const APPROVAL_PAGE_BYTES_MAX: usize = 200;

/// A change to the roster. Roles and standing rules follow the configuration instead.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum RosterChange {
    /// Turns signed approvals on, with these users' keys.
    Start { keys: BTreeMap<OperatorId, PublicKey> },
    /// Begins the roster of a new cluster with the key of the admin who initializes it. It cannot be requested.
    Found { user: OperatorId, key: PublicKey },
    /// Enrolls a key.
    AddKey { user: OperatorId, key: PublicKey },
    /// Removes a key.
    RemoveKey { user: OperatorId, key: PublicKey },
    /// Takes all access from a user. The signature of one admin suffices.
    Suspend { user: OperatorId },
    /// Ends a suspension.
    Reinstate { user: OperatorId },
    /// Replaces lost keys. Without the signatures of a quorum, it takes effect after the recovery delay.
    Recover {
        /// The user whose keys are lost.
        lost: OperatorId,
        /// The user who gets the key and the roles: the same user, or a successor.
        user: OperatorId,
        key: PublicKey,
        /// Whether the recovery proceeds without any signature, because no user has a key left.
        unsigned: bool,
    },
    /// Changes the settings.
    Settings { was: RosterSettings, becomes: RosterSettings },
    /// Makes a roster of an earlier release name all users, services and workers.
    Complete,
    /// Admits a worker, in place of an earlier one of the same name.
    AddWorker {
        /// The worker's region and id, such as `us-east-1/w2`.
        worker: String,
        key: PublicKey,
    },
    /// Takes all access from a worker.
    RemoveWorker { worker: String },
}

impl RosterChange {
    /// Returns the role that a user needs to request this change for another user.
    pub fn proposer_role(&self) -> Role {
        match self {
            Self::Recover { .. } => Role::Approver,
            _ => Role::Admin,
        }
    }

    /// Returns the first cluster version that has this change.
    pub fn min_cluster_version(&self) -> u32 {
        match self {
            Self::Complete | Self::AddWorker { .. } | Self::RemoveWorker { .. } => {
                COMPLETE_ROSTER_SINCE
            }
            _ => SIGNED_APPROVALS_SINCE,
        }
    }

    /// Returns whether this change creates the first entry.
    pub fn is_first(&self) -> bool {
        matches!(self, Self::Start { .. } | Self::Found { .. })
    }

    /// Applies the change, which the user `by` has requested. A new user's roles are left empty.
    pub(crate) fn apply(&self, roster: &mut Roster, by: &OperatorId) -> Result<(), Refusal> {
        match self {
            Self::Start { keys } => {
                keys.iter().try_for_each(|(user, key)| add_key(roster, user, key))
            }
            Self::Found { user, key } | Self::AddKey { user, key } => add_key(roster, user, key),
            Self::RemoveKey { user, key } => {
                let was_known = roster.users.get_mut(user).is_some_and(|it| it.keys.remove(key));
                require(was_known, || format!("{user} has no key {}", key.fingerprint()))
            }
            Self::Suspend { user } => {
                require(user != by, || "another admin must suspend you".to_owned())?;
                let earlier = roster.suspended.insert(user.clone(), by.clone());
                require(earlier.is_none(), || format!("{user} is already suspended"))
            }
            Self::Reinstate { user } => require(roster.suspended.remove(user).is_some(), || {
                format!("{user} is not suspended")
            }),
            Self::Recover { lost, user, key, .. } => {
                require(roster.owner(key).is_none(), || "a recovery needs a new key".to_owned())?;
                let earlier = roster.users.remove(lost);
                let roles =
                    earlier.ok_or_else(|| refusal(format!("{lost} is not in the roster")))?.roles;
                roster.suspended.remove(lost);
                roster.remove_keyless(user);
                let successor = RosterUser { roles, ..RosterUser::default() };
                let is_new = roster.users.insert(user.clone(), successor).is_none();
                require(is_new, || {
                    format!("{user} already has keys, and cannot also replace {lost}")
                })?;
                add_key(roster, user, key)
            }
            Self::Settings { was, becomes } => {
                require(roster.settings == *was, || "the settings have changed".to_owned())?;
                require(was != becomes, || "nothing would change".to_owned())?;
                roster.settings = becomes.clone();
                becomes.validate()
            }
            Self::Complete => {
                let earlier = roster.listed.replace(Listed::default());
                require(earlier.is_none(), || "it is already complete".to_owned())
            }
            Self::AddWorker { worker, key } => {
                key.validate().map_err(|error| refusal(error.to_string()))?;
                require(split_worker_name(worker).0.is_some(), || {
                    "a worker is named by its region and id, such as us-east-1/w2".to_owned()
                })?;
                let earlier = workers(roster)?.insert(worker.clone(), key.clone());
                require(earlier.as_ref() != Some(key), || format!("{worker} is already listed"))
            }
            Self::RemoveWorker { worker } => {
                require(workers(roster)?.remove(worker).is_some(), || {
                    format!("{worker} is not listed")
                })
            }
        }
    }
}

/// The text is hashed into the audit chain.
impl fmt::Display for RosterChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let owned =
            |user: &OperatorId, key: &PublicKey| format!("{user}'s key {}", key.fingerprint());
        match self {
            Self::Start { keys } => {
                let keys = comma_list(keys.iter().map(|(user, key)| owned(user, key)));
                write!(f, "turn signed approvals on with {keys}")
            }
            Self::Found { user, key } => {
                write!(f, "turn signed approvals on with {}", owned(user, key))
            }
            Self::AddKey { user, key } => write!(f, "add {}", owned(user, key)),
            Self::RemoveKey { user, key } => write!(f, "remove {}", owned(user, key)),
            Self::Complete => f.write_str("name all users, services and workers in the roster"),
            Self::AddWorker { worker, key } => {
                write!(f, "admit the worker {worker} with the key {}", key.fingerprint())
            }
            Self::RemoveWorker { worker } => write!(f, "remove the worker {worker}"),
            Self::Suspend { user } => write!(f, "suspend {user}"),
            Self::Reinstate { user } => write!(f, "reinstate {user}"),
            Self::Recover { lost, user, key, unsigned } => {
                let note = if *unsigned { ", without any signature" } else { "" };
                write!(f, "recovery: replace all keys of {lost} with {}{note}", owned(user, key))
            }
            Self::Settings { was, becomes } => {
                let pairs = was.described().into_iter().zip(becomes.described());
                let changed = pairs.filter(|(was, becomes)| was != becomes);
                let lines =
                    changed.map(|((name, was), (_, becomes))| format!("{name}: {was} → {becomes}"));
                f.write_str(&lines.collect::<Vec<_>>().join("; "))
            }
        }
    }
}

impl RosterSettings {
    /// Returns each setting's name and value for display.
    pub fn described(&self) -> [(&'static str, String); 3] {
        [
            ("break glass", if self.break_glass { "allowed" } else { "forbidden" }.to_owned()),
            ("recovery delay", format_duration(self.recovery_delay)),
            ("approval page", self.approval_page.clone().unwrap_or("none".to_owned())),
        ]
    }

    /// Returns the host name of the approval page, for which its passkeys are created.
    pub fn approval_site(&self) -> Option<&str> {
        let (scheme, address) = self.approval_page.as_deref()?.split_once("://")?;
        let (host, port) = address.split_once(':').unwrap_or((address, "443"));
        let is_plain = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b".-".contains(&b);
        // Browsers offer passkeys only to host names, and without TLS only to localhost.
        let is_name = host.bytes().all(is_plain) && host.bytes().any(|b| b.is_ascii_lowercase());
        let is_secure = scheme == "https" || (scheme, host) == ("http", "localhost");
        (is_name && is_secure && port.parse::<u16>().is_ok()).then_some(host)
    }

    fn validate(&self) -> Result<(), Refusal> {
        require((RECOVERY_DELAY_MIN..=RECOVERY_DELAY_MAX).contains(&self.recovery_delay), || {
            let [least, most] = [RECOVERY_DELAY_MIN, RECOVERY_DELAY_MAX].map(format_duration);
            format!("the recovery delay must be from {least} to {most}")
        })?;
        let is_valid =
            |page: &String| page.len() <= APPROVAL_PAGE_BYTES_MAX && self.approval_site().is_some();
        require(self.approval_page.as_ref().is_none_or(is_valid), || {
            "the approval page must be a host name without a path, such as https://approve.example.org".to_owned()
        })
    }
}

fn workers(roster: &mut Roster) -> Result<&mut BTreeMap<String, PublicKey>, Refusal> {
    let is_binding = roster.binds_each_user();
    match &mut roster.listed {
        Some(listed) if is_binding => Ok(&mut listed.workers),
        Some(_) => Err(refusal("every worker is admitted until a second approver has a key")),
        None => Err(refusal("it names no workers yet; first run: cryptorun roster enable")),
    }
}

fn add_key(roster: &mut Roster, user: &OperatorId, key: &PublicKey) -> Result<(), Refusal> {
    key.validate().map_err(|error| refusal(error.to_string()))?;
    require(!user.is_service(), || format!("{user} is a service, and services cannot approve"))?;
    if let Some(owner) = roster.owner(key) {
        return Err(refusal(format!("{owner} already has the key {}", key.fingerprint())));
    }
    let keys = &mut roster.users.entry(user.clone()).or_default().keys;
    keys.insert(key.clone());
    require(keys.len() <= KEYS_PER_USER_MAX, || {
        format!("{user} already has {KEYS_PER_USER_MAX} keys; first run: cryptorun user remove-key")
    })
}

/// Returns the refusal of a change to the roster.
pub(crate) fn refusal(why: impl Into<String>) -> Refusal {
    invalid("roster", why)
}

pub(crate) fn require(holds: bool, why: impl FnOnce() -> String) -> Result<(), Refusal> {
    if holds { Ok(()) } else { Err(refusal(why())) }
}
