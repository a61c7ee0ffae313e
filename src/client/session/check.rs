//! The check that a worker's directives pass before any other component sees them.

use cryptorun_core::controller::directive::Directive;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::model::users::PeopleTable;
use std::collections::{BTreeMap, BTreeSet};

/// Decides which of the cluster's directives a process carries out.
pub trait DirectiveCheck: Send + Sync {
    /// Checks the latest directive of every scope. `users` is a user table that has just arrived, however old it is.
    ///
    /// Calls never overlap, and leases can be read during a call. The method must not call the session's state.
    fn check(
        &self,
        users: Option<&PeopleTable>,
        directives: &BTreeMap<ScopeId, Directive>,
    ) -> CheckedDirectives;
}

/// The result of a [`DirectiveCheck`].
#[derive(Debug, Default)]
pub struct CheckedDirectives {
    /// The directives to carry out.
    pub directives: BTreeMap<ScopeId, Directive>,
    pub permissions: WritePermissions,
}

/// The scopes whose leases this process may use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WritePermissions {
    /// If set, the leases of all other scopes count as not held.
    pub only: Option<BTreeSet<ScopeId>>,
    /// The reason for each scope whose directive was refused.
    pub refusals: BTreeMap<ScopeId, String>,
}

impl WritePermissions {
    pub fn allows(&self, scope: &ScopeId) -> bool {
        self.only.as_ref().is_none_or(|only| only.contains(scope))
    }
}
