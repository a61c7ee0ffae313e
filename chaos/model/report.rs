//! Runs the model checker on a model and reports the results.

use crate::cluster::Applier;
use crate::facts::{CoverageCounts, Fact};
use stateright::{Checker, HasDiscoveries, Model};
use std::fmt;
use std::hash::Hash;
use std::time::{Duration, Instant};

/// Number of checker threads per run.
const THREADS: usize = 2;
/// The time limit that stops a search whose bounds are too wide. It is long enough that a normal run on a busy host
/// does not reach it.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(600);

/// A model that can be run from the command line.
pub trait CheckedModel:
    Model<
        State: Hash + Clone + PartialEq + Send + Sync + fmt::Debug,
        Action: Clone + PartialEq + Send + Sync + fmt::Debug,
    >
where
    Self: Send + Sync + Sized + 'static,
{
    /// Returns a human-readable description of the bounds.
    fn bounds(&self) -> String;
    /// Returns the counts of the required situations that the exploration reached, and the [`Applier`], which counts
    /// the applied log entries.
    fn counters(&self) -> (&CoverageCounts, &Applier);
    /// Returns the situations that the exploration must reach for its result to be meaningful.
    fn required_situations(&self) -> Vec<Fact>;
    /// Returns a human-readable description of one step of a trace.
    fn describe(&self, before: &Self::State, action: &Self::Action, after: &Self::State) -> String;
}

/// A violated property and the steps that lead to the violation.
#[derive(Clone, Debug)]
pub struct Counterexample {
    pub property: &'static str,
    pub trace: Vec<String>,
}

/// The result of one exploration.
#[derive(Clone, Debug)]
pub struct Run {
    pub name: String,
    pub bounds: String,
    pub unique_states: usize,
    pub generated_states: usize,
    pub applied_entries: usize,
    pub depth: usize,
    pub elapsed: Duration,
    /// Whether every state within the bounds was visited.
    pub visited_all_states: bool,
    pub properties: Vec<&'static str>,
    pub situation_counts: Vec<(Fact, u64)>,
    pub counterexamples: Vec<Counterexample>,
}

impl Run {
    /// Returns whether the search completed, found no violation, and reached every required situation.
    pub fn passed(&self) -> bool {
        self.visited_all_states
            && self.counterexamples.is_empty()
            && self.missed_situations().is_empty()
    }

    pub fn missed_situations(&self) -> Vec<Fact> {
        self.situation_counts
            .iter()
            .filter(|(_, count)| *count == 0)
            .map(|(fact, _)| *fact)
            .collect()
    }
}

/// The order in which the checker visits states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Gives short traces. Used to detect and explain mutants.
    BreadthFirst,
    /// Uses little memory. Used for exhaustive checks.
    DepthFirst,
}

/// Visits every state within the model's bounds, or stops at the first failure.
pub fn explore<M: CheckedModel>(name: &str, model: M, order: Order) -> Run {
    let begun = Instant::now();
    let checker = model.checker().threads(THREADS).timeout(SEARCH_TIMEOUT);
    let checker = checker.finish_when(HasDiscoveries::AnyFailures);
    match order {
        Order::BreadthFirst => report(name, &checker.spawn_bfs().join(), begun),
        Order::DepthFirst => report(name, &checker.spawn_dfs().join(), begun),
    }
}

fn report<M: CheckedModel>(name: &str, checker: &impl Checker<M>, begun: Instant) -> Run {
    let (elapsed, model) = (begun.elapsed(), checker.model());
    let (facts, applier) = model.counters();
    let properties = model.properties().iter().map(|property| property.name).collect();
    let mut counterexamples: Vec<Counterexample> = checker
        .discoveries()
        .into_iter()
        .map(|(property, path)| Counterexample { property, trace: trace(model, path.into_vec()) })
        .collect();
    counterexamples.sort_by_key(|found| (found.trace.len(), found.property));
    Run {
        name: name.to_owned(),
        bounds: model.bounds(),
        unique_states: checker.unique_state_count(),
        generated_states: checker.state_count(),
        applied_entries: applier.applied_count(),
        depth: checker.max_depth(),
        elapsed,
        visited_all_states: elapsed < SEARCH_TIMEOUT,
        properties,
        situation_counts: model
            .required_situations()
            .iter()
            .map(|fact| (*fact, facts.count(*fact)))
            .collect(),
        counterexamples,
    }
}

fn trace<M: CheckedModel>(model: &M, path: Vec<(M::State, Option<M::Action>)>) -> Vec<String> {
    let steps = path.windows(2).filter_map(|pair| {
        let (before, action) = (&pair[0].0, pair[0].1.as_ref()?);
        Some(model.describe(before, action, &pair[1].0))
    });
    steps.collect()
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = if self.passed() { "holds" } else { "FAILS" };
        writeln!(f, "{}: {verdict}", self.name)?;
        writeln!(f, "  bounds      {}", self.bounds)?;
        writeln!(
            f,
            "  visited     {} unique states of {} generated, depth {}, {} in {:.1} s; {} entries applied",
            self.unique_states,
            self.generated_states,
            self.depth,
            if self.visited_all_states { "all" } else { "NOT all" },
            self.elapsed.as_secs_f32(),
            self.applied_entries,
        )?;
        let mut holds = self.properties.clone();
        holds.retain(|name| self.counterexamples.iter().all(|found| found.property != *name));
        writeln!(f, "  holds       {}", holds.join(", "))?;
        for (fact, count) in &self.situation_counts {
            let status = if *count == 0 { "NOT reached" } else { "reached" };
            writeln!(f, "  {status:<11} {} ({count})", fact.text())?;
        }
        for found in &self.counterexamples {
            writeln!(f, "  BROKEN      {}:", found.property)?;
            for (at, line) in found.trace.iter().enumerate() {
                writeln!(f, "    {:>3}. {line}", at + 1)?;
            }
        }
        Ok(())
    }
}
