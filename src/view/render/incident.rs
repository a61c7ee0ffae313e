//! Renders incidents: the cause, the effect and the next action.

use super::status::missed_targets_except;
use super::table::{Tone, colourize};
use super::text::format_time;
use crate::terminal::TerminalInfo;
use cryptorun_core::controller::incident::ActiveIncident;
use cryptorun_core::model::severity::Severity;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::Status;

/// Renders each incident, followed by the missed service level targets and suggested operator steps that are unrelated
/// to any incident.
pub fn summary(status: &Status, terminal: &TerminalInfo) -> String {
    let mut lines = Vec::new();
    for it in &status.incidents {
        let since =
            (it.lasting > Millis::ZERO).then(|| format!(" (since {})", format_time(it.since)));
        lines.push(colourize(&it.headline, tone(it), terminal) + &since.unwrap_or_default());
        lines.push(format!("  {}", it.effect));
        let command = it.command.as_ref().map(|command| format!(": {command}"));
        lines.push(format!("  YOU: {}{}", it.action, command.unwrap_or_default()));
    }
    let missed_targets = missed_targets_except(status, &status.incidents);
    lines.extend(
        (!missed_targets.is_empty())
            .then(|| colourize(&missed_targets.join("; "), Tone::Warn, terminal)),
    );
    lines.extend(other_steps(status).map(|line| format!("YOU: {line}")));
    lines.join("\n") + "\n"
}

/// Returns the suggested operator steps in `status.todo` that are not already covered by an incident's recommended
/// action.
pub fn other_steps(status: &Status) -> impl Iterator<Item = &String> {
    status.todo.iter().filter(|line| status.incidents.iter().all(|it| !it.steps.contains(line)))
}

pub fn tone(incident: &ActiveIncident) -> Tone {
    match incident.severity {
        Severity::Page if incident.confirmed => Tone::Bad,
        Severity::Page | Severity::Ticket => Tone::Warn,
        Severity::Info => Tone::Plain,
    }
}
