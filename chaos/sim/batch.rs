//! Runs many seeds in parallel, each on its own single-threaded runtime, and aggregates the results.

use crate::mutants::Mutant;
use crate::tally::Tally;
use crate::world::{Options, Outcome, Theme, run};
use cryptorun_platform::lock;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// The aggregated results of a range of seeds.
#[derive(Debug, Default)]
pub struct Batch {
    /// The number of seeds that ran.
    pub seeds: u64,
    /// The seeds that failed, in ascending order, each with its violations.
    pub failed: Vec<(u64, Vec<String>)>,
    /// The coverage counters of all seeds.
    pub coverage: Tally,
    /// The total number of trace events.
    pub events: u64,
}

#[derive(Clone, Copy, Debug)]
pub struct BatchOptions {
    /// The number of threads.
    pub jobs: usize,
    /// Run each seed twice, and require identical traces.
    pub run_twice: bool,
    /// No further seed is started after this time.
    pub time_limit: Option<Duration>,
}

/// Runs a range of seeds, and calls `each` with every outcome as its seed finishes.
pub fn run_seeds(
    seeds: std::ops::Range<u64>,
    batch_options: BatchOptions,
    options: Options,
    each: impl Fn(&Outcome) + Sync,
) -> Batch {
    let begun = Instant::now();
    let outcomes = parallel_map(seeds, batch_options.jobs, |seed| {
        if batch_options.time_limit.is_some_and(|within| begun.elapsed() >= within) {
            return None;
        }
        let mut outcome = run(seed, options);
        if batch_options.run_twice {
            let again = run(seed, options);
            if again.trace_hash != outcome.trace_hash {
                let (a, b) = (outcome.trace_hash, again.trace_hash);
                outcome.violations.push(format!("repeats: {a:016x} and {b:016x}"));
            }
        }
        each(&outcome);
        Some(outcome)
    });
    let mut batch = Batch::default();
    for outcome in outcomes.into_iter().flatten() {
        batch.seeds += 1;
        batch.coverage.merge(&outcome.tally);
        batch.events += outcome.events;
        if !outcome.violations.is_empty() {
            batch.failed.push((outcome.seed, outcome.violations));
        }
    }
    batch
}

/// A summary of the outcomes of many scripted runs.
pub trait RunSummary: Default + Send {
    /// Adds one run's outcome to the summary.
    fn record(&mut self, outcome: &Outcome);
}

/// Runs each seed with its theme (its choice of faults), and calls `each` with every outcome. Returns the summary and
/// the number of failed runs.
pub fn run_directed<T: RunSummary>(
    list: &[(u64, Theme)],
    jobs: usize,
    mutant: Option<&'static Mutant>,
    each: impl Fn(&Outcome, Theme) + Sync,
) -> (T, u64) {
    let outcomes = parallel_map(list.iter(), jobs, |&(seed, theme)| {
        let outcome = run(seed, Options { theme: Some(theme), mutant, ..Options::default() });
        each(&outcome, theme);
        outcome
    });
    let mut summary = T::default();
    outcomes.iter().for_each(|outcome| summary.record(outcome));
    (summary, outcomes.iter().filter(|it| !it.violations.is_empty()).count() as u64)
}

/// Maps `items` on `jobs` threads, keeping their order. An idle thread takes the next item.
pub fn parallel_map<I: Iterator + Send, T: Send>(
    items: I,
    jobs: usize,
    work: impl Fn(I::Item) -> T + Sync,
) -> Vec<T> {
    let (items, results) = (Mutex::new(items.enumerate()), Mutex::new(BTreeMap::new()));
    let next = || lock(&items).next();
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| {
                while let Some((index, item)) = next() {
                    let result = work(item);
                    lock(&results).insert(index, result);
                }
            });
        }
    });
    std::mem::take(&mut *lock(&results)).into_values().collect()
}
