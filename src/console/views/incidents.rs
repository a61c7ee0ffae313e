//! Renders an incident on the overview page, with its cause, its effect and one action to take.

use super::approvals::Forms;
use super::widgets::{DisplaySeverity, badge, command, describe_promotion, table};
use crate::facts::{Facts, failed_checks};
use crate::monitor::NodeSnapshot;
use crate::page::{PageAddress, ViewKind};
use cryptorun_core::controller::incident::ActiveIncident;
use cryptorun_core::machine::diagnose::Class;
use cryptorun_core::model::config::market::VENUES;
use cryptorun_core::model::decision::{PredicateName, Verdict};
use cryptorun_core::model::incident::is_failover_of;
use cryptorun_core::model::promotion::{Kind, State};
use cryptorun_core::model::statement::ProposalId;
use cryptorun_core::model::users::OperatorId;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::wire::{PromotionStatus, RegionStatus};
use cryptorun_view::render::incident::tone;
use cryptorun_view::render::promotion::approval_progress;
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

pub fn render(incident: &ActiveIncident, snapshot: &NodeSnapshot, user: &OperatorId) -> Markup {
    let waiting: Vec<&PromotionStatus> = requests(incident, snapshot).collect();
    let mine = waiting.iter().copied().filter(|it| snapshot.me.waiting.contains(&it.promotion.id));
    let (ready, separate): (Vec<_>, Vec<_>) =
        mine.partition(|it| why_separate(it, snapshot).is_none());
    let has_approved =
        !waiting.is_empty() && waiting.iter().all(|it| it.promotion.approvals.contains_key(user));
    let action = if has_approved {
        "you have approved; another user must approve too"
    } else {
        &incident.action
    };
    html! {
        div.incident id={ "incident-" (incident.subject.replace(' ', "-")) } {
            h2 aria-live="polite" { (incident.headline) }
            p { (format_as_sentence(&incident.effect)) }
            p { strong { (format_as_sentence(action)) } }
            (feeds(incident, snapshot))
            @for it in waiting { (request(it, snapshot, false)) }
            @if !ready.is_empty() {
                (approve_all(&incident.subject, &ready, &separate, snapshot))
            } @else if let Some(line) = incident.command.as_ref().filter(|_| !has_approved) {
                (command(line))
            }
        }
    }
}

/// Returns the incident's failovers that wait for approval.
pub fn requests<'a>(
    incident: &'a ActiveIncident,
    snapshot: &'a NodeSnapshot,
) -> impl Iterator<Item = &'a PromotionStatus> {
    snapshot.promotions.iter().filter(|PromotionStatus { promotion: it, .. }| {
        it.state == State::Waiting && is_failover_of(it, &incident.subject, &incident.scopes)
    })
}

/// Renders a request with its possible loss beside its button.
pub fn request(status: &PromotionStatus, snapshot: &NodeSnapshot, is_primary: bool) -> Markup {
    let it = &status.promotion;
    let failed = status.decision.as_ref().and_then(|it| failed_checks(it, &snapshot.status));
    html! {
        div.request id={ "review-" (it.id) } {
            p {
                strong { (it.id) " " (describe_promotion(it)) }
                @if let Some(failed) = failed { " " (badge(DisplaySeverity::Bad, failed)) }
                br; "Possible loss: " (it.bound.loss_ceiling.describe(it.scope.tier))
                @if !it.approvals.is_empty() { br; "Approvals: " (approval_progress(it)) }
            }
            (review_button(&it.id.to_string(), is_primary))
        }
    }
}

/// Returns the venues to which a region has no connection.
pub fn down_venues<'a>(snapshot: &'a NodeSnapshot, region: &RegionName) -> Vec<&'a str> {
    let report =
        snapshot.regions.iter().find(|it| it.region == *region).and_then(|it| it.report.as_ref());
    let feeds = report.into_iter().flat_map(|it| &it.feeds);
    feeds.filter(|(_, feed)| !feed.live).map(|(venue, _)| venue.as_str()).collect()
}

/// Tells the reader of a region's data about the open incidents and that region's unreachable venues.
pub fn outages(snapshot: &NodeSnapshot, region: &RegionName) -> Markup {
    let urgent =
        snapshot.status.incidents.iter().filter(|it| incident_severity(it) == DisplaySeverity::Bad);
    let down = down_venues(snapshot, region)
        .into_iter()
        .map(|it| format!("{it} is unreachable from {region}."));
    let lines = urgent.map(|it| format!("{}. {}", it.headline, format_as_sentence(&it.effect)));
    let lines: Vec<String> = lines.chain(down).collect();
    html! { @if !lines.is_empty() { p.alert.warn #outages role="status" { (lines.join(" ")) " " a href="./" { "See the Overview" } } } }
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

/// Returns why a failover must be reviewed by itself. A warning about the cooldown between moves is no reason.
fn why_separate(status: &PromotionStatus, snapshot: &NodeSnapshot) -> Option<String> {
    let PromotionStatus { promotion, decision, .. } = status;
    let Some(decision) = decision else { return Some("its conditions are unknown".to_owned()) };
    let mut conditions = decision.predicates.iter().filter(|it| it.name != PredicateName::People);
    let unmet = conditions
        .find(|it| it.verdict != Verdict::Yes && (it.hard || it.name != PredicateName::Cooldown));
    failed_checks(decision, &snapshot.status)
        .or(unmet.map(|it| format!("the condition {} does not pass", it.name)))
        .or((promotion.kind != Kind::Failover).then(|| "it is an emergency promotion".to_owned()))
}

fn approve_all(
    subject: &str,
    ready: &[&PromotionStatus],
    separate: &[&PromotionStatus],
    snapshot: &NodeSnapshot,
) -> Markup {
    let promotions = || ready.iter().map(|it| &it.promotion);
    let ids: Vec<String> = promotions().map(|it| it.id.to_string()).collect();
    let decisions = ready.iter().filter_map(|it| it.decision.as_ref());
    let facts: Vec<Facts> = decisions.map(|it| Facts::of(it, &snapshot.status)).collect();
    let statements: Vec<_> =
        promotions().filter_map(|it| snapshot.statement(ProposalId::Promotion(it.id))).collect();
    let button = html! {
        div {
            @for it in separate {
                p.alert.warn.left-out {
                    strong { (it.promotion.id) " " (it.promotion.scope) " is not included and still needs you" }
                    ": " (why_separate(it, snapshot).unwrap_or_default()) ". Review it separately."
                }
            }
            button.primary name="action" value="approve_all" { "Fail over " (list(promotions().map(|it| &it.scope))) }
        }
    };
    Forms::ENABLED.form(
        &PageAddress::new(ViewKind::Approvals),
        (subject, &ids.join(" ")),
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
