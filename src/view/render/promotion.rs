//! Renders promotions: as table rows, in detail, and as the terms that an approver agrees to.

use super::table::Table;
use super::text::{format_measured_ms, format_time, list, one_line, or_none};
use crate::terminal::TerminalInfo;
use cryptorun_core::model::loss::format_row_count;
use cryptorun_core::model::notify::Receipt;
use cryptorun_core::model::promotion::{
    Kind, Promotion, PromotionOutcome, State, StepRecord, StepState,
};
use cryptorun_core::model::users::format_missing_approvers;
use cryptorun_core::wire::PromotionStatus;

/// Renders the list of promotions for `replication history`.
pub fn table(promotions: &[PromotionStatus], terminal: &TerminalInfo) -> String {
    let mut table = Table::new(&[
        "ID",
        "ASKED",
        "KIND",
        "SCOPE",
        "FROM",
        "TO",
        "BY",
        "STATE",
        "WRITE PAUSE",
        "LOST",
    ])
    .text_column("REASON");
    for PromotionStatus { promotion: p, .. } in promotions {
        table.row(&[
            &p.id,
            &format_time(p.opened.wall),
            &p.kind,
            &p.scope,
            &p.from,
            &p.to,
            &p.requester,
            &short_state(p),
            &or_none(p.measured.write_pause_ms.map(format_measured_ms)),
            &or_none(p.measured.lost_rows),
            &reason(p),
        ]);
    }
    table.draw(terminal)
}

/// Explains why a promotion is a switchover, a failover or an emergency, for a request that did not specify the kind.
pub fn kind_explanation(kind: Kind) -> String {
    let why = match kind {
        Kind::Switchover => "the primary responds, so nothing is lost",
        Kind::Failover => "the primary is lost, and the possible loss is known and small",
        Kind::Emergency => "the primary is lost, and the possible loss is large, old or unknown",
    };
    format!("kind: {kind}, because {why}")
}

/// Renders the promotions that await approval, with the commands to approve them.
pub fn pending_table(promotions: &[PromotionStatus], terminal: &TerminalInfo) -> String {
    let mut table =
        Table::new(&["ID", "KIND", "SCOPE", "FROM", "TO", "BY", "MISSING", "LOSS", "EXPIRES"])
            .text_column("REASON");
    for PromotionStatus { promotion: p, people_missing, .. } in promotions {
        table.row(&[
            &p.id,
            &p.kind,
            &p.scope,
            &p.from,
            &p.to,
            &p.requester,
            &people_missing,
            &p.loss.describe(p.scope.tier),
            &format_time(p.expires_wall),
            &reason(p),
        ]);
    }
    let mut text = table.draw(terminal);
    for status in promotions {
        text.push_str(&format!("approve with: {}\n", approve_line(status)));
    }
    text
}

/// Returns the command that approves the promotion.
pub fn approve_line(status: &PromotionStatus) -> String {
    let default = || format!("cryptorun replication approve {}", status.promotion.id);
    status.approve_with.clone().unwrap_or_else(default)
}

pub fn reason(p: &Promotion) -> String {
    p.reason.as_ref().map_or("none given".to_owned(), |it| it.to_string())
}

pub fn short_state(p: &Promotion) -> String {
    match &p.state {
        State::Waiting => format!("waits for {}", format_missing_approvers(p.approvals_missing())),
        State::Running => {
            p.current_step().map_or("running".to_owned(), |record| format!("at {}", record.step))
        }
        State::Ended(outcome) => outcome.as_str().to_owned(),
    }
}

/// Describes a promotion's state in one sentence.
pub fn state(p: &Promotion) -> String {
    match &p.state {
        State::Waiting => {
            format!("{} {}, expires {}", p.id, short_state(p), format_time(p.expires_wall))
        }
        State::Running => match p.current_step() {
            Some(record) => format!("{} is running, at {}", p.id, record.step),
            None => format!("{} is running", p.id),
        },
        State::Ended(outcome) => format!("{} {}", p.id, describe_outcome(p, outcome)),
    }
}

fn describe_outcome(p: &Promotion, outcome: &PromotionOutcome) -> String {
    match outcome {
        PromotionOutcome::Done => format!("done{}{}", measurements(p), failed_steps(p)),
        PromotionOutcome::Superseded { by } => format!("superseded by {by}"),
        PromotionOutcome::Denied { by, why } => format!("denied by {by}: {}", one_line(why)),
        PromotionOutcome::Cancelled { by } => format!("cancelled by {by}"),
        PromotionOutcome::Expired => "expired: not approved in time".to_owned(),
        PromotionOutcome::RolledBack { .. } | PromotionOutcome::Void { .. } => outcome.to_string(),
    }
}

/// Lists the steps that failed after the grant, which does not undo a promotion.
fn failed_steps(p: &Promotion) -> String {
    let describe = |record: &StepRecord| match &record.state {
        StepState::Failed { why } => Some(format!(" · {} failed: {why}", record.step)),
        _ => None,
    };
    p.steps.iter().filter_map(describe).collect()
}

/// Formats the known measurements, such as ` in 0.71 s · write pause 0.39 s · lost 0`.
fn measurements(p: &Promotion) -> String {
    let mut text = String::new();
    if let Some(ms) = p.measured.move_ms {
        text.push_str(&format!(" in {}", format_measured_ms(ms)));
    }
    if let Some(ms) = p.measured.write_pause_ms {
        text.push_str(&format!(" · write pause {}", format_measured_ms(ms)));
    }
    match p.measured.lost_rows {
        Some(0) => text.push_str(" · lost 0"),
        Some(rows) => text.push_str(&format!(" · lost {}", format_row_count(p.scope.tier, rows))),
        None => text.push_str(&format!(" · loss {}", p.loss.describe(p.scope.tier))),
    }
    text
}

/// Describes the actual data loss, or names the regions that must return before the loss is known. Returns `None`
/// before the lease is granted to the new holder.
pub fn actual_loss(p: &Promotion) -> Option<String> {
    if let Some((rows, records)) = p.measured.lost_rows.zip(p.measured.lost_records) {
        return Some(format!(
            "{} in {records} records, settled",
            format_row_count(p.scope.tier, rows)
        ));
    }
    let waits = p.is_past_grant() && !p.unsealed.is_empty();
    waits.then(|| format!("not settled until {} is back", list(&p.unsealed)))
}

/// Renders one step with its status symbol, such as `✓ drain 0.21 s`.
pub fn step(record: &StepRecord) -> String {
    let took = match (record.started, record.ended) {
        (Some(from), Some(to)) => format!(" {}", format_measured_ms(to.log.since(from.log).0)),
        _ => String::new(),
    };
    let tries = match record.attempt {
        0 | 1 => String::new(),
        n => format!(" (try {n})"),
    };
    let step = record.step;
    match &record.state {
        StepState::Pending => format!("· {step}"),
        StepState::Started => format!("… {step}{tries}"),
        StepState::Done { note } if note.raw().is_empty() => format!("✓ {step}{took}{tries}"),
        StepState::Done { note } => format!("✓ {step}{took}{tries}: {note}"),
        StepState::Skipped { why } => format!("– {step}: {why}"),
        StepState::Failed { why } => format!("✗ {step}{took}{tries}: {why}"),
    }
}

/// Renders a promotion request and the terms that an approver agrees to: the plan, the maximum data loss, and the
/// results of the precondition checks.
pub fn format_approval_terms(status: &PromotionStatus) -> String {
    let p = &status.promotion;
    let mut text = format!("{} {} {} {} → {}\n", p.id, p.kind, p.scope, p.from, p.to);
    let mut field = |name: &str, value: String| text.push_str(&format!("  {name:<10}{value}\n"));
    field("asked by", format!("{}, {}: {}", p.requester, format_time(p.opened.wall), reason(p)));
    field("expires", format_time(p.expires_wall));
    field("approvals", approval_progress(p));
    field("plan", format!("{} · {}", p.bound.plan.short(), steps(p)));
    field("sinks", format!("{} of {}", p.plan.sinks_needed, list(&p.plan.sinks)));
    field("loss", format!("{}, the approved maximum", p.bound.loss_ceiling));
    for (name, verdict) in &p.bound.verdicts {
        field("bound", format!("{name} {verdict}"));
    }
    if let Some(decision) = &status.decision {
        text.push_str(&super::decision::predicates(&decision.predicates));
    }
    for d in &status.differences {
        text.push_str(&format!("  changed   {}\n", d.change));
    }
    text
}

fn steps(p: &Promotion) -> String {
    let steps: Vec<String> = p.plan.steps.iter().map(ToString::to_string).collect();
    steps.join(" · ")
}

pub fn approval_progress(p: &Promotion) -> String {
    let have = match p.approvals.is_empty() {
        true => "nobody yet".to_owned(),
        false => list(p.approvals.keys()),
    };
    let glass = if p.waived_approvals > 0 { ", by breaking glass" } else { "" };
    format!("{} of {}: {have}{glass}", p.approvals.len(), p.people_needed + p.waived_approvals)
}

/// Renders one promotion in full.
pub fn details(status: &PromotionStatus) -> String {
    let p = &status.promotion;
    let mut text = format_approval_terms(status);
    text.push_str(&format!("  {:<10}{}\n", "evidence", p.evidence.short()));
    for (who, approval) in p.approvals.iter() {
        let why = approval.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
        text.push_str(&format!("  {:<10}{who} {}{why}\n", "approved", approval.at.wall));
    }
    if let Some(at) = p.agreed {
        text.push_str(&format!("  {:<10}{}\n", "agreed", at.wall));
    }
    for record in p.steps.iter() {
        let when = record.started.map(|s| s.wall.to_string()).unwrap_or_default();
        text.push_str(&format!("  {when:<26}{}\n", step(record)));
    }
    let mut field = |name: &str, value: Option<String>| {
        if let Some(value) = value {
            text.push_str(&format!("  {name:<10}{value}\n"));
        }
    };
    for receipt in &status.rung {
        field("notified", Some(receipt_line(receipt)));
    }
    field("silence", status.silence.as_ref().map(ToString::to_string));
    field("token", p.token.map(|t| t.to_string()));
    field("holder", p.candidate.as_ref().map(ToString::to_string));
    field("barrier", p.barrier.map(|b| b.to_string()));
    field("start", p.start.map(|s| s.to_string()));
    field("unsealed", (!p.unsealed.is_empty()).then(|| list(&p.unsealed)));
    field("loss", Some(p.loss.describe(p.scope.tier)));
    field("lost", actual_loss(p));
    let pause = p.measured.write_pause_ms.map(format_measured_ms);
    field("pause", pause.map(|span| format!("{span} without writes")));
    field("moved in", p.measured.move_ms.map(format_measured_ms));
    field("ended", p.ended.map(|at| at.wall.to_string()));
    text.push_str(&format!("{}\n", state(p)));
    if status.people_missing > 0 && p.is_open() {
        text.push_str(&format!("approve with: {}\n", approve_line(status)));
    }
    text
}

/// Renders the delivery record of one notification: its time, the driver that sent it, and what it announced.
fn receipt_line(receipt: &Receipt) -> String {
    let (driver, event) = (&receipt.call.driver, receipt.call.notice.event);
    let failed = receipt.failed.as_ref().map(|why| format!(", not taken: {why}"));
    format!("{} {driver}: {event}{}", receipt.at.wall, failed.unwrap_or_default())
}
