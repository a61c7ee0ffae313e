//! Groups effects and diagnoses under their causes.
//!
//! Invariant: every effect and every diagnosis belongs to exactly one group.

use super::LocalView;
use super::dangers::{Danger, dangers, is_out_of_space};
use super::subject::Evidence;
use crate::controller::effects::{Effect, EffectKind, measure};
use crate::machine::Machine;
use crate::machine::diagnose::{self, Class, Diagnosis};
use crate::model::drill::{Drill, DrillReport};
use crate::model::incident::IncidentRecord;
use crate::model::node_condition::NodeCondition;
use crate::model::scope::ScopeId;
use crate::model::subject::{ClusterPart, Subject};
use crate::model::worker_key::WorkerKey;
use crate::types::region::RegionName;
use crate::types::time::Millis;

/// The fault that explains a group.
#[derive(Clone, Debug)]
pub(super) enum Cause<'a> {
    Diagnosed(&'a Diagnosis),
    /// Neither the region's node nor any of its workers responds, but the region does not count as lost yet.
    RegionSilent(Millis),
    NodeDown(Millis),
    Node(u64, NodeCondition),
    /// Every commit waits for a node's slow disk.
    SlowCommits,
    /// Nodes have committed histories that contradict each other.
    Diverged,
    /// The cluster was restored from a backup, and grants no leases yet.
    Restore,
    /// A drill failed, and none has passed since.
    DrillFailed(&'a Drill, &'a DrillReport),
    /// A worker that the roster does not list keeps trying to join.
    UnlistedWorker(&'a WorkerKey),
    /// No diagnosis explains the effects.
    Unknown,
    /// An upgraded cluster lacks a protection that needs signatures.
    RosterIncomplete,
    Danger(Danger),
}

pub(super) struct Group<'a> {
    pub subject: Subject,
    pub region: Option<RegionName>,
    pub cause: Cause<'a>,
    /// The diagnoses that the cause explains, including the cause itself if it is a diagnosis.
    pub symptoms: Vec<&'a Diagnosis>,
    pub effects: Vec<Effect<'a>>,
    /// Whether the region's disk is full, and would have paged had it only been nearly full.
    pub is_out_of_space: bool,
}

pub(super) fn group_by_cause<'a>(
    machine: &'a Machine,
    diagnoses: &'a [Diagnosis],
    local: &LocalView,
) -> Vec<Group<'a>> {
    let mut ungrouped: Vec<&Diagnosis> = diagnoses.iter().collect();
    let mut groups = Vec::new();
    let diverged = local.diverged_regions(machine);
    if !diverged.is_empty() {
        groups.push(Group::new(ClusterPart::History, None, Cause::Diverged));
    }
    // The state of a node that has diverged or has no quorum says nothing about the cluster of today.
    let isolated = ungrouped.iter().find(|it| it.class == Class::IsolatedSelf);
    if diverged.contains(&&local.region) {
        groups[0].symptoms = ungrouped;
        return groups;
    } else if let Some(found) = isolated {
        let group = Group::new(&local.region, None, Cause::Diagnosed(found));
        groups.push(Group { symptoms: ungrouped, ..group });
        return groups;
    }
    if machine.cluster().is_some() && machine.may_grant().is_err() {
        groups.push(Group::new(ClusterPart::Restore, None, Cause::Restore).taking(&mut ungrouped));
    }
    if machine.lacks_protection() {
        groups.push(Group::new(ClusterPart::Roster, None, Cause::RosterIncomplete));
    }
    for region in machine.regions().keys() {
        if let Some(cause) = root_cause_in_region(machine, region, &ungrouped, local) {
            groups.push(Group::new(region, Some(region), cause).taking(&mut ungrouped));
        }
    }
    if local.are_commits_slow(machine) {
        groups.push(
            Group::new(ClusterPart::NodeDisks, None, Cause::SlowCommits).taking(&mut ungrouped),
        );
    }
    add_effects(machine, local, &mut groups, &ungrouped);
    for group in &mut groups {
        group.explain_effects(machine, &mut ungrouped);
    }
    while let Some(first) = ungrouped.first().copied() {
        let (subject, region) = subject_of(&first.class);
        groups.push(Group::new(subject, region, Cause::Diagnosed(first)).taking(&mut ungrouped));
    }
    for drill in machine.drills().values() {
        let failed = drill.failed.as_ref().map(|report| Cause::DrillFailed(drill, report));
        groups.extend(failed.map(|cause| Group::new(Subject::Drill(drill.rule), None, cause)));
    }
    for group in &mut groups {
        group.is_out_of_space = group.region.as_ref().is_some_and(|region| {
            group.subject == region.into() && is_out_of_space(machine, region)
        });
    }
    let dangers = dangers(machine, local.wall);
    groups.extend(dangers.map(|it| Group::new(it.subject.clone(), None, Cause::Danger(it))));
    for offer in machine.unlisted_workers() {
        let subject = Subject::Worker(offer.worker.clone());
        if groups.iter().all(|it| it.subject != subject) {
            groups.push(Group::new(subject, None, Cause::UnlistedWorker(offer)));
        }
    }
    groups
}

fn add_effects<'a>(
    machine: &'a Machine,
    local: &LocalView,
    groups: &mut Vec<Group<'a>>,
    ungrouped: &[&'a Diagnosis],
) {
    let effects = measure(machine, local.wall, &local.tracker.windows);
    let evidence = Evidence { machine, local, effects: &effects, groups, ungrouped };
    let subjects: Vec<Subject> = effects.iter().map(|it| evidence.subject_of(it)).collect();
    for (effect, subject) in effects.into_iter().zip(subjects) {
        // Workers renew through any node, so the fault of one node explains no effect.
        match groups.iter_mut().find(|it| it.subject == subject && !it.cause.is_of_node()) {
            Some(group) => group.effects.push(effect),
            None => {
                let group = Group::new(subject.clone(), subject.region(), Cause::Unknown);
                groups.push(Group { effects: vec![effect], ..group });
            }
        }
    }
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

/// Returns whether renewals that commit too late can cause this problem.
fn follows_slow_commits(class: &Class) -> bool {
    matches!(class, Class::HolderLost { .. } | Class::ErrorsHigh { .. })
}

/// Returns the scope whose holder is lost or does not write.
pub(super) fn scope_with_failed_writer(class: &Class) -> Option<&ScopeId> {
    match class {
        Class::HolderLost { scope, .. }
        | Class::HolderDegraded { scope, .. }
        | Class::StalledWorker { scope, .. } => Some(scope),
        _ => None,
    }
}

/// Returns the affected object (a region, venue or scope) and the region of a diagnosis that was not caused by a fault
/// of a region's host.
fn subject_of(class: &Class) -> (Subject, Option<&RegionName>) {
    let subject = match class {
        Class::ProviderOutage { venue } => Subject::Venue(venue.clone()),
        Class::PromotionOverdue { promotion, .. } => Subject::Promotion(*promotion),
        Class::LinkCut { a, b, .. }
        | Class::Flapping { a, b }
        | Class::OneWayLink { from: a, to: b } => Subject::Link(a.min(b).clone(), a.max(b).clone()),
        other => match scope_with_failed_writer(other) {
            Some(scope) => Subject::Scope(scope.clone()),
            None => Subject::Other(other.to_string()),
        },
    };
    let region = match class {
        Class::ClockBad { region } => Some(region),
        _ => None,
    };
    (subject, region)
}

impl Cause<'_> {
    pub fn is_of_node(&self) -> bool {
        matches!(self, Self::NodeDown(_) | Self::Node(..))
    }
}

impl<'a> Group<'a> {
    fn new(subject: impl Into<Subject>, region: Option<&RegionName>, cause: Cause<'a>) -> Self {
        let (subject, region) = (subject.into(), region.cloned());
        Self {
            subject,
            region,
            cause,
            symptoms: Vec::new(),
            effects: Vec::new(),
            is_out_of_space: false,
        }
    }

    /// Moves the diagnoses that the cause explains into the group.
    fn taking(mut self, ungrouped: &mut Vec<&'a Diagnosis>) -> Self {
        self.symptoms = ungrouped.extract_if(.., |it| self.explains(&it.class)).collect();
        self
    }

    /// Returns the subject's open incident.
    pub fn record<'m>(&self, machine: &'m Machine) -> Option<&'m IncidentRecord> {
        machine.open_incident(&self.subject.key())
    }

    /// Returns the class of the cause, if the cause is a diagnosis.
    pub fn root_class(&self) -> Option<&'a Class> {
        match self.cause {
            Cause::Diagnosed(found) => Some(&found.class),
            _ => None,
        }
    }

    pub fn is_region_down(&self) -> bool {
        matches!(self.root_class(), Some(Class::RegionLost { .. }))
            || matches!(self.cause, Cause::RegionSilent(_))
    }

    /// Returns whether an effect is past its limit, or has paged and not ended.
    pub fn is_outage(&self, machine: &Machine) -> bool {
        // The readers of a region that is known to be lost need not wait for its copies to grow old.
        let is_lost = self.is_region_down()
            && matches!(self.cause, Cause::Diagnosed(found) if found.confirmed);
        let is_known = is_lost || self.record(machine).is_some();
        self.effects.iter().any(|it| it.is_past_limit || is_known)
    }

    pub fn has_degraded_holder(&self) -> bool {
        self.symptoms.iter().any(|it| matches!(it.class, Class::HolderDegraded { .. }))
    }

    fn explains(&self, class: &Class) -> bool {
        let is_here = self.region.as_ref().is_some_and(|region| class.concerns(region));
        let is_of_writer = scope_with_failed_writer(class)
            .is_some_and(|scope| !scope.is_application())
            || matches!(class, Class::CheckFailed { .. });
        // The other nodes respond with errors until they have a new leader.
        let is_errors = matches!(class, Class::ErrorsHigh { .. });
        let root = match self.cause {
            Cause::Diagnosed(found) => &found.class,
            Cause::RegionSilent(_) => return is_here || is_errors,
            Cause::SlowCommits | Cause::Restore => return follows_slow_commits(class),
            Cause::Diverged
            | Cause::DrillFailed(..)
            | Cause::RosterIncomplete
            | Cause::Danger(_)
            | Cause::UnlistedWorker(_)
            | Cause::Unknown => return false,
            Cause::NodeDown(_) | Cause::Node(..) => {
                return is_errors
                    || is_here && (is_link(class) || matches!(class, Class::Overloaded { .. }));
            }
        };
        class == root
            || match root {
                Class::Drained { .. } => is_here,
                Class::RegionLost { .. } => is_here || is_errors,
                Class::SlowDisk { .. } | Class::WorkerDown { .. } => {
                    let is_consequence = matches!(
                        class,
                        Class::WorkerDown { .. } | Class::ProviderDegradedLocal { .. }
                    );
                    is_here && (is_of_writer || is_consequence || is_errors)
                }
                _ => scope_with_failed_writer(root).is_some() && is_here && is_of_writer,
            }
    }

    /// Takes the diagnoses that can cause the group's effects or follow from them. The first possible cause becomes the
    /// group's, unless it has one.
    fn explain_effects(&mut self, machine: &Machine, ungrouped: &mut Vec<&'a Diagnosis>) {
        let is_cause = |it: &Diagnosis| {
            // The nodes confirm an outage a moment later than the workers report it.
            (it.is_shown() || matches!(it.class, Class::ProviderOutage { .. }))
                && self.effects.iter().any(|effect| self.can_cause(machine, &it.class, effect))
        };
        let causes: Vec<&Diagnosis> = ungrouped.extract_if(.., |it| is_cause(it)).collect();
        if let (Cause::Unknown, Some(first)) = (&self.cause, causes.first()) {
            self.cause = Cause::Diagnosed(first);
        }
        self.symptoms.extend(causes);
        if matches!(self.cause, Cause::Unknown) && !self.is_outage(machine) {
            return;
        }
        let is_backlog = |it: &Diagnosis| {
            matches!(&it.class, Class::CheckFailed { scope, region }
                if self.effects.iter().any(|it| it.scope.id.group == scope.group)
                    && diagnose::is_only_late(machine, scope, region))
        };
        self.symptoms.extend(ungrouped.extract_if(.., |it| is_backlog(it)));
    }

    fn can_cause(&self, machine: &Machine, class: &Class, effect: &Effect<'_>) -> bool {
        let is_here = self.region.as_ref().is_some_and(|region| class.concerns(region));
        match (class, &effect.kind) {
            (Class::ProviderOutage { venue }, EffectKind::NoTrades(of)) => venue == of,
            (Class::ProviderOutage { venue } | Class::ProviderDegradedLocal { venue, .. }, _) => {
                matches!(&self.subject, Subject::Venue(own) if own == venue)
            }
            (Class::PromotionOverdue { promotion, .. }, EffectKind::MoveOverdue(of)) => {
                promotion == of
            }
            (Class::ClockBad { .. }, EffectKind::Withheld) => is_here,
            (Class::CheckFailed { scope, region }, EffectKind::CopyInDoubt(of)) => {
                *scope == effect.scope.id && region == of
            }
            (_, EffectKind::NoWriter) => scope_with_failed_writer(class) == Some(&effect.scope.id),
            (_, EffectKind::OldCopy(region)) => {
                let end = |of| machine.sink_of(of, &effect.scope.id).map(|it| it.1.end.seq);
                // A link is called unstable long after it has healed, so it explains only records that are missing.
                let is_past = matches!(class, Class::Flapping { .. })
                    && end(&effect.scope.assigned) <= end(region).map(|it| it + 1);
                is_here && is_link(class) && end(region).is_some() && !is_past
            }
            (Class::ClockBad { .. } | Class::CheckFailed { .. }, EffectKind::FailedReads(_)) => {
                is_here
                    && !matches!(class, Class::CheckFailed { scope, region }
                                                            if diagnose::is_only_late(machine, scope, region))
            }
            _ => false,
        }
    }
}

pub(super) fn is_link(class: &Class) -> bool {
    matches!(class, Class::LinkCut { .. } | Class::OneWayLink { .. } | Class::Flapping { .. })
}
