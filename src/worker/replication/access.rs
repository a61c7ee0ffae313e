//! Access control: checks users and services against the cluster's user table, and enforces data residency.
//!
//! The user table arrives in session and renewal responses, and a scope's residency in its directive. If `worker.yaml`
//! also sets a residency, both apply.
//!
//! Invariants:
//! 1. While the cluster is unreachable, its last known state applies, also across a restart ([`persist_user_table`]). A
//!    worker that has never reached the cluster serves nothing to users and services.
//! 2. Before a scope's first directive, its data is not served outside the worker's own region.
//! 3. Workers may read, and do nothing else. Nodes get no rows.
//! 4. While the roster binds TLS keys, a certificate gives a user's roles only with that user's key, and a region only
//!    if the roster lists the key in that region.

use crate::storage::save_json;
use crate::supervisor::TaskHealth;
use cryptorun_client::session::state::{KnownPeople, SessionState};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::model::tls_key::{NO_REGION, TlsKey};
use cryptorun_core::model::users::{Actor, OperatorId, Role, lookup_actor};
use cryptorun_core::types::region::RegionName;
use cryptorun_platform::disk::Disk;
use cryptorun_platform::identity::IdentityClass;
use cryptorun_platform::net::Peer;
use cryptorun_platform::tls::TlsStore;
use cryptorun_platform::{Platform, boxed};
use futures_util::future::BoxFuture;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The file in the data folder that stores the last user table received.
const USER_TABLE_FILE: &str = "people.json";
const SAVE_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Stands for the region of a destination whose settings name none. No resident row may go there.
pub const UNDECLARED_REGION: &str = "an undeclared region";

const UNCONFIRMED_REGION: &str = "no region that the roster confirms";

/// Decides which clients may access this worker's data.
pub struct Access {
    session: Arc<SessionState>,
    region: RegionName,
    /// Residencies from `worker.yaml`: the region that each scope's data must not leave.
    residencies: BTreeMap<ScopeId, RegionName>,
}

/// The reason why access was denied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    #[error(
        "{who} may not {} here: that needs the role {role} in the cluster's configuration (cryptorun \
         whoami shows yours)",
        if *role == Role::Reader { "read" } else { "do that" }
    )]
    Role { who: Actor, role: Role },
    #[error(
        "this worker has not received the user table from the cluster yet: {}",
        _0.as_deref().unwrap_or("it has just started")
    )]
    NoUserTable(Option<String>),
    #[error("{0} is not a user: a worker's certificate may only read, and a node's gets no data")]
    NotAUser(String),
    #[error("{}", key.refusal(user))]
    Key { user: OperatorId, key: TlsKey },
    #[error("{scope} stays in {home}; you are in {from}")]
    Residency { scope: ScopeId, home: RegionName, from: String },
    #[error("{scope}: the cluster has not sent its residency yet; you are in {from}")]
    ResidencyNotKnownYet { scope: ScopeId, from: String },
}

impl Access {
    pub fn new(
        session: Arc<SessionState>,
        region: RegionName,
        residencies: BTreeMap<ScopeId, RegionName>,
    ) -> Arc<Self> {
        Arc::new(Self { session, region, residencies })
    }

    /// Checks that a client has the reader role, in general or for one scope.
    pub fn check_read(&self, who: &Peer, scope: Option<&ScopeId>) -> Result<(), Denied> {
        self.check_role(who, Role::Reader, scope)
    }

    /// Checks that a client has at least `role` on this worker.
    pub fn check_role(
        &self,
        peer: &Peer,
        role: Role,
        scope: Option<&ScopeId>,
    ) -> Result<(), Denied> {
        let who = match peer.id.class {
            IdentityClass::Worker if role == Role::Reader => return Ok(()),
            IdentityClass::Node | IdentityClass::Worker => {
                return Err(Denied::NotAUser(peer.id.to_string()));
            }
            IdentityClass::Person => Actor::Person(OperatorId(peer.id.id.clone())),
            IdentityClass::Service => Actor::Service(peer.id.id.clone()),
        };
        match self.session.people() {
            Some(known) => {
                if let Some((bound, (user, key))) =
                    known.table.tls_keys.as_ref().zip(peer.user_key())
                    && !bound.admits(&user, &key)
                {
                    return Err(Denied::Key { user, key });
                }
                let user = lookup_actor(&known.table.people, &who);
                // As on the control nodes, a permission that is limited to a region restricts where the user may make
                // changes, not what the user may read.
                let region = Some(&self.region).filter(|_| role > Role::Reader);
                let is_allowed = user.is_some_and(|user| user.has_role(role, scope, region));
                if is_allowed { Ok(()) } else { Err(Denied::Role { who, role }) }
            }
            None => Err(Denied::NoUserTable(self.session.trouble())),
        }
    }

    /// Returns the region in which a client counts as reading.
    pub fn region_of<'a>(&self, peer: &'a Peer) -> &'a str {
        let known = self.session.people().filter(|_| peer.id.region != NO_REGION);
        match known.as_ref().and_then(|it| it.table.tls_keys.as_ref()).zip(peer.user_key()) {
            Some((bound, (user, key))) if !bound.is_signed(&user, &key) => UNCONFIRMED_REGION,
            _ => &peer.id.region,
        }
    }

    /// Checks that a scope's data may be served to region `to`.
    pub fn check_residency(&self, scope: &ScopeId, to: &str) -> Result<(), Denied> {
        let directive = self.session.directive(scope);
        if directive.is_none() && to != self.region.as_str() {
            return Err(Denied::ResidencyNotKnownYet { scope: scope.clone(), from: to.to_owned() });
        }
        let assigned = directive.and_then(|directive| directive.residency);
        match assigned.iter().chain(self.residencies.get(scope)).find(|home| home.as_str() != to) {
            Some(home) => {
                let (scope, home) = (scope.clone(), home.clone());
                Err(Denied::Residency { scope, home, from: to.to_owned() })
            }
            None => Ok(()),
        }
    }

    /// Returns the region that a scope's data must stay in.
    pub fn residency(&self, scope: &ScopeId) -> Option<RegionName> {
        let assigned = self.session.directive(scope).and_then(|it| it.residency);
        assigned.or(self.residencies.get(scope).cloned())
    }

    /// Describes each scope whose residency in `worker.yaml` differs from the cluster's. Such a scope's data is served
    /// only where both allow it.
    pub fn residency_conflicts(&self) -> Vec<String> {
        let differ = |(scope, own): (&ScopeId, &RegionName)| {
            let conflict = match self.session.directive(scope)?.residency {
                Some(assigned) if assigned == *own => return None,
                Some(assigned) => {
                    format!(
                        "the cluster keeps it in {assigned}, so its data is not served anywhere"
                    )
                }
                None => format!("the cluster gives it no residency; it is served only in {own}"),
            };
            Some(format!(
                "worker.yaml keeps {scope} in {own} and {conflict}: correct or remove `residency` in \
                 worker.yaml"
            ))
        };
        self.residencies.iter().filter_map(differ).collect()
    }

    /// Logs each residency conflict once, when it appears.
    #[boxed]
    pub async fn log_residency_conflicts(self: Arc<Self>, stop: CancellationToken) {
        let (mut directives, mut logged) = (self.session.watch_directives(), Vec::new());
        loop {
            let now = self.residency_conflicts();
            for what in now.iter().filter(|what| !logged.contains(*what)) {
                tracing::warn!(what, "two settings contradict each other");
            }
            logged = now;
            let Some(Ok(())) = stop.run_until_cancelled(directives.changed()).await else { return };
        }
    }
}

/// Loads the user table that an earlier run of this worker saved, if there is one.
pub fn load_user_table(disk: &dyn Disk) -> io::Result<Option<KnownPeople>> {
    let path = Path::new(USER_TABLE_FILE);
    if !disk.exists(path)? {
        return Ok(None);
    }
    serde_json::from_slice(&disk.read(path)?).map(Some).map_err(io::Error::other)
}

/// Saves the user table whenever it changes, so that a worker that starts while the cluster is unreachable can still
/// authorize clients.
#[boxed]
pub async fn persist_user_table(
    platform: Platform,
    tasks: TaskHealth,
    session: Arc<SessionState>,
    stop: CancellationToken,
) {
    let mut updates = session.watch_people();
    updates.mark_changed(); // A table may have arrived before this task started.
    while let Some(Ok(())) = stop.run_until_cancelled(updates.changed()).await {
        let Some(people) = updates.borrow_and_update().clone() else { continue };
        if !save_json(&platform, &tasks, USER_TABLE_FILE, &*people).await {
            updates.mark_changed();
            stop.run_until_cancelled(tokio::time::sleep(SAVE_RETRY_INTERVAL)).await;
        }
    }
}

/// Makes `tls` reject the certificates that the known user table lists as revoked, and returns the task that does the
/// same for every later table.
pub fn enforce_revocations(session: &SessionState, tls: Arc<TlsStore>) -> BoxFuture<'static, ()> {
    let revoke = move |known: Option<Arc<KnownPeople>>| {
        tls.revoke(known.iter().flat_map(|it| &it.table.revoked).cloned());
    };
    let mut updates = session.watch_people();
    revoke(session.people());
    Box::pin(async move {
        while updates.changed().await.is_ok() {
            let known = updates.borrow_and_update().clone();
            revoke(known);
        }
    })
}

#[cfg(test)]
pub(crate) mod tests;
