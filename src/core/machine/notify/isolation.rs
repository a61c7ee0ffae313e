//! The notices about a region that is cut off.

use super::incidents::current_page;
use crate::machine::{Machine, shares_lost_region_page};
use crate::model::diagnosis::IncidentCause;
use crate::model::notify::{Audience, ISOLATION_CRITICAL_AFTER, Notice, NoticeEvent, NoticeKey};
use crate::model::promotion::Promotion;
use crate::model::report::RegionRecord;
use crate::model::statement::ProposalId;
use crate::types::region::{Link, RegionName};

pub(super) fn isolation_notices(machine: &Machine, region: &RegionRecord) -> Vec<Notice> {
    let (now, name) = (machine.now(), &region.name);
    let Link::Isolated { since } = region.link else { return Vec::new() };
    if machine.silencing_drain(name).is_some() {
        return Vec::new(); // The user who drained the region expects it to be cut off.
    }
    let key = |event| NoticeKey { subject: name.0.clone(), event, at: since };
    let stamp = |at| now.earlier(now.log.since(at));
    let last_report = stamp(region.reported_at.unwrap_or(since).min(since));
    let text = format!("{name} is cut off from the others since {}", last_report.wall);
    let mut notice = Notice::new(key(NoticeEvent::Isolated), stamp(since), text);
    if machine.scopes().values().all(|it| !it.policy.members.contains(name)) {
        return vec![notice]; // A region that only votes has no readers.
    }
    let record = machine.open_incident(name.as_str());
    let has_paged = record.is_some_and(|it| it.opening.cause != IncidentCause::RegionLost);
    if let Some(record) = record.filter(|_| !has_paged) {
        let Notice { summary, command, link, .. } = current_page(machine, record);
        notice = Notice { summary, command, link, ..notice };
    }
    let notice = add_waiting_failovers(machine, name, notice);
    let mut found = vec![Notice { urgent: !has_paged, audience: Audience::Escalating, ..notice }];
    if now.log.since(since) >= ISOLATION_CRITICAL_AFTER {
        let effect =
            record.map(|it| format!("; at first: {}", it.opening.effect)).unwrap_or_default();
        let text = format!("{name} has been cut off for {}{effect}", now.log.since(since));
        let at = stamp(since + ISOLATION_CRITICAL_AFTER);
        let reminder = Notice::new(key(NoticeEvent::StillIsolated), at, text);
        let command = Some("cryptorun status".to_owned());
        found.push(Notice { command, ..reminder.with_own_pager_key().urgent(Audience::AllLevels) });
        found.push(Notice::pager_resolution(
            name,
            at,
            "an alert to all levels replaces this one".to_owned(),
        ));
    }
    found
}

/// Adds the waiting failovers of a lost region to the notice about it.
fn add_waiting_failovers(machine: &Machine, region: &RegionName, notice: Notice) -> Notice {
    let open = machine.open_promotions().filter(|it| it.from == *region);
    let waiting: Vec<&Promotion> = open.filter(|it| shares_lost_region_page(machine, it)).collect();
    if waiting.is_empty() {
        return notice;
    }
    let list = |item: fn(&Promotion) -> String| {
        waiting.iter().map(|it| item(it)).collect::<Vec<_>>().join("; ")
    };
    let moves = list(|it| format!("{} {} → {}", it.id, it.scope, it.to));
    Notice {
        summary: match notice.command {
            Some(_) => format!("{}: {moves}", notice.summary),
            None => format!("{}; its failover needs approval: {moves}", notice.summary),
        },
        loss: Some(list(|it| format!("{}: {}", it.scope, it.loss.describe(it.scope.tier)))),
        command: Some(format!("cryptorun region failover {region}")),
        link: waiting.iter().find_map(|it| machine.approval_link(ProposalId::Promotion(it.id))),
        ..notice
    }
}
