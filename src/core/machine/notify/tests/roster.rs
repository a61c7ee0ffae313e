//! Tests of the notices that signed approvals add: links, recoveries and changes of the roster.

use super::{P1, respond_to_calls, world};
use crate::machine::notify::due::{due_deliveries, notices};
use crate::machine::notify::firing::firing_alerts;
use crate::machine::tests::world::{EU, World, warm};
use crate::model::command::signing::{OfferKey, Sign};
use crate::model::command::{Command, DenyRules};
use crate::model::config::edit::Edit;
use crate::model::notify::{Notice, NoticeEvent};
use crate::model::roster::RosterSettings;
use crate::model::roster::change::RosterChange;
use crate::model::rules::{RuleDiff, RuleId};
use crate::model::statement::{ProposalId, Purpose};
use crate::model::tls_key::SeenCertificate;
use crate::model::users::Actor;
use crate::types::ssh::PrivateKey;
use crate::types::time::Millis;

fn key(name: &str) -> PrivateKey {
    PrivateKey::from_seed([name.as_bytes()[0]; 32])
}

fn request(world: &mut World, who: &str, change: RosterChange) -> RuleId {
    world.propose_rule(who, RuleDiff::Roster(change)).unwrap();
    *world.machine.rules().keys().next_back().unwrap()
}

fn sign(world: &mut World, signers: &[&str], rule: RuleId) {
    let (request, purpose) = (ProposalId::Rule(rule), Purpose::Approve);
    for who in signers {
        let signature = key(who).sign(&world.machine.statement(request, purpose).unwrap().0);
        let sign = Sign { request, purpose, signature, reason: None, certificate: None };
        world.run_as_user(who, Command::Sign(sign)).unwrap();
    }
}

/// Returns a world in which the admin ana and the given approvers are in the roster, and no delivery is due.
fn signed_world(approvers: &[&str], settings: Option<RosterSettings>) -> World {
    let mut world = world(None);
    world.offer_worker_keys();
    let people = &mut world.machine.cluster.as_mut().unwrap().config.people;
    let admin = people.remove(&"root".into()).unwrap();
    people.insert("ana".into(), admin);
    let users = [&["ana"], approvers].concat();
    for who in &users {
        let offer = OfferKey { key: key(who).public_key() };
        world.run_as_user(who, Command::OfferKey(offer)).unwrap();
    }
    let keys = users.iter().map(|who| ((*who).into(), key(who).public_key())).collect();
    let rule = request(&mut world, "ana", RosterChange::Start { keys });
    sign(&mut world, &["ana", "ben"], rule);
    if let Some(becomes) = settings {
        let change = RosterChange::Settings { was: RosterSettings::default(), becomes };
        let rule = request(&mut world, "ana", change);
        sign(&mut world, &["ana", "ben"], rule);
    }
    respond_to_calls(&mut world, None);
    world
}

/// Delivers the due notices of a rule change, and returns their events, drivers and urgency.
fn deliver(world: &mut World, rule: RuleId) -> Vec<String> {
    let due = due_deliveries(&world.machine).into_iter();
    let own = due.filter(|it| it.notice.key.subject.as_str() == rule.to_string());
    let lines = own.map(|it| format!("{} {} {}", it.notice.key.event, it.driver, it.notice.urgent));
    let lines = lines.collect();
    respond_to_calls(world, None);
    lines
}

fn latest(world: &World, event: NoticeEvent) -> Notice {
    notices(&world.machine).into_iter().rfind(|it| it.key.event == event).unwrap()
}

/// Lets time pass without the workers' rounds.
fn skip(world: &mut World, span: Millis) {
    world.now = world.now + span;
    world.propose(Actor::Controller, Command::Tick);
}

fn removal_of_a_worker() -> RosterChange {
    RosterChange::RemoveWorker { worker: format!("{EU}/w-{EU}") }
}

fn recovery() -> RosterChange {
    let key = key("new").public_key();
    RosterChange::Recover {
        lost: "ben".into(),
        user: "ben".into(),
        key,
        unsigned: false,
        tls: None,
    }
}

#[test]
fn requests_carry_a_link_only_if_there_is_an_approval_page() {
    for approval_page in [None, Some("https://approve.example.org".to_owned())] {
        let has_page = approval_page.is_some();
        let settings = RosterSettings { approval_page, break_glass: false, ..Default::default() };
        let mut world = signed_world(&["ben"], Some(settings));
        let change =
            RosterChange::AddKey { user: "eve".into(), key: key("eve").public_key(), tls: None };
        let rule = request(&mut world, "ana", change);
        sign(&mut world, &["ana"], rule);
        let link = latest(&world, NoticeEvent::Asked).link;
        assert_eq!(link, world.machine.approval_link(ProposalId::Rule(rule)));
        assert_eq!(link.is_some(), has_page);

        world.lose_holder_region();
        let link = world.machine.approval_link(ProposalId::Promotion(P1));
        assert_eq!(link.is_some(), has_page);
        let mut pages = notices(&world.machine);
        pages.retain(|it| it.urgent && (it.scope == Some(warm()) || it.loss.is_some()));
        assert!(!pages.is_empty() && pages.iter().all(|it| it.link == link), "{pages:?}");
    }
}

#[test]
fn recovery_pages_all_levels_at_once_daily_and_when_it_takes_effect() {
    let mut world = signed_world(&["ben"], None);
    let rule = request(&mut world, "ana", recovery());
    let page = ["recovery pager true", "recovery phone true"];
    assert_eq!(deliver(&mut world, rule), page);
    let command = latest(&world, NoticeEvent::Recovery).command;
    assert_eq!(command, Some(format!("cryptorun replication deny {rule}")));
    sign(&mut world, &["ana"], rule);
    for _ in 0..2 {
        skip(&mut world, Millis::mins(23 * 60));
        assert_eq!(deliver(&mut world, rule), [""; 0]);
        let firing = firing_alerts(&world.machine);
        assert!(firing.iter().any(|it| it.notice.key.event == NoticeEvent::Recovery));
        skip(&mut world, Millis::mins(60));
        assert_eq!(deliver(&mut world, rule), page);
    }
    skip(&mut world, Millis::days(1));
    let expected = ["roster_changed pager true", "roster_changed phone true"];
    assert_eq!(deliver(&mut world, rule), expected);
    let alert = |event| latest(&world, event).alert;
    assert_ne!(alert(NoticeEvent::RosterChanged), alert(NoticeEvent::Resolved));
}

#[test]
fn denied_recovery_stops_paging() {
    let mut world = signed_world(&["ben"], None);
    let rule = request(&mut world, "ana", recovery());
    let deny = DenyRules { rule, reason: "I have my key".to_owned() };
    world.run_as_user("ben", Command::DenyRules(deny)).unwrap();
    assert_eq!(deliver(&mut world, rule), [""; 0]);
    assert!(firing_alerts(&world.machine).is_empty());
}

#[test]
fn suspension_pages_only_if_it_leaves_too_few_approvers() {
    let mut world = signed_world(&["ben", "eve"], None);
    for (user, expected) in [
        ("eve", &["roster_changed pager false"][..]),
        ("ben", &["roster_changed pager true", "roster_changed phone true"]),
    ] {
        let rule = request(&mut world, "ana", RosterChange::Suspend { user: user.into() });
        assert_eq!(deliver(&mut world, rule), [""; 0], "ana is about to sign");
        sign(&mut world, &["ana"], rule);
        assert_eq!(deliver(&mut world, rule), expected);
    }
}

#[test]
fn change_that_needs_only_its_requester_pages_only_if_it_stays_unsigned() {
    let mut world = signed_world(&["ben"], None);
    let rule = request(&mut world, "ana", removal_of_a_worker());
    assert_eq!(due_deliveries(&world.machine), [], "ana is about to sign");
    skip(&mut world, Millis::secs(10));
    let set_needed = |world: &mut World, count| {
        world.machine.rules.changes.get_mut(&rule).unwrap().people_needed = count;
    };
    assert_eq!(due_deliveries(&world.machine).len(), 1, "it needs ben too");
    set_needed(&mut world, 1);
    assert_eq!(due_deliveries(&world.machine), []);
    set_needed(&mut world, 2);
    skip(&mut world, Millis::mins(5));
    set_needed(&mut world, 1);
    assert_eq!(deliver(&mut world, rule), ["asked pager true"]);
}

#[test]
fn new_key_of_a_colleague_wakes_no_user() {
    let mut world = signed_world(&["ben"], None);
    let change =
        RosterChange::AddKey { user: "eve".into(), key: key("eve").public_key(), tls: None };
    let rule = request(&mut world, "eve", change);
    assert_eq!(deliver(&mut world, rule), ["asked pager false"]);
}

#[test]
fn target_is_told_once_about_its_removal() {
    let mut world = signed_world(&["ben"], None);
    let was = world.machine.cluster().unwrap().config.notify.clone();
    let edits = vec![Edit::Notify { was, becomes: Default::default() }];
    world.propose_rule("ana", RuleDiff::Configuration { edits }).unwrap();
    let rule = *world.machine.rules().keys().next_back().unwrap();
    sign(&mut world, &["ana", "ben"], rule);
    assert_eq!(
        deliver(&mut world, rule),
        ["pager", "phone"].map(|it| format!("removed {it}@{rule} false"))
    );
    assert_eq!(deliver(&mut world, rule), [""; 0]);
}

#[test]
fn team_is_warned_about_an_approvers_certificate_until_it_is_renewed() {
    let mut world = signed_world(&["ben"], None);
    let record = |world: &mut World, user: &str| {
        let seen_at = world.wall();
        let (renew_from, until) = (seen_at + Millis::days(60), seen_at + Millis::days(90));
        let seen = SeenCertificate { user: user.into(), tls: None, seen_at, renew_from, until };
        world.propose(Actor::Node(1), Command::RecordCertificate(seen)).answer.unwrap();
    };
    let warnings = |world: &World| {
        let due = notices(&world.machine).into_iter();
        due.filter(|it| it.key.event == NoticeEvent::RenewalDue)
            .map(|it| it.summary)
            .collect::<Vec<_>>()
    };
    for user in ["ben", "stranger"] {
        record(&mut world, user);
    }
    skip(&mut world, Millis::days(59));
    assert_eq!(warnings(&world), [""; 0]);
    skip(&mut world, Millis::days(1));
    assert!(matches!(&warnings(&world)[..], [only] if only.contains("certificate of ben expires")));
    record(&mut world, "ben");
    assert_eq!(warnings(&world), [""; 0]);
}
