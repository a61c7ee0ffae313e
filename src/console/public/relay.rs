//! Checks a passkey's signature, and sends it to the cluster.

use super::passkeys;
use super::site::{ApprovalSite, waiting_statement};
use crate::facts::Facts;
use crate::monitor::NodeSnapshot;
use axum::http::StatusCode;
use cryptorun_client::api::transport::Method;
use cryptorun_core::model::statement::{ProposalId, Purpose};
use cryptorun_core::model::users::OperatorId;
use cryptorun_core::types::ssh::{Assertion, SshError};
use cryptorun_core::wire::SignRequest;
use cryptorun_platform::lock;
use cryptorun_view::failure::Failure;
use cryptorun_view::render::text::one_line;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

const DEFAULT_REASON: &str = "approved with a passkey";
/// The cluster audits each refusal, so a copy of a valid signature must not be sent without limit.
const RELAY_INTERVAL: Duration = Duration::from_secs(5);
/// Enough for all scopes of a lost region.
const RELAY_BURST: u32 = 20;

/// The body of `POST /approve/{nonce}`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PasskeyApproval {
    authenticator_data: Vec<u8>,
    client_data_json: Vec<u8>,
    signature: Vec<u8>,
    #[serde(default)]
    reason: String,
    /// The evidence that the page showed; absent for a rule change.
    facts: Option<Facts>,
}

/// The reason why a signature was not accepted, in the words that the page shows.
#[derive(Debug, thiserror::Error)]
pub enum RelayError {
    #[error("The browser's response cannot be read. Reload the page.")]
    Malformed,
    #[error("The request no longer waits for approval. Reload the page.")]
    NotWaiting,
    #[error(
        "The statement has changed since this page showed it. Nothing was approved. Reload the page and read it again."
    )]
    StatementChanged,
    #[error("The facts have changed: {0}. Nothing was approved. Reload the page and decide again.")]
    FactsChanged(String),
    #[error(
        "This passkey is not enrolled in the roster. Choose another passkey, or finish its enrollment with `cryptorun user add-key`."
    )]
    NotEnrolled,
    #[error("The passkey's signature cannot be used: {0}.")]
    Unusable(SshError),
    #[error("{0} has already signed {1}.")]
    AlreadySigned(OperatorId, ProposalId),
    #[error("Too many signatures of {0} were sent. Wait a few seconds and try again.")]
    TooMany(OperatorId),
    #[error("The cluster refused the approval: {0}.")]
    Refused(String),
    #[error("{0} Try again, or use the command line.")]
    Unavailable(&'static str),
}

/// Limits the rate at which each user's signatures are sent. Only users in the roster get an entry.
#[derive(Default)]
pub struct RelayLimit {
    /// The time at which each user's burst is fully available again.
    restored_at: Mutex<BTreeMap<OperatorId, Instant>>,
}

impl RelayError {
    pub fn status(&self) -> StatusCode {
        match self {
            Self::Malformed => StatusCode::BAD_REQUEST,
            Self::NotWaiting => StatusCode::NOT_FOUND,
            Self::NotEnrolled | Self::Unusable(_) | Self::Refused(_) => StatusCode::FORBIDDEN,
            Self::StatementChanged | Self::FactsChanged(_) | Self::AlreadySigned(..) => {
                StatusCode::CONFLICT
            }
            Self::TooMany(_) => StatusCode::TOO_MANY_REQUESTS,
            Self::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

impl From<Failure> for RelayError {
    /// Omits the addresses of nodes, which the other failures name.
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Refused(problem) => Self::Refused(one_line(&problem.detail)),
            Failure::Unknown { .. } => Self::Unavailable(
                "The cluster did not respond, and may have accepted the approval.",
            ),
            _ => Self::Unavailable("The cluster cannot be reached. Nothing was approved."),
        }
    }
}

impl RelayLimit {
    fn admit(&self, user: &OperatorId) -> Result<(), RelayError> {
        let (mut all, now) = (lock(&self.restored_at), Instant::now());
        all.retain(|_, at| *at > now);
        let restored_at = all.entry(user.clone()).or_insert(now);
        if *restored_at - now > RELAY_INTERVAL * (RELAY_BURST - 1) {
            return Err(RelayError::TooMany(user.clone()));
        }
        *restored_at += RELAY_INTERVAL;
        Ok(())
    }
}

/// Approves the request with this nonce, and returns a sentence that says so.
pub async fn approve(
    site: &ApprovalSite,
    nonce: &str,
    approval: PasskeyApproval,
) -> Result<String, RelayError> {
    let PasskeyApproval { authenticator_data, client_data_json, signature, reason, facts } =
        approval;
    let snapshot = site.snapshot().map_err(RelayError::Unavailable)?;
    let status = waiting_statement(&snapshot, nonce).ok_or(RelayError::NotWaiting)?;
    let (request, origin) = (status.request, site.origin().unwrap_or_default());
    let assertion = Assertion { origin, authenticator_data, client_data_json, signature };
    let identify = || passkeys::identify(&site.roster(), &status.statement, &assertion);
    let (user, signature) = match identify() {
        Err(RelayError::NotEnrolled) => {
            site.refresh_roster().await;
            identify()?
        }
        found => found?,
    };
    if status.signed_by.contains(&user) {
        return Err(RelayError::AlreadySigned(user, request));
    }
    ensure_unchanged(&snapshot, request, facts)?;
    site.relay_limit.admit(&user)?;
    let reason = Some(reason.trim()).filter(|it| !it.is_empty()).unwrap_or(DEFAULT_REASON);
    let body =
        SignRequest { purpose: Purpose::Approve, signature, reason: Some(reason.to_owned()) };
    let path = format!("/v1/statements/{request}/signatures");
    let accepted = site.monitor.client().change(Method::Post, &path, &body).await?;
    tracing::info!(%user, %request, "approval relayed");
    let message = format!("{user} has approved {request}.");
    site.record_approval(&snapshot, request, nonce, user);
    site.monitor.wait_for(accepted.index).await;
    Ok(message)
}

/// Refuses the approval of a promotion whose evidence has worsened since the page showed it.
fn ensure_unchanged(
    snapshot: &NodeSnapshot,
    request: ProposalId,
    shown: Option<Facts>,
) -> Result<(), RelayError> {
    let Some(decision) = snapshot.promotion(request).and_then(|it| it.decision.as_ref()) else {
        return Ok(());
    };
    let differences = shown.ok_or(RelayError::Malformed)?.differences(decision, &snapshot.status);
    let lines: Vec<String> = differences.iter().map(|it| it.change.to_string()).collect();
    if lines.is_empty() { Ok(()) } else { Err(RelayError::FactsChanged(lines.join("; "))) }
}
