//! Shows the progress of the look-back: a bar on a terminal, and otherwise occasional lines.

use cryptorun_archive::fetch::{FetchState, FetchStatus};
use cryptorun_view::render::text::one_line;
use indicatif::{ProgressBar, ProgressStyle};

/// Without a terminal, a line is printed for each step of this many percent.
const PERCENT_PER_LINE: u64 = 10;

pub struct LookbackProgress {
    bar: ProgressBar,
    lines: ProgressLines,
}

/// Decides which lines to print for each status.
#[derive(Default)]
struct ProgressLines {
    step: Option<u64>,
    problem: Option<String>,
    is_finished: bool,
}

impl LookbackProgress {
    pub fn new() -> Self {
        let style = ProgressStyle::with_template("history [{bar:24}] {wide_msg}");
        let style = style.unwrap_or_else(|_| ProgressStyle::default_bar()).progress_chars("=> ");
        Self { bar: ProgressBar::new(100).with_style(style), lines: ProgressLines::default() }
    }

    pub fn is_finished(&self) -> bool {
        self.lines.is_finished
    }

    /// Shows the status of the look-back, which is `None` if the scope has none.
    pub fn update(&mut self, status: Option<&FetchStatus>) {
        let Some(status) = status else {
            self.lines.is_finished = true;
            return self.bar.finish_and_clear();
        };
        self.bar.set_position(status.percent());
        self.bar.set_message(summary(status));
        let lines = self.lines.next(status, self.bar.is_hidden());
        if self.is_finished() {
            self.bar.finish_and_clear();
        }
        lines.iter().for_each(|line| self.print(line));
    }

    /// Prints a line above the bar.
    pub fn print(&self, line: &str) {
        self.bar.suspend(|| say!("{line}"));
    }
}

impl ProgressLines {
    fn next(&mut self, status: &FetchStatus, shows_steps: bool) -> Vec<String> {
        let mut lines = Vec::new();
        let problem = status.problem.as_deref().map(one_line);
        if self.problem.is_none() {
            lines.extend(problem.iter().map(|problem| format!("history is delayed: {problem}")));
        }
        self.problem = problem;
        match status.state {
            // The rule has not selected any pair yet.
            _ if status.sources == 0 => {}
            FetchState::Planned | FetchState::Running => {
                let step = Some(status.percent() / PERCENT_PER_LINE);
                if shows_steps && step > self.step {
                    self.step = step;
                    lines.push(format!("history: {}", summary(status)));
                }
            }
            FetchState::Done => {
                self.is_finished = true;
                let failures = status.omissions.iter().filter(|it| it.is_failure);
                lines.extend(failures.map(|it| {
                    format!(
                        "warning: history is missing for {} pairs: {}",
                        it.count,
                        one_line(&it.reason)
                    )
                }));
                lines.push(format!("history: fetched for {} pairs", status.sources));
            }
            FetchState::Cancelled | FetchState::Reverted => {
                self.is_finished = true;
                let state = status.state.as_str();
                lines.push(format!(
                    "history: the look-back was {state}; see: cryptorun cold fetches"
                ));
            }
        }
        lines
    }
}

fn summary(status: &FetchStatus) -> String {
    if status.sources == 0 {
        return "waiting for the list of pairs".to_owned();
    }
    let left = status.time_left.map(|left| format!(", about {left} left")).unwrap_or_default();
    let (percent, ready, all) = (status.percent(), status.sources_ready, status.sources);
    format!("{percent} %, {ready} of {all} pairs ready{left}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_terminal_each_tenth_prints_one_line() {
        let mut lines = ProgressLines::default();
        let status =
            |steps_left| FetchStatus { sources: 20, steps: 100, steps_left, ..Default::default() };
        let printed: Vec<String> =
            (1..=100).rev().flat_map(|left| lines.next(&status(left), true)).collect();
        assert_eq!(printed.len(), 10, "{printed:?}");
        assert_eq!(printed[3], "history: 30 %, 0 of 20 pairs ready");
        let done = FetchStatus { state: FetchState::Done, ..status(0) };
        assert_eq!(lines.next(&done, true), ["history: fetched for 20 pairs"]);
        assert!(lines.is_finished);
    }

    #[test]
    fn lookback_without_pairs_has_not_finished() {
        let mut lines = ProgressLines::default();
        let empty = FetchStatus { state: FetchState::Done, ..Default::default() };
        assert!(lines.next(&empty, true).is_empty() && !lines.is_finished);
    }
}
