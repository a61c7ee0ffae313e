//! Groups diagnoses into incidents: one cause, with the diagnoses that follow from it.
//!
//! [`incidents`] is pure and is not used by `apply`, so its wording is not a stable format. The leader records the
//! start and the end of each incident that pages, and notifications are derived from those records.
//!
//! Invariant: every diagnosis that is shown belongs to exactly one incident.

mod action;
mod effect;
#[cfg(test)]
mod tests;

pub use action::remedy;

use crate::machine::Machine;
use crate::machine::diagnose::{self, Class, Diagnosis};
use crate::model::command::{Command, truncate_text};
use crate::model::incident::OpenIncident;
use crate::model::node_condition::NodeCondition;
use crate::model::scope::{Epoch, Scope, ScopeId, Tier};
use crate::model::severity::Severity;
use crate::types::feature::INCIDENTS_SINCE;
use crate::types::name::Name;
use crate::types::region::RegionName;
use crate::types::time::{Millis, WallTime};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// How long a node must be unreachable to be confirmed as down. A restart takes less.
const NODE_DOWN_AFTER: Millis = Millis::secs(10);
/// A leader election takes less than this.
const MAX_ELECTION_DURATION: Millis = Millis::secs(10);

const RECENT_REGRANT_AGE_MAX: Millis = Millis::mins(1);
/// A warm holder writes a batch at least every minute, and reports it with its next renewal.
const WARM_BATCH_AGE_MAX: Millis = Millis::secs(70);

/// The subjects of incidents that concern all nodes.
const DIVERGENCE_SUBJECT: &str = "cluster history";
const SLOW_COMMITS_SUBJECT: &str = "node disks";

/// An ongoing incident: one root cause, its effect on users, and the action that an operator should take next.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ActiveIncident {
    /// The affected region, venue or scope. It stays the same when the diagnosis changes.
    pub subject: String,
    /// The class of the diagnosis that explains the others, or `no_leader`, `region_silent`, `node_down`, `node_restored`,
    /// `node_behind`, `node_wiped`, `node_disk_slow`, `node_disk_hung`, `commits_slow` or `nodes_diverged`.
    pub cause: String,
    /// The urgency of the incident's most urgent symptom.
    pub severity: Severity,
    /// Whether the incident has lasted long enough to act on.
    pub confirmed: bool,
    /// The cause in a few words.
    pub headline: String,
    /// The effect on users.
    pub effect: String,
    pub action: String,
    /// The command line that performs the incident's recommended `action`, if there is one.
    pub command: Option<String>,
    /// The time at which the incident began.
    pub since: WallTime,
    /// The time since the incident began.
    pub lasting: Millis,
    /// The region in which the fault lies, if the fault is specific to one region.
    pub region: Option<RegionName>,
    pub scopes: Vec<ScopeId>,
    /// The classes of the diagnoses that result from this incident's cause.
    pub symptoms: Vec<Class>,
    /// The lines of the `todo` list in `GET /v1/status` that this incident's recommended action replaces.
    #[serde(default)]
    pub steps: Vec<String>,
}

/// The information that only the local node has, in addition to the replicated state.
#[derive(Clone, Debug)]
pub struct LocalView {
    pub region: RegionName,
    /// The time on which the nodes agree.
    pub wall: WallTime,
    /// The nodes that respond but have a problem.
    pub conditions: BTreeMap<u64, NodeCondition>,
}

impl LocalView {
    /// Returns the regions whose node has a condition for which `is` returns true.
    fn regions_with<'m>(
        &self,
        machine: &'m Machine,
        is: fn(NodeCondition) -> bool,
    ) -> Vec<&'m RegionName> {
        let nodes = self.conditions.iter().filter(|(_, condition)| is(**condition));
        nodes.filter_map(|(node, _)| machine.cluster()?.config.region_of(*node)).collect()
    }

    fn diverged_regions<'m>(&self, machine: &'m Machine) -> Vec<&'m RegionName> {
        self.regions_with(machine, |it| it == NodeCondition::Diverged)
    }

    fn regions_with_slow_disks<'m>(&self, machine: &'m Machine) -> Vec<&'m RegionName> {
        self.regions_with(machine, NodeCondition::is_about_disk_speed)
    }

    /// Returns whether every quorum includes a slow disk.
    fn are_commits_slow(&self, machine: &Machine) -> bool {
        let slow = self.regions_with_slow_disks(machine);
        let is_fast = |region: &&RegionName| {
            !slow.contains(region) && diagnose::node_unreachable(machine, region).is_none()
        };
        let regions = machine.regions().keys();
        !slow.is_empty() && regions.filter(is_fast).count() * 2 <= machine.regions().len()
    }
}

/// The fault that explains a group of diagnoses.
#[derive(Clone, Debug)]
enum Cause<'a> {
    Diagnosed(&'a Diagnosis),
    /// Neither the region's node nor any of its workers responds, but the region does not count as lost yet.
    RegionSilent(Millis),
    NodeDown(Millis),
    Node(u64, NodeCondition),
    /// Every commit waits for a node's slow disk.
    SlowCommits {
        ends_leases: bool,
    },
    /// Nodes have committed histories that contradict each other.
    Diverged,
}

struct DiagnosisGroup<'a> {
    subject: String,
    region: Option<RegionName>,
    cause: Cause<'a>,
    /// The diagnoses that the cause explains, including the cause itself if it is a diagnosis.
    symptoms: Vec<&'a Diagnosis>,
}

/// Groups diagnoses under their causes, the most urgent first.
pub fn incidents(
    machine: &Machine,
    diagnoses: &[Diagnosis],
    local: &LocalView,
) -> Vec<ActiveIncident> {
    let groups =
        group_by_cause(machine, diagnoses, local).into_iter().filter(DiagnosisGroup::is_shown);
    let mut found: Vec<_> = groups.map(|group| group.describe(machine, local)).collect();
    found.sort_by_key(|it| (it.severity, !it.confirmed));
    found
}

fn group_by_cause<'a>(
    machine: &Machine,
    diagnoses: &'a [Diagnosis],
    local: &LocalView,
) -> Vec<DiagnosisGroup<'a>> {
    let mut ungrouped: Vec<&Diagnosis> = diagnoses.iter().collect();
    let mut groups = Vec::new();
    let diverged = local.diverged_regions(machine);
    if !diverged.is_empty() {
        let subject = DIVERGENCE_SUBJECT.to_owned();
        // The diagnoses of a diverged node describe a state that the cluster may not have.
        let symptoms = ungrouped.extract_if(.., |_| diverged.contains(&&local.region)).collect();
        groups.push(DiagnosisGroup { subject, region: None, cause: Cause::Diverged, symptoms });
    }
    // Without a quorum, all other diagnoses are outdated.
    if let Some(found) = ungrouped.iter().find(|it| it.class == Class::IsolatedSelf) {
        let (subject, cause) = (local.region.to_string(), Cause::Diagnosed(found));
        groups.push(DiagnosisGroup { subject, region: None, cause, symptoms: ungrouped });
        return groups;
    }
    let mut add = |ungrouped: &mut Vec<&'a Diagnosis>, subject, region, cause| {
        let mut group = DiagnosisGroup { subject, region, cause, symptoms: Vec::new() };
        group.symptoms =
            ungrouped.extract_if(.., |it| group.explains(machine, &it.class)).collect();
        groups.push(group);
    };
    for region in machine.regions().keys() {
        if let Some(cause) = root_cause_in_region(machine, region, &ungrouped, local) {
            add(&mut ungrouped, region.to_string(), Some(region.clone()), cause);
        }
    }
    if local.are_commits_slow(machine) {
        let ends_leases = machine.scopes().values().any(|it| {
            keeps_losing_its_lease(machine, it) || gets_no_candles(it, diagnoses, local.wall)
        });
        add(
            &mut ungrouped,
            SLOW_COMMITS_SUBJECT.to_owned(),
            None,
            Cause::SlowCommits { ends_leases },
        );
    }
    while let Some(first) = ungrouped.first().copied() {
        let (subject, region) = subject_of(&first.class);
        add(&mut ungrouped, subject, region, Cause::Diagnosed(first));
    }
    groups
}

/// Returns the most fundamental fault of a region's host or processes.
fn root_cause_in_region<'a>(
    machine: &Machine,
    region: &RegionName,
    diagnoses: &[&'a Diagnosis],
    local: &LocalView,
) -> Option<Cause<'a>> {
    let are_commits_slow = local.are_commits_slow(machine);
    let diagnosed = |is: fn(&Class) -> bool| {
        let own =
            diagnoses.iter().filter(|it| !(are_commits_slow && follows_slow_commits(&it.class)));
        let found = own.into_iter().find(|it| it.class.concerns(region) && is(&it.class));
        found.map(|it| Cause::Diagnosed(it))
    };
    let node = machine.cluster()?.config.regions.get(region)?.node;
    let has_own_incident = |it: &&NodeCondition| {
        **it == NodeCondition::Diverged || are_commits_slow && it.is_about_disk_speed()
    };
    let condition = local.conditions.get(&node).filter(|it| !has_own_incident(it));
    let condition = condition.map(|it| Cause::Node(node, *it));
    let unreachable = diagnose::node_unreachable(machine, region).filter(|_| condition.is_none());
    let is_silent = !diagnose::has_renewing_worker(machine, region);
    diagnosed(|it| matches!(it, Class::Drained { .. }))
        .or_else(|| diagnosed(|it| matches!(it, Class::RegionLost { .. })))
        .or(unreachable.filter(|_| is_silent).map(Cause::RegionSilent))
        .or_else(|| diagnosed(|it| matches!(it, Class::SlowDisk { .. })))
        .or_else(|| diagnosed(|it| matches!(it, Class::WorkerDown { .. })))
        .or_else(|| {
            diagnosed(|it| {
                scope_with_failed_writer(it).is_some_and(|scope| !scope.is_application())
            })
        })
        .or(condition)
        .or(unreachable.map(Cause::NodeDown))
}

/// Returns whether a scope's last two epochs are recent regrants. Its holder is then never lost for the detection time.
fn keeps_losing_its_lease(machine: &Machine, scope: &Scope) -> bool {
    let is_recent_regrant = |it: &Epoch| {
        it.promotion.is_none() && machine.now().log.since(it.at.log) < RECENT_REGRANT_AGE_MAX
    };
    let is_repeated =
        matches!(&scope.history[..], [_, .., a, b] if is_recent_regrant(a) && is_recent_regrant(b));
    is_repeated && !machine.is_job(scope)
}

/// Returns whether a warm scope's next batch is overdue, although its region has no fault that would stop it.
///
/// This counts wall time. While commits are very slow, `LogTime` almost stands still, so the cluster still shows a
/// lease that its holder has long given up.
fn gets_no_candles(scope: &Scope, diagnoses: &[Diagnosis], now: WallTime) -> bool {
    let stops_writes = |it: &Diagnosis| match &it.class {
        Class::RegionLost { region }
        | Class::Drained { region }
        | Class::WorkerDown { region }
        | Class::HolderDegraded { region, .. } => *region == scope.assigned,
        _ => false,
    };
    let written = scope.last_known.as_ref().map(|it| it.sealed_at).filter(|at| at.0 > 0);
    scope.id.tier == Tier::Warm
        && written.is_some_and(|at| now.since(at) > WARM_BATCH_AGE_MAX)
        && !diagnoses.iter().any(stops_writes)
}

/// Returns whether renewals that commit too late can cause this problem.
fn follows_slow_commits(class: &Class) -> bool {
    matches!(class, Class::HolderLost { .. } | Class::ErrorsHigh { .. })
}

/// Returns the scope whose holder is lost or does not write.
fn scope_with_failed_writer(class: &Class) -> Option<&ScopeId> {
    match class {
        Class::HolderLost { scope, .. }
        | Class::HolderDegraded { scope, .. }
        | Class::StalledWorker { scope, .. } => Some(scope),
        _ => None,
    }
}

/// Returns the affected object (a region, venue or scope) and the region of a diagnosis that was not caused by a fault
/// of a region's host.
fn subject_of(class: &Class) -> (String, Option<RegionName>) {
    let subject = match class {
        Class::ProviderOutage { venue } => venue.clone(),
        Class::PromotionOverdue { promotion, .. } => promotion.to_string(),
        Class::LinkCut { a, b, .. }
        | Class::Flapping { a, b }
        | Class::OneWayLink { from: a, to: b } => {
            format!("link {} {}", a.min(b), a.max(b))
        }
        other => {
            scope_with_failed_writer(other).map_or_else(|| other.to_string(), ToString::to_string)
        }
    };
    let region = match class {
        Class::ClockBad { region } => Some(region.clone()),
        _ => None,
    };
    (subject, region)
}

impl DiagnosisGroup<'_> {
    /// Returns the class of the cause, if the cause is a diagnosis.
    fn root_class(&self) -> Option<&Class> {
        match self.cause {
            Cause::Diagnosed(found) => Some(&found.class),
            _ => None,
        }
    }

    fn explains(&self, machine: &Machine, class: &Class) -> bool {
        let is_here = self.region.as_ref().is_some_and(|region| class.concerns(region));
        let is_link = matches!(
            class,
            Class::LinkCut { .. } | Class::OneWayLink { .. } | Class::Flapping { .. }
        );
        let is_of_writer = scope_with_failed_writer(class)
            .is_some_and(|scope| !scope.is_application())
            || matches!(class, Class::CheckFailed { .. });
        // The other nodes respond with errors until they have a new leader.
        let is_errors = matches!(class, Class::ErrorsHigh { .. });
        // If the incident stopped a scope's holder, the scope's copies fail their checks until the next holder has
        // written the missing data.
        let is_of_moved_scope = matches!(class, Class::CheckFailed { scope, .. }
            if machine.open_incident(&self.subject).is_some_and(|it| it.opening.scopes.contains(scope)));
        let root = match self.cause {
            Cause::Diagnosed(found) => &found.class,
            Cause::RegionSilent(_) => return is_here || is_errors,
            Cause::SlowCommits { .. } => return follows_slow_commits(class),
            Cause::Diverged => return false,
            Cause::NodeDown(_) | Cause::Node(..) => {
                return is_errors
                    || is_here && (is_link || matches!(class, Class::Overloaded { .. }));
            }
        };
        class == root
            || is_of_moved_scope && self.region.is_some()
            || match root {
                Class::Drained { .. } => is_here,
                Class::RegionLost { .. } => is_here || is_errors,
                Class::SlowDisk { .. } | Class::WorkerDown { .. } => {
                    let is_effect = matches!(
                        class,
                        Class::WorkerDown { .. }
                            | Class::ProviderDegradedLocal { .. }
                            | Class::ErrorsHigh { .. }
                    );
                    is_here && (is_of_writer || is_effect)
                }
                _ => scope_with_failed_writer(root).is_some() && is_here && is_of_writer,
            }
    }

    fn has_degraded_holder(&self) -> bool {
        self.symptoms.iter().any(|it| matches!(it.class, Class::HolderDegraded { .. }))
    }

    /// Returns whether this node has been without a quorum for no longer than an election takes.
    fn is_election(&self) -> bool {
        matches!(self.cause, Cause::Diagnosed(found)
            if found.class == Class::IsolatedSelf && found.lasting < MAX_ELECTION_DURATION)
    }

    fn is_shown(&self) -> bool {
        !matches!(self.cause, Cause::Diagnosed(_)) || self.symptoms.iter().any(|it| it.is_shown())
    }

    /// Returns the incident's highest severity, and whether a problem of that severity has lasted long enough to act
    /// on.
    fn urgency(&self) -> (Severity, bool) {
        let own = match self.cause {
            Cause::Diagnosed(_) => None,
            Cause::RegionSilent(_) => Some((Severity::Page, false)),
            Cause::NodeDown(lasting) => Some((Severity::Ticket, lasting >= NODE_DOWN_AFTER)),
            Cause::SlowCommits { ends_leases: true } => Some((Severity::Page, true)),
            Cause::Node(..) | Cause::SlowCommits { .. } => Some((Severity::Ticket, true)),
            Cause::Diverged => Some((Severity::Page, true)),
        };
        let shown = self.symptoms.iter().filter(|it| it.is_shown());
        let all = shown.map(|it| (it.severity, it.confirmed)).chain(own);
        all.min_by_key(|(severity, confirmed)| (*severity, !confirmed))
            .unwrap_or((Severity::Info, false))
    }

    fn duration(&self) -> Millis {
        match self.cause {
            Cause::Diagnosed(found) => found.lasting,
            Cause::RegionSilent(lasting) | Cause::NodeDown(lasting) => lasting,
            Cause::Node(..) | Cause::SlowCommits { .. } | Cause::Diverged => Millis::ZERO,
        }
    }

    fn cause_name(&self) -> &'static str {
        match self.cause {
            Cause::Diagnosed(_) if self.is_election() => "no_leader",
            Cause::Diagnosed(found) => found.class.as_str(),
            Cause::RegionSilent(_) => "region_silent",
            Cause::NodeDown(_) => "node_down",
            Cause::Node(_, NodeCondition::Restored) => "node_restored",
            Cause::Node(_, NodeCondition::Behind) => "node_behind",
            Cause::Node(_, NodeCondition::Wiped) => "node_wiped",
            Cause::Node(_, NodeCondition::DiskHung) => "node_disk_hung",
            Cause::Node(_, NodeCondition::DiskSlow) => "node_disk_slow",
            Cause::SlowCommits { .. } => "commits_slow",
            Cause::Diverged | Cause::Node(_, NodeCondition::Diverged) => "nodes_diverged",
        }
    }

    fn describe(&self, machine: &Machine, local: &LocalView) -> ActiveIncident {
        let (severity, confirmed) = self.urgency();
        let recorded = machine.open_incident(&self.subject);
        let recorded = recorded.map(|it| machine.now().log.since(it.began.log));
        let lasting = self.duration().max(recorded.unwrap_or_default());
        let scopes = effect::affected_scopes(machine, self);
        let (action, command) = action::next_action(machine, self, &scopes, local);
        ActiveIncident {
            subject: self.subject.clone(),
            cause: self.cause_name().to_owned(),
            severity,
            confirmed,
            headline: effect::headline(machine, self, local),
            effect: effect::describe_effect(machine, self, &scopes, local.wall),
            action,
            command,
            since: local.wall - lasting,
            lasting,
            region: self.region.clone(),
            scopes: scopes.iter().map(|scope| scope.id.clone()).collect(),
            symptoms: self.symptoms.iter().map(|it| it.class.clone()).collect(),
            steps: Vec::new(),
        }
    }
}

/// Returns the commands that record new paging incidents, and that add newly affected scopes to open ones.
pub fn open_incident_commands(machine: &Machine, incidents: &[ActiveIncident]) -> Vec<Command> {
    let is_due = |it: &&ActiveIncident| match machine.open_incident(&it.subject) {
        Some(record) => it.scopes.iter().any(|scope| !record.opening.scopes.contains(scope)),
        None => it.confirmed,
    };
    let pages = incidents.iter().filter(|it| it.severity == Severity::Page);
    let due = pages.filter(|_| machine.has_cluster_version(INCIDENTS_SINCE)).filter(is_due);
    due.map(|it| Command::OpenIncident(OpenIncident::of(it))).collect()
}

impl OpenIncident {
    /// Builds the command payload that records an active incident, truncating its long texts.
    pub fn of(incident: &ActiveIncident) -> Self {
        let text = |text: &str| truncate_text(text, TEXT_BYTES_MAX);
        Self {
            subject: Name::new(&incident.subject),
            cause: incident.cause.clone(),
            headline: text(&incident.headline),
            effect: text(&incident.effect),
            action: text(&incident.action),
            command: incident.command.clone(),
            scopes: incident.scopes.clone(),
            lasting: incident.lasting,
        }
    }
}

const TEXT_BYTES_MAX: usize = 512;
