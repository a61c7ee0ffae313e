//! Summarizes story runs: how often each story's incident occurred, and the totals of its counters.

use super::{Story, StoryResult};
use crate::world::Outcome;
use std::collections::BTreeMap;
use std::fmt;

#[derive(Clone, Debug, Default)]
pub struct StorySummary(BTreeMap<Story, Row>);

#[derive(Clone, Debug, Default)]
struct Row {
    runs: u64,
    occurred: u64,
    counters: BTreeMap<&'static str, u64>,
}

impl crate::RunSummary for StorySummary {
    fn record(&mut self, outcome: &Outcome) {
        outcome.story.iter().for_each(|result| self.add(result));
    }
}

impl StorySummary {
    pub(super) fn add(&mut self, result: &StoryResult) {
        let row = self.0.entry(result.story).or_default();
        row.runs += 1;
        row.occurred += u64::from(result.incident_occurred);
        for (what, n) in &result.counters {
            *row.counters.entry(what).or_default() += n;
        }
    }

    /// Returns the wanted stories whose incident occurred in no run.
    pub fn missing<'a>(&'a self, wanted: &'a [Story]) -> impl Iterator<Item = Story> + 'a {
        let occurred = |story: &Story| self.0.get(story).is_some_and(|row| row.occurred > 0);
        wanted.iter().copied().filter(move |story| !occurred(story))
    }
}

impl fmt::Display for StorySummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "| story | runs | came about | counted |\n| --- | --- | --- | --- |")?;
        for (story, row) in &self.0 {
            let figures = row.counters.iter().map(|(what, n)| format!("{what} {n}"));
            let figures = figures.collect::<Vec<_>>().join("; ");
            writeln!(f, "| `{story}` | {} | {} | {figures} |", row.runs, row.occurred)?;
        }
        Ok(())
    }
}
