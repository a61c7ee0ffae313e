//! The overview page: items that need attention, regions, service levels and scope holders.

use super::widgets::DisplaySeverity::{Busy, Good, Neutral, Warn};
use super::widgets::{
    DisplaySeverity, badge, cell, command, describe_promotion, panel, promotion_link,
    render_reading, seconds, table,
};
use super::{charts, incidents, readiness, topology};
use crate::monitor::{Connection, NodeSnapshot};
use crate::page::{PageAddress, ViewKind};
use crate::trends::Trends;
use cryptorun_core::model::users::OperatorId;
use cryptorun_core::wire::{PromotionStatus, ScopeStatus};
use cryptorun_view::render::incident::other_steps;
use cryptorun_view::render::table::Tone;
use cryptorun_view::render::text::{NONE, or_none};
use cryptorun_view::render::{promotion, status};
use cryptorun_view::slo::SloStatus;
use maud::{Markup, html};

pub fn render(
    snapshot: &NodeSnapshot,
    user: &OperatorId,
    connection: Connection,
    trends: &Trends,
) -> Markup {
    let (at, readiness) = (&snapshot.status.at, readiness::findings(snapshot));
    let regions = html! {
        (topology::render(snapshot))
        p.muted.centred { "Leader " (or_none(at.leader.as_ref())) " · term " (at.term) " · " (at.voters_up) " of " (at.voters) " voters respond" }
    };
    html! {
        @if connection == Connection::Confirmed { (attention_panel(snapshot, user, &problems(snapshot, trends, &readiness))) }
        div.columns #health {
            (panel("regions", "Regions", regions))
            (panel("levels", "Service levels", service_levels(trends)))
        }
        (panel("scopes", "Who may write", html! { (scopes(snapshot)) (command("cryptorun status")) }))
        (readiness::render(&readiness))
    }
}

fn attention_panel(
    snapshot: &NodeSnapshot,
    user: &OperatorId,
    problems: &[(DisplaySeverity, Markup)],
) -> Markup {
    let is_mine = |it: &&PromotionStatus| snapshot.me.waiting.contains(&it.promotion.id);
    let (mine, others): (Vec<_>, Vec<_>) = snapshot.promotions.iter().partition(is_mine);
    let steps = next_steps(snapshot);
    let open = &snapshot.status.incidents;
    let worst = problems.iter().map(|(severity, _)| *severity).filter(|_| open.is_empty());
    let worst = worst.chain(open.iter().map(incidents::incident_severity)).max().unwrap_or(Good);
    let (severity, title) = match mine.len() + snapshot.me.rules.len() {
        0 if worst >= Warn => (worst, "Needs attention".to_owned()),
        0 if !steps.is_empty() || !others.is_empty() || !snapshot.rules.is_empty() => {
            (Busy, "No approval is pending for you".to_owned())
        }
        0 => (Good, "Nothing to do".to_owned()),
        1 => (worst.max(Warn), "1 request needs your approval".to_owned()),
        count => (worst.max(Warn), format!("{count} requests need your approval")),
    };
    let findings = html! {
        ul.findings #findings {
            @for (_, problem) in problems { li { (problem) } }
            @for PromotionStatus { promotion: it, .. } in &others {
                li { (badge(Busy, promotion::short_state(it))) span { (promotion_link(it.id)) " " (describe_promotion(it)) } }
            }
            @if problems.is_empty() { li { span { "Every scope has a holder. Copies: " (status::summary_without_warnings(&snapshot.status)) "." } } }
        }
    };
    let is_under_incident = |id| {
        open.iter().flat_map(|it| incidents::requests(it, snapshot)).any(|it| it.promotion.id == id)
    };
    html! {
        section #attention class={ "panel " (severity.class()) } {
            @for incident in open { (incidents::render(incident, snapshot, user)) }
            @if open.is_empty() { h2 aria-live="polite" { (title) } }
            @for it in mine {
                @if !is_under_incident(it.promotion.id) { (incidents::request(it, snapshot, open.is_empty())) }
            }
            @for it in &snapshot.rules {
                div.request id={ "review-" (it.rule.id) } { p { strong { (it.rule.id) " " (it.what) } } (incidents::review_button(&it.rule.id.to_string(), open.is_empty() && snapshot.me.rules.contains(&it.rule.id))) }
            }
            @if open.is_empty() { (findings) } @else { details #symptoms { summary { "Symptoms" } (findings) } }
            @if !steps.is_empty() {
                h3 { "Next steps" }
                ul.steps { @for step in steps { li { (step) } } }
            }
        }
    }
}

fn problems(
    snapshot: &NodeSnapshot,
    trends: &Trends,
    readiness: &[readiness::Finding],
) -> Vec<(DisplaySeverity, Markup)> {
    let finding = |severity, label: &str, text: String| {
        (severity, html! { (badge(severity, label)) span { (text) } })
    };
    let mut found = Vec::new();
    for diagnosis in status::visible_diagnoses(&snapshot.status) {
        let title = status::title(diagnosis);
        let severity = if title.tone == Tone::Plain { Neutral } else { title.tone.into() };
        let circumstances = status::describe_diagnosis_evidence(diagnosis, snapshot.status.at.wall);
        found.push(finding(severity, &title.text, circumstances));
    }
    let unready = readiness.iter().filter(|it| it.0 >= Warn).cloned();
    found.extend(unready.map(|(severity, topic, text)| finding(severity, topic, text)));
    let past_target = status::missed_targets(&snapshot.status);
    if !past_target.is_empty() {
        let items = html! { @for it in past_target { span.item { (it) } " " } };
        found.push((Warn, html! { (badge(Warn, "outside target")) span { (items) } }));
    }
    let levels = trends.reading.value.iter().flat_map(|all| all.iter());
    let missed: Vec<&SloStatus> =
        levels.filter(|it| it.verdict_cell().tone != Tone::Plain).collect();
    if let Some(severity) =
        missed.iter().map(|it| DisplaySeverity::from(it.verdict_cell().tone)).max()
    {
        let (unmeasured, breached): (Vec<&SloStatus>, Vec<_>) =
            missed.iter().partition(|it| it.level.is_none());
        let mut phrases: Vec<String> =
            breached.iter().map(|it| format!("{} {}", it.what, it.verdict_cell().text)).collect();
        phrases.extend(
            unmeasured.first().map(|it| format!("{} {}", unmeasured.len(), it.verdict_cell().text)),
        );
        found.push(finding(severity, "service levels", phrases.join("; ")));
    }
    found
}

/// Returns the next steps that `cryptorun status` suggests, except for requests that already have a button.
fn next_steps(snapshot: &NodeSnapshot) -> Vec<Markup> {
    let promotions = snapshot.me.waiting.iter().map(ToString::to_string);
    let listed: Vec<String> =
        promotions.chain(snapshot.rules.iter().map(|it| it.rule.id.to_string())).collect();
    let has_button = |line: &str| listed.iter().any(|id| line.starts_with(&format!("{id} waits")));
    let step = |line: &String| match line.split_once(": cryptorun ") {
        Some((advice, arguments)) => html! { (advice) ": " code { "cryptorun " (arguments) } },
        None => html! { (line) },
    };
    other_steps(&snapshot.status).filter(|line| !has_button(line)).map(step).collect()
}

fn service_levels(trends: &Trends) -> Markup {
    let period = trends.samples.front().map(|(at, _)| at.elapsed()).unwrap_or_default();
    let level = |place: usize, it: &SloStatus| {
        let verdict = it.verdict_cell();
        let severity = if (it.level.is_none() || it.within_target == Some(false))
            && verdict.tone == Tone::Plain
        {
            Neutral
        } else {
            verdict.tone.into()
        };
        // An incomplete measurement gets a one-word badge and a separate remark, because its full text names the
        // unmeasured regions and does not fit into a badge.
        let (label, remark) = match (it.level, it.value()) {
            (None, Some(_)) => ("partial", Some(&verdict.text)),
            (None, None) => ("unknown", Some(&verdict.text)),
            (Some(_), _) => (verdict.text.as_str(), None),
        };
        let points: Vec<_> =
            trends.samples.iter().map(|(at, values)| (at.elapsed(), values[place])).collect();
        html! {
            li class={ "level " (severity.class()) } {
                h3 { (it.what) " " span.muted { (it.tier) } }
                p.value { strong { (it.value().as_deref().unwrap_or(NONE)) } (badge(severity, label)) }
                (charts::sparkline(it.what, &points, it.objective.thresholds().target))
                p.muted { "target " (it.target) @if let Some(at) = remark.or(it.at.as_ref()) { br; (at) } }
                @if let Some(breach) = it.breach_cell().filter(|_| it.breached_for_ms.is_some()) { p { (cell(&breach)) } }
            }
        }
    };
    html! {
        (render_reading("slo", &trends.reading, |all| html! {
            ul.levels { @for (place, it) in all.iter().enumerate() { (level(place, it)) } }
        }))
        p.muted { "Trends cover the last " (seconds(period)) ", as sampled by this console. The dashed line is the target." }
        (command("cryptorun slo"))
    }
}

fn scopes(snapshot: &NodeSnapshot) -> Markup {
    let regions = || snapshot.regions.iter().map(|it| &it.region);
    let titles = ["Scope", "Holder", "Phase", "Epoch", "Mode"].into_iter();
    let titles: Vec<&str> =
        titles.chain(regions().map(|it| it.as_str())).chain(["Can move to"]).collect();
    let row = |scope: &ScopeStatus| {
        let plan = PageAddress::new(ViewKind::Approvals).with("scope", &scope.scope).link();
        let mut row = vec![
            html! { a.whole href={ (plan) "#move" } title="Plan a move" { (scope.scope) } },
            html! { strong.whole { (or_none(scope.holder.as_ref())) } },
            cell(&status::phase(scope)),
            html! { (scope.token.epoch) },
            html! { (status::mode(scope)) },
        ];
        let copy = |region| {
            scope
                .regions
                .get(region)
                .map_or(html! { (NONE) }, |it| cell(&status::copy_status_cell(scope, it)))
        };
        row.extend(regions().map(copy));
        row.push(html! { span.muted { (targets(scope)) } });
        row
    };
    table("holders", &titles, snapshot.status.scopes.iter().map(row))
}

/// Lists the regions that are ready to take over a scope, or explains why none is.
fn targets(scope: &ScopeStatus) -> String {
    let ready: Vec<&str> =
        scope.next.iter().filter(|it| it.ready).map(|it| it.region.as_str()).collect();
    if ready.is_empty() || scope.moving.is_some() {
        status::next_holder_text(scope)
    } else {
        ready.join(", ")
    }
}
