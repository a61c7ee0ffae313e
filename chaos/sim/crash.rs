//! Exhaustive crash and corruption tests for each component that persists data.
//!
//! A component is crashed at each disk operation, with different subsets of its unsynced writes surviving, and with the
//! last write torn at each byte. Its files are then damaged: bytes are flipped, and each file is truncated.
//!
//! A test fails if acknowledged data is missing after the restart, if the component refuses to start after a mere
//! crash, if it refuses to start without naming the damaged file, or if it panics.
//!
//! Sockets and other nodes are not involved. Only [`power`] and the tests of the state store use a real file system.
//! [`part`] defines the interface of a component under test.

mod crash_points;
mod damage;
mod event_log;
mod machine;
mod node;
pub mod part;
pub mod power;
mod sink;

use part::Part;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, Once, PoisonError};

/// The maximum number of failures that are printed. Further ones are only counted.
const SHOWN_MAX: usize = 20;

/// The cases that were tried, and the failures among them.
#[derive(Debug, Default)]
pub struct Report {
    /// The number of cases, by component and kind (`crash` or `damage`).
    pub points: BTreeMap<(String, &'static str), u64>,
    /// The number of damage cases that were rejected with an error naming the file or its directory.
    pub refused: u64,
    pub wrong: u64,
    /// The messages of the first failures.
    pub shown: Vec<String>,
}

impl Report {
    pub fn total(&self) -> u64 {
        self.points.values().sum()
    }

    fn absorb(&mut self, other: Self) {
        for (point, count) in other.points {
            *self.points.entry(point).or_default() += count;
        }
        self.refused += other.refused;
        self.wrong += other.wrong;
        self.shown.extend(other.shown);
        self.shown.truncate(SHOWN_MAX);
    }

    fn count(&mut self, part: &str, kind: &'static str) {
        *self.points.entry((part.to_owned(), kind)).or_default() += 1;
    }

    fn wrong(&mut self, what: String) {
        self.wrong += 1;
        if self.shown.len() < SHOWN_MAX {
            self.shown.push(what);
        }
    }
}

/// How densely crashes and damage are enumerated, and with how many threads.
#[derive(Clone, Copy, Debug)]
pub struct Extent {
    pub jobs: usize,
    /// The distance in bytes between the offsets at which the last write is torn.
    pub step: usize,
    /// Only every nth crash point and damage case is tried.
    pub every: u64,
}

/// Runs the crash and damage tests of all components, or of those whose names contain `only`.
pub fn run(extent: Extent, only: Option<&str>) -> Report {
    count_panics();
    let mut report = Report::default();
    let wanted = |name: &str| only.is_none_or(|only| name.contains(only));
    if wanted("node") {
        report.absorb(every(&node::ControlNode, extent));
    }
    if wanted("queue") {
        report.absorb(every(&event_log::WorkerQueue, extent));
    }
    if wanted("sink") {
        report.absorb(every(&sink::ScopeSink, extent));
    }
    if wanted("machine") {
        report.absorb(machine::every_ruin());
    }
    report
}

fn every<P: Part>(part: &P, extent: Extent) -> Report {
    let mut report = crash_points::every_crash(part, extent);
    report.absorb(damage::every_damage(part, extent));
    report
}

/// Calls `work` in parallel with every `options.stride`th number below `count`, and merges the reports.
fn spread(count: u64, extent: Extent, work: impl Fn(u64, &mut Report) + Sync) -> Report {
    let next = AtomicU64::new(0);
    let all = Mutex::new(Report::default());
    std::thread::scope(|scope| {
        for _ in 0..extent.jobs.max(1) {
            scope.spawn(|| {
                let mut own = Report::default();
                loop {
                    let at = next.fetch_add(extent.every.max(1), Ordering::Relaxed);
                    if at >= count {
                        break;
                    }
                    work(at, &mut own);
                }
                all.lock().unwrap_or_else(PoisonError::into_inner).absorb(own);
            });
        }
    });
    all.into_inner().unwrap_or_else(PoisonError::into_inner)
}

thread_local! {
    static PANICS: Cell<u64> = const { Cell::new(0) };
    static LAST: RefCell<String> = const { RefCell::new(String::new()) };
    static GUARDED: Cell<bool> = const { Cell::new(false) };
}

/// Installs a hook that counts panics inside [`catch_panics`], including those of tasks, which their runtime would
/// swallow. Other panics are reported as usual.
pub(crate) fn count_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let tell = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if !GUARDED.get() {
                return tell(info);
            }
            PANICS.set(PANICS.get() + 1);
            LAST.with_borrow_mut(|last| *last = info.to_string());
        }));
    });
}

/// Runs `work` on this thread, and turns a panic in it or in any of its tasks into an error.
pub(crate) fn guarded<T>(work: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    let before = PANICS.get();
    GUARDED.set(true);
    let done = catch_unwind(AssertUnwindSafe(work));
    GUARDED.set(false);
    if PANICS.get() > before {
        return Err(LAST.with_borrow(|last| format!("panic: {last}")));
    }
    done.unwrap_or_else(|_| Err("panic".to_owned()))
}

#[cfg(test)]
mod tests;
