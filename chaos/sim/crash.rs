//! Exhaustive crash and corruption tests for each component that persists data.
//!
//! A component is crashed at each disk operation, with different subsets of its unsynced writes surviving, and with the
//! last write torn at each byte. Its files are then damaged: bytes are flipped, and each file is truncated.
//!
//! A test fails if acknowledged data is missing after the restart, if the component refuses to start after a mere
//! crash, if it refuses to start without naming the damaged file, or if it panics.
//!
//! Sockets and other nodes are not involved. Only [`power`] and the tests of the state store use a real file system.
//! [`component`] defines the interface of a component under test.

pub mod component;
mod crash_points;
mod damage;
mod event_log;
mod node;
pub mod power;
mod sink;
mod state_store;

use crate::invariants::Violation;
use crate::parallel_map;
use component::Component;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Once;

/// The maximum number of failures that are printed. Further ones are only counted.
const MAX_PRINTED_FAILURES: usize = 20;

/// The cases that were tried, and the failures among them.
#[derive(Debug, Default)]
pub struct Report {
    /// The number of cases, by component and kind (`crash` or `damage`).
    pub case_counts: BTreeMap<(String, &'static str), u64>,
    /// The number of cases in which the component rejected a damaged file with an error that names the file or its
    /// directory.
    pub refused_cases: u64,
    pub failed: u64,
    /// The messages of the first failures.
    pub failure_messages: Vec<String>,
}

impl Report {
    pub fn total(&self) -> u64 {
        self.case_counts.values().sum()
    }

    fn merge(&mut self, other: Self) {
        for (point, count) in other.case_counts {
            *self.case_counts.entry(point).or_default() += count;
        }
        self.refused_cases += other.refused_cases;
        self.failed += other.failed;
        self.failure_messages.extend(other.failure_messages);
        self.failure_messages.truncate(MAX_PRINTED_FAILURES);
    }

    fn count(&mut self, component: &str, kind: &'static str) {
        *self.case_counts.entry((component.to_owned(), kind)).or_default() += 1;
    }

    fn failed(&mut self, what: String) {
        self.failed += 1;
        if self.failure_messages.len() < MAX_PRINTED_FAILURES {
            self.failure_messages.push(what);
        }
    }
}

/// How densely crashes and damage are enumerated, and with how many threads.
#[derive(Clone, Copy, Debug)]
pub struct CrashOptions {
    pub jobs: usize,
    /// The distance in bytes between the offsets at which the last write is torn.
    pub tear_step: usize,
    /// Only every nth crash point and damage case is tried.
    pub stride: u64,
}

/// Runs the crash and damage tests of all components, or of those whose names contain `only`.
pub fn run(options: CrashOptions, only: Option<&str>) -> Report {
    count_panics();
    let mut report = Report::default();
    let wanted = |name: &str| only.is_none_or(|only| name.contains(only));
    if wanted("node") {
        report.merge(test_component(&node::ControlNode, options));
    }
    if wanted("queue") {
        report.merge(test_component(&event_log::WorkerEventLog, options));
    }
    if wanted("sink") {
        report.merge(test_component(&sink::ScopeSink, options));
    }
    if wanted("machine") {
        report.merge(state_store::test_store_damage());
    }
    report
}

fn test_component<P: Component>(component: &P, options: CrashOptions) -> Report {
    let mut report = crash_points::test_crashes(component, options);
    report.merge(damage::test_damage(component, options));
    report
}

/// Calls `work` in parallel with every `options.stride`th number below `count`, and merges the reports.
fn run_cases(count: u64, options: CrashOptions, work: impl Fn(u64, &mut Report) + Sync) -> Report {
    let cases = (0..count).step_by(options.stride.max(1) as usize);
    let reports = parallel_map(cases, options.jobs, |case| {
        let mut report = Report::default();
        work(case, &mut report);
        report
    });
    let mut all = Report::default();
    reports.into_iter().for_each(|report| all.merge(report));
    all
}

thread_local! {
    static PANICS: Cell<u64> = const { Cell::new(0) };
    static LAST_PANIC: RefCell<String> = const { RefCell::new(String::new()) };
    static IS_CATCHING: Cell<bool> = const { Cell::new(false) };
}

/// Installs a hook that counts panics inside [`catch_panics`], including those of tasks, which their runtime would
/// swallow. Other panics are reported as usual.
pub(crate) fn count_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let previous_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if !IS_CATCHING.get() {
                return previous_hook(info);
            }
            PANICS.set(PANICS.get() + 1);
            LAST_PANIC.with_borrow_mut(|last| *last = info.to_string());
        }));
    });
}

/// Runs `work` on this thread, and turns a panic in it or in any of its tasks into an error.
pub(crate) fn catch_panics<T>(work: impl FnOnce() -> T) -> Result<T, Violation> {
    let before = PANICS.get();
    IS_CATCHING.set(true);
    let done = catch_unwind(AssertUnwindSafe(work));
    IS_CATCHING.set(false);
    if PANICS.get() > before {
        return Err(LAST_PANIC.with_borrow(|last| format!("panic: {last}")));
    }
    done.map_err(|_| "panic".to_owned())
}

#[cfg(test)]
mod tests;
