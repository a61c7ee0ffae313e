//! Tests of reading and changing the configuration through the API.

use super::sessions::{open_request, renewal};
use super::world::{EAST, World, driver, person, worker};
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::model::config::edit::Edit;
use cryptorun_core::model::config::market::{Assignment, Listing};
use cryptorun_core::model::notify::Way;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::model::universe::UniverseRule;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{Accepted, Problem, RuleAsked, RuleRequest, UniverseStatus};

async fn config(world: &World) -> ClusterConfig {
    world.get("oncall", "/v1/config").await
}

fn config_change_body(was: &ClusterConfig, change: impl FnOnce(&mut ClusterConfig)) -> String {
    let mut becomes = was.clone();
    change(&mut becomes);
    let change = RuleAsked::Configuration { edits: was.edits_to(&becomes).unwrap() };
    let reason = Some("shorter nights".to_owned());
    serde_json::to_string(&RuleRequest { change, reason }).unwrap()
}

#[tokio::test(start_paused = true)]
async fn limit_change_is_validated_and_needs_two_users() {
    let world = World::initialized().await;
    let was = config(&world).await;
    let wrong = config_change_body(&was, |config| config.limits.detection = Millis::secs(1));
    let (status, problem) = world.post::<Problem>("eve", "/v1/rules", &wrong).await;
    assert_eq!(status, 400);
    assert!(problem.detail.contains("limits.detection: '1s': must be at least"), "{problem:?}");

    let right = config_change_body(&was, |config| config.limits.detection = Millis::secs(30));
    let (status, asked) = world.post::<Accepted>("eve", "/v1/rules", &right).await;
    let Outcome::Rule { id, people_missing: 1 } = asked.outcome else { panic!("{asked:?}") };
    assert_eq!((status, config(&world).await), (200, was.clone()));
    let path = format!("/v1/rules/{id}/approve");
    let (status, _) = world.post::<Accepted>("ana", &path, "").await;
    let now = config(&world).await;
    assert_eq!((status, now.version), (200, was.version + 1));
    assert_eq!(now.limits.detection, Millis::secs(30));
}

fn with_pager(config: &mut ClusterConfig, url: &str) {
    config.notify.drivers.insert("pager".into(), driver(Way::Webhook { url: url.to_owned() }));
}

#[tokio::test(start_paused = true)]
async fn secrets_are_redacted_and_compared_only_for_admins() {
    let world = World::initialized().await;
    let asked = config_change_body(&config(&world).await, |config| {
        with_pager(config, "https://hooks.example/s3cret");
    });
    let (_, asked) = world.post::<Accepted>("eve", "/v1/rules", &asked).await;
    let Outcome::Rule { id, .. } = asked.outcome else { panic!("{asked:?}") };
    let path = format!("/v1/rules/{id}/approve");
    let (status, _) = world.post::<Accepted>("ana", &path, "").await;
    assert_eq!(status, 200);

    for (who, url, changes) in [
        ("eve", "https://hooks.example/s3cret", 0),
        ("eve", "https://hooks.example/0ther", 1),
        ("oncall", "https://hooks.example/0ther", 0),
        ("oncall", "https://other.example/0ther", 1),
    ] {
        let shown: ClusterConfig = world.get(who, "/v1/config").await;
        let text = serde_json::to_string(&shown).unwrap();
        assert!(text.contains("https://hooks.example/***") && !text.contains("s3cret"), "{text}");
        let mut wanted = shown;
        with_pager(&mut wanted, url);
        let wanted = serde_json::to_string(&wanted).unwrap();
        let (status, edits) = world.post::<Vec<Edit>>(who, "/v1/config/diff", &wanted).await;
        assert_eq!((status, edits.len()), (200, changes), "{who} {url}: {edits:?}");
        let text = serde_json::to_string(&edits).unwrap();
        assert!(!text.contains("s3cret") && !text.contains("0ther"), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn assignment_with_a_rule_is_announced_in_renewals_and_downloaded() {
    let world = World::initialized().await;
    let warm: ScopeId = "warm/global".parse().unwrap();
    let asked = config_change_body(&config(&world).await, |config| {
        let rule =
            UniverseRule { patterns: ["*/USD".parse().unwrap()].into(), ..Default::default() };
        let venues = ["okx".to_owned()].into();
        let listing = Listing { venues, rule: Some(rule), ..Listing::default() };
        config.market.scopes.insert(warm.clone(), listing);
    });
    let (_, asked) = world.post::<Accepted>("eve", "/v1/rules", &asked).await;
    let Outcome::Rule { id, .. } = asked.outcome else { panic!("{asked:?}") };
    world.post::<Accepted>("ana", &format!("/v1/rules/{id}/approve"), "").await;

    let opened = world.service.open_session(&worker(EAST), open_request()).await.unwrap();
    let renew = renewal(opened.renewed.cluster, 1);
    let renewed = world.renew(&worker(EAST), &opened.renewed.session, renew).await.unwrap();
    assert_eq!((opened.assignment, renewed.assignment), (None, None));
    let (_, assignment): (u16, Assignment) =
        world.json(&worker(EAST), "GET", "/v1/assignment", "").await;
    let version = Some(assignment.full_version());
    assert_eq!((opened.assignment_version, renewed.assignment_version), (version, version));
    assert!(assignment.task(&warm, "okx").is_some());

    let status: UniverseStatus = world.get("oncall", "/v1/universe?scope=warm/global&at=30d").await;
    assert_eq!((status.rules.len(), status.rules[0].evaluated, status.rows.len()), (1, false, 0));
    for (query, expected) in
        [("scope=warm/none", 404), ("at=soon", 400), ("at=1h&history=true", 400)]
    {
        let path = format!("/v1/universe?{query}");
        let (status, _): (u16, Problem) = world.json(&person("oncall"), "GET", &path, "").await;
        assert_eq!(status, expected, "{query}");
    }
}
