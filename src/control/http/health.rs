//! Health checks for load balancers, and metrics. Served over plain HTTP on their own port, and over mutual TLS.
//!
//! Responses use only this node's state, so an isolated node still responds immediately. Status 200 means yes, 503
//! means no, and the body gives the cause. The plain port is unauthenticated, so responses contain no user names,
//! request reasons or data positions.

use crate::http::json::Json;
use crate::service::Service;
use crate::views;
use axum::Router;
use axum::extract::{Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use cryptorun_core::machine::Machine;
use cryptorun_core::model::node_condition::NodeCondition;
use cryptorun_core::model::scope::{Scope, ScopeId, Tier};
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::PartitionState;
use cryptorun_platform::metrics::CONTENT_TYPE;
use cryptorun_platform::settings::parse_seconds;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub fn routes(service: Service) -> Router {
    Router::new()
        .route("/live", get(live))
        .route("/ready", get(ready))
        .route("/leader", get(leader))
        .route("/holder", get(holder))
        .route("/lag", get(lag))
        .route("/partition", get(partition))
        .route("/health", get(full_report))
        .route("/metrics", get(metrics))
        .with_state(service)
}

/// The response to `GET /health`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct HealthReport {
    /// Whether this node is initialized, and has a quorum, a leader and a working disk.
    pub ready: bool,
    pub leader: bool,
    /// Whether the cluster is initialized.
    pub founded: bool,
    /// This node's region, and whether it has lost the quorum.
    #[serde(flatten)]
    pub partition: PartitionState,
    /// The applied log index.
    pub index: u64,
    /// Phase and holder of each scope, as this node knows it.
    pub scopes: BTreeMap<String, String>,
    /// The class of each current diagnosis.
    pub diagnoses: Vec<String>,
    /// Differences between `node.yaml` and the replicated configuration.
    pub config_drift: Vec<String>,
}

async fn live() -> &'static str {
    "live\n"
}

fn probe_response(yes: bool, text: String) -> Response {
    let status = if yes { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, format!("{text}\n")).into_response()
}

async fn ready(State(service): State<Service>) -> Response {
    let (ready, why) = service.readiness();
    probe_response(ready, why.to_owned())
}

async fn leader(State(service): State<Service>) -> Response {
    let now = *service.log().leadership().borrow();
    let text = match now.leader {
        _ if now.may_propose => "this node is the leader".to_owned(),
        Some(leader) => format!("node {leader} leads"),
        None => "no leader is known".to_owned(),
    };
    probe_response(now.may_propose, text)
}

#[derive(Deserialize)]
struct HolderQuery {
    scope: String,
}

async fn holder(State(service): State<Service>, Query(query): Query<HolderQuery>) -> Response {
    let Ok(id) = query.scope.parse::<ScopeId>() else {
        return (StatusCode::BAD_REQUEST, "scope must be like warm/global\n").into_response();
    };
    let region = service.region().clone();
    // Without a quorum, a lease that this node still sees as valid may already belong to another region.
    let partitioned = service.partition().partition_mode;
    let holder = service.read_machine(|machine, _| {
        let scope = machine.scopes().get(&id)?;
        Some(views::live_holder(machine, scope).map(|session| session.region.clone()))
    });
    match holder {
        None => (StatusCode::NOT_FOUND, format!("no scope {id}\n")).into_response(),
        Some(None) => probe_response(false, format!("nobody holds {id}")),
        Some(Some(holder)) => {
            probe_response(holder == region && !partitioned, format!("{holder} holds {id}"))
        }
    }
}

#[derive(Deserialize)]
struct LagQuery {
    tier: Tier,
    max: String,
}

async fn lag(State(service): State<Service>, Query(query): Query<LagQuery>) -> Response {
    let max = match parse_seconds(&query.max) {
        Ok(max) => Millis::from(max),
        Err(why) => {
            return (StatusCode::BAD_REQUEST, format!("max {why}, for example 90s\n"))
                .into_response();
        }
    };
    let wall = service.cluster_time();
    let region = service.region().clone();
    let worst = service.read_machine(|machine, _| {
        machine
            .scopes()
            .values()
            .filter(|s| s.id.tier == query.tier && s.policy.members.contains(&region))
            .map(|scope| {
                let sinks = views::sinks(machine, scope, wall);
                sinks.get(&region).and_then(|sink| sink.reported.and(sink.age))
            })
            // A sink that reports no data counts as having the largest possible lag.
            .map(|age| age.unwrap_or(Millis(u64::MAX)))
            .max()
    });
    match worst {
        None => (StatusCode::NOT_FOUND, format!("no {} scope here\n", query.tier)).into_response(),
        Some(Millis(u64::MAX)) => probe_response(false, "no data is reported here".to_owned()),
        Some(age) => probe_response(age <= max, format!("{age}")),
    }
}

async fn partition(State(service): State<Service>) -> Json<PartitionState> {
    Json(service.partition())
}

async fn full_report(State(service): State<Service>) -> Response {
    let (ready, _) = service.readiness();
    let (lost, config_drift) = (service.log().quorum_lost_for(), service.config_drift());
    let report = service.read_machine(|machine, index| HealthReport {
        ready,
        leader: service.log().leadership().borrow().may_propose,
        founded: machine.cluster().is_some(),
        partition: service.partition_of(machine, lost),
        index,
        scopes: machine.scopes().values().map(|scope| describe_scope(machine, scope)).collect(),
        diagnoses: views::diagnoses(machine, lost).iter().map(|d| d.class.to_string()).collect(),
        config_drift,
    });
    let status = if ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(report)).into_response()
}

/// Returns a scope's name, and its phase and holder as text.
fn describe_scope(machine: &Machine, scope: &Scope) -> (String, String) {
    let holder = views::live_holder(machine, scope).map_or("nobody", |it| it.region.as_str());
    (scope.id.to_string(), format!("{}, held by {holder}", scope.phase))
}

async fn metrics(State(service): State<Service>) -> Response {
    ([(header::CONTENT_TYPE, CONTENT_TYPE)], service.deps().metrics.render()).into_response()
}

/// Returns how long this node must be without a quorum before it considers itself partitioned: two election timeouts.
fn partition_mode_delay(machine: &Machine) -> Millis {
    machine.timing().map_or(Millis::secs(5), |timing| Millis(timing.election_max.0 * 2))
}

impl Service {
    /// Returns whether this node considers itself partitioned because it has no quorum, and for how long.
    pub fn partition(&self) -> PartitionState {
        // Call this outside `read_machine`, because the log may hold a lock during that closure.
        let lost = self.log().quorum_lost_for();
        self.read_machine(|machine, _| self.partition_of(machine, lost))
    }

    fn partition_of(&self, machine: &Machine, lost: Option<Millis>) -> PartitionState {
        let lost = lost.filter(|_| machine.cluster().is_some());
        let partition_mode = lost.is_some_and(|lost| lost >= partition_mode_delay(machine));
        PartitionState {
            partition_mode,
            since: lost.filter(|_| partition_mode),
            region: self.region().clone(),
        }
    }

    /// Returns whether this node is ready, with a short explanation.
    fn readiness(&self) -> (bool, &'static str) {
        let full = self.log().disk_full_message().is_some();
        let leader = self.log().leadership().borrow().leader.is_some();
        let condition = self.log().condition();
        match self.read_machine(|machine, _| machine.cluster().is_some()) {
            false if self.log().is_upgrading() => (false, crate::problem::UPGRADING),
            false => (false, "waiting to be initialized or to join"),
            true if condition == Some(NodeCondition::Diverged) => {
                (false, "its history is contradicted")
            }
            true if condition == Some(NodeCondition::DiskHung) => (false, "its disk hangs"),
            true if self.partition().partition_mode => (false, "partition mode: no quorum"),
            true if !leader => (false, "no leader is known"),
            true if full => (false, "no space left on its disk"),
            true => (true, "ready"),
        }
    }
}
