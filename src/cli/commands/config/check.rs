//! `config check`: validates settings files and reports all problems at once.

use crate::commands::doctor::FindingLevel;
use crate::invocation::Host;
use crate::output::screen::Screen;
use crate::{CommandResult, Exit};
use clap::Args;
use cryptorun_platform::settings::SettingsError;
use cryptorun_view::args::Format;
use serde::Serialize;
use std::error::Error;
use std::path::PathBuf;

#[derive(Clone, Debug, Args)]
pub struct Check {
    /// Any of deploy.yaml, cluster.yaml, node.yaml, worker.yaml and data_sources.yaml
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
}

/// Result of checking one file.
#[derive(Serialize)]
struct FileResult {
    path: String,
    ok: bool,
    kind: Option<String>,
    problems: Vec<Problem>,
    /// Settings of other files that this file overrides.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    overrides: Vec<String>,
    /// Possible mistakes that do not fail the check.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    notes: Vec<String>,
}

#[derive(Serialize)]
struct Problem {
    key: String,
    value: String,
    reason: String,
    example: String,
}

impl Problem {
    fn of_file(reason: String) -> Self {
        Self { key: String::new(), value: String::new(), reason, example: String::new() }
    }
}

pub fn run(args: Check, format: Format, host: &Host, screen: &mut Screen) -> CommandResult {
    let compared = host.checker.find_overrides(&args.paths);
    let conflicts = host.checker.cross_check(&args.paths);
    let mut all = Vec::new();
    let mut text = String::new();
    let mut unreadable = false;
    for path in &args.paths {
        let shown = path.display().to_string();
        let found = |level: FindingLevel| {
            let own = conflicts.iter().filter(|it| it.subject == shown && it.level == level);
            own.map(|it| format!("{}; {}", it.message, it.fix.as_deref().unwrap_or_default()))
                .collect::<Vec<_>>()
        };
        let (failures, notes) = (found(FindingLevel::Failure), found(FindingLevel::Warning));
        let (kind, problems) = match host.checker.check(path) {
            Ok(kind) if failures.is_empty() => {
                text.push_str(&format!("{shown}: ok, {kind}\n"));
                (Some(kind), Vec::new())
            }
            Ok(kind) => {
                text.push_str(&format!(
                    "{shown}: does not fit the other files\n  {}\n",
                    failures.join("\n  ")
                ));
                (Some(kind), failures.into_iter().map(Problem::of_file).collect())
            }
            Err(error) => {
                unreadable |= matches!(error, SettingsError::Unreadable { .. });
                let cause = error.source().map(|c| format!(": {c}")).unwrap_or_default();
                text.push_str(&format!("{error}{cause}\n"));
                (None, problems(&error, &cause))
            }
        };
        let overrides = compared.iter().filter(|(file, _)| file == path);
        let overrides: Vec<String> = overrides.map(|(_, text)| text.clone()).collect();
        for line in overrides.iter().chain(&notes) {
            text.push_str(&format!("  note: {line}\n"));
        }
        let ok = problems.is_empty();
        all.push(FileResult { path: shown, ok, kind, problems, overrides, notes });
    }
    crate::invocation::show(format, screen, &all, |_, _| text)?;
    Ok(match (unreadable, all.iter().all(|file| file.ok)) {
        (true, _) => Exit::Usage,
        (false, true) => Exit::Done,
        (false, false) => Exit::CheckFailed,
    })
}

fn problems(error: &SettingsError, cause: &str) -> Vec<Problem> {
    match error {
        SettingsError::Unreadable { .. } => vec![Problem::of_file(format!("{error}{cause}"))],
        SettingsError::Invalid(problems) => problems
            .list
            .iter()
            .map(|p| Problem {
                key: p.key.clone(),
                value: p.value.clone(),
                reason: p.reason.clone(),
                example: p.example.clone(),
            })
            .collect(),
    }
}
