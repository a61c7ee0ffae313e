//! The notices of rule changes: requests for approval, recoveries from lost keys, and changes of the roster.

use crate::machine::Machine;
use crate::model::notify::{Audience, NOTICE_AGE_MAX, Notice, NoticeEvent, NoticeKey};
use crate::model::roster::change::RosterChange;
use crate::model::rules::{RuleChange, RuleDiff, RuleOutcome, RuleState};
use crate::model::statement::{ProposalId, Purpose, Statement};
use crate::model::users::{Actor, Role, format_missing_approvers};
use crate::types::name::Name;
use crate::types::text::comma_list;
use crate::types::time::{Millis, Stamp};

/// How long a requester whose signature suffices has to sign before other approvers are paged.
const SIGNING_GRACE: Millis = Millis::mins(5);
/// How long a request waits for its requester's own signature, so that its notice says how many others must sign.
const OWN_SIGNATURE_GRACE: Millis = Millis::secs(10);
/// How often a waiting recovery pages again.
const RECOVERY_REMINDER_INTERVAL: Millis = Millis::days(1);

/// Returns the current notices of all rule changes.
pub(super) fn rule_change_notices(machine: &Machine) -> Vec<Notice> {
    let now = machine.now();
    let mut found: Vec<Notice> = machine
        .pending_recoveries()
        .flat_map(|(rule, due)| recovery_notices(machine, rule, due))
        .collect();
    for rule in machine.rules().values() {
        if rule.is_open() {
            found.extend(approval_page(machine, rule));
        } else if let Some(ended) = rule.ended.filter(|at| now.log.since(at.log) < NOTICE_AGE_MAX) {
            found.extend(resolutions(rule, ended));
            found.extend(roster_notice(machine, rule, ended));
        }
    }
    found
}

/// Returns whether a request is new, and its requester is about to sign it.
pub(super) fn awaits_requester(
    machine: &Machine,
    request: ProposalId,
    requester: &Actor,
    opened: Stamp,
) -> bool {
    machine.now().log.since(opened.log) < OWN_SIGNATURE_GRACE
        && may_sign(machine, request, requester)
}

fn may_sign(machine: &Machine, request: ProposalId, actor: &Actor) -> bool {
    matches!(actor, Actor::Person(user) if !machine.usable_keys(user, request, Purpose::Approve).is_empty())
}

/// Returns the page for a rule change that waits for approval. A recovery has its own.
fn approval_page(machine: &Machine, rule: &RuleChange) -> Option<Notice> {
    let (now, id, request) = (machine.now(), rule.id, ProposalId::Rule(rule.id));
    // No other user can sign a suspension.
    if rule.change.is_recovery()
        || matches!(rule.change, RuleDiff::Roster(RosterChange::Suspend { .. }))
        || awaits_requester(machine, request, &rule.requester, rule.opened)
    {
        return None;
    }
    let needs_only_requester =
        rule.people_needed == 1 && may_sign(machine, request, &rule.requester);
    let at = match needs_only_requester {
        true => now.earlier(Millis(now.log.since(rule.opened.log).0.checked_sub(SIGNING_GRACE.0)?)),
        false => rule.opened,
    };
    let people = format_missing_approvers(rule.approvals_missing());
    let key = NoticeKey::new(id, NoticeEvent::Asked, rule.opened.log);
    let text = format!("{id} waits for {people}: {}: {}", rule.change, reason(rule));
    let notice = Notice {
        command: Some(format!("cryptorun replication approve {id}")),
        link: machine.approval_link(request),
        until: rule.expires.map(|(_, wall)| wall),
        ..Notice::new(key, at, text)
    };
    Some(if rule.change.is_routine() { notice } else { notice.urgent(Audience::Escalating) })
}

/// Returns the latest page for a waiting recovery, and the resolution of the one before. Each reminder is a new notice,
/// so that it is neither too old to be sent nor already delivered.
///
/// It has no approval link, because it asks users to check for an impostor.
fn recovery_notices(machine: &Machine, rule: &RuleChange, due: Stamp) -> Vec<Notice> {
    let now = machine.now();
    let RuleChange { id, change, requester, opened, .. } = rule;
    let waited = now.log.since(opened.log).0;
    let offset = Millis(waited - waited % RECOVERY_REMINDER_INTERVAL.0);
    let at = Stamp { log: opened.log + offset, wall: opened.wall + offset };
    let is_signed = machine.lost_signers(ProposalId::Rule(*id)).is_empty();
    let condition = if is_signed { "" } else { "must be signed again, and then " };
    let text = format!(
        "{id} {condition}takes effect at {} unless an approver denies it: {change}; requested by {requester}: {}",
        due.wall,
        reason(rule)
    );
    let notice = Notice::new(NoticeKey::new(id, NoticeEvent::Recovery, at.log), at, text);
    let reminders = reminders_until(rule, now);
    let page = Notice {
        command: Some(format!("cryptorun replication deny {id}")),
        until: Some(due.wall),
        pager_key: pager_key(rule, reminders),
        ..notice.urgent(Audience::AllLevels)
    };
    let replaced = reminders.checked_sub(1).map(|before| {
        Notice::pager_resolution(
            pager_key(rule, before),
            at,
            format!("a reminder of {id} replaces this alert"),
        )
    });
    [page].into_iter().chain(replaced).collect()
}

fn reminders_until(rule: &RuleChange, at: Stamp) -> u64 {
    let days = at.log.since(rule.opened.log).0 / RECOVERY_REMINDER_INTERVAL.0;
    if rule.change.is_recovery() { days } else { 0 }
}

fn pager_key(rule: &RuleChange, reminders: u64) -> Name {
    match reminders {
        0 => Name::new(rule.id.to_string()),
        number => Name::new(format!("{}/reminder-{number}", rule.id)),
    }
}

/// Returns the notices that only resolve a rule change's alert. A recovery may end just before its next reminder is sent.
fn resolutions(rule: &RuleChange, ended: Stamp) -> impl Iterator<Item = Notice> {
    let last = reminders_until(rule, ended);
    (last.saturating_sub(1)..=last).map(move |number| {
        let text = format!("{} no longer waits for approval", rule.id);
        Notice::pager_resolution(pager_key(rule, number), ended, text)
    })
}

/// Returns the notice that a rule change has added an entry to the roster, if it has.
fn roster_notice(machine: &Machine, rule: &RuleChange, ended: Stamp) -> Option<Notice> {
    let roster = machine.roster().filter(|_| has_changed_roster(machine, rule))?;
    let id = rule.id;
    let signers = match rule.approvals.is_empty() {
        true => "no user".to_owned(),
        false => comma_list(rule.approvals.keys()),
    };
    let text = format!("{id} changed the roster: {}; signed by {signers}", rule.change);
    let notice = Notice {
        command: Some("cryptorun roster show".to_owned()),
        // Use a separate alert, so that the end of the rule change does not resolve it.
        ..Notice::new(NoticeKey::new(id, NoticeEvent::RosterChanged, ended.log), ended, text)
            .with_alert(format!("{id}/roster"))
    };
    let is_needed_approver = |user| {
        roster.is_suspended(user)
            && roster.approvers_missing() > 0
            && roster.users.get(user).is_some_and(|it| it.roles.has_global_role(Role::Approver))
    };
    Some(match &rule.change {
        RuleDiff::Roster(RosterChange::Recover { .. }) => notice.urgent(Audience::AllLevels),
        RuleDiff::Roster(RosterChange::Suspend { user }) if is_needed_approver(user) => Notice {
            summary: format!("{}; too few approvers are left to approve a request", notice.summary),
            ..notice.urgent(Audience::AllLevels)
        },
        _ => notice,
    })
}

fn has_changed_roster(machine: &Machine, rule: &RuleChange) -> bool {
    // After an adoption or a restore, the roster also holds the ids of earlier rule changes.
    let is_of_rule = |statement: &Statement| {
        statement.parse("request") == Some(rule.id)
            && machine.cluster().is_some_and(|cluster| {
                statement.parse("incarnation") == Some(cluster.incarnation)
                    && statement
                        .get("cluster")
                        .is_some_and(|it| it.ends_with(&cluster.id.to_string()))
            })
    };
    rule.state == RuleState::Ended(RuleOutcome::Applied)
        && (matches!(rule.change, RuleDiff::Roster(_))
            || machine.roster_chain().entries().any(|it| is_of_rule(&it.record.signed.statement)))
}

fn reason(rule: &RuleChange) -> &str {
    rule.reason.as_ref().map_or("no reason given", |it| it.raw())
}
