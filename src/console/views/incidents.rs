//! Renders an incident on the overview page, with its cause, its effect and one action to take.

use super::approvals::Forms;
use super::widgets::{DisplaySeverity, badge, command, describe_promotion, table};
use crate::facts::{Facts, target_checks};
use crate::monitor::NodeSnapshot;
use crate::page::{PageAddress, ViewKind};
use cryptorun_core::controller::incident::ActiveIncident;
use cryptorun_core::machine::diagnose::Class;
use cryptorun_core::model::config::market::VENUES;
use cryptorun_core::model::decision::{Decision, PredicateName, Verdict};
use cryptorun_core::model::incident::is_failover_of;
use cryptorun_core::model::promotion::{Kind, Promotion};
use cryptorun_core::model::statement::ProposalId;
use cryptorun_core::wire::{PromotionStatus, RegionStatus};
use cryptorun_view::render::incident::tone;
use cryptorun_view::render::table::Tone;
use cryptorun_view::render::text::{list, or_none};
use maud::{Markup, html};
use std::collections::BTreeSet;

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
            (feeds(incident, snapshot))
            @for it in requests(incident, snapshot) { (request(it, false)) }
            @if ready.is_empty() {
                @if let Some(line) = &incident.command { (command(line)) }
            } @else {
                (approve_all(&ready, snapshot))
            }
        }
    }
}

/// Returns the incident's failovers that wait for this user.
pub fn requests<'a>(
    incident: &'a ActiveIncident,
    snapshot: &'a NodeSnapshot,
) -> impl Iterator<Item = &'a Promotion> {
    snapshot.promotions.iter().map(|it| &it.promotion).filter(|it| {
        snapshot.me.waiting.contains(&it.id)
            && is_failover_of(it, &incident.subject, &incident.scopes)
    })
}

/// Renders a request with its possible loss beside its button.
pub fn request(it: &Promotion, is_primary: bool) -> Markup {
    html! {
        div.request id={ "review-" (it.id) } {
            p { strong { (it.id) " " (describe_promotion(it)) } br; "Possible loss: " (it.bound.loss_ceiling.describe(it.scope.tier)) }
            (review_button(&it.id.to_string(), is_primary))
        }
    }
}

pub fn review_button(id: &str, is_primary: bool) -> Markup {
    html! { a.button.primary[is_primary] href={ "./approvals#" (id) } { "Review " (id) } }
}

/// Renders each region's feed, if the incident is about a venue.
fn feeds(incident: &ActiveIncident, snapshot: &NodeSnapshot) -> Markup {
    let diagnosed = incident.symptoms.iter().filter_map(|it| match it {
        Class::ProviderOutage { venue } | Class::ProviderDegradedLocal { venue, .. } => {
            Some(venue.as_str())
        }
        _ => None,
    });
    let venues: BTreeSet<&str> =
        diagnosed.chain(VENUES.into_iter().filter(|it| *it == incident.subject)).collect();
    let row = |venue: &str, region: &RegionStatus| {
        let is_current = region.inputs.get("heartbeat") != Some(&0);
        let state = match region
            .report
            .as_ref()
            .filter(|_| is_current)
            .and_then(|it| it.feeds.get(venue))
        {
            None => badge(DisplaySeverity::Neutral, "unknown"),
            Some(feed) if feed.live => badge(DisplaySeverity::Good, "live"),
            Some(_) => badge(DisplaySeverity::Bad, "down"),
        };
        let copies = snapshot.status.scopes.iter().filter_map(|it| it.regions.get(&region.region));
        let pairs = copies
            .flat_map(|it| &it.pairs)
            .filter(|it| it.venue == venue)
            .min_by_key(|it| it.share());
        let pairs = or_none(pairs.map(|it| format!("{} of {}", it.fresh, it.all)));
        vec![html! { (venue) " in " (region.region) }, state, html! { (pairs) }]
    };
    let rows = venues.iter().flat_map(|venue| snapshot.regions.iter().map(|it| row(venue, it)));
    let id = format!("feeds-{}", incident.subject.replace(' ', "-"));
    html! { @if !venues.is_empty() { (table(&id, &["Feed", "Connection", "Fresh pairs"], rows)) } }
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
            && is_failover_of(promotion, &incident.subject, &incident.scopes)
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
