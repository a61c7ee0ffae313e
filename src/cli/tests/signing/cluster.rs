//! A mock node that runs the real state machine, and can alter the statements that it serves.

use crate::tests::fixtures;
use crate::tests::harness::{CliOutput, MockCluster, run};
use axum::body::Bytes;
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use cryptorun_core::machine::Machine;
use cryptorun_core::model::command::signing::{OfferKey, Sign};
use cryptorun_core::model::command::{Command, Entry, Initialize, ProposeRules};
use cryptorun_core::model::config::{ClusterConfig, ClusterId, RegionConfig};
use cryptorun_core::model::refusal::Refusal;
use cryptorun_core::model::restore::NodeAddress;
use cryptorun_core::model::rules::{RuleChange, RuleDiff};
use cryptorun_core::model::statement::{ProposalId, Purpose, Statement};
use cryptorun_core::model::users::{Actor, Grant, OperatorId, Person, Role};
use cryptorun_core::wire::{
    Accepted, AddMemberRequest, OfferKeyRequest, RosterStatus, RuleAsked, RuleRequest, RuleStatus,
    SignRequest, StatementStatus, WhoAmI,
};
use cryptorun_view::exit::Exit;
use cryptorun_view::signing::{KEY_FILE, KeyFile};
use serde_json::{Value, from_slice, json};
use std::sync::{Arc, Mutex, MutexGuard};

type Tamper = Box<dyn FnMut(&mut Statement) + Send>;

/// A cluster with the admin ana, the approver ben and the operator eve.
pub struct SigningCluster {
    node: Arc<Mutex<Node>>,
    folder: tempfile::TempDir,
}

#[derive(Default)]
pub struct Node {
    pub machine: Machine,
    index: u64,
    pub tamper: Option<Tamper>,
    /// The number of signatures received, valid or not.
    pub signatures: u32,
}

impl SigningCluster {
    pub fn unsigned() -> Self {
        let mut node = Node::default();
        let init = Initialize { id: ClusterId(1), config: config(), key: None };
        node.apply(Actor::Node(1), Command::Initialize(init)).unwrap();
        Self { node: Arc::new(Mutex::new(node)), folder: tempfile::tempdir().unwrap() }
    }

    /// Returns a cluster whose roster has the keys of ana and ben from R-1.
    pub async fn signed() -> Self {
        let cluster = Self::unsigned();
        cluster.expect("ben", "user add-key", Exit::Done).await;
        cluster.expect("ana", "roster enable --reason audit", Exit::Pending).await;
        cluster.expect("ben", "replication approve R-1 --yes", Exit::Done).await;
        cluster
    }

    pub fn node(&self) -> MutexGuard<'_, Node> {
        self.node.lock().unwrap()
    }

    pub fn key_file(&self, user: &str) -> KeyFile {
        let folder = self.folder.path().join(user);
        std::fs::create_dir_all(&folder).unwrap();
        KeyFile { path: folder.join(KEY_FILE), may_prompt: false }
    }

    /// Returns the API as a user reaches it.
    pub fn router(&self, user: &str) -> Router {
        let (node, user) = (self.node.clone(), OperatorId::from(user));
        Router::new().fallback(async move |method: Method, uri: Uri, body: Bytes| -> Response {
            match node.lock().unwrap().respond(&user, &method, uri.path(), &body) {
                Ok(value) => Json(value).into_response(),
                Err(refusal) => {
                    let problem = fixtures::problem(403, refusal.kind(), &refusal.to_string());
                    (StatusCode::FORBIDDEN, Json(problem)).into_response()
                }
            }
        })
    }

    pub async fn run_through(&self, router: Router, user: &str, line: &str) -> CliOutput {
        let key = self.key_file(user).path;
        run(&MockCluster::of(router), &format!("cryptorun {line} --signing-key {}", key.display()))
            .await
    }

    /// Runs a command as a user, and checks its exit code.
    pub async fn expect(&self, user: &str, line: &str, exit: Exit) -> CliOutput {
        let ran = self.run_through(self.router(user), user, line).await;
        assert_eq!(ran.exit, exit, "{user}: {line}: {ran:?}");
        ran
    }
}

impl Node {
    fn apply(&mut self, actor: Actor, command: Command) -> Result<Value, Refusal> {
        self.index += 1;
        let entry =
            Entry { stamp: fixtures::at(self.index), actor, via: None, request: None, command };
        let outcome = self.machine.apply(self.index, &entry).answer?;
        Ok(json!(Accepted { index: self.index, outcome }))
    }

    fn respond(
        &mut self,
        user: &OperatorId,
        method: &Method,
        path: &str,
        body: &[u8],
    ) -> Result<Value, Refusal> {
        let (parts, actor): (Vec<&str>, _) =
            (path.split('/').skip(2).collect(), Actor::Person(user.clone()));
        if self.machine.is_suspended(user) && parts[0] != "statements" {
            return Err(Refusal::NotAllowed { who: user.to_string(), role: Role::Reader });
        }
        let config = self.machine.cluster().unwrap().config.clone();
        Ok(match (method.as_str(), &parts[..]) {
            ("GET", ["whoami"]) => json!(WhoAmI {
                requested: Vec::new(),
                local_age: None,
                spiffe: format!("spiffe://test.example/cryptorun/demo/person/global/{user}"),
                grants: config.people[user].grants.clone(),
                waiting: Vec::new(),
                rules: Vec::new(),
                wall: None,
            }),
            ("GET", ["config"]) => json!(config),
            ("GET", ["roster"]) => json!(RosterStatus {
                current: self.machine.roster().cloned(),
                first_hash: self.machine.roster_chain().first_hash(),
                entries: self.machine.roster_chain().statements(),
                offered_keys: self.machine.enrollment().offered_keys.clone(),
                ..RosterStatus::default()
            }),
            ("GET", ["rules"]) => self.machine.rules().values().map(rule_status).collect(),
            ("GET", ["rules", id]) => rule_status(&self.machine.rules()[&id.parse().unwrap()]),
            ("GET", ["statements"]) => {
                let ids: Vec<_> = self.machine.rules().keys().copied().collect();
                ids.into_iter()
                    .filter_map(|id| self.statement(user, ProposalId::Rule(id)).ok())
                    .collect()
            }
            ("GET", ["statements", id]) => self.statement(user, id.parse().unwrap())?,
            ("POST", ["roster", "keys"]) => {
                let OfferKeyRequest { key } = from_slice(body).unwrap();
                self.apply(actor, Command::OfferKey(OfferKey { key }))?
            }
            ("POST", ["rules"]) => {
                let RuleRequest { change, reason } = from_slice(body).unwrap();
                let change = match change {
                    RuleAsked::Roster(change) => RuleDiff::Roster(change),
                    RuleAsked::Members(change) => RuleDiff::Members(change),
                    RuleAsked::Configuration { edits } => RuleDiff::Configuration { edits },
                    other => panic!("{other:?}"),
                };
                self.apply(actor, Command::ProposeRules(ProposeRules { change, reason }))?
            }
            ("POST", ["statements", id, "signatures"]) => {
                let SignRequest { purpose, signature, reason } = from_slice(body).unwrap();
                let sign = Sign {
                    request: id.parse().unwrap(),
                    purpose,
                    signature,
                    reason,
                    certificate: None,
                };
                self.signatures += 1;
                self.apply(actor, Command::Sign(sign))?
            }
            ("POST", ["cluster", "members"]) => {
                let AddMemberRequest { node, region, raft, api, .. } = from_slice(body).unwrap();
                let address = NodeAddress { region: region.as_str().into(), node, raft, api };
                self.apply(actor, Command::SetNodeAddress(address))?
            }
            _ => panic!("{method} {path}"),
        })
    }

    fn statement(&mut self, user: &OperatorId, request: ProposalId) -> Result<Value, Refusal> {
        let mut statement = self.machine.statement(request, Purpose::Approve)?;
        self.tamper.iter_mut().for_each(|tamper| tamper(&mut statement));
        let your_keys = self.machine.usable_keys(user, request, Purpose::Approve);
        Ok(json!(StatementStatus {
            lost_signatures: Vec::new(),
            request,
            statement,
            signed_by: Vec::new(),
            people_missing: 1,
            your_keys,
            link: None
        }))
    }
}

fn rule_status(rule: &RuleChange) -> Value {
    let (what, people_missing) = (rule.change.to_string(), rule.approvals_missing());
    json!(RuleStatus {
        rule: rule.clone(),
        what,
        people_missing,
        can_approve: true,
        lost_signatures: Vec::new()
    })
}

fn config() -> ClusterConfig {
    let roles = [("ana", Role::Admin), ("ben", Role::Approver), ("eve", Role::Operator)];
    let user = |(id, role): (&str, Role)| {
        (id.into(), Person { grants: vec![Grant { role, tier: None, region: None }] })
    };
    let region = |(name, node)| {
        (
            name,
            RegionConfig {
                aliases: Vec::new(),
                node,
                raft: format!("n{node}:1"),
                api: format!("n{node}:2"),
            },
        )
    };
    ClusterConfig {
        people: roles.map(user).into(),
        regions: fixtures::policy().members.into_iter().zip(1..).map(region).collect(),
        scopes: [(fixtures::warm_scope(), fixtures::policy())].into(),
        ..fixtures::config()
    }
}
