//! `user recover`: requests that the caller's lost keys be replaced with a new key.

use crate::commands::replication::rules;
use crate::commands::roster::{open_change, require_roster};
use crate::commands::signing::caller;
use crate::{CommandResult, Context, Exit, Failure};
use clap::Args;
use cryptorun_core::model::config::edit::format_duration;
use cryptorun_core::model::roster::change::RosterChange;
use cryptorun_view::contexts::cannot_write;
use cryptorun_view::signing::{KEY_FILE, KeyFile};

#[derive(Clone, Debug, Args)]
pub struct Recover {
    /// Proceed without any signature, because no approver has a key left
    #[arg(long)]
    all_keys_lost: bool,
    /// Use this SSH key, or ssh-agent's only key, instead of a generated one
    #[arg(long, value_name = "FILE|agent")]
    ssh_key: Option<String>,
    /// Reason, for the audit log
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

pub async fn run(args: Recover, context: &mut Context) -> CommandResult {
    let (roster, user) = (require_roster("recover keys", context).await?, caller(context).await?);
    if !roster.users.contains_key(&user) {
        let message = format!("cannot recover keys: {user} is not in the roster");
        return Err(Failure::usage_hint(message, "enroll a key: cryptorun user add-key"));
    }
    // A key that is not in the roster is the new key of an earlier attempt.
    let file = context.key_file()?;
    let is_old = file.exists() && !file.public_key().is_ok_and(|key| roster.owner(&key).is_none());
    if is_old && file.path.file_name().is_none_or(|name| name != KEY_FILE) {
        return Err(Failure::usage_hint(
            format!(
                "cannot recover keys: {} holds no new key, and other programs may use it",
                file.path.display()
            ),
            "name a file for the new key with --signing-key FILE",
        ));
    }
    // The old key stays in place until the cluster has accepted the request.
    let path = if is_old { file.path.with_extension("new") } else { file.path.clone() };
    let new = KeyFile { path, ..file.clone() };
    let key = new.set_up(args.ssh_key.as_deref()).await?;
    let change = RosterChange::Recover {
        lost: user.clone(),
        user,
        key,
        unsigned: args.all_keys_lost,
        tls: None,
    };
    let opened = open_change(&change, args.reason, context).await?;
    if is_old {
        let kept = file.set_aside()?;
        std::fs::rename(&new.path, &file.path).map_err(cannot_write(&file.path))?;
        context
            .screen
            .print_stderr(format_args!("your old key file is kept as {}", kept.display()));
    }
    let (id, _) = rules::id_and_missing_approvals(&opened)?;
    let delay = format_duration(roster.settings.recovery_delay);
    let condition = match args.all_keys_lost {
        true => "it needs no signature, so each worker accepts it only once `roster:` in its worker.yaml names the new entry's hash".to_owned(),
        false => format!(
            "another approver must sign it, after checking the fingerprint with you; with {} signatures it takes effect at once\n   approve with:  cryptorun replication approve {id}",
            roster.quorum
        ),
    };
    context.show(&opened, |_, _| {
        format!(
            "{id} waits: {change}\nit takes effect {delay} after the request; all users are notified, and any approver can deny it until then\n{condition}\n"
        )
    })?;
    Ok(Exit::Pending)
}
