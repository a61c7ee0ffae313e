//! Edits: what people may change of a configuration while the cluster lives.
//!
//! An edit names what stands there and what shall stand there, and applies to nothing else: whoever
//! comes second to a line is told, and taking one back is the same edit the other way round.
//!
//! Deliberately absent: the name, timings, regions with their nodes, taking a scope away and moving where its
//! data may be. Certificates, leases and disks were made by those; [`ClusterConfig::edits_to`] says
//! of each what to do instead.
//! Next: `machine/configure.rs` for how an edit takes effect.

use super::{ClusterConfig, Limits};
use crate::name::Name;
use crate::notify::silence::OnSilence;
use crate::notify::{Driver, Notify, Way};
use crate::people::{Grant, OperatorId, Person, Role};
use crate::region::RegionName;
use crate::scope::{Mode, PartitionWrites, ScopeId, ScopePolicy};
use crate::time::Millis;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// What stands for nothing in a line that people read.
const NOTHING: &str = "–";

/// What may change about a scope while it is written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Ruling {
    /// See [`ScopePolicy::mode`].
    pub mode: Mode,
    /// See [`ScopePolicy::people`].
    pub people: u32,
    /// See [`ScopePolicy::partition_writes`].
    pub partition_writes: PartitionWrites,
    /// See [`ScopePolicy::on_silence`].
    pub on_silence: Option<OnSilence>,
}

impl Ruling {
    fn of(policy: &ScopePolicy) -> Self {
        Self {
            mode: policy.mode,
            people: policy.people,
            partition_writes: policy.partition_writes,
            on_silence: policy.on_silence.clone(),
        }
    }

    /// Puts it in force.
    pub fn rule(&self, policy: &mut ScopePolicy) {
        policy.mode = self.mode;
        policy.people = self.people;
        policy.partition_writes = self.partition_writes;
        policy.on_silence.clone_from(&self.on_silence);
    }
}

/// One thing that stands in the configuration, and what shall stand there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Edit {
    /// A line of the people table.
    Person {
        /// Whose.
        id: OperatorId,
        /// None: nobody of that name.
        was: Option<Person>,
        /// None: nobody of that name any more.
        becomes: Option<Person>,
    },
    /// How a scope is ruled.
    Scope {
        /// Which.
        id: ScopeId,
        /// As it is.
        was: Ruling,
        /// As it shall be.
        becomes: Ruling,
    },
    /// Times and bounds.
    Limits {
        /// As they are.
        was: Limits,
        /// As they shall be.
        becomes: Limits,
    },
    /// Whom to notify.
    Notify {
        /// As it is.
        was: Notify,
        /// As it shall be.
        becomes: Notify,
    },
    /// What follows whoever writes.
    Traffic {
        /// As it is.
        #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, Driver>))]
        was: BTreeMap<Name, Driver>,
        /// As it shall be.
        #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, Driver>))]
        becomes: BTreeMap<Name, Driver>,
    },
    /// Other names of a region.
    Aliases {
        /// Which.
        region: RegionName,
        /// As they are.
        was: Vec<String>,
        /// As they shall be.
        becomes: Vec<String>,
    },
    /// A scope that there is not yet. It stays: leases and disks are made by it.
    NewScope {
        /// Which.
        id: ScopeId,
        /// Its policy.
        policy: ScopePolicy,
    },
}

impl Edit {
    /// The same the other way round.
    pub fn inverse(self) -> Self {
        match self {
            Self::Person { id, was, becomes } => Self::Person { id, was: becomes, becomes: was },
            Self::Scope { id, was, becomes } => Self::Scope { id, was: becomes, becomes: was },
            Self::Limits { was, becomes } => Self::Limits { was: becomes, becomes: was },
            Self::Notify { was, becomes } => Self::Notify { was: becomes, becomes: was },
            Self::Traffic { was, becomes } => Self::Traffic { was: becomes, becomes: was },
            Self::Aliases { region, was, becomes } => {
                Self::Aliases { region, was: becomes, becomes: was }
            }
            stays @ Self::NewScope { .. } => stays,
        }
    }

    /// Changes a configuration in which stands what the edit says.
    ///
    /// # Errors
    /// Something else stands there: where, in words.
    pub fn apply(&self, config: &mut ClusterConfig) -> Result<(), String> {
        let done = match self {
            Self::Person { id, was, becomes } => {
                let fits = config.people.get(id) == was.as_ref();
                if fits {
                    match becomes {
                        Some(person) => drop(config.people.insert(id.clone(), person.clone())),
                        None => drop(config.people.remove(id)),
                    }
                }
                fits
            }
            Self::Scope { id, was, becomes } => {
                let policy = config.scopes.get_mut(id).filter(|policy| Ruling::of(policy) == *was);
                policy.map(|policy| becomes.rule(policy)).is_some()
            }
            Self::Limits { was, becomes } => swap(&mut config.limits, was, becomes),
            Self::Notify { was, becomes } => swap(&mut config.notify, was, becomes),
            Self::Traffic { was, becomes } => swap(&mut config.traffic, was, becomes),
            Self::Aliases { region, was, becomes } => {
                let known = config.regions.get_mut(region);
                known.is_some_and(|known| swap(&mut known.aliases, was, becomes))
            }
            Self::NewScope { id, policy } => return add(config, id, policy),
        };
        match done {
            true => Ok(()),
            false => Err(format!("{} is not what it was", self.place())),
        }
    }

    /// Where it is in `cluster.yaml`.
    fn place(&self) -> String {
        match self {
            Self::Person { id, .. } => format!("people.{id}"),
            Self::Scope { id, .. } | Self::NewScope { id, .. } => format!("scopes.{id}"),
            Self::Limits { .. } => "limits".to_owned(),
            Self::Notify { .. } => "notify".to_owned(),
            Self::Traffic { .. } => "traffic".to_owned(),
            Self::Aliases { region, .. } => format!("regions.{region}.aliases"),
        }
    }

    /// Each value that differs, as `limits.detection: 60 s → 30 s`.
    pub fn lines(&self) -> Vec<String> {
        let (was, becomes) = match self {
            Self::Person { was, becomes, .. } => (person(was.as_ref()), person(becomes.as_ref())),
            Self::Scope { was, becomes, .. } => (ruling(was), ruling(becomes)),
            Self::Limits { was, becomes } => (limits(was), limits(becomes)),
            Self::Notify { was, becomes } => (notify(was), notify(becomes)),
            Self::Traffic { was, becomes } => (drivers(was), drivers(becomes)),
            Self::Aliases { was, becomes, .. } => {
                (plain(was.join(", ")), plain(becomes.join(", ")))
            }
            Self::NewScope { policy, .. } => (Values::new(), placed(policy)),
        };
        let keys: BTreeSet<&String> = was.keys().chain(becomes.keys()).collect();
        let differing = keys.into_iter().filter(|key| was.get(*key) != becomes.get(*key));
        let place = self.place();
        let shown = |value: Option<&String>| match value.map(String::as_str) {
            None | Some("") => NOTHING.to_owned(),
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
        f.write_str(&self.lines().join("; "))
    }
}

fn add(config: &mut ClusterConfig, id: &ScopeId, policy: &ScopePolicy) -> Result<(), String> {
    if config.scopes.contains_key(id) {
        return Err(format!("scopes.{id} is there, and a scope is not taken away"));
    }
    let strange = policy.members.iter().find(|member| !config.regions.contains_key(*member));
    if let Some(strange) = strange {
        return Err(format!("scopes.{id}.members names {strange}, which is no region"));
    }
    let home = policy.residency.iter().chain([&policy.primary]);
    if let Some(outside) = home.into_iter().find(|region| !policy.members.contains(region)) {
        return Err(format!("scopes.{id} is at home in {outside}, which is not among its members"));
    }
    config.scopes.insert(id.clone(), policy.clone());
    Ok(())
}

/// Puts one value in the place of another; whether that other one stood there.
fn swap<T: Clone + PartialEq>(place: &mut T, was: &T, becomes: &T) -> bool {
    let fits = *place == *was;
    if fits {
        place.clone_from(becomes);
    }
    fits
}

/// Values of one edit by their keys, as people read them.
type Values = BTreeMap<String, String>;

fn plain(text: String) -> Values {
    BTreeMap::from([(String::new(), text)])
}

fn person(person: Option<&Person>) -> Values {
    let grant = |grant: &Grant| {
        let tier = grant.tier.map(|tier| format!(" for {tier}")).unwrap_or_default();
        let region = grant.region.as_ref().map(|region| format!(" to {region}"));
        format!("{}{tier}{}", grant.role, region.unwrap_or_default())
    };
    let grants =
        person.map(|person| person.grants.iter().map(grant).collect::<Vec<_>>().join(", "));
    grants.map(plain).unwrap_or_default()
}

fn ruling(ruling: &Ruling) -> Values {
    let silence = |silence: &OnSilence| {
        let kinds: Vec<String> = silence.kinds.iter().map(ToString::to_string).collect();
        let OnSilence { after, people, max_loss_rows, .. } = silence;
        let kinds = kinds.join(", ");
        let after = exact(*after);
        format!("{kinds} by {people} after {after}, {max_loss_rows} rows lost at most")
    };
    values([
        ("mode", ruling.mode.to_string()),
        ("people", ruling.people.to_string()),
        ("partition_writes", ruling.partition_writes.to_string()),
        ("on_silence", ruling.on_silence.as_ref().map(silence).unwrap_or_default()),
    ])
}

fn placed(policy: &ScopePolicy) -> Values {
    let members: Vec<String> = policy.members.iter().map(ToString::to_string).collect();
    let residency = policy.residency.as_ref().map(ToString::to_string).unwrap_or_default();
    let placed = [
        ("primary", policy.primary.to_string()),
        ("members", members.join(", ")),
        ("residency", residency),
    ];
    let all = ruling(&Ruling::of(policy)).into_iter().chain(values(placed));
    all.filter(|(_, value)| !value.is_empty()).collect()
}

fn limits(limits: &Limits) -> Values {
    values([
        ("report_fresh", exact(limits.report_fresh)),
        ("detection", exact(limits.detection)),
        ("approval", exact(limits.approval)),
        ("cooldown", exact(limits.cooldown)),
        ("daily_budget", limits.daily_budget.to_string()),
        ("behind_max", exact(limits.behind_max)),
        ("emergency_age", exact(limits.emergency_age)),
        ("regrant_max", limits.regrant_max.to_string()),
        ("regrant_window", exact(limits.regrant_window)),
        ("error_rate_max", format!("{} permille", limits.errors_max_permille)),
        ("audit_kept", exact(limits.audit_kept)),
    ])
}

fn notify(notify: &Notify) -> Values {
    let levels = notify.ladder.iter().map(|level| {
        let ring: Vec<String> = level.ring.iter().map(ToString::to_string).collect();
        format!("{} {}", exact(level.after), ring.join(", "))
    });
    let ladder = levels.collect::<Vec<_>>().join("; ");
    let drivers = drivers(&notify.drivers).into_iter();
    let drivers = drivers.map(|(name, driver)| (format!("drivers.{name}"), driver));
    drivers.chain([("ladder".to_owned(), ladder)]).collect()
}

fn drivers(drivers: &BTreeMap<Name, Driver>) -> Values {
    let shown = |driver: &Driver| {
        let place = match &driver.way {
            Way::Webhook { url } | Way::Alertmanager { url } => url.clone(),
            Way::Command { argv } => argv.join(" "),
        };
        let bearer = driver.bearer_file.as_ref().map(|file| format!(" with {file}"));
        let refuses = if driver.may_refuse { ", may refuse" } else { "" };
        format!("{} {place}{}{refuses}", driver.way.as_str(), bearer.unwrap_or_default())
    };
    drivers.iter().map(|(name, driver)| (name.to_string(), shown(driver))).collect()
}

/// A span as the file has it, and to the millisecond: `90s`, `10m`, `730d`.
pub fn exact(span: Millis) -> String {
    match span.0 {
        ms if ms % 1000 != 0 => format!("{ms}ms"),
        ms if ms == 0 || ms % 60_000 != 0 => format!("{}s", ms / 1000),
        ms if ms % Millis::days(1).0 == 0 => format!("{}d", ms / Millis::days(1).0),
        ms => format!("{}m", ms / 60_000),
    }
}

fn values<const N: usize>(of: [(&str, String); N]) -> Values {
    of.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
}

impl ClusterConfig {
    /// What turns this configuration into another one.
    ///
    /// # Errors
    /// What cannot change while the cluster lives: each with what to do instead.
    pub fn edits_to(&self, other: &Self) -> Result<Vec<Edit>, Vec<String>> {
        let fixed = self.fixed(other);
        if !fixed.is_empty() {
            return Err(fixed);
        }
        let mut edits = Vec::new();
        let ids: BTreeSet<&OperatorId> = self.people.keys().chain(other.people.keys()).collect();
        for id in ids {
            let (was, becomes) = (self.people.get(id).cloned(), other.people.get(id).cloned());
            if was != becomes {
                edits.push(Edit::Person { id: id.clone(), was, becomes });
            }
        }
        for (id, policy) in &self.scopes {
            let was = Ruling::of(policy);
            let becomes = other.scopes.get(id).map_or_else(|| was.clone(), Ruling::of);
            if was != becomes {
                edits.push(Edit::Scope { id: id.clone(), was, becomes });
            }
        }
        for (id, policy) in other.scopes.iter().filter(|(id, _)| !self.scopes.contains_key(*id)) {
            edits.push(Edit::NewScope { id: id.clone(), policy: policy.clone() });
        }
        if self.limits != other.limits {
            edits.push(Edit::Limits { was: self.limits, becomes: other.limits });
        }
        if self.notify != other.notify {
            let (was, becomes) = (self.notify.clone(), other.notify.clone());
            edits.push(Edit::Notify { was, becomes });
        }
        if self.traffic != other.traffic {
            let (was, becomes) = (self.traffic.clone(), other.traffic.clone());
            edits.push(Edit::Traffic { was, becomes });
        }
        for (region, known) in &self.regions {
            let was = known.aliases.clone();
            let becomes =
                other.regions.get(region).map_or_else(|| was.clone(), |r| r.aliases.clone());
            if was != becomes {
                edits.push(Edit::Aliases { region: region.clone(), was, becomes });
            }
        }
        Ok(edits)
    }

    /// What differs and is no edit.
    fn fixed(&self, other: &Self) -> Vec<String> {
        let mut found = Vec::new();
        let mut differs = |differs: bool, place: &str, why: &str| {
            if differs {
                found.push(format!("{place}: {why}"));
            }
        };
        differs(self.name != other.name, "cluster", "the name stands in every certificate");
        differs(self.timing != other.timing, "profile", "leases that are held count by it");
        let regions = self.regions.keys().ne(other.regions.keys());
        differs(regions, "regions", "which ones there are was settled when it was founded");
        for (name, region) in &self.regions {
            let place = |r: &super::RegionConfig| (r.node, r.raft.clone(), r.api.clone());
            let moved = other.regions.get(name).is_some_and(|other| place(other) != place(region));
            let why = "another node takes its place by: cryptorun cluster replace";
            differs(moved, &format!("regions.{name}"), why);
        }
        let gone = self.scopes.keys().any(|id| !other.scopes.contains_key(id));
        differs(gone, "scopes", "one that is there stays: leases and disks were made by it");
        for (id, policy) in &self.scopes {
            let Some(other) = other.scopes.get(id) else { continue };
            let primary = policy.primary != other.primary;
            let why = "only the first one; it is moved by: cryptorun replication switchover";
            differs(primary, &format!("scopes.{id}.primary"), why);
            let place = (&policy.members, &policy.residency) != (&other.members, &other.residency);
            let why = "where its data may be was settled when it was founded";
            differs(place, &format!("scopes.{id}"), why);
        }
        found
    }

    /// Scopes that need more approvers than there are, and so could never be moved.
    pub fn stuck(&self) -> Vec<String> {
        let moves = self.scopes.iter().filter(|(_, policy)| policy.members.len() > 1);
        let stuck = moves.filter_map(|(id, policy)| {
            let able = |person: &&Person| person.has(Role::Approver, Some(id), None);
            let able = self.humans().filter(able).count();
            (able < policy.people as usize).then(|| {
                let needs = policy.people;
                format!("{able} may approve for {id}, which needs {needs} people: it could never be moved")
            })
        });
        stuck.collect()
    }

    /// Distinct humans that a change of these rules takes: as many as the most cautious scope asks for.
    pub fn people_for_rules(&self) -> u32 {
        const DEFAULT: u32 = 2;
        self.scopes.values().map(|policy| policy.people).max().unwrap_or(DEFAULT)
    }

    /// Why nobody could change this configuration any more.
    pub fn closed(&self) -> Option<String> {
        let able = |role| self.humans().filter(|person| person.has_everywhere(role)).count();
        let (approvers, needed) = (able(Role::Approver), self.people_for_rules());
        if able(Role::Admin) == 0 {
            return Some(
                "nobody would be admin everywhere: nothing could be changed again".to_owned(),
            );
        }
        (approvers < needed as usize).then(|| {
            format!(
                "{approvers} would be approvers everywhere, and changing this again takes {needed}"
            )
        })
    }

    /// The people of the table; services approve nothing.
    fn humans(&self) -> impl Iterator<Item = &Person> {
        let human = |(id, _): &(&OperatorId, &Person)| !id.0.starts_with("service:");
        self.people.iter().filter(human).map(|(_, person)| person)
    }
}
