//! The audit page: hash chain verification and search.

use super::widgets::{
    DisplaySeverity, badge, command, panel, render_reading, seconds, table, time,
};
use crate::monitor::NodeSnapshot;
use crate::page::{PageAddress, ViewKind};
use crate::sources::audit::{AuditSource, PAGE_ENTRIES, Results, period_end};
use cryptorun_core::model::audit::AuditEntry;
use cryptorun_core::model::audit::sentence::parse_conditions;
use cryptorun_core::model::promotion::PromotionId;
use cryptorun_core::wire::AuditVerdict;
use cryptorun_view::args::shell_quote;
use maud::{Markup, html};
use std::time::Duration;

/// A longer detail is folded, so that each entry takes one line.
const DETAIL_CHARS_MAX: usize = 60;
/// The search form's fields: name, label and example. The names are also options of `audit list`.
const FIELDS: [(&str, &str, &str); 3] = [
    ("search", "Words", "ana approve P-7"),
    ("since", "From", "2h or 2026-01-31"),
    ("until", "To", "now"),
];

pub async fn render(source: &AuditSource, snapshot: &NodeSnapshot, page: &PageAddress) -> Markup {
    // Search before verifying the hash chain, so that the verification does not delay the search results.
    let results = source.search(page, snapshot).await;
    let verdict = source.verdict(snapshot).await;
    let end = period_end(page).ok().flatten().map(|it| it.0.to_string());
    let option = |(name, ..): &(&str, _, _)| {
        let value = end.as_deref().filter(|_| *name == "until").or(page.get(name))?;
        Some(format!(" --{name}={}", shell_quote(value)))
    };
    let options: String = FIELDS.iter().filter_map(option).collect();
    let search = html! {
        form.controls #audit-form role="search" action="./audit" autocomplete="off" {
            @for (name, label, example) in FIELDS {
                label.wide[name == "search"] { span { (label) } input name=(name) value=[page.get(name)] placeholder=(example) autocomplete="off"; }
            }
            button { "Search" }
        }
        (render_reading("results", &results, |results| entries(results, page)))
        (command(format_args!("cryptorun audit list{options}")))
    };
    let chain = html! { (render_reading("verdict", &verdict, |it| render_chain_verdict(it, verdict.age()))) (command("cryptorun audit verify")) };
    html! { (panel("chain", "Hash chain", chain)) (panel("entries", "Entries", search)) }
}

fn render_chain_verdict(
    AuditVerdict { checked, start, end, broken_at }: &AuditVerdict,
    age: Duration,
) -> Markup {
    html! {
        @match broken_at {
            Some(seq) => p role="alert" { (badge(DisplaySeverity::Bad, format_args!("BROKEN at entry {seq}"))) " It was edited, is missing or is out of order." },
            None => p {
                (badge(DisplaySeverity::Good, "Verified")) " " (checked) " entries, by the node and by this console, " (seconds(age)) " ago. "
                "The last is entry " (end.seq) ", with hash " code { (end.hash.short()) } "."
                @if start.seq > 0 { " Entries up to " (start.seq) " were pruned." }
            },
        }
    }
}

fn entries(results: &Results, page: &PageAddress) -> Markup {
    let titles = ["Entry", "Time", "Who", "Action", "Subject", "Detail"];
    html! {
        @for gap in &results.gaps { p.alert.warn { "These results are incomplete: " (gap) " not available from this node." } }
        @if results.entries.is_empty() { p.muted { "No entry matches." } } @else { (table("audit", &titles, results.entries.iter().map(row))) }
        div.pager #pager {
            @if let Some(before) = results.before.filter(|_| results.entries.len() < PAGE_ENTRIES) {
                span.muted { "Entries before " (before) " have not been searched." }
            }
            @if page.get("before").is_some() { a.button #newest href=(page.with("before", "").link()) { "Newest" } }
            @if let Some(before) = results.before { a.button #older href=(page.with("before", before).link()) { "Older" } }
        }
    }
}

fn row(entry: &AuditEntry) -> Vec<Markup> {
    let AuditEntry { seq, actor, action, subject, detail, .. } = entry;
    let subject = match subject.parse::<PromotionId>() {
        Ok(id) => {
            html! { a href=(PageAddress::new(ViewKind::Promotion).with("id", id).link()) { (subject) } }
        }
        Err(_) => html! { (subject) },
    };
    let folded = |line: &str| html! { details id={ "detail-" (seq) } { summary { (line) } pre.statement { (detail) } } };
    let detail = match action.as_str() {
        "evidence" => html! {
            details id={ "evidence-" (seq) } {
                summary { (parse_conditions(detail).count()) " conditions" }
                ul.steps { @for line in parse_conditions(detail) { li { (line) } } }
            }
        },
        "signed" => folded("statement and signature"),
        _ if detail.contains('\n') || detail.chars().count() > DETAIL_CHARS_MAX => {
            folded(detail.lines().next().unwrap_or_default())
        }
        _ => html! { (detail) },
    };
    let action = if action == "refused" {
        badge(DisplaySeverity::Warn, action)
    } else {
        html! { (action) }
    };
    vec![html! { (seq) }, time(entry.at.wall), html! { (actor) }, action, subject, detail]
}
