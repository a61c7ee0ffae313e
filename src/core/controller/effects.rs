//! Measures effects: failures of something that users rely on.
//!
//! Effects alone decide whether an incident pages and when it ends. This module uses no diagnosis, so an outage pages
//! even if its cause is unknown.
//!
//! An effect exists as soon as its measure is outside the target or unknown, and pages once it is past its limit.

mod window;

pub use window::EffectWindows;

use crate::machine::Machine;
use crate::model::checks::Check;
use crate::model::config::market::VENUES;
use crate::model::fresh_pairs::FreshPairs;
use crate::model::promotion::{Kind, PromotionId, State};
use crate::model::report::ScopeReport;
use crate::model::scope::{Scope, ScopeId, Tier};
use crate::model::slo::{Level, Objective};
use crate::model::subject::Subject;
use crate::types::region::{Link, RegionName};
use crate::types::time::{Millis, WallTime};

/// How long data may take to catch up, for example after a start or after the quorum has returned.
const CATCH_UP_TIME: Millis = Millis::secs(30);
/// How long a copy may be unreported. With a batch every 20 s, its candles are then past their warning level.
const UNREPORTED_LIMIT: Millis = Millis::secs(70);
const NO_TRADES_LIMIT: Millis = Millis::secs(30);
/// Longer than a worker reports one failed read.
const FAILED_READS_LIMIT: Millis = Millis::secs(45);
const WITHHELD_LIMIT: Millis = Millis::secs(60);
/// How long a worker may take to repair a copy that contradicts another.
const REPAIR_TIME: Millis = Millis::mins(5);
/// How long the controller may take to start a move that is due.
const REACTION_TIME: Millis = Millis::secs(3);

/// The way in which a scope fails its users. Earlier kinds can cause later ones.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EffectKind {
    /// The scope is vacant, or its holder cannot write.
    NoWriter,
    /// New candles are withheld from readers, because their writer's clock is in quarantine.
    Withheld,
    /// No region is known to receive a venue's trades.
    NoTrades(String),
    /// The proven data of a region's copy is old, or its age is unknown.
    OldCopy(RegionName),
    /// Many reads in a region fail.
    FailedReads(RegionName),
    /// Too many of a venue's pairs have no recent proof.
    StalePairs(String),
    /// A region's copy contradicts the others, or keeps failing a check after a split brain.
    CopyInDoubt(RegionName),
    /// The last run of a job failed or was skipped.
    JobFailed,
    /// A move is stuck after its grant, and cannot be rolled back.
    MoveOverdue(PromotionId),
}

impl EffectKind {
    /// Returns the region or the venue at which the effect is measured.
    pub fn place(&self) -> Option<Subject> {
        match self {
            Self::OldCopy(region) | Self::CopyInDoubt(region) | Self::FailedReads(region) => {
                Some(region.into())
            }
            Self::NoTrades(venue) | Self::StalePairs(venue) => Some(Subject::Venue(venue.clone())),
            _ => None,
        }
    }
}

#[derive(Clone, Debug)]
pub struct Effect<'m> {
    pub scope: &'m Scope,
    pub kind: EffectKind,
    /// The time since users were last served well, as far as it is known.
    pub lasting: Millis,
    pub is_past_limit: bool,
    /// The longest pause, if the effect is past its limit only because it keeps returning.
    pub pause: Option<Millis>,
    /// Whether the measure is unknown, as opposed to outside its target.
    is_unknown: bool,
}

/// Returns all current effects. A drained region has none, because its users have asked for the outage.
pub fn measure<'m>(
    machine: &'m Machine,
    now: WallTime,
    windows: &EffectWindows,
) -> Vec<Effect<'m>> {
    let mut found = Vec::new();
    for scope in machine.scopes().values().filter(|it| !it.history.is_empty()) {
        let meter = Meter { machine, scope, now, windows };
        found.extend(meter.overdue_move());
        if machine.silencing_drain(&scope.assigned).is_none() {
            found.extend(
                [meter.no_writer(), meter.withheld(), meter.failed_job()].into_iter().flatten(),
            );
        }
        if Objective::of_data_age(scope.id.tier).is_none() || meter.members().next().is_none() {
            continue;
        }
        found.extend(meter.members().filter_map(|region| meter.old_copy(region)));
        found.extend(meter.members().filter_map(|region| meter.copy_in_doubt(region)));
        found.extend(meter.members().filter_map(|region| meter.failed_reads(region)));
        for venue in VENUES {
            found.extend(meter.no_trades(venue).into_iter().chain(meter.stale_pairs(venue)));
        }
    }
    found
}

/// Returns the reports of a scope's copies whose workers renew their sessions.
pub fn reported_copies<'m>(
    machine: &'m Machine,
    scope: &'m Scope,
) -> impl Iterator<Item = &'m ScopeReport> {
    scope.policy.members.iter().filter_map(|region| Some(machine.sink_of(region, &scope.id)?.1))
}

/// Returns a venue's pairs in the best copy of a scope. A copy that is merely behind is an effect of its own.
pub fn best_pairs(machine: &Machine, scope: &Scope, venue: &str) -> Option<FreshPairs> {
    let all = reported_copies(machine, scope).flat_map(|it| it.fresh_pairs.clone());
    all.filter(|it| it.venue == venue).max_by_key(FreshPairs::share)
}

/// Measures the effects on one scope.
struct Meter<'m, 't> {
    machine: &'m Machine,
    scope: &'m Scope,
    now: WallTime,
    windows: &'t EffectWindows,
}

impl<'m> Meter<'m, '_> {
    /// Builds an effect that is past its limit once it has been observed for `limit`, or never if that is `None`.
    fn effect(&self, kind: EffectKind, lasting: Millis, limit: Option<Millis>) -> Effect<'m> {
        let observed = self.windows.spell(self.scope, &kind).observed;
        let pause = limit.and_then(|it| self.windows.intermittent_pause(self.scope, &kind, it));
        let is_past_limit = pause.is_some() || limit.is_some_and(|limit| observed >= limit);
        let lasting = lasting.max(observed);
        Effect { scope: self.scope, kind, lasting, is_past_limit, pause, is_unknown: false }
    }

    /// Builds an effect whose measure is unknown. During an outage that has paged, the effect may have been observed for
    /// long, so the worker gets time to report again, as after a restart.
    fn unknown(&self, kind: EffectKind, lasting: Millis, limit: Millis) -> Effect<'m> {
        let mut open = self.machine.incidents().values().filter(|it| it.ended.is_none());
        let may_report = open.any(|it| it.opening.scopes.contains(&self.scope.id))
            && self.windows.spell(self.scope, &kind).unknown < CATCH_UP_TIME;
        let effect = self.effect(kind, lasting, Some(limit));
        Effect { is_unknown: true, is_past_limit: effect.is_past_limit && !may_report, ..effect }
    }

    fn members(&self) -> impl Iterator<Item = &'m RegionName> {
        self.scope.policy.members.iter().filter(|it| self.machine.silencing_drain(it).is_none())
    }

    fn no_writer(&self) -> Option<Effect<'m>> {
        let Self { machine, scope, .. } = *self;
        let failover = || {
            machine.open_promotions().find(|it| it.scope == scope.id && it.kind != Kind::Switchover)
        };
        let observed = self.windows.spell(scope, &EffectKind::NoWriter).observed;
        let repeated =
            || Some((machine.repeated_lapses(scope)?.1, machine.detection_time(&scope.id)));
        let (lasting, limit) = machine.vacancy(scope).or_else(repeated).or_else(|| {
            let holder =
                machine.live_lease(&scope.id).and_then(|it| machine.live_session(&it.holder));
            let cause = holder.and_then(|it| it.report.scopes.get(&scope.id)?.read_only_cause());
            let is_being_sealed = scope.reservation.is_some() && failover().is_some();
            (scope.id.tier != Tier::Hot && (cause.is_some() || is_being_sealed))
                .then(|| (observed, machine.detection_time(&scope.id)))
        })?;
        // The controller acts first. Users are paged once it asks them, or if it does nothing.
        let limit = Millis(limit.0 + failover().map_or(REACTION_TIME, |_| CATCH_UP_TIME).0);
        let effect = self.effect(EffectKind::NoWriter, lasting, Some(limit));
        // Elections lengthen a vacancy too, so a holder gets one lease's time with a quorum.
        let had_chance = observed >= machine.session_expiry().min(limit);
        let is_past_limit = effect.is_past_limit
            || lasting > limit && had_chance
            || failover().is_some_and(|it| it.state == State::Waiting);
        Some(Effect { is_past_limit, ..effect })
    }

    fn failed_reads(&self, region: &RegionName) -> Option<Effect<'m>> {
        self.machine.sink_of(region, &self.scope.id)?.0.report.failed_reads.as_ref()?;
        let kind = EffectKind::FailedReads(region.clone());
        Some(self.effect(kind, Millis::ZERO, Some(FAILED_READS_LIMIT)))
    }

    fn withheld(&self) -> Option<Effect<'m>> {
        (self.scope.id.tier == Tier::Warm && self.machine.is_quarantined(&self.scope.assigned))
            .then(|| self.effect(EffectKind::Withheld, Millis::ZERO, Some(WITHHELD_LIMIT)))
    }

    fn failed_job(&self) -> Option<Effect<'m>> {
        let run = self.machine.last_job_run(self.scope).filter(|it| !it.has_succeeded())?;
        Some(self.effect(EffectKind::JobFailed, self.now.since(run.ended_at), Some(Millis::ZERO)))
    }

    fn overdue_move(&self) -> Option<Effect<'m>> {
        let (machine, now) = (self.machine, self.machine.now().log);
        machine.open_promotions().filter(|it| it.scope == self.scope.id).find_map(|it| {
            let (_, due) = it.overdue(now, machine.session_expiry())?;
            Some(self.effect(EffectKind::MoveOverdue(it.id), now.since(due), Some(Millis::ZERO)))
        })
    }

    fn old_copy(&self, region: &RegionName) -> Option<Effect<'m>> {
        let Self { machine, scope, .. } = *self;
        let limits = Objective::of_data_age(scope.id.tier)?.thresholds();
        let kind = || EffectKind::OldCopy(region.clone());
        let Some((_, report)) = machine.sink_of(region, &scope.id) else {
            let record = machine.regions().get(region)?;
            if matches!(record.link, Link::Isolated { .. }) {
                let lost = self.effect(kind(), Millis::ZERO, Some(Millis::ZERO));
                return Some(Effect { is_unknown: true, ..lost });
            }
            // A region that is still being installed has no readers.
            let hot = machine.scopes().get(&ScopeId::new(Tier::Hot, region.as_str()));
            let is_installed = hot.is_none_or(|it| !it.history.is_empty());
            let age = self.windows.spell(scope, &kind()).lasting;
            let limit =
                if limits.level(age.0) > Level::Ok { CATCH_UP_TIME } else { UNREPORTED_LIMIT };
            return is_installed.then(|| self.unknown(kind(), age, limit));
        };
        let Some(age) = machine.proven_age(scope, report, self.now) else {
            return Some(self.unknown(kind(), Millis::ZERO, Millis(limits.warning)));
        };
        let limit = (limits.level(age.0) > Level::Ok).then_some(CATCH_UP_TIME);
        (!limits.is_within_target(age.0)).then(|| self.effect(kind(), age, limit))
    }

    fn copy_in_doubt(&self, region: &RegionName) -> Option<Effect<'m>> {
        let (_, report) = self.machine.sink_of(region, &self.scope.id)?;
        let is_late = || self.no_writer().is_some() || self.old_copy(region).is_some();
        let limit = |(check, _): (Check, &str)| match check {
            _ if !check.is_about_integrity() || check.needs_writer() && is_late() => None,
            _ if report.is_escalated => Some(CATCH_UP_TIME),
            Check::Chain | Check::Digest => Some(REPAIR_TIME),
            _ => None,
        };
        let limit = report.failures().filter_map(limit).min()?;
        Some(self.effect(EffectKind::CopyInDoubt(region.clone()), Millis::ZERO, Some(limit)))
    }

    fn no_trades(&self, venue: &str) -> Option<Effect<'m>> {
        let Self { machine, scope, .. } = *self;
        let listing = machine.cluster()?.config.market.scopes.get(&scope.id);
        let feeds = || machine.live_workers().filter_map(|it| it.report.feeds.get(venue));
        if listing.is_some_and(|it| !it.venues.contains(venue)) || feeds().any(|it| it.live) {
            return None;
        }
        // Losing the last witness of an outage does not end it.
        let is_unobserved = machine.open_incident(venue).is_some()
            && reported_copies(machine, scope).next().is_none();
        let silent = feeds().map(|it| it.silent).min().or(is_unobserved.then_some(Millis::ZERO))?;
        // The feed's own silence counts only in part: after a suspension it is long, and the feed is about to reconnect.
        let limit = Millis(NO_TRADES_LIMIT.0 / if silent > NO_TRADES_LIMIT { 2 } else { 1 });
        Some(self.effect(EffectKind::NoTrades(venue.to_owned()), silent, Some(limit)))
    }

    fn stale_pairs(&self, venue: &str) -> Option<Effect<'m>> {
        let pairs = best_pairs(self.machine, self.scope, venue)?;
        // A few pairs may be stale for days, so the target applies only to the end of an incident.
        let is_stale = match self.machine.open_incident(venue) {
            Some(_) => !pairs.is_within_target(),
            None => pairs.level() > Level::Ok,
        };
        let lasting = self.now.since(pairs.stale_since.unwrap_or(self.now));
        is_stale.then(|| {
            self.effect(EffectKind::StalePairs(venue.to_owned()), lasting, Some(CATCH_UP_TIME))
        })
    }
}
