//! Signed approvals in a lab: the users' keys, their enrollment, and signing through the API.

use super::DemoError;
use super::layout::{Lab, USERS};
use super::operator::{Operator, OperatorError};
use super::report::Invariant;
use super::stages::DemoUsers;
use crate::probe::{OrFail, Result, ensure, fail, poll};
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::roster::change::RosterChange;
use cryptorun_core::model::rules::RuleId;
use cryptorun_core::model::statement::{ProposalId, Purpose, Statement};
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::ssh::{PrivateKey, Signature};
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{
    Accepted, ReasonRequest, RosterStatus, RuleAsked, RuleRequest, SignRequest, StatementStatus,
};
use cryptorun_platform::boxed;
use cryptorun_platform::disk::private;
use cryptorun_platform::identity::IdentityClass;
use cryptorun_platform::random::{OsRandom, Random};
use std::path::PathBuf;

/// The folder of a second certificate in ben's name, which ben does not own.
const FORGED_IDENTITY: &str = "forged-ben";
/// How long a read is retried, for example during an election.
const READ_TIMEOUT: Millis = Millis::secs(30);
const REASON: &str = "lab";

pub fn generate_key() -> PrivateKey {
    let mut seed = [0; 32];
    for part in seed.chunks_mut(8) {
        part.copy_from_slice(&OsRandom.next_u64().to_le_bytes());
    }
    PrivateKey::from_seed(seed)
}

impl Lab {
    /// Returns the file in which the CLI looks for a user's signing key.
    pub fn signing_key_file(&self, user: &str) -> PathBuf {
        self.identity_folder(user).join("signing_key")
    }

    pub fn signing_key(&self, user: &str) -> Result<PrivateKey> {
        Ok(PrivateKey::from_openssh(&std::fs::read_to_string(self.signing_key_file(user))?)?)
    }

    pub fn write_signing_key(&self, user: &str, key: &PrivateKey) -> Result<(), DemoError> {
        let path = self.signing_key_file(user);
        private::write(&path, key.to_openssh().as_bytes())
            .map_err(|e| DemoError::cannot_start(format!("cannot write {}", path.display()), e))
    }

    /// Issues another certificate in ben's name, as the holder of the CA can, and returns a client that presents it.
    pub fn impersonate_ben(&self) -> Result<Operator, DemoError> {
        self.issue_client(IdentityClass::Person, "ben", FORGED_IDENTITY)
    }
}

impl Operator {
    #[boxed]
    pub async fn roster(&self) -> Result<RosterStatus, OperatorError> {
        self.get_from_any_node("/v1/roster").await
    }

    #[boxed]
    pub async fn statement(&self, request: ProposalId) -> Result<Statement, OperatorError> {
        let status: StatementStatus =
            self.get_from_any_node(&format!("/v1/statements/{request}")).await?;
        Ok(status.statement)
    }

    /// Sends a signature as the approval of a request.
    #[boxed]
    pub async fn send_signature(
        &self,
        request: ProposalId,
        signature: Signature,
    ) -> Result<Accepted, OperatorError> {
        let body =
            SignRequest { purpose: Purpose::Approve, signature, reason: Some(REASON.into()) };
        self.post_to_leader(&format!("/v1/statements/{request}/signatures"), &body).await
    }

    /// Signs a request's statement, and sends the signature.
    #[boxed]
    pub async fn sign(
        &self,
        request: ProposalId,
        key: &PrivateKey,
    ) -> Result<Accepted, OperatorError> {
        let signature = key.sign(&self.statement(request).await?.0);
        self.send_signature(request, signature).await
    }

    /// Approves a request with the certificate alone.
    #[boxed]
    pub async fn approve_unsigned(&self, request: ProposalId) -> Result<Accepted, OperatorError> {
        let path = match request {
            ProposalId::Promotion(id) => format!("/v1/promotions/{id}/approve"),
            ProposalId::Rule(id) => format!("/v1/rules/{id}/approve"),
        };
        self.post_to_leader(&path, &ReasonRequest { reason: Some(REASON.into()) }).await
    }

    /// Requests a change of the roster, without signing it.
    #[boxed]
    pub async fn request_roster_change(&self, change: RosterChange) -> Result<RuleId> {
        let request =
            RuleRequest { change: RuleAsked::Roster(change), reason: Some(REASON.into()) };
        match self.post_to_leader("/v1/rules", &request).await?.outcome {
            Outcome::Rule { id, .. } => Ok(id),
            other => fail(format!("no rule change was opened: {other:?}")),
        }
    }
}

/// Like [`Operator::sign`], but waits while no node can return the statement.
async fn sign_when_readable(
    user: &Operator,
    request: ProposalId,
    key: &PrivateKey,
) -> Result<Accepted> {
    let statement = poll(READ_TIMEOUT, async || Ok(user.statement(request).await?)).await?;
    Ok(user.send_signature(request, key.sign(&statement.0)).await?)
}

/// Requests a change of the roster as ana, and signs it as ana and, if that does not suffice, as ben.
#[boxed(?Send)]
pub async fn change_roster(lab: &Lab, users: &DemoUsers, change: RosterChange) -> Result {
    let request = ProposalId::Rule(users.ana.request_roster_change(change).await?);
    for (user, name) in [(&users.ana, "ana"), (&users.ben, "ben")] {
        let accepted = sign_when_readable(user, request, &lab.signing_key(name)?).await?;
        if matches!(accepted.outcome, Outcome::Rule { people_missing: 0, .. }) {
            return Ok(());
        }
    }
    fail(format!("{request} needs more signatures than ana's and ben's"))
}

/// Enrolls the keys of the users other than ana, whose key began the roster. Returns the roster's first hash.
#[boxed(?Send)]
pub(super) async fn enroll_users(lab: &Lab, users: &DemoUsers, workers: usize) -> Result<Hash> {
    let first_hash =
        async || poll(READ_TIMEOUT, async || Ok(users.ana.roster().await?.first_hash)).await;
    if first_hash().await?.is_none() {
        // An election interrupted `cluster init` before it signed the first roster.
        let request = ProposalId::Rule(RuleId(1));
        sign_when_readable(&users.ana, request, &lab.signing_key("ana")?).await?;
    }
    let first = first_hash().await?.or_fail("the new cluster has no roster")?;
    // The entry with the second key lists the workers that are there.
    poll(READ_TIMEOUT, async || {
        let status = users.ana.roster().await?;
        let is_ready = status.worker_keys.len() >= workers
            || status.current.is_some_and(|it| !it.is_complete());
        ensure(is_ready, "not every worker has offered its key")
    })
    .await?;
    for user in USERS.into_iter().skip(1) {
        let key = lab.signing_key(user)?.public_key();
        change_roster(lab, users, RosterChange::AddKey { user: user.into(), key, tls: None })
            .await?;
    }
    Ok(first)
}

/// Tries to approve a request with a new certificate in ben's name. Returns the reason for the refusal.
#[boxed]
pub(super) async fn forge_approval(lab: &Lab, request: ProposalId) -> Result<String> {
    match lab.impersonate_ben()?.approve_unsigned(request).await {
        Err(OperatorError::Refused(problem))
            if ["forbidden", "signature_required"].contains(&problem.name()) =>
        {
            Ok(problem.detail.split(';').next().unwrap_or_default().to_owned())
        }
        Err(other) => Err(other.into()),
        Ok(_) => fail(format!("a new certificate in ben's name approved {request}")),
    }
}

/// Returns the lines of a promotion's statement that say what moves where.
pub(super) fn summarize_statement(statement: &Statement) -> String {
    const KEYS: [&str; 5] = ["action", "request", "scope", "epoch", "to"];
    let lines = statement.lines().filter(|(key, _)| KEYS.contains(key));
    lines.map(|(key, value)| format!("{key}: {value}")).collect::<Vec<_>>().join(" · ")
}

/// Exports the audit log, and checks its signatures as an auditor who knows only the roster's first hash.
#[boxed]
pub async fn signatures_verify(lab: &Lab, ana: &Operator, first_hash: Hash) -> Invariant {
    let result = verify_export(lab, ana, first_hash).await;
    let holds = result.is_ok();
    let evidence = result.unwrap_or_else(|failure| failure.to_string());
    Invariant { name: "the signatures verify offline", holds, evidence }
}

#[boxed]
async fn verify_export(lab: &Lab, ana: &Operator, first_hash: Hash) -> Result<String> {
    let file = lab.folder.join("audit.export");
    if file.exists() {
        std::fs::remove_file(&file)?;
    }
    let (file, hash) = (file.display().to_string(), first_hash.to_string());
    let exported = ana.run_cli(&["audit", "export", "--out", &file]).await?;
    ensure(exported.code == 0, &exported)?;
    let verified = ana.run_cli(&["audit", "verify", &file, "--roster", &hash]).await?;
    ensure(verified.code == 0, &verified)?;
    let line = verified.stdout.lines().find(|line| line.starts_with("approvals ok"));
    Ok(line.or_fail(format!("no signature was checked: {verified}"))?.trim().to_owned())
}
