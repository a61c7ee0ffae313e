//! Logging setup. Logs go to stderr, as text for humans or as JSON for collectors.
//!
//! The filter is a list of targets and levels (`info,cryptorun_raft=debug`), matched by prefix. Span and regex filters
//! are deliberately unsupported, because they are not worth their cost.

use std::io::{self, IsTerminal as _};
use std::sync::OnceLock;
use std::time::Duration;

use output::LogOutput;
use repeats::RepeatLimiter;
use tracing::{Level, Metadata, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Layer, fmt};

mod json;
mod output;
mod repeats;

/// How long an exiting process waits for its queued log lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

static OUTPUT: OnceLock<LogOutput> = OnceLock::new();

/// Crates that emit logs. Filters are checked against this list, because a misspelled target would silently match
/// nothing.
const CRATES: [&str; 9] =
    ["archive", "cli", "control", "fanout", "ingest", "lab", "platform", "raft", "worker"];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    #[default]
    Text,
    Json,
}

impl std::str::FromStr for LogFormat {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "text" => Ok(Self::Text),
            "json" => Ok(Self::Json),
            _ => Err("must be text or json"),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    #[error(
        "invalid log filter '{filter}': write levels and targets, such as info,cryptorun_raft=debug"
    )]
    Filter { filter: String, source: tracing_subscriber::filter::ParseError },
    #[error("{0}")]
    Level(String),
    #[error("cannot start the thread that writes the log")]
    Thread(#[source] io::Error),
    #[error("logs are set up already")]
    AlreadyInitialized(#[source] tracing_subscriber::util::TryInitError),
}

/// Sends the process's logs to stderr from now on. Call [`flush`] before the process exits.
pub fn start(format: LogFormat, filter: &str) -> Result<(), TelemetryError> {
    let targets = parse_filter(filter)?;
    let colour = io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none();
    let repeats = RepeatLimiter::default();
    let limit = repeats.clone();
    let output =
        LogOutput::start(io::stderr(), output::stderr_is_journal(), move || repeats.report());
    let output = output.map_err(TelemetryError::Thread)?;
    let output = OUTPUT.get_or_init(|| output);
    tracing_subscriber::registry()
        .with(layer(format, colour, |level, text| output.write(level, text)))
        .with(limit)
        .with(targets)
        .try_init()
        .map_err(TelemetryError::AlreadyInitialized)
}

/// Writes an error's text to stderr, after the log lines that are queued.
pub fn write_error(text: &str) {
    match OUTPUT.get() {
        Some(output) => output.write(Level::ERROR, text),
        None => drop(io::Write::write_all(&mut io::stderr(), text.as_bytes())),
    }
}

/// Waits up to a second until the queued log lines are written.
pub fn flush() {
    OUTPUT.get().inspect(|output| output.flush(FLUSH_TIMEOUT));
}

/// Parses a log filter, accepting the level names of other logging tools.
///
/// # Errors
/// The filter is empty, or names an unknown level or crate. Such a filter would log either nothing or everything.
pub fn parse_filter(filter: &str) -> Result<Targets, TelemetryError> {
    let mut plain = Vec::new();
    for part in filter.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let (target, level_name) = part.split_once('=').unwrap_or(("", part));
        let unknown = || {
            let known = "error, warn, info, debug, trace and off";
            TelemetryError::Level(format!("unknown log level '{level_name}'; known: {known}"))
        };
        check_crate(if target.is_empty() { level_name } else { target.trim() })?;
        plain.push(match (normalize_level(level_name.trim()), target.trim()) {
            (Some(level), "") => level.to_owned(),
            (Some(level), target) => format!("{target}={level}"),
            // A bare crate name enables all of that crate's logs.
            (None, "") if level_name.starts_with("cryptorun") => level_name.to_owned(),
            (None, _) => return Err(unknown()),
        });
    }
    if plain.is_empty() {
        return Err(TelemetryError::Level("a log needs a level, such as info".to_owned()));
    }
    let wrong = |source| TelemetryError::Filter { filter: filter.to_owned(), source };
    plain.join(",").parse().map_err(wrong)
}

fn check_crate(target: &str) -> Result<(), TelemetryError> {
    let name = target.split("::").next().unwrap_or(target);
    let known = CRATES.map(|name| format!("cryptorun_{name}"));
    if name.starts_with("cryptorun") && !known.iter().any(|known| known.starts_with(name)) {
        let known = known.join(", ");
        return Err(TelemetryError::Level(format!("unknown log target '{name}'; known: {known}")));
    }
    Ok(())
}

/// Maps a level name from syslog, Python, Java, .NET or Go to a `tracing` level, ignoring case.
fn normalize_level(level_name: &str) -> Option<&'static str> {
    Some(match level_name.to_ascii_lowercase().as_str() {
        "error" | "err" | "fatal" | "critical" | "crit" | "alert" | "emerg" | "panic"
        | "severe" => "error",
        "warn" | "warning" => "warn",
        "info" | "information" | "informational" | "notice" => "info",
        "debug" | "dbg" | "verbose" | "fine" => "debug",
        "trace" | "all" | "finest" => "trace",
        "off" | "none" => "off",
        _ => return None,
    })
}

fn layer<S, W>(format: LogFormat, colour: bool, write: W) -> Box<dyn Layer<S> + Send + Sync>
where
    S: Subscriber + for<'span> LookupSpan<'span>,
    W: Fn(Level, &str) + Send + Sync + 'static,
{
    match format {
        LogFormat::Text => fmt::layer().with_ansi(colour).with_writer(TextLines(write)).boxed(),
        LogFormat::Json => json::JsonLayer(write).boxed(),
    }
}

/// Passes each formatted event to a function, with its level.
struct TextLines<W>(W);

struct TextLine<'a, W>(&'a W, Level);

impl<'a, W: Fn(Level, &str) + 'a> MakeWriter<'a> for TextLines<W> {
    type Writer = TextLine<'a, W>;

    fn make_writer(&'a self) -> Self::Writer {
        TextLine(&self.0, Level::INFO)
    }

    fn make_writer_for(&'a self, meta: &Metadata<'_>) -> Self::Writer {
        TextLine(&self.0, *meta.level())
    }
}

impl<W: Fn(Level, &str)> io::Write for TextLine<'_, W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        (self.0)(self.1, &String::from_utf8_lossy(event));
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;

    fn logged(format: LogFormat, filter: &str, log: impl FnOnce()) -> String {
        let text = Arc::new(Mutex::new(String::new()));
        let sink = Arc::clone(&text);
        let layer = layer(format, false, move |_, line| sink.lock().unwrap().push_str(line));
        let filter = filter.parse::<Targets>().unwrap();
        tracing::subscriber::with_default(
            tracing_subscriber::registry().with(layer).with(RepeatLimiter::default()).with(filter),
            log,
        );
        text.lock().unwrap().clone()
    }

    #[test]
    fn repeated_lines_are_limited_except_at_level_debug() {
        let text = logged(LogFormat::Text, "debug", || (0..20).for_each(|_| emit_sample_events()));
        assert_eq!(["sealed", "detail"].map(|word| text.matches(word).count()), [5, 20]);
    }

    fn emit_sample_events() {
        tracing::warn!(target: "cryptorun_raft", index = 7u64, by = %"n\"1", ok = true, "sealed");
        tracing::debug!(target: "cryptorun_raft", "detail");
        tracing::debug!(target: "hyper", "noise");
        tracing::error!(target: "hyper", lag = 0.5, left = -1i64, why = ?Some("x"), "broken\nline");
    }

    #[test]
    fn the_filter_works_by_target_and_level() {
        let text = logged(LogFormat::Text, "error,cryptorun_raft=debug", emit_sample_events);
        let lines: Vec<&str> = text.lines().collect();
        assert!(text.contains("sealed") && text.contains("detail") && text.contains("broken"));
        assert!(!text.contains("noise"), "{lines:?}");
        assert!("info,cryptorun_raft=loud".parse::<Targets>().is_err());
    }

    #[test]
    fn level_names_of_other_tools_are_accepted() {
        for (written, expected) in [
            ("warning", "warn"),
            ("ERR", "error"),
            ("Information, cryptorun_raft = Debug", "info,cryptorun_raft=debug"),
            ("info,cryptorun_raft", "info,cryptorun_raft"),
        ] {
            let expected: Targets = expected.parse().unwrap();
            assert_eq!(parse_filter(written).unwrap(), expected, "{written}");
        }
        for wrong in
            ["inof", "info,cryptorun_raft=loud", "", "info,hyper", "cryptorun_wroker=debug"]
        {
            assert!(parse_filter(wrong).is_err(), "{wrong:?} would log nothing, or everything");
        }
    }

    #[test]
    fn each_json_line_is_one_object_with_its_fields() {
        let text = logged(LogFormat::Json, "info", emit_sample_events);
        let lines: Vec<serde_json::Value> =
            text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!(lines.len(), 2, "{text}");
        assert_eq!(lines[0]["message"], "sealed");
        assert_eq!(lines[0]["level"], "warn");
        assert_eq!(lines[0]["target"], "cryptorun_raft");
        assert_eq!(lines[0]["index"], 7);
        assert_eq!(lines[0]["by"], "n\"1");
        assert_eq!(lines[0]["ok"], true);
        assert_eq!(lines[1]["lag"], 0.5);
        assert_eq!(lines[1]["left"], -1);
        assert_eq!(lines[1]["why"], "Some(\"x\")");
        assert_eq!(lines[1]["message"], "broken\nline");
        let time = lines[0]["time"].as_str().unwrap();
        assert!(cryptorun_core::types::time::WallTime::parse(time).is_ok(), "{time}");
    }
}
