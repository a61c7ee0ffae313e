//! The next action for an incident or a diagnosis.
//!
//! Advice follows the evidence. A move is advised only if the cluster would allow it now, a process is to be started
//! only if no other process hears from it, and a copy is to be replaced only if it is damaged and has a sound twin.

use super::LocalView;
use super::group::{Cause, Group, is_link};
use super::headline::has_slept;
use crate::controller::effects::{EffectKind, reported_copies};
use crate::controller::explain::explain;
use crate::controller::region_failover;
use crate::machine::diagnose::{self, Class};
use crate::machine::notify::incidents::{Action, approval_action, failovers};
use crate::machine::{Machine, drain_plan};
use crate::model::checks::Check;
use crate::model::node_condition::NodeCondition;
use crate::model::promotion::Kind;
use crate::model::refusal::Refusal;
use crate::model::report::ScopeReport;
use crate::model::scope::{Mode, Scope, ScopeId, Tier};
use crate::model::session::split_worker_name;
use crate::model::subject::Subject;
use crate::model::users::OperatorId;
use crate::types::region::RegionName;
use crate::types::text::comma_list;
use crate::types::time::Millis;

/// Returns the advice for a diagnosis, or `None` if the advice depends on the state of the scope.
pub fn remedy(machine: &Machine, class: &Class) -> Option<String> {
    let (text, command) = match class {
        Class::HolderLost { .. } | Class::Drained { .. } => return None,
        Class::StalledWorker { scope, .. } | Class::HolderDegraded { scope, .. } => {
            or_move(machine, repair(machine, class), &[machine.scopes().get(scope)?])
        }
        Class::RegionLost { region } => {
            let held = machine.scopes().values().filter(|it| it.assigned == *region);
            or_move(machine, repair(machine, class), &held.collect::<Vec<_>>())
        }
        _ => repair(machine, class),
    };
    Some(command.map_or(text.clone(), |command| format!("{text}: {command}")))
}

/// Returns what to do about a region's worker that does not serve its scopes.
pub fn worker_advice(machine: &Machine, region: &RegionName) -> String {
    if diagnose::has_renewing_worker(machine, region) {
        format!("the worker in {region} is running, so read its log")
    } else if machine
        .unlisted_workers()
        .any(|it| split_worker_name(&it.worker).0 == Some(region.as_str()))
    {
        format!(
            "a worker in {region} is running, but the roster does not list it; see `cryptorun roster show`"
        )
    } else if diagnose::is_worker_reachable(machine, region) {
        format!("the worker in {region} is running, so check its connection to the nodes")
    } else {
        // It may also be cut off, or fail at every start.
        format!("check the worker in {region} with `systemctl status cryptorun-worker`")
    }
}

pub(super) fn next_action(
    machine: &Machine,
    group: &Group<'_>,
    scopes: &[ScopeId],
    local: &LocalView,
) -> Action {
    let repair = match group.cause {
        Cause::Diverged => {
            let text = "change no node's folder; save both histories as in docs/runbooks/diverged-nodes.md";
            return run(text, "cluster nodes");
        }
        Cause::Diagnosed(found) if found.class == Class::IsolatedSelf => {
            return quorum_action(machine, group, local);
        }
        Cause::UnlistedWorker(offer) => {
            let wiped = local.regions_with(machine, |it| it == NodeCondition::Wiped);
            let of_host =
                |it: &&RegionName| split_worker_name(&offer.worker).0 == Some(it.as_str());
            let request = machine.admission_request(offer);
            if let Some(region) = wiped.into_iter().find(of_host).filter(|_| request.is_none()) {
                return rejoin(region);
            }
            return match request {
                Some(rule) => run(
                    "compare the key with the one in that worker's log, then approve",
                    format!("replication approve {rule}"),
                ),
                None => run(
                    "find out who started it, and revoke its certificate unless it is yours; to admit it",
                    format!("roster set --add-worker {}", offer.worker),
                ),
            };
        }
        Cause::DrillFailed(drill, report) => {
            let first =
                report.moves.first().map_or(drill.rule.to_string(), |it| it.promotion.to_string());
            return run(
                "remove the cause before the next drill; to see its steps",
                format!("replication history {first}"),
            );
        }
        Cause::SlowCommits => {
            return run("check these disks; moving a scope does not help", "cluster nodes");
        }
        Cause::Danger(ref danger) => return danger.action.clone(),
        Cause::RosterIncomplete => {
            return match machine.protection_request() {
                Some(rule) => run(
                    "confirm the listed keys and sign the request",
                    format!("replication approve {}", rule.id),
                ),
                None if machine.roster().is_none() => {
                    run("each approver registers a key", "user add-key")
                }
                None if machine.listed_workers().is_some() => {
                    let old = machine.workers_with_old_keys();
                    let due = old.iter().filter(|(_, new)| new.is_none()).map(|(name, _)| name);
                    match comma_list(due) {
                        due if due.is_empty() => {
                            run("admit the workers' new keys", "roster set --help")
                        }
                        due => (
                            format!("give {due} new keys, as in docs/runbooks/rolling-upgrade.md"),
                            None,
                        ),
                    }
                }
                None => {
                    run("start the workers of all regions, or go on without them", "roster enable")
                }
            };
        }
        Cause::Restore => {
            return match machine.may_grant() {
                Err(Refusal::Restoring { rule, .. }) => {
                    run("approve the restore", format!("replication approve {rule}"))
                }
                _ => run("wait until the old cluster's leases have expired", "cluster status"),
            };
        }
        Cause::NodeDown(_) => (
            "check its network, and the node with `systemctl status cryptorun-node`".to_owned(),
            None,
        ),
        Cause::Node(_, NodeCondition::Restored) => {
            run("keep the other nodes running until this node has caught up", "cluster nodes")
        }
        Cause::Node(_, NodeCondition::Wiped) => rejoin(&group.subject),
        Cause::Node(..) => run("check the node's disk and log", "cluster nodes"),
        Cause::RegionSilent(_) => (CHECK_HOST.to_owned(), None),
        Cause::Diagnosed(found) if is_link(&found.class) && !group.effects.is_empty() => {
            let region = &group.subject;
            (
                format!(
                    "check the network and firewall at the data port of the worker in {region}; keep the copies, which catch up by themselves"
                ),
                None,
            )
        }
        Cause::Diagnosed(found) => repair(machine, &found.class),
        Cause::Unknown => investigate(machine, group),
    };
    let subject = group.subject.key();
    if let Some(action) = approval_action(machine, &subject, scopes) {
        return action;
    }
    let mut moves = failovers(machine, &subject, scopes);
    if moves
        .any(|it| it.scope.tier != Tier::Hot && it.approvals_missing() == 0 && !it.is_past_grant())
    {
        return run("a failover is running; see whether another one needs approval", "status");
    }
    or_move(machine, repair, &stopped_scopes(machine, group))
}

pub(super) fn renew() -> Action {
    run("renew the certificates, as in docs/runbooks/renew-certificates.md", "pki renew")
}

fn rejoin(region: impl std::fmt::Display) -> Action {
    run(
        "if you have replaced that host or its disk, let it rejoin",
        format!("cluster replace --region {region}"),
    )
}

const CHECK_HOST: &str = "check its host and network";

pub(super) fn run(text: impl ToString, arguments: impl std::fmt::Display) -> Action {
    (text.to_string(), Some(format!("cryptorun {arguments}")))
}

/// Stands for the reader of the advice, to whom the controller's limits do not apply.
fn any_user() -> OperatorId {
    OperatorId::from("")
}

fn quorum_action(machine: &Machine, group: &Group<'_>, local: &LocalView) -> Action {
    let restored = local.conditions.values().filter(|it| **it == NodeCondition::Restored);
    match restored.count() {
        0 if group.is_election() => run("wait a few seconds, then check again", "status"),
        0 | 1 if !local.regions_with_slow_disks(machine).is_empty() => {
            run("check these disks, and any node that does not respond", "cluster nodes")
        }
        0 | 1 => run("check the other nodes and the network to them", "cluster nodes"),
        _ => run(
            "several nodes were restored at once; recover the cluster",
            "cluster recover --help",
        ),
    }
}

/// Returns the action that removes a diagnosed fault.
fn repair(machine: &Machine, class: &Class) -> Action {
    match class {
        Class::IsolatedSelf => run("ask a node of another region", "cluster status"),
        Class::RegionLost { .. } => (CHECK_HOST.to_owned(), None),
        Class::Drained { region } => {
            run("after the maintenance, end the drain", format!("region restore {region}"))
        }
        Class::HolderLost { scope, region } | Class::HolderDegraded { scope, region }
            if scope.is_application() =>
        {
            program_action(scope, region)
        }
        Class::HolderLost { region, .. } | Class::StalledWorker { region, .. } => {
            run(format!("{}; for details", worker_advice(machine, region)), "status --symptoms")
        }
        Class::WorkerDown { region } => (worker_advice(machine, region), None),
        Class::HolderDegraded { region, .. } => {
            run(format!("remove the cause of the write error in {region}"), "data checks")
        }
        Class::CheckFailed { scope, region } => copy_action(machine, scope, region),
        Class::SlowDisk { region } => {
            let (moves, text) = (
                drain_plan::plan_moves(machine, region, &any_user()),
                format!("check the disks in {region}"),
            );
            let can_drain = machine.may_drain(region, Millis::mins(1)).is_ok()
                && moves.iter().any(|it| it.to.is_some())
                && moves.iter().all(|it| it.to.is_some() || it.stays);
            match can_drain {
                true => {
                    run(format!("{text}; to move its scopes"), format!("region drain {region}"))
                }
                false => (text, None),
            }
        }
        Class::ClockBad { region } => {
            run(format!("correct the clock in {region}; to see its offset"), "slo")
        }
        Class::Overloaded { region } if has_slept(machine, region) => {
            run("missed data is fetched automatically; to follow that".to_owned(), "data coverage")
        }
        Class::ErrorsHigh { region } | Class::Overloaded { region } => run(
            format!("check the load and the logs in {region}"),
            format!("replication status --region {region}"),
        ),
        Class::ProviderOutage { .. } | Class::ProviderDegradedLocal { .. } => feeds_action(),
        Class::Flapping { .. } | Class::LinkCut { .. } | Class::OneWayLink { .. } => (
            "check the network between these regions; this fault does not trigger a failover"
                .to_owned(),
            None,
        ),
        Class::DuplicateWorker { .. } => run(
            "stop the process that was refused, and find out how it got the worker's key; for its address",
            "status --symptoms",
        ),
        Class::PromotionOverdue { promotion, .. } => run(
            "read the log of the target's worker, and see the steps",
            format!("replication history {promotion}"),
        ),
    }
}

fn feeds_action() -> Action {
    run(
        "check each region's connection to the venue, its rate limit and its last error",
        "hot feeds",
    )
}

fn program_action(scope: &ScopeId, region: &RegionName) -> Action {
    let text = format!("check the application and its log in {region}; for details");
    run(text, format!("status --tier {scope} --symptoms"))
}

fn copy_action(machine: &Machine, id: &ScopeId, region: &RegionName) -> Action {
    let report = machine.sink_of(region, id).map(|it| it.1);
    if let Some(newer) = report.and_then(|it| it.newer_history) {
        return match newer.is_fork {
            true => run(
                format!("merge the newer history that survived in {region}"),
                format!("reconcile plan --tier {id}"),
            ),
            false => run(
                "keep the copy, whose tables are newer than its state; to see the cause",
                "data checks",
            ),
        };
    }
    let failed = report.into_iter().flat_map(|it| it.failures()).map(|(check, _)| check);
    let faults: Vec<Check> = failed.filter(|it| it.means_faulty_copy()).collect();
    if faults.is_empty() {
        let text = "keep the copy, which is not damaged; see which trades it still lacks";
        return run(text, "data coverage");
    }
    if faults == [Check::Tasks] {
        return run("keep the copy; see which background task fails, and why", "data checks");
    }
    let own = report.map_or(0, |it| it.end.seq);
    let is_sound = |it: &ScopeReport| it.end.seq >= own && it.failures().next().is_none();
    let text = match machine.scopes().get(id).is_some_and(|it| reported_copies(machine, it).any(is_sound)) {
        true => format!("if the worker in {region} cannot repair it, follow docs/runbooks/lost-copy.md; to see the cause"),
        false => "keep the copy, because no other region has a sound one with all its records; to see the cause".to_owned(),
    };
    run(text, "data checks")
}

/// Returns where to look for the unknown cause of a group's effects.
fn investigate(machine: &Machine, group: &Group<'_>) -> Action {
    if matches!(group.subject, Subject::Venue(_)) {
        return feeds_action();
    }
    let Some(effect) = group.main_effect() else { return run("check the service levels", "slo") };
    let Scope { id, assigned, .. } = effect.scope;
    match &effect.kind {
        EffectKind::MoveOverdue(promotion) => {
            run("see its steps", format!("replication history {promotion}"))
        }
        EffectKind::CopyInDoubt(region) => copy_action(machine, id, region),
        EffectKind::FailedReads(region) => run(
            format!(
                "send readers to another region, and check the disk and the worker's log in {region}"
            ),
            "data checks",
        ),
        EffectKind::Withheld => repair(machine, &Class::ClockBad { region: assigned.clone() }),
        _ if id.is_application() => program_action(id, assigned),
        _ => {
            let advice = worker_advice(machine, group.region.as_ref().unwrap_or(assigned));
            run(format!("{advice}; to see whether each copy is catching up"), "data checks")
        }
    }
}

/// Returns the scopes of an incident that another holder would serve better.
fn stopped_scopes<'m>(machine: &'m Machine, group: &Group<'_>) -> Vec<&'m Scope> {
    let has_stopped = |scope: &&Scope| {
        let mut effects = group.effects.iter().filter(|it| it.scope.id == scope.id);
        let is_here = group.region.as_ref() == Some(&scope.assigned) && !group.cause.is_of_node();
        effects.any(|it| matches!(it.kind, EffectKind::NoWriter | EffectKind::Withheld))
            || is_here
                && (group.is_region_down() || diagnose::stalled_holder(machine, scope).is_some())
    };
    machine.scopes().values().filter(has_stopped).collect()
}

/// Adds to an action the moves of stopped scopes that are allowed now, or else the time until they will be.
fn or_move(machine: &Machine, (text, command): Action, stopped: &[&Scope]) -> Action {
    let matters = |it: &&Scope| it.id.tier != Tier::Hot && !it.history.is_empty() && !it.is_idle();
    let stopped: Vec<&Scope> = stopped.iter().copied().filter(matters).collect();
    // The clauses after the first introduce the command that is replaced here.
    let repair = text.split("; ").next().unwrap_or_default();
    if let Some(command) = move_command(machine, &stopped) {
        let next = match stopped.iter().all(|it| it.policy.members.len() == 1) {
            true => "grant the lease there again",
            false => "let another region take over",
        };
        return (format!("{repair}, or {next}"), Some(command));
    }
    let waits = stopped.iter().filter(|it| it.policy.members.len() > 1).filter_map(|scope| {
        let lost = diagnose::region_or_holder_lost(machine, scope).filter(|it| !it.confirmed)?;
        Some((machine.detection_time(&scope.id).0.saturating_sub(lost.lasting.0), scope.mode))
    });
    let Some((left, mode)) = waits.min_by_key(|it| it.0) else { return (text, command) };
    let then = match mode {
        Mode::Auto => "the controller fails over",
        Mode::Approve => "approvers are asked for a failover",
        Mode::Observe => "a failover is possible",
    };
    (format!("{repair}; unless it recovers, {then} in {}", Millis(left)), None)
}

/// Returns a command line that moves each of these scopes of one region that can move now.
fn move_command(machine: &Machine, scopes: &[&Scope]) -> Option<String> {
    let region = &scopes.first()?.assigned;
    let command = |scope: &&Scope| {
        // A stalled holder would accept a switchover, but never write its last record.
        let stall = diagnose::stalled_holder(machine, scope);
        let cannot_drain = stall.is_some() && diagnose::degraded_holder(machine, scope).is_none();
        let is_returning = machine.vacancy(scope).is_some_and(|(lasting, limit)| lasting <= limit);
        let targets = scope.policy.members.iter().filter(|_| !cannot_drain && !is_returning);
        let moves = targets.filter_map(|to| explain(machine, &scope.id, to, Some(any_user())).ok());
        // The same is true of a holder that has fallen silent, until its lease expires.
        let is_silent =
            !scope.id.is_application() && !diagnose::has_renewing_worker(machine, region);
        let allowed = moves.filter(|it| {
            it.command.is_some() && !(is_silent && it.decision.kind == Kind::Switchover)
        });
        allowed.min_by_key(|it| (it.decision.kind, it.decision.loss.records))?.command
    };
    let commands: Vec<String> = scopes.iter().filter_map(command).collect();
    let can_all_fail_over = || {
        let plan = region_failover::plan(machine, region, &any_user());
        let mut targets =
            plan.iter().filter(|it| it.target.is_some() && it.scope.tier != Tier::Hot);
        targets.nth(commands.len() - 1).is_some() && plan.iter().all(|it| it.blockers.is_empty())
    };
    match commands.len() {
        0 => None,
        _ if can_all_fail_over() => Some(format!("cryptorun region failover {region}")),
        _ => Some(commands.join("; ")),
    }
}
