//! Tracks the scopes and symbols that the cluster assigns to this worker's region.
//!
//! The last assignment is saved, so that a worker can start without the control plane. A change of pairs takes effect in
//! place. Only a new or removed scope needs a reload (`docs/adr/0015-pairs-change-in-place.md`); regions reload in turn,
//! so the others keep ingesting.

use crate::app::settings::WorkerSettings;
use crate::query::worker_state::WorkerState;
use crate::storage::save_json;
use crate::tiers::residents::Residents;
use crate::tiers::sources::SourceChanges;
use cryptorun_core::model::config::market::{Assignment, Listing};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_platform::disk::Disk;
use cryptorun_platform::tls::error_chain;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// The file in the data folder that stores the last assignment.
const ASSIGNMENT_FILE: &str = "assignment.json";
/// The delay between the reloads of two regions' workers. It is long enough for one worker to stop, start and subscribe
/// to its venues again.
pub const RELOAD_STAGGER: Duration = Duration::from_secs(10);
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// The last assignment of scopes and symbols that this worker received from the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownAssignment {
    pub assignment: Assignment,
    /// The symbol lists from earlier assignments, for scopes that are still assigned but for which the cluster no
    /// longer sends a list, such as a scope that is being retired.
    pub earlier: BTreeMap<ScopeId, Listing>,
    #[serde(default)]
    pub changes: BTreeMap<ScopeId, SourceChanges>,
    #[serde(default)]
    pub residents: Residents,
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
        let changes = before.map(|it| it.changes.clone()).unwrap_or_default();
        let residents = before.map(|it| it.residents.clone()).unwrap_or_default();
        Self { assignment, earlier, changes, residents }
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

/// Applies each assignment to the running worker, and saves it.
pub(crate) struct AssignmentFollower {
    /// The settings under the last assignment.
    settings: WorkerSettings,
    known: Option<KnownAssignment>,
    worker: WorkerState,
    /// While the saved assignment has other scopes than the worker: how long this region waits for its turn to reload.
    reload_after: watch::Sender<Option<Duration>>,
}

impl AssignmentFollower {
    /// Creates the follower of a worker that was assembled from `settings`. Blocks on reading the saved assignment.
    pub fn new(settings: WorkerSettings, worker: WorkerState) -> Self {
        let known = KnownAssignment::load(&*worker.platform.disk);
        Self { settings, known, worker, reload_after: watch::Sender::default() }
    }

    pub fn watch_reload(&self) -> watch::Receiver<Option<Duration>> {
        self.reload_after.subscribe()
    }

    pub async fn run(mut self) {
        let (mut received, mut is_saved) = (self.worker.session.watch_assignment(), true);
        loop {
            let assignment = received.borrow_and_update().clone();
            let known = self.known.as_ref().map(|it| &it.assignment);
            if let Some(assignment) = assignment.filter(|it| Some(it) != known) {
                self.accept(assignment);
                is_saved = false;
            }
            is_saved &= !self.record_residents();
            // Apply first: a full disk must not keep this region on other pairs than the rest.
            let next_stage_in = self.apply();
            if !is_saved {
                let WorkerState { platform, supervisor, .. } = &self.worker;
                is_saved =
                    save_json(platform, &supervisor.health, ASSIGNMENT_FILE, &self.known).await;
            }
            self.reload_after.send_replace(self.reload_delay().filter(|_| is_saved));
            let retry = (!is_saved).then_some(RETRY_AFTER);
            // The wait cannot fail, because the session owns the sender. A long wait is split, in case a clock steps.
            match next_stage_in.map(|wait| wait.min(RETRY_AFTER)).or(retry) {
                Some(wait) => drop(timeout(wait, received.changed()).await),
                None => drop(received.changed().await),
            }
        }
    }

    /// Records which sources a new assignment adds and removes.
    fn accept(&mut self, assignment: Assignment) {
        let session = &self.worker.session;
        let mut next = KnownAssignment::from_assignment(self.known.as_ref(), assignment);
        let (wanted, none) = (self.settings.assigned(Some(&next)), BTreeSet::new());
        next.changes.retain(|id, _| wanted.scopes.contains_key(id));
        for (id, scope) in &wanted.scopes {
            let before = self.settings.scopes.get(id).map(|it| &it.sources);
            // The first assignment says nothing about when its sources were added.
            let Some(before) = before.or(self.known.as_ref().map(|_| &none)) else { continue };
            if *before != scope.sources {
                let added = scope.sources.difference(before).count();
                let removed = before.difference(&scope.sources).count();
                tracing::info!(scope = %id, added, removed, "the scope's pairs changed");
            }
            let changes = next.changes.entry(id.clone()).or_default();
            changes.record(before, &scope.sources, session.cluster_time());
        }
        self.settings = self.settings.assigned(Some(&next));
        self.known = Some(next);
    }

    /// Returns whether the resident sources have changed.
    fn record_residents(&mut self) -> bool {
        let Some(known) = &mut self.known else { return false };
        let current = self.settings.resident_sources(&known.assignment);
        known.residents.record(current, self.worker.session.cluster_time());
        let has_changed = known.residents != *self.settings.residents;
        if has_changed {
            self.settings.residents = Arc::new(known.residents.clone());
        }
        has_changed
    }

    /// Passes the sources to the scopes and the feeds. Returns the time until a removed source reaches its next stage.
    fn apply(&self) -> Option<Duration> {
        let (now, mut next_stages) = (self.worker.session.cluster_time(), Vec::new());
        for (id, scope) in &self.settings.scopes {
            if let Some(handle) = self.worker.handles.get(id) {
                handle.sources.set(self.settings.source_set(scope, now));
                next_stages.extend(scope.changes.next_stage_at(now));
            }
        }
        self.worker.hot.follow_scopes();
        next_stages.into_iter().min().map(|at| Duration::from_millis(at.since(now).0))
    }

    fn reload_delay(&self) -> Option<Duration> {
        let regions = &self.known.as_ref()?.assignment.regions;
        let earlier = regions.iter().take_while(|region| **region != self.settings.region).count();
        // A worker that ingests nothing has no reason to wait for its turn.
        let turns = if self.worker.hot.sources().is_empty() { 0 } else { earlier };
        let has_other_scopes = !self.settings.scopes.keys().eq(self.worker.handles.keys());
        has_other_scopes.then(|| RELOAD_STAGGER * u32::try_from(turns).unwrap_or(0))
    }
}

/// Returns when the worker must reload to add or remove a scope, and it is this region's turn.
///
/// `can_start` checks that the worker could start again. Until it succeeds, the worker keeps its current scopes.
pub(crate) async fn wait_for_reload(
    mut reload_after: watch::Receiver<Option<Duration>>,
    can_start: &(dyn Fn() -> Result<(), Box<dyn Error + Send + Sync>> + Sync),
) {
    while let Ok(delay) = reload_after.wait_for(Option::is_some).await.map(|delay| *delay) {
        sleep(delay.unwrap_or_default()).await;
        while reload_after.borrow().is_some() {
            let Err(error) = can_start() else { return };
            tracing::error!(
                why = error_chain(&*error),
                "cannot apply the new scopes; fix the settings or certificates"
            );
            sleep(RETRY_AFTER).await;
        }
    }
    std::future::pending().await
}
