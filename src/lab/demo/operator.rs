//! A simulated operator, who reads through the HTTP APIs and makes changes through the CLI.

use super::layout::{CLUSTER, Lab};
use super::{DemoError, PathBuf};
use crate::probe::{POLL_INTERVAL, now};
use bytes::Bytes;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::wire::{
    Accepted, AuditPage, ClusterStatus, Consistency, Explanation, Journal, Problem,
    PromotionStatus, RegionStatus, Status,
};
use cryptorun_platform::boxed;
use cryptorun_platform::https::{HttpError, HttpsClient, HttpsRequest};
use cryptorun_platform::identity::IdentityClass;
use cryptorun_platform::random::{OsRandom, Random};
use cryptorun_platform::tls::{Expect, TlsFiles, TlsStore};
use hyper::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

/// The timeout of one API request. A request may time out during an election; the caller then retries.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a write looks for the leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// A client that acts as one user, with that user's certificate.
pub struct Operator {
    name: &'static str,
    tls: Arc<TlsStore>,
    nodes: HttpsClient,
    workers: HttpsClient,
    endpoints: Vec<String>,
    identity: PathBuf,
    program: PathBuf,
}

/// A failed API request.
#[derive(Debug, thiserror::Error)]
pub enum OperatorError {
    #[error(transparent)]
    Http(#[from] HttpError),
    /// The server responded with an error status, or with a body that cannot be parsed.
    #[error("{path} at {endpoint}: {problem}")]
    BadResponse { path: String, endpoint: String, problem: String },
    #[error("{}", .0.detail)]
    Refused(Box<Problem>),
    #[error("cannot encode a request")]
    Encode(#[from] serde_json::Error),
    #[error("there is no such node")]
    NoSuchNode,
}

pub struct CommandOutput {
    /// The exit code, as documented in `docs/cli.md`.
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl fmt::Display for CommandOutput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "exit {}: {}{}", self.code, self.stdout, self.stderr)
    }
}

impl Operator {
    /// Returns a `cryptorun` command that runs with this user's certificate, and is killed when dropped.
    pub fn command(&self, args: &[&str]) -> tokio::process::Command {
        let file = |name: &str| self.identity.join(name);
        let mut command = tokio::process::Command::new(&self.program);
        command
            .args(args)
            .env("CRYPTORUN_ENDPOINTS", self.endpoints.join(","))
            .env("CRYPTORUN_CERT", file("cert.pem"))
            .env("CRYPTORUN_KEY", file("key.pem"))
            .env("CRYPTORUN_CA", file("ca.pem"))
            .env_remove("CRYPTORUN_SIGNING_KEY")
            .env("NO_COLOR", "1")
            .stdin(Stdio::null())
            .kill_on_drop(true);
        command
    }

    /// Loads the certificate of the user `name`.
    pub fn new(lab: &Lab, name: &'static str) -> Result<Self, DemoError> {
        let identity = lab.identity_folder(name);
        let tls = TlsStore::load(TlsFiles::in_folder(&identity)).map_err(|e| {
            DemoError::cannot_start(format!("{name}'s certificate cannot be used"), e)
        })?;
        Ok(Self {
            name,
            tls: Arc::clone(&tls),
            nodes: HttpsClient::new(&tls, Expect::any_of(CLUSTER, &[IdentityClass::Node])),
            workers: HttpsClient::new(&tls, Expect::any_of(CLUSTER, &[IdentityClass::Worker])),
            endpoints: lab.sites.iter().map(|site| site.node_api.to_string()).collect(),
            identity,
            program: lab.program.clone(),
        })
    }

    async fn get<A: DeserializeOwned>(
        &self,
        client: &HttpsClient,
        endpoint: &str,
        path: &str,
    ) -> Result<A, OperatorError> {
        self.reload_credentials();
        let response = client.send(endpoint, HttpsRequest::get(path), REQUEST_TIMEOUT).await?;
        let bad = |problem| OperatorError::BadResponse {
            path: path.to_owned(),
            endpoint: endpoint.to_owned(),
            problem,
        };
        if !response.status.is_success() {
            let body = String::from_utf8_lossy(&response.body);
            return Err(bad(format!("{} {body}", response.status)));
        }
        serde_json::from_slice(&response.body).map_err(|error| bad(error.to_string()))
    }

    /// Reloads changed certificate files, as the CLI does on each run. If they are invalid, the old credentials stay in
    /// use, and the next response shows whether those are still accepted.
    fn reload_credentials(&self) {
        let _ = self.tls.reload_if_changed();
    }

    pub async fn get_from_worker<A: DeserializeOwned>(
        &self,
        worker: &str,
        path: &str,
    ) -> Result<A, OperatorError> {
        self.get(&self.workers, worker, path).await
    }

    /// Sends a GET request to each node in turn until one succeeds.
    pub(super) async fn get_from_any_node<A: DeserializeOwned>(
        &self,
        path: &str,
    ) -> Result<A, OperatorError> {
        let mut last = OperatorError::NoSuchNode;
        for endpoint in &self.endpoints {
            match self.get(&self.nodes, endpoint, path).await {
                Ok(response) => return Ok(response),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// Sends a GET request to the node with index `endpoint`.
    pub async fn get_from_node<A: DeserializeOwned>(
        &self,
        endpoint: usize,
        path: &str,
    ) -> Result<A, OperatorError> {
        let endpoint = self.endpoints.get(endpoint).ok_or(OperatorError::NoSuchNode)?;
        self.get(&self.nodes, endpoint, path).await
    }

    /// Sends a POST request to one node. The idempotency key `key` makes retries safe.
    #[boxed]
    pub async fn post(
        &self,
        endpoint: usize,
        path: &str,
        key: &str,
        body: Vec<u8>,
    ) -> Result<(u16, Bytes), OperatorError> {
        let endpoint = self.endpoints.get(endpoint).ok_or(OperatorError::NoSuchNode)?;
        let request = HttpsRequest::json(Method::POST, path, body).header("idempotency-key", key);
        self.reload_credentials();
        let response = self.nodes.send(endpoint, request, REQUEST_TIMEOUT).await?;
        Ok((response.status.as_u16(), response.body))
    }

    /// Sends a write to each node in turn, under one idempotency key, until the leader accepts or refuses it.
    pub(super) async fn post_to_leader(
        &self,
        path: &str,
        body: &(impl Serialize + Sync),
    ) -> Result<Accepted, OperatorError> {
        let (body, key) = (serde_json::to_vec(body)?, OsRandom.next_u64().to_string());
        let begun = now();
        loop {
            let mut last = OperatorError::NoSuchNode;
            for (index, endpoint) in self.endpoints.iter().enumerate() {
                let bad = |body: &[u8]| OperatorError::BadResponse {
                    path: path.to_owned(),
                    endpoint: endpoint.clone(),
                    problem: String::from_utf8_lossy(body).into_owned(),
                };
                last = match self.post(index, path, &key, body.clone()).await {
                    Ok((200..300, body)) => {
                        return serde_json::from_slice(&body).map_err(|_| bad(&body));
                    }
                    Ok((400..500, body)) => {
                        let problem = serde_json::from_slice(&body);
                        return Err(problem.map_or_else(|_| bad(&body), OperatorError::Refused));
                    }
                    Ok((_, body)) => bad(&body),
                    Err(error) => error,
                };
            }
            if now() - begun > LEADER_TIMEOUT {
                return Err(last);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    #[boxed]
    pub async fn status(&self) -> Result<Status, OperatorError> {
        self.get_from_any_node("/v1/status").await
    }

    #[boxed]
    pub async fn regions(&self) -> Result<Vec<RegionStatus>, OperatorError> {
        self.get_from_any_node("/v1/regions").await
    }

    #[boxed]
    pub async fn promotions(&self) -> Result<Vec<PromotionStatus>, OperatorError> {
        self.get_from_any_node("/v1/promotions").await
    }

    #[boxed]
    pub async fn explain(&self, tier: &str, target: &str) -> Result<Explanation, OperatorError> {
        self.get_from_any_node(&format!("/v1/explain?tier={tier}&target={target}")).await
    }

    /// Fetches the whole audit log, page by page.
    #[boxed]
    pub async fn audit(&self) -> Result<AuditPage, OperatorError> {
        let mut all: AuditPage = self.get_from_any_node("/v1/audit?from=1&limit=1000").await?;
        while all.entries.last().is_some_and(|last| last.seq < all.end.seq) {
            let from = all.entries.last().map_or(1, |last| last.seq + 1);
            let page: AuditPage =
                self.get_from_any_node(&format!("/v1/audit?from={from}&limit=1000")).await?;
            if page.entries.is_empty() {
                break;
            }
            all.end = page.end;
            all.entries.extend(page.entries);
        }
        Ok(all)
    }

    /// Returns one node's view of the cluster.
    #[boxed]
    pub async fn cluster_at(
        &self,
        endpoint: &str,
        consistency: Consistency,
    ) -> Result<ClusterStatus, OperatorError> {
        let name = match consistency {
            Consistency::Linearizable => "linearizable",
            Consistency::Lease => "lease",
            Consistency::Stale => "stale",
        };
        self.get(&self.nodes, endpoint, &format!("/v1/cluster?consistency={name}")).await
    }

    /// Returns the journal of the writes that a worker's sink accepted and rejected.
    #[boxed]
    pub async fn journal(&self, worker: &str, scope: &ScopeId) -> Result<Journal, OperatorError> {
        self.get_from_worker(worker, &format!("/v1/journal?scope={scope}")).await
    }

    /// Runs a `cryptorun` command as this user.
    #[boxed]
    pub async fn run_cli(&self, args: &[&str]) -> Result<CommandOutput, DemoError> {
        let child = self.command(args).output();
        let what = || format!("{} cannot run cryptorun {}", self.name, args.join(" "));
        let output = match tokio::time::timeout(COMMAND_TIMEOUT, child).await {
            Ok(output) => output.map_err(|e| DemoError::cannot_start(what(), e))?,
            Err(late) => return Err(DemoError::cannot_start(what(), late)),
        };
        Ok(CommandOutput {
            code: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        })
    }
}
