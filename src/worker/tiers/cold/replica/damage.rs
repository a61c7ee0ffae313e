//! Tracks damaged or missing history files and their repair, for logs, metrics and the integrity SLO.

use cryptorun_archive::delta::version::DataFile;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_platform::clock::{BootTime, Clock};
use cryptorun_platform::lock;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;

/// Damage counts against the integrity SLO for this many scan intervals: one hour by default.
const SLO_WINDOW_SCANS: u32 = 12;

pub struct DamageLog {
    scope: ScopeId,
    clock: Arc<dyn Clock>,
    slo_window: Duration,
    state: Mutex<State>,
    changed: Notify,
    rescan: Notify,
}

#[derive(Default)]
struct State {
    /// When each damaged file was found and whether it is repaired, by table and path.
    files: BTreeMap<(String, String), (BootTime, bool)>,
    totals: DamageTotals,
    /// Description of the newest damage that validation has not yet reported.
    unreported: Option<String>,
}

/// The numbers of damaged and repaired files since the process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DamageTotals {
    pub damaged: u64,
    pub repaired: u64,
}

impl DamageLog {
    pub fn new(scope: ScopeId, clock: Arc<dyn Clock>, scan_interval: Duration) -> Self {
        let (state, changed, rescan) = Default::default();
        let slo_window = scan_interval.saturating_mul(SLO_WINDOW_SCANS);
        Self { scope, clock, slo_window, state, changed, rescan }
    }

    /// Records a damaged file. A file that is already awaiting repair is not logged or counted again.
    pub fn record_damage(&self, table: &str, file: &DataFile) {
        let (mut state, path) = (lock(&self.state), file.path());
        let known =
            state.files.insert((table.to_owned(), path.clone()), (self.clock.boot(), false));
        if known.is_none_or(|(_, is_repaired)| is_repaired) {
            tracing::warn!(scope = %self.scope, table, file = path, rows = file.rows, "history file is damaged or gone");
            state.totals.damaged += 1;
            state.unreported = Some(format!("{table}/{path} was damaged or gone"));
            self.changed.notify_one();
        }
    }

    /// Marks a file as repaired. Returns whether it was awaiting repair.
    pub fn record_repair(&self, table: &str, file: &DataFile) -> bool {
        let (mut state, path) = (lock(&self.state), file.path());
        let known = state.files.get_mut(&(table.to_owned(), path.clone()));
        let is_repair = known.is_some_and(|(_, is_repaired)| !std::mem::replace(is_repaired, true));
        if is_repair {
            tracing::info!(scope = %self.scope, table, file = path, "history file repaired");
            state.totals.repaired += 1;
            self.changed.notify_one();
        }
        is_repair
    }

    /// Returns how many files of a table were recently found damaged.
    pub fn count_recently_damaged(&self, table: &str) -> u64 {
        let (mut state, now) = (lock(&self.state), self.clock.boot());
        state.files.retain(|_, (at, _)| now - *at < self.slo_window);
        state.files.keys().filter(|(of, _)| of == table).count() as u64
    }

    pub fn totals(&self) -> DamageTotals {
        lock(&self.state).totals
    }

    /// Returns a description of damage found since the last call.
    pub fn take_unreported(&self) -> Option<String> {
        lock(&self.state).unreported.take()
    }

    /// Waits until damage is found or repaired.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Requests an immediate scan, so that the inventory shows the missing files.
    pub fn rescan(&self) {
        self.rescan.notify_one();
    }

    pub(super) async fn wait_for_rescan_request(&self) {
        self.rescan.notified().await;
    }
}
