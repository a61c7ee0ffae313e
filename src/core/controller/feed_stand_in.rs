//! Selects the feed that serves a region: its own, or the nearest working one while its own receives no venue.
//!
//! The scope `hot/<region>` records the choice. Trades are replicated to every region, whichever region received them,
//! so such a move risks no data. In mode `auto`, the controller moves the scope and moves it back without approval.

use crate::machine::Machine;
use crate::machine::decide::{self, MoveRequest, Requester};
use crate::model::decision::{Choice, Decision, Predicate};
use crate::model::promotion::Kind;
use crate::model::report::{RegionRecord, Trouble};
use crate::model::scope::{Mode, Scope, Tier};
use crate::types::region::RegionName;
use crate::types::time::Millis;

/// How long a region must receive no venue before another region stands in. A shorter detection time overrides this.
const SILENT_FOR: Millis = Millis::secs(30);
/// Each move within this window lengthens the backoff before the next, so that a flapping feed settles.
const COUNTED: Millis = Millis::mins(60);

/// Returns the target and the reason of the switchover that a hot scope needs now.
pub fn next(machine: &Machine, scope: &Scope) -> Option<(RegionName, String)> {
    let home = home(machine, scope).filter(|_| scope.mode == Mode::Auto)?;
    let wait = SILENT_FOR.min(machine.limits().detection);
    if backoff_left(machine, scope) > Millis::ZERO {
        return None;
    }
    let holder = machine.regions().get(&scope.assigned)?;
    let (targets, why) = match silent_for(holder).filter(|silent| *silent > wait) {
        Some(silent) => {
            let why = format!("stand in: {} has heard no venue for {silent}", holder.name);
            (nearest(machine, scope, home), why)
        }
        None if holder.name != home.name => {
            (vec![home], format!("hand back: {} hears its venues", home.name))
        }
        None => return None,
    };
    let to = targets.into_iter().find(|to| hears(to) && goes(machine, scope, &to.name))?;
    Some((to.name.clone(), why))
}

/// The reason why a hot scope has not returned to its home region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandBack {
    /// The scope's mode is not `auto`, so a user must request the move.
    NotAutomatic,
    /// The controller returns the scope when this condition ends.
    Waits(String),
}

/// Returns the home region of a hot scope that another region holds, and the reason why it has not returned.
pub fn hand_back<'m>(machine: &'m Machine, scope: &Scope) -> Option<(&'m RegionName, HandBack)> {
    let home = home(machine, scope).filter(|home| home.name != scope.assigned)?;
    machine.live_lease(&scope.id)?;
    let (name, backoff) = (&home.name, backoff_left(machine, scope));
    let decision = switchover(machine, scope, name)?;
    let blocking = decision.blocking().next().map(Predicate::summary);
    let reason = if scope.mode != Mode::Auto {
        HandBack::NotAutomatic
    } else if machine.sink_of(name, &scope.id).is_none() {
        HandBack::Waits(format!("{name} has no running worker"))
    } else if !hears(home) {
        HandBack::Waits(format!("{name} receives none of its venues"))
    } else if backoff > Millis::ZERO {
        HandBack::Waits(format!("it moved lately; {backoff} of backoff is left"))
    } else {
        HandBack::Waits(blocking?)
    };
    Some((name, reason))
}

/// Returns the region that a hot scope is named after.
fn home<'m>(machine: &'m Machine, scope: &Scope) -> Option<&'m RegionRecord> {
    let home = machine.regions().get(scope.id.group.as_str())?;
    (scope.id.tier == Tier::Hot && scope.policy.members.contains(&home.name)).then_some(home)
}

/// Returns the scope's members other than the assigned one: the home region first, then the nearest to it.
fn nearest<'m>(
    machine: &'m Machine,
    scope: &Scope,
    home: &'m RegionRecord,
) -> Vec<&'m RegionRecord> {
    let others = scope.policy.members.iter().filter(|region| **region != scope.assigned);
    let mut others: Vec<_> = others.filter_map(|region| machine.regions().get(region)).collect();
    let way =
        |to: &RegionRecord| home.report.data.get(&to.name).map_or(u64::MAX, |way| way.usual_us);
    others.sort_by_key(|to| (to.name != home.name, way(to)));
    others
}

fn hears(region: &RegionRecord) -> bool {
    region.report.feeds.values().any(|feed| feed.live)
}

/// Returns how long a region had received none of its venues at its last report. The time since then does not count,
/// because the feed may be back while the reports are cut off.
fn silent_for(region: &RegionRecord) -> Option<Millis> {
    let reported_at = region.reported_at?;
    let silent = region.troubles.iter().filter_map(|(trouble, since)| match trouble {
        Trouble::Venue(_) => Some(reported_at.since(*since)),
        _ => None,
    });
    silent.min().filter(|_| !hears(region))
}

/// Returns whether every predicate of the switchover holds.
fn goes(machine: &Machine, scope: &Scope, to: &RegionName) -> bool {
    switchover(machine, scope, to).is_some_and(|decision| decision.choice == Choice::Act)
}

fn switchover(machine: &Machine, scope: &Scope, to: &RegionName) -> Option<Decision> {
    let (kind, by) = (Kind::Switchover, Requester::Controller);
    let ask = MoveRequest { kind, scope: scope.id.clone(), to: to.clone(), by, promotion: None };
    decide::decide(machine, &ask).ok()
}

fn backoff_left(machine: &Machine, scope: &Scope) -> Millis {
    let per_move = 2 * SILENT_FOR.min(machine.limits().detection).0;
    let recent = machine.own_promotions(COUNTED);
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

    fn feed(report: &mut RegionReport, live: bool) {
        report.feeds.insert("kraken".to_owned(), FeedState { live, ..FeedState::default() });
    }

    fn world(mode: Mode) -> World {
        let mut world = World::of(ScopeId::new(Tier::Hot, HOME), HOME, mode);
        for region in ["us-east-1", "eu-west-1", HOME] {
            world.says.insert(region.into(), |report| feed(report, true));
        }
        world.advance(Millis::secs(90));
        assert_eq!(world.holder(), Some(HOME.into()));
        world
    }

    fn moves(world: &World) -> Vec<&Promotion> {
        world.machine.promotions().values().collect()
    }

    #[test]
    fn the_nearest_that_hears_stands_in_and_hands_back() {
        let mut world = world(Mode::Auto);
        world.says.insert("us-east-1".into(), |report| {
            feed(report, true);
            report.data.values_mut().for_each(|way| way.usual_us = 10_000);
        });
        world.says.insert(HOME.into(), |report| {
            feed(report, false);
            let way = report.data.get_mut("eu-west-1").unwrap();
            way.usual_us = 140_000;
        });
        world.advance(Millis::secs(28));
        assert_eq!(world.holder(), Some(HOME.into()), "a short silence moves nothing");
        world.advance(Millis::secs(10));
        assert_eq!(world.holder(), Some("us-east-1".into()));
        let [first] = moves(&world)[..] else { panic!("{:?}", moves(&world)) };
        assert!(first.approvals.is_empty() && first.people_needed == 0);
        let reason = first.reason.as_deref().unwrap();
        assert!(reason.starts_with("stand in: us-west-2 has heard no venue for 3"), "{reason}");

        world.says.insert(HOME.into(), |report| feed(report, true));
        world.advance(Millis::secs(30));
        assert_eq!(world.holder(), Some("us-east-1".into()), "the backoff delays the return");
        world.advance(Millis::secs(60));
        assert_eq!(world.holder(), Some(HOME.into()));
        assert!(moves(&world).iter().all(|p| matches!(p.state, State::Ended(_))));
    }

    #[test]
    fn scope_returns_to_a_lost_region_despite_the_cooldown_of_its_failover() {
        let mut world = world(Mode::Auto);
        world.upgrade();
        let reason = |world: &World| hand_back(&world.machine, world.scope()).map(|(_, why)| why);
        for _ in 0..5 {
            world.lost.insert(HOME.into(), world.now);
            world.advance(Millis::secs(80));
            assert!(world.holder().is_some_and(|holder| holder.as_str() != HOME));
            let waits = HandBack::Waits("us-west-2 has no running worker".to_owned());
            assert_eq!(reason(&world), Some(waits));
            world.lost.clear();
            world.advance(Millis::mins(4));
            assert_eq!((world.holder(), reason(&world)), (Some(HOME.into()), None));
        }
    }

    #[test]
    fn time_without_reports_is_not_silence_of_the_feed() {
        let mut world = world(Mode::Auto);
        world.says.insert(HOME.into(), |report| feed(report, false));
        world.advance(Millis::secs(27));
        world.mute.insert(HOME.into());
        world.advance(Millis::secs(6));
        world.mute.clear();
        world.says.insert(HOME.into(), |report| feed(report, true));
        world.advance(Millis::secs(30));
        assert_eq!(moves(&world), Vec::<&Promotion>::new());
    }

    #[test]
    fn a_feed_that_comes_and_goes_settles() {
        let mut world = world(Mode::Auto);
        for minute in 0..60 {
            let says = match minute % 2 {
                0 => |report: &mut RegionReport| feed(report, false),
                _ => |report: &mut RegionReport| feed(report, true),
            };
            world.says.insert(HOME.into(), says);
            world.advance(Millis::mins(1));
        }
        let count = moves(&world).len();
        assert!((2..=10).contains(&count), "{count} moves in an hour");
    }

    #[test]
    fn nothing_moves_where_nobody_hears_or_people_decide() {
        for (mode, others_hear) in [(Mode::Auto, false), (Mode::Approve, true)] {
            let mut world = world(mode);
            world.says.insert(HOME.into(), |report| feed(report, false));
            if !others_hear {
                for region in ["us-east-1", "eu-west-1"] {
                    world.says.insert(region.into(), |report| feed(report, false));
                }
            }
            world.advance(Millis::mins(5));
            assert_eq!(world.holder(), Some(HOME.into()), "{mode}");
            assert!(moves(&world).is_empty());
        }
    }
}
