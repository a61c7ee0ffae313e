//! `user remove-key`: requests that a key be removed from the roster.

use super::resolve_user;
use crate::commands::roster::{request_change, require_roster};
use crate::commands::signing::caller;
use crate::{CommandResult, Context, Failure};
use clap::Args;
use cryptorun_core::model::roster::change::RosterChange;
use cryptorun_core::types::ssh::PublicKey;
use cryptorun_view::render::text::list;

const PREFIX: &str = "SHA256:";
/// The shortest beginning of a fingerprint that names a key.
const FINGERPRINT_CHARS_MIN: usize = 8;

#[derive(Clone, Debug, Args)]
#[command(allow_missing_positional = true)]
pub struct RemoveKey {
    /// Owner of the key [default: you]
    user: Option<String>,
    /// Fingerprint from `cryptorun user list`, or its beginning
    fingerprint: String,
    /// Reason, for the audit log
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

pub async fn run(args: RemoveKey, context: &mut Context) -> CommandResult {
    let roster = require_roster("remove a key", context).await?;
    let user = match &args.user {
        Some(typed) => resolve_user(typed, roster.users.keys())?,
        None => caller(context).await?,
    };
    let keys = roster.users.get(&user).map(|it| it.keys.clone()).unwrap_or_default();
    let named: Vec<&PublicKey> =
        keys.iter().filter(|key| names_key(&args.fingerprint, key)).collect();
    let [key] = named[..] else {
        let known = list(keys.iter().map(PublicKey::fingerprint));
        return Err(Failure::usage_hint(
            format!("'{}' does not name one key of {user}; known: {known}", args.fingerprint),
            "see all keys: cryptorun user list",
        ));
    };
    let file = context.key_file()?;
    if keys.len() > 1 && file.public_key().is_ok_and(|own| own == *key) {
        context.screen.print_stderr(format_args!(
            "warning: you sign with this key; after its removal, delete {} and run: cryptorun user add-key --ssh-key NEW_KEY",
            file.path.display()
        ));
    }
    request_change(RosterChange::RemoveKey { user, key: key.clone() }, args.reason, context).await
}

/// Returns whether `text` is a key's fingerprint, its beginning, its line from `ssh-keygen -l`, or the key itself.
pub fn names_key(text: &str, key: &PublicKey) -> bool {
    let digest = text.split_once(PREFIX).map_or(text, |(_, rest)| rest);
    let digest =
        digest.split_whitespace().next().unwrap_or_default().trim_end_matches(['=', ',', '.', '…']);
    let is_prefix = digest.len() >= FINGERPRINT_CHARS_MIN
        && key.fingerprint().starts_with(&format!("{PREFIX}{digest}"));
    is_prefix || text.parse().is_ok_and(|typed: PublicKey| typed == *key)
}
