//! `user add-key`: requests that a key of the caller be added to the roster, or offers it for the first roster.

use super::holds_enrolled_key;
use crate::commands::replication::rules;
use crate::commands::roster::{offer_key, open_change, request_change};
use crate::commands::signing::caller;
use crate::{CommandResult, Context, Exit, Failure};
use clap::Args;
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::roster::change::RosterChange;
use cryptorun_core::wire::Accepted;
use cryptorun_view::signing::{ExistingKey, fetch_roster};

#[derive(Clone, Debug, Args)]
pub struct AddKey {
    /// Use this SSH key, or ssh-agent's only key, instead of a generated one
    #[arg(long, value_name = "FILE|agent")]
    ssh_key: Option<String>,
    /// Enroll the public key of a passkey or of another device
    #[arg(long, value_name = "TEXT", conflicts_with = "ssh_key")]
    public_key: Option<String>,
    /// Reason, for the audit log
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

pub async fn run(args: AddKey, context: &mut Context) -> CommandResult {
    let (status, user) = (fetch_roster(&context.client).await?, caller(context).await?);
    let Some(roster) = status.current else { return offer(args, context).await };
    let (file, can_sign) = (context.key_file()?, holds_enrolled_key(&roster, &user, context));
    let key = match (&args.public_key, &args.ssh_key) {
        (Some(text), _) => ExistingKey::find(text)?.public,
        // The enrolled key stays in its file, because it must sign this request.
        (None, Some(text)) if can_sign => {
            context.screen.print_stderr(format_args!(
                "{} stays your signing key; use the new one with --signing-key FILE",
                file.path.display()
            ));
            ExistingKey::find(text)?.test().await?
        }
        (None, ssh_key) => file.set_up(ssh_key.as_deref()).await?,
    };
    if roster.owner(&key) == Some(&user) {
        let unchanged = Accepted { index: 0, outcome: Outcome::Done };
        context.show(&unchanged, |_, _| {
            format!("your key {} is already in the roster\n", key.fingerprint())
        })?;
        return Ok(Exit::Done);
    }
    let has_other_keys = roster.users.get(&user).is_some_and(|it| !it.keys.is_empty());
    let change = RosterChange::AddKey { user, key, tls: None };
    if can_sign {
        return request_change(change, args.reason, context).await;
    }
    let opened = open_change(&change, args.reason, context).await?;
    context.screen.print_stderr("tell the approvers this fingerprint in person or by phone");
    if has_other_keys {
        context.screen.print_stderr(
            "none of your enrolled keys is here; sign where one is, or, if they are lost, run: cryptorun user recover",
        );
    }
    rules::show_requested(&opened, &change.to_string(), context)
}

async fn offer(args: AddKey, context: &mut Context) -> CommandResult {
    if args.public_key.is_some() {
        return Err(Failure::usage_hint(
            "cannot add another device's key: signed approvals are off",
            "first offer this device's key with `cryptorun user add-key`; an admin then runs: cryptorun roster enable",
        ));
    }
    let (key, accepted) = offer_key(args.ssh_key.as_deref(), context).await?;
    context.show(&accepted, |_, _| {
        format!("your key {} is offered for the first roster\n", key.fingerprint())
    })?;
    context.screen.print_stderr(
        "next, once each approver has offered a key, an admin runs: cryptorun roster enable",
    );
    Ok(Exit::Done)
}
