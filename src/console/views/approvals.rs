//! The requests that wait for approval, each with its evidence and its buttons.

use super::widgets::{
    DisplaySeverity, badge, command, describe_promotion, folded_statements, panel, promotion_link,
    render_reading, roster_changes, time,
};
use super::{Rejection, evidence, move_scope};
use crate::facts::Facts;
use crate::monitor::{Connection, NodeSnapshot};
use crate::page::{PageAddress, ViewKind};
use crate::server::Console;
use cryptorun_core::model::promotion::State;
use cryptorun_core::model::rules::{RuleOutcome, RuleState};
use cryptorun_core::model::statement::ProposalId;
use cryptorun_core::model::users::{Actor, OperatorId, Role, format_missing_approvers};
use cryptorun_core::types::text::raw_reason;
use cryptorun_core::wire::{PromotionStatus, RuleStatus, StatementStatus};
use cryptorun_view::render::promotion::{approval_progress, reason, short_state};
use cryptorun_view::render::text::list;
use maud::{Markup, html};

/// The state that all forms on a page share.
pub struct Forms<'a> {
    /// Whether the buttons are enabled. False while the cluster has no quorum.
    pub is_enabled: bool,
    rejection: Option<&'a Rejection>,
}

impl Forms<'_> {
    /// Enabled forms, for content that is shown only while the cluster has a quorum.
    pub const ENABLED: Self = Self { is_enabled: true, rejection: None };

    /// Renders the form for the request `id`, or for a new request if `id` is empty. It shows `statements`, and
    /// sends their hashes, so that no other text is signed. The typed reason lasts as long as the form's `name`.
    pub fn form(
        &self,
        page: &PageAddress,
        (name, id): (&str, &str),
        facts: Option<String>,
        statements: &[&StatementStatus],
        buttons: Markup,
    ) -> Markup {
        let rejected = self.rejection.and_then(|it| it.submission.as_ref());
        let typed =
            rejected.filter(|it| it.id.split(' ').any(|one| one == id)).map(|it| &it.reason);
        let key = id.replace(' ', "-");
        let hashes: Vec<String> =
            statements.iter().map(|it| it.statement.hash().to_string()).collect();
        html! {
            form.decide id={ "form-" (name.replace(' ', "-")) } method="post" action=(page.link()) {
                // Pressing Enter in a text field clicks the form's first button. This hidden, disabled button comes
                // first, so that Enter cannot approve a request.
                button disabled hidden { "Submit" }
                div hidden id={ "shown-" (key) } {
                    input type="hidden" name="id" value=(id);
                    input type="hidden" name="facts" value=[facts];
                    input type="hidden" name="statements" value=(hashes.join(" "));
                }
                (folded_statements(statements))
                label { span { "Reason, for the audit log" } input name="reason" value=[typed] autocomplete="off"; }
                div.buttons id={ "buttons-" (key) } { (buttons) }
            }
        }
    }

    /// Renders a submit button with its equivalent CLI command.
    pub fn button(&self, id: &str, action: &str, label: &str, line: &str) -> Markup {
        html! {
            div id={ (action) "-" (id) } {
                button.primary[matches!(action, "approve" | "request")] name="action" value=(action) disabled[!self.is_enabled] { (label) }
                (command(line))
            }
        }
    }

    fn decision_buttons(&self, id: &str, [approve, deny, cancel]: [bool; 3]) -> Markup {
        let button = |action: &str, label: &str, options: &str| {
            let line = format!("cryptorun replication {action} {id}{options}");
            self.button(id, action, &format!("{label} {id}"), &line)
        };
        html! {
            @if approve { (button("approve", "Approve", "")) }
            @if deny { (button("deny", "Deny", " --reason \"…\"")) }
            @if cancel { (button("cancel", "Cancel", "")) }
        }
    }
}

pub async fn render(
    console: &Console,
    snapshot: &NodeSnapshot,
    page: &PageAddress,
    rejection: Option<&Rejection>,
) -> Markup {
    let is_enabled = console.monitor.cluster().connection() == Connection::Confirmed;
    let forms = Forms { is_enabled, rejection };
    let dry_run = match page.get("to") {
        Some(_) => Some(console.sources.promotions.dry_run(page, snapshot).await),
        None => None,
    };
    let decided = match page.get("decided").and_then(|it| it.parse().ok()) {
        Some(ProposalId::Rule(id)) => Some(console.sources.promotions.rule(id, snapshot).await),
        _ => None,
    };
    let (waiting, running): (Vec<_>, Vec<_>) =
        snapshot.promotions.iter().partition(|it| it.promotion.state == State::Waiting);
    html! {
        @if let Some(decided) = decided {
            (render_reading("decided", &decided, |it| {
                let (severity, state) = rule_state(it);
                html! { p class={ "alert " (severity.class()) } role="status" { strong { (state) } ": " (it.what) } }
            }))
        }
        @if waiting.is_empty() && snapshot.rules.is_empty() {
            (panel("none", "No approval is pending", html! {
                p.muted { "A request appears here as soon as a user or the controller makes it." }
                @for it in running { p { (promotion_link(it.promotion.id)) " is running: " (describe_promotion(&it.promotion)) } }
                (command("cryptorun replication approve"))
            }))
        }
        @for it in waiting { (promotion(it, snapshot, &console.user.as_str().into(), &forms)) }
        @for it in &snapshot.rules { (rule(it, snapshot, &forms)) }
        (move_scope::render(snapshot, page, dry_run.as_ref(), &forms))
    }
}

fn promotion(
    status: &PromotionStatus,
    snapshot: &NodeSnapshot,
    user: &OperatorId,
    forms: &Forms<'_>,
) -> Markup {
    let (it, id) = (&status.promotion, status.promotion.id.to_string());
    let (is_mine, is_approver) =
        (snapshot.me.waiting.contains(&it.id), snapshot.has_role(Role::Approver, it));
    let is_blocked =
        status.decision.as_ref().is_none_or(|decision| decision.blocking().next().is_some());
    let is_own = it.requester == Actor::Person(user.clone());
    let allowed = [is_mine && !is_blocked, is_approver && !is_own, is_own];
    let facts =
        status.decision.as_ref().map(|decision| Facts::of(decision, &snapshot.status).encode());
    let statement = snapshot.statement(ProposalId::Promotion(it.id));
    let loss = it.bound.loss_ceiling.describe(it.scope.tier);
    let loss_now = status.decision.as_ref().map(|decision| decision.loss.describe(it.scope.tier));
    html! {
        section.panel.warn[is_mine] id=(id) tabindex="-1" {
            h2 { span { (promotion_link(it.id)) " " (describe_promotion(it)) } (badge(DisplaySeverity::Busy, short_state(it))) }
            div.columns.even {
                div {
                    dl.fields {
                        dt { "Possible loss" }
                        dd { strong { (loss) } @if let Some(now) = loss_now.filter(|now| *now != loss) { br; "now " (now) } }
                        dt { "Reason" } dd { (reason(it)) }
                        dt { "Requested by" } dd { (it.requester) ", " (time(it.opened.wall)) }
                        dt { "Approvals" } dd { (approval_progress(it)) }
                        dt { "Expires" } dd { (time(it.expires_wall)) }
                        @if let Some(silence) = &status.silence { dt { "If unanswered" } dd { (silence) } }
                        dt { "Plan" } dd { code { (it.bound.plan.short()) } }
                    }
                    ul.findings {
                        @for change in &status.differences {
                            li { (badge(DisplaySeverity::Warn, "changed")) span { (change.change) } }
                        }
                    }
                }
                div { @if let Some(decision) = &status.decision { (evidence::render(&id, decision, &snapshot.status)) } }
            }
            @if it.approvals.contains_key(user) {
                p { (badge(DisplaySeverity::Good, "You have approved")) }
            } @else if !is_mine {
                p.muted { "You cannot approve this request: it needs the approver role for " (it.scope) " in " (it.to) "." }
            } @else if is_blocked {
                p { (badge(DisplaySeverity::Bad, "Blocked")) " It cannot be approved until its conditions pass." }
            }
            @if allowed.contains(&true) {
                (forms.form(&PageAddress::new(ViewKind::Approvals), (&id, &id), facts, statement.as_slice(), forms.decision_buttons(&id, allowed)))
            }
        }
    }
}

/// Describes the state of a rule change, such as `R-4 applied`.
pub fn rule_state(
    RuleStatus { rule, people_missing, .. }: &RuleStatus,
) -> (DisplaySeverity, String) {
    let (severity, state) = match &rule.state {
        RuleState::Waiting => (
            DisplaySeverity::Busy,
            format!("waits for {}", format_missing_approvers(*people_missing)),
        ),
        RuleState::Ended(outcome @ RuleOutcome::Applied) => {
            (DisplaySeverity::Good, outcome.to_string())
        }
        RuleState::Ended(outcome) => (DisplaySeverity::Bad, outcome.to_string()),
    };
    (severity, format!("{} {state}", rule.id))
}

fn rule(
    RuleStatus { rule, what, lost_signatures, .. }: &RuleStatus,
    snapshot: &NodeSnapshot,
    forms: &Forms<'_>,
) -> Markup {
    let statement = snapshot.statement(ProposalId::Rule(rule.id));
    let id = rule.id.to_string();
    let (is_mine, is_own) =
        (snapshot.me.rules.contains(&rule.id), snapshot.me.requested.contains(&rule.id));
    html! {
        section.panel.warn[is_mine] id=(id) tabindex="-1" {
            h2 { (id) " rule change" }
            dl.fields {
                dt { "Change" } dd { strong { (what) } }
                @if let Some(it) = statement { (roster_changes(&snapshot.roster_changes(&it.statement))) }
                dt { "Reason" } dd { (raw_reason(&rule.reason)) }
                dt { "Requested by" } dd { (rule.requester) ", " (time(rule.opened.wall)) }
                dt { "Approvals" } dd {
                    (rule.approvals.len()) " of " (rule.people_needed)
                    @if !lost_signatures.is_empty() { "; it must be signed again, because the signature of " (list(lost_signatures)) " no longer counts" }
                }
                @if let Some((_, expires)) = rule.expires { dt { "Expires" } dd { (time(expires)) } }
            }
            (forms.form(&PageAddress::new(ViewKind::Approvals), (&id, &id), None, statement.as_slice(), forms.decision_buttons(&id, [is_mine, is_mine && !is_own, is_own])))
        }
    }
}
