//! Renders the evidence for approving a promotion: the conditions that the promotion must meet, and the validation
//! results of the target region's data.

use super::widgets::{DisplaySeverity, badge, table};
use crate::facts::{target_checks, verdict_label, waits_for_writer};
use cryptorun_core::model::decision::{Decision, Predicate, PredicateName, Verdict};
use cryptorun_core::wire::Status;
use cryptorun_view::render::decision::format_predicate_value;
use maud::{Markup, html};

/// Renders the evidence. Checks and conditions that do not pass are shown in full; passing conditions are collapsed.
pub fn render(id: &str, decision: &Decision, status: &Status) -> Markup {
    let conditions = decision.predicates.iter().filter(|it| it.name != PredicateName::People);
    let (met, unmet): (Vec<_>, Vec<_>) = conditions.partition(|it| it.verdict == Verdict::Yes);
    let checks = target_checks(decision, status);
    html! {
        div.evidence id={ (id) "-evidence" } {
            h3 { "Validation of the copy in " (decision.to) }
            @if checks.is_empty() { p.muted { "This copy reports no validation checks." } }
            ul.checks {
                @for it in checks.iter().filter(|it| it.verdict == Verdict::Yes) {
                    li { (badge(DisplaySeverity::Good, &it.check)) span.unseen { " passes" } }
                }
            }
            ul.findings {
                @for it in checks.iter().filter(|it| it.verdict != Verdict::Yes) {
                    @let severity = if it.verdict == Verdict::No { DisplaySeverity::Bad } else { DisplaySeverity::Warn };
                    li { (badge(severity, format_args!("{}: {}", it.check, verdict_label(it.verdict)))) span { (it.cause) } }
                }
            }
            @if waits_for_writer(decision, status) {
                p.muted { "Recent trades are waiting, and will be written after the move." }
            }
            h3 { "Conditions" }
            @if !unmet.is_empty() { (conditions_table(&format!("{id}-unmet"), &unmet)) }
            @if decision.blocking().next().is_some() {
                @for change in &decision.changes { p { strong { "To proceed: " } (change) } }
            }
            details id={ (id) "-details" } {
                summary { (met.len()) " of " (met.len() + unmet.len()) " conditions pass" }
                (conditions_table(&format!("{id}-met"), &met))
            }
        }
    }
}

fn conditions_table(id: &str, conditions: &[&Predicate]) -> Markup {
    let row = |it: &&Predicate| {
        let result = match it.verdict {
            Verdict::Yes => badge(DisplaySeverity::Good, "pass"),
            _ if it.hard => badge(DisplaySeverity::Bad, "blocks"),
            _ => badge(DisplaySeverity::Warn, "warning"),
        };
        let observed =
            html! { (format_predicate_value(it)) " " span.muted { "(" (it.source) ")" } };
        vec![html! { (it.name) }, result, observed, html! { (it.threshold) }]
    };
    table(id, &["Condition", "Result", "Observed", "Needs"], conditions.iter().map(row))
}
