//! Harm with a date: a disk that will be full, a backup that is overdue, a certificate that will expire. Each is a ticket
//! at first, and pages while there is still time to act.

use super::action::{renew, run};
use crate::machine::Machine;
use crate::machine::diagnose::worst_disk;
use crate::machine::notify::incidents::Action;
use crate::model::backup_state::BACKUP_INTERVAL;
use crate::model::diagnosis::IncidentCause;
use crate::model::disk_space::{DiskSpace, SpaceWarning};
use crate::model::report::DiskState;
use crate::model::scope::Scope;
use crate::model::severity::Severity;
use crate::model::subject::{ClusterPart, Subject};
use crate::model::tls_key::describe_expiry;
use crate::types::region::RegionName;
use crate::types::text::and_list;
use crate::types::time::{LogTime, Millis, WallTime};
use std::collections::BTreeSet;

/// How long a new cluster may lack backups or a pager before that is a ticket.
const SETUP_TIME: Millis = Millis::days(1);
pub(super) const FULL_DISK_EFFECT: &str = "a region with a full disk stops recording";

#[derive(Clone, Debug)]
pub(super) struct Danger {
    pub subject: Subject,
    pub cause: IncidentCause,
    pub severity: Severity,
    pub headline: String,
    pub effect: &'static str,
    pub action: Action,
}

pub(super) fn dangers(machine: &Machine, now: WallTime) -> impl Iterator<Item = Danger> {
    [certificates(machine, now), disk_space(machine), backups(machine, now), pager(machine)]
        .into_iter()
        .flatten()
}

fn page_if(is_urgent: bool) -> Severity {
    if is_urgent { Severity::Page } else { Severity::Ticket }
}

fn certificates(machine: &Machine, now: WallTime) -> Option<Danger> {
    let due = machine.due_certificates(now);
    (!due.is_empty()).then(|| Danger {
        subject: ClusterPart::Certificates.into(),
        cause: IncidentCause::CertificatesDue,
        severity: page_if(due.iter().any(|it| it.is_urgent(now))),
        headline: describe_expiry(&due, now),
        effect: "a process or user with an expired certificate cannot connect",
        action: renew(),
    })
}

fn has_space_paged(machine: &Machine) -> bool {
    machine.open_incident(&Subject::from(ClusterPart::DiskSpace).key()).is_some()
}

/// A disk that refuses writes is its region's incident until that ends, unless its forecast has paged.
fn is_forecast(machine: &Machine, region: &RegionName) -> bool {
    let incident = machine.open_incident(&Subject::from(region).key());
    let has_disk_paged = incident.is_some_and(|it| it.opening.cause == IncidentCause::SlowDisk);
    has_space_paged(machine) || !has_disk_paged && worst_disk(machine, region) < DiskState::Full
}

/// Returns whether the region's own incident must page for its lack of space.
pub(super) fn is_out_of_space(machine: &Machine, region: &RegionName) -> bool {
    let mut trends = machine.regions().get(region).into_iter().flat_map(|it| it.space.values());
    !is_forecast(machine, region)
        && trends.any(|it| it.warning(false).is_some_and(|it| it.is_urgent))
}

fn disk_space(machine: &Machine) -> Option<Danger> {
    let (subject, has_paged) = (ClusterPart::DiskSpace.into(), has_space_paged(machine));
    let (mut sentences, mut is_urgent) = (Vec::new(), false);
    for record in machine.regions().values().filter(|it| is_forecast(machine, &it.name)) {
        let warnings =
            record.space.values().filter_map(|it| Some((it.warning(has_paged)?, it.latest)));
        let worst = warnings.min_by_key(|(it, space)| (!it.is_urgent, space.free));
        let Some((warning, space)) = worst else { continue };
        sentences.push(describe_space(&record.name, space, warning));
        is_urgent |= warning.is_urgent;
    }
    (!sentences.is_empty()).then(|| Danger {
        subject,
        cause: IncidentCause::DiskFilling,
        severity: page_if(is_urgent),
        headline: sentences.join("; "),
        effect: FULL_DISK_EFFECT,
        action: ("enlarge the volume or free space, as in docs/runbooks/full-disk.md".into(), None),
    })
}

fn describe_space(region: &RegionName, space: DiskSpace, warning: SpaceWarning) -> String {
    let percent = 100 - space.free / (space.size / 100).max(1);
    match warning.full_in {
        Some(left) if left >= Millis::days(2) => {
            format!("a disk in {region} will be full in {} days", left.0 / Millis::days(1).0)
        }
        Some(left) if left > Millis::ZERO => format!("a disk in {region} will be full in {left}"),
        _ => format!("a disk in {region} is {percent} % full"),
    }
}

fn backups(machine: &Machine, now: WallTime) -> Option<Danger> {
    let is_set_up = machine.scopes_with_rows().any(|it| !it.backups.regions.is_empty());
    let fault = |scope: &Scope| match is_set_up {
        true => backup_fault(machine, scope, now),
        false => Some((missing_setup(machine)?, BackupFault::Missing)),
    };
    let written = machine.scopes_with_rows().filter(|it| !it.history.is_empty());
    let faults: Vec<_> = written.filter_map(|it| Some((fault(it)?, it))).collect();
    let worst @ (severity, fault) = faults.iter().map(|it| &it.0).min()?;
    let affected = faults.iter().filter(|it| it.0 == *worst).map(|it| it.1);
    let scopes = and_list(affected.clone().map(|it| &it.id));
    let set_up = || {
        let home = affected.clone().find_map(|it| it.policy.residency.as_ref());
        let place = home.map(|it| format!(" and declare that it is in {it}")).unwrap_or_default();
        (format!("set a destination{place}, as in docs/backups.md"), None)
    };
    let (headline, action) = match fault {
        BackupFault::Failed(region, cause) => (
            format!("the backup of {scopes} fails in {region}"),
            (format!("remove the cause, and the worker tries again: {cause}"), None),
        ),
        BackupFault::Damaged(region) => (
            format!("the backup of {scopes} in {region} is damaged"),
            run("check the storage, and take a backup on that host", "backup create"),
        ),
        BackupFault::Overdue(at) => (format!("the last backup of {scopes} is from {at}"), set_up()),
        BackupFault::Missing => (format!("there is no backup of {scopes}"), set_up()),
    };
    Some(Danger {
        subject: ClusterPart::Backups.into(),
        cause: IncidentCause::BackupAtRisk,
        severity: *severity,
        headline,
        effect: "data that the venues no longer offer would be lost with its hosts",
        action,
    })
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum BackupFault {
    Failed(RegionName, String),
    Damaged(RegionName),
    Overdue(WallTime),
    Missing,
}

/// A backup that is due is no fault while a region is taking it.
fn backup_fault(
    machine: &Machine,
    scope: &Scope,
    now: WallTime,
) -> Option<(Severity, BackupFault)> {
    let (backups, newest) = (&scope.backups, scope.backups.newest(now));
    let is_late = backups.due_since.is_some_and(|it| machine.now().log.since(it) > BACKUP_INTERVAL);
    let is_possible = backups.regions.values().any(|it| it.has_destination && it.failure.is_none());
    let is_at_risk = newest.is_none_or(|it| it.1.needs_attention(now));
    let is_urgent = is_at_risk && (is_late || !is_possible && newest.is_some());
    let failed =
        backups.regions.iter().find_map(|(region, it)| Some((region, it.failure.clone()?)));
    let fault = match (failed, newest) {
        (Some((region, cause)), _) => BackupFault::Failed(region.clone(), cause),
        (None, Some((region, it))) if it.damaged_files > 0 => BackupFault::Damaged(region.clone()),
        _ if !is_at_risk || is_possible && !is_late => return None,
        (None, newest) => {
            newest.and_then(|it| it.1.at).map_or(BackupFault::Missing, BackupFault::Overdue)
        }
    };
    Some((page_if(is_urgent), fault))
}

fn pager(machine: &Machine) -> Option<Danger> {
    machine.cluster().filter(|it| it.config.notify.ladder.is_empty())?;
    Some(Danger {
        subject: ClusterPart::Pager.into(),
        cause: IncidentCause::NoPager,
        severity: missing_setup(machine)?,
        headline: "the cluster has no pager".to_owned(),
        effect: "it tells no one about an outage, or about a failover that waits for approval",
        action: ("add a notification driver, as in docs/notifications.md".to_owned(), None),
    })
}

/// Returns the severity of a protection that was never set up. A cluster on fewer than three hosts is a trial.
fn missing_setup(machine: &Machine) -> Option<Severity> {
    let regions = machine.cluster()?.config.regions.values();
    let hosts: BTreeSet<_> = regions.filter_map(|it| Some(it.api.rsplit_once(':')?.0)).collect();
    let is_new = machine.now().log.since(LogTime::default()) < SETUP_TIME;
    (hosts.len() >= 3).then_some(if is_new { Severity::Info } else { Severity::Ticket })
}
