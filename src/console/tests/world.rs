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
use cryptorun_core::model::promotion::{Kind, Promotion};
use cryptorun_core::model::roster::{Roster, RosterUser};
use cryptorun_core::model::statement::{ProposalId, SignedStatement, Statement, action};
use cryptorun_core::model::users::{Grant, Person, Role};
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::ssh::{PrivateKey, PublicKey};
use cryptorun_core::wire::{
    Consistency, DryRun, PromotionStatus, RosterStatus, SignRequest, StatementStatus, Status,
};
use cryptorun_platform::random::SeededRandom;
use cryptorun_view::client::{CliClient, query};
use http_body_util::BodyExt;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::NamedTempFile;
use tower::ServiceExt;

pub const NODES: [&str; 3] = ["us-east-1", "us-west-2", "eu-west-1"];
/// The nonce in the statement of P-3.
pub const NONCE: &str = "00112233445566778899aabbccddeeff";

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
    /// Absent on a node that is too old for signed approvals.
    pub roster: Option<RosterStatus>,
    pub statements: Vec<StatementStatus>,
    /// The number of requests received.
    pub requests: usize,
    /// The path and body of each change request received.
    pub change_requests: Vec<(String, Value)>,
}

impl Default for Script {
    /// Returns a cluster in which promotion P-3 awaits an approval.
    fn default() -> Self {
        let decision = Some(fixtures::decision(Kind::Switchover));
        let promotion =
            PromotionStatus { decision, ..fixtures::promotion_status(fixtures::promotion()) };
        Self {
            status: Status { open: vec![promotion.promotion.id], ..fixtures::status() },
            promotion,
            role: Role::Approver,
            has_quorum: true,
            unresponsive_endpoints: BTreeSet::new(),
            audit: Vec::new(),
            audit_head: AuditHead::default(),
            data: BTreeMap::new(),
            roster: None,
            statements: Vec::new(),
            requests: 0,
            change_requests: Vec::new(),
        }
    }
}

impl Script {
    /// Turns signed approvals on, with these keys for ben, and states P-3.
    pub fn enrol_ben(&mut self, passkeys: &[PublicKey], approval_page: Option<&str>) {
        let key = bens_key();
        let roles = Person { grants: vec![Grant { role: Role::Admin, tier: None, region: None }] };
        let keys = passkeys.iter().cloned().chain([key.public_key()]).collect();
        let users = [("ben".into(), RosterUser { roles, keys })].into();
        let mut roster = Roster { number: 1, quorum: 1, users, ..Roster::default() };
        roster.settings.approval_page = approval_page.map(str::to_owned);
        let mut entry = Statement::new(action::CHANGE_ROSTER);
        roster.write(&mut entry);
        let (first_hash, signatures) = (entry.hash(), [("ben".into(), key.sign(&entry.0))].into());
        self.roster = Some(RosterStatus {
            current: Some(roster),
            first_hash: Some(first_hash),
            entries: vec![SignedStatement { statement: entry, signatures }],
            ..RosterStatus::default()
        });
        let Promotion { id, kind, scope, from, to, bound, .. } = &self.promotion.promotion;
        let mut statement = Statement::new(action::PROMOTE);
        statement.push("request", id);
        statement.push("roster", first_hash);
        statement.push("kind", kind);
        statement.push("scope", scope);
        statement.push("from", from);
        statement.push("to", to);
        statement.push("loss limit", bound.loss_ceiling.audit_text(scope));
        statement.push("plan", bound.plan);
        statement.push("nonce", NONCE);
        self.statements = vec![StatementStatus {
            lost_signatures: Vec::new(),
            request: ProposalId::Promotion(*id),
            statement,
            signed_by: vec!["ana".into()],
            people_missing: 1,
            your_keys: vec![key.public_key()],
            link: None,
        }];
    }

    /// Adds the incident of a lost us-east-1.
    pub fn lose_region(&mut self) {
        let incident = json!({
            "subject": "us-east-1", "cause": "region_lost", "severity": "page", "confirmed": true,
            "headline": "us-east-1 is lost", "effect": "no new candles", "action": "approve the failover",
            "since": self.status.at.wall, "lasting": 0, "scopes": ["warm/global"], "symptoms": [],
        });
        self.status.incidents = vec![serde_json::from_value(incident).unwrap()];
    }

    /// Returns the key and the reason of the only signature received, which must be of the first statement.
    pub fn received_signature(&self) -> (PublicKey, Option<String>) {
        let StatementStatus { request, statement, .. } = &self.statements[0];
        let path = format!("/v1/statements/{request}/signatures");
        let mut sent = self.change_requests.iter().filter(|(it, _)| *it == path);
        let body: SignRequest = serde_json::from_value(sent.next().unwrap().1.clone()).unwrap();
        assert!(sent.next().is_none());
        (body.signature.verify(&statement.0).unwrap(), body.reason)
    }

    /// Returns the script, and a monitor of the nodes that follow it.
    pub fn connect(self) -> (Arc<Mutex<Self>>, Monitor) {
        let script = Arc::new(Mutex::new(self));
        let transport = Arc::new(ScriptedTransport(Arc::clone(&script)));
        let connect = move |endpoints| {
            CliClient::new(endpoints, transport.clone(), Arc::new(SeededRandom::new(1)))
        };
        (script, Monitor::new(NODES.map(String::from).into(), connect))
    }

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
        self.requests += 1;
        let people_missing = self.statements.len() as u32;
        let value = match uri.path() {
            "/v1/roster" => json!(self.roster.clone().unwrap_or_default()),
            "/v1/statements" => json!(self.statements),
            "/v1/statements/P-3" => json!(self.statements[0]),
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
            path if request.method == Method::Post
                && self.role == Role::Reader
                && !path.ends_with("/signatures") =>
            {
                return problem(403, "ben is not an approver");
            }
            path if request.method == Method::Post => {
                self.change_requests.push((path.to_owned(), body));
                json!({ "index": 1, "outcome": cryptorun_core::model::command::Outcome::Promotion { id, people_missing } })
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
        Err(SendError::NotSent("the script has no stream".to_owned()))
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
    pub key_file: NamedTempFile,
}

impl TestConsole {
    /// Starts a console for the user ben, with promotion P-3 awaiting his approval.
    pub async fn start(edit: impl FnOnce(&mut Script)) -> Self {
        let mut script = Script::default();
        edit(&mut script);
        let (script, monitor) = script.connect();
        let mut key_file = NamedTempFile::new().unwrap();
        key_file.write_all(bens_key().to_openssh().as_bytes()).unwrap();
        let console = Arc::new(Console::new(monitor, "ben".to_owned(), key_file.path().into()));
        let token = AccessToken::random();
        let router = router(Arc::clone(&console), token.clone());
        tokio::spawn(async move { console.poll().await });
        tokio::time::sleep(Duration::from_millis(10)).await;
        Self { script, router, token, key_file }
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
        send(&self.router, request, body).await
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

pub fn bens_key() -> PrivateKey {
    PrivateKey::from_seed([7; 32])
}

pub async fn send(router: &Router, request: http::request::Builder, body: String) -> TestResponse {
    let response = router.clone().oneshot(request.body(Body::from(body)).unwrap()).await.unwrap();
    let (head, body) = response.into_parts();
    let text = String::from_utf8(body.collect().await.unwrap().to_bytes().into()).unwrap();
    TestResponse { status: head.status.as_u16(), headers: head.headers, text }
}

/// Returns every substring between `start` and the next `end`.
pub fn between<'a>(text: &'a str, start: &str, end: &str) -> Vec<&'a str> {
    text.split(start).skip(1).map(|rest| rest.split_once(end).unwrap().0).collect()
}

pub async fn wait(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}
