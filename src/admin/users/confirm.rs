//! `user confirm`: compares an invited user's fingerprint, signs the key's enrollment and issues the certificate.

use super::issuer::{Issuer, IssuerArgs};
use super::{failed, refused, wait_for};
use clap::Args;
use cryptorun_cli::invocation::show;
use cryptorun_cli::output::screen::Screen;
use cryptorun_client::api::transport::Method;
use cryptorun_core::model::enrollment::{Invitation, Invite, Join};
use cryptorun_core::model::roster::change::RosterChange;
use cryptorun_core::model::rules::{RuleDiff, RuleId, RuleOutcome, RuleState};
use cryptorun_core::model::tls_key::TlsKey;
use cryptorun_core::model::users::{OperatorId, Role, format_missing_approvers};
use cryptorun_core::types::position::Hash;
use cryptorun_core::wire::{CertificateDelivery, RosterStatus, RuleStatus};
use cryptorun_platform::identity::SpiffeId;
use cryptorun_platform::pki;
use cryptorun_view::args::ClientArgs;
use cryptorun_view::client::{CliClient, query};
use cryptorun_view::exit::Exit;
use cryptorun_view::failure::Failure;
use cryptorun_view::render::text::{format_time, list, one_line};
use cryptorun_view::signing::{self, KeyFile, Terms};
use serde::Serialize;

const FINGERPRINT_PREFIX: &str = "SHA256:";
/// The length of a SHA-256 hash in base64 without padding.
const FINGERPRINT_DIGITS: usize = 43;

#[derive(Clone, Debug, Args)]
pub struct ConfirmArgs {
    /// Invited user
    user: String,
    #[command(flatten)]
    comparison: Comparison,
    #[command(flatten)]
    issuer: IssuerArgs,
}

#[derive(Clone, Debug, Args)]
pub struct Comparison {
    /// Wait until the user has joined, as on a terminal, and then confirm
    #[arg(long)]
    pub wait: bool,
    /// Fingerprint that the user has told you over another channel
    #[arg(long, value_name = "SHA256:…", value_parser = parse_fingerprint)]
    pub fingerprint: Option<String>,
    /// Accept the key without comparing its fingerprint
    #[arg(long, conflicts_with = "fingerprint")]
    pub yes: bool,
}

/// The state of an invitation after the command.
#[derive(Serialize)]
pub struct Confirmed {
    user: String,
    /// Absent until the user has joined.
    fingerprint: Option<String>,
    /// The rule change that still waits.
    waiting: Option<RuleId>,
    #[serde(skip)]
    pub text: String,
    #[serde(skip)]
    pub exit: Exit,
}

pub async fn run(
    args: ConfirmArgs,
    client: ClientArgs,
    screen: &mut Screen,
) -> Result<Exit, Failure> {
    let (format, issuer) = (client.output, Issuer::open(&args.issuer, client, &args.user)?);
    let wait = args.comparison.wait || screen.terminal.interactive;
    let comparison = Comparison { wait, ..args.comparison };
    let confirmed = confirm(&issuer, &issuer.connect()?, &comparison, None, screen).await?;
    show(format, screen, &confirmed, |it, _| it.text.clone())?;
    Ok(confirmed.exit)
}

/// Confirms the invitation of the issuer's user, reading the cluster as of log index `index` or later.
pub async fn confirm(
    issuer: &Issuer,
    client: &CliClient,
    comparison: &Comparison,
    index: Option<u64>,
    screen: &mut Screen,
) -> Result<Confirmed, Failure> {
    let user = &issuer.identity.id;
    let again = format!("cryptorun user confirm {user}{}", issuer.options);
    let mut result = Confirmed {
        user: user.clone(),
        fingerprint: None,
        waiting: None,
        text: String::new(),
        exit: Exit::Pending,
    };
    let read = async || read_joined(issuer, client, index).await;
    let mut joined = read().await?;
    if joined.is_none() && comparison.wait {
        comparison.require_possible(screen)?;
        screen.print_stderr(format_args!(
            "waiting for {user} to join; you can stop, and continue with: {again}"
        ));
        joined = wait_for(read).await?;
    }
    let Some((invitation, join)) = joined else {
        result.text = format!("{user} has not joined yet; afterwards, run: {again}\n");
        return Ok(result);
    };
    let fingerprint = join.key.fingerprint();
    if let Some(lost) = &invitation.invite.recovers {
        screen.print_stderr(format_args!("this is a recovery, which replaces all keys of {lost}"));
    }
    if !comparison.accepts(user, &fingerprint, screen)? {
        result.text = format!(
            "nothing was changed; if the key is not {user}'s, tell all approvers and invite {user} again\n"
        );
        return Ok(result);
    }
    // The rule change may have ended while the prompt waited.
    let waiting = match invitation.rule {
        Some(id) => read_waiting(client, id, None, user, &again).await?,
        None => None,
    };
    // Sign first, so that the user's `join` ends with the final state. A failure does not hold the certificate back.
    let signed = match &waiting {
        Some(status) if !invitation.invite.unsigned => {
            sign(issuer, client, status, &invitation.invite, &join).await
        }
        _ => Ok(()),
    };
    let index = deliver(issuer, client, &invitation, &join, screen).await?;
    result.text = format!("issued the certificate of {user}\n");
    signed.inspect_err(|_| {
        screen.print_stderr(format_args!(
            "issued the certificate of {user}, but did not approve the key"
        ))
    })?;

    let waiting = match waiting {
        Some(status) => read_waiting(client, status.rule.id, index, user, &again).await?,
        None => None,
    };
    let roster = read_roster(client, index).await?;
    match (&waiting, &roster.current) {
        (Some(status), _) => result.text += &describe_wait(status, &roster),
        (None, Some(current)) if current.owner(&join.key).is_some() => {
            result.text += &format!("{user}'s key is in the roster\n")
        }
        _ => {}
    }
    let exit = if waiting.is_some() { Exit::Pending } else { Exit::Done };
    Ok(Confirmed {
        fingerprint: Some(fingerprint),
        waiting: waiting.map(|it| it.rule.id),
        exit,
        ..result
    })
}

/// Reads the roster and the invitations, as of log index `index` or later.
pub async fn read_roster(client: &CliClient, index: Option<u64>) -> Result<RosterStatus, Failure> {
    client.get(&format!("/v1/roster{}", wait_query(index))).await
}

impl Comparison {
    /// Fails in a script that has no way to compare the fingerprint.
    pub fn require_possible(&self, screen: &Screen) -> Result<(), Failure> {
        if self.yes || self.fingerprint.is_some() || screen.terminal.interactive {
            return Ok(());
        }
        Err(Failure::usage_hint(
            "confirming a key in a script needs --fingerprint or --yes",
            "ask the user, over another channel, for the fingerprint that `cryptorun user join` has printed",
        ))
    }

    fn accepts(&self, user: &str, actual: &str, screen: &mut Screen) -> Result<bool, Failure> {
        screen.print_stderr(format_args!("{user} has joined with the key {actual}"));
        self.require_possible(screen)?;
        match &self.fingerprint {
            Some(expected) if expected != actual => Err(refused(
                format!("that key is not {expected}; nothing was changed"),
                format!(
                    "if that is {user}'s fingerprint, someone else has used the invitation: tell all approvers, deny its rule change, and invite {user} again"
                ),
            )),
            Some(_) => Ok(true),
            None => Ok(self.yes
                || screen.confirm(&format!(
                    "call or meet {user}: does their screen show the same fingerprint?"
                ))),
        }
    }
}

/// Returns the user's invitation and request, or `None` if the user has not joined yet.
async fn read_joined(
    issuer: &Issuer,
    client: &CliClient,
    index: Option<u64>,
) -> Result<Option<(Invitation, Join)>, Failure> {
    let (user, all) = (&issuer.identity.id, read_roster(client, index).await?.invitations);
    let invitation = all.into_iter().find(|it| it.invite.user.0 == *user).ok_or_else(|| {
        refused(
            format!("{user} has no invitation, or it has expired"),
            format!("run: cryptorun user invite {user}{}", issuer.options),
        )
    })?;
    Ok(invitation.joined.clone().map(|join| (invitation, join)))
}

/// Returns a rule change that waits, or `None` if it was applied. Any other end is a refusal.
async fn read_waiting(
    client: &CliClient,
    id: RuleId,
    index: Option<u64>,
    user: &str,
    again: &str,
) -> Result<Option<RuleStatus>, Failure> {
    let status: RuleStatus = client.get(&format!("/v1/rules/{id}{}", wait_query(index))).await?;
    match &status.rule.state {
        RuleState::Waiting => Ok(Some(status)),
        RuleState::Ended(RuleOutcome::Applied) => Ok(None),
        RuleState::Ended(outcome) => Err(refused(
            format!("{id}, which adds {user}'s key, has ended: {}", one_line(&outcome.to_string())),
            format!(
                "to request it again, {user} repeats `cryptorun user join` with the same invitation; then run: {again}"
            ),
        )),
    }
}

/// Signs the enrollment of exactly the compared key, unless the caller has signed it or has no key in the roster.
async fn sign(
    issuer: &Issuer,
    client: &CliClient,
    status: &RuleStatus,
    invite: &Invite,
    join: &Join,
) -> Result<(), Failure> {
    let tls = requested_tls_key(&join.certificate_request, &issuer.identity)?;
    let (id, user) = (status.rule.id, &invite.user);
    let enroll = |tls| match invite.recovers.clone() {
        Some(lost) => RosterChange::Recover {
            lost,
            user: user.clone(),
            key: join.key.clone(),
            unsigned: invite.unsigned,
            tls,
        },
        None => RosterChange::AddKey { user: user.clone(), key: join.key.clone(), tls },
    };
    // The cluster leaves out a key that it does not need.
    let parts = [enroll(None), RosterChange::admit_tls_key(user, tls.clone())];
    let change = parts
        .into_iter()
        .find(|it| status.rule.change == RuleDiff::Roster(it.clone()))
        .unwrap_or_else(|| enroll(Some(tls)));
    let (file, terms) =
        (KeyFile::locate(&issuer.client_args)?, Terms::OwnRule(id, RuleDiff::Roster(change)));
    signing::sign_own(client, &file, &terms, None, |_| {}).await.map(drop)
}

/// Returns the key in a signing request, as the roster names it for this identity.
pub fn requested_tls_key(request: &str, id: &SpiffeId) -> Result<TlsKey, Failure> {
    Ok(TlsKey {
        region: id.region.as_str().into(),
        key: Hash::of(&pki::requested_key(request).map_err(failed)?),
    })
}

/// Issues and delivers the certificate, unless that is done. Returns the log index of the delivery.
async fn deliver(
    issuer: &Issuer,
    client: &CliClient,
    invitation: &Invitation,
    join: &Join,
    screen: &mut Screen,
) -> Result<Option<u64>, Failure> {
    if invitation.certificate.is_some() && issuer.has_in_bundle(&join.certificate_request) {
        return Ok(None);
    }
    let certificate = issuer.certify(&join.certificate_request)?;
    if let Some(warning) = issuer.keep_in_bundle(&certificate)? {
        screen.print_stderr(format_args!("warning: {warning}"));
    }
    let path = format!("/v1/invitations/{}/certificate", query(&invitation.invite.guest));
    let delivery = CertificateDelivery { certificate: issuer.with_revocation_list(&certificate) };
    Ok(Some(client.change(Method::Post, &path, &delivery).await?.index))
}

fn describe_wait(status: &RuleStatus, roster: &RosterStatus) -> String {
    let id = status.rule.id;
    let approvers = roster.current.iter().flat_map(|it| it.active_with_role(Role::Approver));
    let others: Vec<&OperatorId> =
        approvers.filter(|it| !status.rule.approvals.contains_key(it)).collect();
    let who =
        if others.is_empty() { "no other approver has a key".to_owned() } else { list(others) };
    let missing = format_missing_approvers(status.people_missing);
    let mut text = format!(
        "{id} waits for {missing}: {who}\n   approve with:  cryptorun replication approve {id}\n"
    );
    if let Some(recovery) = roster.recoveries.iter().find(|it| it.rule == id) {
        text += &format!(
            "without them, it takes effect at {} unless an approver denies it\n",
            format_time(recovery.due)
        );
    }
    text
}

fn wait_query(index: Option<u64>) -> String {
    index.map(|it| format!("?wait_index={it}")).unwrap_or_default()
}

/// Reads a fingerprint with or without its prefix, padding and surrounding text.
fn parse_fingerprint(text: &str) -> Result<String, String> {
    let start = text
        .to_ascii_uppercase()
        .find(FINGERPRINT_PREFIX)
        .map_or(0, |at| at + FINGERPRINT_PREFIX.len());
    let words = text[start..].split(|c: char| !c.is_ascii_alphanumeric() && !"+/".contains(c));
    match words.into_iter().find(|word| !word.is_empty()) {
        Some(digits) if digits.len() == FINGERPRINT_DIGITS => {
            Ok(format!("{FINGERPRINT_PREFIX}{digits}"))
        }
        _ => Err(format!(
            "a fingerprint is {FINGERPRINT_PREFIX} and {FINGERPRINT_DIGITS} characters"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_core::types::ssh::PrivateKey;

    #[test]
    fn fingerprint_is_read_as_people_paste_it() {
        let full = PrivateKey::from_seed([1; 32]).public_key().fingerprint();
        let digits = &full[FINGERPRINT_PREFIX.len()..];
        for typed in [
            digits.to_owned(),
            format!(" sha256: {digits}=\r"),
            format!("256 {full} ben (ED25519)"),
        ] {
            assert_eq!(parse_fingerprint(&typed).as_ref(), Ok(&full));
        }
        assert!(parse_fingerprint(&full[..20]).is_err() && parse_fingerprint("").is_err());
    }
}
