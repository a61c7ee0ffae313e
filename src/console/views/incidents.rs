//! Renders an incident on the overview page, with its cause, its effect and one action to take.

use super::approvals::Forms;
use super::widgets::{DisplaySeverity, command};
use crate::facts::{Facts, target_checks};
use crate::monitor::NodeSnapshot;
use crate::page::{PageAddress, ViewKind};
use cryptorun_core::controller::incident::ActiveIncident;
use cryptorun_core::model::decision::{Decision, PredicateName, Verdict};
use cryptorun_core::model::promotion::{Kind, Promotion};
use cryptorun_core::model::statement::ProposalId;
use cryptorun_core::wire::PromotionStatus;
use cryptorun_view::render::incident::tone;
use cryptorun_view::render::table::Tone;
use cryptorun_view::render::text::list;
use maud::{Markup, html};

pub fn incident_severity(incident: &ActiveIncident) -> DisplaySeverity {
    match tone(incident) {
        Tone::Plain => DisplaySeverity::Neutral,
        tone => tone.into(),
    }
}

pub fn render(incident: &ActiveIncident, snapshot: &NodeSnapshot) -> Markup {
    let ready = ready_failovers(incident, snapshot);
    html! {
        div.incident id={ "incident-" (incident.subject.replace(' ', "-")) } {
            h2 aria-live="polite" { (incident.headline) }
            p { (format_as_sentence(&incident.effect)) }
            p { strong { (format_as_sentence(&incident.action)) } }
            @if ready.is_empty() {
                @if let Some(line) = &incident.command { (command(line)) }
            } @else {
                (approve_all(&ready, snapshot))
            }
        }
    }
}

/// Returns the incident's failovers that this user can approve together. A failover with a warning must be reviewed
/// individually, unless the warning is only about the cooldown between moves.
fn ready_failovers<'a>(
    incident: &ActiveIncident,
    snapshot: &'a NodeSnapshot,
) -> Vec<(&'a Promotion, &'a Decision)> {
    let ready = |PromotionStatus { promotion, decision, .. }: &'a PromotionStatus| {
        let decision = decision.as_ref()?;
        let mut conditions =
            decision.predicates.iter().filter(|it| it.name != PredicateName::People);
        let is_ready = promotion.kind == Kind::Failover
            && incident.scopes.contains(&promotion.scope)
            && snapshot.me.waiting.contains(&promotion.id)
            && conditions.all(|it| {
                it.verdict == Verdict::Yes || (!it.hard && it.name == PredicateName::Cooldown)
            })
            && target_checks(decision, &snapshot.status).iter().all(|it| it.verdict != Verdict::No);
        is_ready.then_some((promotion, decision))
    };
    snapshot.promotions.iter().filter_map(ready).collect()
}

fn approve_all(ready: &[(&Promotion, &Decision)], snapshot: &NodeSnapshot) -> Markup {
    let ids: Vec<String> = ready.iter().map(|(it, _)| it.id.to_string()).collect();
    let scopes: Vec<_> = ready.iter().map(|(it, _)| &it.scope).collect();
    let facts: Vec<Facts> =
        ready.iter().map(|(_, decision)| Facts::of(decision, &snapshot.status)).collect();
    let statements: Vec<_> = ready
        .iter()
        .filter_map(|(it, _)| snapshot.statement(ProposalId::Promotion(it.id)))
        .collect();
    let button =
        html! { button.primary name="action" value="approve_all" { "Fail over " (list(&scopes)) } };
    Forms::ENABLED.form(
        &PageAddress::new(ViewKind::Approvals),
        &ids.join(" "),
        serde_json::to_string(&facts).ok(),
        &statements,
        button,
    )
}

pub fn format_as_sentence(text: &str) -> String {
    let (first, rest) = text.split_at(text.ceil_char_boundary(1));
    // Do not capitalize a scope name.
    let is_name = text.split(' ').next().is_some_and(|word| word.contains('/'));
    format!("{}{rest}.", if is_name { first.to_owned() } else { first.to_uppercase() })
}
