//! Benchmarks how costs grow with history: each metric is measured at a typical size and at ten times that size.
//!
//! A metric that depends only on current state must stay constant. One that reads the whole history may grow at most
//! linearly.

mod control;
mod history;
pub mod worker;

use crate::cluster::BenchLabArgs;
use crate::report::median;
use crate::{BenchError, ResultExt, host};
use clap::Args;
use std::path::PathBuf;

/// The amount of history that a cluster has accumulated.
#[derive(Clone, Copy, Debug)]
pub struct HistorySize {
    /// Number of finished promotions.
    pub promotions: usize,
    /// Number of audit log entries.
    pub audit_entries: usize,
    /// Number of symbols that a worker follows.
    pub symbols: usize,
    /// Days of one-minute candles per symbol.
    pub candle_days: usize,
}

/// A typical history size and ten times that size. Both have the same number of symbols, which does not grow with a
/// cluster's age.
pub const SIZES: [HistorySize; 2] = [
    HistorySize { promotions: 100, audit_entries: 10_000, symbols: 300, candle_days: 3 },
    HistorySize { promotions: 1_000, audit_entries: 100_000, symbols: 300, candle_days: 30 },
];

/// How much a metric may grow when the history becomes ten times as large.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AllowedGrowth {
    Constant,
    /// The metric may grow in proportion to the history, because the operation reads all of it.
    Linear,
}

impl AllowedGrowth {
    /// Returns the highest allowed ratio of the second measurement to the first.
    fn max_ratio(self) -> f64 {
        match self {
            Self::Constant => 1.3,
            Self::Linear => 13.0,
        }
    }
}

/// Defines a row of the results table: its label, its allowed growth, and how its value is obtained.
type RowSpec<T> = (&'static str, AllowedGrowth, T);

/// Builds a results row for each of `specs`, with the median of the samples at each history size.
fn median_rows<M>(specs: Vec<RowSpec<impl Fn(&M) -> f64 + Copy>>, samples: &[Vec<M>]) -> Vec<Row> {
    let values =
        |metric| [0, 1].map(|size: usize| median(samples[size].iter().map(metric).collect()));
    let row =
        |(label, allowed_growth, metric)| Row { label, values: values(metric), allowed_growth };
    specs.into_iter().map(row).collect()
}

/// A row of the results table: one metric, measured at both history sizes.
#[derive(Clone, Debug)]
pub struct Row {
    /// The metric's name and unit.
    pub label: &'static str,
    /// The measurements, in the order of [`SIZES`].
    pub values: [f64; 2],
    pub allowed_growth: AllowedGrowth,
}

impl Row {
    fn growth_ratio(&self) -> f64 {
        self.values[1] / self.values[0]
    }

    fn is_within_limit(&self) -> bool {
        self.growth_ratio() <= self.allowed_growth.max_ratio()
    }
}

#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Number of measurements of each metric; the median is shown
    #[arg(long, default_value_t = 5)]
    pub rounds: usize,
    /// Measure only rows whose name contains one of these words
    #[arg(long, value_delimiter = ',')]
    pub rows: Vec<String>,
    /// Instead of the rows, compare a worker's startup after this many GB of batches (for example 1,10) with its
    /// startup after none
    #[arg(long, value_delimiter = ',', conflicts_with = "rows")]
    pub batch_gb: Vec<u16>,
    #[command(flatten)]
    pub lab_args: BenchLabArgs,
    /// Internal: measure the worker data in this directory and print the results as JSON
    #[arg(long, hide = true)]
    pub look: Option<PathBuf>,
}

impl Options {
    /// Returns the rows that `--rows` selects. Data for the other rows is not generated.
    fn select<T: Copy>(&self, rows: &[RowSpec<T>]) -> Vec<RowSpec<T>> {
        let is_selected =
            |label: &str| self.rows.is_empty() || self.rows.iter().any(|word| label.contains(word));
        rows.iter().copied().filter(|(label, ..)| is_selected(label)).collect()
    }
}

/// Runs the benchmark and prints the results. Returns false if a metric grows more than allowed.
pub async fn run(options: Options) -> Result<bool, BenchError> {
    if let Some(folder) = &options.look {
        let figures = match folder.join(history::SCOPE_DIR).exists() {
            true => serde_json::to_string(
                &history::measure_folder(folder).await.context("the history")?,
            ),
            false => {
                serde_json::to_string(&worker::measure_folder(folder).await.context("the candles")?)
            }
        };
        println!("{}", figures.context("the figures")?);
        return Ok(true);
    }
    if !options.batch_gb.is_empty() {
        return worker::measure_startup(&options).await;
    }
    let before = host::load_average();
    let mut rows = control::measure_rows(&options).await?;
    rows.extend(worker::measure_rows(&options).await?);
    rows.extend(history::measure_rows(&options).await?);
    print!("{}", table(&rows));
    println!("load {before:.1} before and {:.1} after", host::load_average());
    Ok(rows.iter().all(Row::is_within_limit))
}

/// Formats the rows as a Markdown table for `docs/performance.md`.
fn table(rows: &[Row]) -> String {
    let mut text =
        "| what | usual | ten times that | | at most |\n|---|---|---|---|---|\n".to_owned();
    for row in rows {
        let [usual, tenfold] = row.values;
        let (times, most) = (row.growth_ratio(), row.allowed_growth.max_ratio());
        let verdict = if row.is_within_limit() { "holds" } else { "**grows**" };
        let label = row.label;
        text.push_str(&format!(
            "| {label} | {usual:.2} | {tenfold:.2} | {times:.2} × | {most} ×: {verdict} |\n"
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_flags_rows_that_grow_too_much() {
        let row =
            |label, tenfold, allowed_growth| Row { label, values: [10.0, tenfold], allowed_growth };
        let rows = [
            row("pause, ms", 12.9, AllowedGrowth::Constant),
            row("status, ms", 13.1, AllowedGrowth::Constant),
            row("simulate, s", 129.0, AllowedGrowth::Linear),
        ];
        assert_eq!(rows.each_ref().map(Row::is_within_limit), [true, false, true]);
        assert_eq!(
            table(&rows).lines().skip(2).collect::<Vec<_>>(),
            [
                "| pause, ms | 10.00 | 12.90 | 1.29 × | 1.3 ×: holds |",
                "| status, ms | 10.00 | 13.10 | 1.31 × | 1.3 ×: **grows** |",
                "| simulate, s | 10.00 | 129.00 | 12.90 × | 13 ×: holds |",
            ]
        );
    }
}
