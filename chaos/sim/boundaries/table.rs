//! Summarizes boundary runs: how often each promotion outcome occurred, by kind, crash point and crash mode.

use super::{Boundary, BoundaryResult, CrashMode, CrashPoint, PromotionEnd, all};
use crate::world::Outcome;
use cryptorun_core::model::promotion::Kind;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

#[derive(Clone, Debug, Default)]
pub struct BoundarySummary {
    /// The promotion outcomes of the runs that reached their boundary, with their counts.
    outcome_counts: BTreeMap<Boundary, BTreeMap<&'static str, u64>>,
    /// The reasons for which promotions did not complete, with their counts.
    reasons: BTreeMap<(Kind, &'static str, String), u64>,
    slowest: Duration,
    /// The number of leaders that died while rolling back a promotion.
    rollback_crashes: u64,
    /// The number of runs that failed to kill the leader at the intended step boundary.
    pub missed_runs: u64,
}

impl crate::RunSummary for BoundarySummary {
    fn record(&mut self, outcome: &Outcome) {
        outcome.boundary.iter().for_each(|reached| self.add(reached));
    }
}

impl BoundarySummary {
    pub(super) fn add(&mut self, reached: &BoundaryResult) {
        if !reached.was_reached() {
            self.missed_runs += 1;
            return;
        }
        let outcome = reached.ended.as_ref().map_or("open", |ended| ended.outcome);
        *self.outcome_counts.entry(reached.boundary).or_default().entry(outcome).or_default() += 1;
        let Some(PromotionEnd { outcome, reason: reason_text, elapsed }) = &reached.ended else {
            return;
        };
        self.slowest = self.slowest.max(*elapsed);
        let undoer_too =
            reached.boundary.mode == CrashMode::WithTargetWorker && reached.leaders_killed > 1;
        self.rollback_crashes += u64::from(undoer_too);
        if !reason_text.is_empty() {
            let reason = (reached.boundary.kind, *outcome, without_numbers(reason_text));
            *self.reasons.entry(reason).or_default() += 1;
        }
    }

    /// Returns the wanted boundaries that no run reached.
    pub fn missing<'a>(&'a self, wanted: &'a [Boundary]) -> impl Iterator<Item = Boundary> + 'a {
        wanted.iter().copied().filter(|boundary| !self.outcome_counts.contains_key(boundary))
    }

    fn cell(&self, boundary: Boundary) -> String {
        if !all().contains(&boundary) {
            return "–".to_owned();
        }
        let Some(ends) = self.outcome_counts.get(&boundary) else { return "never".to_owned() };
        let parts: Vec<String> = ends.iter().map(|(how, n)| format!("{how} {n}")).collect();
        parts.join(", ")
    }
}

/// Replaces each number with `#`, so that reasons that differ only in a duration or position are grouped.
fn without_numbers(reason_text: &str) -> String {
    let mut text = String::new();
    for c in reason_text.chars() {
        match c.is_ascii_digit() {
            true if text.ends_with('#') => {}
            true => text.push('#'),
            false => text.push(c),
        }
    }
    text
}

impl fmt::Display for BoundarySummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rows: BTreeSet<(Kind, CrashPoint)> =
            self.outcome_counts.keys().map(|b| (b.kind, b.point)).collect();
        let modes = CrashMode::ALL.map(CrashMode::as_str).join(" | ");
        writeln!(f, "| kind | boundary | {modes} |\n| --- | --- | --- | --- | --- | --- |")?;
        let mut printed = BTreeSet::new();
        for Boundary { kind, point, .. } in all() {
            if !rows.contains(&(kind, point)) || !printed.insert((kind, point)) {
                continue;
            }
            let cells = CrashMode::ALL.map(|mode| self.cell(Boundary { kind, point, mode }));
            writeln!(f, "| {kind} | `{point}` | {} |", cells.join(" | "))?;
        }
        writeln!(f)?;
        for ((kind, mode, reason_text), n) in &self.reasons {
            writeln!(f, "{n:>5} {kind} {mode}: {reason_text}")?;
        }
        writeln!(f, "{:>5} leaders died as they rolled back", self.rollback_crashes)?;
        writeln!(f, "slowest end {:.1} s after its leader's death", self.slowest.as_secs_f64())
    }
}
