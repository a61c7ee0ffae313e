//! A command's standard streams: results go to stdout, and everything else to stderr.
//!
//! Invariants:
//! - Colour is used only on a terminal without `NO_COLOR`, and only repeats what the text says.
//! - Scripts are never prompted, and a closed pipe ends the command quietly.
//! - Control characters in untrusted text are escaped.
//! - The result of a committed change goes to stderr if stdout cannot be written.

pub use cryptorun_view::render::text::escape_hidden;

use cryptorun_view::failure::Failure;
use cryptorun_view::render::table::COLOURS;
use cryptorun_view::terminal::TerminalInfo;
use std::fmt::Display;
use std::io::{BufRead, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Command groups that accept client options after the group's name.
const COMMAND_GROUPS: [&str; 16] = [
    "data",
    "status",
    "replication",
    "audit",
    "cluster",
    "region",
    "config",
    "reconcile",
    "reviews",
    "hot",
    "warm",
    "cold",
    "notify",
    "roster",
    "universe",
    "user",
];

/// The input and output streams of a command.
pub struct Screen {
    pub terminal: TerminalInfo,
    out: Box<dyn Write + Send>,
    err: Box<dyn Write + Send>,
    input: Box<dyn BufRead + Send>,
    is_change_committed: Arc<AtomicBool>,
    client_options: String,
    /// Whether a result went to stderr, because stdout could not be written.
    stdout_failed: bool,
    /// The last CSV header that was written.
    last_csv_header: String,
}

impl Screen {
    /// Uses the process's standard streams.
    pub fn of_process() -> Self {
        Self::new(
            TerminalInfo::of_process(),
            Box::new(std::io::stdout()),
            Box::new(std::io::stderr()),
            Box::new(std::io::BufReader::new(std::io::stdin())),
        )
    }

    pub fn new(
        terminal: TerminalInfo,
        out: Box<dyn Write + Send>,
        err: Box<dyn Write + Send>,
        input: Box<dyn BufRead + Send>,
    ) -> Self {
        Self {
            terminal,
            out,
            err,
            input,
            is_change_committed: Arc::default(),
            client_options: String::new(),
            stdout_failed: false,
            last_csv_header: String::new(),
        }
    }

    /// Registers the flag that is set once the cluster has committed this command's change. After that, a result that
    /// cannot be written to stdout goes to stderr.
    pub fn track_committed(&mut self, changed: Arc<AtomicBool>) {
        self.is_change_committed = changed;
    }

    /// Sets the client options to insert into suggested commands, so that those reach the same cluster when pasted.
    pub fn set_client_options(&mut self, settings: String) {
        self.client_options = settings;
    }

    /// Inserts the client options into each suggested command in `text`.
    fn insert_client_options(&self, text: String) -> String {
        if self.client_options.is_empty() {
            return text;
        }
        COMMAND_GROUPS.iter().fold(text, |text, group| {
            let line = format!("cryptorun {group} ");
            text.replace(&line, &format!("cryptorun {group}{} ", self.client_options))
        })
    }

    /// Returns whether a result went to stderr because stdout could not be written.
    pub fn output_failed(&self) -> bool {
        self.stdout_failed
    }

    /// Writes a result; `text` ends with a newline or is empty.
    pub fn write_result(&mut self, text: &str) -> Result<(), Failure> {
        let shown = self.insert_client_options(sanitize(text, self.terminal.colour));
        let written = self.write_bytes(shown.as_bytes());
        if !self.is_change_committed.load(Ordering::Relaxed) {
            return written;
        }
        // Do not return the error: the change is committed, and a failure would invite the user to repeat it.
        if let Err(failure) = written {
            self.stdout_failed |= !matches!(failure, Failure::BrokenPipe);
            self.print_stderr(format_args!("{failure}; the change was made:\n{}", text.trim_end()));
        }
        Ok(())
    }

    /// Writes raw bytes to stdout, without escaping.
    pub fn write_bytes(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.out.write_all(bytes)?;
        Ok(self.out.flush()?)
    }

    /// Returns `header` unless the previous CSV result had the same header, in which case it returns an empty string.
    pub fn csv_header_if_new(&mut self, header: String) -> String {
        let is_repeated = std::mem::replace(&mut self.last_csv_header, header.clone()) == header;
        if is_repeated { String::new() } else { header }
    }

    /// Writes one line of a result.
    pub fn line(&mut self, line: impl Display) -> Result<(), Failure> {
        self.write_result(&format!("{line}\n"))
    }

    /// Prints a progress message or warning to stderr, ignoring write errors.
    pub fn print_stderr(&mut self, line: impl Display) {
        let text = self.insert_client_options(escape_hidden(&line.to_string()).into_owned());
        let _ = writeln!(self.err, "{text}");
    }

    /// Prints a failure to stderr.
    pub fn print_failure(&mut self, failure: &Failure) {
        let text = self.insert_client_options(escape_hidden(&failure.text()).into_owned());
        let _ = self.err.write_all(text.as_bytes());
    }

    /// Prompts for a line of text. Returns `None` if the session is not interactive or the line is empty.
    pub fn prompt(&mut self, question: &str) -> Option<String> {
        if !self.terminal.interactive {
            return None;
        }
        let _ = write!(self.err, "{} ", escape_hidden(question));
        let _ = self.err.flush();
        let mut line = String::new();
        self.input.read_line(&mut line).ok()?;
        let line = line.trim();
        (!line.is_empty()).then(|| line.to_owned())
    }

    /// Prompts for confirmation, which defaults to no.
    pub fn confirm(&mut self, question: &str) -> bool {
        self.prompt(&format!("{question} [y/N]"))
            .is_some_and(|answer| matches!(answer.to_lowercase().as_str(), "y" | "yes"))
    }

    /// Clears the terminal, or prints an empty line if stdout is not a terminal.
    pub fn clear(&mut self) -> Result<(), Failure> {
        match self.terminal.stdout_terminal {
            true => self.write_bytes(b"\x1b[H\x1b[2J"),
            false => self.line(""),
        }
    }
}

/// Escapes all control sequences, except the CLI's own colour codes if `colour` is set.
fn sanitize(text: &str, colour: bool) -> String {
    let mut parts = text.split('\x1b');
    let mut shown = escape_hidden(parts.next().unwrap_or_default()).into_owned();
    for part in parts {
        let ours = COLOURS.into_iter().find(|code| colour && part.starts_with(code));
        shown.push_str(if ours.is_some() { "\x1b" } else { "\\u{1b}" });
        shown.push_str(&escape_hidden(part));
    }
    shown
}
