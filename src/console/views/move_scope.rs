//! The form that moves a scope to another region. It first shows the plan from a dry run, and then lets the user
//! request exactly that plan.

use super::approvals::Forms;
use super::evidence;
use super::widgets::{DisplaySeverity, badge, command, panel, render_reading, select};
use crate::cache::Reading;
use crate::facts::Facts;
use crate::monitor::NodeSnapshot;
use crate::page::PageAddress;
use cryptorun_core::model::decision::Decision;
use cryptorun_core::model::promotion::Kind;
use cryptorun_core::model::scope::Tier;
use cryptorun_core::wire::DryRun;
use cryptorun_view::render::decision::{approvals_needed, execute_line};
use maud::{Markup, html};

pub fn render(
    snapshot: &NodeSnapshot,
    page: &PageAddress,
    dry_run: Option<&Reading<DryRun>>,
    forms: &Forms<'_>,
) -> Markup {
    let scopes = &snapshot.status.scopes;
    let named = scopes.iter().find(|it| page.get("scope") == Some(&it.scope.to_string()));
    let scope = named
        .or_else(|| scopes.iter().find(|it| it.scope.tier == Tier::Warm && it.residency.is_none()));
    let suggested =
        scope.and_then(|it| it.next.iter().min_by_key(|it| !it.ready)).map(|it| it.region.as_str());
    let body = html! {
        p.muted { "A switchover loses nothing and needs a live holder. A failover or an emergency replaces a lost holder." }
        form.controls #plan-form action="./approvals#move" autocomplete="off" {
            (select("Scope", "scope", scopes.iter().map(|it| &it.scope), &scope.map(|it| it.scope.to_string()).unwrap_or_default()))
            (select("To", "to", snapshot.regions.iter().map(|it| &it.region), page.get("to").or(suggested).unwrap_or_default()))
            (select("Kind", "kind", Kind::ALL, page.get("kind").unwrap_or_default()))
            button { "Dry run" }
        }
        @if let Some(dry_run) = dry_run { p.alert.warn #outdated role="status" { "The form has changed. Make a new dry run before you request the move." } (render_reading("dry-run", dry_run, |run| plan(run, snapshot, page, forms))) }
    };
    panel("move", "Move a scope", body)
}

fn plan(run: &DryRun, snapshot: &NodeSnapshot, page: &PageAddress, forms: &Forms<'_>) -> Markup {
    let Decision { scope, from, to, loss, .. } = &run.decision;
    let steps: Vec<&str> = run.plan.steps.iter().map(|it| it.as_str()).collect();
    let verb = run.kind.as_str();
    let kind = if run.kind == Kind::Failover { " --kind failover" } else { "" };
    html! {
        div.columns.even {
            div {
                h3 { "Dry run: nothing was changed" }
                dl.fields {
                    dt { "Result" }
                    dd { @match &run.refusal {
                        Some(refusal) => { (badge(DisplaySeverity::Bad, "would be refused")) " " (refusal) },
                        None => (badge(DisplaySeverity::Good, "would proceed")),
                    } }
                    dt { "Move" } dd { (run.kind) " of " (scope) ", " span.whole { (from) " → " (to) } }
                    dt { "Possible loss" } dd { strong { (loss.describe(scope.tier)) } }
                    @if run.kind == Kind::Switchover { dt { "Write pause" } dd { "about " (run.write_pause) } }
                    dt { "Needs" } dd { (approvals_needed(run.people_needed)) }
                    dt { "Plan" } dd { code { (run.plan_hash.short()) } " " span.muted { (steps.join(" · ")) } }
                }
                (command(format_args!("cryptorun replication {verb} --tier {scope}{kind} --to {to}")))
            }
            div { (evidence::render("plan", &run.decision, &snapshot.status)) }
        }
        @if run.refusal.is_none() {
            @let button = forms.button("plan", "request", &format!("Request this {verb}"), &execute_line(verb, Some(run.kind), run));
            (forms.form(page, ("", ""), Some(Facts::of(&run.decision, &snapshot.status).encode()), &[], button))
        }
    }
}
