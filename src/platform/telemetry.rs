//! Logging setup. Logs go to stderr, as text for humans or as JSON for collectors.
//!
//! The filter is a list of targets and levels (`info,cryptorun_raft=debug`), matched by prefix. Span and regex filters
//! are deliberately unsupported, because they are not worth their cost.

use std::io::{self, IsTerminal as _, Write as _};
use std::sync::{Mutex, mpsc};
use std::time::Duration;

use crate::lock;
use output::LogOutput;
use repeats::RepeatLimiter;
use tracing::{Level, Subscriber};
use tracing_appender::non_blocking::{ErrorCounter, WorkerGuard};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Layer, fmt};

mod output;
mod repeats;

/// How long an exiting process waits for its queued log lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// How often suppressed and dropped lines are reported.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

static OUTPUT: Mutex<Option<(LogOutput, WorkerGuard)>> = Mutex::new(None);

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
    #[error("cannot start a thread for the log")]
    Thread(#[source] io::Error),
    #[error("logs are set up already")]
    AlreadyInitialized(#[source] tracing_subscriber::util::TryInitError),
}

/// Sends the process's logs to stderr from now on. Call [`flush`] before the process exits.
pub fn start(format: LogFormat, filter: &str) -> Result<(), TelemetryError> {
    let targets = parse_filter(filter)?;
    let colour = io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none();
    let repeats = RepeatLimiter::default();
    let (output, guard) = LogOutput::start(io::stderr(), output::stderr_is_journal());
    let dropped = output.dropped();
    tracing_subscriber::registry()
        .with(layer(format, colour, output.clone()))
        .with(repeats.clone())
        .with(targets)
        .try_init()
        .map_err(TelemetryError::AlreadyInitialized)?;
    *lock(&OUTPUT) = Some((output, guard));
    let reporter = std::thread::Builder::new().name("log reports".into());
    reporter.spawn(move || report_losses(&repeats, &dropped)).map_err(TelemetryError::Thread)?;
    Ok(())
}

/// Writes an error's text to stderr, after the log lines that are queued.
pub fn write_error(text: &str) {
    // There is nowhere to report that logging failed.
    let _ = match &*lock(&OUTPUT) {
        Some((output, _)) => output.at_level(Level::ERROR).write_all(text.as_bytes()),
        None => io::stderr().write_all(text.as_bytes()),
    };
}

/// Ends the log, and waits up to a second until the queued lines are written.
pub fn flush() {
    let Some(output) = lock(&OUTPUT).take() else { return };
    // If the queue is full, the guard complains on stdout, which may be stalled too.
    let (done, waiting) = mpsc::channel::<()>();
    let _ = std::thread::Builder::new().spawn(move || drop((output, done)));
    let _ = waiting.recv_timeout(FLUSH_TIMEOUT);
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

fn layer<S, W>(format: LogFormat, colour: bool, writer: W) -> Box<dyn Layer<S> + Send + Sync>
where
    S: Subscriber + for<'span> LookupSpan<'span>,
    W: for<'writer> MakeWriter<'writer> + Send + Sync + 'static,
{
    let layer = fmt::layer().with_writer(writer);
    match format {
        LogFormat::Text => layer.with_ansi(colour).boxed(),
        LogFormat::Json => layer.json().flatten_event(true).boxed(),
    }
}

fn report_losses(repeats: &RepeatLimiter, dropped: &ErrorCounter) {
    let mut reported = 0;
    loop {
        std::thread::sleep(REPORT_INTERVAL);
        repeats.report();
        // A total, because this line may be dropped too.
        let total = dropped.dropped_lines();
        if std::mem::replace(&mut reported, total) < total {
            tracing::warn!(total, "dropped log lines because stderr was not being read");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn logged(format: LogFormat, filter: &str, log: impl FnOnce()) -> String {
        let file = tempfile::NamedTempFile::new().unwrap();
        let layer = layer(format, false, file.reopen().unwrap());
        let filter = filter.parse::<Targets>().unwrap();
        tracing::subscriber::with_default(
            tracing_subscriber::registry().with(layer).with(RepeatLimiter::default()).with(filter),
            log,
        );
        std::fs::read_to_string(file).unwrap()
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
        assert_eq!(lines[0]["level"], "WARN");
        assert_eq!(lines[0]["target"], "cryptorun_raft");
        assert_eq!(lines[0]["index"], 7);
        assert_eq!(lines[0]["by"], "n\"1");
        assert_eq!(lines[0]["ok"], true);
        assert_eq!(lines[1]["lag"], 0.5);
        assert_eq!(lines[1]["left"], -1);
        assert_eq!(lines[1]["why"], "Some(\"x\")");
        assert_eq!(lines[1]["message"], "broken\nline");
        let time = lines[0]["timestamp"].as_str().unwrap();
        assert!(cryptorun_core::types::time::WallTime::parse(time).is_ok(), "{time}");
    }
}
