use super::*;
use cryptorun_core::controller::directive::{Directive, Want};
use cryptorun_core::model::command::Renewed;
use cryptorun_core::model::config::{ClusterId, Limits};
use cryptorun_core::model::scope::Tier;
use cryptorun_core::model::session::SessionKey;
use cryptorun_core::model::users::{Grant, PeopleTable, Person};
use cryptorun_core::types::time::{LogTime, Profile, Timing, WallTime};
use cryptorun_platform::clock::ManualClock;
use cryptorun_platform::disk::SimDisk;
use cryptorun_platform::random::SeededRandom;
use cryptorun_platform::spawn::TokioSpawn;

const EAST: &str = "us-east-1";
const WEST: &str = "us-west-2";
const EU: &str = "eu-west-1";

fn warm() -> ScopeId {
    ScopeId::new(Tier::Warm, "global")
}

/// Returns an identity in the east region.
pub(crate) fn id(class: Class, name: &str) -> SpiffeId {
    SpiffeId::new("test.example", "trial", class, EAST, name).unwrap()
}

pub(crate) fn session() -> Arc<SessionState> {
    SessionState::new(Arc::new(ManualClock::new(WallTime(0))))
}

/// Returns a user table of readers, each optionally limited to one tier.
pub(crate) fn table(version: u64, readers: &[(&str, Option<Tier>)]) -> KnownPeople {
    let line = |(name, tier): &(&str, Option<Tier>)| {
        let grants = vec![Grant { role: Role::Reader, tier: *tier, region: None }];
        (OperatorId::from(*name), Person { grants })
    };
    let people = readers.iter().map(line).collect();
    KnownPeople { cluster: ClusterId(1), table: PeopleTable { version, people } }
}

pub(crate) fn directive(residency: Option<&str>) -> Directive {
    let residency = residency.map(RegionName::from);
    Directive { residency, cluster_version: 3, ..Directive::new(warm(), 1, Want::Idle) }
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
fn who_left_the_people_table_reads_nothing_from_the_next_answer_on() {
    let (session, ana) = (session(), id(Class::Person, "ana"));
    let access = access(&session, None);
    session.set_people(table(4, &[("ana", None), ("service:grafana", None)]));
    assert_eq!(access.reads(&ana, Some(&warm())), Ok(()));
    assert_eq!(access.reads(&id(Class::Service, "grafana"), None), Ok(()));
    assert!(
        access.reads(&id(Class::Service, "ana"), None).is_err(),
        "a service does not get the role of a user with its name"
    );

    session.set_people(table(5, &[("ben", None)]));
    assert!(access.reads(&ana, None).unwrap_err().to_string().contains("role reader"));
    session.set_people(table(4, &[("ana", None)]));
    assert!(access.reads(&ana, None).is_err(), "an older table changes nothing");
    for class in [Class::Worker, Class::Node] {
        assert_eq!(access.reads(&id(class, "1"), Some(&warm())), Ok(()), "{class:?}");
    }
}

#[test]
fn a_role_for_one_tier_shows_no_other() {
    let session = session();
    session.set_people(table(1, &[("ana", Some(Tier::Cold)), ("ben", Some(Tier::Warm))]));
    let access = access(&session, None);
    assert!(access.reads(&id(Class::Person, "ana"), Some(&warm())).is_err());
    assert_eq!(access.reads(&id(Class::Person, "ben"), Some(&warm())), Ok(()));
}

#[test]
fn a_worker_that_never_heard_the_cluster_shows_people_nothing_and_says_why() {
    let (session, ana) = (session(), id(Class::Person, "ana"));
    let access = access(&session, None);
    assert_eq!(access.reads(&ana, None), Err(Denied::Unheard(None)));
    assert!(session.in_trouble("nobody listens on h:7400".to_owned()));
    assert!(
        !session.in_trouble("nobody listens on h:7400".to_owned()),
        "the same error is reported once"
    );
    assert!(access.reads(&ana, None).unwrap_err().to_string().contains("nobody listens on h:7400"));
    // A node of an older release opens sessions but sends no user table.
    open_session(&session);
    assert_eq!(access.reads(&ana, None), Ok(()));
    assert_eq!(session.trouble(), None);
}

#[tokio::test(start_paused = true)]
async fn a_worker_that_starts_while_the_cluster_is_away_knows_who_may_read() {
    let disk = SimDisk::new();
    let platform = Platform {
        clock: Arc::new(ManualClock::new(WallTime(0))),
        random: Arc::new(SeededRandom::new(1)),
        spawn: Arc::new(TokioSpawn),
        disk: Arc::new(disk.clone()),
    };
    assert_eq!(kept(&disk).unwrap(), None);
    let (session, stop) = (session(), CancellationToken::new());
    let keeping = tokio::spawn(keep(platform, Arc::clone(&session), stop.clone()));
    tokio::task::yield_now().await;
    session.set_people(table(4, &[("ana", None)]));
    while kept(&disk).unwrap().is_none() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    stop.cancel();
    keeping.await.unwrap();
    assert_eq!(kept(&disk).unwrap(), Some(table(4, &[("ana", None)])));
}

#[test]
fn data_stays_where_the_cluster_or_worker_yaml_keeps_it() {
    // Each case: the cluster's residency, the residency in worker.yaml, and the regions that are served.
    for (told, own, shown) in [
        (None, None, &[EAST, WEST, EU][..]),
        (Some(EAST), None, &[EAST]),
        (None, Some(EAST), &[EAST]),
        (Some(EAST), Some(EAST), &[EAST]),
        (Some(EAST), Some(EU), &[]),
    ] {
        let session = session();
        let access = access(&session, own);
        assert!(access.leaves(&warm(), WEST).is_err(), "denied before the first directive");
        session.direct(vec![directive(told)]);
        let may = |region: &&str| access.leaves(&warm(), region).is_ok();
        let found: Vec<&str> = [EAST, WEST, EU].into_iter().filter(may).collect();
        assert_eq!(found, shown, "{told:?} {own:?}");
    }
}

#[test]
fn a_residency_that_the_cluster_contradicts_is_told() {
    let session = session();
    let access = access(&session, Some(EAST));
    session.set_people(table(1, &[]));
    for (told, contradicts) in [(Some(EAST), false), (Some(EU), true), (None, true)] {
        let rev = session.directive(&warm()).map_or(1, |known| known.rev + 1);
        session.direct(vec![Directive { rev, ..directive(told) }]);
        let said = access.contradictions();
        assert_eq!(said.len(), usize::from(contradicts), "{said:?}");
        assert!(said.iter().all(|said| said.contains("correct or remove `residency`")));
    }
}
