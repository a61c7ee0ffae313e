//! Users, their roles, and the actors that submit commands.

use crate::model::application::ServiceGrants;
use crate::model::revocation::RevokedCertificate;
use crate::model::scope::{ScopeId, Tier};
use crate::model::statement::SignedStatement;
use crate::model::tls_key::BoundKeys;
use crate::model::worker_key::TlsKeyProofs;
use crate::types::parse::ParseError;
use crate::types::region::RegionName;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

const SERVICE_PREFIX: &str = "service:";

/// A user name, such as `ana`. One person has one name, whatever certificates they hold.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct OperatorId(pub String);

impl OperatorId {
    /// Returns the name under which an actor's roles are listed. Services are listed as `service:<id>`, so that a service
    /// with a user's name gets none of that user's roles.
    pub fn of(actor: &Actor) -> Option<Self> {
        match actor {
            Actor::Person(id) => Some(id.clone()),
            Actor::Service(name) => Some(Self::of_service(name)),
            Actor::Worker(_) | Actor::Node(_) | Actor::Controller | Actor::Time => None,
        }
    }

    pub fn of_service(name: &str) -> Self {
        Self(format!("{SERVICE_PREFIX}{name}"))
    }

    /// Returns whether this is a service that an application scope names.
    pub fn is_among(&self, services: &ServiceGrants) -> bool {
        self.0
            .strip_prefix(SERVICE_PREFIX)
            .is_some_and(|name| services.values().any(|it| it.contains(name)))
    }

    pub fn is_service(&self) -> bool {
        self.0.starts_with(SERVICE_PREFIX)
    }
}

impl From<&str> for OperatorId {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl fmt::Display for OperatorId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// Formats a number of missing approvers: `1 more user`, `2 more users`.
pub fn format_missing_approvers(missing: u32) -> String {
    format!("{missing} more {}", if missing == 1 { "user" } else { "users" })
}

/// A user's role. From `reader` to `admin`, each role includes the permissions of the roles listed before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Role {
    /// Reads everything but secrets.
    Reader,
    /// Requests promotions and pauses.
    Operator,
    /// Approves and denies.
    Approver,
    /// Changes membership and rules, subject to approval.
    Admin,
    /// May read and take backups. The role `admin` includes this role.
    Backup,
}

impl Role {
    /// Returns whether this role includes the permissions of the role `other`.
    pub fn includes(self, other: Self) -> bool {
        match (self, other) {
            (Self::Admin, _) => true,
            (Self::Backup, _) => matches!(other, Self::Reader | Self::Backup),
            _ => self >= other,
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Reader => "reader",
            Self::Operator => "operator",
            Self::Approver => "approver",
            Self::Admin => "admin",
            Self::Backup => "backup",
        })
    }
}

/// A role, for all tiers and regions or for some.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Grant {
    pub role: Role,
    /// The tier to which the role is limited, if any.
    pub tier: Option<Tier>,
    /// The target region of the promotions to which the role is limited, if any.
    pub region: Option<RegionName>,
}

/// A user's entry in the configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Person {
    /// The user's roles. Everything else is denied.
    pub grants: Vec<Grant>,
}

impl Person {
    /// Returns whether this user has at least `role` for moving `scope` to `region`. An argument of `None` matches a
    /// grant for any tier or region.
    pub fn has_role(
        &self,
        role: Role,
        scope: Option<&ScopeId>,
        region: Option<&RegionName>,
    ) -> bool {
        self.grants.iter().any(|grant| {
            grant.role.includes(role)
                && grant.tier.is_none_or(|tier| scope.is_none_or(|s| s.tier == tier))
                && grant.region.as_ref().is_none_or(|only| region.is_none_or(|r| r == only))
        })
    }

    /// Returns whether this user has at least `role` for all tiers and regions.
    pub fn has_global_role(&self, role: Role) -> bool {
        self.grants.iter().any(|grant| {
            grant.role.includes(role) && grant.tier.is_none() && grant.region.is_none()
        })
    }
}

/// The users and roles that workers authorize requests with.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PeopleTable {
    /// The version of the configuration that this table was taken from.
    pub version: u64,
    pub people: BTreeMap<OperatorId, Person>,
    /// All entries of the roster, oldest first. Empty while signed approvals are off.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub roster: Vec<SignedStatement>,
    /// The certificates that any node has seen revoked.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub revoked: BTreeSet<RevokedCertificate>,
    /// The TLS keys that each listed worker has signed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, Vec<crate::model::worker_key::TlsKeyProof>>))]
    pub workers: TlsKeyProofs,
    /// The keys with which users and services may connect; absent while every certificate of the CA counts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls_keys: Option<BoundKeys>,
}

/// Looks up an actor in the table of users.
pub fn lookup_actor<'p>(
    people: &'p BTreeMap<OperatorId, Person>,
    actor: &Actor,
) -> Option<&'p Person> {
    people.get(&OperatorId::of(actor)?)
}

/// The originator of a command, verified by certificate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Actor {
    /// A person, by the id in their certificate.
    Person(OperatorId),
    /// A service with a certificate.
    Service(String),
    /// A worker, by its name.
    Worker(String),
    /// A control-plane node.
    Node(u64),
    /// The failover controller on the leader.
    Controller,
    /// The passage of time, such as an expiry.
    Time,
}

impl FromStr for Actor {
    type Err = ParseError;

    /// Parses an actor as the audit log writes it. Also accepts `controller` for `the controller`.
    fn from_str(text: &str) -> Result<Self, ParseError> {
        let expected =
            "an identity like ana, 'service NAME', 'worker NAME', 'node 1', controller or time";
        let wrong = || ParseError::malformed(text, expected);
        match (text, text.split_once(' ')) {
            ("", _) => Err(wrong()),
            ("the controller" | "controller", _) => Ok(Self::Controller),
            ("time", _) => Ok(Self::Time),
            (id, None) => Ok(Self::Person(id.into())),
            (_, Some(("service", name))) => Ok(Self::Service(name.to_owned())),
            (_, Some(("worker", name))) => Ok(Self::Worker(name.to_owned())),
            (_, Some(("node", id))) => id.parse().map(Self::Node).map_err(|_| wrong()),
            _ => Err(wrong()),
        }
    }
}

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Person(id) => id.fmt(f),
            Self::Service(name) => write!(f, "service {name}"),
            Self::Worker(name) => write!(f, "worker {name}"),
            Self::Node(id) => write!(f, "node {id}"),
            Self::Controller => f.pad("the controller"),
            Self::Time => f.pad("time"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backup_role_reads_and_changes_nothing() {
        let all = [Role::Reader, Role::Operator, Role::Approver, Role::Admin, Role::Backup];
        assert_eq!(all.map(|it| Role::Backup.includes(it)), [true, false, false, false, true]);
        assert_eq!(all.map(|it| it.includes(Role::Backup)), [false, false, false, true, true]);
    }

    #[test]
    fn actor_round_trips_through_its_audit_text() {
        for actor in [
            Actor::Person("ana".into()),
            Actor::Service("grafana".to_owned()),
            Actor::Worker("w1".to_owned()),
            Actor::Node(2),
            Actor::Controller,
            Actor::Time,
        ] {
            assert_eq!(actor.to_string().parse(), Ok(actor));
        }
        assert_eq!("controller".parse(), Ok(Actor::Controller));
        for text in ["", "node two", "ana and ben"] {
            let message = text.parse::<Actor>().unwrap_err().to_string();
            assert!(message.contains("is not an identity like ana"));
        }
    }

    #[test]
    fn role_applies_only_to_its_granted_tier_and_region() {
        let grant = Grant {
            role: Role::Approver,
            tier: Some(Tier::Warm),
            region: Some("us-west-2".into()),
        };
        let warm_west = Person { grants: vec![grant] };
        let warm = ScopeId::new(Tier::Warm, "global");
        let cold = ScopeId::new(Tier::Cold, "global");
        let (west, east) = ("us-west-2".into(), "us-east-1".into());
        assert!(warm_west.has_role(Role::Operator, Some(&warm), Some(&west)));
        assert!(!warm_west.has_role(Role::Admin, Some(&warm), Some(&west)));
        assert!(!warm_west.has_role(Role::Approver, Some(&cold), Some(&west)));
        assert!(!warm_west.has_role(Role::Approver, Some(&warm), Some(&east)));
        assert!(!Person::default().has_role(Role::Reader, None, None));
    }
}
