//! The terminal, or what stands in for one: results on stdout, everything else on stderr.
//!
//! What always holds: colour is added only on a terminal without `NO_COLOR`, and never carries a
//! meaning that no word carries; a script is never asked anything; a reader that went away ends the
//! command quietly; a terminal obeys nothing that somebody else wrote; what is said of a change that
//! stands reaches stderr where stdout takes nothing.

pub use cryptorun_view::render::text::visible;

use cryptorun_view::failure::Failure;
use cryptorun_view::render::table::COLOURS;
use cryptorun_view::terminal::TerminalInfo;
use std::fmt::Display;
use std::io::{BufRead, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Verbs that take the client's settings behind their family's name.
const FAMILIES: [&str; 13] = [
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
];

/// Where a command reads and writes.
pub struct Screen {
    /// What is known of it.
    pub facts: TerminalInfo,
    out: Box<dyn Write + Send>,
    err: Box<dyn Write + Send>,
    input: Box<dyn BufRead + Send>,
    changed: Arc<AtomicBool>,
    settings: String,
    /// Whether a result went to stderr, because stdout could not be written.
    astray: bool,
    /// The last CSV header that was written.
    header: String,
}

impl Screen {
    /// The process's own streams.
    pub fn of_process() -> Self {
        Self::new(
            TerminalInfo::of_process(),
            Box::new(std::io::stdout()),
            Box::new(std::io::stderr()),
            Box::new(std::io::BufReader::new(std::io::stdin())),
        )
    }

    /// Any other streams.
    pub fn new(
        facts: TerminalInfo,
        out: Box<dyn Write + Send>,
        err: Box<dyn Write + Send>,
        input: Box<dyn BufRead + Send>,
    ) -> Self {
        Self {
            facts,
            out,
            err,
            input,
            changed: Arc::default(),
            settings: String::new(),
            astray: false,
            header: String::new(),
        }
    }

    /// From when on this is true, results tell of a change that stands.
    pub fn track_committed(&mut self, changed: Arc<AtomicBool>) {
        self.changed = changed;
    }

    /// Lines to paste carry these options: they would reach another cluster without, or none.
    pub fn runs_with(&mut self, settings: String) {
        self.settings = settings;
    }

    /// Text with the lines that it names as they run here.
    fn to_paste(&self, text: String) -> String {
        if self.settings.is_empty() {
            return text;
        }
        FAMILIES.iter().fold(text, |text, family| {
            let line = format!("cryptorun {family} ");
            text.replace(&line, &format!("cryptorun {family}{} ", self.settings))
        })
    }

    /// Whether a result could not be written where it belongs, and went to stderr.
    pub fn output_failed(&self) -> bool {
        self.astray
    }

    /// Writes a result; `text` ends with a newline or is empty.
    pub fn result(&mut self, text: &str) -> Result<(), Failure> {
        let written = self.write(&self.to_paste(obeyed(text, self.facts.colour)));
        if !self.changed.load(Ordering::Relaxed) {
            return written;
        }
        // A command that failed here would be typed again, and the change stands.
        if let Err(failure) = written {
            self.astray |= !matches!(failure, Failure::BrokenPipe);
            self.say(format_args!("{failure}; the change was made:\n{}", text.trim_end()));
        }
        Ok(())
    }

    fn write(&mut self, text: &str) -> Result<(), Failure> {
        self.bytes(text.as_bytes())
    }

    /// Writes a part of a file as it is.
    pub fn bytes(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.out.write_all(bytes)?;
        Ok(self.out.flush()?)
    }

    /// Returns a CSV header, or nothing if the previous result had the same one.
    pub fn header_once(&mut self, header: String) -> String {
        if std::mem::replace(&mut self.header, header.clone()) == header {
            String::new()
        } else {
            header
        }
    }

    /// Writes one line of a result.
    pub fn line(&mut self, line: impl Display) -> Result<(), Failure> {
        self.result(&format!("{line}\n"))
    }

    /// Tells whoever watches; nothing depends on it.
    pub fn say(&mut self, line: impl Display) {
        let text = self.to_paste(visible(&line.to_string()).into_owned());
        let _ = writeln!(self.err, "{text}");
    }

    /// Explains a failure.
    pub fn fail(&mut self, failure: &Failure) {
        let text = self.to_paste(visible(&failure.text()).into_owned());
        let _ = self.err.write_all(text.as_bytes());
    }

    /// Asks for a line of text; none from a script, or when nothing was typed.
    pub fn ask(&mut self, question: &str) -> Option<String> {
        if !self.facts.interactive {
            return None;
        }
        let _ = write!(self.err, "{} ", visible(question));
        let _ = self.err.flush();
        let mut line = String::new();
        self.input.read_line(&mut line).ok()?;
        let line = line.trim();
        (!line.is_empty()).then(|| line.to_owned())
    }

    /// Asks y/N; anything but yes is no.
    pub fn confirm(&mut self, question: &str) -> bool {
        self.ask(&format!("{question} [y/N]"))
            .is_some_and(|answer| matches!(answer.to_lowercase().as_str(), "y" | "yes"))
    }

    /// Puts the cursor back to the top of an empty screen, where there is one.
    pub fn clear(&mut self) -> Result<(), Failure> {
        match self.facts.stdout_terminal {
            true => self.write("\x1b[H\x1b[2J"),
            false => self.line(""),
        }
    }
}

/// What a terminal may be given: of all that it obeys, our own colours alone.
fn obeyed(text: &str, colour: bool) -> String {
    let mut parts = text.split('\x1b');
    let mut shown = visible(parts.next().unwrap_or_default()).into_owned();
    for part in parts {
        let ours = COLOURS.into_iter().find(|code| colour && part.starts_with(code));
        shown.push_str(if ours.is_some() { "\x1b" } else { "\\u{1b}" });
        shown.push_str(&visible(part));
    }
    shown
}
