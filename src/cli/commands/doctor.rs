//! `cryptorun doctor`: checks this host and the cluster, and says how to fix each failure.

mod approvals;
mod cluster;

use crate::invocation::{Context, Host, show};
use crate::output::screen::Screen;
use crate::{CommandResult, Connect, Exit};
use clap::Args;
use cryptorun_core::types::time::WallTime;
use cryptorun_view::args::ClientArgs;
use cryptorun_view::contexts;
use cryptorun_view::render::table::{Tone, colourize};
use cryptorun_view::terminal::TerminalInfo;
use serde::Serialize;
use std::fmt::Display;
use std::path::PathBuf;

/// Largest tolerated clock offset; the clock-drift alarm uses the same threshold.
const CLOCK_OFFSET_MAX_MS: u64 = 1_000;

#[derive(Clone, Debug, Args)]
pub struct Doctor {
    /// Settings files or folders of this host [default: /etc/cryptorun and ./deploy.yaml, if present]
    #[arg(value_name = "PATH")]
    pub paths: Vec<PathBuf>,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub level: FindingLevel,
    /// The kind of check, such as `settings` or `clock`.
    pub check: &'static str,
    /// The file, process or address that was checked.
    pub subject: String,
    pub message: String,
    /// How to fix a warning or failure.
    pub fix: Option<String>,
}

/// The severity of a [`Finding`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum FindingLevel {
    Ok,
    /// Needs attention, but does not change the exit code.
    Warning,
    Failure,
}

/// Builds the passing, warning or failing results of one `doctor` check of one file, process or address.
pub struct FindingBuilder {
    check: &'static str,
    subject: String,
}

impl FindingBuilder {
    pub fn new(check: &'static str, subject: impl Display) -> Self {
        Self { check, subject: subject.to_string() }
    }

    pub fn ok(&self, message: impl Display) -> Finding {
        let (check, subject) = (self.check, self.subject.clone());
        Finding { level: FindingLevel::Ok, check, subject, message: message.to_string(), fix: None }
    }

    pub fn warn(&self, message: impl Display, fix: impl Display) -> Finding {
        Finding { level: FindingLevel::Warning, ..self.fail(message, fix) }
    }

    pub fn fail(&self, message: impl Display, fix: impl Display) -> Finding {
        Finding { level: FindingLevel::Failure, fix: Some(fix.to_string()), ..self.ok(message) }
    }

    /// Checks the offset of a remote clock that was read between two readings of the local clock.
    pub fn check_clock_offset(
        &self,
        remote: WallTime,
        (sent, received): (WallTime, WallTime),
    ) -> Finding {
        let offset = sent.since(remote).max(remote.since(received));
        match offset.0 <= CLOCK_OFFSET_MAX_MS {
            true => self.ok("agrees with this machine's clock"),
            false => self.fail(
                format!("differs from this machine's clock by at least {offset}"),
                "synchronize both machines with NTP; check with: chronyc tracking",
            ),
        }
    }
}

pub(crate) async fn run(
    args: Doctor,
    host: &Host,
    mut screen: Screen,
    connect: Connect<'_>,
) -> Exit {
    let mut findings = host.checker.inspect_host(&args.paths).await;
    let has_identity = contexts::resolve(&args.client).map_or(true, |it| it.cert.is_some());
    // A server host has no user certificate, so skip the cluster checks there.
    if has_identity || findings.is_empty() {
        match connect(&args.client) {
            Ok(client) => {
                let (format, args) = (args.client.output, args.client.clone());
                let context = Context { client, screen, format, ca: None, args };
                findings.extend(cluster::check(&context).await);
                screen = context.screen;
            }
            Err(failure) => findings.push(
                FindingBuilder::new("client", "this user")
                    .fail(failure, "add your bundle: cryptorun context add FOLDER"),
            ),
        }
    }
    let ended = report(&findings, &args.client, &mut screen);
    crate::report_result(ended, &mut screen)
}

fn report(findings: &Vec<Finding>, client: &ClientArgs, screen: &mut Screen) -> CommandResult {
    let count = |level| findings.iter().filter(|it| it.level == level).count();
    let (passed, warnings, failed) =
        (count(FindingLevel::Ok), count(FindingLevel::Warning), count(FindingLevel::Failure));
    show(client.output, screen, findings, |findings, screen| {
        let lines: String =
            findings.iter().map(|it| format_finding(it, &screen.terminal)).collect();
        format!("{lines}\n{passed} passed, {warnings} warnings, {failed} failed\n")
    })?;
    Ok(if failed > 0 { Exit::CheckFailed } else { Exit::Done })
}

fn format_finding(
    Finding { level, check, subject, message, fix }: &Finding,
    terminal: &TerminalInfo,
) -> String {
    let label = match level {
        FindingLevel::Ok => "ok  ".to_owned(),
        FindingLevel::Warning => colourize("WARN", Tone::Warn, terminal),
        FindingLevel::Failure => colourize("FAIL", Tone::Bad, terminal),
    };
    let fix = fix.as_ref().map(|fix| format!("{:18}fix: {fix}\n", "")).unwrap_or_default();
    format!("{label}  {check:<11} {subject}: {message}\n{fix}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trip_time_does_not_count_as_clock_offset() {
        let level = |remote| {
            FindingBuilder::new("clock", "n")
                .check_clock_offset(WallTime(remote), (WallTime(10_000), WallTime(13_000)))
                .level
        };
        assert_eq!([9_000, 11_000, 14_000].map(level), [FindingLevel::Ok; 3]);
        assert_eq!([8_999, 14_001].map(level), [FindingLevel::Failure; 2]);
    }
}
