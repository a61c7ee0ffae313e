//! Shows the progress of the look-back and of missed trades: a bar on a terminal, and otherwise occasional lines.

use cryptorun_archive::fetch::{FetchState, FetchStatus};
use cryptorun_view::render::text::one_line;
use indicatif::{ProgressBar, ProgressStyle};

/// Without a terminal, a line is printed for each step of this many percent.
const PERCENT_PER_LINE: u64 = 10;
/// Fewer missed trades are fetched within seconds, and are not shown.
const SHOWN_TRADES_MIN: u64 = 5_000;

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
    /// The most missed trades that were left since there were none, and the last step of theirs that was printed.
    most_trades: u64,
    trade_step: Option<u64>,
}

impl LookbackProgress {
    pub fn new() -> Self {
        let style = ProgressStyle::with_template("history [{bar:24}] {wide_msg}");
        let style = style.unwrap_or_else(|_| ProgressStyle::default_bar()).progress_chars("=> ");
        Self { bar: ProgressBar::new(100).with_style(style), lines: ProgressLines::default() }
    }

    pub fn is_finished(&self) -> bool {
        self.lines.is_finished && !self.has_missed_trades()
    }

    pub fn has_missed_trades(&self) -> bool {
        self.lines.most_trades > 0
    }

    /// Shows the status of the look-back, which is `None` if the scope has none.
    pub fn update(&mut self, status: Option<&FetchStatus>) {
        let Some(status) = status else {
            self.lines.is_finished = true;
            return self.bar.finish_and_clear();
        };
        let lines = self.lines.next(status, self.bar.is_hidden());
        if self.is_finished() {
            self.bar.finish_and_clear();
        } else {
            if self.bar.is_finished() {
                self.bar.reset();
            }
            let (percent, text) = match self.lines.is_finished {
                true => self.lines.trade_progress(status),
                false => (status.percent(), summary(status)),
            };
            self.bar.set_position(percent);
            self.bar.set_message(text);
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
        if status.trades_left >= SHOWN_TRADES_MIN {
            self.most_trades = self.most_trades.max(status.trades_left);
        }
        if self.is_finished
            && self.most_trades > 0
            && status.state == FetchState::Running
            && status.sources_ready < status.sources
        {
            (self.is_finished, self.step) = (false, None);
        }
        let mut lines =
            if self.is_finished { Vec::new() } else { self.candle_lines(status, shows_steps) };
        if self.is_finished && self.most_trades > 0 {
            let (percent, text) = self.trade_progress(status);
            let step = Some(percent / PERCENT_PER_LINE);
            if status.trades_left == 0 {
                (self.most_trades, self.trade_step) = (0, None);
                lines.push("history: no missed trade is left to fetch".to_owned());
            } else if shows_steps && step > self.trade_step {
                self.trade_step = step;
                lines.push(format!("history: {text}"));
            }
        }
        lines
    }

    fn trade_progress(&self, status: &FetchStatus) -> (u64, String) {
        let left = status.trades_left;
        let percent =
            self.most_trades.saturating_sub(left).saturating_mul(100) / self.most_trades.max(1);
        (
            percent,
            format!(
                "{percent} % of the missed trades, {left} left; the scan does not wait for them"
            ),
        )
    }

    fn candle_lines(&mut self, status: &FetchStatus, shows_steps: bool) -> Vec<String> {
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
    let trades = match status.trades_left {
        count @ SHOWN_TRADES_MIN.. => format!("; then {count} missed trades"),
        _ => String::new(),
    };
    format!("{percent} %, {ready} of {all} pairs ready{left}{trades}")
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
    fn after_a_sleep_the_candles_are_shown_and_then_the_trades() {
        let mut lines = ProgressLines { is_finished: true, ..ProgressLines::default() };
        let mut next = |state, trades_left| {
            let status = FetchStatus { state, sources: 2, trades_left, ..Default::default() };
            lines.next(&status, true).join("\n")
        };
        assert_eq!(next(FetchState::Running, 3), "");
        assert_eq!(
            next(FetchState::Running, 80_000),
            "history: 0 %, 0 of 2 pairs ready; then 80000 missed trades"
        );
        assert!(
            next(FetchState::Done, 60_000)
                .contains("pairs\nhistory: 25 % of the missed trades, 60000 left")
        );
        assert_eq!(next(FetchState::Done, 0), "history: no missed trade is left to fetch");
        assert_eq!(next(FetchState::Done, 0), "");
    }

    #[test]
    fn lookback_without_pairs_has_not_finished() {
        let mut lines = ProgressLines::default();
        let empty = FetchStatus { state: FetchState::Done, ..Default::default() };
        assert!(lines.next(&empty, true).is_empty() && !lines.is_finished);
    }
}
