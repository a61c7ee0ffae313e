//! The part of a complete roster that names those who have authority and sign no request.

use super::{QUORUM_MIN, Roster};
use crate::model::application::ServiceGrants;
use crate::model::config::ClusterConfig;
use crate::model::session::split_worker_name;
use crate::model::statement::action;
use crate::model::tls_key::{NO_REGION, TlsKey, TlsKeys};
use crate::model::users::{OperatorId, Person};
use crate::types::position::Hash;
use crate::types::ssh::PublicKey;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Listed {
    /// The roles of the users and services that have never enrolled a key.
    pub keyless: BTreeMap<OperatorId, Person>,
    /// The services that may hold each application scope.
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, Vec<String>>))]
    pub services: ServiceGrants,
    /// The key of each worker, by a name such as `us-east-1/w1`. Empty while the quorum is one.
    pub workers: BTreeMap<String, PublicKey>,
    /// The TLS keys that users have signed for a user or service.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, Vec<TlsKey>>))]
    pub tls_keys: TlsKeys,
}

impl Roster {
    /// Returns whether the roster names all users, services and workers.
    pub fn is_complete(&self) -> bool {
        self.listed.is_some()
    }

    /// Returns whether the roster is complete and no user can change it alone.
    pub fn binds_each_user(&self) -> bool {
        self.is_complete() && self.quorum >= QUORUM_MIN
    }

    /// Returns the only workers that may take part, or `None` if every worker with a certificate may.
    pub fn workers(&self) -> Option<&BTreeMap<String, PublicKey>> {
        self.listed.as_ref().filter(|_| self.binds_each_user()).map(|it| &it.workers)
    }

    /// Returns whether a rule change with this action needs the quorum, even if fewer users may move a scope.
    pub fn needs_quorum_for(&self, name: &str) -> bool {
        match name {
            action::CHANGE_MEMBERS | action::CHANGE_ROSTER | action::DESTROY_DATA => true,
            action::DRAIN | action::SCHEDULE | action::DRILL => false,
            _ => self.is_complete(),
        }
    }

    pub fn tls_keys_of(&self, user: &OperatorId) -> impl Iterator<Item = &TlsKey> + use<'_> {
        self.listed.as_ref().and_then(|it| it.tls_keys.get(user)).into_iter().flatten()
    }

    pub fn add_tls_keys(&mut self, user: &OperatorId, keys: impl IntoIterator<Item = TlsKey>) {
        let Some(listed) = &mut self.listed else { return };
        keys.into_iter()
            .for_each(|key| _ = listed.tls_keys.entry(user.clone()).or_default().insert(key));
    }

    pub fn remove_tls_key(&mut self, user: &OperatorId, key: Hash) {
        let Some(listed) = &mut self.listed else { return };
        listed.tls_keys.retain(|id, keys| {
            keys.retain(|it| id != user || it.key != key);
            !keys.is_empty()
        });
    }

    /// Changes the TLS keys for a recovery. One user can recover keys alone, so a recovery gives no new region.
    pub fn recover_tls_key(&mut self, lost: &OperatorId, user: &OperatorId, new: Option<&TlsKey>) {
        let Some(listed) = self.listed.as_mut().filter(|_| new.is_some() || lost != user) else {
            return;
        };
        let earlier = listed.tls_keys.remove(lost).unwrap_or_default();
        let Some(TlsKey { region, key }) = new.cloned() else { return };
        let region =
            if earlier.iter().any(|it| it.region == region) { region } else { NO_REGION.into() };
        listed.tls_keys.insert(user.clone(), [TlsKey { region, key }].into());
    }

    /// Drops the TLS keys of the users and services that have left.
    pub fn prune_tls_keys(&mut self) {
        let Some(Listed { keyless, services, tls_keys, .. }) = &mut self.listed else { return };
        tls_keys.retain(|id, _| {
            self.users.contains_key(id) || keyless.contains_key(id) || id.is_among(services)
        });
    }

    /// Takes a user off the list of those without a key, and returns the roles that were listed.
    pub fn remove_keyless(&mut self, user: &OperatorId) -> Option<Person> {
        self.listed.as_mut()?.keyless.remove(user)
    }

    /// Takes the keyless users and the services from a configuration, and drops the workers of removed regions.
    pub(super) fn list_configured(&mut self, config: &ClusterConfig, before: &ClusterConfig) {
        let Some(listed) = &mut self.listed else { return };
        listed.keyless.clone_from(&config.people);
        listed.keyless.retain(|id, _| !self.users.contains_key(id));
        listed.services.clone_from(&config.services);
        let is_removed = |region: &str| {
            before.regions.contains_key(region) && !config.regions.contains_key(region)
        };
        listed.workers.retain(|name, _| !split_worker_name(name).0.is_some_and(is_removed));
        self.prune_tls_keys();
    }
}
