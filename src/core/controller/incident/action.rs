//! The next action for an incident or a diagnosis.

use super::{Cause, DiagnosisGroup, LocalView};
use crate::machine::Machine;
use crate::machine::diagnose::Class;
use crate::machine::notify::incidents::{Action, approval_action, failovers};
use crate::model::node_condition::NodeCondition;
use crate::model::scope::{Mode, Scope, ScopeId, Tier};
use crate::types::time::Millis;

/// Returns the advice to operators for a class of diagnosis, or `None` if the advice depends on the state of the scope.
pub fn remedy(class: &Class) -> Option<String> {
    Some(match class {
        Class::HolderLost { .. } | Class::Drained { .. } => return None,
        Class::IsolatedSelf => "ask a node of another region: cryptorun cluster status".to_owned(),
        Class::RegionLost { region } => {
            format!(
                "restart its node and worker, or move all its scopes: cryptorun region failover {region}"
            )
        }
        Class::StalledWorker { scope, region } => format!(
            "read the log of the worker in {region} and restart it; to move the scope: \
             cryptorun replication explain --tier {scope} --target REGION"
        ),
        Class::HolderDegraded { scope, region } => format!(
            "remove the cause in {region}, or move the scope now: \
             cryptorun replication failover --tier {scope} --to REGION"
        ),
        Class::CheckFailed { region, .. } => format!(
            "see the cause with: cryptorun data checks, cryptorun data coverage; if it persists, \
             read the log of the worker in {region} and follow docs/runbooks/lost-copy.md"
        ),
        Class::SlowDisk { region } => {
            format!(
                "check the disks in {region}; to move its scopes: cryptorun region drain {region}"
            )
        }
        Class::ClockBad { region } => {
            format!("correct the clock in {region}; check with: cryptorun slo")
        }
        Class::ErrorsHigh { region } | Class::Overloaded { region } => {
            format!(
                "check the load and the logs in {region}: cryptorun replication status --region {region}"
            )
        }
        Class::ProviderOutage { .. } | Class::ProviderDegradedLocal { .. } => {
            "see each region's connection and its last error: cryptorun hot feeds".to_owned()
        }
        Class::Flapping { .. } | Class::LinkCut { .. } | Class::OneWayLink { .. } => {
            "check the network between these regions; no scope moves because of it".to_owned()
        }
        Class::WorkerDown { region } => {
            format!("start it in {region}: systemctl start cryptorun-worker")
        }
        Class::DuplicateWorker { .. } => {
            "stop the second process, or give it its own certificate: cryptorun pki issue"
                .to_owned()
        }
        Class::PromotionOverdue { promotion, .. } => {
            format!(
                "read the log of the target's worker, and: cryptorun replication history {promotion}"
            )
        }
    })
}

pub(super) fn next_action(
    machine: &Machine,
    group: &DiagnosisGroup<'_>,
    scopes: &[&Scope],
    local: &LocalView,
) -> Action {
    let with = |text: &str, command: &str| (text.to_owned(), Some(format!("cryptorun {command}")));
    if matches!(group.cause, Cause::Diverged) {
        let text =
            "change no node's folder; save both histories as in docs/runbooks/diverged-nodes.md";
        return with(text, "cluster nodes");
    }
    if group.root_class() == Some(&Class::IsolatedSelf) {
        let restored = local.conditions.values().filter(|it| **it == NodeCondition::Restored);
        return match restored.count() {
            0 if group.is_election() => with("wait a few seconds, then check", "status"),
            0 | 1 if !local.regions_with_slow_disks(machine).is_empty() => with(
                "check these disks, start or reconnect any other node, then check",
                "cluster nodes",
            ),
            0 | 1 => with("start or reconnect the other nodes, then check", "cluster nodes"),
            _ => with(
                "several nodes were restored at once; recover the cluster",
                "cluster recover --help",
            ),
        };
    }
    let ids: Vec<ScopeId> = scopes.iter().map(|it| it.id.clone()).collect();
    if let Some(action) = approval_action(machine, &ids) {
        return action;
    }
    if failovers(machine, &ids).any(|it| it.scope.tier != Tier::Hot && !it.is_past_grant()) {
        return with("a failover is running; see whether another one needs approval", "status");
    }
    match group.cause {
        Cause::RegionSilent(lasting) => lost_region_action(machine, scopes, lasting),
        Cause::NodeDown(_) => ("start it: systemctl start cryptorun-node".to_owned(), None),
        Cause::Node(_, NodeCondition::Restored) => {
            with("keep the other nodes running until it has caught up", "cluster nodes")
        }
        Cause::SlowCommits { .. } => {
            with("check these disks; moving a scope does not help", "cluster nodes")
        }
        Cause::Diverged
        | Cause::Node(
            _,
            NodeCondition::Behind
            | NodeCondition::Diverged
            | NodeCondition::DiskHung
            | NodeCondition::DiskSlow,
        ) => with("check its disk and its log", "cluster nodes"),
        Cause::Node(_, NodeCondition::Wiped) => {
            with("replace it under a new number", "cluster replace --help")
        }
        Cause::Diagnosed(found) => match &found.class {
            Class::RegionLost { .. } => lost_region_action(machine, scopes, found.lasting),
            Class::HolderLost { scope, region } => {
                let process = if scope.is_application() { "program" } else { "worker" };
                let text = format!("start its {process} in {region}, or see the alternatives");
                with(&text, &format!("status --tier {scope} --symptoms"))
            }
            Class::Drained { region } => {
                with("when the work is done", &format!("region restore {region}"))
            }
            // A drain needs a holder that can write its last record.
            Class::SlowDisk { region } if group.has_degraded_holder() => {
                let text = format!("check the disks in {region}, or move its scopes");
                with(&text, &format!("region failover {region}"))
            }
            other => split_command(&remedy(other).unwrap_or_default()),
        },
    }
}

/// Returns the action for a region that does not respond, while no failover is open.
fn lost_region_action(machine: &Machine, scopes: &[&Scope], lasting: Millis) -> Action {
    let can_move = |it: &&&Scope| {
        it.id.tier != Tier::Hot
            && it.policy.members.len() > 1
            && !it.history.is_empty()
            && !it.is_idle()
    };
    let Some(first) =
        scopes.iter().filter(can_move).min_by_key(|it| machine.detection_time(&it.id))
    else {
        return ("restart its node and worker".to_owned(), None);
    };
    let left = Millis(machine.detection_time(&first.id).0.saturating_sub(lasting.0));
    if left == Millis::ZERO {
        let command = format!("cryptorun region failover {}", first.assigned);
        return ("restart its node and worker, or move its scopes".to_owned(), Some(command));
    }
    let then = match first.mode {
        Mode::Auto => "the controller fails over",
        Mode::Approve => "approvers are asked for a failover",
        Mode::Observe => "a failover is possible",
    };
    (format!("check its host; otherwise {then} in {left}"), None)
}

/// Splits advice into its text and its final command, if it has exactly one command.
fn split_command(advice: &str) -> Action {
    match advice.split_once(": cryptorun ") {
        Some((text, arguments)) if !arguments.contains([',', ';']) => {
            (text.to_owned(), Some(format!("cryptorun {arguments}")))
        }
        _ => (advice.to_owned(), None),
    }
}
