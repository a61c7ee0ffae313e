//! Describes what users notice of an incident, from its measured effects.

use super::dangers::FULL_DISK_EFFECT;
use super::group::{Cause, Group, is_link};
use crate::controller::effects::{Effect, EffectKind, best_pairs};
use crate::machine::Machine;
use crate::machine::decide::missing_data;
use crate::machine::diagnose::{Class, is_only_late};
use crate::model::node_condition::NodeCondition;
use crate::model::report::FailedReads;
use crate::model::scope::{Scope, Tier};
use crate::types::fact::optional;
use crate::types::text::and_list;
use crate::types::time::WallTime;
use std::collections::{BTreeMap, BTreeSet};

/// A list names at most this many scopes, and counts the others.
const NAMED_SCOPES_MAX: usize = 6;
const NO_EFFECT: &str = "this fault has no known effect on readers";

/// Returns the venues that no region receives, and the scopes that lack their trades.
pub(super) fn silent_venues<'a>(
    effects: &'a [Effect<'_>],
) -> (BTreeSet<&'a String>, Vec<&'a Scope>) {
    let silent = effects.iter().filter_map(|it| match &it.kind {
        EffectKind::NoTrades(venue) => Some((venue, it.scope)),
        _ => None,
    });
    silent.unzip()
}

pub(super) fn describe(machine: &Machine, group: &Group<'_>, now: WallTime) -> String {
    let impact = Impact { machine, effects: &group.effects, now };
    let parts = [
        impact.stopped_writers(),
        impact.missing_market(),
        impact.old_copies(),
        impact.failed_reads(),
        impact.others(),
    ];
    let parts = [parts.concat(), at_risk(machine, group), impact.outlook()].concat();
    if !parts.is_empty() {
        return parts.join("; ");
    }
    let risk = match (&group.cause, group.root_class()) {
        (Cause::Diverged, _) => {
            return "acknowledged changes may be missing from the cluster; nodes that differ do not vote together".to_owned();
        }
        (Cause::Danger(danger), _) => return danger.effect.to_owned(),
        _ if group.is_out_of_space => return FULL_DISK_EFFECT.to_owned(),
        (Cause::RosterIncomplete, _) => {
            return "one admin can act without a second user's signature".to_owned();
        }
        (Cause::UnlistedWorker(offer), _) => {
            let key = offer.key.fingerprint();
            return format!(
                "it has a valid certificate, but gets no lease and no data, because the roster lacks its key {key}"
            );
        }
        (Cause::DrillFailed(_, report), _) => {
            return format!(
                "a real move may fail too: {}",
                optional(&report.why, ToString::to_string)
            );
        }
        (_, Some(Class::IsolatedSelf)) => {
            return "if the whole cluster has lost its quorum, no scope gets new candles or history; running workers still record trades".to_owned();
        }
        (_, Some(Class::CheckFailed { .. })) => {
            return "readers of that copy may miss rows until it is repaired".to_owned();
        }
        (_, Some(Class::Drained { .. })) => {
            return "outages in a drained region do not page".to_owned();
        }
        (Cause::SlowCommits, _) => "renewals are late, so holders may lose their leases",
        (Cause::Node(_, NodeCondition::DiskSlow), _) => {
            "commits would wait for this disk if another node were lost"
        }
        _ if group.cause.is_of_node() || group.is_region_down() => {
            "one more lost node would cost the quorum and stop all scopes"
        }
        _ => return format!("{NO_EFFECT} so far"),
    };
    format!("{NO_EFFECT}; {risk}")
}

/// Names the other copies that the fault may reach later, because a pager keeps an alert's first text.
fn at_risk(machine: &Machine, group: &Group<'_>) -> Vec<String> {
    let Some(region) = group.region.as_ref().filter(|_| !group.effects.is_empty()) else {
        return Vec::new();
    };
    let label = match group.root_class() {
        Some(Class::SlowDisk { .. }) => "also at risk on that disk",
        Some(class) if is_link(class) => "also at risk on that connection",
        None if matches!(group.cause, Cause::Unknown) => "also at risk in that region",
        _ => return Vec::new(),
    };
    let is_at_risk = |it: &&Scope| {
        matches!(it.id.tier, Tier::Warm | Tier::Cold)
            && it.policy.members.contains(region)
            && group.effects.iter().all(|effect| effect.scope.id != it.id)
    };
    let names = name_scopes(machine.scopes().values().filter(is_at_risk));
    (!names.is_empty()).then(|| format!("{label}: {names}")).into_iter().collect()
}

fn name_scopes<'a>(scopes: impl IntoIterator<Item = &'a Scope>) -> String {
    let ids: BTreeSet<_> = scopes.into_iter().map(|it| &it.id).collect();
    let more = ids.len().saturating_sub(NAMED_SCOPES_MAX);
    let named = ids.iter().take(NAMED_SCOPES_MAX).map(ToString::to_string);
    and_list(named.chain((more > 0).then(|| format!("{more} more"))))
}

struct Impact<'a> {
    machine: &'a Machine,
    effects: &'a [Effect<'a>],
    now: WallTime,
}

impl<'a> Impact<'a> {
    fn without_writer(&self) -> impl Iterator<Item = &'a Scope> {
        self.effects.iter().filter(|it| it.kind == EffectKind::NoWriter).map(|it| it.scope)
    }

    fn stopped_writers(&self) -> Vec<String> {
        let describe = |tier| {
            let scopes = || self.without_writer().filter(|it| it.id.tier == tier);
            let names = scopes().next().map(|_| name_scopes(scopes()))?;
            let newest = scopes().filter_map(|it| Some(it.last_known.as_ref()?.sealed_at)).max();
            let span = newest
                .filter(|at| at.0 > 0 && *at < self.now)
                .map(|at| format!(" for {}", self.now.since(at)));
            match tier {
                Tier::Warm => {
                    Some(format!("no new candles in {names}{}", span.unwrap_or_default()))
                }
                Tier::Cold => Some(format!("no new history in {names}")),
                Tier::App => Some(format!("the application of {names} is not running")),
                Tier::Hot => (scopes().count() == self.effects.len())
                    .then(|| format!("no region holds {names}; other regions record its trades")),
            }
        };
        [Tier::Warm, Tier::Cold, Tier::App, Tier::Hot].into_iter().filter_map(describe).collect()
    }

    fn missing_market(&self) -> Vec<String> {
        let (venues, scopes) = silent_venues(self.effects);
        let is_old = |scope: &Scope| {
            let mut all = self.effects.iter().filter(|it| it.scope.id == scope.id);
            all.any(|it| matches!(it.kind, EffectKind::OldCopy(_) | EffectKind::NoWriter))
        };
        let stale = self.effects.iter().filter_map(|it| match &it.kind {
            EffectKind::StalePairs(venue) if !venues.contains(venue) && !is_old(it.scope) => {
                let pairs = best_pairs(self.machine, it.scope, venue)?;
                let (stale, all, id) = (pairs.stale(), pairs.all, &it.scope.id);
                Some(format!(
                    "{stale} of {all} {venue} pairs in {id} have no recent proven candles"
                ))
            }
            _ => None,
        });
        let none = (!venues.is_empty()).then(|| {
            let (venues, scopes) = (and_list(&venues), name_scopes(scopes));
            format!("no new trades or candles from {venues} in {scopes}; missed trades are fetched later")
        });
        none.into_iter().chain(stale).collect()
    }

    fn old_copies(&self) -> Vec<String> {
        let is_told = |scope: &Scope| {
            let mut all = self.effects.iter().filter(|it| it.scope.id == scope.id);
            all.any(|it| matches!(it.kind, EffectKind::NoWriter | EffectKind::NoTrades(_)))
        };
        // Only scopes that are old in the same regions share a sentence, so that it is true of each copy that it names.
        let mut of_scope = BTreeMap::new();
        for Effect { scope, kind, .. } in self.effects.iter().filter(|it| !is_told(it.scope)) {
            let EffectKind::OldCopy(region) = kind else { continue };
            let report = self.machine.sink_of(region, &scope.id).map(|it| it.1);
            let (_, regions, age) = of_scope.entry((report.is_none(), &scope.id)).or_insert((
                *scope,
                BTreeSet::new(),
                None,
            ));
            regions.insert(region);
            *age = report.and_then(|it| self.machine.proven_age(scope, it, self.now)).max(*age);
        }
        let mut sentences = BTreeMap::new();
        for ((is_unreported, _), (scope, regions, age)) in of_scope {
            let (scopes, oldest) =
                sentences.entry((is_unreported, regions)).or_insert((Vec::new(), None));
            scopes.push(scope);
            *oldest = age.max(*oldest);
        }
        let sentences = sentences.into_iter().map(|((is_unreported, regions), (scopes, age))| {
            let up_to = if scopes.len() > 1 { "up to " } else { "" };
            let readers = format!("readers of {} in {}", name_scopes(scopes), and_list(regions));
            match age {
                Some(age) => format!("{readers} get data that is {up_to}{age} old"),
                None if is_unreported => format!("{readers} may get old data or none"),
                None => format!("{readers} get no data of a known age"),
            }
        });
        sentences.collect()
    }

    fn failed_reads(&self) -> Vec<String> {
        let mut reports = BTreeMap::new();
        for Effect { scope, kind, .. } in self.effects {
            let EffectKind::FailedReads(region) = kind else { continue };
            let session = self.machine.sink_of(region, &scope.id).map(|it| it.0);
            reports.extend(session.and_then(|it| Some((region, it.report.failed_reads.as_ref()?))));
        }
        let describe = |(region, FailedReads { failed, all, cause }): (_, &FailedReads)| {
            format!("{failed} of the last {all} reads in {region} failed: {cause}")
        };
        reports.into_iter().map(describe).collect()
    }

    fn others(&self) -> Vec<String> {
        let describe = |Effect { scope, kind, .. }: &Effect<'_>| {
            let id = &scope.id;
            Some(match kind {
                EffectKind::Withheld => format!("readers of {id} get no new candles"),
                EffectKind::CopyInDoubt(region) if is_only_late(self.machine, id, region) => {
                    format!("readers of {id} in {region} may lack recent rows")
                }
                EffectKind::CopyInDoubt(region) => {
                    format!(
                        "readers of {id} in {region} may get rows that differ from those in other regions"
                    )
                }
                EffectKind::MoveOverdue(_) => format!("the move of {id} has not finished"),
                EffectKind::JobFailed => match self.machine.last_job_run(scope)?.succeeded_at {
                    Some(at) => format!("{id} last succeeded {} ago", self.now.since(at)),
                    None => format!("{id} has no successful run on record"),
                },
                _ => return None,
            })
        };
        self.effects.iter().filter_map(describe).collect()
    }

    /// Says what a failover of the stopped scopes would cost.
    fn outlook(&self) -> Vec<String> {
        let stopped =
            self.without_writer().filter(|it| matches!(it.id.tier, Tier::Warm | Tier::Cold));
        let (resident, movable): (Vec<&Scope>, Vec<&Scope>) =
            stopped.partition(|it| it.policy.members.len() == 1);
        let Some(first) = movable.first() else { return Vec::new() };
        let mut parts = Vec::new();
        let others = self.machine.live_workers().filter(|it| it.region != first.assigned);
        if others.flat_map(|it| it.report.feeds.values()).any(|feed| feed.live) {
            let trades = if resident.is_empty() { "trades" } else { "non-resident trades" };
            parts.push(format!("{trades} are still recorded"));
        }
        let is_copied = |scope: &&Scope| {
            let others = scope.policy.members.iter().filter(|it| **it != scope.assigned);
            others
                .map(|to| missing_data(self.machine, scope, to))
                .any(|it| it.known && it.rows == 0)
        };
        let is_safe = movable.iter().all(is_copied);
        parts.push(if is_safe { "no known loss" } else { "a failover may lose rows" }.to_owned());
        parts
    }
}
