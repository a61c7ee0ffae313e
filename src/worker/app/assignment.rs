//! Tracks the scopes and symbols that the cluster assigns to this worker's region.
//!
//! The last assignment is saved, so that a worker can start without the control plane. A change takes effect through a
//! reload (`docs/adr/0015-workers-reload-on-a-new-assignment.md`). Regions reload in turn, so the others keep
//! ingesting.

use crate::app::settings::WorkerSettings;
use crate::storage::save_json;
use cryptorun_client::session::state::SessionState;
use cryptorun_core::model::config::market::{Assignment, Listing};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_platform::Platform;
use cryptorun_platform::disk::Disk;
use cryptorun_platform::tls::error_chain;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::path::Path;
use std::time::Duration;

/// The file in the data folder that stores the last assignment.
const ASSIGNMENT_FILE: &str = "assignment.json";
/// The delay between the reloads of two regions' workers. It is long enough for one worker to stop, start and subscribe
/// to its venues again.
const RELOAD_STAGGER: Duration = Duration::from_secs(10);
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// The last assignment of scopes and symbols that this worker received from the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownAssignment {
    pub assignment: Assignment,
    /// The symbol lists from earlier assignments, for scopes that are still assigned but for which the cluster no
    /// longer sends a list, such as a scope that is being retired.
    pub earlier: BTreeMap<ScopeId, Listing>,
}

impl KnownAssignment {
    /// Builds the state for a new assignment, keeping the previous symbol lists that are still needed.
    pub fn from_assignment(before: Option<&Self>, assignment: Assignment) -> Self {
        let lists =
            before.into_iter().flat_map(|it| it.earlier.iter().chain(&it.assignment.market.scopes));
        let is_needed = |id: &ScopeId| {
            assignment.scopes.contains(id) && !assignment.market.scopes.contains_key(id)
        };
        let earlier = lists.filter(|(id, _)| is_needed(id));
        let earlier = earlier.map(|(id, it)| (id.clone(), it.clone())).collect();
        Self { assignment, earlier }
    }

    /// Reads the saved assignment. Returns `None` if it is missing or unreadable; the cluster sends it again.
    pub fn load(disk: &dyn Disk) -> Option<Self> {
        let read = disk.read(Path::new(ASSIGNMENT_FILE));
        match read.and_then(|bytes| serde_json::from_slice(&bytes).map_err(io::Error::other)) {
            Ok(known) => Some(known),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                tracing::warn!(%error, file = ASSIGNMENT_FILE, "cannot read the saved assignment");
                None
            }
        }
    }
}

/// Saves each new assignment. Returns when an assignment requires a reload and it is this region's turn.
///
/// `can_start` checks that the worker could start again. Until it succeeds, the worker keeps its current scopes.
pub(crate) async fn wait_for_reload(
    settings: &WorkerSettings,
    mut known: Option<KnownAssignment>,
    session: &SessionState,
    platform: &Platform,
    can_start: &(dyn Fn() -> Result<(), Box<dyn Error + Send + Sync>> + Sync),
) {
    let mut received = session.watch_assignment();
    let mut has_waited = settings.venues.is_empty();
    loop {
        let Some(assignment) = received.borrow_and_update().clone() else {
            drop(received.changed().await); // This wait cannot fail, because the session that owns the sender outlives this function.
            continue;
        };
        let rank =
            assignment.regions.iter().take_while(|region| **region != settings.region).count();
        let next = KnownAssignment::from_assignment(known.as_ref(), assignment);
        if known.as_ref() != Some(&next)
            && let Err(error) = save_json(platform, ASSIGNMENT_FILE, &next).await
        {
            tracing::error!(%error, file = ASSIGNMENT_FILE, "cannot save the assignment; retrying");
            tokio::time::sleep(RETRY_AFTER).await;
            continue;
        }
        let wanted = settings.assigned(Some(known.insert(next)));
        if (&wanted.scopes, &wanted.symbol_map) == (&settings.scopes, &settings.symbol_map) {
            has_waited = settings.venues.is_empty();
            drop(received.changed().await);
        } else if !std::mem::replace(&mut has_waited, true) {
            tokio::time::sleep(RELOAD_STAGGER * u32::try_from(rank).unwrap_or(0)).await;
        } else if let Err(error) = can_start() {
            tracing::error!(
                why = error_chain(&*error),
                "cannot apply the new scopes and symbols; fix the settings or certificates"
            );
            tokio::time::sleep(RETRY_AFTER).await;
        } else {
            return;
        }
    }
}
