//! Pages the operators from a node that has no quorum. There may be no leader, so this alert is not recorded in the
//! log.
//!
//! By itself, a node cannot distinguish a cluster-wide loss of quorum from its own region being cut off. The alert is
//! named after the node's region, like the alert that a leader would open for that region, and receivers merge the two
//! alerts. The node waits a little longer than that leader, because a pager keeps the first text.
//!
//! If workers of other regions turn to the node, the loss is cluster-wide, and all nodes page under one key.

use crate::service::{Service, every_node};
use crate::views::{diagnoses, is_quorum_loss_pageable};
use cryptorun_core::controller::incident::{Tracker, has_unpaged_effects, incidents};
use cryptorun_core::machine::notify::incidents::{incident_page, resolution_notice};
use cryptorun_core::model::incident::{IncidentRecord, OpenIncident};
use cryptorun_core::model::notify::Notice;
use cryptorun_core::types::name::Name;
use cryptorun_core::types::time::{Millis, Stamp};
use cryptorun_core::wire::NoticeSent;
use cryptorun_platform::clock::BootTime;
use cryptorun_platform::{disk, lock};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The interval for retries, and for repeating the page to a receiver that does not persist alerts.
const REPEAT_INTERVAL: Duration = Duration::from_secs(30);
const LEADER_HEAD_START: Millis = Millis::secs(10);
/// Longer than the time between two attempts of a worker to renew through its own region's node.
const OUTSIDE_COMMIT_AGE_MAX: Duration = Duration::from_secs(45);
const RESOLVE_ATTEMPTS: usize = 10;
const CLUSTER_WIDE_KEY: &str = "quorum";
const OPEN_PAGE_FILE: &str = "open-page.json";

/// A page of this node. It is saved, because operators restart nodes during an outage and no other node can resolve it.
#[derive(Serialize, Deserialize)]
struct OpenPage {
    record: IncidentRecord,
    /// The drivers that have delivered the page.
    paged: BTreeSet<Name>,
    #[serde(default)]
    is_cluster_wide: bool,
}

impl OpenPage {
    fn new(service: &Service, record: IncidentRecord) -> Self {
        let asked_at = lock(&service.state.outside_commits).asked_from_outside_at;
        Self { record, paged: BTreeSet::new(), is_cluster_wide: is_recent(service, asked_at) }
    }

    fn with_key(&self, mut notice: Notice) -> Notice {
        if self.is_cluster_wide {
            notice.pager_key = Name::new(CLUSTER_WIDE_KEY);
        }
        notice
    }
}

pub(super) async fn run(service: &Service) {
    let saved = service.deps().platform.disk.read(Path::new(OPEN_PAGE_FILE));
    let mut saved: Option<OpenPage> = saved.ok().and_then(|it| serde_json::from_slice(&it).ok());
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let new = || Some(OpenPage::new(service, confirmed_quorum_loss(service)?));
        let Some(mut page) = saved.take().or_else(new) else { continue };
        // This page covers all effects, so they get their time to recover once the quorum is back.
        *lock(&service.state.incident_tracker) = Tracker::default();
        page_until_recovered(service, &mut page).await;
        let OpenPage { record, paged, is_cluster_wide } = &page;
        let resolution = page.with_key(resolution_notice(record, now(service)));
        // If the leader opened the same alert, the leader also resolves it. Wait for this node's log to catch up, so
        // that the leader's incident record is visible.
        tokio::time::sleep(POLL_INTERVAL).await;
        let is_known = service.read_machine(|machine, _| {
            let known = machine.incidents().get(&record.opening.subject);
            known.is_some_and(|it| it.ended.is_none_or(|end| end.wall > record.opened.wall))
        });
        // The other drivers identify an alert by its subject.
        let uses_keys = |name: &Name| {
            service.read_machine(|machine, _| {
                let driver = machine.cluster().and_then(|it| it.config.notify.drivers.get(name));
                driver.is_some_and(|it| it.way.keeps_alerts())
            })
        };
        for driver in paged.iter().filter(|it| !is_known || *is_cluster_wide && uses_keys(it)) {
            for _ in 0..RESOLVE_ATTEMPTS {
                if send(service, driver, &resolution).await {
                    break;
                }
                tokio::time::sleep(REPEAT_INTERVAL).await;
            }
        }
        save(service, None).await;
    }
}

/// Saves or removes the open page. A disk that hangs must not hold up paging, so the wait is limited.
async fn save(service: &Service, page: Option<&OpenPage>) {
    let (platform, path) = (&service.deps().platform, Path::new(OPEN_PAGE_FILE));
    let (disk, bytes) = (platform.disk.clone(), page.and_then(|it| serde_json::to_vec(it).ok()));
    let write = platform.spawn.blocking(Box::new(move || {
        let written =
            bytes.map_or_else(|| disk.remove(path), |it| disk::replace(&*disk, path, &it));
        if let Err(error) = written
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::warn!(%error, file = OPEN_PAGE_FILE, "cannot save the open page");
        }
    }));
    tokio::time::timeout(POLL_INTERVAL, write).await.ok();
}

/// Returns whether other nodes are known to commit. Their leader then decides whether to page.
fn is_quorum_elsewhere(service: &Service) -> bool {
    let seen_at = lock(&service.state.outside_commits).seen_at;
    service.log().does_a_peer_have_a_quorum() || is_recent(service, seen_at)
}

fn is_recent(service: &Service, at: Option<BootTime>) -> bool {
    at.is_some_and(|at| service.boot_time() - at < OUTSIDE_COMMIT_AGE_MAX)
}

/// Returns whether the quorum is back, and each effect has ended or has a page of the leader.
fn has_recovered(service: &Service) -> bool {
    let local = service.local_view();
    service.log().quorum_lost_for().is_none()
        && !service.read_machine(|it, _| has_unpaged_effects(it, &diagnoses(it, None), &local))
}

fn confirmed_quorum_loss(service: &Service) -> Option<IncidentRecord> {
    let lasting = service.log().quorum_lost_for().filter(|_| !is_quorum_elsewhere(service))?;
    let waited = Millis(lasting.0.saturating_sub(LEADER_HEAD_START.0));
    let (local, opened) = (service.local_view(), now(service));
    service.read_machine(|machine, _| {
        let is_due =
            machine.cluster().is_some() && is_quorum_loss_pageable(machine, &local.region, waited);
        let found =
            is_due.then(|| incidents(machine, &diagnoses(machine, Some(lasting)), &local))?;
        let (mut opening, began) = (OpenIncident::of(found.first()?), opened.earlier(lasting));
        // A page under the key of the region's earlier incident would notify no one.
        if machine
            .open_incident(local.region.as_str())
            .is_some_and(|it| it.opened.wall < began.wall)
        {
            opening.subject = Name::new(format!("quorum in {}", local.region));
        }
        Some(IncidentRecord { opening, began, opened, ended: None })
    })
}

/// Pages each escalation level in turn until the outage is over.
async fn page_until_recovered(service: &Service, page: &mut OpenPage) {
    let notice = page.with_key(incident_page(&page.record.opening, page.record.opened));
    let clock = &service.deps().platform.clock;
    let begun = clock.boot();
    let mut next_round = begun;
    while !has_recovered(service) {
        if clock.boot() >= next_round {
            next_round = clock.boot() + REPEAT_INTERVAL;
            let notify = service
                .read_machine(|machine, _| machine.cluster().map(|it| it.config.notify.clone()));
            let notify = notify.unwrap_or_default();
            for level in &notify.ladder {
                if !page.paged.is_empty() && clock.boot() - begun < level.after.to_duration() {
                    break;
                }
                for name in &level.ring {
                    let needs_resend =
                        notify.drivers.get(name).is_some_and(|it| it.way.needs_resend());
                    if (needs_resend || !page.paged.contains(name))
                        && send(service, name, &notice).await
                        && page.paged.insert(name.clone())
                    {
                        save(service, Some(page)).await;
                    }
                }
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn send(service: &Service, name: &Name, notice: &Notice) -> bool {
    let notice =
        service.read_machine(|machine, _| Some(NoticeSent::of(notice, machine.cluster()?)));
    let Some(notice) = notice else { return false };
    let sent = every_node::deliver_here(service, name, &notice).await;
    sent.inspect_err(|why| tracing::warn!(driver = %name, %why, "notification failed")).is_ok()
}

fn now(service: &Service) -> Stamp {
    Stamp { wall: service.cluster_time(), ..service.read_machine(|machine, _| machine.now()) }
}
