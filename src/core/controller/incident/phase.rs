//! The state machine of each incident's subject.
//!
//! ```text
//!            past its limit          no effect                  no effect for the hold time
//! pending ───────────────────► paged ─────────► recovering ───────────────────────────────► ended
//!                                ▲                  │
//!                                └──────────────────┘ an effect returns
//! ```
//!
//! A subject without an open page is pending. The log records the steps to `paged` and `ended`. An effect on a subject
//! that is paged or recovering joins its page.

use super::group::{Group, group_by_cause};
use super::{LocalView, describe_groups, unpaged_effects};
use crate::controller::effects::{EffectWindows, measure};
use crate::machine::Machine;
use crate::machine::diagnose::{self, Diagnosis};
use crate::model::command::Command;
use crate::model::incident::{CloseIncident, IncidentRecord, OpenIncident};
use crate::model::report::DiskState;
use crate::model::scope::{Scope, Tier};
use crate::model::severity::Severity;
use crate::model::subject::{ClusterPart, Subject};
use crate::types::region::RegionName;
use crate::types::time::{Millis, WallTime};
use std::collections::BTreeMap;

/// The hold time, which is extended by the longest pause of an intermittent effect.
const HOLD_MIN: Millis = Millis::secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Paged,
    /// The page is open, but wakes no further user unless an effect returns.
    Recovering {
        clear_for: Millis,
    },
    Ended {
        ago: Millis,
    },
}

/// The measurement of a paged subject at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Signal {
    Affected,
    /// No effect is present, but there is no evidence of a recovery yet.
    Unproven,
    Clear,
}

/// One node's memory of effects and open incidents.
#[derive(Clone, Debug, Default)]
pub struct Tracker {
    pub(super) windows: EffectWindows,
    episodes: BTreeMap<Subject, Episode>,
}

#[derive(Clone, Copy, Debug)]
struct Episode {
    phase: Phase,
    longest_pause: Millis,
}

/// The phases of all open incidents, and the commands that record the due steps.
#[derive(Debug, Default)]
pub struct Assessment {
    pub phases: BTreeMap<Subject, Phase>,
    pub commands: Vec<Command>,
}

impl Phase {
    fn next(self, signal: Signal, elapsed: Millis, hold: Millis) -> Self {
        let clear_for = match (self, signal) {
            (_, Signal::Affected) => return Self::Paged,
            (Self::Paged, _) | (_, Signal::Unproven) => Millis::ZERO,
            (
                Self::Recovering { clear_for: so_far } | Self::Ended { ago: so_far },
                Signal::Clear,
            ) => Millis(so_far.0 + elapsed.0),
        };
        if clear_for < hold {
            Self::Recovering { clear_for }
        } else {
            Self::Ended { ago: clear_for }
        }
    }
}

impl LocalView {
    /// Returns the tracker after a further observation.
    #[must_use]
    pub fn observed(&self, machine: &Machine, elapsed: Millis) -> Tracker {
        let mut windows = self.tracker.windows.clone();
        windows.observe(&measure(machine, self.wall, &self.tracker.windows), elapsed);
        let was_open = self.tracker.episodes.keys();
        for record in was_open.filter_map(|it| machine.incidents().get(&it.key())) {
            if record.ended.is_some() {
                windows.forget(&record.opening.scopes);
            }
        }
        if machine.open_incidents().next().is_none() {
            return Tracker { windows, episodes: BTreeMap::new() };
        }
        let diagnoses = diagnose::diagnose(machine);
        let episodes = self.episodes(machine, &group_by_cause(machine, &diagnoses, self), elapsed);
        Tracker { windows, episodes }
    }

    fn episodes(
        &self,
        machine: &Machine,
        groups: &[Group<'_>],
        elapsed: Millis,
    ) -> BTreeMap<Subject, Episode> {
        let advance = |(subject, record): (Subject, &IncidentRecord)| {
            let new = Episode { phase: Phase::Paged, longest_pause: Millis::ZERO };
            let before = self.tracker.episodes.get(&subject).unwrap_or(&new);
            let effects =
                groups.iter().filter(|it| it.subject == subject).flat_map(|it| &it.effects);
            let longest_pause =
                effects.filter_map(|it| it.pause).fold(before.longest_pause, Millis::max);
            let signal = signal(machine, groups, (&subject, record), self.wall);
            let phase = before.phase.next(signal, elapsed, Millis(HOLD_MIN.0 + longest_pause.0));
            (subject, Episode { phase, longest_pause })
        };
        machine.open_incidents().map(advance).collect()
    }
}

/// Evaluates the state machine of each subject at this moment.
pub fn assess(machine: &Machine, diagnoses: &[Diagnosis], local: &LocalView) -> Assessment {
    let groups = group_by_cause(machine, diagnoses, local);
    let episodes = local.episodes(machine, &groups, Millis::ZERO).into_iter();
    let phases: BTreeMap<_, _> = episodes.map(|(subject, it)| (subject, it.phase)).collect();
    let mut commands = Vec::new();
    for incident in describe_groups(machine, &groups, local) {
        let is_due = match machine.open_incident(&incident.subject) {
            Some(record) => incident.scopes.iter().any(|it| !record.opening.scopes.contains(it)),
            None => incident.confirmed,
        };
        if is_due && incident.severity == Severity::Page {
            commands.push(Command::OpenIncident(OpenIncident::of(&incident)));
        }
    }
    for (subject, phase) in &phases {
        if let Phase::Ended { ago } = *phase {
            commands.push(Command::CloseIncident(CloseIncident { subject: subject.key(), ago }));
        }
    }
    Assessment { phases, commands }
}

/// An effect on one of an incident's scopes counts if no page covers it, so that users are never affected between two
/// pages.
fn signal(
    machine: &Machine,
    groups: &[Group<'_>],
    (subject, record): (&Subject, &IncidentRecord),
    now: WallTime,
) -> Signal {
    // A node that does not respond cannot say whether it still differs.
    let mut regions = machine.regions().keys();
    let is_affected = *subject == ClusterPart::History.into()
        && regions.any(|it| diagnose::node_unreachable(machine, it).is_some())
        || groups.iter().any(|it| it.subject == *subject && it.has_effect())
        // A fault at an earlier stage hides whether this copy or venue has recovered.
        || groups.iter().flat_map(|it| &it.effects).any(|it| it.kind.place().as_ref() == Some(subject))
        || unpaged_effects(machine, groups).any(|it| record.opening.scopes.contains(&it.scope.id));
    match subject.region() {
        _ if is_affected => Signal::Affected,
        Some(region)
            if is_unsteady(machine, region)
                || lacks_new_data(machine, region, now.since(record.opened.wall), now) =>
        {
            Signal::Unproven
        }
        _ => Signal::Clear,
    }
}

/// Returns whether a region's worker has been late within a lease's time. If it stops again, that has no effect until its
/// session has expired.
fn is_unsteady(machine: &Machine, region: &RegionName) -> bool {
    let (now, Some(timing)) = (machine.now(), machine.timing()) else { return false };
    let mut workers = machine.live_workers().filter(|it| it.region == *region);
    workers.any(|it| it.on_time_since(now, timing).is_none_or(|at| now.log.since(at) < timing.ttl))
}

/// Returns whether a region has a copy without new data since its page. After a quick failover, such a copy is still
/// within its target, but it has not recovered. History takes minutes, so it is awaited only on a faulty disk.
fn lacks_new_data(
    machine: &Machine,
    region: &RegionName,
    paged_for: Millis,
    now: WallTime,
) -> bool {
    let age = |scope: &Scope| {
        let (session, report) = machine.sink_of(region, &scope.id)?;
        let is_awaited = scope.id.tier == Tier::Warm
            || scope.id.tier == Tier::Cold && session.report.disk != DiskState::Ok;
        machine.proven_age(scope, report, now).filter(|_| is_awaited)
    };
    machine.silencing_drain(region).is_none()
        && machine.scopes().values().filter_map(age).any(|it| it > paged_for)
}
