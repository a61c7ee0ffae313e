//! Records the keys that workers offer, and keeps the workers that the roster does not list out of the cluster.
//!
//! Invariant: once the roster lists workers, a worker has a live session only under its listed key. The node that
//! receives a request checks the connection's TLS key with [`Machine::admits_worker`].

use crate::machine::{ApplyContext, Machine};
use crate::model::command::signing::OfferWorkerKey;
use crate::model::command::{CommandResult, Outcome};
use crate::model::record::RecordKey;
use crate::model::refusal::{Problem, Refusal};
use crate::model::roster::Roster;
use crate::model::roster::change::{refusal, require};
use crate::model::rules::{RuleChange, RuleDiff, RuleId};
use crate::model::session::{Session, split_worker_name, worker_name};
use crate::model::users::{Actor, Role};
use crate::model::worker_key::{OFFER_RECORD_INTERVAL, TlsKeyProof, TlsKeyProofs, WorkerKey};
use crate::types::position::Hash;
use crate::types::region::RegionName;
use crate::types::ssh::PublicKey;
use crate::types::time::Millis;
use std::collections::BTreeMap;

/// The action of the audit entry about a worker that the roster does not list.
pub(in crate::machine) const AUDIT_UNLISTED: &str = "unlisted_worker";
/// Connections with the previous TLS key stay open for a moment after a renewal.
const TLS_KEYS_KEPT: usize = 2;
/// The most offers that are kept besides those of listed workers.
const UNLISTED_OFFERS_MAX: usize = 256;
/// A running worker repeats its offer every hour.
const OFFER_RETENTION: Millis = Millis::days(1);
/// An unlisted worker repeats its offer all the time, so it has stopped after this long without one.
const SILENCE_MAX: Millis = Millis::secs(30);

impl Machine {
    pub fn worker_keys(&self) -> &[WorkerKey] {
        &self.roster.worker_keys
    }

    /// Returns the only workers that may take part, or `None` if every worker with a certificate may.
    pub fn listed_workers(&self) -> Option<&BTreeMap<String, PublicKey>> {
        self.roster()?.workers()
    }

    /// Returns whether a connection with this TLS key may act as the worker.
    pub fn admits_worker(&self, worker: &str, tls_key: Hash) -> bool {
        let has_key = |it: &WorkerKey| it.proofs.iter().any(|proof| proof.tls_key == tls_key);
        self.listed_workers().is_none() || self.listed_offer(worker).is_some_and(has_key)
    }

    /// Returns the workers that keep trying to join without being listed.
    pub fn unlisted_workers(&self) -> impl Iterator<Item = &WorkerKey> {
        self.roster.worker_keys.iter().filter(|it| {
            self.listed_workers().is_some()
                && !self.is_of_listed_process(it)
                && self.clock.now.log.since(it.seen.log) < SILENCE_MAX
        })
    }

    /// Returns the waiting rule change that would admit a worker.
    pub fn admission_request(&self, offer: &WorkerKey) -> Option<RuleId> {
        let admits = |it: &&RuleChange| match &it.change {
            RuleDiff::Roster(change) => change.admits_worker(&offer.worker, &offer.key),
            _ => false,
        };
        self.rules.changes.values().filter(|it| it.is_open()).find(admits).map(|it| it.id)
    }

    /// Returns whether the same offer was recorded a moment ago, so that it need not enter the log again.
    pub fn has_recent_offer(&self, worker: &str, proof: &TlsKeyProof) -> bool {
        self.roster.worker_keys.iter().any(|it| {
            it.worker == worker
                && it.proofs.last() == Some(proof)
                && self.clock.now.log.since(it.seen.log) < OFFER_RECORD_INTERVAL
        })
    }

    pub(super) fn tls_key_proofs(&self) -> TlsKeyProofs {
        let listed = self.roster.worker_keys.iter().filter(|it| self.is_listed(it));
        listed.map(|it| (it.worker.clone(), it.proofs.clone())).collect()
    }

    pub(in crate::machine) fn offer_worker_key(
        &mut self,
        context: &mut ApplyContext,
        OfferWorkerKey { proof, address }: &OfferWorkerKey,
    ) -> CommandResult {
        let Actor::Worker(worker) = context.actor else {
            return Err(context.not_allowed(Role::Admin));
        };
        let key = proof.signer(worker).map_err(|error| refusal(Problem::Key { error }))?;
        let at = context.at;
        let known =
            self.roster.worker_keys.iter().position(|it| it.worker == *worker && it.key == key);
        let known = known.map(|index| self.roster.worker_keys.remove(index));
        let is_repeated = known.as_ref().filter(|it| at.log.since(it.seen.log) < SILENCE_MAX);
        let since = is_repeated.map(|it| it.since);
        let is_second = || self.roster.worker_keys.iter().any(|it| it.worker == *worker);
        let is_new = proof.is_enrolled || known.as_ref().map_or_else(is_second, |it| it.is_new);
        let mut proofs = known.map(|it| it.proofs).unwrap_or_default();
        let is_new_tls_key = proofs.iter().all(|it| it.tls_key != proof.tls_key);
        proofs.retain(|it| it.tls_key != proof.tls_key);
        proofs.push(proof.clone());
        proofs.drain(..proofs.len().saturating_sub(TLS_KEYS_KEPT));
        let (worker, address) = (worker.clone(), address.clone());
        let offer = WorkerKey {
            worker,
            key,
            proofs,
            address,
            since: since.unwrap_or(at),
            seen: at,
            is_new,
        };
        if self.is_listed(&offer) {
            if is_new_tls_key {
                let detail = format!("{} from {}", proof.tls_key.short(), offer.address);
                self.append_audit(context, "tls_key", &offer.worker, &detail);
                self.announce_users(context);
            }
        } else if self.listed_workers().is_some()
            && since.is_none()
            && !self.is_of_listed_process(&offer)
        {
            let detail = format!("{} from {}", offer.key.fingerprint(), offer.address);
            self.append_audit(context, AUDIT_UNLISTED, &offer.worker, &detail);
        }
        self.roster.worker_keys.push(offer);
        context.mark_record_changed(RecordKey::WorkerKeys);
        self.forget_worker_keys(context);
        Ok(Outcome::Done)
    }

    /// Drops the oldest offers of workers that are not listed.
    pub(in crate::machine) fn forget_worker_keys(&mut self, context: &mut ApplyContext) {
        let mut unlisted = 0;
        let mut is_kept = |it: &WorkerKey| {
            unlisted += 1;
            unlisted <= UNLISTED_OFFERS_MAX && context.now().since(it.seen.log) < OFFER_RETENTION
        };
        let newest_first = self.roster.worker_keys.iter().enumerate().rev();
        let stale = newest_first.filter(|(_, it)| !self.is_listed(it) && !is_kept(it));
        for index in stale.map(|(index, _)| index).collect::<Vec<_>>() {
            self.roster.worker_keys.remove(index);
            context.mark_record_changed(RecordKey::WorkerKeys);
        }
    }

    /// Gives the next roster its workers. The entry from which two users must sign lists the workers that are there, so
    /// that an installation needs no approval of its own for them.
    pub(super) fn list_first_workers(&self, next: &mut Roster) {
        let is_binding = next.binds_each_user();
        let Some(listed) = &mut next.listed else { return };
        if !is_binding {
            listed.workers.clear();
        } else if !self.roster().is_some_and(Roster::binds_each_user) {
            let is_configured = |it: &&WorkerKey| {
                split_worker_name(&it.worker)
                    .0
                    .is_some_and(|it| self.health.regions.contains_key(it))
            };
            // Offers are in the order of their times, so a worker's latest key is taken.
            let offered = self.roster.worker_keys.iter().filter(is_configured);
            let keys = offered.map(|it| self.successor_of(it).unwrap_or(it));
            listed.workers = keys.map(|it| (it.worker.clone(), it.key.clone())).collect();
            for (user, keys) in self.regional_keys() {
                next.add_tls_keys(&user, keys);
            }
        }
    }

    /// Refuses a roster that would shut out a running worker because that worker has offered no key.
    pub(super) fn require_running_workers(&self, next: &Roster) -> Result<(), Refusal> {
        let is_left_out = |name: &String| next.workers().is_some_and(|it| !it.contains_key(name));
        let workers: Vec<_> = self.live_workers().map(name_of).filter(is_left_out).collect();
        require(workers.is_empty(), Problem::KeylessWorkers { workers })
    }

    pub(in crate::machine) fn require_listed_worker(&self, worker: String) -> Result<(), Refusal> {
        match self.listed_workers().is_none() || self.listed_offer(&worker).is_some() {
            true => Ok(()),
            false => Err(Refusal::UnlistedWorker { worker }),
        }
    }

    /// Ends the renewals of the workers whose keys have left the roster since `before`. Their leases expire.
    pub(super) fn bar_unlisted_workers(
        &mut self,
        context: &mut ApplyContext,
        before: Option<&Roster>,
    ) {
        if self.listed_workers().is_none() {
            return;
        }
        let before = before.and_then(Roster::workers);
        let has_left = |session: &&Session| {
            let name = name_of(session);
            let Some(offer) = self.listed_offer(&name) else { return true };
            let is_earlier = |it: &WorkerKey| {
                it.shares_process_with(offer)
                    && before.and_then(|all| all.get(&name)) == Some(&it.key)
            };
            before.is_some() && !self.roster.worker_keys.iter().any(is_earlier)
        };
        let left: Vec<_> = self.live_workers().filter(has_left).map(|it| it.key.clone()).collect();
        self.bar_sessions(context, left);
    }

    /// Returns the new key that a worker with this old key has offered.
    pub(in crate::machine) fn successor_of(&self, old: &WorkerKey) -> Option<&WorkerKey> {
        self.roster
            .worker_keys
            .iter()
            .rfind(|it| !old.is_new && it.is_new && it.shares_process_with(old))
    }

    pub(super) fn has_worker(&self, region: &RegionName, id: &str) -> bool {
        let is_named = |name: &String| split_worker_name(name) == (Some(region.as_str()), id);
        match self.listed_workers() {
            Some(listed) => listed.keys().any(is_named),
            None => self.roster.worker_keys.iter().any(|it| is_named(&it.worker)),
        }
    }

    fn is_of_listed_process(&self, offer: &WorkerKey) -> bool {
        self.listed_offer(&offer.worker).is_some_and(|it| it.shares_process_with(offer))
    }

    pub(in crate::machine) fn listed_offer(&self, worker: &str) -> Option<&WorkerKey> {
        self.roster.worker_keys.iter().find(|it| it.worker == worker && self.is_listed(it))
    }

    fn is_listed(&self, offer: &WorkerKey) -> bool {
        self.listed_workers().is_some_and(|it| it.get(&offer.worker) == Some(&offer.key))
    }
}

fn name_of(session: &Session) -> String {
    worker_name(session.region.as_str(), &session.key.worker)
}
