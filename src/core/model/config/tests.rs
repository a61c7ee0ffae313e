//! Tests of configuration edits and of the failover timeline.

use super::edit::Edit;
use super::{ClusterConfig, Limits};
use crate::machine::tests::world::{command_driver, config, warm};
use crate::model::notify::{Driver, EscalationLevel, Notify, OnSilence, Way};
use crate::model::promotion::Kind;
use crate::model::scope::{Mode, Tier};
use crate::model::users::{Grant, OperatorId, Person, Role};
use crate::types::name::Name;
use crate::types::time::Millis;
use proptest::prelude::*;
use std::collections::BTreeMap;

fn people() -> impl Strategy<Value = BTreeMap<OperatorId, Person>> {
    let role =
        prop::sample::select(vec![Role::Reader, Role::Operator, Role::Approver, Role::Admin]);
    let tier = prop::option::of(Just(Tier::Warm));
    let region = prop::option::of(Just("us-west-2".into()));
    let grant = (role, tier, region).prop_map(|(role, tier, region)| Grant { role, tier, region });
    let person = prop::collection::vec(grant, 1..3).prop_map(|grants| Person { grants });
    let id = "[a-d]".prop_map(OperatorId);
    prop::collection::btree_map(id, person, 0..4)
}

fn notify() -> impl Strategy<Value = Notify> {
    prop::option::of((0..3u64, any::<bool>())).prop_map(|driver| {
        let Some((minutes, token)) = driver else { return Notify::default() };
        let way = Way::Webhook { url: format!("https://pager.example/{minutes}") };
        let bearer_file = token.then(|| "/etc/token".to_owned());
        let drivers =
            BTreeMap::from([(Name::from("pager"), Driver { way, bearer_file, may_refuse: false })]);
        let ladder =
            vec![EscalationLevel { after: Millis::mins(minutes), ring: vec!["pager".into()] }];
        Notify { drivers, ladder }
    })
}

fn configs() -> impl Strategy<Value = ClusterConfig> {
    let mode = prop::sample::select(vec![Mode::Observe, Mode::Approve, Mode::Auto]);
    let silence = prop::option::of(1..3u64).prop_map(|rows| {
        let kinds = vec![Kind::Emergency];
        rows.map(|max_loss_rows| OnSilence {
            after: Millis::mins(9),
            kinds,
            people: 1,
            max_loss_rows,
        })
    });
    let aliases = prop::collection::vec("[x-z]", 0..2);
    (people(), notify(), mode, 1..4u32, silence, 0..3u64, aliases).prop_map(
        |(people, notify, mode, count, on_silence, ms, aliases)| {
            let mut config = config(mode);
            if let Some(policy) = config.scopes.get_mut(&warm()) {
                (policy.people, policy.on_silence) = (count, on_silence);
            }
            if let Some(region) = config.regions.get_mut("us-east-1") {
                region.aliases = aliases;
            }
            let limits = Limits { detection: Millis(60_000 + ms), ..Limits::default() };
            ClusterConfig { people, notify, limits, ..config }
        },
    )
}

proptest! {
    #[test]
    fn edits_transform_a_config_and_their_inverses_revert_it(one in configs(), other in configs()) {
        let edits = one.edits_to(&other).unwrap();
        prop_assert_eq!(edits.is_empty(), one == other);
        let mut config = one.clone();
        for edit in &edits {
            prop_assert!(!edit.describe_changes().is_empty(), "every edit has a description: {:?}", edit);
            prop_assert_eq!(edit.apply(&mut config), Ok(()));
        }
        prop_assert_eq!(&config, &other);
        for edit in edits.iter().cloned().map(Edit::inverse) {
            prop_assert_eq!(edit.apply(&mut config), Ok(()));
        }
        prop_assert_eq!(&config, &one);
        for edit in edits.into_iter().map(Edit::inverse) {
            let second = edit.apply(&mut config);
            prop_assert!(second.is_err() && config == one, "an edit applies only to its expected old value");
        }
    }
}

#[test]
fn name_timing_node_id_and_primary_cannot_be_edited() {
    let config = config(Mode::Approve);
    let mut other = config.clone();
    other.name = "another".to_owned();
    other.timing.ttl = Millis::secs(20);
    other.regions.get_mut("us-west-2").unwrap().node = 9;
    let policy = other.scopes.get_mut(&warm()).unwrap();
    policy.primary = "us-west-2".into();
    policy.members.pop();
    other.people.clear();
    let found = config.edits_to(&other).unwrap_err();
    let places: Vec<&str> = found.iter().map(|line| line.split(": ").next().unwrap()).collect();
    let wanted = ["cluster", "profile", "regions.us-west-2", "scopes.warm/global.primary"];
    assert_eq!(places, wanted, "{found:#?}");
}

#[test]
fn timeline_lists_the_events_after_a_holder_is_lost() {
    let mut config = config(Mode::Approve);
    config.notify.drivers.insert("phone".into(), command_driver("/bin/page"));
    config.notify.ladder =
        vec![EscalationLevel { after: Millis::mins(5), ring: vec!["phone".into()] }];
    let text = |config: &ClusterConfig, scope: &str| {
        let moments = config.timeline(&scope.parse().unwrap()).unwrap();
        let lines = moments.iter().map(|m| format!("{} {} ({})", m.after, m.what, m.by));
        lines.collect::<Vec<_>>().join("\n")
    };
    assert_eq!(
        text(&config, "warm/global"),
        "9.4 s the holder, if it is alive, has stopped writing by its own clock (profile)\n\
         10 s its lease has expired: a worker in the same region can be granted the scope (profile)\n\
         60 s it counts as lost: the controller asks for 2 approvals (limits.detection)\n\
         300 s an emergency promotion becomes possible if a failover is refused (limits.emergency_age)\n\
         360 s phone is notified if the request is still waiting (notify.ladder)\n\
         30 min a region that is still cut off is critical (built in)\n\
         31 min the request expires, and is repeated while the cause lasts (limits.approval)"
    );
    assert!(text(&config, "warm/eu").contains("the scope cannot leave its region"));
    assert_eq!(config.timeline(&"cold/global".parse().unwrap()), None);
}
