//! Aggregates benchmark rounds into medians, and formats them as a table with ratios and thresholds.

use crate::host::load_average;
use crate::load::LoadResult;
use serde::Serialize;
use std::fmt;
use std::time::Duration;

/// The results of one system, one per round.
#[derive(Clone, Default)]
pub struct Rounds(pub Vec<LoadResult>);

/// The median of each metric over all benchmark rounds.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct MedianMetrics {
    pub p50_us: f64,
    pub p99_us: f64,
    pub per_second: f64,
    pub cpu_us: f64,
}

/// cryptorun's results divided by those of the system that it is compared with. Each value is the median of the
/// per-round ratios.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Ratios {
    pub p50: f64,
    pub p99: f64,
    pub per_second: f64,
}

/// The results of one workload at one client count.
#[derive(Clone, Debug, Serialize)]
pub struct Row {
    pub what: &'static str,
    pub clients: usize,
    pub ours: MedianMetrics,
    pub peer: Option<MedianMetrics>,
    pub ratios: Option<Ratios>,
    /// The threshold that this row must meet, if it has one.
    pub floor: Option<PerfThreshold>,
}

/// A performance target and the value that was measured for it.
#[derive(Clone, Debug, Serialize)]
pub struct PerfThreshold {
    pub text: &'static str,
    pub aim: f64,
    pub reached: f64,
    pub holds: bool,
    /// The worst value with which a run still passes, although it misses the aim.
    pub limit: f64,
}

/// The results of a `control` benchmark run and the host's conditions.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// The name and version of the system that cryptorun is compared with.
    pub peer: Option<String>,
    pub rounds: usize,
    pub seconds: u64,
    pub cores: usize,
    /// Load average before and after the run.
    pub load: [f64; 2],
    pub sync_us: f64,
    pub rows: Vec<Row>,
}

impl Rounds {
    pub fn medians(&self) -> MedianMetrics {
        let of = |metric: fn(&LoadResult) -> f64| median(self.0.iter().map(metric).collect());
        MedianMetrics {
            p50_us: of(|m| micros(m.p50)),
            p99_us: of(|m| micros(m.p99)),
            per_second: of(|m| m.per_second),
            cpu_us: of(|m| m.cpu_us),
        }
    }

    /// Returns the median ratios to `peer`. Ratios are taken per round, so that a slowdown of both systems cancels out.
    pub fn ratios_to(&self, peer: &Self) -> Ratios {
        let of = |metric: fn(&LoadResult) -> f64| {
            median(self.0.iter().zip(&peer.0).map(|(a, b)| metric(a) / metric(b)).collect())
        };
        Ratios {
            p50: of(|m| micros(m.p50)),
            p99: of(|m| micros(m.p99)),
            per_second: of(|m| m.per_second),
        }
    }
}

impl PerfThreshold {
    pub fn at_most(text: &'static str, aim: f64, reached: f64) -> Self {
        Self { text, aim, reached, holds: reached <= aim, limit: aim }
    }

    pub fn at_least(text: &'static str, aim: f64, reached: f64) -> Self {
        Self { text, aim, reached, holds: reached >= aim, limit: aim }
    }

    /// Reports a missed aim, and never fails. For a figure that follows the machine's speed; its job detects a regression
    /// by the ratio to the last release.
    #[must_use]
    pub fn aim_only(self) -> Self {
        let limit = if self.reached < self.aim { f64::MIN } else { f64::MAX };
        self.failing_beyond(limit)
    }

    /// Reports a missed aim, but fails only beyond `limit`. The limit must not depend on the machine's speed, so the
    /// figure is a ratio within one run, or is set by timers.
    #[must_use]
    pub fn failing_beyond(self, limit: f64) -> Self {
        Self { limit, ..self }
    }

    fn passes(&self) -> bool {
        self.holds || (self.aim.min(self.limit)..=self.aim.max(self.limit)).contains(&self.reached)
    }

    fn verdict(&self) -> &'static str {
        match (self.holds, self.passes()) {
            (true, _) => "holds",
            (false, true) => "missed",
            (false, false) => "FAILED",
        }
    }
}

/// The line that `.ci/full` and `beside_release.py` read.
impl fmt::Display for PerfThreshold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}: {:.3}", self.verdict(), self.text, self.reached)
    }
}

/// Prints the load average before and after a run, and each threshold's result. Returns whether all pass.
pub fn check_thresholds(load_before: f64, thresholds: &[PerfThreshold]) -> bool {
    println!("load {load_before:.1} before and {:.1} after", load_average());
    for threshold in thresholds {
        println!("{threshold}");
    }
    thresholds.iter().all(PerfThreshold::passes)
}

impl Report {
    pub fn meets_thresholds(&self) -> bool {
        self.rows.iter().filter_map(|row| row.floor.as_ref()).all(PerfThreshold::passes)
    }

    /// Formats the report as a Markdown table for `docs/performance.md`.
    pub fn table(&self) -> String {
        let mut text = format!(
            "{} cores, load {:.1} before and {:.1} after; one 4 KiB write and its sync {:.0} µs; \
             medians of {} rounds of {} s\n\n\
             | what | clients | ours p50 / p99 ms, op/s, CPU µs/op | {} | p50 | p99 | op/s | floor |\n\
             |---|---|---|---|---|---|---|---|\n",
            self.cores,
            self.load[0],
            self.load[1],
            self.sync_us,
            self.rounds,
            self.seconds,
            self.peer.as_deref().unwrap_or("no peer installed"),
        );
        for row in &self.rows {
            let ratio = |of: fn(&Ratios) -> f64| {
                row.ratios.as_ref().map_or("–".to_owned(), |r| format!("{:.2} ×", of(r)))
            };
            text.push_str(&format!(
                "| {} | {} | {} | {} | {} | {} | {} | {} |\n",
                row.what,
                row.clients,
                format_metrics(&row.ours),
                row.peer.as_ref().map_or("–".to_owned(), format_metrics),
                ratio(|r| r.p50),
                ratio(|r| r.p99),
                ratio(|r| r.per_second),
                row.floor.as_ref().map_or("–".to_owned(), |floor| format!(
                    "{}: {:.2}, {}",
                    floor.text,
                    floor.reached,
                    floor.verdict()
                )),
            ));
        }
        text
    }
}

fn format_metrics(figures: &MedianMetrics) -> String {
    let MedianMetrics { p50_us, p99_us, per_second, cpu_us } = figures;
    format!("{:.2} / {:.2}, {per_second:.0}, {cpu_us:.0}", p50_us / 1e3, p99_us / 1e3)
}

fn micros(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e6
}

pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    match (values.get(middle), values.len() % 2) {
        (None, _) => f64::NAN,
        (Some(one), 1) => *one,
        (Some(upper), _) => (values[middle - 1] + upper) / 2.0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn result_with_p50(p50_us: u64) -> LoadResult {
        let p50 = Duration::from_micros(p50_us);
        LoadResult { p50, p99: p50 * 2, per_second: 1e6 / p50_us as f64, cpu_us: 1.0 }
    }

    #[test]
    fn medians_of_odd_and_even_counts() {
        assert_eq!(median(vec![3.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(vec![4.0, 1.0, 2.0, 3.0]), 2.5);
    }

    #[test]
    fn round_that_slows_both_systems_does_not_change_the_ratio() {
        let ours = Rounds([100, 1000, 110].map(result_with_p50).to_vec());
        let peer = Rounds([200, 2000, 220].map(result_with_p50).to_vec());
        let ratios = ours.ratios_to(&peer);
        assert_eq!((ratios.p50, ratios.per_second), (0.5, 2.0));
    }

    #[test]
    fn threshold_holds_at_its_bound_but_not_beyond() {
        assert!(PerfThreshold::at_most("", 0.8, 0.8).holds);
        assert!(!PerfThreshold::at_least("", 3.0, 2.99).holds);
    }

    #[test]
    fn missed_aim_passes_only_up_to_the_limit() {
        for (reached, passes) in [(1.0, true), (3.0, true), (3.1, false), (f64::NAN, false)] {
            let upper = PerfThreshold::at_most("", 2.0, reached).failing_beyond(3.0);
            let lower = PerfThreshold::at_least("", -2.0, -reached).failing_beyond(-3.0);
            assert_eq!((upper.passes(), lower.passes()), (passes, passes), "{reached}");
        }
        assert!(!PerfThreshold::at_most("", 2.0, 2.1).passes());
    }

    #[test]
    fn missed_aim_is_printed_with_its_figure() {
        let line = |reached| PerfThreshold::at_most("a ≤ 2", 2.0, reached).aim_only().to_string();
        assert_eq!(
            [1.0, 9.0, f64::NAN].map(line),
            ["holds: a ≤ 2: 1.000", "missed: a ≤ 2: 9.000", "FAILED: a ≤ 2: NaN"]
        );
    }
}
