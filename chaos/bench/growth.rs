//! What years of use cost: each figure at a usual size and at ten times that, in one run.
//!
//! A figure that depends on what is open, and not on what ever was, stays the same. What reads all of it
//! takes ten times as long, and no more.

mod control;
mod history;
pub mod worker;

use crate::ours::Place;
use crate::{BenchError, machine};
use clap::Args;
use std::path::PathBuf;

/// What a cluster has gathered.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    /// Promotions that ended.
    pub promotions: usize,
    /// Entries of the audit.
    pub audit: usize,
    /// Symbols that a worker follows.
    pub symbols: usize,
    /// Days of one-minute candles of each.
    pub days: usize,
}

/// A usual one, and ten times that. There are no ten times as many symbols: years add days.
pub const SIZES: [Size; 2] = [
    Size { promotions: 100, audit: 10_000, symbols: 300, days: 3 },
    Size { promotions: 1_000, audit: 100_000, symbols: 300, days: 30 },
];

/// How a figure may grow from the first size to the second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Grows {
    /// It costs the same.
    Not,
    /// It reads everything that there is.
    Linearly,
}

impl Grows {
    /// The most that the second may be beside the first.
    fn most(self) -> f64 {
        match self {
            Self::Not => 1.3,
            Self::Linearly => 13.0,
        }
    }
}

/// One figure at both sizes.
#[derive(Clone, Debug)]
pub struct Row {
    /// What was measured, with its unit.
    pub what: &'static str,
    /// In the order of [`SIZES`].
    pub figures: [f64; 2],
    /// Its bound.
    pub grows: Grows,
}

impl Row {
    fn times(&self) -> f64 {
        self.figures[1] / self.figures[0]
    }

    fn holds(&self) -> bool {
        self.times() <= self.grows.most()
    }
}

/// Where to measure, and which rows.
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Times each figure is taken; the median is shown
    #[arg(long, default_value_t = 5)]
    pub rounds: usize,
    /// Only rows whose name holds one of these words
    #[arg(long, value_delimiter = ',')]
    pub rows: Vec<String>,
    /// Instead of the rows: a worker's start after so many GB of batches, as 1,10, beside that after none
    #[arg(long, value_delimiter = ',', conflicts_with = "rows")]
    pub batch_gb: Vec<u16>,
    #[command(flatten)]
    pub place: Place,
    /// Takes a worker's figures in this folder, and prints them; for this program itself
    #[arg(long, hide = true)]
    pub look: Option<PathBuf>,
}

impl Options {
    /// Whether a row is asked for: what nobody wants is not prepared.
    pub fn wants(&self, what: &str) -> bool {
        self.rows.is_empty() || self.rows.iter().any(|word| what.contains(word.as_str()))
    }
}

/// Measures and prints; false when something grows that must not.
///
/// # Errors
/// What prevented the measurement.
pub async fn run(options: Options) -> Result<bool, BenchError> {
    if let Some(folder) = &options.look {
        let figures = match folder.join(history::FOLDER).exists() {
            true => serde_json::to_string(&history::look(folder).await?),
            false => serde_json::to_string(&worker::look(folder).await?),
        };
        println!("{}", figures.map_err(|error| BenchError::cannot("the figures", error))?);
        return Ok(true);
    }
    if !options.batch_gb.is_empty() {
        return worker::opening(&options).await;
    }
    let before = machine::load();
    let mut rows = control::rows(&options).await?;
    rows.extend(worker::rows(&options).await?);
    rows.extend(history::rows(&options).await?);
    print!("{}", table(&rows));
    println!("load {before:.1} before and {:.1} after", machine::load());
    Ok(rows.iter().all(Row::holds))
}

/// In Markdown, as `docs/performance.md` shows it.
fn table(rows: &[Row]) -> String {
    let mut text =
        "| what | usual | ten times that | | at most |\n|---|---|---|---|---|\n".to_owned();
    for row in rows {
        let [usual, tenfold] = row.figures;
        let (times, most) = (row.times(), row.grows.most());
        let word = if row.holds() { "holds" } else { "**grows**" };
        let what = row.what;
        text.push_str(&format!(
            "| {what} | {usual:.2} | {tenfold:.2} | {times:.2} × | {most} ×: {word} |\n"
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_grows_beyond_its_bound_is_named() {
        let row = |what, tenfold, grows| Row { what, figures: [10.0, tenfold], grows };
        let rows = [
            row("pause, ms", 12.9, Grows::Not),
            row("status, ms", 13.1, Grows::Not),
            row("simulate, s", 129.0, Grows::Linearly),
        ];
        assert_eq!(rows.each_ref().map(Row::holds), [true, false, true]);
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
