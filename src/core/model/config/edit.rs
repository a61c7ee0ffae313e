//! Edits: the changes that users can make to the configuration of a running cluster.
//!
//! An edit carries the old and the new value, and applies only if the current value equals the old one. Concurrent
//! changes are therefore detected, and the inverse of an edit reverts it. The text from [`Edit::describe_changes`] is
//! hashed into the audit chain.

use super::market::{Listing, SymbolMaps};
use super::{ClusterConfig, Limits, RegionConfig};
use crate::model::notify::{Driver, Notify, OnSilence, Way};
use crate::model::scope::{Mode, PartitionWrites, ScopeId, ScopePolicy};
use crate::model::users::{Grant, OperatorId, Person};
use crate::types::name::Name;
use crate::types::region::RegionName;
use crate::types::text::comma_list;
use crate::types::time::Millis;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::mem::swap;

/// The placeholder for an absent or empty value in an edit's description.
const EMPTY_PLACEHOLDER: &str = "–";

/// The parts of a scope's policy that can change while it has a holder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Ruling {
    /// The actions that the controller may take without approval.
    pub mode: Mode,
    /// The number of distinct approvers that a promotion needs.
    pub people: u32,
    /// The behaviour of a primary without a quorum.
    pub partition_writes: PartitionWrites,
    /// The policy for approvers who do not respond, if any.
    pub on_silence: Option<OnSilence>,
}

impl Ruling {
    pub(super) fn of(policy: &ScopePolicy) -> Self {
        Self {
            mode: policy.mode,
            people: policy.people,
            partition_writes: policy.partition_writes,
            on_silence: policy.on_silence.clone(),
        }
    }

    /// Copies these settings into a scope's policy.
    pub fn apply_to(&self, policy: &mut ScopePolicy) {
        policy.mode = self.mode;
        policy.people = self.people;
        policy.partition_writes = self.partition_writes;
        policy.on_silence.clone_from(&self.on_silence);
    }
}

/// The regions that keep a scope.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Placement {
    /// The first holder.
    pub primary: RegionName,
    /// The regions with a copy.
    pub members: Vec<RegionName>,
}

impl Placement {
    pub(super) fn of(policy: &ScopePolicy) -> Self {
        Self { primary: policy.primary.clone(), members: policy.members.clone() }
    }

    /// Copies this placement into a scope's policy.
    pub fn apply_to(&self, policy: &mut ScopePolicy) {
        (policy.primary, policy.members) = (self.primary.clone(), self.members.clone());
    }
}

/// One change to the configuration. In each variant, `was` is the expected current value and `becomes` the new one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Edit {
    /// Adds, changes or removes a user.
    Person {
        id: OperatorId,
        /// The old value; absent for a new user.
        was: Option<Person>,
        /// The new value; absent to remove the user.
        becomes: Option<Person>,
    },
    /// Changes a scope's policy.
    Scope { id: ScopeId, was: Ruling, becomes: Ruling },
    /// Changes the policy limits.
    Limits { was: Limits, becomes: Limits },
    /// Changes the notification settings.
    Notify { was: Notify, becomes: Notify },
    /// Changes the traffic drivers.
    Traffic {
        #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, Driver>))]
        was: BTreeMap<Name, Driver>,
        #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, Driver>))]
        becomes: BTreeMap<Name, Driver>,
    },
    /// Changes a region's aliases.
    Aliases { region: RegionName, was: Vec<String>, becomes: Vec<String> },
    /// Adds a scope, or brings a retired one back.
    NewScope { id: ScopeId, policy: ScopePolicy },
    /// Retires a scope. Workers keep its data.
    RetireScope { id: ScopeId, policy: ScopePolicy },
    /// Changes a scope's symbols and venues.
    Listing {
        id: ScopeId,
        /// The old value; absent if the scope's symbols and venues were not part of the replicated configuration.
        was: Option<Listing>,
        becomes: Option<Listing>,
    },
    /// Changes the venues' symbol maps.
    SymbolMaps {
        #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, BTreeMap<String, String>>))]
        was: SymbolMaps,
        #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, BTreeMap<String, String>>))]
        becomes: SymbolMaps,
    },
    /// Adds or removes a region, or changes its addresses.
    Region {
        name: RegionName,
        /// The old value; absent for a new region.
        was: Option<RegionConfig>,
        /// The new value; absent to remove the region.
        becomes: Option<RegionConfig>,
    },
    /// Changes the regions that keep a scope.
    Placement { id: ScopeId, was: Placement, becomes: Placement },
    /// Changes the services that may hold an application scope.
    Services {
        id: ScopeId,
        /// The old value; absent for a new scope.
        was: Option<BTreeSet<String>>,
        /// The new value; absent for a scope that is retired.
        becomes: Option<BTreeSet<String>>,
    },
    /// Changes a scope's own detection time.
    Detection {
        id: ScopeId,
        /// The old value; absent if `limits.detection` applied.
        was: Option<Millis>,
        becomes: Option<Millis>,
    },
    /// Changes the age at which a scope removes its data.
    Retention {
        id: ScopeId,
        /// The old value; absent if the retention was unlimited.
        was: Option<Millis>,
        becomes: Option<Millis>,
    },
}

/// The reason why an edit does not fit the configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum EditError {
    /// The setting at this path does not have the old value that the edit expects.
    #[error(
        "the setting `{0}` has changed since this request was prepared, so start again from `cryptorun config show`"
    )]
    Outdated(String),
    #[error(
        "the `residency` setting of {0} restricts its data to {1}, so no other region may store it"
    )]
    LeavesResidency(ScopeId, RegionName),
    #[error("the scope {0} already exists, and this change cannot replace it")]
    ScopeExists(ScopeId),
    #[error("scopes.{0}.members names {1}, which is not a configured region")]
    UnknownMember(ScopeId, RegionName),
    #[error("scopes.{0}.members must include the scope's primary region, {1}")]
    HomeNotMember(ScopeId, RegionName),
}

impl Edit {
    /// Returns the edit that reverts this edit.
    pub fn inverse(mut self) -> Self {
        match self {
            Self::NewScope { id, policy } => return Self::RetireScope { id, policy },
            Self::RetireScope { id, policy } => return Self::NewScope { id, policy },
            Self::Person { ref mut was, ref mut becomes, .. } => swap(was, becomes),
            Self::Scope { ref mut was, ref mut becomes, .. } => swap(was, becomes),
            Self::Limits { ref mut was, ref mut becomes } => swap(was, becomes),
            Self::Notify { ref mut was, ref mut becomes } => swap(was, becomes),
            Self::Traffic { ref mut was, ref mut becomes } => swap(was, becomes),
            Self::Aliases { ref mut was, ref mut becomes, .. } => swap(was, becomes),
            Self::Listing { ref mut was, ref mut becomes, .. } => swap(was, becomes),
            Self::SymbolMaps { ref mut was, ref mut becomes } => swap(was, becomes),
            Self::Region { ref mut was, ref mut becomes, .. } => swap(was, becomes),
            Self::Placement { ref mut was, ref mut becomes, .. } => swap(was, becomes),
            Self::Services { ref mut was, ref mut becomes, .. } => swap(was, becomes),
            Self::Detection { ref mut was, ref mut becomes, .. } => swap(was, becomes),
            Self::Retention { ref mut was, ref mut becomes, .. } => swap(was, becomes),
        }
        self
    }

    /// Applies the edit, if the configuration has the old value that the edit expects.
    ///
    /// # Errors
    /// Returns a message with the setting's path if the current value differs or the scope's placement is invalid.
    pub fn apply(&self, config: &mut ClusterConfig) -> Result<(), EditError> {
        let done = match self {
            Self::Person { id, was, becomes } => {
                compare_and_set_entry(&mut config.people, id, was, becomes)
            }
            Self::Scope { id, was, becomes } => {
                let policy = config.scopes.get_mut(id).filter(|policy| Ruling::of(policy) == *was);
                policy.map(|policy| becomes.apply_to(policy)).is_some()
            }
            Self::Limits { was, becomes } => compare_and_set(&mut config.limits, was, becomes),
            Self::Notify { was, becomes } => compare_and_set(&mut config.notify, was, becomes),
            Self::Traffic { was, becomes } => compare_and_set(&mut config.traffic, was, becomes),
            Self::Aliases { region, was, becomes } => {
                let known = config.regions.get_mut(region);
                known.is_some_and(|known| compare_and_set(&mut known.aliases, was, becomes))
            }
            Self::NewScope { id, policy } => return add_scope(config, id, policy),
            Self::RetireScope { id, policy } => {
                compare_and_set_entry(&mut config.scopes, id, &Some(policy.clone()), &None)
            }
            Self::Listing { id, was, becomes } => {
                compare_and_set_entry(&mut config.market.scopes, id, was, becomes)
            }
            Self::Services { id, was, becomes } => {
                compare_and_set_entry(&mut config.services, id, was, becomes)
            }
            Self::Detection { id, was, becomes } => {
                compare_and_set_entry(&mut config.detection, id, was, becomes)
            }
            Self::Retention { id, was, becomes } => {
                compare_and_set_entry(&mut config.retention, id, was, becomes)
            }
            Self::SymbolMaps { was, becomes } => {
                compare_and_set(&mut config.market.maps, was, becomes)
            }
            Self::Region { name, was, becomes } => {
                let keeps_node =
                    was.as_ref().zip(becomes.as_ref()).is_none_or(|(a, b)| a.node == b.node);
                keeps_node && compare_and_set_entry(&mut config.regions, name, was, becomes)
            }
            Self::Placement { id, was, becomes } => {
                let policy = config.scopes.get_mut(id).filter(|it| Placement::of(it) == *was);
                if let Some(home) = policy.as_ref().and_then(|it| it.residency.as_ref())
                    && becomes.members.iter().any(|member| member != home)
                {
                    return Err(EditError::LeavesResidency(id.clone(), home.clone()));
                }
                policy.map(|policy| becomes.apply_to(policy)).is_some()
            }
        };
        if done { Ok(()) } else { Err(EditError::Outdated(self.yaml_path())) }
    }

    /// Returns the path of the edited setting in `cluster.yaml`.
    fn yaml_path(&self) -> String {
        match self {
            Self::Person { id, .. } => format!("people.{id}"),
            Self::Scope { id, .. }
            | Self::NewScope { id, .. }
            | Self::RetireScope { id, .. }
            | Self::Listing { id, .. }
            | Self::Placement { id, .. } => format!("scopes.{id}"),
            Self::Services { id, .. } => format!("scopes.{id}.services"),
            Self::Detection { id, .. } => format!("scopes.{id}.detection"),
            Self::Retention { id, .. } => format!("scopes.{id}.retention"),
            Self::SymbolMaps { .. } => "venues".to_owned(),
            Self::Region { name, .. } => format!("regions.{name}"),
            Self::Limits { .. } => "limits".to_owned(),
            Self::Notify { .. } => "notify".to_owned(),
            Self::Traffic { .. } => "traffic".to_owned(),
            Self::Aliases { region, .. } => format!("regions.{region}.aliases"),
        }
    }

    /// Returns one line for each changed value, such as `limits.detection: 1m → 30s`.
    pub fn describe_changes(&self) -> Vec<String> {
        let (was, becomes) = match self {
            Self::Person { was, becomes, .. } => {
                (person_values(was.as_ref()), person_values(becomes.as_ref()))
            }
            Self::Scope { was, becomes, .. } => (ruling_values(was), ruling_values(becomes)),
            Self::Limits { was, becomes } => (limit_values(was), limit_values(becomes)),
            Self::Notify { was, becomes } => (notify_values(was), notify_values(becomes)),
            Self::Traffic { was, becomes } => (driver_values(was), driver_values(becomes)),
            Self::Aliases { was, becomes, .. } => {
                (single_value(was.join(", ")), single_value(becomes.join(", ")))
            }
            Self::NewScope { policy, .. } => (DisplayValues::new(), policy_values(policy)),
            Self::RetireScope { .. } => {
                return vec![format!("{}: retired, its data is kept", self.yaml_path())];
            }
            Self::Listing { was, becomes, .. } => {
                return listing_lines(&self.yaml_path(), was.as_ref(), becomes.as_ref());
            }
            Self::Services { was, becomes, .. } => (
                single_value(comma_list(was.iter().flatten())),
                single_value(comma_list(becomes.iter().flatten())),
            ),
            Self::Retention { was, becomes, .. } => {
                let span =
                    |span: &Option<Millis>| span.map_or("unlimited".to_owned(), format_duration);
                let is_shorter = becomes.is_some_and(|new| was.is_none_or(|old| new < old));
                let effect =
                    if is_shorter { "; older data is removed in every region" } else { "" };
                let (path, was, becomes) = (self.yaml_path(), span(was), span(becomes));
                return vec![format!("{path}: {was} → {becomes}{effect}")];
            }
            Self::Detection { was, becomes, .. } => {
                let span = |span: &Option<Millis>| {
                    single_value(span.map(format_duration).unwrap_or_default())
                };
                (span(was), span(becomes))
            }
            Self::SymbolMaps { was, becomes } => {
                (symbol_map_values(was), symbol_map_values(becomes))
            }
            Self::Region { was, becomes, .. } => {
                (region_values(was.as_ref()), region_values(becomes.as_ref()))
            }
            Self::Placement { was, becomes, .. } => {
                (placement_values(was), placement_values(becomes))
            }
        };
        let keys: BTreeSet<&String> = was.keys().chain(becomes.keys()).collect();
        let differing = keys.into_iter().filter(|key| was.get(*key) != becomes.get(*key));
        let place = self.yaml_path();
        let shown = |value: Option<&String>| match value.map(String::as_str) {
            None | Some("") => EMPTY_PLACEHOLDER.to_owned(),
            Some(text) => text.to_owned(),
        };
        let line = |key: &String| {
            let dot = if key.is_empty() { "" } else { "." };
            format!("{place}{dot}{key}: {} → {}", shown(was.get(key)), shown(becomes.get(key)))
        };
        differing.map(line).collect()
    }
}

impl fmt::Display for Edit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe_changes().join("; "))
    }
}

fn add_scope(
    config: &mut ClusterConfig,
    id: &ScopeId,
    policy: &ScopePolicy,
) -> Result<(), EditError> {
    if config.scopes.contains_key(id) {
        return Err(EditError::ScopeExists(id.clone()));
    }
    let unknown = policy.members.iter().find(|member| !config.regions.contains_key(*member));
    if let Some(unknown) = unknown {
        return Err(EditError::UnknownMember(id.clone(), unknown.clone()));
    }
    let home = policy.residency.iter().chain([&policy.primary]);
    if let Some(outside) = home.into_iter().find(|region| !policy.members.contains(region)) {
        return Err(EditError::HomeNotMember(id.clone(), outside.clone()));
    }
    config.scopes.insert(id.clone(), policy.clone());
    Ok(())
}

/// Sets `place` to `becomes` if it equals `was`, and returns whether it did.
fn compare_and_set<T: Clone + PartialEq>(place: &mut T, was: &T, becomes: &T) -> bool {
    let is_expected = *place == *was;
    if is_expected {
        place.clone_from(becomes);
    }
    is_expected
}

/// Replaces, adds or removes a map entry if its current value equals `was`, and returns whether it did.
fn compare_and_set_entry<K: Clone + Ord, V: Clone + PartialEq>(
    map: &mut BTreeMap<K, V>,
    key: &K,
    was: &Option<V>,
    becomes: &Option<V>,
) -> bool {
    let is_expected = map.get(key) == was.as_ref();
    match becomes {
        Some(value) if is_expected => drop(map.insert(key.clone(), value.clone())),
        None if is_expected => drop(map.remove(key)),
        _ => {}
    }
    is_expected
}

/// Describes a listing change by its additions and removals only, because a scope may have a thousand symbols.
fn listing_lines(place: &str, was: Option<&Listing>, becomes: Option<&Listing>) -> Vec<String> {
    let sets = |listing: Option<&Listing>| -> [BTreeSet<String>; 3] {
        let sets = |it: &Listing| {
            let exclude = it.rule.iter().flat_map(|rule| &rule.exclude).map(ToString::to_string);
            [it.symbol_entries().into_iter().collect(), exclude.collect(), it.venues.clone()]
        };
        listing.map(sets).unwrap_or_default()
    };
    let mut lines = Vec::new();
    for (key, (old, new)) in
        ["symbols", "exclude", "venues"].into_iter().zip(sets(was).into_iter().zip(sets(becomes)))
    {
        for (verb, items) in [("add", &new - &old), ("remove", &old - &new)] {
            if !items.is_empty() {
                lines.push(format!("{place}.{key}: {verb} {}", comma_list(items)));
            }
        }
    }
    let [old, new] = [was, becomes].map(|listing| {
        let rule = listing.and_then(|it| it.rule.as_ref());
        [
            ("min_turnover", rule.and_then(|it| it.min_turnover).map(|it| it.to_string())),
            ("top", rule.and_then(|it| it.top).map(|it| it.to_string())),
            ("lookback", listing.and_then(|it| it.lookback).map(format_duration)),
            ("quotes", Some(listing.is_some_and(|it| it.quotes).to_string())),
            ("liquidity", Some(listing.is_some_and(|it| it.liquidity).to_string())),
            ("funding", Some(listing.is_some_and(|it| it.funding).to_string())),
        ]
        .map(|(key, value)| (key, value.unwrap_or_else(|| EMPTY_PLACEHOLDER.to_owned())))
    });
    let changed = old.into_iter().zip(new).filter(|(old, new)| old != new);
    lines.extend(changed.map(|((key, old), (_, new))| format!("{place}.{key}: {old} → {new}")));
    lines
}

fn symbol_map_values(maps: &SymbolMaps) -> DisplayValues {
    let entries = maps.iter().flat_map(|(venue, map)| {
        map.iter().map(move |(from, to)| (format!("{venue}.map.{from}"), to.clone()))
    });
    entries.collect()
}

fn region_values(region: Option<&RegionConfig>) -> DisplayValues {
    let of = |it: &RegionConfig| {
        values([
            ("node", it.node.to_string()),
            ("raft", it.raft.clone()),
            ("api", it.api.clone()),
            ("aliases", it.aliases.join(", ")),
        ])
    };
    region.into_iter().flat_map(of).filter(|(_, value)| !value.is_empty()).collect()
}

fn placement_values(placement: &Placement) -> DisplayValues {
    let Placement { primary, members } = placement;
    values([("primary", primary.to_string()), ("members", comma_list(members))])
}

/// The display text of an edit's values, by configuration key.
type DisplayValues = BTreeMap<String, String>;

fn single_value(text: String) -> DisplayValues {
    BTreeMap::from([(String::new(), text)])
}

fn person_values(person: Option<&Person>) -> DisplayValues {
    let grant = |grant: &Grant| {
        let tier = grant.tier.map(|tier| format!(" for {tier}")).unwrap_or_default();
        let region = grant.region.as_ref().map(|region| format!(" to {region}"));
        format!("{}{tier}{}", grant.role, region.unwrap_or_default())
    };
    let grants = person.map(|person| comma_list(person.grants.iter().map(grant)));
    grants.map(single_value).unwrap_or_default()
}

fn ruling_values(ruling: &Ruling) -> DisplayValues {
    let silence = |silence: &OnSilence| {
        let OnSilence { after, kinds, people, max_loss_rows } = silence;
        let (kinds, after) = (comma_list(kinds), format_duration(*after));
        format!("{kinds} by {people} after {after}, {max_loss_rows} rows lost at most")
    };
    values([
        ("mode", ruling.mode.to_string()),
        ("people", ruling.people.to_string()),
        ("partition_writes", ruling.partition_writes.to_string()),
        ("on_silence", ruling.on_silence.as_ref().map(silence).unwrap_or_default()),
    ])
}

fn policy_values(policy: &ScopePolicy) -> DisplayValues {
    let residency = policy.residency.as_ref().map(ToString::to_string).unwrap_or_default();
    let all = ruling_values(&Ruling::of(policy))
        .into_iter()
        .chain(placement_values(&Placement::of(policy)));
    all.chain(values([("residency", residency)])).filter(|(_, value)| !value.is_empty()).collect()
}

fn limit_values(limits: &Limits) -> DisplayValues {
    values([
        ("report_fresh", format_duration(limits.report_fresh)),
        ("detection", format_duration(limits.detection)),
        ("approval", format_duration(limits.approval)),
        ("cooldown", format_duration(limits.cooldown)),
        ("daily_budget", limits.daily_budget.to_string()),
        ("behind_max", format_duration(limits.behind_max)),
        ("emergency_age", format_duration(limits.emergency_age)),
        ("regrant_max", limits.regrant_max.to_string()),
        ("regrant_window", format_duration(limits.regrant_window)),
        ("error_rate_max", format!("{} permille", limits.errors_max_permille)),
        ("audit_kept", format_duration(limits.audit_kept)),
    ])
}

fn notify_values(notify: &Notify) -> DisplayValues {
    let levels = notify
        .ladder
        .iter()
        .map(|it| format!("{} {}", format_duration(it.after), comma_list(&it.ring)));
    let ladder = levels.collect::<Vec<_>>().join("; ");
    let drivers = driver_values(&notify.drivers).into_iter();
    let drivers = drivers.map(|(name, driver)| (format!("drivers.{name}"), driver));
    drivers.chain([("ladder".to_owned(), ladder)]).collect()
}

fn driver_values(drivers: &BTreeMap<Name, Driver>) -> DisplayValues {
    let shown = |driver: &Driver| {
        let place = match &driver.way {
            Way::Command { argv } => argv.join(" "),
            other => other.url().cloned().unwrap_or_default(),
        };
        let bearer = driver.bearer_file.as_ref().map(|file| format!(" with {file}"));
        let refuses = if driver.may_refuse { ", may refuse" } else { "" };
        format!("{} {place}{}{refuses}", driver.way.as_str(), bearer.unwrap_or_default())
    };
    drivers.iter().map(|(name, driver)| (name.to_string(), shown(driver))).collect()
}

/// Formats a duration in the syntax of `cluster.yaml`, without rounding: `90s`, `10m`, `730d`.
pub fn format_duration(span: Millis) -> String {
    match span.0 {
        ms if ms % 1000 != 0 => format!("{ms}ms"),
        ms if ms == 0 || ms % 60_000 != 0 => format!("{}s", ms / 1000),
        ms if ms % Millis::days(1).0 == 0 => format!("{}d", ms / Millis::days(1).0),
        ms => format!("{}m", ms / 60_000),
    }
}

fn values<const N: usize>(of: [(&str, String); N]) -> DisplayValues {
    of.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
}
