//! Continues a cluster from its converted state, and requests the protections that a new cluster would have.

use crate::machine::recovery::restore::is_upgrade;
use crate::machine::{ApplyContext, Machine};
use crate::model::audit::AuditEntry;
use crate::model::command::{CommandResult, Outcome};
use crate::model::config::CLUSTER_VERSION;
use crate::model::record::{Record, RecordKey};
use crate::model::restore::{Begin, Restored};
use crate::model::roster::change::RosterChange;
use crate::model::roster::{QUORUM_MIN, count};
use crate::model::rules::{RuleChange, RuleDiff};
use crate::model::session::split_worker_name;
use crate::model::users::{Actor, Role};
use crate::model::worker_key::WorkerKey;
use crate::types::region::RegionName;
use crate::types::time::Millis;
use std::collections::BTreeMap;

/// The pause after users have denied or cancelled the cluster's request.
const REQUEST_AGAIN_AFTER: Millis = Millis::days(1);

impl Machine {
    /// Returns whether the cluster comes from a release that had no roster, none that lists everyone, or copies of the
    /// workers' keys.
    pub fn lacks_protection(&self) -> bool {
        let Some(cluster) = &self.cluster else { return false };
        let approvers =
            cluster.config.human_users().filter(|it| it.has_global_role(Role::Approver));
        match self.roster() {
            Some(roster) => {
                !roster.is_complete() || roster.binds_each_user() && cluster.awaits_new_keys
            }
            None => cluster.awaits_roster && count(approvers) >= QUORUM_MIN,
        }
    }

    pub(in crate::machine) fn awaits_new_keys(&self) -> bool {
        self.cluster.as_ref().is_some_and(|it| it.awaits_new_keys)
    }

    /// Returns the listed workers whose keys may be from an earlier release, each with its new key if it has offered one.
    pub fn workers_with_old_keys(&self) -> BTreeMap<&String, Option<&WorkerKey>> {
        let offers = self
            .listed_workers()
            .into_iter()
            .flatten()
            .map(|(name, _)| (name, self.listed_offer(name)));
        let old = offers.filter(|(_, offer)| !offer.is_some_and(|it| it.is_new));
        old.map(|(name, offer)| (name, offer.and_then(|it| self.successor_of(it)))).collect()
    }

    /// Ends the wait for new keys once the roster lists no others. The caller marks the cluster's record as changed.
    pub(in crate::machine) fn note_new_keys(&mut self) {
        let is_done = self.listed_workers().is_some() && self.workers_with_old_keys().is_empty();
        self.cluster.iter_mut().for_each(|it| it.awaits_new_keys &= !is_done);
    }

    /// Returns the waiting request for a first or a complete roster, or for the workers' new keys.
    pub fn protection_request(&self) -> Option<&RuleChange> {
        self.rules.changes.values().rev().find(|it| it.is_open() && is_protection(it))
    }

    /// Returns the change that the cluster should request now: once every approver and region has offered its keys.
    pub fn missing_protection(&self) -> Option<RuleDiff> {
        if !self.lacks_protection() || self.protection_request().is_some() {
            return None;
        }
        let ends = self
            .rules
            .changes
            .values()
            .filter(|it| is_protection(it) && it.requester == Actor::Controller);
        let is_too_soon = ends
            .filter_map(|it| it.ended)
            .any(|at| self.now().log.since(at.log) < REQUEST_AGAIN_AFTER);
        let has_worker = |region: &RegionName| {
            self.worker_keys()
                .iter()
                .any(|it| split_worker_name(&it.worker).0 == Some(region.as_str()))
        };
        let keys = &self.enrollment().offered_keys;
        let change = match self.roster() {
            Some(roster) if roster.is_complete() => {
                let old = self.workers_with_old_keys().into_iter();
                let workers = old.map(|(name, new)| Some((name.clone(), new?.key.clone())));
                RosterChange::Admit {
                    node: None,
                    workers: workers.collect::<Option<_>>()?,
                    tls_keys: self.regional_keys(),
                }
            }
            Some(_) => RosterChange::Complete,
            None if self.users().any(|(id, _)| {
                !id.is_service() && self.is_approver_anywhere(id) && !keys.contains_key(id)
            }) =>
            {
                return None;
            }
            None => RosterChange::Start { keys: keys.clone() },
        };
        let change = RuleDiff::Roster(change);
        let is_ready = !is_too_soon && self.health.regions.keys().all(has_worker);
        (is_ready && self.roster_after(&change, &Actor::Controller).is_ok()).then_some(change)
    }

    /// Creates the cluster from its uploaded state. Every process opens a new session, so that no program of the earlier
    /// release keeps a lease. The leases expire as after a change of leader.
    pub(super) fn resume_upgraded(
        &mut self,
        context: &mut ApplyContext,
        Begin { cluster, clock, .. }: Begin,
        audit: &[AuditEntry],
        restored: Option<&Restored>,
    ) -> CommandResult {
        if !is_upgrade(context) {
            return Err(context.not_allowed(Role::Admin));
        }
        audit.iter().for_each(|entry| self.restore_record(context, &Record::Audit(entry.clone())));
        let detail = format!("was {}", cluster.version);
        self.continue_cluster(context, cluster, clock);
        self.recovery.restored = restored.cloned();
        context.mark_record_changed(RecordKey::Restored);
        self.bar_sessions(context, self.leases.sessions.keys().cloned().collect());
        self.append_audit(context, "cluster_version", &CLUSTER_VERSION.to_string(), &detail);
        Ok(Outcome::Done)
    }
}

fn is_protection(rule: &RuleChange) -> bool {
    match rule.change {
        RuleDiff::Roster(RosterChange::Start { .. } | RosterChange::Complete) => true,
        RuleDiff::Roster(RosterChange::Admit { .. }) => rule.requester == Actor::Controller,
        _ => false,
    }
}
