//! Tracks damage to stored data from detection to repair. Every repair is logged and counted here.

use cryptorun_core::model::checks::CheckResult;
use cryptorun_platform::lock;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;

/// A kind of stored data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StoredPart {
    /// A scope's SQLite file.
    Store,
    /// A scope's fenced log.
    BatchLog,
    Fork,
    Candle,
    TableFile,
    /// The entries of a table's `_delta_log`.
    TableLog,
    /// A table's checkpoints and `_last_checkpoint`.
    Checkpoint,
    EventLog,
    /// `coverage.json`, the record of which trade ids the worker has received.
    Coverage,
}

impl StoredPart {
    /// The kinds of stored data that belong to one scope.
    pub const OF_SCOPE: [Self; 7] = [
        Self::Store,
        Self::BatchLog,
        Self::Fork,
        Self::Candle,
        Self::TableFile,
        Self::TableLog,
        Self::Checkpoint,
    ];
    /// The kinds of stored data that all scopes of a worker share.
    pub const OF_WORKER: [Self; 2] = [Self::EventLog, Self::Coverage];

    /// Returns the label in metrics and logs.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Store => "store",
            Self::BatchLog => "batch_log",
            Self::Fork => "fork",
            Self::Candle => "candle",
            Self::TableFile => "table_file",
            Self::TableLog => "table_log",
            Self::Checkpoint => "checkpoint",
            Self::EventLog => "event_log",
            Self::Coverage => "coverage",
        }
    }
}

/// The known damage to stored data, and the repair counts. Clones share the same state.
#[derive(Clone, Default)]
pub struct Findings {
    state: Arc<Mutex<State>>,
    found: Arc<Notify>,
    repaired: Arc<Notify>,
}

#[derive(Default)]
struct State {
    /// The cause of each part's unrepaired damage.
    unrepaired_damage: BTreeMap<StoredPart, String>,
    /// The cause of damage that no integrity check has reported yet. Even damage that is repaired immediately must
    /// reach the audit log.
    unreported_damage: Option<String>,
    repairs: BTreeMap<StoredPart, u64>,
}

impl Findings {
    /// Records damage, unless the part is already known to be damaged. `cause` should name the file.
    pub fn found(&self, part: StoredPart, cause: impl ToString) {
        let mut state = lock(&self.state);
        if let Entry::Vacant(entry) = state.unrepaired_damage.entry(part) {
            let cause = cause.to_string();
            tracing::warn!(part = part.as_str(), cause, "stored data is damaged");
            entry.insert(cause.clone());
            state.unreported_damage = Some(cause);
            self.found.notify_one();
        }
    }

    /// Records that a part's damage is repaired, and how.
    pub fn record_repair(&self, part: StoredPart, how: &str) {
        let cause = lock(&self.state).unrepaired_damage.remove(&part);
        tracing::warn!(part = part.as_str(), cause, how, "stored data repaired");
        self.count_repairs(part, 1);
        self.repaired.notify_one();
    }

    /// Adds to a part's repair count without logging anything, for repairs that the caller checks and logs itself.
    pub fn count_repairs(&self, part: StoredPart, repairs: u64) {
        *lock(&self.state).repairs.entry(part).or_default() += repairs;
    }

    /// Forgets a part's recorded damage when the damage has disappeared without a repair.
    pub fn dismiss(&self, part: StoredPart) {
        lock(&self.state).unrepaired_damage.remove(&part);
    }

    /// Returns the cause of a part's unrepaired damage.
    pub fn damage(&self, part: StoredPart) -> Option<String> {
        lock(&self.state).unrepaired_damage.get(&part).cloned()
    }

    /// Returns the number of repairs since the start.
    pub fn repair_count(&self, part: StoredPart) -> u64 {
        lock(&self.state).repairs.get(&part).copied().unwrap_or(0)
    }

    /// Returns the integrity check's result: a failure that lists all unrepaired damage, if there is any.
    pub fn result(&self) -> CheckResult {
        let causes: Vec<_> = lock(&self.state).unrepaired_damage.values().cloned().collect();
        if causes.is_empty() { CheckResult::Pass } else { CheckResult::Fail(causes.join("; ")) }
    }

    /// Returns the cause of the newest damage that was found since the last call, whether or not it is repaired.
    pub fn take_unreported(&self) -> Option<String> {
        lock(&self.state).unreported_damage.take()
    }

    /// Waits until a repair is recorded. Supports only one waiter.
    pub async fn repaired(&self) {
        self.repaired.notified().await;
    }

    /// Waits until new damage is recorded. Supports only one waiter.
    pub async fn changed(&self) {
        self.found.notified().await;
    }
}
