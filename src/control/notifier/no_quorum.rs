//! Pages the operators from a node that has no quorum. There may be no leader, so this alert is not recorded in the
//! log.
//!
//! A node cannot distinguish a cluster-wide loss of quorum from its own region being cut off. The alert is therefore
//! named after the node's region, like the alert that a leader would open for that region, and receivers merge the two
//! alerts.

use crate::service::Service;
use crate::views::{diagnoses, is_quorum_loss_pageable};
use cryptorun_core::controller::incident::incidents;
use cryptorun_core::machine::notify::incidents::{incident_page, resolution_notice};
use cryptorun_core::model::incident::{IncidentRecord, OpenIncident};
use cryptorun_core::model::notify::Notice;
use cryptorun_core::types::feature::INCIDENTS_SINCE;
use cryptorun_core::types::name::Name;
use cryptorun_core::types::time::Stamp;
use cryptorun_core::wire::NoticeSent;
use std::collections::BTreeSet;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The interval for retries, and for repeating the page to a receiver that does not persist alerts.
const REPEAT_INTERVAL: Duration = Duration::from_secs(30);
const RESOLVE_ATTEMPTS: usize = 10;

pub(super) async fn run(service: &Service) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(record) = confirmed_quorum_loss(service) else { continue };
        let paged = page_until_quorum_returns(service, &record).await;
        let ended = now(service);
        // If the leader opened the same alert, the leader also resolves it. Wait for this node's log to catch up, so
        // that the leader's incident record is visible.
        tokio::time::sleep(POLL_INTERVAL).await;
        let is_known = service.read_machine(|machine, _| {
            let known = machine.incidents().get(&record.opening.subject);
            known.is_some_and(|it| it.ended.is_none_or(|end| end.wall > record.began.wall))
        });
        for driver in paged.iter().filter(|_| !is_known) {
            for _ in 0..RESOLVE_ATTEMPTS {
                if send(service, driver, &resolution_notice(&record, ended)).await {
                    break;
                }
                tokio::time::sleep(REPEAT_INTERVAL).await;
            }
        }
    }
}

fn confirmed_quorum_loss(service: &Service) -> Option<IncidentRecord> {
    // A leader that this node can reach knows of its problem, and decides whether to page.
    let lasting =
        service.log().quorum_lost_for().filter(|_| !service.log().does_a_peer_have_a_quorum())?;
    let (local, opened) = (service.local_view(), now(service));
    service.read_machine(|machine, _| {
        let is_due = machine.has_cluster_version(INCIDENTS_SINCE)
            && is_quorum_loss_pageable(machine, &local.region, lasting);
        let found =
            is_due.then(|| incidents(machine, &diagnoses(machine, Some(lasting)), &local))?;
        let opening = OpenIncident::of(found.first()?);
        Some(IncidentRecord { opening, began: opened.earlier(lasting), opened, ended: None })
    })
}

/// Pages each escalation level in turn until the quorum is back. Returns the drivers that delivered the alert.
async fn page_until_quorum_returns(service: &Service, record: &IncidentRecord) -> BTreeSet<Name> {
    let (notice, clock) =
        (incident_page(&record.opening, record.opened), &service.deps().platform.clock);
    let (begun, mut paged) = (clock.boot(), BTreeSet::new());
    let mut next_round = begun;
    while service.log().quorum_lost_for().is_some() {
        if clock.boot() >= next_round {
            next_round = clock.boot() + REPEAT_INTERVAL;
            let notify = service
                .read_machine(|machine, _| machine.cluster().map(|it| it.config.notify.clone()));
            let notify = notify.unwrap_or_default();
            for level in &notify.ladder {
                if !paged.is_empty() && clock.boot() - begun < level.after.to_duration() {
                    break;
                }
                for name in &level.ring {
                    let needs_resend =
                        notify.drivers.get(name).is_some_and(|it| it.way.needs_resend());
                    if (needs_resend || !paged.contains(name)) && send(service, name, &notice).await
                    {
                        paged.insert(name.clone());
                    }
                }
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    paged
}

async fn send(service: &Service, name: &Name, notice: &Notice) -> bool {
    let found = service.read_machine(|machine, _| {
        let cluster = machine.cluster()?;
        Some((cluster.config.driver(name)?.clone(), NoticeSent::of(notice, cluster)))
    });
    let Some((driver, notice)) = found else { return false };
    let sent = service.deps().notification_sender.send(&driver, &notice).await;
    sent.inspect_err(|why| tracing::warn!(driver = %name, %why, "notification failed")).is_ok()
}

fn now(service: &Service) -> Stamp {
    Stamp { wall: service.cluster_time(), ..service.read_machine(|machine, _| machine.now()) }
}
