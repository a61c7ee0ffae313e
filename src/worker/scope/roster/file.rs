//! Keeps the pinned roster in the data folder, so that a restart does not make the worker trust another one.

use super::RosterGuard;
use crate::storage::save_json;
use crate::supervisor::TaskHealth;
use cryptorun_core::model::roster::chain::RosterChain;
use cryptorun_core::model::roster::pinned::{PinnedRoster, VerifiedHolder};
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::model::statement::SignedStatement;
use cryptorun_platform::Platform;
use cryptorun_platform::disk::Disk;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

pub const ROSTER_FILE: &str = "roster.json";
const SAVE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Serialize, Deserialize)]
struct SavedRoster {
    entries: Vec<SignedStatement>,
    holders: BTreeMap<ScopeId, VerifiedHolder>,
}

/// Loads the roster that an earlier run pinned. Without the file, nothing is pinned.
///
/// # Errors
/// The file is unreadable or damaged.
pub fn load(disk: &dyn Disk) -> io::Result<PinnedRoster> {
    match disk.read(Path::new(ROSTER_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(PinnedRoster::default()),
        read => decode(&read?),
    }
}

/// Parses the contents of [`ROSTER_FILE`].
pub(crate) fn decode(bytes: &[u8]) -> io::Result<PinnedRoster> {
    let SavedRoster { entries, holders } = serde_json::from_slice(bytes)?;
    if entries.is_empty() {
        return Err(io::Error::other("it has no entry"));
    }
    Ok(PinnedRoster { chain: RosterChain::link(&entries).map_err(io::Error::other)?, holders })
}

/// Returns the task that saves every later change of the pinned roster, including one that is unsaved at `stop`.
pub fn persist(
    guard: &RosterGuard,
    platform: Platform,
    tasks: TaskHealth,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    let mut pinned = guard.pinned.subscribe();
    Box::pin(async move {
        loop {
            tokio::select! {
                biased;
                Ok(()) = pinned.changed() => {}
                () = stop.cancelled() => return,
            }
            let PinnedRoster { chain, holders } = pinned.borrow_and_update().clone();
            let saved = SavedRoster { entries: chain.statements(), holders };
            if save_json(&platform, &tasks, ROSTER_FILE, &saved).await {
                continue;
            }
            pinned.mark_changed();
            if stop.run_until_cancelled(tokio::time::sleep(SAVE_RETRY_INTERVAL)).await.is_none() {
                return;
            }
        }
    })
}
