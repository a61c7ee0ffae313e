//! Table versions that survived in a region's bucket or on its disk, and that the scope's restored state lacks.
//!
//! Their size travels in [`ScopeReport::checks`], because the report is a released format.

use crate::model::report::ScopeReport;
use crate::types::time::WallTime;

const KEY: &str = "newer";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NewerHistory {
    pub versions: u64,
    pub trades: u64,
    /// The time of the last of these versions.
    pub newest: WallTime,
    /// Whether the scope has continued without them, so that they are kept as a fork. Until then, another region's log
    /// may still supply them.
    pub is_fork: bool,
}

impl ScopeReport {
    pub fn set_newer_history(&mut self, it: NewerHistory) {
        self.set_numbers(KEY, &[it.versions, it.trades, it.newest.0, it.is_fork.into()]);
    }

    pub fn newer_history(&self) -> Option<NewerHistory> {
        let [versions, trades, newest, is_fork] = self.numbers(KEY)?;
        Some(NewerHistory { versions, trades, newest: WallTime(newest), is_fork: is_fork > 0 })
    }
}
