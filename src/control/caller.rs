//! Caller identities and permission checks. Access is denied by default.
//!
//! The certificate gives the identity, and the replicated user table gives the roles. Before initialization there is no
//! table: any user may read, and an admin of the submitted configuration may initialize the cluster.

use crate::problem::{ApiResult, RequestFailure};
use cryptorun_core::machine::Machine;
use cryptorun_core::model::enrollment::GUEST_PREFIX;
use cryptorun_core::model::refusal::Refusal;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::model::session::worker_name;
use cryptorun_core::model::tls_key::{NO_REGION, TlsKey};
use cryptorun_core::model::users::{Actor, OperatorId, Person, Role};
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::region::RegionName;
use cryptorun_platform::identity::{IdentityClass, SpiffeId};
use cryptorun_platform::net::Peer;
use std::net::IpAddr;
use std::sync::Arc;

/// The sender of a request, authenticated by its certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The caller's identity in the log.
    pub actor: Actor,
    /// The identity in the caller's certificate.
    pub spiffe: Arc<SpiffeId>,
    /// The certificate's serial number in hex, for the audit log.
    pub certificate: Option<Arc<str>>,
    /// The hash of the certificate's public key. Zero without a connection.
    pub tls_key: Hash,
    pub address: Option<IpAddr>,
}

/// The permission that an operation requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// Any certificate of this cluster.
    Any,
    /// A user or service with at least this role. Workers are rejected.
    Role(Role),
    /// A caller with at least this role, any worker, or a service that is granted an application scope.
    RoleOrWorker(Role),
    /// A worker, acting on its own session.
    Worker,
    /// Any worker's certificate, even if the roster does not list its key. The request proves itself by signatures.
    AnyWorker,
    /// A worker or a service, acting on its own session.
    SessionOwner,
    /// A caller with at least this role, or one whom the operation allows a part of the route.
    RoleOr(Role, Exception),
    /// The holder of an invitation's certificate.
    Guest,
}

/// The callers whom a route admits without its role. The operation limits what they may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exception {
    /// A worker, which saves the cluster's state with its backups.
    Worker,
    /// A suspended user, who may read and sign only the end of that suspension.
    SuspendedUser,
    /// The holder of an invitation's certificate, who may read only that invitation.
    Guest,
    /// A user who is an approver for any tier or region, and who may request only some changes of the roster.
    Approver,
}

impl Exception {
    pub(crate) fn covers(self, actor: &Actor, machine: &Machine) -> bool {
        match (self, actor) {
            (Self::SuspendedUser, Actor::Person(id)) => machine.is_suspended(id),
            (Self::Worker, Actor::Worker(_)) => true,
            (Self::Guest, Actor::Service(name)) => name.starts_with(GUEST_PREFIX),
            (Self::Approver, Actor::Person(id)) => {
                machine.user(id).is_some_and(|it| it.has_role(Role::Approver, None, None))
            }
            _ => false,
        }
    }
}

impl Caller {
    /// Returns a caller for the user whose approved request this node carries out.
    pub(crate) fn on_behalf_of(user: Actor) -> ApiResult<Self> {
        let name = &require_user(&user, Role::Admin)?.0;
        let id = SpiffeId::new("cryptorun", "local", IdentityClass::Person, NO_REGION, name);
        Self::new(Arc::new(id.map_err(|error| RequestFailure::internal(error.to_string()))?), None)
    }

    /// Creates a caller from a verified certificate.
    ///
    /// # Errors
    /// Fails if a node's certificate does not contain a node id.
    pub fn new(spiffe: Arc<SpiffeId>, certificate: Option<Arc<str>>) -> ApiResult<Self> {
        let actor = match spiffe.class {
            IdentityClass::Person => Actor::Person(OperatorId(spiffe.id.clone())),
            IdentityClass::Service => Actor::Service(spiffe.id.clone()),
            IdentityClass::Worker => Actor::Worker(spiffe.id.clone()),
            IdentityClass::Node => Actor::Node(node_number(&spiffe.id).ok_or_else(|| {
                RequestFailure::forbidden(format!("{spiffe} does not carry a node's number"))
            })?),
        };
        Ok(Self { actor, spiffe, certificate, tls_key: Hash::ZERO, address: None })
    }

    /// Creates the caller of a connection.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn of(peer: &Peer) -> ApiResult<Self> {
        let caller = Self::new(peer.id.clone(), peer.serial.clone())?;
        Ok(Self { tls_key: peer.tls_key, address: Some(peer.addr.ip().to_canonical()), ..caller })
    }

    /// Refuses a worker unless the roster admits the key with which it has connected.
    ///
    /// # Errors
    /// The status is 403, which a worker retries, because its offer of a new TLS key may be under way.
    pub fn require_admitted(&self, machine: &Machine) -> ApiResult<()> {
        let Actor::Worker(id) = &self.actor else { return Ok(()) };
        let worker = worker_name(&self.spiffe.region, id);
        match machine.admits_worker(&worker, self.tls_key) {
            true => Ok(()),
            false => Err(RequestFailure::forbidden(Refusal::UnlistedWorker { worker })),
        }
    }

    /// Returns the caller's name and TLS key, if it is a user or service to which the roster binds other keys.
    pub fn refused_key(&self, machine: &Machine) -> Option<(OperatorId, TlsKey)> {
        let key = TlsKey { region: self.spiffe.region.as_str().into(), key: self.tls_key };
        self.spiffe.user().filter(|user| !machine.admits_key(user, &key)).map(|user| (user, key))
    }

    /// Refuses a user or service that has connected with another key than its own.
    ///
    /// # Errors
    /// The status is 403.
    pub fn require_own_key(&self, machine: &Machine) -> ApiResult<()> {
        self.refused_key(machine)
            .map_or(Ok(()), |(user, key)| Err(RequestFailure::forbidden(key.refusal(&user))))
    }

    /// Returns the caller's entry in the user table, or `None` while the caller is suspended.
    pub fn person<'m>(&self, machine: &'m Machine) -> Option<&'m Person> {
        person(&self.actor, machine)
    }

    /// Returns the user id, or `None` if the caller is not a human user.
    pub fn operator(&self) -> Option<&OperatorId> {
        match &self.actor {
            Actor::Person(id) => Some(id),
            _ => None,
        }
    }

    /// Like [`Self::operator`], but fails if the caller is not a human user. The error says that the caller lacks
    /// `role`.
    pub fn require_user(&self, role: Role) -> ApiResult<&OperatorId> {
        require_user(&self.actor, role)
    }
}

/// Parses a node id from the name in a certificate: `3`, `n3` or `node-3`.
pub fn node_number(id: &str) -> Option<u64> {
    let digits = id.strip_prefix("node-").or_else(|| id.strip_prefix('n')).unwrap_or(id);
    digits.parse().ok().filter(|number| *number > 0)
}

pub(crate) fn person<'m>(actor: &Actor, machine: &'m Machine) -> Option<&'m Person> {
    machine.user(&OperatorId::of(actor)?)
}

/// Returns the actor's user id. Fails for any other actor, with an error that says that the actor lacks `role`.
pub(crate) fn require_user(actor: &Actor, role: Role) -> ApiResult<&OperatorId> {
    match actor {
        Actor::Person(id) => Ok(id),
        _ => Err(RequestFailure::not_allowed(actor, role)),
    }
}

/// Checks that the actor has permission `need`, for the scope and region if they are given.
pub fn check(
    actor: &Actor,
    machine: &Machine,
    need: Permission,
    scope: Option<&ScopeId>,
    region: Option<&RegionName>,
) -> ApiResult<()> {
    let worker = matches!(actor, Actor::Worker(_));
    let is_candidate = matches!(actor, Actor::Service(name) if machine.is_granted_a_scope(name));
    let role = match need {
        Permission::Any => return Ok(()),
        Permission::Worker | Permission::AnyWorker if worker => return Ok(()),
        Permission::Worker | Permission::AnyWorker => {
            return Err(RequestFailure::forbidden(format!("{actor} is not a worker")));
        }
        Permission::SessionOwner if worker || matches!(actor, Actor::Service(_)) => return Ok(()),
        Permission::SessionOwner => {
            return Err(RequestFailure::forbidden(format!("{actor} is not a worker or a service")));
        }
        Permission::RoleOrWorker(_) if worker || is_candidate => return Ok(()),
        Permission::Guest if Exception::Guest.covers(actor, machine) => return Ok(()),
        Permission::Guest => {
            return Err(RequestFailure::forbidden(format!("{actor} holds no invitation")));
        }
        Permission::RoleOr(_, exception) if exception.covers(actor, machine) => return Ok(()),
        Permission::RoleOrWorker(role) | Permission::RoleOr(role, _) | Permission::Role(role) => {
            role
        }
    };
    let is_uninitialized = machine.cluster().is_none();
    let may_read = is_uninitialized && role == Role::Reader && matches!(actor, Actor::Person(_));
    if may_read || person(actor, machine).is_some_and(|line| line.has_role(role, scope, region)) {
        return Ok(());
    }
    Err(match OperatorId::of(actor).filter(|id| machine.is_suspended(id)) {
        Some(id) => RequestFailure::suspended(&id),
        None if is_uninitialized => RequestFailure::no_local_state(),
        None => RequestFailure::not_allowed(actor, role),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_numbers_read_from_certificates() {
        assert_eq!(["3", "n3", "node-3"].map(node_number), [Some(3); 3]);
        assert_eq!(["", "0", "n", "n-3", "three"].map(node_number), [None; 5]);
    }
}
