//! One waiting request on a phone. Its terms are taken from the statement, so that they are what the passkey signs.

use crate::facts::{Facts, failed_checks, target_checks};
use crate::monitor::NodeSnapshot;
use crate::views::incidents::format_as_sentence;
use crate::views::widgets::{DisplaySeverity, badge, folded_statements, roster_changes, time};
use cryptorun_core::model::decision::{Decision, PredicateName, Verdict};
use cryptorun_core::model::statement::{Purpose, Statement};
use cryptorun_core::model::users::{Actor, format_missing_approvers};
use cryptorun_core::wire::{PromotionStatus, StatementStatus, Status};
use cryptorun_view::render::decision::format_predicate_value;
use cryptorun_view::render::promotion::reason;
use cryptorun_view::render::text::list;
use cryptorun_view::signing::{CheckedStatement, Terms};
use maud::{Markup, html};

/// The lines from which workers tell which moves a rule change allows.
const MOVE_KEYS: [&str; 5] = ["region", "duration", "scope", "to", "holder"];

/// Returns the reason why a promotion cannot be approved, if there is one.
pub fn obstacle(status: &StatementStatus, snapshot: &NodeSnapshot) -> Option<String> {
    let PromotionStatus { promotion, decision, .. } = snapshot.promotion(status.request)?;
    let terms = Terms::promotion(promotion);
    if let Err(mismatch) = CheckedStatement::new(status.clone(), &terms, Purpose::Approve, None) {
        return Some(format!("A node may be faulty: {mismatch}."));
    }
    let is_blocked = decision.as_ref()?.blocking().next().is_some();
    is_blocked.then(|| "It cannot be approved until its conditions pass.".to_owned())
}

/// Returns the checks of the target's data that fail for a promotion, as a phrase.
pub fn failed_check(status: &StatementStatus, snapshot: &NodeSnapshot) -> Option<String> {
    failed_checks(snapshot.promotion(status.request)?.decision.as_ref()?, &snapshot.status)
}

/// Says that a request is not part of an approval, and why.
pub fn left_out(status: &StatementStatus, snapshot: &NodeSnapshot) -> Markup {
    let StatementStatus { request, statement, .. } = status;
    let cause = failed_check(status, snapshot).map(|it| format_as_sentence(&it));
    html! {
        p.alert.warn.left-out {
            strong { (request) " " (statement.get("scope").unwrap_or(statement.action())) " is not included and still needs you. " }
            (obstacle(status, snapshot).or(cause).unwrap_or_default())
        }
    }
}

/// Describes a request in one line, with the loss that its approval accepts.
pub fn summary(status: &StatementStatus, snapshot: &NodeSnapshot) -> Markup {
    let StatementStatus { request, statement, .. } = status;
    let line = |key| statement.get(key).unwrap_or_default();
    html! {
        li {
            strong { (request) } " "
            @if let Some(PromotionStatus { promotion, .. }) = snapshot.promotion(*request) {
                (line("scope")) " → " (line("to")) "; possible loss: " strong { (promotion.bound.loss_ceiling.describe(promotion.scope.tier)) }
                @if failed_check(status, snapshot).is_some() { " " (badge(DisplaySeverity::Bad, "check fails")) }
            } @else { (statement.action()) ", as shown above" }
        }
    }
}

/// Renders a request. With `is_separate`, it has a button of its own, and the page's button leaves it out.
pub fn render(status: &StatementStatus, snapshot: &NodeSnapshot, is_separate: bool) -> Markup {
    let StatementStatus { request, statement, signed_by, people_missing, lost_signatures, .. } =
        status;
    let line = |key| statement.get(key).unwrap_or_default();
    let promotion = snapshot.promotion(*request);
    let decision = promotion.and_then(|it| it.decision.as_ref());
    let facts = decision.map(|it| Facts::of(it, &snapshot.status).encode());
    let obstacle = obstacle(status, snapshot);
    // A statement has the controller's reason in the audit log's wording.
    let by_controller = promotion.filter(|it| it.promotion.requester == Actor::Controller);
    let own_words = by_controller.map(|it| reason(&it.promotion));
    html! {
        section.panel id=(request) data-nonce=[obstacle.is_none().then(|| line("nonce"))] data-facts=[facts] data-separate[is_separate] {
            h2 { (request) " " (statement.get("kind").unwrap_or(statement.action())) }
            (terms(statement))
            dl.fields {
                @if let Some(it) = promotion { dt { "Possible loss" } dd { (loss(it)) } }
                @for key in MOVE_KEYS.into_iter().filter(|key| promotion.is_none() && statement.all(key).next().is_some()) {
                    dt.key { (key) } dd { (list(statement.all(key))) }
                }
                (roster_changes(&snapshot.roster_changes(statement)))
                @if let Some(reason) = own_words.as_deref().or(statement.get("reason")) { dt { "Reason" } dd { (reason) } }
                dt { "Requested by" } dd { (line("requested by")) }
                dt { "Signed by" }
                dd {
                    @if signed_by.is_empty() { "nobody yet" } @else { (list(signed_by)) }
                    @if *people_missing > 0 { "; needs " (format_missing_approvers(*people_missing)) }
                    @if !lost_signatures.is_empty() { "; it must be signed again, because the signature of " (list(lost_signatures)) " no longer counts" }
                }
                dt { "Expires" }
                dd { @match promotion { Some(it) => (time(it.promotion.expires_wall)), None => (line("expires")) } }
            }
            @if let Some(decision) = decision { (warnings(decision, &snapshot.status)) }
            @if let Some(obstacle) = &obstacle { p.alert.bad data-reload { (obstacle) } }
            @if is_separate { button id={ "approve-" (request) } { "Approve " (request) " anyway" } }
            (folded_statements(&[status]))
        }
    }
}

fn terms(statement: &Statement) -> Markup {
    html! {
        @for change in statement.all("change") { p.terms { (change) } }
        @if let [Some(scope), Some(from), Some(to)] = ["scope", "from", "to"].map(|key| statement.get(key)) {
            p.terms { (scope) br; (from) " → " (to) }
        }
    }
}

fn loss(PromotionStatus { promotion, decision, .. }: &PromotionStatus) -> Markup {
    let limit = promotion.bound.loss_ceiling.describe(promotion.scope.tier);
    let now = decision.as_ref().map(|it| it.loss.describe(promotion.scope.tier));
    html! { strong { (limit) } @if let Some(now) = now.filter(|now| *now != limit) { br; "now " (now) } }
}

/// Lists the conditions and the checks of the target's data that do not pass.
fn warnings(decision: &Decision, status: &Status) -> Markup {
    let is_open = |verdict: Verdict| verdict != Verdict::Yes;
    let conditions = decision.predicates.iter().filter(|it| it.name != PredicateName::People);
    html! {
        ul.findings {
            @for it in conditions.filter(|it| is_open(it.verdict)) {
                @let mark = if it.hard { badge(DisplaySeverity::Bad, "blocks") } else { badge(DisplaySeverity::Warn, "warning") };
                li { (mark) span { (it.name) ": " (format_predicate_value(it)) } }
            }
            @for it in target_checks(decision, status).into_iter().filter(|it| is_open(it.verdict)) {
                @let mark = if it.verdict == Verdict::No { badge(DisplaySeverity::Bad, "check fails") } else { badge(DisplaySeverity::Warn, "inconclusive") };
                li { (mark) span { (it.check) ": " (it.cause) } }
            }
        }
    }
}
