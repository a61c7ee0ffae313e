//! `whoami`: shows the caller's identity, roles, signing key and pending approvals.

use crate::commands::signing::{current_roster, user_of};
use crate::{CommandResult, Context, Exit, Failure};
use cryptorun_core::model::config::edit::format_duration;
use cryptorun_core::model::roster::Roster;
use cryptorun_core::model::users::Role;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{StatementStatus, WhoAmI};
use cryptorun_view::render::text::list;
use serde::Serialize;
use std::path::PathBuf;
use std::time::Duration;

const ROSTER_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Serialize)]
struct Identity {
    #[serde(flatten)]
    me: WhoAmI,
    /// Absent without signed approvals, and for a user who approves nothing.
    #[serde(skip_serializing_if = "Option::is_none")]
    signing_key: Option<KeyState>,
}

#[derive(Serialize)]
struct KeyState {
    file: PathBuf,
    fingerprint: Option<String>,
    /// The reason why the key cannot sign, with the next step.
    problem: Option<String>,
}

pub async fn run(context: &mut Context) -> CommandResult {
    let me: WhoAmI = match context.client.get("/v1/whoami").await {
        Err(Failure::Unreachable { .. }) => {
            context.client.get("/v1/whoami?consistency=stale").await?
        }
        confirmed => confirmed?,
    };
    let is_approver = me.grants.iter().any(|grant| grant.role.includes(Role::Approver));
    // The identity is shown even if the roster cannot be read.
    let roster = match is_approver && me.local_age.is_none() {
        true => tokio::time::timeout(ROSTER_TIMEOUT, current_roster(context)).await.ok(),
        false => None,
    };
    let roster = roster.and_then(Result::ok).flatten();
    let signing_key = roster.map(|roster| key_state(&me, &roster, context)).transpose()?;
    // Without a role, only a suspended user may list statements.
    let is_suspended = me.grants.is_empty()
        && context.client.get::<Vec<StatementStatus>>("/v1/statements").await.is_ok();
    context.show(&Identity { me, signing_key }, |identity, _| {
        format_identity(identity, is_suspended)
    })?;
    Ok(Exit::Done)
}

fn key_state(me: &WhoAmI, roster: &Roster, context: &Context) -> Result<KeyState, Failure> {
    let file = context.key_file()?;
    let problem = match roster.users.get(&user_of(me)?).filter(|user| !user.keys.is_empty()) {
        Some(user) => file
            .load_one_of(&user.keys)
            .err()
            .map(|failure| format!("{failure}\n    {}", failure.hint().unwrap_or_default())),
        None => Some("you have no key in the roster; run: cryptorun user add-key".to_owned()),
    };
    let fingerprint = file.public_key().ok().map(|key| key.fingerprint());
    Ok(KeyState { file: file.path, fingerprint, problem })
}

fn format_identity(Identity { me, signing_key }: &Identity, is_suspended: bool) -> String {
    let mut text = format!("{}\n", me.spiffe);
    if is_suspended {
        text.push_str("  suspended: an admin can request your reinstatement\n");
    } else if me.grants.is_empty() {
        text.push_str("  no role: an admin of the cluster can grant one\n");
    }
    for grant in &me.grants {
        let tier = grant.tier.map_or("every tier".to_owned(), |t| t.to_string());
        let region =
            grant.region.as_ref().map_or("every region".to_owned(), |region| region.to_string());
        text.push_str(&format!("  {} for {tier}, {region}\n", grant.role));
    }
    if let Some(KeyState { file, fingerprint, problem }) = signing_key {
        let key = fingerprint.as_deref().unwrap_or("none");
        let state = problem
            .as_deref()
            .unwrap_or("it is in the roster; `cryptorun doctor` tests that it signs");
        text.push_str(&format!("  signing key: {key} ({})\n    {state}\n", file.display()));
    }
    let mut waiting: Vec<String> = me.waiting.iter().map(ToString::to_string).collect();
    waiting.extend(me.rules.iter().map(ToString::to_string));
    if let Some(age) = me.local_age {
        let age = if age == Millis(u64::MAX) {
            "of unknown age".to_owned()
        } else {
            format!("{} old", format_duration(age))
        };
        return text
            + &format!(
                "no quorum has answered, so pending approvals are unknown; the roles are one node's, {age}\n"
            );
    }
    match waiting.is_empty() {
        true => text.push_str("no approval is pending for you\n"),
        false => text.push_str(&format!(
            "waiting for you: {} · cryptorun replication approve\n",
            list(&waiting)
        )),
    }
    text
}
