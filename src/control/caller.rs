//! Who calls, and whether they may: one table of what each operation needs, deny by default.
//!
//! The certificate says who; the people table in the machine says what they may do. Before the
//! cluster is founded there is no table: people may look, and an admin of the table that is being
//! founded may found it.

use crate::problem::ApiError;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::model::users::{Actor, OperatorId, Person, Role, line_of};
use cryptorun_core::types::region::RegionName;
use cryptorun_platform::identity::{Class, SpiffeId};
use std::sync::Arc;

/// Whoever stands behind a request, verified by certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// As the log names them.
    pub actor: Actor,
    /// As their certificate names them.
    pub spiffe: Arc<SpiffeId>,
    /// The certificate's serial in hex, for the audit.
    pub certificate: Option<Arc<str>>,
}

/// What an operation takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// Any certificate of this cluster.
    Any,
    /// At least this role; workers may not.
    Role(Role),
    /// At least this role, a worker, or a service that is granted an application scope.
    RoleOrWorker(Role),
    /// A worker, and only about its own session.
    Worker,
    /// A worker or a service, and only about its own session.
    SessionOwner,
}

impl Caller {
    /// From a verified certificate.
    ///
    /// # Errors
    /// A node whose certificate does not carry its number.
    pub fn new(spiffe: Arc<SpiffeId>, certificate: Option<Arc<str>>) -> Result<Self, ApiError> {
        let actor = match spiffe.class {
            Class::Person => Actor::Person(OperatorId(spiffe.id.clone())),
            Class::Service => Actor::Service(spiffe.id.clone()),
            Class::Worker => Actor::Worker(spiffe.id.clone()),
            Class::Node => Actor::Node(node_number(&spiffe.id).ok_or_else(|| {
                ApiError::forbidden(format!("{spiffe} does not carry a node's number"))
            })?),
        };
        Ok(Self { actor, spiffe, certificate })
    }

    /// Its line in the people table.
    pub fn person<'m>(&self, machine: &'m Machine) -> Option<&'m Person> {
        person(&self.actor, machine)
    }

    /// The person behind it, if it is one.
    pub fn operator(&self) -> Option<&OperatorId> {
        match &self.actor {
            Actor::Person(id) => Some(id),
            Actor::Service(_)
            | Actor::Worker(_)
            | Actor::Node(_)
            | Actor::Controller
            | Actor::Time => None,
        }
    }

    /// Whether it may do what needs `need`.
    ///
    /// # Errors
    /// What it lacks.
    pub fn check(
        &self,
        machine: &Machine,
        need: Permission,
        scope: Option<&ScopeId>,
        region: Option<&RegionName>,
    ) -> Result<(), ApiError> {
        check(&self.actor, machine, need, scope, region)
    }
}

/// A node's number as its certificate carries it: `3` or `n3`.
pub fn node_number(id: &str) -> Option<u64> {
    let digits = id.strip_prefix("node-").or_else(|| id.strip_prefix('n')).unwrap_or(id);
    digits.parse().ok().filter(|number| *number > 0)
}

fn person<'m>(actor: &Actor, machine: &'m Machine) -> Option<&'m Person> {
    line_of(&machine.cluster()?.config.people, actor)
}

/// See [`Caller::check`]; the leader checks again what another node forwards.
///
/// # Errors
/// What the actor lacks.
pub fn check(
    actor: &Actor,
    machine: &Machine,
    need: Permission,
    scope: Option<&ScopeId>,
    region: Option<&RegionName>,
) -> Result<(), ApiError> {
    let worker = matches!(actor, Actor::Worker(_));
    let is_candidate = matches!(actor, Actor::Service(name) if machine.is_granted_a_scope(name));
    let role = match need {
        Permission::Any => return Ok(()),
        Permission::Worker if worker => return Ok(()),
        Permission::Worker => return Err(ApiError::forbidden(format!("{actor} is not a worker"))),
        Permission::SessionOwner if worker || matches!(actor, Actor::Service(_)) => return Ok(()),
        Permission::SessionOwner => {
            return Err(ApiError::forbidden(format!("{actor} is not a worker or a service")));
        }
        Permission::RoleOrWorker(_) if worker || is_candidate => return Ok(()),
        Permission::RoleOrWorker(role) | Permission::Role(role) => role,
    };
    let unfounded = machine.cluster().is_none();
    let looks = unfounded && role == Role::Reader && matches!(actor, Actor::Person(_));
    if looks || person(actor, machine).is_some_and(|line| line.has(role, scope, region)) {
        return Ok(());
    }
    match unfounded {
        true => Err(ApiError::no_local_state()),
        false => Err(ApiError::not_allowed(actor, role)),
    }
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
