//! Describes an incident: its cause in a few words, the scopes that it affects, and what users notice.

use super::{Cause, DiagnosisGroup, LocalView, scope_with_failed_writer};
use crate::machine::Machine;
use crate::machine::decide::missing_data;
use crate::machine::diagnose::{self, Class};
use crate::model::node_condition::NodeCondition;
use crate::model::report::DiskState;
use crate::model::scope::{Scope, Tier};
use crate::types::region::RegionName;
use crate::types::text::comma_list;
use crate::types::time::WallTime;

/// A description names at most this many scopes, and otherwise gives their count.
const NAMED_SCOPES_MAX: usize = 2;

pub(super) fn headline(machine: &Machine, group: &DiagnosisGroup<'_>, local: &LocalView) -> String {
    let subject = &group.subject;
    let found = match group.cause {
        Cause::Diagnosed(found) => found,
        Cause::RegionSilent(lasting) => {
            return format!("{subject} has not responded for {lasting}");
        }
        Cause::NodeDown(_) => return format!("the node in {subject} does not respond"),
        Cause::Node(node, condition) => return format!("node {node} in {subject} {condition}"),
        Cause::SlowCommits { .. } => {
            return format!("commits are slow: {}", slow_disks(machine, local));
        }
        Cause::Diverged => {
            let nodes = name_nodes(&local.diverged_regions(machine));
            return format!("the committed history of {nodes} is contradicted by other nodes");
        }
    };
    let evidence = found.evidence.first().map_or("", String::as_str);
    match &found.class {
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
        Class::HolderLost { scope, region } => format!("{scope} has lost its holder in {region}"),
        Class::HolderDegraded { scope, region } => format!("{scope} in {region}: {evidence}"),
        Class::StalledWorker { scope, region } => {
            format!("the holder of {scope} in {region} makes no progress")
        }
        Class::CheckFailed { scope, region } => {
            format!("the copy of {scope} in {region} fails a check: {evidence}")
        }
        Class::ErrorsHigh { region } => format!("the node in {region} responds with many errors"),
        Class::ClockBad { region } => format!("the clock in {region} is wrong"),
        Class::Overloaded { region } => format!("{region} is overloaded"),
        Class::ProviderOutage { venue } => format!("{venue} is down"),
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

pub(super) fn affected_scopes<'m>(
    machine: &'m Machine,
    group: &DiagnosisGroup<'_>,
) -> Vec<&'m Scope> {
    let root = group.root_class();
    let is_affected = |scope: &&Scope| {
        let is_here = group.region.as_ref() == Some(&scope.assigned);
        let is_data = !scope.id.is_application();
        group.symptoms.iter().any(|it| scope_with_failed_writer(&it.class) == Some(&scope.id))
            || match root {
                None => is_here && matches!(group.cause, Cause::RegionSilent(_)),
                Some(Class::IsolatedSelf) => true,
                Some(Class::RegionLost { .. } | Class::Drained { .. }) => is_here,
                Some(Class::WorkerDown { .. }) => is_here && is_data,
                Some(Class::ClockBad { region }) => {
                    is_here && scope.id.tier == Tier::Warm && machine.is_quarantined(region)
                }
                Some(Class::ProviderOutage { venue }) => {
                    let listing =
                        machine.cluster().and_then(|it| it.config.market.scopes.get(&scope.id));
                    is_data && listing.is_none_or(|it| it.venues.contains(venue))
                }
                Some(_) => false,
            }
    };
    machine.scopes().values().filter(is_affected).collect()
}

pub(super) fn describe_effect(
    machine: &Machine,
    group: &DiagnosisGroup<'_>,
    scopes: &[&Scope],
    now: WallTime,
) -> String {
    let root = group.root_class();
    let stopped: Vec<&Scope> =
        scopes.iter().copied().filter(|it| has_stopped(machine, it)).collect();
    let is_region_down = matches!(root, Some(Class::RegionLost { .. }))
        || matches!(group.cause, Cause::RegionSilent(_));
    let text = match root {
        None if matches!(group.cause, Cause::Diverged) => {
            "acknowledged changes may be missing from the cluster; nodes that differ do not vote together"
        }
        Some(Class::IsolatedSelf) => {
            "unless two other nodes have one, no candles or history are written; running workers still record trades"
        }
        Some(Class::ProviderOutage { venue }) => {
            return format!(
                "no new trades or candles from {venue}; missed trades are fetched when it returns"
            );
        }
        _ if !stopped.is_empty() => return describe_outage(machine, group, &stopped, now),
        Some(Class::ClockBad { .. }) if !scopes.is_empty() => {
            return format!("readers of {} get no new candles", format_scope_names(scopes));
        }
        Some(Class::CheckFailed { .. }) => {
            "readers of that copy may miss rows until it is repaired"
        }
        _ if is_region_down && scopes.iter().any(|it| it.id.tier != Tier::Hot) => {
            "its scopes stop when their leases expire"
        }
        _ if is_region_down => "no scope has stopped; one more lost node would stop all",
        None if matches!(group.cause, Cause::SlowCommits { ends_leases: true }) => {
            "holders keep losing their leases, which delays candles and history; trades are still recorded"
        }
        None if matches!(group.cause, Cause::SlowCommits { .. }) => {
            "renewals are late, so holders may lose their leases"
        }
        None if matches!(group.cause, Cause::Node(_, NodeCondition::DiskSlow)) => {
            "no scope has stopped; commits would wait for this disk if another node were lost"
        }
        None => "no scope has stopped; one more lost node would stop all",
        Some(_) => "no scope has stopped because of it",
    };
    text.to_owned()
}

/// Returns whether a scope's writes have stopped. A hot scope never counts: it moves automatically, and the other
/// regions record its trades meanwhile.
fn has_stopped(machine: &Machine, scope: &Scope) -> bool {
    let is_vacant = machine.live_lease(&scope.id).is_none() && !scope.history.is_empty();
    scope.id.tier != Tier::Hot
        && (is_vacant
            || diagnose::degraded_holder(machine, scope).is_some()
            || diagnose::stalled_holder(machine, scope).is_some())
}

fn describe_outage(
    machine: &Machine,
    group: &DiagnosisGroup<'_>,
    stopped: &[&Scope],
    now: WallTime,
) -> String {
    let of = |tier| stopped.iter().copied().filter(|it| it.id.tier == tier).collect::<Vec<_>>();
    let (warm, cold, programs) = (of(Tier::Warm), of(Tier::Cold), of(Tier::App));
    let mut parts = Vec::new();
    if !warm.is_empty() {
        let newest =
            warm.iter().filter_map(|it| it.last_known.as_ref()).map(|it| it.sealed_at).max();
        let span = newest.filter(|at| at.0 > 0).map(|at| format!(" for {}", now.since(at)));
        parts.push(format!(
            "no new candles in {}{}",
            format_scope_names(&warm),
            span.unwrap_or_default()
        ));
    }
    parts.extend(
        (!cold.is_empty()).then(|| format!("no new history in {}", format_scope_names(&cold))),
    );
    parts.extend(
        (!programs.is_empty()).then(|| format!("{} not running", format_scope_names(&programs))),
    );
    let (resident, movable): (Vec<&Scope>, Vec<&Scope>) =
        warm.iter().chain(&cold).partition(|it| it.policy.members.len() == 1);
    if !movable.is_empty() {
        let others = machine.live_workers().filter(|it| Some(&it.region) != group.region.as_ref());
        if others.flat_map(|it| it.report.feeds.values()).any(|feed| feed.live) {
            let trades_label = if resident.is_empty() { "trades" } else { "non-resident trades" };
            parts.push(format!("{trades_label} are still recorded"));
        }
        let is_copied = |scope: &&Scope| {
            let others = scope.policy.members.iter().filter(|it| **it != scope.assigned);
            others
                .map(|to| missing_data(machine, scope, to))
                .any(|loss| loss.known && loss.rows == 0)
        };
        let loss = if movable.iter().all(is_copied) {
            "no known loss"
        } else {
            "a failover may lose rows"
        };
        parts.push(loss.to_owned());
    }
    parts.join("; ")
}

fn format_scope_names(scopes: &[&Scope]) -> String {
    match scopes.len() {
        ..=NAMED_SCOPES_MAX => {
            scopes.iter().map(|it| it.id.to_string()).collect::<Vec<_>>().join(" and ")
        }
        count => format!("{count} scopes"),
    }
}
