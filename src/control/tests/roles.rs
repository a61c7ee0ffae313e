//! Tests that each route admits exactly the roles that the route table names.

use super::examples;
use super::world::{EAST, World, caller, config, person, worker};
use crate::caller::{Caller, Exception, Permission};
use crate::problem::ApiResult;
use crate::routes::{ROUTES, route};
use cryptorun_core::model::report::WorkerReport;
use cryptorun_core::model::scope::Tier;
use cryptorun_core::model::users::{Actor, Grant, Person, Role};
use cryptorun_core::wire::{Accepted, AddMemberRequest, ClusterStatus, Problem};

/// Returns a valid body for a route, so that a parse error cannot hide the result of the role check.
fn body(path: &str) -> String {
    let hash = "0".repeat(64);
    match path {
        "/v1/sessions/{id}/renew" => {
            let report = serde_json::to_string(&WorkerReport::default());
            format!(r#"{{"cluster":"{:032x}","seq":1,"report":{}}}"#, 7, report.unwrap())
        }
        "/v1/cluster/init" => serde_json::to_string(&World::init_request()).unwrap(),
        "/v1/config/diff" => serde_json::to_string(&config()).unwrap(),
        "/v1/cluster/restore" => format!(r#"{{"backup":"{hash}","expect":3,"begin":[]}}"#),
        "/v1/cluster/restore/parts" => format!(r#"{{"backup":"{hash}","part":0}}"#),
        "/v1/cluster/restore/finish" => format!(r#"{{"backup":"{hash}","parts":1}}"#),
        _ => examples::body(path).map(|body| body.to_string()).unwrap_or_default(),
    }
}

fn example_path(path: &str) -> String {
    let part = |part: &str| match part.strip_prefix('{').and_then(|p| p.strip_suffix('}')) {
        Some(name) => examples::parameter(path, name).to_owned(),
        None => part.to_owned(),
    };
    let path = path.split('/').map(part).collect::<Vec<_>>().join("/");
    match path.as_str() {
        "/v1/explain" => "/v1/explain?tier=warm&target=us-west".to_owned(),
        "/v1/incident" => {
            "/v1/incident?since=2025-01-01T00:00:00Z&until=2025-01-01T01:00:00Z".to_owned()
        }
        "/v1/refusals" => "/v1/refusals?tier=warm".to_owned(),
        "/v1/journal" => "/v1/journal?scope=warm/global".to_owned(),
        "/v1/pauses" => "/v1/pauses?tier=warm".to_owned(),
        _ => path,
    }
}

fn is_permitted(who: &Caller, role: Option<Role>, need: Permission) -> bool {
    let worker = matches!(who.actor, Actor::Worker(_));
    let is_guest = who.spiffe.id == examples::parameter("", "guest");
    match need {
        Permission::Guest => is_guest,
        Permission::RoleOr(_, Exception::Guest) if is_guest => true,
        Permission::Any => true,
        // These requests are about a worker's session.
        Permission::Worker | Permission::AnyWorker | Permission::SessionOwner => worker,
        Permission::RoleOrWorker(least) | Permission::RoleOr(least, Exception::Worker) => {
            worker || role.is_some_and(|role| role.includes(least))
        }
        // No user is suspended, and the example of a rule change needs an admin.
        Permission::Role(least) | Permission::RoleOr(least, _) => {
            role.is_some_and(|role| role.includes(least))
        }
    }
}

#[tokio::test(start_paused = true)]
async fn every_route_admits_exactly_its_required_role() {
    let callers: [(Caller, Option<Role>); 10] = [
        (person("stranger"), None),
        (person("oncall"), Some(Role::Reader)),
        (person("ana"), Some(Role::Approver)),
        (person("eve"), Some(Role::Admin)),
        (worker(EAST), None),
        (caller("service", EAST, "grafana"), Some(Role::Reader)),
        // A service does not get the roles of a user with the same name.
        (caller("service", EAST, "eve"), None),
        (caller("service", EAST, examples::parameter("", "guest")), None),
        (caller("service", EAST, "invitation-other"), None),
        (caller("node", EAST, "n2"), None),
    ];
    for (who, role) in callers {
        for route in ROUTES {
            // Skip the user `oncall`, whose approver role covers only moves of warm scopes to us-west-2.
            if who.spiffe.id == "oncall"
                && matches!(route.permission, Permission::Role(least) if least > Role::Reader)
            {
                continue;
            }
            let world = World::initialized().await;
            let path = example_path(route.path);
            let response =
                world.send(&who, &route.method.to_uppercase(), &path, &body(route.path)).await;
            let (status, usual) = (response.status(), is_permitted(&who, role, route.permission));
            // The state machine refuses an approver's invitation, unless it is for a recovery.
            let is_left_to_admins = route.path == "/v1/invitations" && role != Some(Role::Admin);
            let permitted =
                bootstrap_route_access(&who, route.path).unwrap_or(usual && !is_left_to_admins);
            let request = format!("{} {path} as {}", route.method, who.spiffe);
            assert_eq!(status != 403, permitted, "{request} gave {status}");
            assert_ne!(status, 405, "{} {path} is not routed", route.method);
        }
    }
}

/// Returns whether an init or restore route admits the caller, or `None` for other routes. On this initialized cluster,
/// init and restore fail with a conflict before any role check, and the later restore steps admit any user.
fn bootstrap_route_access(who: &Caller, path: &str) -> Option<bool> {
    match path {
        "/v1/cluster/init" | "/v1/cluster/restore" => Some(true),
        path if path.starts_with("/v1/cluster/restore/") => {
            Some(matches!(who.actor, Actor::Person(_)))
        }
        _ => None,
    }
}

#[tokio::test(start_paused = true)]
async fn limited_role_covers_only_its_tier_and_target() {
    let world = World::initialized().await;
    let ask = |to: &str| format!(r#"{{"tier":"warm","to":"{to}","dry_run":false,"reason":"x"}}"#);
    let (status, problem) =
        world.post::<Problem>("oncall", "/v1/promotions", &ask("eu-west")).await;
    assert_eq!((status, problem.name()), (403, "not_allowed"));
    let (status, _) =
        world.post::<serde_json::Value>("oncall", "/v1/promotions", &ask("us-west")).await;
    assert_ne!(status, 403);
}

#[tokio::test(start_paused = true)]
async fn only_an_admin_of_the_submitted_configuration_may_initialize() {
    let world = World::empty();
    let body = serde_json::to_string(&World::init_request()).unwrap();
    let (status, _) = world.post::<Problem>("ana", "/v1/cluster/init", &body).await;
    assert_eq!(status, 403);
    // Before initialization, any user may read the empty cluster status.
    let (status, cluster): (u16, ClusterStatus) =
        world.json(&person("ana"), "GET", "/v1/cluster", "").await;
    assert_eq!((status, cluster.id), (200, None));
}

#[tokio::test(start_paused = true)]
async fn uninitialized_node_responds_not_ready() {
    let world = World::empty();
    let pause = body("/v1/pauses");
    for (who, method, path, body) in [
        (person("ana"), "POST", "/v1/pauses", pause.as_str()),
        (person("stranger"), "POST", "/v1/pauses", pause.as_str()),
        (person("eve"), "POST", "/v1/promotions", r#"{"tier":"warm","to":"us-west"}"#),
        (person("eve"), "GET", "/v1/explain?tier=warm&target=us-west", ""),
        (worker(EAST), "GET", "/v1/scopes/warm/global?consistency=stale", ""),
    ] {
        let (status, problem): (u16, Problem) = world.json(&who, method, path, body).await;
        let kind = problem.name();
        assert_eq!((status, kind), (503, "not_ready"), "{method} {path} by {}", who.spiffe);
    }
}

/// Returns a cluster in which ben's admin grants are limited to one target region or one tier.
async fn with_a_limited_admin() -> World {
    let mut world = World::empty();
    let grant = |tier, region: Option<&str>| {
        let region = region.map(Into::into);
        Grant { role: Role::Admin, tier, region }
    };
    let grants = vec![grant(None, Some("us-west-2")), grant(Some(Tier::Warm), None)];
    world.config.people.insert("ben".into(), Person { grants });
    world.initialize().await;
    world
}

#[tokio::test(start_paused = true)]
async fn limited_admin_cannot_use_cluster_wide_routes() {
    let world = with_a_limited_admin().await;
    let ben = person("ben");
    let cluster_wide = ROUTES.iter().filter(|route| route.is_cluster_wide);
    let mut checked = 0;
    for route in cluster_wide.chain([route("post", "/v1/notify/test")]) {
        let (method, path) = (route.method.to_uppercase(), example_path(route.path));
        let body = if route.path == "/v1/notify/test" { "{}".to_owned() } else { body(route.path) };
        let (status, problem): (u16, Problem) = world.json(&ben, &method, &path, &body).await;
        let kind = problem.name();
        assert_eq!((status, kind), (403, "not_allowed"), "{method} {path}");
        checked += 1;
    }
    assert!(checked > 10, "{checked}");
    assert!(world.sent_notices().is_empty(), "a notification was sent");
}

#[tokio::test(start_paused = true)]
async fn membership_change_is_validated_before_raft_is_changed() {
    let world = with_a_limited_admin().await;
    let address = |region: &str| AddMemberRequest {
        node: 4,
        region: region.to_owned(),
        raft: "10.0.0.9:7401".to_owned(),
        api: "10.0.0.9:7400".to_owned(),
        replaces: None,
    };
    let ben = person("ben");
    let not_allowed = |answer: ApiResult<Accepted>| match answer {
        Err(error) => assert_eq!(error.kind(), "not_allowed", "{error}"),
        Ok(done) => panic!("{done:?}"),
    };
    not_allowed(world.service.remove_member(&ben, 1).await);
    not_allowed(world.service.add_member(&ben, address("us-west-2")).await);
    let taken = AddMemberRequest { node: 2, ..address("eu-west-1") };
    let refused = world.service.add_member(&person("eve"), taken).await.unwrap_err();
    assert!(refused.to_string().contains("belongs to us-west-2"), "{refused}");
    let further = world.service.remove_member(&person("eve"), 1).await.unwrap_err();
    assert_eq!(further.kind(), "conflict", "{further}");
}

#[tokio::test(start_paused = true)]
async fn region_limited_role_cannot_pause_or_merge_forks() {
    let world = World::initialized().await;
    for path in ["/v1/reconciliations", "/v1/pauses"] {
        // The user `oncall` may approve only moves of warm scopes to us-west-2.
        let (status, _) = world.post::<Problem>("oncall", path, &body(path)).await;
        assert_eq!(status, 403, "{path}");
    }
}
