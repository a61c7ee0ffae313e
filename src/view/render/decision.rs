//! Renders the controller's decisions about moving a scope: each precondition (predicate), and the changes that would
//! allow the move.

use super::text::one_line;
use cryptorun_core::model::decision::{Choice, Decision, Predicate, PredicateName, Verdict};
use cryptorun_core::model::promotion::Kind;
use cryptorun_core::model::users::format_missing_approvers;
use cryptorun_core::wire::{Afterwards, DryRun, Explanation, Refusals, SimulatedAsk, Simulation};

fn label(predicate: &Predicate) -> &'static str {
    match predicate.name {
        PredicateName::People => "users",
        other => other.as_str(),
    }
}

/// Renders one line per predicate, starting with its pass or fail symbol.
pub fn predicates(predicates: &[Predicate]) -> String {
    let widest = |of: fn(&Predicate) -> String| {
        predicates.iter().map(|p| of(p).chars().count()).max().unwrap_or(0)
    };
    let (names, values) = (widest(|p| label(p).to_owned()), widest(format_predicate_value));
    let thresholds = widest(format_predicate_threshold);
    let mut text = String::new();
    for p in predicates {
        let line = format!(
            "  {} {:names$}  {:values$}  {:thresholds$}  {}",
            pass_fail_symbol(p),
            label(p),
            format_predicate_value(p),
            format_predicate_threshold(p),
            p.source
        );
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

fn pass_fail_symbol(p: &Predicate) -> char {
    match (p.verdict, p.hard) {
        (Verdict::Yes, _) => '✓',
        (Verdict::No, true) => '✗',
        (Verdict::Inconclusive, true) => '?',
        (Verdict::No | Verdict::Inconclusive, false) => '!',
    }
}

pub fn format_predicate_value(p: &Predicate) -> String {
    let observed = p.value.to_string();
    match p.age {
        Some(age) if age.0 >= 1000 => format!("{observed}, {age} old"),
        _ => observed,
    }
}

fn format_predicate_threshold(p: &Predicate) -> String {
    match p.threshold.to_string() {
        none if none.is_empty() => none,
        threshold => format!("needs {threshold}"),
    }
}

/// Summarizes in one line whether a scope may move and how many approvals that needs.
pub fn verdict(decision: &Decision) -> String {
    let kind = format!("{} {}", decision.kind.article(), decision.kind);
    let (_, missing) = decision.people;
    match decision.choice {
        Choice::Act if missing == 0 => format!("{kind} would proceed"),
        Choice::Act | Choice::Ask => {
            format!("{kind} would proceed with {}", format_missing_approvers(missing.max(1)))
        }
        Choice::Refuse => format!("{kind} would be refused"),
    }
}

/// Renders the output of `replication explain`.
pub fn explanation(answer: &Explanation) -> String {
    let d = &answer.decision;
    let mut text = format!("{} → {}: {}\n", d.scope, d.to, verdict(d));
    text.push_str(&predicates(&d.predicates));
    if d.loss.records > 0 || !d.loss.known {
        text.push_str(&format!("loss: {}\n", d.loss.describe(d.scope.tier)));
    }
    for change in &d.changes {
        text.push_str(&format!("to go: {change}\n"));
    }
    if let Some(id) = answer.waiting {
        text.push_str(&format!("waiting: {id}\n"));
    }
    if let Some(silence) = &answer.silence {
        text.push_str(&format!("silence: {silence}\n"));
    }
    match (&answer.command, answer.opens_in) {
        (Some(command), _) => text.push_str(&format!("do: {command}\n")),
        (None, Some(span)) => text.push_str(&format!("opens in: {span}\n")),
        (None, None) => {}
    }
    text
}

/// Renders a dry run. `command` is the command line that executes the plan.
pub fn dry_run(run: &DryRun, command: &str) -> String {
    let mut text = String::from("dry run: nothing was changed\n");
    let d = &run.decision;
    let state = if run.refusal.is_some() { "FAIL" } else { "PASS" };
    let steps: Vec<String> = run.plan.steps.iter().skip(1).map(ToString::to_string).collect();
    text.push_str(&format!(
        "plan {}: {} {} {} → {} · preflight {state} · {}\n",
        run.plan_hash.short(),
        run.kind,
        d.scope,
        d.from,
        d.to,
        steps.join(" · ")
    ));
    text.push_str(&format!(
        "loss {} · write pause about {} · needs {} sealed of {} sinks · needs {}\n",
        d.loss.describe(d.scope.tier),
        run.write_pause,
        run.plan.sinks_needed,
        run.plan.sinks.len(),
        approvals_needed(run.people_needed)
    ));
    text.push_str(&predicates(&d.predicates));
    match &run.refusal {
        Some(refusal) => {
            text.push_str(&format!("would be refused: {refusal}\n"));
            // Suggest changes only if a precondition blocks the move. They do not help with other refusals, such as a
            // scheduled time in the past.
            let helps = d.blocking().next().is_some();
            for change in d.changes.iter().filter(|_| helps) {
                text.push_str(&format!("to go: {change}\n"));
            }
        }
        None => text.push_str(&format!("to do it: {command}\n")),
    }
    text
}

/// Returns the command line that executes the plan of a dry run. `kind` is the kind of promotion that the user
/// required, if any.
pub fn execute_line(verb: &str, kind: Option<Kind>, run: &DryRun) -> String {
    let Decision { scope, to, .. } = &run.decision;
    let mut line = format!("cryptorun replication {verb} --tier {}", scope.tier);
    if scope.group != "global" {
        line.push_str(&format!(" --group {}", scope.group));
    }
    if let (Some(kind), "failover") = (kind, verb) {
        line.push_str(&format!(" --kind {kind}"));
    }
    line.push_str(&format!(" --to {to} --plan {} --execute", run.plan_hash.short()));
    if run.kind == Kind::Emergency {
        line.push_str(" --reason \"…\"");
    }
    line
}

pub fn approvals_needed(needed: u32) -> String {
    match needed {
        0 => "no approval".to_owned(),
        1 => "1 approval, yours".to_owned(),
        n => format!("{n} approvals, including yours"),
    }
}

/// Renders the failover decisions from a replay of recorded health reports, in time order.
pub fn simulation(found: &Simulation) -> String {
    let mut text = format!(
        "{} {} → {} · {} reports replayed",
        found.scope, found.from, found.to, found.reports
    );
    if let Some((first, last)) = found.covered {
        text.push_str(&format!(" · {first} to {last}"));
    }
    text.push_str(&format!(" · decisions {}\n", found.decisions.short()));
    for late in &found.late {
        let unreached: Vec<String> =
            late.unreached.iter().map(|(region, span)| format!("{region} for {span}")).collect();
        text.push_str(&format!(
            "without a quorum: {} reports of {}, {} to {}; not reached: {}\n",
            late.reports,
            late.region,
            late.span.0,
            late.span.1,
            if unreached.is_empty() { "nobody".to_owned() } else { unreached.join(", ") }
        ));
    }
    for moment in &found.moments {
        text.push_str(&format!("\n{}  {}", moment.at, verdict(&moment.decision)));
        if let Some(id) = moment.opened {
            text.push_str(&format!(" · {id} was opened"));
        }
        text.push('\n');
        text.push_str(&predicates(&moment.decision.predicates));
    }
    if found.moments.is_empty() {
        text.push_str("the decision never changed\n");
    }
    text.push_str(&format_requests("asked for", &found.asks, &[]));
    if let Some(others) = &found.by_policy {
        text.push_str(&format_requests("with the other policy", others, &found.asks));
        let gone = found.asks.iter().filter(|ask| !contains_equivalent(others, ask));
        for ask in gone {
            text.push_str(&format!("  - {}\n", format_request(ask)));
        }
    }
    text
}

/// Renders the promotions that the controller would have requested. If a baseline is given in `before`, promotions that
/// are not in the baseline are marked with `+`.
fn format_requests(heading: &str, found: &[SimulatedAsk], before: &[SimulatedAsk]) -> String {
    let unnecessary = found.iter().filter(|ask| ask.was_unnecessary()).count();
    let mut text = match found.len() {
        0 => format!("\n{heading}: nothing\n"),
        count => {
            format!("\n{heading}: {count}, {unnecessary} of them while the holder came back\n")
        }
    };
    for ask in found {
        let mark = if before.is_empty() || contains_equivalent(before, ask) { ' ' } else { '+' };
        text.push_str(&format!("  {mark} {}\n", format_request(ask)));
    }
    text
}

/// Returns whether `asks` has a simulated promotion request that has the same kind and target region as `ask`, and
/// overlaps it in time.
fn contains_equivalent(asks: &[SimulatedAsk], ask: &SimulatedAsk) -> bool {
    let overlaps = |other: &SimulatedAsk| other.at <= ask.until && ask.at <= other.until;
    asks.iter().any(|other| overlaps(other) && (other.kind, &other.to) == (ask.kind, &ask.to))
}

fn format_request(ask: &SimulatedAsk) -> String {
    let then = match ask.then {
        Afterwards::CameBack => "the holder came back",
        Afterwards::Moved => "a promotion moved it",
        Afterwards::Open => "the window ended",
    };
    let alone = if ask.alone { ", alone" } else { "" };
    format!(
        "{}  {} → {}{alone} · loss {} · {then} after {} · {}",
        ask.at,
        ask.kind,
        ask.to,
        ask.loss,
        ask.until.since(ask.at),
        one_line(&ask.reason)
    )
}

/// Renders each period in which a move was refused, with the blocking predicates and the changes that would have
/// allowed it.
pub fn refusals(found: &Refusals) -> String {
    let Some((first, last)) = found.covered else {
        return format!("{}: nothing was recorded in that window\n", found.scope);
    };
    let mut text = format!("{}: {first} to {last}\n", found.scope);
    if found.left_out > 0 {
        text.push_str(&format!("{} earlier results are omitted\n", found.left_out));
    }
    for span in &found.refusals {
        let d = &span.decision;
        let line = format!("\n{} to {}  {}: {}\n", span.since, span.until, d.to, verdict(d));
        text.push_str(&line);
        text.push_str(&format!("  {}\n", span.because));
        text.push_str(&predicates(&d.blocking().cloned().collect::<Vec<_>>()));
        for change in &d.changes {
            text.push_str(&format!("  to go: {change}\n"));
        }
    }
    if found.refusals.is_empty() {
        text.push_str(
            "nothing was refused: the scope was healthy, moving, or had an open request\n",
        );
    }
    text
}
