//! Formats a run for reading: its faults, leaders, sessions, grants, promotions and violations.

use crate::invariants::entry_of;
use crate::world::Outcome;
use cryptorun_core::model::command::Command;
use cryptorun_raft::probe::AppliedEntry;
use std::fmt::Write as _;

/// Returns a short description of an applied entry.
pub(crate) fn describe_entry(seen: AppliedEntry<'_>) -> String {
    let Some(entry) = entry_of(&seen) else { return "blank".to_owned() };
    let actor = &entry.actor;
    if let Some((session, seq)) = entry.command.renewal() {
        let stored = seen.machine.sessions().get(session).filter(|it| it.renew_seq == seq);
        let warm = stored.and_then(|it| it.report.scopes.values().next());
        let state = warm.map(|w| (w.role, w.token, w.end.seq, w.sealed.map(|s| s.token)));
        return format!("renew {session} {seq} {state:?}");
    }
    match &entry.command {
        Command::Report(it) => format!("report {}", it.region),
        Command::Tick => "tick".to_owned(),
        Command::Initialize(_) => "found".to_owned(),
        other => {
            let mut text = format!("{other:?} by {actor}");
            text.truncate(text.floor_char_boundary(260));
            text
        }
    }
}

/// Returns the output of the `explain` command: the trace without routine events, then the counters and violations.
pub fn render_run(outcome: &Outcome) -> String {
    let mut output = String::new();
    let mut applied = 0_u64;
    for line in outcome.trace.lines() {
        let (micros, rest) = line.split_once(' ').unwrap_or(("0", line));
        let noise = ["call ", "stream ", "answer ", "network:"].iter().any(|w| rest.starts_with(w))
            || rest.contains(" renew ")
            || rest.contains(" report ")
            || rest.ends_with(" tick")
            || rest.contains(" acknowledges ")
            || rest.contains(" reads at ")
            || rest.contains(" wrote ");
        if noise {
            continue;
        }
        if let Some((_, entry)) = rest.split_once(" applies ") {
            // Print each entry once, for the node that applied it first.
            let index = entry.split(' ').next().and_then(|id| id.rsplit('.').next());
            let index: u64 = index.and_then(|index| index.parse().ok()).unwrap_or(u64::MAX);
            if index <= applied {
                continue;
            }
            applied = index;
        }
        let at: u64 = micros.parse().unwrap_or(0);
        // Writing to a string does not fail.
        let _ = writeln!(output, "{:>4}.{:03} s  {rest}", at / 1_000_000, at / 1000 % 1000);
    }
    let _ = writeln!(output, "\nreached:");
    for (what, n) in &outcome.tally.0 {
        let _ = writeln!(output, "  {what:28} {n}");
    }
    let _ = writeln!(output, "\nseed {} hash {:016x}", outcome.seed, outcome.trace_hash);
    for violation in &outcome.violations {
        let _ = writeln!(output, "VIOLATION {violation}");
    }
    output
}
