use super::*;
use crate::storage::fenced_log::fence::tests::Host;
use crate::testkit::fixtures::{self, directive, user_table};
use crate::testkit::{EAST, EU, WEST, warm};
use cryptorun_core::controller::directive::Directive;
use cryptorun_core::model::command::Renewed;
use cryptorun_core::model::config::{ClusterId, Limits};
use cryptorun_core::model::scope::Tier;
use cryptorun_core::model::session::SessionKey;
use cryptorun_core::types::time::{LogTime, Profile, Timing, WallTime};
use cryptorun_platform::clock::ManualClock;

pub(crate) fn session() -> Arc<SessionState> {
    SessionState::new(Arc::new(ManualClock::new(WallTime(0))))
}

fn id(class: IdentityClass, name: &str) -> Peer {
    Peer::named(([127, 0, 0, 1], 0).into(), fixtures::id(class, name))
}

fn access(session: &Arc<SessionState>, home: Option<&str>) -> Arc<Access> {
    let homes = home.map(|home| (warm(), RegionName::from(home))).into_iter().collect();
    Access::new(Arc::clone(session), EAST.into(), homes)
}

fn open_session(state: &SessionState) {
    let session = SessionKey { worker: "w".into(), boot: 1 };
    let (extended, withheld) = (Vec::new(), Vec::new());
    let (cluster, now) = (ClusterId(1), LogTime(0));
    let renewed = Renewed { cluster, session, seq: 0, now, extended, withheld };
    state.opened(&renewed, Timing::of(Profile::Wan), Limits::default());
}

#[test]
fn removed_user_is_denied_once_the_new_table_arrives() {
    let (session, ana) = (session(), id(IdentityClass::Person, "ana"));
    let access = access(&session, None);
    session.set_people(user_table(4, &[("ana", None), ("service:grafana", None)]));
    assert_eq!(access.check_read(&ana, Some(&warm())), Ok(()));
    assert_eq!(access.check_read(&id(IdentityClass::Service, "grafana"), None), Ok(()));
    let service = access.check_read(&id(IdentityClass::Service, "ana"), None);
    assert!(service.is_err(), "a service does not get the role of a user with its name");

    session.set_people(user_table(5, &[("ben", None)]));
    assert!(access.check_read(&ana, None).unwrap_err().to_string().contains("role reader"));
    session.set_people(user_table(4, &[("ana", None)]));
    assert!(access.check_read(&ana, None).is_err(), "an older table changes nothing");
    assert_eq!(access.check_read(&id(IdentityClass::Worker, "1"), Some(&warm())), Ok(()));
    assert!(matches!(
        access.check_read(&id(IdentityClass::Node, "1"), None),
        Err(Denied::NotAUser(_))
    ));
}

#[test]
fn role_for_one_tier_does_not_grant_other_tiers() {
    let session = session();
    session.set_people(user_table(1, &[("ana", Some(Tier::Cold)), ("ben", Some(Tier::Warm))]));
    let access = access(&session, None);
    assert!(access.check_read(&id(IdentityClass::Person, "ana"), Some(&warm())).is_err());
    assert_eq!(access.check_read(&id(IdentityClass::Person, "ben"), Some(&warm())), Ok(()));
}

#[test]
fn users_are_denied_with_a_reason_before_first_cluster_contact() {
    let (session, ana) = (session(), id(IdentityClass::Person, "ana"));
    let access = access(&session, None);
    assert_eq!(access.check_read(&ana, None), Err(Denied::NoUserTable(None)));
    let error = "nothing listens on h:7400";
    assert!(session.in_trouble(error.to_owned()));
    assert!(!session.in_trouble(error.to_owned()), "the same error is reported once");
    assert!(access.check_read(&ana, None).unwrap_err().to_string().contains(error));
    open_session(&session);
    assert_eq!(
        access.check_read(&ana, None),
        Err(Denied::NoUserTable(None)),
        "a session grants no role"
    );
    assert_eq!(session.trouble(), None);
}

#[tokio::test(start_paused = true)]
async fn user_table_is_saved_for_the_next_start() {
    let host = Host::new(EAST);
    let (platform, disk) = (host.platform(), host.disk);
    assert_eq!(load_user_table(&disk).unwrap(), None);
    let (session, stop) = (session(), CancellationToken::new());
    let keeping = tokio::spawn(persist_user_table(
        platform,
        TaskHealth::new(""),
        Arc::clone(&session),
        stop.clone(),
    ));
    tokio::task::yield_now().await;
    session.set_people(user_table(4, &[("ana", None)]));
    while load_user_table(&disk).unwrap().is_none() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    stop.cancel();
    keeping.await.unwrap();
    assert_eq!(load_user_table(&disk).unwrap(), Some(user_table(4, &[("ana", None)])));
}

#[test]
fn user_table_of_release_0_3_loads() {
    let disk = Host::new(EAST).disk;
    let saved =
        r#"{"cluster":"00000000000000000000000000000001","table":{"version":4,"people":{}}}"#;
    cryptorun_platform::disk::replace(&disk, USER_TABLE_FILE.as_ref(), saved.as_bytes()).unwrap();
    assert_eq!(load_user_table(&disk).unwrap(), Some(user_table(4, &[])));
}

#[test]
fn residencies_of_cluster_and_worker_yaml_both_apply() {
    // Each case lists the residency region set in the cluster, the one set in `worker.yaml`, and the regions to which
    // the data may be served.
    for (cluster_residency, own, served_regions) in [
        (None, None, &[EAST, WEST, EU][..]),
        (Some(EAST), None, &[EAST]),
        (None, Some(EAST), &[EAST]),
        (Some(EAST), Some(EAST), &[EAST]),
        (Some(EAST), Some(EU), &[]),
    ] {
        let session = session();
        let access = access(&session, own);
        let early = access.check_residency(&warm(), WEST);
        assert!(early.is_err(), "denied before the first directive");
        session.direct(vec![directive(cluster_residency)]);
        let may = |region: &&str| access.check_residency(&warm(), region).is_ok();
        let found: Vec<&str> = [EAST, WEST, EU].into_iter().filter(may).collect();
        assert_eq!(found, served_regions, "{cluster_residency:?} {own:?}");
    }
}

#[test]
fn residency_conflict_with_the_cluster_is_reported() {
    let session = session();
    let access = access(&session, Some(EAST));
    session.set_people(user_table(1, &[]));
    for (cluster_residency, contradicts) in [(Some(EAST), false), (Some(EU), true), (None, true)] {
        let rev = session.directive(&warm()).map_or(1, |known| known.rev + 1);
        session.direct(vec![Directive { rev, ..directive(cluster_residency) }]);
        let conflicts = access.residency_conflicts();
        assert_eq!(conflicts.len(), usize::from(contradicts), "{conflicts:?}");
        assert!(conflicts.iter().all(|it| it.contains("correct or remove `residency`")));
    }
}
