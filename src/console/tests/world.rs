//! A test fixture: a console whose three nodes and worker respond from a script.

use super::fixtures;
use crate::guard::AccessToken;
use crate::monitor::Monitor;
use crate::server::{Console, router};
use async_trait::async_trait;
use axum::Router;
use axum::body::Body;
use axum::extract::Query;
use axum::http::{self, HeaderMap};
use cryptorun_client::api::transport::{Events, Method, Reply, Request, SendError, Transport};
use cryptorun_core::model::audit::{AuditEntry, AuditHead};
use cryptorun_core::model::promotion::Kind;
use cryptorun_core::model::users::{Grant, Role};
use cryptorun_core::types::position::Hash;
use cryptorun_core::wire::{Consistency, DryRun, PromotionStatus, Status};
use cryptorun_platform::random::SeededRandom;
use cryptorun_view::client::{CliClient, query};
use http_body_util::BodyExt;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tower::ServiceExt;

pub const NODES: [&str; 3] = ["us-east-1", "us-west-2", "eu-west-1"];

pub struct Script {
    pub status: Status,
    pub promotion: PromotionStatus,
    pub role: Role,
    pub has_quorum: bool,
    /// Endpoints that never respond.
    pub unresponsive_endpoints: BTreeSet<&'static str>,
    pub audit: Vec<AuditEntry>,
    pub audit_head: AuditHead,
    /// The worker's responses by route.
    pub data: BTreeMap<&'static str, Value>,
    /// The path and body of each change request received.
    pub change_requests: Vec<(String, Value)>,
}

impl Script {
    pub fn audit(&mut self, action: &str, detail: &str) {
        let (actor, at) = ("ana".parse().unwrap(), fixtures::at(0));
        let (action, subject, detail) =
            (action.to_owned(), "warm/global".to_owned(), detail.to_owned());
        let entry = AuditEntry {
            seq: 0,
            index: 1,
            at,
            actor,
            via: None,
            action,
            subject,
            detail,
            hash: Hash::ZERO,
        };
        self.audit.push(self.audit_head.append(entry));
    }

    fn respond(&mut self, endpoint: &str, request: &Request) -> (u16, Value) {
        let uri: http::Uri = request.path.parse().unwrap();
        let Query(parameters) = Query::<BTreeMap<String, String>>::try_from_uri(&uri).unwrap();
        let problem =
            |status, detail| (status, json!(fixtures::problem(status, "problem", detail)));
        let body: Value = serde_json::from_slice(&request.body).unwrap_or_default();
        let (id, end) = (self.promotion.promotion.id, self.audit_head.end);
        let value = match uri.path() {
            "/v1/status" if !self.has_quorum && !parameters.contains_key("consistency") => {
                return problem(503, "no quorum");
            }
            "/v1/status" => {
                let mut status = self.status.clone();
                status.at.via = endpoint.into();
                if !self.has_quorum {
                    status.at.consistency = Consistency::Stale;
                }
                json!(status)
            }
            "/v1/promotions" if body["dry_run"] == true => {
                let decision = self.promotion.decision.clone().unwrap();
                json!(DryRun { decision, ..fixtures::dry_run(Kind::Switchover) })
            }
            _ if request.method == Method::Post && self.role == Role::Reader => {
                return problem(403, "ben is not an approver");
            }
            path if request.method == Method::Post => {
                self.change_requests.push((path.to_owned(), body));
                json!({ "index": 1, "outcome": cryptorun_core::model::command::Outcome::Promotion { id, people_missing: 0 } })
            }
            "/v1/regions" => json!([]),
            "/v1/sessions" => json!([{
                "session": cryptorun_core::model::session::SessionKey { worker: "w1".into(), boot: 1 },
                "region": NODES[0], "addresses": { "api": "worker", "data": "" },
                "renew_seq": 1, "renewed": 0, "barred": false, "holds": [],
            }]),
            "/v1/whoami" => {
                let waiting = Vec::from_iter((self.role >= Role::Approver).then_some(id));
                json!({ "spiffe": "", "grants": [Grant { role: self.role, tier: None, region: None }], "waiting": waiting })
            }
            "/v1/promotions" => json!([self.promotion]),
            "/v1/promotions/P-3" => json!(self.promotion),
            "/v1/audit/verify" => json!({ "checked": end.seq, "end": end, "broken_at": null }),
            "/v1/audit" => {
                let number = |name| {
                    parameters.get(name).map_or(1, |it: &String| it.parse::<usize>().unwrap())
                };
                // Ignore the `search` parameter and return every audit entry, as a node of an older release does.
                let entries: Vec<_> =
                    self.audit.iter().skip(number("from") - 1).take(number("limit")).collect();
                json!({ "entries": entries, "end": end })
            }
            path => self.data.get(path).cloned().unwrap_or(json!([])),
        };
        (200, value)
    }
}

struct ScriptedTransport(Arc<Mutex<Script>>);

#[async_trait]
impl Transport for ScriptedTransport {
    async fn send(
        &self,
        endpoint: &str,
        request: &Request,
        timeout: Duration,
    ) -> Result<Reply, SendError> {
        if self.0.lock().unwrap().unresponsive_endpoints.contains(endpoint) {
            tokio::time::sleep(timeout).await;
            return Err(SendError::NoAnswer("timed out".to_owned()));
        }
        let (status, body) = self.0.lock().unwrap().respond(endpoint, request);
        Ok(Reply { status, headers: Vec::new(), body: body.to_string().into() })
    }

    async fn events(&self, _: &str, _: &str) -> Result<Result<Events, Reply>, SendError> {
        Err(SendError::NotSent("the console opens no stream".to_owned()))
    }
}

pub struct TestResponse {
    pub status: u16,
    pub headers: HeaderMap,
    pub text: String,
}

pub struct TestConsole {
    script: Arc<Mutex<Script>>,
    pub router: Router,
    pub token: AccessToken,
}

impl TestConsole {
    /// Starts a console for the user ben, with promotion P-3 awaiting his approval.
    pub async fn start(edit: impl FnOnce(&mut Script)) -> Self {
        let decision = Some(fixtures::decision(Kind::Switchover));
        let promotion =
            PromotionStatus { decision, ..fixtures::promotion_status(fixtures::promotion()) };
        let mut script = Script {
            status: Status { open: vec![promotion.promotion.id], ..fixtures::status() },
            promotion,
            role: Role::Approver,
            has_quorum: true,
            unresponsive_endpoints: BTreeSet::new(),
            audit: Vec::new(),
            audit_head: AuditHead::default(),
            data: BTreeMap::new(),
            change_requests: Vec::new(),
        };
        edit(&mut script);
        let script = Arc::new(Mutex::new(script));
        let transport = Arc::new(ScriptedTransport(Arc::clone(&script)));
        let connect = move |endpoints| {
            CliClient::new(endpoints, transport.clone(), Arc::new(SeededRandom::new(1)))
        };
        let monitor = Monitor::new(NODES.map(String::from).into(), connect);
        let console = Arc::new(Console::new(monitor, "ben".to_owned()));
        let token = AccessToken::random();
        let router = router(Arc::clone(&console), token.clone());
        tokio::spawn(async move { console.poll().await });
        tokio::time::sleep(Duration::from_millis(10)).await;
        Self { script, router, token }
    }

    pub fn script<T>(&self, edit: impl FnOnce(&mut Script) -> T) -> T {
        edit(&mut self.script.lock().unwrap())
    }

    pub fn request(&self, page: &str) -> http::request::Builder {
        http::Request::builder()
            .uri(format!("/{}/{page}", self.token))
            .header("host", "127.0.0.1:7000")
    }

    pub async fn send(&self, request: http::request::Builder, body: String) -> TestResponse {
        let response =
            self.router.clone().oneshot(request.body(Body::from(body)).unwrap()).await.unwrap();
        let (head, body) = response.into_parts();
        let text = String::from_utf8(body.collect().await.unwrap().to_bytes().into()).unwrap();
        TestResponse { status: head.status.as_u16(), headers: head.headers, text }
    }

    pub async fn page(&self, page: &str) -> String {
        let response = self.send(self.request(page), String::new()).await;
        assert_eq!(response.status, 200, "{}", response.text);
        response.text
    }

    pub async fn submit(&self, page: &str, fields: &[(&str, &str)]) -> TestResponse {
        let fields: Vec<_> =
            fields.iter().map(|(name, value)| format!("{name}={}", query(value))).collect();
        let request = self
            .request(page)
            .method("POST")
            .header("content-type", "application/x-www-form-urlencoded");
        self.send(request, fields.join("&")).await
    }
}

/// Returns every substring between `start` and the next `end`.
pub fn between<'a>(text: &'a str, start: &str, end: &str) -> Vec<&'a str> {
    text.split(start).skip(1).map(|rest| rest.split_once(end).unwrap().0).collect()
}

pub async fn wait(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}
