//! What a certificate gives without the key that the roster binds, and the warnings before certificates expire.

use super::*;
use crate::machine::tests::world::EU;
use crate::model::tls_key::{NO_REGION, SeenCertificate, TlsKey};
use crate::model::users::Actor;
use crate::types::position::Hash;

const BOTH: &[&str] = &["root", "ben"];

fn tls(name: &str, region: &str) -> TlsKey {
    TlsKey { region: region.into(), key: Hash::of(name.as_bytes()) }
}

impl World {
    /// Records a certificate that lasts 90 days.
    fn connect(&mut self, user: &str, key: &TlsKey) {
        let (seen_at, tls) = (self.wall(), Some(key.clone()));
        let (renew_from, until) = (seen_at + Millis::days(60), seen_at + Millis::days(90));
        let seen = SeenCertificate { user: user.into(), tls, seen_at, renew_from, until };
        self.propose(Actor::Node(1), Command::RecordCertificate(seen)).answer.unwrap();
    }

    /// Returns whether nodes and workers admit a key, and checks that they agree.
    #[track_caller]
    fn admits(&self, user: &str, key: &TlsKey) -> bool {
        let on_nodes = self.machine.admits_key(&user.into(), key);
        assert_eq!(
            self.machine.people_table().unwrap().tls_keys.unwrap().admits(&user.into(), key),
            on_nodes
        );
        on_nodes
    }

    fn gives_region(&self, user: &str, key: &TlsKey) -> bool {
        self.machine.people_table().unwrap().tls_keys.unwrap().is_signed(&user.into(), key)
    }
}

#[test]
fn second_key_of_a_user_gives_nothing_until_two_users_admit_it() {
    let mut world = World::signed(BOTH);
    let (own, forged) = (tls("own", NO_REGION), tls("forged", NO_REGION));
    world.connect("ben", &own);
    world.connect("ben", &forged);
    assert_eq!([world.admits("ben", &own), world.admits("ben", &forged)], [true, false]);
    assert!(world.notice(NoticeEvent::UnknownKey).contains("ben"));

    let request = id_of(world.propose_rule(
        "root",
        RuleDiff::Roster(RosterChange::admit_tls_key(&"ben".into(), forged.clone())),
    ));
    world.sign("root", request).unwrap();
    assert!(!world.admits("ben", &forged));
    world.sign("ben", request).unwrap();
    assert!(world.admits("ben", &forged));
}

#[test]
fn name_whose_keys_were_removed_is_not_open_to_a_new_first_key() {
    let mut world = World::signed(BOTH);
    let own = tls("own", NO_REGION);
    world.connect("ben", &own);
    world.agree(
        RuleDiff::Roster(RosterChange::RemoveTlsKey { user: "ben".into(), key: own.key }),
        BOTH,
    );
    for key in [own, tls("other", NO_REGION)] {
        world.connect("ben", &key);
        assert!(!world.admits("ben", &key));
    }
}

#[test]
fn region_in_a_certificate_counts_only_if_two_users_have_signed_it() {
    let mut world = World::running(Mode::Approve);
    let (earlier, later) = (tls("ben", EU), tls("root", EU));
    world.connect("ben", &earlier);
    world.enable_signing(BOTH);
    world.connect("root", &later);
    assert!(world.admits("root", &later));
    assert_eq!(
        [world.gives_region("ben", &earlier), world.gives_region("root", &later)],
        [true, false]
    );
    world.agree(RuleDiff::Roster(RosterChange::admit_tls_key(&"root".into(), later.clone())), BOTH);
    assert!(world.gives_region("root", &later));
}

#[test]
fn certificates_page_a_week_before_the_first_expiry() {
    let mut world = World::signed(BOTH);
    world.connect("ben", &tls("ben", NO_REGION));
    world.connect("node:1", &tls("node", EU));
    let now = world.wall();
    let due = |days| world.machine.due_certificates(now + Millis::days(days));
    let urgent =
        |days| due(days).iter().filter(|it| it.is_urgent(now + Millis::days(days))).count();
    assert_eq!([59, 60].map(|days| due(days).len()), [0, 2]);
    assert_eq!([60, 83].map(urgent), [0, 2]);
}
