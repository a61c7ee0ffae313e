//! Changes of the roster and of the voters, invitations and revocations.

use super::*;
use crate::machine::tests::world::{EAST, EU, WEST, assert_refused, config};
use crate::model::command::signing::Revoke;
use crate::model::command::{DenyRules, Initialize, RemoveNode};
use crate::model::config::ClusterId;
use crate::model::enrollment::{Invite, Join};
use crate::model::membership::MemberChange;
use crate::model::revocation::RevokedCertificate;
use crate::model::roster::RosterSettings;
use crate::model::roster::chain::{EntryBasis, RosterChain};
use crate::model::users::Actor;

pub(super) fn suspension(user: &str) -> RuleDiff {
    RuleDiff::Roster(RosterChange::Suspend { user: user.into() })
}

fn reinstatement(user: &str) -> RuleDiff {
    RuleDiff::Roster(RosterChange::Reinstate { user: user.into() })
}

/// Verifies the chain as an auditor does, and returns the basis of its last entry.
fn last_basis(world: &World) -> EntryBasis {
    let mut chain = RosterChain::default();
    let entries = world.machine.roster_chain().statements().into_iter();
    entries.fold(EntryBasis::Quorum, |_, signed| chain.push(signed).unwrap())
}

fn join(world: &mut World, key_name: &str) -> CommandResult {
    let join = Join { key: public(key_name), certificate_request: "request".to_owned(), tls: None };
    world.propose(Actor::Service("invitation-1".to_owned()), Command::Join(join)).answer
}

fn invite(world: &mut World, user: &str, recovers: Option<&str>) {
    let (guest, user, recovers) =
        ("invitation-1".to_owned(), user.into(), recovers.map(Into::into));
    world
        .propose_as("root", Command::Invite(Invite { guest, user, recovers, unsigned: false }))
        .unwrap();
}

impl World {
    /// Replaces the state machine with a new cluster that `root` has initialized with a signing key.
    pub(super) fn found_signed(&mut self) {
        self.lose_the_cluster();
        let init = Initialize {
            id: ClusterId(3),
            config: config(Mode::Approve),
            key: Some(public("root")),
        };
        let first = id_of(self.propose_as("root", Command::Initialize(init)));
        self.sign("root", first).unwrap();
    }
}

#[test]
fn one_admin_cannot_turn_signed_approvals_on_in_a_running_cluster() {
    let mut world = World::running(Mode::Approve);
    let keys = [("root".into(), public("root"))].into();
    assert_refused(
        world.propose_rule("root", RuleDiff::Roster(RosterChange::Start { keys })),
        "until 2 approvers",
    );
    let found = RosterChange::Found { user: "root".into(), key: public("root") };
    assert_refused(world.propose_rule("root", RuleDiff::Roster(found)), "your key alone");
    world.switchover(WEST);
    world.enable_signing(&["root", "ben"]);
    assert!(!world.last_promotion().is_open(), "an unsigned approval does not outlive the switch");
}

#[test]
fn first_entry_has_its_frozen_form() {
    let world = World::signed(&["root", "ben"]);
    let text = &world.machine.roster_chain().statements()[0].statement.0;
    let (ben, root) = (public("ben"), public("root"));
    let expected = format!(
        "entry: 1\nprevious: none\nquorum: 2\nbreak glass: allowed\nrecovery delay ms: 259200000\napproval page: none\n\
         user: ben approver\nkey: ben {ben}\nuser: root admin\nkey: root {root}\n\
         rule: warm/eu mode=approve approvals=2 members=eu-west-1 first=eu-west-1 since=1\n\
         rule: warm/global mode=approve approvals=2 members=us-east-1,us-west-2,eu-west-1 first=us-east-1 since=1\n\
         complete: yes\nkeyless: ana approver\nkeyless: eve approver\nkeyless: guest reader\n{}",
        [EU, EAST, WEST].map(|it| format!("worker: {it}/w-{it} {}\n", public(it))).concat()
    );
    assert!(text.ends_with(&expected), "{text}");
}

#[test]
fn quorum_of_a_new_cluster_grows_to_two_as_users_join() {
    let mut world = World::new(Mode::Approve);
    world.found_signed();
    for (user, signers) in [("ben", &["root"][..]), ("eve", &["root", "ben"])] {
        invite(&mut world, user, None);
        let request = id_of(join(&mut world, user));
        assert_eq!(id_of(join(&mut world, user)), request, "joining can be repeated");
        assert_refused(join(&mut world, "thief"), "accepted with another key");
        for signer in signers {
            assert_eq!(world.outcome(request), "waiting");
            world.sign(signer, request).unwrap();
        }
        assert_eq!(
            (world.outcome(request), world.machine.roster().unwrap().quorum),
            ("applied".to_owned(), 2)
        );
    }
    world.now = world.now + Millis::days(1);
    assert_refused(join(&mut world, "eve"), "has expired");
}

#[test]
fn waiting_change_is_signed_again_after_another_has_changed_the_roster() {
    let mut world = World::signed(&["root", "ben"]);
    let add = |user: &str| {
        RuleDiff::Roster(RosterChange::AddKey { user: user.into(), key: public(user), tls: None })
    };
    let request = id_of(world.propose_rule("eve", add("eve")));
    world.sign("root", request).unwrap();
    let outdated = world.signature("ben", request);
    world.agree(add("ana"), &["root", "ben"]);
    assert_eq!(world.machine.lost_signers(request), ["root".into()]);
    assert!(world.notice(NoticeEvent::SignAgain).contains("signature of root no longer counts"));
    assert_refused(world.submit("ben", request, outdated), "the signed text differs");
    world.sign("ben", request).unwrap();
    assert_eq!(world.outcome(request), "waiting");
    world.sign("root", request).unwrap();
    assert_eq!(world.machine.lost_signatures().count(), 0);
    assert_eq!(
        (world.machine.roster().unwrap().users.len(), last_basis(&world)),
        (4, EntryBasis::Quorum)
    );
}

#[test]
fn departure_is_refused_until_a_successor_has_a_key() {
    let mut world = World::signed(&["root", "ben"]);
    assert_refused(
        world.propose_rule("root", world.departure("ben")),
        "first add another approver",
    );
    world.agree(
        RuleDiff::Roster(RosterChange::AddKey {
            user: "eve".into(),
            key: public("eve"),
            tls: None,
        }),
        &["root", "ben"],
    );
    world.agree(world.departure("ben"), &["root", "eve"]);
    let request = world.request_switchover(WEST);
    assert_refused(world.sign("ben", request), "is not in the roster");
}

#[test]
fn one_admin_suspends_and_two_users_reinstate() {
    let mut world = World::signed(&["root", "ben", "eve"]);
    assert_refused(world.propose_rule("eve", suspension("ben")), "lacks the role admin");
    world.agree(suspension("ben"), &["root"]);
    assert_eq!(last_basis(&world), EntryBasis::Suspension);
    assert!(!world.machine.people_table().unwrap().people.contains_key(&"ben".into()));
    let request = id_of(world.propose_rule("root", reinstatement("ben")));
    world.sign("root", request).unwrap();
    assert_refused(world.sign("ben", request), "lacks the role approver");
    world.sign("eve", request).unwrap();
    world.move_to(WEST, ["ben", "eve"]);
}

#[test]
fn suspending_the_other_of_two_users_gives_the_admin_no_power() {
    let mut world = World::signed(&["root", "ben"]);
    world.agree(suspension("ben"), &["root"]);
    let second_key = RuleDiff::Roster(RosterChange::AddKey {
        user: "eve".into(),
        key: public("forged"),
        tls: None,
    });
    let request = id_of(world.propose_rule("root", second_key));
    world.sign("root", request).unwrap();
    assert_refused(world.sign("ben", request), "lacks the role approver");
    assert_eq!(world.outcome(request), "waiting");
    world.agree(reinstatement("ben"), &["root", "ben"]);
    assert_eq!(last_basis(&world), EntryBasis::Reinstatement);
}

#[test]
fn recovery_waits_for_its_delay_and_can_be_denied() {
    let mut world = World::signed(&["root", "ben"]);
    let was = RosterSettings::default();
    let becomes = RosterSettings { recovery_delay: Millis::secs(20), ..was.clone() };
    world.agree(RuleDiff::Roster(RosterChange::Settings { was, becomes }), &["root", "ben"]);
    invite(&mut world, "eve", Some("ben"));
    let denied = id_of(join(&mut world, "eve"));
    world.advance(Millis::secs(25));
    assert_eq!(world.outcome(denied), "waiting", "no user with a key has signed");
    let rule = world.machine.pending_recoveries().next().unwrap().0.id;
    world
        .run_as_user(
            "ben",
            Command::DenyRules(DenyRules { rule, reason: "I have my key".to_owned() }),
        )
        .unwrap();

    let request = id_of(join(&mut world, "eve"));
    world.sign("root", request).unwrap();
    world.advance(Millis::secs(19));
    assert_eq!(world.outcome(request), "waiting");
    world.advance(Millis::secs(1));
    assert_eq!(
        (last_basis(&world), world.machine.user(&"ben".into())),
        (EntryBasis::Recovery, None)
    );
    world.move_to(WEST, ["root", "eve"]);
}

#[test]
fn suspension_ends_the_recovery_that_a_thief_has_requested() {
    let mut world = World::signed(&["root", "ben", "eve"]);
    let (lost, user) = ("ben".into(), "ben".into());
    let recovery =
        RosterChange::Recover { lost, user, key: public("thief"), unsigned: true, tls: None };
    let request = id_of(world.propose_rule("ben", RuleDiff::Roster(recovery)));
    world.agree(suspension("ben"), &["root"]);
    assert_eq!(world.outcome(request), "void: its requester is suspended");
}

#[test]
fn voter_is_removed_only_with_a_recent_permit_for_that_voter() {
    let mut world = World::signed(&["root", "ben"]);
    let remove = |node| Command::RemoveNode(RemoveNode { region: WEST.into(), node });
    assert_refused(world.propose_as("root", remove(2)), "one user cannot remove node 2");
    assert!(world.last_refusal().starts_with("approval_required"));
    world.agree(
        RuleDiff::Members(MemberChange::Remove { region: WEST.into(), node: 2 }),
        &["root", "ben"],
    );
    assert_refused(world.propose_as("root", remove(3)), "one user cannot");
    world.propose_as("root", remove(2)).unwrap();
    world.now = world.now + Millis::days(1);
    assert_refused(world.propose_as("root", remove(2)), "one user cannot");
}

#[test]
fn revocations_come_from_nodes_and_only_grow() {
    let mut world = World::running(Mode::Approve);
    let revoke = |serial: &str| {
        let certificates =
            [RevokedCertificate { issuer: "0a".to_owned(), serial: serial.to_owned() }].into();
        Command::Revoke(Revoke { certificates })
    };
    assert!(world.propose_as("root", revoke("01")).is_err());
    let before = world.machine.people_table().unwrap().version;
    for serial in ["01", "02", "01"] {
        world.propose(Actor::Node(2), revoke(serial)).answer.unwrap();
    }
    let table = world.machine.people_table().unwrap();
    assert_eq!((table.revoked.len(), table.version), (2, before + 2));
}
