//! Names an incident's cause in a few words. A headline quotes no error message; those stay in the diagnoses.

use super::LocalView;
use super::group::{Cause, Group, is_link};
use super::impact::silent_venues;
use crate::controller::effects::{Effect, EffectKind};
use crate::machine::Machine;
use crate::machine::diagnose::{self, Class};
use crate::model::diagnosis::IncidentCause;
use crate::model::job::JobRun;
use crate::model::node_condition::NodeCondition;
use crate::model::report::DiskState;
use crate::model::scope::ScopeId;
use crate::types::region::RegionName;
use crate::types::text::{and_list, comma_list};
use crate::types::time::Millis;

/// Load does not stop a process for this long.
const SLEEP_MIN: Millis = Millis::secs(30);

pub(super) fn headline(machine: &Machine, group: &Group<'_>, local: &LocalView) -> String {
    let subject = &group.subject;
    let found = match group.cause {
        Cause::Diagnosed(found) => found,
        Cause::RegionSilent(lasting) => {
            return format!("{subject} has not responded for {lasting}");
        }
        Cause::NodeDown(_) => return format!("the node in {subject} does not respond"),
        Cause::Node(node, condition) => return format!("node {node} in {subject} {condition}"),
        Cause::Unknown => return without_cause(machine, group),
        Cause::RosterIncomplete if machine.roster().is_none() => {
            return "signed approvals are off since an upgrade".to_owned();
        }
        Cause::Danger(ref danger) => return danger.headline.clone(),
        Cause::RosterIncomplete if machine.listed_workers().is_some() => {
            return "the workers have keys of which the deployment's folder had copies".to_owned();
        }
        Cause::RosterIncomplete => {
            return "the roster does not list all users, services and workers".to_owned();
        }
        Cause::Restore => return "the restored cluster grants no leases yet".to_owned(),
        Cause::UnlistedWorker(offer) => {
            return format!(
                "the unlisted worker {} at {} tries to join",
                offer.worker, offer.address
            );
        }
        Cause::DrillFailed(drill, _) => {
            return format!("the drill of {} in {} failed", drill.plan.scope, drill.plan.to);
        }
        Cause::SlowCommits => {
            return format!("commits are slow: {}", slow_disks(machine, local));
        }
        Cause::Diverged => {
            let nodes = name_nodes(&local.diverged_regions(machine));
            return format!("the committed history of {nodes} is contradicted by other nodes");
        }
    };
    match &found.class {
        link if is_link(link) && !group.effects.is_empty() => format!("{subject} cannot replicate"),
        Class::IsolatedSelf => {
            let state = match group.is_election() {
                true => format!("has had no leader for {}", found.lasting),
                false => "has no quorum".to_owned(),
            };
            match local.regions_with_slow_disks(machine).is_empty() {
                true => format!("the node in {} {state}", local.region),
                false => {
                    format!("the node in {} {state}: {}", local.region, slow_disks(machine, local))
                }
            }
        }
        Class::RegionLost { region } if found.confirmed => format!("{region} is lost"),
        Class::RegionLost { region } => format!("{region} has not responded for {}", found.lasting),
        Class::Drained { region } => format!("{region} is drained"),
        Class::SlowDisk { region } => {
            let state = match diagnose::worst_disk(machine, region) {
                DiskState::Full => "is full",
                DiskState::Failed => "has failed",
                _ if group.has_degraded_holder() => "hangs",
                _ => "is slow",
            };
            format!("a disk in {region} {state}")
        }
        Class::WorkerDown { region } => format!("the worker in {region} is down"),
        Class::HolderLost { scope, region } if keeps_failing(machine, scope) => {
            format!("the holder of {scope} in {region} keeps failing")
        }
        Class::HolderLost { scope, region } if scope.is_application() => {
            format!("{scope} has lost its holder in {region}")
        }
        Class::HolderLost { region, .. } => match diagnose::has_renewing_worker(machine, region) {
            true => format!("the worker in {region} has not regained its leases"),
            false => format!("the worker in {region} does not renew its leases"),
        },
        Class::HolderDegraded { scope, region } if scope.is_application() => {
            format!("the application that holds {scope} in {region} keeps failing")
        }
        Class::HolderDegraded { region, .. } => format!("the worker in {region} cannot write"),
        Class::StalledWorker { scope, region } => {
            format!("the holder of {scope} in {region} makes no progress")
        }
        Class::CheckFailed { scope, region } => {
            let failures =
                machine.sink_of(region, scope).into_iter().flat_map(|it| it.1.failures());
            let checks = and_list(failures.map(|it| it.0).filter(|it| it.is_about_integrity()));
            match diagnose::is_only_late(machine, scope, region) {
                true => format!("the copy of {scope} in {region} lacks some trades"),
                false => format!("the copy of {scope} in {region} fails validation: {checks}"),
            }
        }
        Class::ErrorsHigh { region } => format!("the node in {region} responds with many errors"),
        Class::ClockBad { region } => format!("the clock in {region} is wrong"),
        Class::Overloaded { region } if has_slept(machine, region) => {
            format!("{region} was suspended, as by a sleep of its host")
        }
        Class::Overloaded { region } => format!("{region} is overloaded"),
        Class::ProviderOutage { venue } if group.effects.is_empty() => {
            format!("several regions cannot receive {venue}")
        }
        Class::ProviderOutage { venue } => format!("{venue} is down"),
        Class::ProviderDegradedLocal { .. }
            if group.effects.iter().any(|it| matches!(it.kind, EffectKind::NoTrades(_))) =>
        {
            without_cause(machine, group)
        }
        Class::ProviderDegradedLocal { venue, region } => {
            format!("{region} cannot receive {venue}")
        }
        Class::Flapping { a, b } => format!("the link between {a} and {b} is unstable"),
        Class::LinkCut { a, b, .. } => format!("the link between {a} and {b} is cut"),
        Class::OneWayLink { from, to } => format!("{from} cannot reach {to}"),
        Class::DuplicateWorker { worker, region } => {
            format!("worker {worker} in {region} was started twice")
        }
        Class::PromotionOverdue { promotion, scope, step } => {
            format!("{promotion} of {scope} is overdue at {step}")
        }
    }
}

/// Returns whether a holder has failed too often to keep its scope, or to get it back.
fn keeps_failing(machine: &Machine, id: &ScopeId) -> bool {
    machine.scopes().get(id).is_some_and(|scope| {
        let candidate = machine.sink_of(&scope.assigned, id);
        machine.repeated_lapses(scope).is_some()
            || candidate.is_some_and(|(session, _)| machine.is_regrant_refused(scope, session))
    })
}

fn slow_disks(machine: &Machine, local: &LocalView) -> String {
    let hung = local.regions_with(machine, |it| it == NodeCondition::DiskHung);
    match local.regions_with_slow_disks(machine).as_slice() {
        regions @ [_] if regions == hung => format!("the disk of {} hangs", name_nodes(regions)),
        regions @ [_] => format!("the disk of {} is slow", name_nodes(regions)),
        regions => format!("the disks of {} are slow", name_nodes(regions)),
    }
}

fn name_nodes(regions: &[&RegionName]) -> String {
    let noun = if regions.len() == 1 { "node" } else { "nodes" };
    format!("the {noun} in {}", comma_list(regions))
}

/// Describes what was observed, if no diagnosis explains it.
fn without_cause(machine: &Machine, group: &Group<'_>) -> String {
    let subject = &group.subject;
    let Some(Effect { scope, kind, .. }) = group.main_effect() else { return subject.to_string() };
    let (id, holder) = (&scope.id, &scope.assigned);
    match kind {
        EffectKind::NoWriter if id.is_application() => {
            format!("{id} has no working holder in {holder}")
        }
        EffectKind::NoWriter => format!("{holder} has stopped writing {id}"),
        EffectKind::Withheld => format!("the clock in {holder} is not trusted yet"),
        EffectKind::NoTrades(_) => {
            let (venues, _) = silent_venues(&group.effects);
            format!("no region receives data from {}", and_list(venues))
        }
        EffectKind::StalePairs(venue) => format!("many pairs of {venue} have no fresh data"),
        EffectKind::CopyInDoubt(region) => format!("the copy of {id} in {region} fails a check"),
        EffectKind::FailedReads(region) => format!("reads fail in {region}"),
        EffectKind::MoveOverdue(promotion) => format!("{promotion} of {id} is overdue"),
        EffectKind::JobFailed => {
            let outcome = machine.last_job_run(scope).map(JobRun::outcome);
            format!("the last run of {id} {}", outcome.unwrap_or_default())
        }
        EffectKind::OldCopy(region) if machine.sink_of(region, id).is_none() => {
            format!("{region} has stopped reporting the state of its copy of {id}")
        }
        EffectKind::OldCopy(region) => {
            let recorded = group.record(machine).map(|it| &it.opening);
            match recorded.filter(|it| it.cause != IncidentCause::Unknown) {
                Some(earlier) => format!("data has not caught up since \"{}\"", earlier.headline),
                None if subject.region() == Some(region) => {
                    format!("data in {region} is old, and the cause is unknown")
                }
                None => format!("data from {subject} is old, and the cause is unknown"),
            }
        }
    }
}

pub(super) fn has_slept(machine: &Machine, region: &RegionName) -> bool {
    machine.regions().get(region).is_some_and(|it| it.report.stood_still >= SLEEP_MIN)
}
