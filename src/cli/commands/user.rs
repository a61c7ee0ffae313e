//! `cryptorun user`: lists users, and changes their keys and access in the roster. The binary adds the commands that
//! need the CA.

mod add_key;
mod list;
mod recover;
mod remove_key;
mod suspension;

pub use remove_key::names_key;

use crate::{CommandResult, Context, Failure};
use clap::Subcommand;
use cryptorun_core::model::roster::Roster;
use cryptorun_core::model::users::OperatorId;

#[derive(Clone, Debug, Subcommand)]
pub enum UserVerb {
    /// List the users with their roles and signing keys
    List,
    /// Enroll a signing key for yourself, or offer one for the first roster
    AddKey(add_key::AddKey),
    /// Remove a signing key from the roster
    RemoveKey(remove_key::RemoveKey),
    /// Take all access from a user at once; one admin suffices
    Suspend(suspension::Target),
    /// End a user's suspension
    Reinstate(suspension::Reinstate),
    /// Replace your lost signing keys with a new key, after a delay
    Recover(recover::Recover),
}

pub async fn run(verb: UserVerb, context: &mut Context) -> CommandResult {
    match verb {
        UserVerb::List => list::run(context).await,
        UserVerb::AddKey(args) => add_key::run(args, context).await,
        UserVerb::RemoveKey(args) => remove_key::run(args, context).await,
        UserVerb::Suspend(args) => suspension::suspend(args, context).await,
        UserVerb::Reinstate(args) => suspension::reinstate(args, context).await,
        UserVerb::Recover(args) => recover::run(args, context).await,
    }
}

/// Finds a name among `known`, ignoring case unless there is an exact match.
fn resolve_user<'a>(
    typed: &str,
    known: impl Iterator<Item = &'a OperatorId> + Clone,
) -> Result<OperatorId, Failure> {
    let typed = typed.trim();
    let exact = known.clone().find(|id| id.0 == typed);
    let found = exact.or_else(|| known.clone().find(|id| id.0.eq_ignore_ascii_case(typed)));
    found.cloned().ok_or_else(|| {
        let known = cryptorun_view::render::text::list(known);
        Failure::usage(format!("no user '{typed}'; known: {known}"))
    })
}

/// Returns whether the roster lists the key in the caller's key file for `user`.
fn holds_enrolled_key(roster: &Roster, user: &OperatorId, context: &Context) -> bool {
    let key = context.key_file().and_then(|file| file.public_key());
    key.is_ok_and(|key| roster.owner(&key) == Some(user))
}
