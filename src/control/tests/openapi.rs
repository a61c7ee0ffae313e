//! Generates `docs/openapi.json` from the route table and the API types, and checks that the file is current.
//!
//! Schemas come from the types (the feature `openapi`), and [`route_schema`] lists each route's request and response. To
//! regenerate the file: `CRYPTORUN_WRITE_OPENAPI=1 .ci/full openapi`.

use super::examples;
use crate::caller::{Exception, Permission};
use crate::routes::{ROUTES, Route};
use cryptorun_core::model::audit::{Proof, Signed};
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::model::config::edit::Edit;
use cryptorun_core::model::config::market::Assignment;
use cryptorun_core::model::data_act::DataAct;
use cryptorun_core::model::enrollment::{Invitation, Invite, Join};
use cryptorun_core::model::reconcile::Reconciliation;
use cryptorun_core::model::record::{Request, Review};
use cryptorun_core::model::trade_comparison::ComparedTrades;
use cryptorun_core::model::universe::UniverseChange;
use cryptorun_core::wire;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use utoipa::ToSchema;
use utoipa::openapi::RefOr;
use utoipa::openapi::schema::Schema;

/// `POST` routes that take no idempotency key, because they change no cluster settings.
const READ_ONLY_POSTS: [&str; 3] = ["/v1/simulations", "/v1/notify/test", "/v1/config/diff"];

/// The schemas collected so far, by name.
type Schemas = Vec<(String, RefOr<Schema>)>;

/// Adds a type's schema to the collected ones, and returns a reference to it.
type AddSchema = fn(&mut Schemas) -> Value;

/// A query parameter's name, whether it is required, and its description.
type QueryParameter = (&'static str, bool, &'static str);

/// A route's query parameters, request body and response.
struct RouteSchema {
    query: &'static [QueryParameter],
    body: Option<AddSchema>,
    response: AddSchema,
    status: &'static str,
}

impl RouteSchema {
    fn with_query(self, query: &'static [QueryParameter]) -> Self {
        Self { query, ..self }
    }
}

/// Adds the schema of `T` to `schemas`, and returns a `$ref` to it.
fn add_schema<T: ToSchema>(schemas: &mut Schemas) -> Value {
    let name = T::name().into_owned();
    if !schemas.iter().any(|(known, _)| *known == name) {
        schemas.push((name.clone(), T::schema()));
        T::schemas(schemas);
    }
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

fn list<T: ToSchema>(schemas: &mut Schemas) -> Value {
    json!({ "type": "array", "items": add_schema::<T>(schemas) })
}

fn events(_: &mut Schemas) -> Value {
    json!({ "type": "string", "description": "server-sent events" })
}

fn any_object(_: &mut Schemas) -> Value {
    json!({ "type": "object" })
}

fn dry_run_or_accepted(schemas: &mut Schemas) -> Value {
    json!({ "oneOf": [add_schema::<wire::DryRun>(schemas), add_schema::<wire::Accepted>(schemas)] })
}

const READ_PARAMETERS: &[QueryParameter] = &[
    ("consistency", false, "`linearizable` (default), `lease` or `stale`"),
    ("wait_index", false, "wait until this node has applied this log index"),
];
const EXPLAIN_PARAMETERS: &[QueryParameter] = &[
    ("tier", true, "`hot`, `warm` or `cold`"),
    ("group", false, "default: `global`"),
    ("target", true, "a region, by name or alias"),
    ("consistency", false, "`linearizable` (default), `lease` or `stale`"),
    ("wait_index", false, "wait until this node has applied this log index"),
];
const UNIVERSE_PARAMETERS: &[QueryParameter] = &[
    ("scope", false, "such as `warm/global`; default: all"),
    ("at", false, "a time, a date or an age such as `30d`; default: now"),
    ("history", false, "`true` for every span, instead of those of one time"),
    READ_PARAMETERS[0],
    READ_PARAMETERS[1],
];
const DRAIN_PARAMETERS: &[QueryParameter] = &[
    ("for_ms", false, "check whether a drain of this many milliseconds would be refused"),
    READ_PARAMETERS[0],
    READ_PARAMETERS[1],
];
const STATEMENT_PARAMETERS: &[QueryParameter] = &[
    ("purpose", false, "`approve` (default), `break_glass` or `review`"),
    READ_PARAMETERS[0],
    READ_PARAMETERS[1],
];
const REFUSALS_PARAMETERS: &[QueryParameter] = &[
    ("tier", true, "`hot`, `warm` or `cold`"),
    ("group", false, "default: `global`"),
    ("since", false, "as `2025-01-01T00:00:00Z`; default: one day before `until`"),
    ("until", false, "the end of the window; default: now"),
    ("consistency", false, "`linearizable` (default), `lease` or `stale`"),
];
const WINDOW_PARAMETERS: &[QueryParameter] = &[
    ("since", true, "the earliest time, as `2025-01-01T00:00:00Z`"),
    ("until", true, "the latest time"),
    ("consistency", false, "`linearizable` (default), `lease` or `stale`"),
];
const RENEW_PARAMETERS: &[QueryParameter] = &[
    ("directed", false, "`directed` from the previous response; unchanged directives are omitted"),
    ("people", false, "the version of `people` from the previous response"),
    ("venues", false, "the current time according to a worker's venues, in ms since 1970"),
];
const SCOPE: &[QueryParameter] =
    &[("tier", true, "`hot`, `warm` or `cold`"), ("group", false, "default: `global`")];
const WATCH_PARAMETERS: &[QueryParameter] = &[(
    "watch_from",
    false,
    "resume after this index; without it, the stream starts with the full state",
)];
const JOURNAL_PARAMETERS: &[QueryParameter] = &[
    ("scope", true, "such as `warm/global`"),
    ("region", false, "the sink's region; default: this node's"),
];
const BACKUP: &[QueryParameter] =
    &[("alone", false, "back up this node alone, including uncommitted entries; needs no quorum")];
const AUDIT_PARAMETERS: &[QueryParameter] = &[
    ("from", false, "the first sequence number; default: the newest page"),
    ("limit", false, "the page size, at most 1000"),
    ("by", false, "filter by actor: `ana`, `worker w1`, `the controller`"),
    ("about", false, "filter by subject or mention: `P-7`, `warm/global`"),
    ("search", false, "words that must all occur in the entry, in any case; at most 200 bytes"),
    ("since", false, "the earliest time, as `2025-01-01T00:00:00Z`"),
    ("until", false, "the latest time"),
    ("consistency", false, "`linearizable` (default), `lease` or `stale`"),
    ("consistency", false, "`linearizable` (default), `lease` or `stale`"),
];

fn route_schema(method: &str, path: &str) -> Option<RouteSchema> {
    let read =
        |response| RouteSchema { query: READ_PARAMETERS, body: None, response, status: "200" };
    let no_body = || read(add_schema::<wire::Accepted>).with_query(&[]);
    let change = |body: AddSchema| RouteSchema { body: Some(body), ..no_body() };
    let exchange = |body: AddSchema, response| RouteSchema { response, ..change(body) };
    Some(match (method, path) {
        ("get", "/v1/status") => read(add_schema::<wire::Status>),
        ("get", "/v1/scopes") => read(list::<wire::ScopeStatus>),
        ("get", "/v1/scopes/{tier}/{group}") => read(add_schema::<wire::ScopeStatus>),
        ("get", "/v1/universe") => {
            read(add_schema::<wire::UniverseStatus>).with_query(UNIVERSE_PARAMETERS)
        }
        ("get", "/v1/assignment") => read(add_schema::<Assignment>).with_query(&[]),
        ("post", "/v1/sessions/{id}/universe") => change(add_schema::<UniverseChange>),
        ("get", "/v1/regions") => read(list::<wire::RegionStatus>),
        ("get", "/v1/regions/{region}/drain") => {
            read(add_schema::<wire::DrainStatus>).with_query(DRAIN_PARAMETERS)
        }
        ("post", "/v1/regions/{region}/drain") => change(add_schema::<wire::DrainRequest>),
        ("delete", "/v1/regions/{region}/drain") => no_body(),
        ("get", "/v1/regions/{region}/failover") => read(add_schema::<wire::RegionFailover>),
        ("post", "/v1/regions/{region}/failover") => {
            change(add_schema::<wire::RegionFailoverRequest>)
        }
        ("get", "/v1/sessions") => read(list::<wire::SessionStatus>),
        ("post", "/v1/sessions") => {
            exchange(add_schema::<wire::OpenSessionRequest>, add_schema::<wire::SessionOpened>)
        }
        ("post", "/v1/sessions/{id}/renew") => {
            exchange(add_schema::<wire::RenewRequest>, add_schema::<wire::RenewAnswer>)
                .with_query(RENEW_PARAMETERS)
        }
        ("post", "/v1/sessions/{id}/comparisons") => change(add_schema::<ComparedTrades>),
        ("post", "/v1/roster/workers") => exchange(
            add_schema::<cryptorun_core::model::worker_key::TlsKeyProof>,
            add_schema::<wire::Accepted>,
        ),
        ("post", "/v1/sessions/{id}/acts") => change(add_schema::<DataAct>),
        ("post", "/v1/sessions/{id}/release") => change(add_schema::<wire::ReleaseRequest>),
        ("post", "/v1/sessions/{id}/handover") => change(add_schema::<wire::HandoverRequest>),
        ("delete", "/v1/sessions/{id}") => no_body(),
        ("get", "/v1/sessions/{id}/directives") => read(events).with_query(&[]),
        ("get", "/v1/leases") => read(events).with_query(WATCH_PARAMETERS),
        ("post", "/v1/promotions") => {
            exchange(add_schema::<wire::PromotionRequest>, dry_run_or_accepted)
        }
        ("get", "/v1/promotions") => read(list::<wire::PromotionStatus>),
        ("get", "/v1/promotions/{id}") => read(add_schema::<wire::PromotionStatus>),
        (
            "post",
            "/v1/promotions/{id}/approve"
            | "/v1/promotions/{id}/deny"
            | "/v1/promotions/{id}/cancel"
            | "/v1/promotions/{id}/break-glass"
            | "/v1/promotions/{id}/review"
            | "/v1/reviews/{id}/claim"
            | "/v1/reviews/{id}/decide"
            | "/v1/rules/{id}/approve"
            | "/v1/rules/{id}/deny"
            | "/v1/rules/{id}/cancel",
        ) => change(add_schema::<wire::ReasonRequest>),
        ("post", "/v1/pauses") => change(add_schema::<wire::PauseRequest>),
        ("delete", "/v1/pauses") => no_body().with_query(SCOPE),
        ("post", "/v1/simulations") => {
            exchange(add_schema::<wire::SimulationRequest>, add_schema::<wire::Simulation>)
        }
        ("get", "/v1/incident") => read(add_schema::<wire::Incident>).with_query(WINDOW_PARAMETERS),
        ("get", "/v1/requests/{key}") => read(add_schema::<Request>),
        ("get", "/v1/refusals") => {
            read(add_schema::<wire::Refusals>).with_query(REFUSALS_PARAMETERS)
        }
        ("get", "/v1/explain") => {
            read(add_schema::<wire::Explanation>).with_query(EXPLAIN_PARAMETERS)
        }
        ("get", "/v1/notify") => read(add_schema::<wire::NotifyStatus>),
        ("post", "/v1/notify/test") => {
            exchange(add_schema::<wire::NotifyTestRequest>, list::<wire::DriverTried>)
        }
        ("get", "/v1/audit") => read(add_schema::<wire::AuditPage>).with_query(AUDIT_PARAMETERS),
        ("get", "/v1/audit/verify") => read(add_schema::<wire::AuditVerdict>),
        ("get", "/v1/audit/checkpoint") => read(add_schema::<Signed>),
        ("get", "/v1/audit/{seq}/proof") => read(add_schema::<Proof>),
        ("get", "/v1/journal") => RouteSchema {
            query: JOURNAL_PARAMETERS,
            body: None,
            response: add_schema::<wire::Problem>,
            status: "307",
        },
        ("get", "/v1/cluster") => read(add_schema::<wire::ClusterStatus>),
        ("post", "/v1/cluster/init") => change(add_schema::<wire::InitRequest>),
        ("post", "/v1/cluster/transfer-leader") => change(add_schema::<wire::TransferRequest>),
        ("post", "/v1/cluster/members") => change(add_schema::<wire::AddMemberRequest>),
        ("delete", "/v1/cluster/members/{node}") => no_body(),
        ("get", "/v1/cluster/node") => read(add_schema::<wire::NodeStatus>).with_query(&[]),
        ("get", "/v1/cluster/certs") => read(list::<wire::NodeCredentials>).with_query(&[]),
        ("get", "/v1/certs") => read(add_schema::<wire::Credentials>).with_query(&[]),
        ("get", "/v1/cluster/nodes") => read(list::<wire::NodeSeen>).with_query(&[]),
        ("post", "/v1/cluster/snapshot") => no_body(),
        ("post", "/v1/cluster/preference") => change(add_schema::<wire::PreferenceRequest>),
        ("get", "/v1/cluster/backup") => read(add_schema::<wire::Backup>).with_query(BACKUP),
        ("post", "/v1/cluster/restore") => change(add_schema::<wire::RestoreRequest>),
        ("post", "/v1/cluster/restore/parts") => change(add_schema::<wire::RestorePartRequest>),
        ("post", "/v1/cluster/restore/finish") => change(add_schema::<wire::RestoreFinishRequest>),
        ("get", "/v1/reviews") => read(list::<Review>),
        ("get", "/v1/reconciliations") => read(list::<Reconciliation>),
        ("post", "/v1/reconciliations") => change(add_schema::<wire::ReconcileRequest>),
        ("get", "/v1/config") => read(add_schema::<ClusterConfig>),
        ("post", "/v1/config/diff") => exchange(add_schema::<ClusterConfig>, list::<Edit>),
        ("get", "/v1/rules") => read(list::<wire::RuleStatus>),
        ("get", "/v1/rules/{id}") => read(add_schema::<wire::RuleStatus>),
        ("post", "/v1/rules") => change(add_schema::<wire::RuleRequest>),
        ("get", "/v1/roster") => read(add_schema::<wire::RosterStatus>),
        ("post", "/v1/roster/keys") => change(add_schema::<wire::OfferKeyRequest>),
        ("post", "/v1/roster/entries") => change(add_schema::<wire::OfferRosterRequest>),
        ("get", "/v1/statements") => read(list::<wire::StatementStatus>),
        ("get", "/v1/statements/{id}") => {
            read(add_schema::<wire::StatementStatus>).with_query(STATEMENT_PARAMETERS)
        }
        ("post", "/v1/statements/{id}/signatures") => change(add_schema::<wire::SignRequest>),
        ("post", "/v1/invitations") => change(add_schema::<Invite>),
        ("get", "/v1/invitations/{guest}") => read(add_schema::<Invitation>),
        ("post", "/v1/invitations/{guest}/join") => change(add_schema::<Join>),
        ("post", "/v1/invitations/{guest}/certificate") => {
            change(add_schema::<wire::CertificateDelivery>)
        }
        ("get", "/v1/whoami") => read(add_schema::<wire::WhoAmI>),
        ("get", "/v1/openapi.json") => read(any_object).with_query(&[]),
        _ => return None,
    })
}

fn build() -> Value {
    let mut schemas = Schemas::new();
    let mut paths: Map<String, Value> = Map::new();
    let problem = add_schema::<wire::Problem>(&mut schemas);
    add_schema::<wire::LeaseEvent>(&mut schemas);
    for route in ROUTES {
        let Some(route_schema) = route_schema(route.method, route.path) else { continue };
        let item = paths.entry(route.path.to_owned()).or_insert_with(|| json!({}));
        item[route.method] = operation(route, &route_schema, &problem, &mut schemas);
    }
    schemas.sort_by(|(a, _), (b, _)| a.cmp(b));
    schemas.dedup_by(|(a, _), (b, _)| a == b);
    let schemas: Map<String, Value> = schemas
        .into_iter()
        .map(|(name, schema)| (name, serde_json::to_value(schema).unwrap_or_default()))
        .collect();
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "cryptorun admin API",
            "version": "1",
            "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
            "description": "Manages leases, promotions and cluster membership. It requires mutual TLS; the certificate's \
                SPIFFE id is the identity.",
        },
        "paths": paths,
        "components": { "schemas": schemas },
    })
}

fn operation(
    route: &Route,
    route_schema: &RouteSchema,
    problem: &Value,
    schemas: &mut Schemas,
) -> Value {
    let need = match route.permission {
        Permission::Any => "any certificate of this cluster".to_owned(),
        Permission::Role(role) => format!("role {role}"),
        Permission::RoleOrWorker(role) => {
            format!("role {role}, a worker, or a service with an application scope")
        }
        Permission::SessionOwner => "a worker or a service, for its own session".to_owned(),
        Permission::Worker if route.path.starts_with("/v1/sessions/") => {
            "a worker, for its own session".to_owned()
        }
        Permission::Worker => "a worker".to_owned(),
        Permission::AnyWorker => "a worker, even one that the roster does not list".to_owned(),
        Permission::Guest => "the invitation's certificate".to_owned(),
        Permission::RoleOr(role, Exception::Worker) => format!("role {role}, or a worker"),
        Permission::RoleOr(role, Exception::Guest) => {
            format!("role {role}, or the invitation's certificate")
        }
        Permission::RoleOr(role, Exception::SuspendedUser) => {
            format!("role {role}, or a suspended user for the end of that suspension")
        }
        Permission::RoleOr(role, Exception::Approver) => {
            format!("role {role}, or role approver for the caller's own keys and for a recovery")
        }
    };
    let mut parameters: Vec<Value> = route
        .path
        .split('/')
        .filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'))
        .map(|name| {
            json!({
                "name": name, "in": "path", "required": true, "schema": { "type": "string" },
                "example": examples::parameter(route.path, name),
            })
        })
        .collect();
    parameters.extend(route_schema.query.iter().map(|(name, required, what)| {
        let kind = match *name {
            "wait_index" | "watch_from" | "from" | "limit" | "directed" | "people" | "venues"
            | "for_ms" => "integer",
            _ => "string",
        };
        json!({
            "name": name, "in": "query", "required": required, "description": what,
            "schema": { "type": kind },
        })
    }));
    let mutates = route.method != "get"
        && !matches!(
            route.permission,
            Permission::Worker | Permission::AnyWorker | Permission::SessionOwner
        );
    if mutates && !READ_ONLY_POSTS.contains(&route.path) {
        parameters.push(json!({
            "name": "Idempotency-Key", "in": "header", "required": false,
            "description": "makes a retry safe; the same key with another body is refused (422)",
            "schema": { "type": "string", "maxLength": 128 },
        }));
    }
    let streams = route.path.ends_with("/directives") || route.path == "/v1/leases";
    let media = match route_schema.status {
        "307" => "application/problem+json",
        _ if streams => "text/event-stream",
        _ => "application/json",
    };
    let answer = (route_schema.response)(schemas);
    let mut operation = json!({
        "operationId": operation_id(route),
        "summary": route.summary,
        "description": format!("Needs {need}."),
        "parameters": parameters,
        "responses": {
            route_schema.status: { "description": "success", "content": { media: { "schema": answer } } },
            "default": {
                "description": "failure, or an unknown outcome",
                "content": { "application/problem+json": { "schema": problem } },
            },
        },
    });
    if route.path == "/v1/promotions" && route.method == "post" {
        let content = json!({ "application/json": { "schema": dry_run_or_accepted(schemas) } });
        operation["responses"]["202"] = json!({ "description": "requested", "content": content });
    }
    if let Some(body) = route_schema.body {
        let mut content = json!({ "application/json": { "schema": body(schemas) } });
        if let Some(example) = examples::body(route.path) {
            content["application/json"]["example"] = example;
        }
        operation["requestBody"] = json!({ "required": true, "content": content });
    }
    operation
}

/// Returns an id such as `post_promotions_id_approve`.
fn operation_id(route: &Route) -> String {
    let words = route.path.split(['/', '-', '.']).filter(|part| !part.is_empty() && *part != "v1");
    let words: Vec<&str> = words.map(|word| word.trim_matches(['{', '}'])).collect();
    format!("{}_{}", route.method, words.join("_"))
}

#[test]
fn every_route_and_every_reference_has_a_schema() {
    for route in ROUTES {
        assert!(
            route_schema(route.method, route.path).is_some(),
            "{} {}",
            route.method,
            route.path
        );
    }
    let document = build();
    let known: BTreeSet<&String> =
        document["components"]["schemas"].as_object().unwrap().keys().collect();
    let text = document.to_string();
    for part in text.split("\"#/components/schemas/").skip(1) {
        let name = part.split('"').next().unwrap();
        assert!(known.contains(&name.to_owned()), "{name} is referred to and not there");
    }
    let ids: Vec<String> = ROUTES.iter().map(operation_id).collect();
    assert_eq!(ids.iter().collect::<BTreeSet<_>>().len(), ids.len());
}

#[test]
fn served_openapi_document_matches_the_generated_one() {
    let made = serde_json::to_string_pretty(&build()).unwrap() + "\n";
    if std::env::var_os("CRYPTORUN_WRITE_OPENAPI").is_some() {
        let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/openapi.json");
        std::fs::write(&path, &made).unwrap();
    }
    assert!(made == crate::http::OPENAPI, "docs/openapi.json is not what this code serves");
}
