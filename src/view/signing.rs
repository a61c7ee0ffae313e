//! Signs requests with the user's key (`docs/approvals.md`).
//!
//! Invariant: a statement is signed only after it has been compared with the [`Terms`] that the user requested or was
//! shown. The node that sends the statement is not trusted to describe it.

mod key;
mod roster;
mod terms;
#[cfg(test)]
mod tests;

pub use key::{ExistingKey, KEY_FILE, KeyFile, SigningKey, expand_home};
pub use roster::{VerifiedRoster, describe_rule, differences, fetch_roster};
pub use terms::Terms;

use crate::client::CliClient;
use crate::failure::Failure;
use crate::render::text::escape_hidden;
use cryptorun_client::api::transport::Method;
use cryptorun_core::model::roster::Roster;
use cryptorun_core::model::statement::{ProposalId, Purpose, Statement};
use cryptorun_core::wire::{Accepted, Problem, SignRequest, StatementStatus};

/// How often a statement is signed that keeps changing. Each new roster entry can restate a waiting rule change.
const ATTEMPTS_MAX: u32 = 3;

/// A statement that matches its [`Terms`].
#[derive(Clone, Debug)]
pub struct CheckedStatement {
    pub status: StatementStatus,
    /// The statement for display, with its roster replaced by [`Self::roster_changes`].
    pub text: String,
    /// The differences of the statement's roster from the one in force, computed locally. Empty if it holds none.
    pub roster_changes: Vec<String>,
    purpose: Purpose,
}

/// Fetches a request's statement and checks it. Returns `None` if the request needs no signature, because the cluster
/// has no roster.
///
/// # Errors
/// The request waits for no such signature, or the statement does not match `terms`.
pub async fn prepare(
    client: &CliClient,
    terms: &Terms,
    purpose: Purpose,
) -> Result<Option<CheckedStatement>, Failure> {
    let roster = match terms {
        Terms::OwnReinstatement(..) => None,
        _ => match fetch_roster(client).await? {
            status if status.current.is_none() && !terms.starts_roster() => return Ok(None),
            status => Some(VerifiedRoster::new(&status)?),
        },
    };
    let status = fetch_statement(client, terms.request(), purpose).await?;
    CheckedStatement::new(status, terms, purpose, roster.as_ref()).map(Some)
}

/// Fetches a request's statement, checks it, passes it to `show`, signs it and posts the signature. A statement that
/// changes meanwhile is checked and shown again. Returns `None` if the cluster has no roster.
///
/// # Errors
/// As [`prepare`] and [`CheckedStatement::sign`].
pub async fn sign(
    client: &CliClient,
    file: &KeyFile,
    (terms, purpose): (&Terms, Purpose),
    reason: Option<String>,
    mut show: impl FnMut(&CheckedStatement),
) -> Result<Option<Accepted>, Failure> {
    let accept = |checked: &CheckedStatement| {
        show(checked);
        true
    };
    sign_if(client, file, (terms, purpose), reason, accept).await
}

/// Signs a request that the caller has just made. Returns `None`, and changes nothing, if the cluster has no roster or
/// the caller's signature would not count.
///
/// # Errors
/// The statement does not match `terms`, or the caller's key is unusable. The request then still waits, and the error
/// says how to sign it later.
pub async fn sign_own(
    client: &CliClient,
    file: &KeyFile,
    terms: &Terms,
    reason: Option<String>,
    mut show: impl FnMut(&CheckedStatement),
) -> Result<Option<Accepted>, Failure> {
    // An idempotency key from the command line belongs to the request.
    let client = client.clone().with_request(None);
    let accept = |checked: &CheckedStatement| {
        let counts = !checked.status.your_keys.is_empty();
        if counts {
            show(checked);
        }
        counts
    };
    let signed = sign_if(&client, file, (terms, Purpose::Approve), reason, accept).await;
    signed.map_err(|failure| not_signed(terms.request(), &failure))
}

impl CheckedStatement {
    /// Checks a statement against `terms`. `roster` is absent only for a suspended user, who cannot read it.
    ///
    /// # Errors
    /// Names the first line that does not match.
    pub fn new(
        status: StatementStatus,
        terms: &Terms,
        purpose: Purpose,
        roster: Option<&VerifiedRoster>,
    ) -> Result<Self, Failure> {
        let statement = &status.statement;
        let next = terms.check(statement, purpose, roster).map_err(|why| {
            Failure::check_hint(
                format!("the statement of {} was not signed: {why}", terms.request()),
                "a node may be faulty or dishonest; compare with another node through --endpoints, and tell an admin",
            )
        })?;
        let current = roster.and_then(|it| it.chain.current());
        let roster_changes = next.as_ref().map(|next| differences(current, next));
        let roster_changes = roster_changes.unwrap_or_default();
        let text = format_statement(statement, next.as_ref(), &roster_changes);
        Ok(Self { status, text, roster_changes, purpose })
    }

    /// Loads the caller's key, and checks that the roster lists it.
    ///
    /// # Errors
    /// The key is unusable or not in the roster, or the caller has none and may not sign.
    pub fn key(&self, file: &KeyFile) -> Result<SigningKey, Failure> {
        match (self.status.your_keys.is_empty(), file.exists()) {
            (false, _) => file.load_one_of(&self.status.your_keys),
            // The cluster's refusal names the exact cause.
            (true, true) => file.load(),
            (true, false) => Err(Failure::Refused(Box::new(Problem {
                kind: "https://cryptorun.dev/problems/not_allowed".to_owned(),
                status: 403,
                detail: format!(
                    "cannot sign {}: you have signed it, or you are not one of its approvers with a key in the roster",
                    self.status.request
                ),
                hint: Some("see your roles and your key: cryptorun whoami".to_owned()),
                ..Problem::default()
            }))),
        }
    }

    /// Signs the statement and posts the signature.
    ///
    /// # Errors
    /// The key does not sign, the statement has changed, or the cluster refuses the signature.
    pub async fn sign(
        &self,
        client: &CliClient,
        key: &SigningKey,
        reason: Option<String>,
    ) -> Result<Accepted, Failure> {
        self.try_sign(client, key, reason).await?.ok_or_else(|| restated(self.status.request))
    }

    /// Returns `None` if the signature was refused because the statement has changed.
    async fn try_sign(
        &self,
        client: &CliClient,
        key: &SigningKey,
        reason: Option<String>,
    ) -> Result<Option<Accepted>, Failure> {
        let StatementStatus { request, statement, .. } = &self.status;
        let body =
            SignRequest { purpose: self.purpose, signature: key.sign(statement).await?, reason };
        let path = format!("/v1/statements/{request}/signatures");
        match client.change(Method::Post, &path, &body).await {
            Err(refusal @ Failure::Refused(_)) => {
                match fetch_statement(client, *request, self.purpose).await {
                    Ok(now) if now.statement != *statement => Ok(None),
                    _ => Err(refusal),
                }
            }
            other => other.map(Some),
        }
    }
}

async fn sign_if(
    client: &CliClient,
    file: &KeyFile,
    (terms, purpose): (&Terms, Purpose),
    reason: Option<String>,
    mut accept: impl FnMut(&CheckedStatement) -> bool,
) -> Result<Option<Accepted>, Failure> {
    for _ in 0..ATTEMPTS_MAX {
        let Some(checked) = prepare(client, terms, purpose).await? else { return Ok(None) };
        if !accept(&checked) {
            return Ok(None);
        }
        let accepted = checked.try_sign(client, &checked.key(file)?, reason.clone()).await?;
        if accepted.is_some() {
            return Ok(accepted);
        }
    }
    Err(restated(terms.request()))
}

async fn fetch_statement(
    client: &CliClient,
    request: ProposalId,
    purpose: Purpose,
) -> Result<StatementStatus, Failure> {
    let purpose = match purpose {
        Purpose::Approve => "approve",
        Purpose::BreakGlass => "break_glass",
        Purpose::Review => "review",
    };
    client.get(&format!("/v1/statements/{request}?purpose={purpose}")).await
}

fn restated(request: ProposalId) -> Failure {
    Failure::check_hint(
        format!("{request} was not signed: its statement changed after it was read"),
        format!("read and sign the new one: cryptorun replication approve {request}"),
    )
}

/// Describes a failure to sign a request that exists, so that the user does not make the request again.
pub fn not_signed(request: ProposalId, failure: &Failure) -> Failure {
    let cause = failure.hint().map(|hint| format!("{hint}\n      ")).unwrap_or_default();
    Failure::check_hint(
        format!("{request} was requested, but your signature is not confirmed: {failure}"),
        format!(
            "{cause}read and sign it:  cryptorun replication approve {request}\n      or withdraw it:    cryptorun replication cancel {request}"
        ),
    )
}

fn format_statement(statement: &Statement, roster: Option<&Roster>, changes: &[String]) -> String {
    let mut roster_lines = Statement::new("");
    roster.iter().for_each(|roster| roster.write(&mut roster_lines));
    let is_roster_line = |line: &str| roster_lines.0.lines().skip(2).any(|it| it == line);
    let lines = statement.0.split_terminator('\n').filter(|line| !is_roster_line(line));
    let mut text: String = lines.map(|line| format!("  {line}\n")).collect();
    if let Some(roster) = roster {
        text.push_str(&format!("  roster entry {}:\n", roster.number));
        text.extend(changes.iter().map(|line| format!("    {line}\n")));
    }
    escape_hidden(&text).into_owned()
}
