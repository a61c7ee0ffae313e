//! Builds the API's views of promotions and dry runs.

use super::can_approve;
use crate::caller::Caller;
use cryptorun_core::machine::Machine;
use cryptorun_core::machine::decide::{MoveRequest, decide};
use cryptorun_core::machine::silence::Silence;
use cryptorun_core::model::decision::Decision;
use cryptorun_core::model::notify::Receipt;
use cryptorun_core::model::promotion::{Kind, Promotion, State};
use cryptorun_core::model::refusal::Refusal;
use cryptorun_core::types::link_stats::Reach;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{DryRun, PromotionStatus};

/// Returns a promotion's status: its current decision, the number of missing approvals, and the conditions that have
/// changed since it was requested.
pub fn promotion_status(
    machine: &Machine,
    promotion: &Promotion,
    caller: &Caller,
) -> PromotionStatus {
    let waiting = promotion.state == State::Waiting;
    let by = caller.operator().filter(|_| can_approve(machine, promotion, caller)).cloned();
    let ask = MoveRequest {
        kind: promotion.kind,
        scope: promotion.scope.clone(),
        to: promotion.to.clone(),
        by: by.into(),
        promotion: Some(promotion.id),
    };
    let decision = promotion.is_open().then(|| decide(machine, &ask).ok()).flatten();
    let differences = match &decision {
        Some(decision) if waiting => promotion.bound.differences(&machine.approval_terms(decision)),
        _ => Vec::new(),
    };
    PromotionStatus {
        people_missing: if waiting { promotion.approvals_missing() } else { 0 },
        approve_with: waiting.then(|| format!("cryptorun replication approve {}", promotion.id)),
        decision,
        differences,
        silence: Silence::of(machine, promotion),
        rung: receipts_for(machine, promotion),
        needs_review: machine.unreviewed_break_glass().contains_key(&promotion.id),
        promotion: promotion.clone(),
    }
}

/// Returns the recorded result of each notification about the promotion, including failures, oldest first.
fn receipts_for(machine: &Machine, promotion: &Promotion) -> Vec<Receipt> {
    let subject = promotion.id.to_string();
    let about = |receipt: &&Receipt| receipt.call.notice.subject == subject;
    let mut found: Vec<Receipt> = machine.receipts().values().filter(about).cloned().collect();
    found.sort_by_key(|receipt| receipt.at.log);
    found
}

/// Builds the response to a dry run. `refusal` is the refusal that the real request would get.
pub fn dry_run(machine: &Machine, decision: Decision, refusal: Option<Refusal>) -> DryRun {
    DryRun {
        executed: false,
        kind: decision.kind,
        plan: decision.plan.clone(),
        plan_hash: decision.plan.hash(),
        refusal: refusal.map(|refusal| refusal.to_string()),
        people_needed: decision.people.0,
        write_pause: write_pause(machine, &decision),
        decision,
    }
}

/// Estimates how long writes pause during a switchover: three round trips between the two regions (for the stop,
/// barrier and handover steps), plus a few fsyncs. Returns zero for other kinds of promotion, where writes have already
/// stopped.
fn write_pause(machine: &Machine, decision: &Decision) -> Millis {
    const FSYNC_ALLOWANCE: Millis = Millis(100);
    if decision.kind != Kind::Switchover {
        return Millis::ZERO;
    }
    let path = machine
        .regions()
        .get(&decision.from)
        .and_then(|region| region.report.control.get(&decision.to));
    let rtt_ms = match path.map(|path| path.reach) {
        Some(Reach::Up { rtt_us }) => rtt_us.div_ceil(1000),
        Some(Reach::Down { .. }) | None => 0,
    };
    Millis(FSYNC_ALLOWANCE.0 + rtt_ms * 3)
}
