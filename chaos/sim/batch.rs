//! Runs many seeds in parallel, each on its own single-threaded runtime, and aggregates the results.

use crate::mutants::Mutant;
use crate::tally::Tally;
use crate::world::{Options, Outcome, Theme, run};
use std::sync::Mutex;
use std::sync::PoisonError;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The aggregated results of a range of seeds.
#[derive(Debug, Default)]
pub struct Batch {
    /// The number of seeds that ran.
    pub seeds: u64,
    /// The seeds that failed, in ascending order, each with its violations.
    pub failed: Vec<(u64, Vec<String>)>,
    /// The coverage counters of all seeds.
    pub tally: Tally,
    /// The total number of trace events.
    pub events: u64,
}

#[derive(Clone, Copy, Debug)]
pub struct BatchOptions {
    /// The number of threads.
    pub jobs: usize,
    /// Run each seed twice, and require identical traces.
    pub twice: bool,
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
    let batch = Mutex::new(Batch::default());
    parallel_for(seeds, batch_options.jobs, |seed| {
        if batch_options.time_limit.is_some_and(|within| begun.elapsed() >= within) {
            return;
        }
        let mut outcome = run(seed, options);
        if batch_options.twice {
            let again = run(seed, options);
            if again.hash != outcome.hash {
                let (a, b) = (outcome.hash, again.hash);
                outcome.violations.push(format!("repeats: {a:016x} and {b:016x}"));
            }
        }
        each(&outcome);
        let mut batch = batch.lock().unwrap_or_else(PoisonError::into_inner);
        batch.seeds += 1;
        batch.tally.merge(&outcome.tally);
        batch.events += outcome.events;
        if !outcome.violations.is_empty() {
            batch.failed.push((seed, outcome.violations));
        }
    });
    let mut batch = batch.into_inner().unwrap_or_else(PoisonError::into_inner);
    batch.failed.sort();
    batch
}

/// A summary of the outcomes of many directed runs.
pub trait RunSummary: Default + Send {
    /// Adds one run's outcome to the summary.
    fn record(&mut self, outcome: &Outcome);
}

/// Runs each seed with its theme, and calls `each` with every outcome. Returns the summary and the number of failed
/// runs.
pub fn run_directed<T: RunSummary>(
    list: &[(u64, Theme)],
    jobs: usize,
    mutant: Option<&'static Mutant>,
    each: impl Fn(&Outcome, Theme) + Sync,
) -> (T, u64) {
    let found = Mutex::new((T::default(), 0));
    parallel_for(0..list.len() as u64, jobs, |at| {
        let Some((seed, theme)) = usize::try_from(at).ok().and_then(|at| list.get(at)) else {
            return;
        };
        let outcome = run(*seed, Options { theme: Some(*theme), mutant, ..Options::default() });
        each(&outcome, *theme);
        let mut found = found.lock().unwrap_or_else(PoisonError::into_inner);
        found.0.record(&outcome);
        found.1 += u64::from(!outcome.violations.is_empty());
    });
    found.into_inner().unwrap_or_else(PoisonError::into_inner)
}

/// Calls `work` with each number on `jobs` threads. An idle thread takes the next number.
pub fn parallel_for(numbers: std::ops::Range<u64>, jobs: usize, work: impl Fn(u64) + Sync) {
    let next = AtomicU64::new(numbers.start);
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= numbers.end {
                        return;
                    }
                    work(number);
                }
            });
        }
    });
}
