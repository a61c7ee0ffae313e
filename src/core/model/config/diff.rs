//! Diffing of configurations, and checks that a configuration leaves enough admins and approvers.

use super::ClusterConfig;
use super::edit::{Edit, Placement, Ruling};
use crate::model::refusal::Problem;
use crate::model::users::{OperatorId, Person, Role};
use std::collections::{BTreeMap, BTreeSet};

impl ClusterConfig {
    /// Returns the edits that turn this configuration into `other`. Each edit depends only on earlier edits.
    ///
    /// # Errors
    /// Returns a message for each difference that no edit can make, with the reason or the alternative.
    pub fn edits_to(&self, other: &Self) -> Result<Vec<Edit>, Vec<String>> {
        let unsupported = self.unsupported_changes(other);
        if !unsupported.is_empty() {
            return Err(unsupported);
        }
        let (mut regions, mut aliases, mut removed_regions) = (Vec::new(), Vec::new(), Vec::new());
        for (name, was, becomes) in differences(&self.regions, &other.regions) {
            match (was, becomes) {
                (Some(was), Some(becomes))
                    if (&was.raft, &was.api) == (&becomes.raft, &becomes.api) =>
                {
                    aliases.push(Edit::Aliases {
                        region: name,
                        was: was.aliases,
                        becomes: becomes.aliases,
                    });
                }
                (was, None) => removed_regions.push(Edit::Region { name, was, becomes: None }),
                (was, becomes) => regions.push(Edit::Region { name, was, becomes }),
            }
        }
        let mut edits = regions;
        let people = differences(&self.people, &other.people);
        edits.extend(people.map(|(id, was, becomes)| Edit::Person { id, was, becomes }));
        edits.extend(self.scope_edits(other));
        if self.market.maps != other.market.maps {
            let (was, becomes) = (self.market.maps.clone(), other.market.maps.clone());
            edits.push(Edit::SymbolMaps { was, becomes });
        }
        if self.limits != other.limits {
            edits.push(Edit::Limits { was: self.limits, becomes: other.limits });
        }
        if self.notify != other.notify {
            edits.push(Edit::Notify { was: self.notify.clone(), becomes: other.notify.clone() });
        }
        if self.traffic != other.traffic {
            edits.push(Edit::Traffic { was: self.traffic.clone(), becomes: other.traffic.clone() });
        }
        edits.extend(aliases.into_iter().chain(removed_regions));
        Ok(edits)
    }

    fn scope_edits(&self, other: &Self) -> Vec<Edit> {
        let (mut edits, mut added, mut retired) = (Vec::new(), Vec::new(), Vec::new());
        for (id, was, becomes) in differences(&self.scopes, &other.scopes) {
            match (was, becomes) {
                (Some(old), Some(new)) => {
                    let (was, becomes) = (Ruling::of(&old), Ruling::of(&new));
                    if was != becomes {
                        edits.push(Edit::Scope { id: id.clone(), was, becomes });
                    }
                    let (was, becomes) = (Placement::of(&old), Placement::of(&new));
                    if was != becomes {
                        edits.push(Edit::Placement { id, was, becomes });
                    }
                }
                (None, Some(policy)) => added.push(Edit::NewScope { id, policy }),
                (Some(policy), None) => retired.push(Edit::RetireScope { id, policy }),
                (None, None) => {}
            }
        }
        let listings = differences(&self.market.scopes, &other.market.scopes);
        let listings = listings.map(|(id, was, becomes)| Edit::Listing { id, was, becomes });
        let services = differences(&self.services, &other.services);
        let services = services.map(|(id, was, becomes)| Edit::Services { id, was, becomes });
        let detection = differences(&self.detection, &other.detection);
        let detection = detection.map(|(id, was, becomes)| Edit::Detection { id, was, becomes });
        let retention = differences(&self.retention, &other.retention);
        let retention = retention.map(|(id, was, becomes)| Edit::Retention { id, was, becomes });
        let details = listings.chain(services).chain(detection).chain(retention);
        edits.into_iter().chain(added).chain(details).chain(retired).collect()
    }

    fn unsupported_changes(&self, other: &Self) -> Vec<String> {
        let mut messages = Vec::new();
        let mut differs = |differs: bool, place: &str, why: &str| {
            if differs {
                messages.push(format!("{place}: {why}"));
            }
        };
        differs(self.name != other.name, "cluster", "the name is part of every certificate");
        differs(self.timing != other.timing, "profile", "existing leases depend on its timings");
        for (name, region) in &self.regions {
            let is_replaced = other.regions.get(name).is_some_and(|it| it.node != region.node);
            let why = "to replace a region's node, run: cryptorun cluster replace";
            differs(is_replaced, &format!("regions.{name}"), why);
            let is_reused = other.region_of(region.node).is_some_and(|it| it != name);
            let why =
                format!("node {} is taken; give the new region an unused number", region.node);
            differs(is_reused, &format!("regions.{name}"), &why);
        }
        for (id, policy) in &self.scopes {
            let Some(other) = other.scopes.get(id) else { continue };
            let is_moved =
                policy.primary != other.primary && other.members.contains(&policy.primary);
            let why = "names only the first holder; to move the scope, run: cryptorun replication switchover";
            differs(is_moved, &format!("scopes.{id}.primary"), why);
            let why = "cannot change; retire the scope and add one with another name";
            differs(policy.residency != other.residency, &format!("scopes.{id}.residency"), why);
        }
        messages
    }

    /// Returns a problem for each multi-region scope that needs more approvers than exist, and so could never be moved.
    pub fn unmovable_scopes(&self) -> Vec<Problem> {
        let moves = self.scopes.iter().filter(|(_, policy)| policy.members.len() > 1);
        let stuck = moves.filter_map(|(id, policy)| {
            let qualified = |person: &&Person| person.has_role(Role::Approver, Some(id), None);
            let qualified = self.human_users().filter(qualified).count();
            (qualified < policy.people as usize).then(|| Problem::Unmovable {
                scope: id.clone(),
                approvers: qualified,
                needs: policy.people,
            })
        });
        stuck.collect()
    }

    /// Returns the number of distinct approvers that a rule change needs: the highest number that any scope requires.
    pub fn approvals_for_rule_change(&self) -> u32 {
        const DEFAULT_APPROVALS: u32 = 2;
        self.scopes.values().map(|policy| policy.people).max().unwrap_or(DEFAULT_APPROVALS)
    }

    /// Returns why no user could change this configuration again, if it has no global admin or too few global
    /// approvers.
    pub fn lockout_reason(&self) -> Option<Problem> {
        let qualified =
            |role| self.human_users().filter(|person| person.has_global_role(role)).count();
        let (approvers, needed) = (qualified(Role::Approver), self.approvals_for_rule_change());
        if qualified(Role::Admin) == 0 {
            return Some(Problem::NoAdmin);
        }
        (approvers < needed as usize)
            .then_some(Problem::TooFewApprovers { approvers, needs: needed })
    }

    /// Returns the configured users without the services, which cannot approve.
    pub(crate) fn human_users(&self) -> impl Iterator<Item = &Person> {
        let human = |(id, _): &(&OperatorId, &Person)| !id.is_service();
        self.people.iter().filter(human).map(|(_, person)| person)
    }
}

/// Returns each key whose value differs, with both values.
fn differences<'a, K: Clone + Ord, V: Clone + PartialEq>(
    was: &'a BTreeMap<K, V>,
    becomes: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = (K, Option<V>, Option<V>)> + 'a {
    let keys: BTreeSet<&K> = was.keys().chain(becomes.keys()).collect();
    let differing = keys.into_iter().filter(|key| was.get(key) != becomes.get(key));
    differing.map(|key| (key.clone(), was.get(key).cloned(), becomes.get(key).cloned()))
}
