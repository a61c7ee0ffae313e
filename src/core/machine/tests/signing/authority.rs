//! What a complete roster keeps one user from doing: adding a worker, destroying history and changing rules.

use super::roster::suspension;
use super::*;
use crate::machine::tests::world::{EAST, EU, WEST, assert_refused, warm};
use crate::model::command::{AuditDataAct, ProposeRules};
use crate::model::data_act::{DataAct, IMPORT, MARK_LOST, REVERT_IMPORT, REVERT_OWN_IMPORT};
use crate::model::record::Record;
use crate::model::roster::Roster;
use crate::model::roster::chain::{RosterChain, RosterRecord};
use crate::model::scope::{ScopeId, ScopePolicy, Tier};
use crate::model::statement::{SignedStatement, Statement};
use crate::model::users::Actor;

const BOTH: &[&str] = &["root", "ben"];

fn admission(worker: &str, host: &str) -> RuleDiff {
    RuleDiff::Roster(RosterChange::AddWorker { worker: worker.to_owned(), key: public(host) })
}

fn act(action: &str, detail: &str) -> DataAct {
    let (action, by, detail) = (action.to_owned(), "root".to_owned(), detail.to_owned());
    DataAct { scope: warm(), action, by, detail }
}

fn shorter_retention() -> RuleDiff {
    let edit = Edit::Retention { id: warm(), was: None, becomes: Some(Millis::days(30)) };
    RuleDiff::Configuration { edits: vec![edit] }
}

impl World {
    fn announce(&mut self, act: &DataAct) -> CommandResult {
        let session = self.machine.live_workers().next().unwrap().key.clone();
        let actor = Actor::Worker(session.worker.to_string());
        self.propose(actor, Command::AuditDataAct(AuditDataAct { session, act: act.clone() }))
            .answer
    }

    fn has_session(&self, worker: &str) -> bool {
        self.machine.live_workers().any(|it| it.key.worker.as_str() == worker)
    }

    /// Returns a world whose roster was made by the release before complete rosters.
    fn with_earlier_roster() -> Self {
        let listing = Self::signed(BOTH).machine.roster().cloned().unwrap();
        let mut statement = Statement::new(crate::model::statement::action::CHANGE_ROSTER);
        Roster { listed: None, ..listing }.write(&mut statement);
        let signatures =
            BOTH.iter().map(|user| ((*user).into(), key(user).sign(&statement.0))).collect();
        let mut world = Self::running(Mode::Approve);
        let signed = SignedStatement { statement, signatures };
        world.machine.load(Record::Roster(RosterRecord { number: 1, signed }));
        world
    }
}

#[test]
fn unlisted_worker_gets_no_session_and_is_an_incident_until_two_users_admit_it() {
    let mut world = World::signed(BOTH);
    world.join(EAST, "laptop");
    world.workers.get_mut(EAST).unwrap().up = false;
    world.advance(Millis::secs(60));
    assert_eq!((world.has_session("w-laptop"), world.holder()), (false, None));
    assert!(world.incident_causes().contains(&"unlisted_worker".to_owned()));
    assert!(world.notice(NoticeEvent::UnlistedWorker).contains(&public("laptop").fingerprint()));

    let request = id_of(world.propose_rule("root", admission("us-east-1/w-laptop", "laptop")));
    world.sign("root", request).unwrap();
    assert!(!world.has_session("w-laptop"));
    world.sign("ben", request).unwrap();
    assert!(world.has_session("w-laptop"));
    assert!(!world.incident_causes().contains(&"unlisted_worker".to_owned()));
}

#[test]
fn name_of_a_listed_worker_is_not_enough() {
    let mut world = World::signed(BOTH);
    let (name, holder) = (format!("{EAST}/w-{EAST}"), world.workers[EAST].clone());
    let admitted = |world: &World| {
        [EAST, "laptop"].map(|host| world.machine.admits_worker(&name, Hash::of(host.as_bytes())))
    };
    world.offer_worker_key(&holder, "laptop").unwrap();
    assert_eq!(admitted(&world), [true, false]);
    assert_eq!(world.incident_causes(), ["unlisted_worker"]);
    world.agree(admission(&name, "laptop"), BOTH);
    assert_eq!(admitted(&world), [false, true]);
}

#[test]
fn removed_worker_loses_its_lease() {
    let mut world = World::signed(BOTH);
    let worker = format!("{EAST}/w-{EAST}");
    world.agree(RuleDiff::Roster(RosterChange::RemoveWorker { worker }), BOTH);
    world.advance(Millis::secs(30));
    assert_eq!(world.holder(), None);
}

#[test]
fn second_key_of_a_new_cluster_lists_the_workers_that_run() {
    let mut world = World::new(Mode::Approve);
    world.found_signed();
    world.advance(Millis::secs(2));
    assert_eq!((world.machine.listed_workers(), world.machine.live_workers().count()), (None, 3));
    world.announce(&act(MARK_LOST, "a file")).unwrap();
    let second = RosterChange::AddKey { user: "ben".into(), key: public("ben"), tls: None };
    world.agree(RuleDiff::Roster(second), &["root"]);
    world.advance(Millis::secs(30));
    assert_eq!(world.machine.listed_workers().unwrap().len(), 3);
    assert_eq!(world.machine.live_workers().count(), 3);
}

#[test]
fn history_is_destroyed_only_with_a_recent_permit_for_that_change() {
    let mut world = World::signed(BOTH);
    for free in [IMPORT, REVERT_OWN_IMPORT] {
        world.advance(Millis::secs(1));
        world.announce(&act(free, "import 1")).unwrap();
    }
    assert_eq!(world.notice(NoticeEvent::DataChanged), "warm/global: revert by root: import 1");
    let revert = act(REVERT_IMPORT, "import 2");
    assert_refused(world.announce(&revert), "one user cannot allow a revert");
    let request = id_of(world.propose_rule("root", RuleDiff::Data(revert.permit())));
    world.sign("root", request).unwrap();
    assert_refused(world.announce(&revert), "one user cannot");
    world.sign("ben", request).unwrap();
    for other in [act(REVERT_IMPORT, "import 3"), act(MARK_LOST, "import 2")] {
        assert_refused(world.announce(&other), "one user cannot");
    }
    world.announce(&revert).unwrap();
    world.now = world.now + Millis::days(1);
    world.advance(Millis::secs(2));
    assert_refused(world.announce(&revert), "one user cannot");
}

#[test]
fn rules_need_the_quorum_even_if_one_user_may_move_every_scope() {
    let mut world = World::running(Mode::Approve);
    let policies = world.machine.cluster.as_mut().unwrap().config.scopes.values_mut();
    policies.for_each(|policy| policy.people = 1);
    world.machine.leases.scopes.values_mut().for_each(|scope| scope.policy.people = 1);
    world.enable_signing(BOTH);
    let becomes = world.machine.user(&"root".into()).cloned();
    let admin = Edit::Person { id: "service:admin".into(), was: None, becomes };
    for change in [shorter_retention(), RuleDiff::Configuration { edits: vec![admin] }] {
        let request = id_of(world.propose_rule("root", change));
        world.sign("root", request).unwrap();
        assert_eq!(world.outcome(request), "waiting");
        world.sign("ben", request).unwrap();
        assert_eq!(world.outcome(request), "applied");
    }
    let request = world.request_switchover(WEST);
    world.sign("root", request).unwrap();
    world.advance(Millis::secs(10));
    assert_eq!(world.holder(), Some(WEST.into()));
}

#[test]
fn suspended_service_holds_no_scope() {
    let mut world = World::signed(BOTH);
    let id = ScopeId::new(Tier::App, "report");
    let policy = ScopePolicy { residency: None, ..world.scope().policy.clone() };
    let edits = vec![
        Edit::NewScope { id: id.clone(), policy },
        Edit::Services { id: id.clone(), was: None, becomes: Some(["report".to_owned()].into()) },
        Edit::Person {
            id: "service:report".into(),
            was: None,
            becomes: world.machine.user(&"guest".into()).cloned(),
        },
    ];
    world.agree(RuleDiff::Configuration { edits }, BOTH);
    world.machine.may_hold("report", &id, &EU.into()).unwrap();
    world.agree(suspension("service:report"), &["root"]);
    assert!(world.machine.may_hold("report", &id, &EU.into()).is_err());
}

#[test]
fn earlier_roster_works_as_before_until_two_users_complete_it() {
    let mut world = World::with_earlier_roster();
    let first = world.machine.roster_chain().first_hash().unwrap();
    world.announce(&act(MARK_LOST, "a file")).unwrap();
    let completion = RuleDiff::Roster(RosterChange::Complete);
    assert_refused(world.propose_rule("root", completion.clone()), "have offered no key");
    world.join(EU, "second");
    world.advance(Millis::secs(2));
    assert!(world.has_session("w-second"));

    assert!(world.machine.lacks_protection());
    assert_eq!(world.incident_causes(), ["roster_incomplete"]);
    world.offer_worker_keys();
    assert_eq!(world.machine.missing_protection(), Some(completion.clone()));
    let request = Command::ProposeRules(ProposeRules { change: completion, reason: None });
    let request = id_of(world.propose(Actor::Controller, request).answer);
    assert_eq!(world.machine.missing_protection(), None, "it is requested once");
    BOTH.iter().for_each(|user| drop(world.sign(user, request).unwrap()));
    assert!(world.incident_causes().is_empty());
    assert_eq!(world.machine.listed_workers().unwrap().len(), 4);
    assert_refused(world.announce(&act(MARK_LOST, "a file")), "one user cannot");
    let chain = world.machine.roster_chain();
    assert_eq!(RosterChain::verify(&chain.statements(), first).as_ref(), Ok(chain));
    world.move_to(WEST, ["root", "ben"]);
}
