//! The promotions page: one promotion's timeline, and the list of recent promotions.

use super::widgets::DisplaySeverity::{Bad, Busy, Good, Neutral, Warn};
use super::widgets::{
    DisplaySeverity, badge, command, describe_promotion, panel, promotion_link, render_reading,
    table, time, time_of_day,
};
use super::{charts, incidents};
use crate::monitor::NodeSnapshot;
use crate::page::{PageAddress, ViewKind};
use crate::sources::promotions::PromotionSource;
use cryptorun_core::model::promotion::{
    Promotion, PromotionId, PromotionOutcome, State, StepRecord, StepState,
};
use cryptorun_core::model::users::format_missing_approvers;
use cryptorun_core::types::time::{LogTime, WallTime};
use cryptorun_core::wire::PromotionStatus;
use cryptorun_view::render::promotion::{
    actual_loss, approval_progress, reason, short_state, state,
};
use cryptorun_view::render::text::{format_measured_ms, list, or_none};
use maud::{Markup, html};

/// Shows the named promotion, or else the newest.
pub async fn render(
    source: &PromotionSource,
    snapshot: &NodeSnapshot,
    page: &PageAddress,
) -> Markup {
    let recent = source.recent(snapshot).await;
    let newest = recent.value.as_ref().and_then(|all| all.first()).map(|it| it.promotion.id);
    let open = |id: PromotionId| snapshot.promotions.iter().find(|it| it.promotion.id == id);
    let details = match page.get("id").map(str::parse::<PromotionId>).or(newest.map(Ok)) {
        Some(Ok(id)) => match open(id) {
            Some(status) => details(status, snapshot),
            None => render_reading("ended", &source.ended(id, snapshot).await, |it| {
                details(it, snapshot)
            }),
        },
        Some(Err(error)) => html! { p.alert.warn { (error) } },
        None => html! {},
    };
    let recent_list = render_reading("recent-list", &recent, |all| match all.is_empty() {
        true => {
            html! { p.muted { "No scope has been moved yet. " a href="./approvals#move" { "Plan a switchover" } } }
        }
        false => {
            let rows = all.iter().map(|it| row(&open(it.promotion.id).unwrap_or(it).promotion));
            table("promotions", &["Id", "Requested", "Move", "By", "State", "Write pause"], rows)
        }
    });
    let shown = page.get("id").and_then(|it| it.parse().ok()).or(newest);
    let is_other = |it: &&PromotionStatus| {
        it.promotion.state == State::Waiting && Some(it.promotion.id) != shown
    };
    let waiting: Vec<_> = snapshot.promotions.iter().filter(is_other).collect();
    html! {
        @if !waiting.is_empty() {
            section.panel.warn #waiting {
                h2 { "Not finished: " (list(waiting.iter().map(|it| it.promotion.id))) " still waiting" }
                @for it in waiting { (incidents::request(it, snapshot, snapshot.me.waiting.contains(&it.promotion.id))) }
            }
        }
        div #details { (details) }
        (panel("recent", "Recent promotions", html! { (recent_list) (command("cryptorun replication history")) }))
    }
}

fn row(it: &Promotion) -> Vec<Markup> {
    vec![
        promotion_link(it.id),
        time(it.opened.wall),
        describe_promotion(it),
        html! { (it.requester) },
        state_badge(it),
        html! { (write_pause(it)) },
    ]
}

/// Formats how long writes were paused during a promotion. Releases before 0.4.0 did not record this time if the
/// lease holder was lost.
fn write_pause(promotion: &Promotion) -> String {
    match promotion.measured.write_pause_ms {
        None if promotion.measured.move_ms.is_some() => "not measured".to_owned(),
        pause => or_none(pause.map(format_measured_ms)),
    }
}

fn state_badge(promotion: &Promotion) -> Markup {
    let severity = match promotion.state {
        State::Waiting | State::Running => Busy,
        State::Ended(PromotionOutcome::Done) => Good,
        State::Ended(PromotionOutcome::RolledBack { .. }) => Bad,
        State::Ended(PromotionOutcome::Expired | PromotionOutcome::Void { .. }) => Warn,
        State::Ended(_) => Neutral,
    };
    html! { (badge(severity, short_state(promotion))) @if promotion.waived_approvals > 0 { " " (badge(Bad, "broke glass")) } }
}

fn details(status: &PromotionStatus, snapshot: &NodeSnapshot) -> Markup {
    let it = &status.promotion;
    let figure = |name: &str, value: String| html! { div { dt { (name) } dd { (value) } } };
    html! {
        section.panel id=(it.id) {
            h2 { span { (it.id) " " (describe_promotion(it)) } (state_badge(it)) }
            div.request {
                p #state aria-live="polite" { (state(it)) }
                @if snapshot.me.waiting.contains(&it.id) { a.button.primary href={ "./approvals#" (it.id) } { "Review " (it.id) } }
            }
            @if it.waived_approvals > 0 {
                p.alert.bad #glass {
                    "This move broke glass: it went ahead without " (format_missing_approvers(it.waived_approvals)) ". "
                    @if status.needs_review { "Another user must review it: " code { "cryptorun replication review " (it.id) } } @else { "It has been reviewed." }
                }
            }
            dl.figures {
                (figure("Write pause", write_pause(it)))
                (figure("Moved in", or_none(it.measured.move_ms.map(format_measured_ms))))
                (figure("Approvals", approval_progress(it)))
                @match actual_loss(it) {
                    Some(lost) => (figure("Lost", lost)),
                    None => (figure("Possible loss", it.loss.describe(it.scope.tier))),
                }
            }
            (timeline(status, snapshot.status.at.now))
            p #entries { a href=(PageAddress::new(ViewKind::Audit).with("search", it.id).link()) { "Audit entries of " (it.id) } }
            (command(format_args!("cryptorun replication history {}", it.id)))
        }
    }
}

fn timeline(status: &PromotionStatus, now: LogTime) -> Markup {
    let it = &status.promotion;
    let mut events =
        vec![(it.opened.wall, Good, "requested", format!("by {}: {}", it.requester, reason(it)))];
    for (user, approval) in it.approvals.iter() {
        let reason =
            approval.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
        events.push((
            approval.at.wall,
            if it.waived_approvals > 0 { Warn } else { Good },
            "approved",
            format!("by {user}{reason}"),
        ));
    }
    for receipt in
        status.rung.iter().filter(|receipt| it.agreed.is_none_or(|at| receipt.at.wall < at.wall))
    {
        events.push(match &receipt.failed {
            None => (receipt.at.wall, Good, "notified", receipt.call.driver.to_string()),
            Some(cause) => {
                (receipt.at.wall, Warn, "not notified", format!("{}: {cause}", receipt.call.driver))
            }
        });
    }
    events.sort_by_key(|(at, ..)| *at);
    // The timeline's bars begin at the last approval, because the wait for approval would dwarf the durations of the
    // promotion's steps.
    let period = it.agreed.map(|at| (at.log, it.ended.map_or(now, |at| at.log)));
    html! {
        ol.timeline {
            @for (at, severity, name, note) in events { (entry(Some(at), severity, name, html! { (note) }, html! {})) }
            @for record in it.steps.iter().filter(|record| it.is_open() || record.state != StepState::Pending) { (step(record, period)) }
        }
    }
}

fn step(record: &StepRecord, period: Option<(LogTime, LogTime)>) -> Markup {
    let (severity, label, note) = match &record.state {
        StepState::Pending => (Neutral, "pending", String::new()),
        StepState::Started => (Busy, "running", String::new()),
        StepState::Done { note } => (Good, "done", note.to_string()),
        StepState::Skipped { why } => (Neutral, "skipped", why.to_string()),
        StepState::Failed { why } => (Bad, "failed", why.to_string()),
    };
    let bar = record.started.zip(period).map_or(html! {}, |(started, (first, last))| {
        let (from, to) = (started.log, record.ended.map_or(last, |at| at.log));
        html! { (charts::bar(from.since(first).0, to.since(from).0, last.since(first).0)) span { (to.since(from)) } }
    });
    let note = html! { (label) @if record.attempt > 1 { " (try " (record.attempt) ")" } @if !note.is_empty() { ": " (note) } };
    entry(
        record.started.or(record.ended).map(|at| at.wall),
        severity,
        record.step.as_str(),
        note,
        bar,
    )
}

fn entry(
    at: Option<WallTime>,
    severity: DisplaySeverity,
    name: &str,
    note: Markup,
    duration: Markup,
) -> Markup {
    html! {
        li class=(severity.class()) {
            span.sign aria-hidden="true" { (severity.icon()) }
            strong { (name) }
            span.when { @if let Some(at) = at { (time_of_day(at)) (format!(".{:03}", at.0 % 1000)) } }
            span.note { (note) }
            span.duration { (duration) }
        }
    }
}
