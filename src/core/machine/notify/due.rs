//! Derives the current notifications, the drivers that each one goes to, and the deliveries that are still due.

use super::authority::authority_notices;
use super::incidents::{as_follow_up, incident_notices};
use super::isolation::isolation_notices;
use super::removed_drivers::removal_notices;
use super::rule_changes::{awaits_requester, rule_change_notices};
use crate::machine::{Machine, needs_own_page, shares_lost_region_page, traffic};
use crate::model::break_glass::BrokenGlass;
use crate::model::drill::Drill;
use crate::model::incident::is_automatic_failover;
use crate::model::notify::{
    Audience, CallKey, NOTICE_AGE_MAX, Notice, NoticeEvent, NoticeKey, Notify, PendingDelivery,
    Receipt,
};
use crate::model::promotion::{Promotion, PromotionOutcome, Reason, State};
use crate::model::schedule::Scheduled;
use crate::model::scope::Tier;
use crate::model::statement::ProposalId;
use crate::model::users::format_missing_approvers;
use crate::types::name::Name;
use crate::types::time::{Millis, Stamp};

/// All escalation levels are notified when a request has this much time left, or a third of its lifetime if that is
/// less.
const EXPIRES_SOON: Millis = Millis::mins(5);
/// A pause that lasts this long causes a notification, because it may have been forgotten.
const LONG_PAUSE: Millis = Millis::mins(60);

/// Returns all current notices, delivered or not.
pub fn notices(machine: &Machine) -> Vec<Notice> {
    recent_notices(machine, machine.recent_promotions(NOTICE_AGE_MAX))
}

fn recent_notices(machine: &Machine, promotions: Vec<&Promotion>) -> Vec<Notice> {
    let (now, mut found) = (machine.now(), all_notices(machine, promotions));
    found.retain(|notice| now.log.since(notice.at.log) < NOTICE_AGE_MAX);
    found
}

/// Returns the current notices, including those that are older than [`NOTICE_AGE_MAX`] but whose condition persists.
pub(super) fn all_notices(machine: &Machine, promotions: Vec<&Promotion>) -> Vec<Notice> {
    let now = machine.now();
    let mut found = Vec::new();
    for promotion in promotions {
        let last = promotion.ended.unwrap_or(now);
        if now.log.since(last.log) < NOTICE_AGE_MAX {
            let shares_page =
                shares_lost_region_page(machine, promotion) && !needs_own_page(machine, promotion);
            let own = promotion_notices(machine, promotion).into_iter();
            found.extend(own.filter(|it| !(shares_page && it.key.event == NoticeEvent::Asked)));
        }
    }
    found.extend(machine.open_promotions().filter_map(|it| overdue_notice(machine, it)));
    found.extend(machine.incidents().values().flat_map(|record| incident_notices(machine, record)));
    found.extend(rule_change_notices(machine));
    found.extend(authority_notices(machine));
    found.extend(machine.schedule().values().filter_map(missed_switchover_notice));
    found.extend(machine.drills().values().filter_map(failed_drill_notice));
    found.extend(machine.unreviewed_break_glass().values().map(break_glass_notice));
    found.extend(machine.regions().values().flat_map(|it| isolation_notices(machine, it)));
    for (id, scope) in machine.scopes() {
        let Some(pause) = &scope.pause else { continue };
        let lasting = now.log.since(pause.at.log);
        if lasting >= LONG_PAUSE {
            let key = NoticeKey::new(id, NoticeEvent::LongPause, pause.at.log);
            let text = format!(
                "{id} has been paused for {lasting} by {}, until {}: {}",
                pause.owner,
                pause.until_wall,
                pause.reason.raw()
            );
            let at = now.earlier(Millis(lasting.0 - LONG_PAUSE.0));
            found.push(Notice { scope: Some(id.clone()), ..Notice::new(key, at, text) });
        }
    }
    found
}

fn overdue_notice(machine: &Machine, promotion: &Promotion) -> Option<Notice> {
    let (now, Promotion { id, scope, to, .. }) = (machine.now(), promotion);
    let (step, due) = promotion.overdue(now.log, machine.session_expiry())?;
    let key = NoticeKey::new(id, NoticeEvent::Overdue, due);
    let text = format!("{id} of {scope} to {to}: step {step} has missed its deadline");
    let message =
        Notice::new(key, now.earlier(now.log.since(due)), text).urgent(Audience::Escalating);
    let command = Some(format!("cryptorun replication history {id}"));
    Some(Notice { scope: Some(scope.clone()), command, ..message.with_own_pager_key() })
}

/// Returns the notice about a scheduled switchover that was missed.
fn missed_switchover_notice(it: &Scheduled) -> Option<Notice> {
    let missed = it.missed?;
    let key = NoticeKey::new(it.rule, NoticeEvent::Ended, missed.log);
    let text = format!("{}: {} did not go to {} at {}", it.rule, it.scope, it.to, it.at);
    let command =
        format!("cryptorun replication switchover --tier {} --to {}", it.scope.tier, it.to);
    let message = Notice::new(key, missed, text).with_own_pager_key().urgent(Audience::FirstLevel);
    Some(Notice { scope: Some(it.scope.clone()), command: Some(command), ..message })
}

/// Returns the notice about a drill that failed. It does not page; any effect on readers does so by itself.
fn failed_drill_notice(drill: &Drill) -> Option<Notice> {
    let (report, scope) = (drill.failed.as_ref()?, &drill.plan.scope);
    let key = NoticeKey::new(drill.rule, NoticeEvent::Ended, report.ended.log);
    let text = format!("{}: the drill of {scope} {}", drill.rule, report.verdict());
    let command =
        report.moves.first().map(|it| format!("cryptorun replication history {}", it.promotion));
    Some(Notice { scope: Some(scope.clone()), command, ..Notice::new(key, report.ended, text) })
}

/// Returns the notice about a break-glass promotion, which goes to all escalation levels at once.
fn break_glass_notice(glass: &BrokenGlass) -> Notice {
    let id = glass.promotion;
    let key = NoticeKey::new(id, NoticeEvent::Alone, glass.at.log);
    let text = format!("{id} was a break-glass promotion by {}: {}", glass.by, glass.reason.raw());
    let command = Some(format!("cryptorun replication review {id}"));
    // Use a separate alert, so that the end of the promotion does not resolve the break-glass alert.
    let notice = Notice::new(key, glass.at, text).with_alert(format!("{id}/alone"));
    Notice { command, ..notice.urgent(Audience::AllLevels) }
}

fn promotion_notices(machine: &Machine, p: &Promotion) -> Vec<Notice> {
    let now = machine.now();
    if p.is_preapproved() && p.state != State::Waiting && !p.was_rolled_back() {
        return Vec::new(); // A pre-approved switchover needs no notice unless it is rolled back.
    }
    let what = format!("{} {} {} {} → {}", p.id, p.kind, p.scope, p.from, p.to);
    let make = |event, at: Stamp, text: String| Notice {
        scope: Some(p.scope.clone()),
        ..Notice::new(NoticeKey::new(p.id, event, at.log), at, text)
    };
    let mut found = Vec::new();
    // Skip the approvals that were given with the request.
    for (who, approval) in p.approvals.iter().filter(|(_, a)| a.at.log > p.opened.log) {
        found.push(make(NoticeEvent::Approved, approval.at, format!("{what}: {who} approved it")));
    }
    let soon = Millis(EXPIRES_SOON.0.min(p.expires_log.since(p.opened.log).0 / 3));
    let mut resolutions = Vec::new();
    match &p.state {
        State::Waiting
            if awaits_requester(machine, ProposalId::Promotion(p.id), &p.requester, p.opened) => {}
        State::Waiting => {
            let missing = p.approvals_missing();
            let reason = p.reason.as_ref().map_or("none given".to_owned(), Reason::raw);
            let people = format_missing_approvers(missing);
            let waits = Notice {
                loss: Some(p.loss.describe(p.scope.tier)),
                command: Some(format!("cryptorun replication approve {}", p.id)),
                link: machine.approval_link(ProposalId::Promotion(p.id)),
                until: Some(p.expires_wall),
                ..make(NoticeEvent::Asked, p.opened, String::new())
            };
            let request_text = format!(
                "{what} waits for {people} to approve it; the requester's reason: {reason}"
            );
            found.push(
                Notice { summary: request_text, ..waits.clone() }.urgent(Audience::Escalating),
            );
            let left = p.expires_log.since(now.log);
            if left <= soon {
                let expiring =
                    format!("{what} expires at {}, and waits for {people}", p.expires_wall);
                let at = now.earlier(Millis(soon.0 - left.0));
                let key = NoticeKey { event: NoticeEvent::Expiring, ..waits.key.clone() };
                let message = Notice { key, at, summary: expiring, ..waits };
                found.push(message.with_own_pager_key().urgent(Audience::AllLevels));
                let text = format!("a reminder of {} replaces this alert", p.id);
                resolutions.push(Notice::pager_resolution(p.id, at, text));
            }
        }
        State::Running => {}
        State::Ended(outcome) => {
            let message = make(
                NoticeEvent::Ended,
                p.ended.unwrap_or(p.opened),
                format!("{what}: {}", describe_outcome(p, outcome)),
            );
            let resolve = |key| Notice::pager_resolution(key, message.at, message.summary.clone());
            if p.expires_log.since(message.at.log) <= soon {
                resolutions.push(resolve(NoticeEvent::Expiring.pager_key(p.id)));
            }
            if p.was_rolled_back()
                || *outcome == PromotionOutcome::Expired
                || matches!(outcome, PromotionOutcome::Void { .. }) && !is_automatic_failover(p)
            {
                resolutions.push(resolve(message.pager_key.clone()));
            }
            found.push(match outcome {
                // The controller tries again, and no reader waits for a hot scope.
                PromotionOutcome::RolledBack { .. }
                    if p.scope.tier == Tier::Hot && p.approvals.is_empty() =>
                {
                    message
                }
                PromotionOutcome::RolledBack { .. } => Notice {
                    command: Some(format!("cryptorun replication history {}", p.id)),
                    ..message.with_own_pager_key().urgent(Audience::FirstLevel)
                },
                PromotionOutcome::Void { .. } | PromotionOutcome::Expired => {
                    message.with_own_pager_key().urgent(Audience::FirstLevel)
                }
                PromotionOutcome::Done
                | PromotionOutcome::Superseded { .. }
                | PromotionOutcome::Denied { .. }
                | PromotionOutcome::Cancelled { .. } => Notice { resolves: true, ..message },
            });
        }
    }
    found.into_iter().map(|notice| as_follow_up(machine, p, notice)).chain(resolutions).collect()
}

fn describe_outcome(promotion: &Promotion, outcome: &PromotionOutcome) -> String {
    match outcome {
        PromotionOutcome::RolledBack { why } => {
            format!("rolled back, so the scope stays assigned to {}: {}", promotion.from, why)
        }
        void @ PromotionOutcome::Void { .. } => void.to_string(),
        other => other.as_str().to_owned(),
    }
}

/// Returns the deliveries of notices to drivers that are still due, in the order of their events.
pub fn due_deliveries(machine: &Machine) -> Vec<PendingDelivery> {
    due_deliveries_for_promotions(machine, machine.promotions_to_notify())
}

/// Returns the same due deliveries as [`due_deliveries`], but considers only the given promotions.
pub(crate) fn due_deliveries_for_promotions(
    machine: &Machine,
    promotions: Vec<&Promotion>,
) -> Vec<PendingDelivery> {
    let Some(cluster) = machine.cluster() else { return Vec::new() };
    let notify = &cluster.config.notify;
    let mut due: Vec<PendingDelivery> = traffic::due_traffic_deliveries(machine).collect();
    let notices =
        if notify.drivers.is_empty() { Vec::new() } else { recent_notices(machine, promotions) };
    let escalated = notices.iter().flat_map(|notice| {
        let call = |driver| PendingDelivery { notice: notice.clone(), driver, failed: None };
        escalated_drivers(machine, notify, notice).into_iter().map(call)
    });
    for call in escalated.chain(removal_notices(machine)) {
        match machine.receipts().get(&call.key()) {
            None => due.push(call),
            Some(Receipt { failed: None, .. }) => {}
            Some(Receipt { failed, .. }) => {
                due.push(PendingDelivery { failed: failed.clone(), ..call })
            }
        }
    }
    due.sort_by_key(|call| call.notice.at.log);
    due
}

/// Returns whether all notices about an ended promotion were delivered to their drivers. No more deliveries are due
/// unless the configured drivers change.
pub(crate) fn is_delivered(machine: &Machine, promotion: &Promotion) -> bool {
    let Some(cluster) = machine.cluster() else { return false };
    promotion_notices(machine, promotion).iter().all(|notice| {
        let mut drivers = escalated_drivers(machine, &cluster.config.notify, notice).into_iter();
        drivers.all(|driver| {
            is_call_delivered(machine, &CallKey { notice: notice.key.clone(), driver })
        })
    })
}

pub(super) fn is_call_delivered(machine: &Machine, call: &CallKey) -> bool {
    machine.receipts().get(call).is_some_and(|receipt| receipt.failed.is_none())
}

/// Returns the distinct drivers to which a notice has escalated so far.
pub(super) fn escalated_drivers(machine: &Machine, notify: &Notify, notice: &Notice) -> Vec<Name> {
    let lasting = machine.now().log.since(notice.at.log);
    let mut found: Vec<Name> = Vec::new();
    let mut all_failed = true;
    for (place, level) in notify.ladder.iter().enumerate() {
        let due = match notice.audience {
            Audience::AllLevels => true,
            Audience::NoLevel => false,
            _ if place == 0 => true,
            Audience::Within(span) => all_failed || span >= level.after,
            Audience::FirstLevel => all_failed,
            Audience::Escalating => all_failed || lasting >= level.after,
        };
        if !due {
            break;
        }
        for driver in &level.ring {
            if !found.contains(driver) {
                found.push(driver.clone());
            }
        }
        let failed = |driver: &Name| {
            let call = CallKey { notice: notice.key.clone(), driver: driver.clone() };
            machine.receipts().get(&call).is_some_and(|receipt| receipt.failed.is_some())
        };
        all_failed = found.iter().all(failed);
    }
    // Any driver that keeps alerts may have received the page, and resolving an alert that is not open is harmless.
    for (name, driver) in notify.drivers.iter().filter(|_| notice.resolves) {
        if driver.way.keeps_alerts() && !found.contains(name) {
            found.push(name.clone());
        }
    }
    found
}
