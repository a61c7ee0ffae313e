//! The capabilities of the terminal that output is rendered for.

use std::io::IsTerminal;

/// The capabilities of a command's standard streams.
#[derive(Clone, Copy, Debug, Default)]
pub struct TerminalInfo {
    /// Stdin and stderr are terminals, so the user can be prompted.
    pub interactive: bool,
    pub stdout_terminal: bool,
    /// Stderr is a terminal, so progress can be drawn.
    pub stderr_terminal: bool,
    /// Width of stdout in columns; `None` if unlimited or unknown.
    pub width: Option<usize>,
    /// Whether colour may be used.
    pub colour: bool,
}

impl TerminalInfo {
    /// Detects the capabilities of this process's streams.
    pub fn of_process() -> Self {
        let stdout_terminal = std::io::stdout().is_terminal();
        let stderr_terminal = std::io::stderr().is_terminal();
        let no_colour = std::env::var_os("NO_COLOR").is_some_and(|v| !v.is_empty())
            || std::env::var_os("TERM").is_some_and(|v| v == "dumb");
        Self {
            interactive: std::io::stdin().is_terminal() && stderr_terminal,
            stdout_terminal,
            stderr_terminal,
            width: stdout_terminal
                .then(terminal_size::terminal_size)
                .flatten()
                .map(|(width, _)| usize::from(width.0)),
            colour: stdout_terminal && !no_colour,
        }
    }
}
