//! Selects the feed that serves a region: its own, or the nearest working one while its own receives no venue.
//!
//! The scope `hot/<region>` records the choice. Trades are replicated to every region, whichever region received them,
//! so such a move risks no data. In mode `auto`, the controller moves the scope and moves it back without approval.

use crate::machine::Machine;
use crate::machine::decide::{self, MoveRequest, Requester};
use crate::model::decision::{Choice, Decision, Predicate};
use crate::model::promotion::{Kind, Reason};
use crate::model::report::{RegionFault, RegionRecord};
use crate::model::scope::{Mode, Scope, Tier};
use crate::types::region::RegionName;
use crate::types::time::Millis;

/// How long a region must receive no data from any venue before another region's feed serves it. If the configured
/// failure detection time is shorter, that time applies instead.
const FEED_SILENCE_TIMEOUT: Millis = Millis::secs(30);
/// Each move within this window lengthens the backoff before the next, so that a flapping feed settles.
const BACKOFF_WINDOW: Millis = Millis::mins(60);

/// Returns the target and the reason of the switchover that a hot scope needs now.
pub fn next_move(machine: &Machine, scope: &Scope) -> Option<(RegionName, Reason)> {
    let home = home_region(machine, scope).filter(|_| scope.mode == Mode::Auto)?;
    let wait = FEED_SILENCE_TIMEOUT.min(machine.limits().detection);
    if backoff_left(machine, scope) > Millis::ZERO {
        return None;
    }
    let holder = machine.regions().get(&scope.assigned)?;
    let (targets, why) = match feed_silence(machine, holder).filter(|silent| *silent > wait) {
        Some(silent) => {
            let why = Reason::NoFeed { region: holder.name.clone(), lasting: silent };
            (members_by_distance(machine, scope, home), why)
        }
        None if holder.name != home.name => {
            (vec![home], Reason::FeedBack { region: home.name.clone() })
        }
        None => return None,
    };
    let to = targets
        .into_iter()
        .find(|to| has_live_feed(machine, to) && is_switchover_allowed(machine, scope, &to.name))?;
    Some((to.name.clone(), why))
}

/// The reason why a hot scope has not returned to its home region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandBackBlocker {
    /// The scope's mode is not `auto`, so a user must request the move.
    NotAutomatic,
    /// The controller moves the scope back to its home region once the condition that this text describes has ended.
    WaitsFor(String),
}

/// Returns the home region of a hot scope that another region holds, and the reason why it has not returned.
pub fn hand_back_blocker<'m>(
    machine: &'m Machine,
    scope: &Scope,
) -> Option<(&'m RegionName, HandBackBlocker)> {
    let home = home_region(machine, scope).filter(|home| home.name != scope.assigned)?;
    machine.live_lease(&scope.id)?;
    let (name, backoff) = (&home.name, backoff_left(machine, scope));
    let decision = decide_switchover(machine, scope, name)?;
    let blocking = decision.blocking().next().map(Predicate::summary);
    let reason = if scope.mode != Mode::Auto {
        HandBackBlocker::NotAutomatic
    } else if machine.sink_of(name, &scope.id).is_none() {
        HandBackBlocker::WaitsFor(format!("{name} has no running worker"))
    } else if !has_live_feed(machine, home) {
        HandBackBlocker::WaitsFor(format!("{name} receives none of its venues"))
    } else if backoff > Millis::ZERO {
        HandBackBlocker::WaitsFor(format!("it moved lately; {backoff} of backoff is left"))
    } else {
        HandBackBlocker::WaitsFor(blocking?)
    };
    Some((name, reason))
}

/// Returns the region that a hot scope is named after.
fn home_region<'m>(machine: &'m Machine, scope: &Scope) -> Option<&'m RegionRecord> {
    let home = machine.regions().get(scope.id.group.as_str())?;
    (scope.id.tier == Tier::Hot && scope.policy.members.contains(&home.name)).then_some(home)
}

/// Returns the scope's members other than the assigned one: the home region first, then the nearest to it.
fn members_by_distance<'m>(
    machine: &'m Machine,
    scope: &Scope,
    home: &'m RegionRecord,
) -> Vec<&'m RegionRecord> {
    let others = scope.policy.members.iter().filter(|region| **region != scope.assigned);
    let mut others: Vec<_> = others.filter_map(|region| machine.regions().get(region)).collect();
    let usual_rtt_us =
        |to: &RegionRecord| home.report.data.get(&to.name).map_or(u64::MAX, |path| path.usual_us);
    others.sort_by_key(|to| (to.name != home.name, usual_rtt_us(to)));
    others
}

fn has_live_feed(machine: &Machine, region: &RegionRecord) -> bool {
    machine.fresh_report_time(region).is_some()
        && region.report.feeds.values().any(|feed| feed.live)
}

/// Returns how long a region had been without data from any venue when it sent its last status report. The time since
/// that report does not count, because the feed may have recovered while the region could not report.
fn feed_silence(machine: &Machine, region: &RegionRecord) -> Option<Millis> {
    let reported_at = machine.fresh_report_time(region)?;
    let silent = region.troubles.iter().filter_map(|(trouble, since)| match trouble {
        RegionFault::Venue(_) => Some(reported_at.since(*since)),
        _ => None,
    });
    silent.min().filter(|_| !has_live_feed(machine, region))
}

/// Returns whether every predicate of the switchover holds.
fn is_switchover_allowed(machine: &Machine, scope: &Scope, to: &RegionName) -> bool {
    decide_switchover(machine, scope, to).is_some_and(|decision| decision.choice == Choice::Act)
}

fn decide_switchover(machine: &Machine, scope: &Scope, to: &RegionName) -> Option<Decision> {
    let request = MoveRequest::new(Kind::Switchover, &scope.id, to, Requester::Controller);
    decide::decide(machine, &request).ok()
}

fn backoff_left(machine: &Machine, scope: &Scope) -> Millis {
    let per_move = 2 * FEED_SILENCE_TIMEOUT.min(machine.limits().detection).0;
    let recent = machine.open_and_controller_promotions(BACKOFF_WINDOW);
    let own = recent.iter().filter(|p| p.scope == scope.id && p.kind == Kind::Switchover);
    let (moves, last) = own.fold((0, None), |(moves, last), promotion| {
        (moves + 1, last.max(Some(promotion.ended.unwrap_or(promotion.opened).log)))
    });
    last.map_or(Millis::ZERO, |last| (last + Millis(per_move * moves)).since(machine.now().log))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::tests::world::World;
    use crate::model::promotion::{Promotion, State};
    use crate::model::report::{FeedState, RegionReport};
    use crate::model::scope::ScopeId;

    const HOME: &str = "us-west-2";

    fn set_feed(report: &mut RegionReport, live: bool) {
        report.feeds.insert("kraken".to_owned(), FeedState { live, ..FeedState::default() });
    }

    fn world(mode: Mode) -> World {
        let mut world = World::of(ScopeId::new(Tier::Hot, HOME), HOME, mode);
        for region in ["us-east-1", "eu-west-1", HOME] {
            world.report_overrides.insert(region.into(), |report| set_feed(report, true));
        }
        world.advance(Millis::secs(90));
        assert_eq!(world.holder(), Some(HOME.into()));
        world
    }

    fn moves(world: &World) -> Vec<&Promotion> {
        world.machine.promotions().values().collect()
    }

    #[test]
    fn nearest_live_feed_stands_in_and_hands_back() {
        let mut world = world(Mode::Auto);
        world.report_overrides.insert("us-east-1".into(), |report| {
            set_feed(report, true);
            report.data.values_mut().for_each(|path| path.usual_us = 10_000);
        });
        world.report_overrides.insert(HOME.into(), |report| {
            set_feed(report, false);
            let path = report.data.get_mut("eu-west-1").unwrap();
            path.usual_us = 140_000;
        });
        world.advance(Millis::secs(28));
        assert_eq!(world.holder(), Some(HOME.into()), "a short silence moves nothing");
        world.advance(Millis::secs(10));
        assert_eq!(world.holder(), Some("us-east-1".into()));
        let [first] = moves(&world)[..] else { panic!("{:?}", moves(&world)) };
        assert!(first.approvals.is_empty() && first.people_needed == 0);
        let reason = first.reason.as_ref().unwrap().raw();
        assert!(reason.starts_with("us-west-2 has received no venue's feed for 3"), "{reason}");

        world.report_overrides.insert(HOME.into(), |report| set_feed(report, true));
        world.advance(Millis::secs(30));
        assert_eq!(world.holder(), Some("us-east-1".into()), "the backoff delays the return");
        world.advance(Millis::secs(60));
        assert_eq!(world.holder(), Some(HOME.into()));
        assert!(moves(&world).iter().all(|p| matches!(p.state, State::Ended(_))));
    }

    #[test]
    fn scope_returns_to_a_lost_region_despite_the_cooldown_of_its_failover() {
        let mut world = world(Mode::Auto);
        let reason =
            |world: &World| hand_back_blocker(&world.machine, world.scope()).map(|(_, why)| why);
        for _ in 0..5 {
            world.lost_regions.insert(HOME.into(), world.now);
            world.advance(Millis::secs(80));
            assert!(world.holder().is_some_and(|holder| holder.as_str() != HOME));
            let waits = HandBackBlocker::WaitsFor("us-west-2 has no running worker".to_owned());
            assert_eq!(reason(&world), Some(waits));
            world.lost_regions.clear();
            world.advance(Millis::mins(4));
            assert_eq!((world.holder(), reason(&world)), (Some(HOME.into()), None));
        }
    }

    #[test]
    fn time_without_reports_is_not_silence_of_the_feed() {
        let mut world = world(Mode::Auto);
        world.report_overrides.insert(HOME.into(), |report| set_feed(report, false));
        world.advance(Millis::secs(27));
        world.unreporting_regions.insert(HOME.into());
        world.advance(Millis::secs(6));
        world.unreporting_regions.clear();
        world.report_overrides.insert(HOME.into(), |report| set_feed(report, true));
        world.advance(Millis::secs(30));
        assert_eq!(moves(&world), Vec::<&Promotion>::new());
    }

    #[test]
    fn old_report_of_a_venue_outage_moves_nothing() {
        let mut world = world(Mode::Auto);
        let all = ["us-east-1", "eu-west-1", HOME];
        for region in all {
            world.report_overrides.insert(region.into(), |report| set_feed(report, false));
        }
        world.advance(Millis::secs(40));
        world.unreporting_regions.insert(HOME.into());
        world.advance(Millis::secs(11));
        for region in all {
            world.report_overrides.insert(region.into(), |report| set_feed(report, true));
        }
        world.advance(Millis::secs(5));
        assert_eq!(moves(&world), Vec::<&Promotion>::new());
    }

    #[test]
    fn flapping_feed_causes_few_moves() {
        let mut world = world(Mode::Auto);
        for minute in 0..60 {
            let edit = match minute % 2 {
                0 => |report: &mut RegionReport| set_feed(report, false),
                _ => |report: &mut RegionReport| set_feed(report, true),
            };
            world.report_overrides.insert(HOME.into(), edit);
            world.advance(Millis::mins(1));
        }
        let count = moves(&world).len();
        assert!((2..=10).contains(&count), "{count} moves in an hour");
    }

    #[test]
    fn no_move_without_a_live_feed_or_mode_auto() {
        for (mode, others_are_live) in [(Mode::Auto, false), (Mode::Approve, true)] {
            let mut world = world(mode);
            world.report_overrides.insert(HOME.into(), |report| set_feed(report, false));
            if !others_are_live {
                for region in ["us-east-1", "eu-west-1"] {
                    world.report_overrides.insert(region.into(), |report| set_feed(report, false));
                }
            }
            world.advance(Millis::mins(5));
            assert_eq!(world.holder(), Some(HOME.into()), "{mode}");
            assert!(moves(&world).is_empty());
        }
    }
}
