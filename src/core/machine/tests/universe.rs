//! Tests of the pairs that a scope's holder selects under an approved rule.

use super::administration::{restore, take_backup};
use super::topology::{apply, assignment};
use super::world::{EAST, WEST, World, assert_refused, warm};
use crate::model::command::{Command, CommandResult, RecordUniverse};
use crate::model::config::market::Listing;
use crate::model::record::Record;
use crate::model::refusal::Refusal;
use crate::model::scope::{Mode, ScopeId, ScopePolicy, Tier};
use crate::model::universe::{
    MEMBERS_MAX, PROBLEM_BYTES_MAX, SPANS_MAX, Universe, UniverseChange, UniverseExit,
    UniverseRule, UniverseSpan,
};
use crate::model::users::Actor;
use crate::types::codec;
use crate::types::symbol::Symbol;
use crate::types::time::{Millis, WallTime};
use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

fn parse_all<T: FromStr<Err: std::fmt::Debug> + Ord>(words: &str) -> BTreeSet<T> {
    words.split_whitespace().map(|it| it.parse().unwrap()).collect()
}

fn listing(patterns: &str, exclude: &str, top: Option<u32>) -> Listing {
    let (patterns, exclude) = (parse_all(patterns), parse_all(exclude));
    let rule = Some(UniverseRule { patterns, exclude, min_turnover: None, top });
    Listing { venues: ["kraken".to_owned()].into(), rule, ..Listing::default() }
}

fn set_listing(world: &mut World, id: ScopeId, listing: Listing) {
    apply(world, |config| drop(config.market.scopes.insert(id, listing)));
}

fn add_scope(world: &mut World, id: &ScopeId, residency: Option<&str>, listing: Listing) {
    apply(world, |config| {
        let mut policy: ScopePolicy = config.scopes[&warm()].clone();
        if let Some(home) = residency {
            (policy.primary, policy.members) = (home.into(), vec![home.into()]);
            policy.residency = Some(home.into());
        }
        config.scopes.insert(id.clone(), policy);
        config.market.scopes.insert(id.clone(), listing);
    });
}

fn world_with(listing: Listing) -> World {
    let mut world = World::running(Mode::Approve);
    set_listing(&mut world, warm(), listing);
    world
}

/// Returns the holder's command for these changes, at the current revision.
fn command(world: &World, entered: &str, delisted: &str) -> RecordUniverse {
    let lease = world.scope().lease.clone().unwrap();
    let change = UniverseChange {
        scope: warm(),
        token: lease.token,
        venue: "kraken".to_owned(),
        revision: assignment(world, EAST).task(&warm(), "kraken").map_or(0, |it| it.revision),
        entered: parse_all(entered),
        left: parse_all(delisted).into_iter().map(|it| (it, UniverseExit::Delisted)).collect(),
        problem: None,
    };
    RecordUniverse { session: lease.holder, change }
}

fn send(world: &mut World, command: RecordUniverse) -> CommandResult {
    let actor = Actor::Worker(command.session.worker.to_string());
    world.propose(actor, Command::RecordUniverse(command)).answer
}

fn record(world: &mut World, entered: &str, delisted: &str) -> CommandResult {
    send(world, command(world, entered, delisted))
}

/// Returns the spans that a replica's region receives, as text.
fn spans(world: &World, scope: &ScopeId) -> String {
    let text = |span: &UniverseSpan| match span.ended_by {
        Some(exit) => format!("{}:{}", span.symbol, exit.as_str()),
        None => span.symbol.to_string(),
    };
    assignment(world, WEST).universe[scope].iter().map(text).collect::<Vec<_>>().join(" ")
}

#[test]
fn holder_changes_pairs_without_approval_epoch_or_configuration_version() {
    let mut world = world_with(listing("*/USD", "", None));
    let (token, before) = (world.scope().highest, assignment(&world, WEST).full_version());
    record(&mut world, "BTC/USD LUNA/USD", "").unwrap();
    let listed = world.wall();
    world.advance(Millis::secs(30));
    record(&mut world, "SOL/USD", "LUNA/USD").unwrap();
    assert_eq!(spans(&world, &warm()), "BTC/USD LUNA/USD:delisted SOL/USD");
    let after = assignment(&world, WEST);
    let luna = &after.universe[&warm()][1];
    assert_eq!((luna.since, luna.until), (listed, Some(world.wall())));
    assert!(after.full_version() > before && after.version == before.config);
    assert_eq!(world.scope().highest, token);
    let audited = world.machine.audit().values().last().unwrap();
    assert_eq!(&*audited.detail, "kraken: added SOL/USD; delisted LUNA/USD");
}

#[test]
fn change_needs_the_current_lease_and_revision() {
    let mut world = world_with(listing("*/USD", "", None));
    let valid = command(&world, "BTC/USD", "");
    let replica = world.machine.sink_of(&WEST.into(), &warm()).unwrap().0.key.clone();
    let from_replica = RecordUniverse { session: replica.clone(), ..valid.clone() };
    assert!(matches!(send(&mut world, from_replica), Err(Refusal::WrongPhase { .. })));
    let as_other = Actor::Worker(replica.worker.to_string());
    assert!(world.propose(as_other, Command::RecordUniverse(valid.clone())).answer.is_err());
    let mut stale = valid.clone();
    stale.change.token.epoch -= 1;
    assert!(matches!(send(&mut world, stale), Err(Refusal::WrongToken { .. })));
    send(&mut world, valid.clone()).unwrap();
    assert_refused(send(&mut world, valid), "follows revision");

    let late = command(&world, "ETH/USD", "");
    let moved = world.switchover(WEST);
    world.approve("ben", moved).unwrap();
    world.advance(Millis::secs(60));
    assert!(send(&mut world, late).is_err(), "the former holder changed the pairs");
    record(&mut world, "SOL/USD", "").unwrap();
    assert_eq!(spans(&world, &warm()), "BTC/USD SOL/USD");
}

#[test]
fn holder_cannot_exceed_the_approved_rule() {
    let mut world = world_with(listing("*/USD", "USDT/*", Some(2)));
    record(&mut world, "BTC/USD", "").unwrap();
    for (entered, delisted, cause) in [
        ("BTC/EUR", "", "does not match the approved rule"),
        ("USDT/USD", "", "does not match the approved rule"),
        ("ETH/USD SOL/USD", "", "the limit is 2"),
        ("BTC/USD", "", "is already in"),
        ("", "ETH/USD", "is not in"),
    ] {
        assert_refused(record(&mut world, entered, delisted), cause);
    }
    let mut other = command(&world, "ETH/USD", "");
    other.change.venue = "okx".to_owned();
    assert_refused(send(&mut world, other), "has no rule");
    let mut long = command(&world, "", "");
    long.change.problem = Some("x".repeat(PROBLEM_BYTES_MAX + 1));
    assert_refused(send(&mut world, long), "one line");
    assert_eq!(spans(&world, &warm()), "BTC/USD");
}

#[test]
fn rule_never_takes_a_pair_of_a_resident_scope() {
    let mut world = world_with(listing("*/*", "", None));
    record(&mut world, "BTC/EUR BTC/GBP BTC/USD", "").unwrap();
    let resident = Listing { symbols: parse_all("BTC/GBP"), ..listing("*/EUR", "", Some(1)) };
    add_scope(&mut world, &ScopeId::new(Tier::Warm, "eu"), Some("eu-west-1"), resident);
    assert_eq!(spans(&world, &warm()), "BTC/EUR:rule_changed BTC/GBP:rule_changed BTC/USD");
    for symbol in ["BTC/GBP", "ETH/EUR"] {
        assert_refused(record(&mut world, symbol, ""), "stays in another scope's region");
    }
    record(&mut world, "ETH/GBP", "").unwrap();
}

#[test]
fn changed_or_removed_rule_ends_spans_and_keeps_the_past() {
    let mut world = world_with(listing("*/USD", "", None));
    record(&mut world, "BTC/USD USDT/USD", "").unwrap();
    let is_evaluated = |world: &World| assignment(world, EAST).universe_tasks[0].is_evaluated;
    let lookback = Some(Millis::days(30));
    set_listing(&mut world, warm(), Listing { lookback, ..listing("*/USD", "", None) });
    assert!(is_evaluated(&world), "the rule itself is unchanged");

    let under_old_rule = command(&world, "ETH/USD", "");
    set_listing(&mut world, warm(), listing("*/USD", "USDT/USD", None));
    assert!(!is_evaluated(&world));
    assert_refused(send(&mut world, under_old_rule), "follows revision");
    assert_eq!(spans(&world, &warm()), "BTC/USD USDT/USD:rule_changed");

    let named = Listing { symbols: parse_all("BTC/USD"), rule: None, ..listing("", "", None) };
    set_listing(&mut world, warm(), named);
    assert_eq!(spans(&world, &warm()), "BTC/USD:rule_changed USDT/USD:rule_changed");
    assert_eq!(assignment(&world, EAST).universe_tasks, []);
}

#[test]
fn cold_scope_shares_the_pairs_and_look_back_of_its_warm_scope_until_the_rules_differ() {
    let lookback = Some(Millis::days(30));
    let mut world = world_with(Listing { lookback, ..listing("*/USD", "", None) });
    record(&mut world, "BTC/USD LUNA/USD", "").unwrap();
    let cold = ScopeId::new(Tier::Cold, warm().group.as_str());
    add_scope(&mut world, &cold, None, listing("*/USD", "", None));
    record(&mut world, "", "LUNA/USD").unwrap();
    assert_eq!(spans(&world, &cold), "BTC/USD LUNA/USD:delisted");
    let shared = assignment(&world, EAST);
    assert_eq!(
        (shared.task(&cold, "kraken"), shared.market.scopes[&cold].lookback),
        (None, lookback)
    );

    set_listing(&mut world, warm(), listing("*/USD", "", Some(9)));
    record(&mut world, "SOL/USD", "").unwrap();
    assert_eq!(spans(&world, &cold), "BTC/USD LUNA/USD:delisted");
    assert!(assignment(&world, EAST).task(&cold, "kraken").is_some());
}

#[test]
fn universe_survives_a_restore() {
    let mut world = world_with(listing("*/USD", "", None));
    record(&mut world, "BTC/USD LUNA/USD", "").unwrap();
    record(&mut world, "", "LUNA/USD").unwrap();
    let (before, backup) = (assignment(&world, WEST), take_backup(&world));
    restore(&mut world, &backup).unwrap();
    let after = assignment(&world, WEST);
    assert_eq!((after.universe, after.universe_tasks), (before.universe, before.universe_tasks));
}

#[test]
fn full_record_drops_the_spans_that_ended_first_and_fits_in_a_request() {
    let longest = |n: usize| Symbol::parse_exact(&format!("{n:028}/USD")).unwrap();
    let mut universe = Universe::new(warm(), "coinbase".to_owned(), WallTime(0));
    universe.advance(WallTime(1), &[longest(0)].into(), &BTreeMap::new());
    let (mut entered, size) = (BTreeSet::new(), MEMBERS_MAX / 5);
    for round in 1..=20 {
        let left = entered.into_iter().map(|it| (it, UniverseExit::BelowRule)).collect();
        entered = (0..size).map(|n| longest(round * size + n)).collect();
        universe.advance(WallTime(round as u64 * 10), &entered, &left);
        assert!(universe.spans.len() <= SPANS_MAX);
    }
    let count_at = |time| universe.spans.iter().filter(|it| it.contains(WallTime(time))).count();
    let since = universe.recorded_since.0;
    assert_eq!((since, count_at(since), count_at(since - 1)), (40, size + 1, 1));

    let ended = universe.spans[1].clone();
    universe.spans = vec![ended; SPANS_MAX];
    let mut bytes = Vec::new();
    codec::put(&mut bytes, &Record::Universe(universe)).unwrap();
    assert!(bytes.len() * 4 / 3 < 1_000_000, "{} bytes exceed a request in base64", bytes.len());
}
