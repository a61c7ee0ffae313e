//! Assigns each effect to the subject of an incident, so that the effects of one fault give one page.
//!
//! An effect belongs to the first stage on the data's way that has failed: a venue, the holder, or one copy.

use super::LocalView;
use super::group::{Cause, Group};
use crate::controller::effects::{Effect, EffectKind, reported_copies};
use crate::machine::Machine;
use crate::machine::decide::newest_data_age;
use crate::machine::diagnose::{Class, Diagnosis};
use crate::model::config::market::VENUES;
use crate::model::diagnosis::IncidentCause;
use crate::model::incident::IncidentRecord;
use crate::model::report::DiskState;
use crate::model::scope::Scope;
use crate::model::slo::Objective;
use crate::model::subject::{ClusterPart, Subject};
use crate::types::region::RegionName;
use crate::types::time::Millis;

/// An effect that begins later than this after a page is not the aftermath of that page's incident.
const AFTERMATH_BEGINS_WITHIN: Millis = Millis::mins(2);
/// Venues that fall silent within this time have a common cause, such as a proxy.
const COMMON_CAUSE_WITHIN: Millis = Millis::secs(15);

pub(super) struct Evidence<'a> {
    pub machine: &'a Machine,
    pub local: &'a LocalView,
    pub effects: &'a [Effect<'a>],
    /// The faults of hosts and processes.
    pub groups: &'a [Group<'a>],
    /// The diagnoses that those faults do not explain.
    pub ungrouped: &'a [&'a Diagnosis],
}

impl Evidence<'_> {
    pub fn subject_of(&self, effect: &Effect<'_>) -> Subject {
        let own = self.failed_stage(effect);
        if self.machine.open_incident(&own.key()).is_some() {
            return own;
        }
        if (own.region().is_some() || effect.kind == EffectKind::NoWriter)
            && self.local.are_commits_slow(self.machine)
            && self.worker_fault(&own).is_none()
        {
            return ClusterPart::NodeDisks.into();
        }
        let earlier = self.machine.open_incidents().find(|it| self.is_aftermath(effect, it));
        earlier.filter(|_| !self.has_own_cause(&own, effect.scope)).map_or(own, |it| it.0)
    }

    fn failed_stage(&self, effect: &Effect<'_>) -> Subject {
        let scope = effect.scope;
        match &effect.kind {
            EffectKind::NoWriter | EffectKind::Withheld => self.writer(scope),
            EffectKind::JobFailed if self.is_region_down(&scope.assigned) => self.writer(scope),
            EffectKind::JobFailed => Subject::Scope(scope.id.clone()),
            EffectKind::MoveOverdue(promotion) => Subject::Promotion(*promotion),
            EffectKind::CopyInDoubt(region) | EffectKind::FailedReads(region) => region.into(),
            EffectKind::NoTrades(venue) => self.venue(venue),
            EffectKind::StalePairs(venue) if self.is_written(scope) => self.venue(venue),
            EffectKind::StalePairs(_) => self.writer(scope),
            EffectKind::OldCopy(region) => self.stage_before_copy(scope, region),
        }
    }

    fn stage_before_copy(&self, scope: &Scope, region: &RegionName) -> Subject {
        let end = |of| self.machine.sink_of(of, &scope.id).map(|(_, report)| report.end.seq);
        let is_old = |of: &RegionName| {
            self.effects_on(scope).any(|it| matches!(it, EffectKind::OldCopy(old) if old == of))
        };
        if end(region).is_none() {
            return region.into();
        }
        if !self.is_written(scope) {
            return self.writer(scope);
        }
        if is_old(&scope.assigned) {
            // Records are written, but they prove nothing new, so the input has failed.
            let failed = self.effects_on(scope).find_map(|it| match it {
                EffectKind::NoTrades(venue) | EffectKind::StalePairs(venue) => Some(venue.clone()),
                _ => None,
            });
            let followed = || {
                reported_copies(self.machine, scope).find_map(|it| it.fresh_pairs.first().cloned())
            };
            let venue = failed.or_else(|| Some(followed()?.venue));
            return venue.map_or_else(|| self.writer(scope), |venue| self.venue(&venue));
        }
        let replicas = scope.policy.members.iter().filter(|it| **it != scope.assigned);
        let replicas: Vec<&RegionName> = replicas.filter(|it| end(it).is_some()).collect();
        // A single replica is no evidence against the holder, unless only the way to the holder has failed.
        let to_holder = Class::OneWayLink { from: region.clone(), to: scope.assigned.clone() };
        let is_unreachable = self.ungrouped.iter().any(|it| it.class == to_holder);
        match (replicas.len() > 1 || is_unreachable) && replicas.into_iter().all(is_old) {
            true => (&scope.assigned).into(),
            false => region.into(),
        }
    }

    fn effects_on(&self, scope: &Scope) -> impl Iterator<Item = &EffectKind> {
        self.effects.iter().filter(|it| it.scope.id == scope.id).map(|it| &it.kind)
    }

    /// Returns whether a scope's holder has room for its input and keeps writing records, whatever they contain.
    fn is_written(&self, scope: &Scope) -> bool {
        let holder = self.machine.sink_of(&scope.assigned, &scope.id);
        let holder = holder.filter(|(session, _)| session.report.disk < DiskState::Full);
        let age =
            holder.and_then(|(_, it)| newest_data_age(self.machine, scope, it, self.local.wall));
        let objective = Objective::of_data_age(scope.id.tier);
        age.zip(objective).is_some_and(|(age, it)| it.thresholds().is_within_target(age.0))
            && self.effects_on(scope).all(|it| *it != EffectKind::NoWriter)
    }

    fn writer(&self, scope: &Scope) -> Subject {
        if self.machine.may_grant().is_err() {
            return ClusterPart::Restore.into();
        }
        match scope.id.is_application() && !self.is_region_down(&scope.assigned) {
            true => Subject::Scope(scope.id.clone()),
            false => (&scope.assigned).into(),
        }
    }

    /// Returns the venue that stands for all that fell silent together with this one.
    fn venue(&self, venue: &str) -> Subject {
        let silence = |venue: &str| {
            let mut all = self.effects.iter();
            all.find(|it| matches!(&it.kind, EffectKind::NoTrades(of) if of == venue))
                .map(|it| it.lasting)
        };
        let paged = |venue: &str| {
            self.machine.open_incident(venue).map(|it| self.local.wall.since(it.began.wall))
        };
        let own = silence(venue).filter(|_| paged(venue).is_none());
        let is_together = |other: Option<Millis>| {
            own.zip(other).is_some_and(|(a, b)| a.0.abs_diff(b.0) <= COMMON_CAUSE_WITHIN.0)
        };
        let first = VENUES.into_iter().find(|it| is_together(paged(it)));
        let first = first.or_else(|| VENUES.into_iter().find(|it| is_together(silence(it))));
        Subject::Venue(first.unwrap_or(venue).to_owned())
    }

    fn worker_fault(&self, subject: &Subject) -> Option<&Group<'_>> {
        self.groups.iter().find(|it| it.subject == *subject && !it.cause.is_of_node())
    }

    fn is_region_down(&self, region: &RegionName) -> bool {
        self.worker_fault(&region.into()).is_some_and(Group::is_region_down)
    }

    /// Returns whether an effect can be what an open incident has left behind, such as a backlog.
    fn is_aftermath(
        &self,
        effect: &Effect<'_>,
        (subject, record): &(Subject, &IncidentRecord),
    ) -> bool {
        let is_of_assigned = subject.region() == Some(&effect.scope.assigned);
        let can_follow = match &effect.kind {
            EffectKind::NoTrades(_) | EffectKind::MoveOverdue(_) | EffectKind::FailedReads(_) => {
                false
            }
            _ if matches!(
                subject,
                Subject::Cluster(ClusterPart::NodeDisks | ClusterPart::Restore)
            ) =>
            {
                true
            }
            EffectKind::OldCopy(region) => self.machine.sink_of(region, &effect.scope.id).is_some(),
            EffectKind::StalePairs(_) | EffectKind::CopyInDoubt(_) | EffectKind::JobFailed => true,
            EffectKind::NoWriter => effect.scope.id.is_application() && is_of_assigned,
            EffectKind::Withheld => false,
        };
        // The holder's fault may have affected this scope only long after the page.
        let is_of_holder = is_of_assigned && record.opening.scopes.contains(&effect.scope.id);
        can_follow
            // Failed reads delay no data.
            && record.opening.cause != IncidentCause::ReadsFail
            && record.opening.scopes.iter().any(|it| it.group == effect.scope.id.group)
            && (is_of_holder
                || self.local.wall - effect.lasting <= record.opened.wall + AFTERMATH_BEGINS_WITHIN)
    }

    /// Returns whether a subject has a confirmed fault that is no part of an open incident. A link belongs to the
    /// incident at its other end, because the links of a region that has just returned look cut until the next probe.
    /// It explains nothing while the holder's own copy is old.
    fn has_own_cause(&self, subject: &Subject, scope: &Scope) -> bool {
        let at_holder = EffectKind::OldCopy(scope.assigned.clone());
        let regions = self.machine.regions().keys();
        let paged = regions.filter(|it| self.machine.open_incident(it.as_str()).is_some());
        let is_cut = |it: &&Diagnosis| {
            matches!(it.class, Class::LinkCut { .. } | Class::OneWayLink { .. })
                && it.confirmed
                && self.effects_on(scope).all(|it| *it != at_holder)
                && subject.region().is_some_and(|region| it.class.concerns(region))
                && !paged.clone().any(|end| it.class.concerns(end))
        };
        let is_confirmed =
            |it: &Group<'_>| matches!(it.cause, Cause::Diagnosed(found) if found.confirmed);
        self.worker_fault(subject).is_some_and(is_confirmed) || self.ungrouped.iter().any(is_cut)
    }
}
