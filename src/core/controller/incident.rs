//! Derives incidents. Measured effects decide whether an incident pages and when it ends. Diagnoses only explain it.
//!
//! ```text
//! measurements → effects   → whether an incident pages, and what users notice
//! reports      → diagnoses → its headline and its next action
//! ```
//!
//! [`incidents`] is pure and is not used by `apply`, so its wording is not a stable format. The leader records the
//! start and the end of each incident that pages, and notifications are derived from those records.

mod action;
mod dangers;
mod group;
mod headline;
mod impact;
mod phase;
mod subject;
#[cfg(test)]
mod tests;

use crate::model::diagnosis::IncidentCause;
use crate::model::tls_key::{SeenCertificate, describe_expiry};
pub use action::{remedy, worker_advice};
pub use phase::{Assessment, Phase, Tracker, assess};

use crate::controller::effects::{Effect, EffectKind};
use crate::machine::Machine;
use crate::machine::diagnose::{self, Class, Diagnosis};
use crate::machine::notify::incidents::is_page_due;
use crate::model::command::truncate_text;
use crate::model::incident::OpenIncident;
use crate::model::node_condition::NodeCondition;
use crate::model::scope::{Scope, ScopeId};
use crate::model::severity::Severity;
use crate::types::name::Name;
use crate::types::region::RegionName;
use crate::types::time::{Millis, WallTime};
use group::{Cause, Group, group_by_cause};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// How long a node must be unreachable to be confirmed as down. A restart takes less.
const NODE_DOWN_AFTER: Millis = Millis::secs(10);
/// How long an unlisted worker may try to join before it pages. That is enough to request its admission.
const UNLISTED_WORKER_LIMIT: Millis = Millis::secs(30);
/// A leader election takes less than this.
const MAX_ELECTION_DURATION: Millis = Millis::secs(10);

/// An ongoing incident: one root cause, its effect on users, and the action that an operator should take next.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ActiveIncident {
    /// The affected region, venue or scope. It stays the same when the diagnosis changes.
    pub subject: String,
    pub cause: IncidentCause,
    /// `page` if the incident has a measured effect on users, and otherwise `ticket` or `info`.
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
    pub tracker: Tracker,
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

/// Returns the current incidents, the most urgent first.
pub fn incidents(
    machine: &Machine,
    diagnoses: &[Diagnosis],
    local: &LocalView,
) -> Vec<ActiveIncident> {
    describe_groups(machine, &group_by_cause(machine, diagnoses, local), local)
}

fn describe_groups(
    machine: &Machine,
    groups: &[Group<'_>],
    local: &LocalView,
) -> Vec<ActiveIncident> {
    let shown = groups.iter().filter(|it| it.is_shown(machine));
    let mut found: Vec<_> = shown.map(|group| group.describe(machine, local)).collect();
    found.sort_by_key(|it| (it.severity, !it.confirmed));
    found
}

/// Returns whether users are affected in a way that no page covers.
pub fn has_unpaged_effects(machine: &Machine, diagnoses: &[Diagnosis], local: &LocalView) -> bool {
    unpaged_effects(machine, &group_by_cause(machine, diagnoses, local)).next().is_some()
}

fn unpaged_effects<'a>(
    machine: &Machine,
    groups: &'a [Group<'a>],
) -> impl Iterator<Item = &'a Effect<'a>> {
    groups
        .iter()
        .filter(|it| !it.record(machine).is_some_and(|it| is_page_due(machine, it)))
        .flat_map(|it| &it.effects)
}

impl Group<'_> {
    /// Returns whether this node has been without a quorum for no longer than an election takes.
    fn is_election(&self) -> bool {
        matches!(self.cause, Cause::Diagnosed(found)
            if found.class == Class::IsolatedSelf && found.lasting < MAX_ELECTION_DURATION)
    }

    /// Returns whether nothing commits, or the nodes' states contradict each other. The nodes measure these two effects
    /// outside the log.
    fn is_control_plane_failure(&self) -> bool {
        matches!(self.cause, Cause::Diverged) || self.root_class() == Some(&Class::IsolatedSelf)
    }

    fn has_effect(&self) -> bool {
        !self.effects.is_empty()
            || self.is_control_plane_failure()
            || self.is_danger()
            || matches!(self.cause, Cause::UnlistedWorker(_))
    }

    /// Returns whether the fault pages before users notice it.
    fn is_danger(&self) -> bool {
        match self.cause {
            _ if self.is_out_of_space => true,
            Cause::Danger(ref danger) => danger.severity == Severity::Page,
            Cause::Diagnosed(found) => {
                found.confirmed && matches!(found.class, Class::DuplicateWorker { .. })
            }
            _ => false,
        }
    }

    /// Returns the expired certificates that explain why the processes of this group do not respond.
    fn expired_certificates<'m>(
        &self,
        machine: &'m Machine,
        now: WallTime,
    ) -> Vec<&'m SeenCertificate> {
        let has_application = self.effects.iter().any(|it| it.scope.id.is_application());
        let explains = |it: &SeenCertificate| match it.user.is_process() {
            true => {
                self.root_class() == Some(&Class::IsolatedSelf)
                    || it.region() == self.region.as_ref()
            }
            false => has_application && machine.is_candidate(&it.user),
        };
        let mut due = machine.due_certificates(now);
        due.retain(|it| it.until <= now && explains(it));
        due
    }

    /// Returns the effect that stands for a group whose cause is unknown.
    fn main_effect(&self) -> Option<&Effect<'_>> {
        self.effects.iter().min_by_key(|it| (!it.is_past_limit, &it.kind))
    }

    fn is_shown(&self, machine: &Machine) -> bool {
        !matches!(self.cause, Cause::Diagnosed(_) | Cause::Unknown)
            || self.is_outage(machine)
            || self.symptoms.iter().any(|it| it.is_shown())
    }

    /// Returns the incident's severity, and whether it has lasted long enough to act on.
    fn urgency(&self, machine: &Machine) -> (Severity, bool) {
        if self.is_control_plane_failure() || self.is_danger() || self.is_outage(machine) {
            return (Severity::Page, true);
        }
        let own = match self.cause {
            Cause::Diagnosed(_) | Cause::Unknown => None,
            Cause::Danger(ref danger) => return (danger.severity, true),
            Cause::UnlistedWorker(offer) => {
                return match machine.admission_request(offer) {
                    // The request pages by itself.
                    Some(_) => (Severity::Ticket, true),
                    None => (Severity::Page, self.duration() >= UNLISTED_WORKER_LIMIT),
                };
            }
            Cause::NodeDown(lasting) | Cause::RegionSilent(lasting) => {
                Some((Severity::Ticket, lasting >= NODE_DOWN_AFTER))
            }
            _ => Some((Severity::Ticket, true)),
        };
        let shown = self.symptoms.iter().filter(|it| it.is_shown());
        let all = shown.map(|it| (it.severity.max(Severity::Ticket), it.confirmed)).chain(own);
        match all.min_by_key(|(severity, confirmed)| (*severity, !confirmed)) {
            Some((Severity::Ticket, _)) if self.has_effect() => (Severity::Page, false),
            other => other.unwrap_or((Severity::Info, false)),
        }
    }

    fn duration(&self) -> Millis {
        let of_effects = self.main_effect().map(|it| it.lasting).unwrap_or_default();
        match self.cause {
            Cause::Diagnosed(found) if matches!(found.class, Class::Flapping { .. }) => of_effects,
            Cause::Diagnosed(found) => found.lasting,
            Cause::RegionSilent(lasting) | Cause::NodeDown(lasting) => lasting,
            Cause::UnlistedWorker(offer) => offer.seen.log.since(offer.since.log),
            _ => of_effects,
        }
    }

    /// Returns the scopes that are affected, or that are about to be because their holder has failed.
    fn scopes(&self, machine: &Machine) -> Vec<ScopeId> {
        let is_emptied =
            self.is_region_down() || matches!(self.root_class(), Some(Class::Drained { .. }));
        let is_affected = |scope: &&Scope| {
            let mut failed =
                self.symptoms.iter().map(|it| group::scope_with_failed_writer(&it.class));
            self.effects.iter().any(|it| it.scope.id == scope.id)
                || failed.any(|it| it == Some(&scope.id))
                || is_emptied && self.region.as_ref() == Some(&scope.assigned)
                || self.root_class() == Some(&Class::IsolatedSelf)
        };
        machine.scopes().values().filter(is_affected).map(|it| it.id.clone()).collect()
    }

    fn incident_cause(&self) -> IncidentCause {
        match self.cause {
            Cause::Diagnosed(_) if self.is_election() => IncidentCause::NoLeader,
            Cause::Diagnosed(found) => found.class.cause(),
            Cause::RegionSilent(_) => IncidentCause::RegionSilent,
            Cause::NodeDown(_) => IncidentCause::NodeDown,
            Cause::Node(_, NodeCondition::Restored) => IncidentCause::NodeRestored,
            Cause::Node(_, NodeCondition::Behind) => IncidentCause::NodeBehind,
            Cause::Node(_, NodeCondition::Wiped) => IncidentCause::NodeWiped,
            Cause::Node(_, NodeCondition::DiskHung) => IncidentCause::NodeDiskHung,
            Cause::Node(_, NodeCondition::DiskSlow) => IncidentCause::NodeDiskSlow,
            Cause::SlowCommits => IncidentCause::CommitsSlow,
            Cause::RosterIncomplete => IncidentCause::RosterIncomplete,
            Cause::Danger(ref danger) => danger.cause,
            Cause::Restore => IncidentCause::RestoreWaiting,
            Cause::DrillFailed(..) => IncidentCause::DrillFailed,
            Cause::UnlistedWorker(_) => IncidentCause::UnlistedWorker,
            Cause::Unknown => match self.main_effect().map(|it| &it.kind) {
                Some(EffectKind::JobFailed) => IncidentCause::JobFailed,
                Some(EffectKind::FailedReads(_)) => IncidentCause::ReadsFail,
                Some(EffectKind::MoveOverdue(_)) => IncidentCause::PromotionOverdue,
                _ => IncidentCause::Unknown,
            },
            Cause::Diverged | Cause::Node(_, NodeCondition::Diverged) => {
                IncidentCause::NodesDiverged
            }
        }
    }

    fn describe(&self, machine: &Machine, local: &LocalView) -> ActiveIncident {
        let (severity, confirmed) = self.urgency(machine);
        let recorded = self.record(machine).filter(|_| !self.effects.is_empty());
        let recorded = recorded.map(|it| machine.now().log.since(it.began.log));
        let lasting = match self.cause {
            Cause::DrillFailed(_, report) => machine.now().log.since(report.ended.log),
            _ => self.duration().max(recorded.unwrap_or_default()),
        };
        let scopes = self.scopes(machine);
        let headline = headline::headline(machine, self, local);
        let (headline, (action, command)) = match &self.expired_certificates(machine, local.wall)[..]
        {
            [] => (headline, action::next_action(machine, self, &scopes, local)),
            expired => {
                (format!("{headline}: {}", describe_expiry(expired, local.wall)), action::renew())
            }
        };
        ActiveIncident {
            subject: self.subject.to_string(),
            cause: self.incident_cause(),
            severity,
            confirmed,
            headline,
            effect: impact::describe(machine, self, local.wall),
            action,
            command,
            since: local.wall - lasting,
            lasting,
            region: self.region.clone(),
            scopes,
            symptoms: self.symptoms.iter().map(|it| it.class.clone()).collect(),
            steps: Vec::new(),
        }
    }
}

impl OpenIncident {
    /// Builds the command payload that records an active incident, truncating its long texts.
    pub fn of(incident: &ActiveIncident) -> Self {
        let text = |text: &str| truncate_text(text, TEXT_BYTES_MAX);
        Self {
            subject: Name::new(&incident.subject),
            cause: incident.cause,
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
