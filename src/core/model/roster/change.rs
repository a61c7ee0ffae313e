//! The changes that users can request of the roster.

use super::listed::Listed;
use super::{Roster, RosterSettings, RosterUser};
use crate::model::config::edit::format_duration;
use crate::model::membership::MemberChange;
use crate::model::refusal::{Operation, Problem, Refusal};
use crate::model::restore::NodeAddress;
use crate::model::session::split_worker_name;
use crate::model::tls_key::{TlsKey, TlsKeys};
use crate::model::users::{Actor, OperatorId, Role};
use crate::types::position::Hash;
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
    AddKey {
        user: OperatorId,
        key: PublicKey,
        /// The TLS key of an invited user.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        tls: Option<TlsKey>,
    },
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
        /// The key that replaces the user's TLS keys, if those are lost too.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        tls: Option<TlsKey>,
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
    /// Admits workers in place of earlier ones of the same names, and further TLS keys of users and services.
    Admit {
        #[serde(default)]
        workers: BTreeMap<String, PublicKey>,
        #[serde(default)]
        #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, Vec<TlsKey>>))]
        tls_keys: TlsKeys,
        /// The node of a replaced host, which the same signatures make a voter.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        node: Option<NodeAddress>,
    },
    /// Takes all access from a TLS key of a user or service.
    RemoveTlsKey { user: OperatorId, key: Hash },
}

impl RosterChange {
    pub fn admit_tls_key(user: &OperatorId, key: TlsKey) -> Self {
        let tls_keys = [(user.clone(), [key].into())].into();
        Self::Admit { workers: BTreeMap::new(), tls_keys, node: None }
    }

    /// Returns whether this change lists a worker's key.
    pub fn admits_worker(&self, name: &str, offered: &PublicKey) -> bool {
        match self {
            Self::AddWorker { worker, key } => worker == name && key == offered,
            Self::Admit { workers, .. } => workers.get(name) == Some(offered),
            _ => false,
        }
    }

    /// Returns the role that a user needs to request this change for another user.
    pub fn proposer_role(&self) -> Role {
        match self {
            Self::Recover { .. } => Role::Approver,
            _ => Role::Admin,
        }
    }

    /// Returns whether this change creates the first entry.
    pub fn is_first(&self) -> bool {
        matches!(self, Self::Start { .. } | Self::Found { .. })
    }

    /// Applies the change, which `by` has requested. A new user's roles are left empty.
    pub(crate) fn apply(&self, roster: &mut Roster, by: &Actor) -> Result<(), Refusal> {
        match self {
            Self::Start { keys } => {
                keys.iter().try_for_each(|(user, key)| add_key(roster, user, key))
            }
            Self::Found { user, key } => add_key(roster, user, key),
            Self::AddKey { user, key, tls } => {
                add_key(roster, user, key)?;
                add_tls_keys(roster, user, tls)
            }
            Self::Admit { workers: admitted, tls_keys, .. } => {
                workers(roster)?;
                let before = roster.clone();
                admitted.iter().try_for_each(|(worker, key)| add_worker(roster, worker, key))?;
                tls_keys.iter().try_for_each(|(user, keys)| add_tls_keys(roster, user, keys))?;
                require(*roster != before, Problem::NoChange)
            }
            Self::RemoveTlsKey { user, key } => {
                roster.remove_tls_key(user, *key);
                Ok(())
            }
            Self::RemoveKey { user, key } => {
                let was_known = roster.users.get_mut(user).is_some_and(|it| it.keys.remove(key));
                require(
                    was_known,
                    Problem::NoSuchKey { user: user.clone(), fingerprint: key.fingerprint() },
                )
            }
            Self::Suspend { user } => {
                let by = OperatorId::of(by)
                    .filter(|by| by != user)
                    .ok_or_else(|| refusal(Problem::OwnSuspension))?;
                let earlier = roster.suspended.insert(user.clone(), by);
                require(earlier.is_none(), Problem::Suspended { user: user.clone() })
            }
            Self::Reinstate { user } => require(
                roster.suspended.remove(user).is_some(),
                Problem::NotSuspended { user: user.clone() },
            ),
            Self::Recover { lost, user, key, tls, .. } => {
                roster.recover_tls_key(lost, user, tls.as_ref());
                require(roster.owner(key).is_none(), Problem::KnownRecoveryKey)?;
                let earlier = roster.users.remove(lost);
                let roles = earlier
                    .ok_or_else(|| refusal(Problem::NotEnrolled { user: lost.clone() }))?
                    .roles;
                roster.suspended.remove(lost);
                roster.remove_keyless(user);
                let successor = RosterUser { roles, ..RosterUser::default() };
                let is_new = roster.users.insert(user.clone(), successor).is_none();
                require(
                    is_new,
                    Problem::SuccessorHasKeys { user: user.clone(), lost: lost.clone() },
                )?;
                add_key(roster, user, key)
            }
            Self::Settings { was, becomes } => {
                require(roster.settings == *was, Problem::SettingsChanged)?;
                require(was != becomes, Problem::NoChange)?;
                roster.settings = becomes.clone();
                becomes.validate()
            }
            Self::Complete => {
                let earlier = roster.listed.replace(Listed::default());
                require(earlier.is_none(), Problem::Complete)
            }
            Self::AddWorker { worker, key } => add_worker(roster, worker, key),
            Self::RemoveWorker { worker } => require(
                workers(roster)?.remove(worker).is_some(),
                Problem::WorkerNotListed { worker: worker.clone() },
            ),
        }
    }
}

/// The text is hashed into the audit chain.
impl fmt::Display for RosterChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let owned =
            |user: &OperatorId, key: &PublicKey| format!("{user}'s key {}", key.fingerprint());
        let and =
            |tls: &Option<TlsKey>| tls.as_ref().map(|it| format!(" and {it}")).unwrap_or_default();
        match self {
            Self::Start { keys } => {
                let keys = comma_list(keys.iter().map(|(user, key)| owned(user, key)));
                write!(f, "turn signed approvals on with {keys}")
            }
            Self::Found { user, key } => {
                write!(f, "turn signed approvals on with {}", owned(user, key))
            }
            Self::AddKey { user, key, tls } => write!(f, "add {}{}", owned(user, key), and(tls)),
            Self::Admit { workers, tls_keys, node } => {
                let workers = workers.iter().map(|(name, key)| {
                    format!("the worker {name} with the key {}", key.fingerprint())
                });
                let keys = tls_keys
                    .iter()
                    .flat_map(|(user, keys)| keys.iter().map(move |it| format!("{user}'s {it}")));
                write!(f, "admit {}", comma_list(workers.chain(keys)))?;
                node.iter().try_for_each(|it| write!(f, ", and {}", MemberChange::Set(it.clone())))
            }
            Self::RemoveTlsKey { user, key } => write!(f, "remove {user}'s TLS key {key}"),
            Self::RemoveKey { user, key } => write!(f, "remove {}", owned(user, key)),
            Self::Complete => f.write_str("name all users, services and workers in the roster"),
            Self::AddWorker { worker, key } => {
                write!(f, "admit the worker {worker} with the key {}", key.fingerprint())
            }
            Self::RemoveWorker { worker } => write!(f, "remove the worker {worker}"),
            Self::Suspend { user } => write!(f, "suspend {user}"),
            Self::Reinstate { user } => write!(f, "reinstate {user}"),
            Self::Recover { lost, user, key, unsigned, tls } => {
                let note = if *unsigned { ", without any signature" } else { "" };
                write!(
                    f,
                    "recovery: replace all keys of {lost} with {}{}{note}",
                    owned(user, key),
                    and(tls)
                )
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
        require(
            (RECOVERY_DELAY_MIN..=RECOVERY_DELAY_MAX).contains(&self.recovery_delay),
            Problem::RecoveryDelay,
        )?;
        let is_valid =
            |page: &String| page.len() <= APPROVAL_PAGE_BYTES_MAX && self.approval_site().is_some();
        require(self.approval_page.as_ref().is_none_or(is_valid), Problem::ApprovalPage)
    }
}

fn workers(roster: &mut Roster) -> Result<&mut BTreeMap<String, PublicKey>, Refusal> {
    let is_binding = roster.binds_each_user();
    match &mut roster.listed {
        Some(listed) if is_binding => Ok(&mut listed.workers),
        Some(_) => Err(refusal(Problem::EveryWorkerAdmitted)),
        None => Err(refusal(Problem::Incomplete)),
    }
}

fn add_worker(roster: &mut Roster, worker: &str, key: &PublicKey) -> Result<(), Refusal> {
    validate_key(key)?;
    require(split_worker_name(worker).0.is_some(), Problem::WorkerName)?;
    let earlier = workers(roster)?.insert(worker.to_owned(), key.clone());
    require(earlier.as_ref() != Some(key), Problem::WorkerListed { worker: worker.to_owned() })
}

fn add_tls_keys<'a>(
    roster: &mut Roster,
    user: &OperatorId,
    keys: impl IntoIterator<Item = &'a TlsKey>,
) -> Result<(), Refusal> {
    roster.add_tls_keys(user, keys.into_iter().cloned());
    require(
        roster.tls_keys_of(user).count() <= KEYS_PER_USER_MAX,
        Problem::TooManyKeys { user: user.clone() },
    )
}

fn add_key(roster: &mut Roster, user: &OperatorId, key: &PublicKey) -> Result<(), Refusal> {
    validate_key(key)?;
    require(!user.is_service(), Problem::ServiceKey { user: user.clone() })?;
    if let Some(owner) = roster.owner(key) {
        return Err(refusal(Problem::KeyTaken {
            owner: owner.clone(),
            fingerprint: key.fingerprint(),
        }));
    }
    let keys = &mut roster.users.entry(user.clone()).or_default().keys;
    keys.insert(key.clone());
    require(keys.len() <= KEYS_PER_USER_MAX, Problem::TooManyKeys { user: user.clone() })
}

/// Returns the refusal of a change to the roster.
pub(crate) fn refusal(why: Problem) -> Refusal {
    Operation::ChangeRoster.refuse(why)
}

pub(crate) fn require(holds: bool, why: Problem) -> Result<(), Refusal> {
    Operation::ChangeRoster.require(holds, why)
}

pub(crate) fn validate_key(key: &PublicKey) -> Result<(), Refusal> {
    key.validate().map_err(|error| refusal(Problem::Key { error }))
}
