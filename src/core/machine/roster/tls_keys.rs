//! Binds each user and service to its TLS keys, and records when every identity's certificate expires.
//!
//! Invariant: while [`Machine::signed_tls_keys`] returns keys, a name that has a key gets another only by a signed
//! change of the roster. A name without any is bound to the first key that connects.

use crate::machine::{ApplyContext, Machine};
use crate::model::command::{CommandResult, Outcome};
use crate::model::record::RecordKey;
use crate::model::roster::Roster;
use crate::model::roster::change::RosterChange;
use crate::model::rules::RuleDiff;
use crate::model::tls_key::{
    BoundKeys, KeyStanding, RecordedCertificate, SeenCertificate, TlsKey, TlsKeys,
};
use crate::model::users::{Actor, OperatorId, Role};
use crate::types::time::WallTime;
use std::collections::BTreeMap;

/// The actions of the audit entries about a name's first key, and about a key that was refused.
pub(in crate::machine) const AUDIT_FIRST_KEY: &str = "first_key";
pub(in crate::machine) const AUDIT_UNLISTED_KEY: &str = "unlisted_key";
/// The most refused keys that are kept for one name. A service may have a new key in each region.
const UNLISTED_KEYS_MAX: usize = 8;

impl Machine {
    pub fn certificates(&self) -> &[RecordedCertificate] {
        &self.roster.certificates
    }

    /// Returns the TLS keys in the roster, or `None` while every certificate of the CA counts.
    fn signed_tls_keys(&self) -> Option<&TlsKeys> {
        let roster = self.roster().filter(|it| it.binds_each_user() && !self.awaits_new_keys())?;
        Some(&roster.listed.as_ref()?.tls_keys)
    }

    /// Returns whether a certificate with this key may act as a user or service.
    pub fn admits_key(&self, user: &OperatorId, presented: &TlsKey) -> bool {
        let Some(signed) = self.signed_tls_keys() else { return true };
        let signed = signed.get(user).into_iter().flatten().map(|it| (it, KeyStanding::InUse));
        let claims = signed.chain(self.keys_of(user).filter(|it| it.1 != KeyStanding::Unlisted));
        if claims
            .clone()
            .any(|(it, standing)| standing == KeyStanding::InUse && it.admits(user, presented))
        {
            return true;
        }
        // An application's service has a first key in each region.
        let is_regional =
            self.is_candidate(user) && self.health.regions.contains_key(&presented.region);
        claims.into_iter().all(|(it, _)| is_regional && it.region != presented.region)
    }

    /// Returns whether a waiting request would admit this key, and was not made with it.
    pub fn is_key_requested(&self, user: &OperatorId, presented: &TlsKey) -> bool {
        self.rules.changes.values().filter(|it| it.is_open()).any(|rule| match &rule.change {
            RuleDiff::Roster(RosterChange::AddKey { user: owner, tls: Some(tls), .. }) => {
                owner == user && tls == presented
            }
            RuleDiff::Roster(RosterChange::Admit { tls_keys, .. }) => {
                tls_keys.get(user).is_some_and(|it| it.contains(presented))
            }
            _ => false,
        })
    }

    /// Returns whether a key needs a signed change to give all that its certificate says.
    pub(super) fn needs_admission(&self, user: &OperatorId, key: &TlsKey) -> bool {
        self.signed_tls_keys().is_some_and(|signed| {
            !signed.get(user).is_some_and(|it| it.contains(key))
                && (self.health.regions.contains_key(&key.region) || !self.admits_key(user, key))
        })
    }

    pub(super) fn bound_keys(&self) -> Option<BoundKeys> {
        let mut bound = BoundKeys { signed: self.signed_tls_keys()?.clone(), used: TlsKeys::new() };
        for (user, _) in self.users() {
            for (key, standing) in self.keys_of(user).filter(|it| it.1 != KeyStanding::Unlisted) {
                let keys = bound.used.entry(user.clone()).or_default();
                keys.extend((standing == KeyStanding::InUse).then(|| key.clone()));
            }
        }
        Some(bound)
    }

    /// Returns the keys in use whose certificates place a user in a region. They enter the roster with its workers.
    pub(in crate::machine) fn regional_keys(&self) -> TlsKeys {
        let mut all = TlsKeys::new();
        for (user, _) in self.users() {
            for (key, standing) in self.keys_of(user) {
                if standing == KeyStanding::InUse && self.health.regions.contains_key(&key.region) {
                    all.entry(user.clone()).or_default().insert(key.clone());
                }
            }
        }
        all
    }

    /// Returns the newest certificate of each identity, if it is due for renewal. The first to expire comes first.
    pub fn due_certificates(&self, now: WallTime) -> Vec<&SeenCertificate> {
        let used = self.roster.certificates.iter().filter(|it| it.standing == KeyStanding::InUse);
        let mut used: Vec<_> = used.map(|it| &it.certificate).collect();
        used.sort_by_key(|it| it.until);
        let newest: BTreeMap<_, _> = used.into_iter().map(|it| (it.owner(), it)).collect();
        let is_due = |it: &&SeenCertificate| now >= it.renew_from && !self.is_suspended(&it.user);
        let mut due: Vec<_> = newest.into_values().filter(is_due).collect();
        due.sort_by_key(|it| it.until);
        due
    }

    /// Returns the approvers' certificates that are due for renewal.
    pub fn due_approver_certificates(
        &self,
        now: WallTime,
    ) -> impl Iterator<Item = &SeenCertificate> {
        self.due_certificates(now).into_iter().filter(|it| self.is_approver_anywhere(&it.user))
    }

    /// Returns whether a certificate belongs to an identity of this cluster, differs from the recorded ones, and was seen
    /// after them.
    pub fn is_new_certificate(&self, seen: &SeenCertificate) -> bool {
        let mut known = self
            .roster
            .certificates
            .iter()
            .map(|it| &it.certificate)
            .filter(|it| it.user == seen.user);
        let is_newer =
            |it: &SeenCertificate| it.seen_at > seen.seen_at && it.owner() == seen.owner();
        !known.any(|it| (&it.tls, it.until) == (&seen.tls, seen.until) || is_newer(it))
            && self.has_identity(seen)
    }

    pub(in crate::machine) fn record_certificate(
        &mut self,
        context: &mut ApplyContext,
        seen: &SeenCertificate,
    ) -> CommandResult {
        if !matches!(context.actor, Actor::Node(_)) {
            return Err(context.not_allowed(Role::Admin));
        }
        if !self.is_new_certificate(seen) {
            return Ok(Outcome::Done);
        }
        let user = &seen.user;
        let known = self.keys_of(user).find(|it| Some(it.0) == seen.tls.as_ref()).map(|it| it.1);
        let bound =
            seen.tls.as_ref().filter(|_| self.signed_tls_keys().is_some() && !user.is_process());
        let standing = match (bound, known) {
            (None, _) => KeyStanding::InUse,
            (Some(_), Some(standing)) => standing,
            (Some(key), None) => self.bind_key(context, user, key),
        };
        // While keys are not bound, an identity's latest certificate replaces its earlier ones.
        let is_replaced = |it: &SeenCertificate| match (bound, &it.tls) {
            (Some(key), Some(earlier)) => key == earlier,
            (Some(_), None) => standing == KeyStanding::InUse,
            (None, _) => it.owner() == seen.owner(),
        };
        let all = &mut self.roster.certificates;
        all.retain(|it| it.certificate.user != *user || !is_replaced(&it.certificate));
        all.push(RecordedCertificate { certificate: seen.clone(), recorded: context.at, standing });
        let is_refused = |it: &RecordedCertificate| {
            it.certificate.user == *user && it.standing == KeyStanding::Unlisted
        };
        if all.iter().filter(|it| is_refused(it)).count() > UNLISTED_KEYS_MAX {
            all.extract_if(.., |it| is_refused(it)).next();
        }
        context.mark_record_changed(RecordKey::UserCertificates);
        Ok(Outcome::Done)
    }

    /// Decides about a key that is seen for the first time.
    fn bind_key(
        &mut self,
        context: &mut ApplyContext,
        user: &OperatorId,
        key: &TlsKey,
    ) -> KeyStanding {
        if !self.admits_key(user, key) {
            self.append_audit(context, AUDIT_UNLISTED_KEY, &user.0, &key.to_string());
            return KeyStanding::Unlisted;
        }
        let signed = self.signed_tls_keys().and_then(|it| it.get(user));
        if !signed.is_some_and(|all| all.iter().any(|it| it.key == key.key)) {
            self.append_audit(context, AUDIT_FIRST_KEY, &user.0, &key.to_string());
            self.announce_users(context);
        }
        KeyStanding::InUse
    }

    /// Makes the recorded keys follow a new roster entry, so that a key which has left it is not in use.
    pub(super) fn follow_tls_keys(
        &mut self,
        context: &mut ApplyContext,
        previous: Option<&Roster>,
        next: &Roster,
    ) {
        let lists = |roster: &Roster, user: &OperatorId, key: &TlsKey| {
            roster.tls_keys_of(user).any(|it| it.admits(user, key))
        };
        self.change_standings(context, |user, key| match lists(next, user, key) {
            true => Some(KeyStanding::InUse),
            false => {
                previous.is_some_and(|it| lists(it, user, key)).then_some(KeyStanding::Removed)
            }
        });
    }

    /// Removes the keys that an applied change takes away, also if they were bound by their first use.
    pub(in crate::machine) fn remove_tls_keys(
        &mut self,
        context: &mut ApplyContext,
        change: &RosterChange,
    ) {
        self.change_standings(context, |owner, it| {
            let is_removed = match change {
                RosterChange::RemoveTlsKey { user, key } => owner == user && it.key == *key,
                RosterChange::Recover { lost, tls: Some(new), .. } => {
                    owner == lost && it.key != new.key
                }
                _ => false,
            };
            is_removed.then_some(KeyStanding::Removed)
        });
        if matches!(change, RosterChange::RemoveTlsKey { .. }) {
            self.announce_users(context);
        }
    }

    /// Drops the certificates of identities that have left the cluster.
    pub(in crate::machine) fn forget_certificates(&mut self, context: &mut ApplyContext) {
        let has_left = |it: &RecordedCertificate| !self.has_identity(&it.certificate);
        if self.roster.certificates.iter().any(has_left) {
            let kept = self.roster.certificates.iter().filter(|it| !has_left(it));
            self.roster.certificates = kept.cloned().collect();
            context.mark_record_changed(RecordKey::UserCertificates);
        }
    }

    fn change_standings(
        &mut self,
        context: &mut ApplyContext,
        standing: impl Fn(&OperatorId, &TlsKey) -> Option<KeyStanding>,
    ) {
        for it in &mut self.roster.certificates {
            let new =
                it.certificate.tls.as_ref().and_then(|key| standing(&it.certificate.user, key));
            if let Some(new) = new.filter(|new| *new != it.standing) {
                it.standing = new;
                context.mark_record_changed(RecordKey::UserCertificates);
            }
        }
    }

    pub(super) fn keys_of<'a>(
        &'a self,
        user: &'a OperatorId,
    ) -> impl Iterator<Item = (&'a TlsKey, KeyStanding)> + Clone {
        let own = self.roster.certificates.iter().filter(move |it| it.certificate.user == *user);
        own.filter_map(|it| Some((it.certificate.tls.as_ref()?, it.standing)))
    }

    /// Returns whether an application scope names this service.
    pub(crate) fn is_candidate(&self, user: &OperatorId) -> bool {
        self.cluster.as_ref().is_some_and(|it| user.is_among(&it.config.services))
    }

    fn has_identity(&self, seen: &SeenCertificate) -> bool {
        let Some(config) = self.cluster.as_ref().map(|it| &it.config) else { return false };
        let region = seen.region().filter(|it| config.regions.contains_key(*it));
        match (seen.user.node(), seen.user.worker()) {
            (Some(node), _) => config.region_of(node).is_some(),
            (_, Some(id)) => region.is_some_and(|region| self.has_worker(region, id)),
            _ => {
                config.people.contains_key(&seen.user)
                    || region.is_some() && self.is_candidate(&seen.user)
            }
        }
    }
}
