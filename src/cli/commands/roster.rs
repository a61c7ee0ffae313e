//! `cryptorun roster`: shows the roster, turns signed approvals on, and changes their settings.

mod enable;
pub(super) mod keys;
pub(super) mod set;
mod show;

use super::replication::rules;
use super::signing::{check_key, sign_rule};
use crate::{CommandResult, Context, Failure};
use clap::Subcommand;
use cryptorun_client::api::transport::Method;
use cryptorun_core::model::roster::Roster;
use cryptorun_core::model::roster::change::RosterChange;
use cryptorun_core::model::rules::RuleDiff;
use cryptorun_core::model::users::Grant;
use cryptorun_core::types::ssh::PublicKey;
use cryptorun_core::wire::{Accepted, OfferKeyRequest, RuleAsked};
use cryptorun_view::render::text::list;
use cryptorun_view::signing::{VerifiedRoster, fetch_roster};

/// The steps that turn signed approvals on in a running cluster.
pub const ENABLE_HINT: &str =
    "each approver runs `cryptorun user add-key`, and then an admin runs `cryptorun roster enable`";

#[derive(Clone, Debug, Subcommand)]
pub enum Verb {
    /// Verify and show the users' keys, the workers, the settings and the standing rules
    Show(show::Show),
    /// Turn signed approvals on, or make an earlier release's roster name all users, services and workers
    Enable(enable::Enable),
    /// Request a change of the roster's settings or workers
    Set(set::Set),
}

pub async fn run(verb: Verb, context: &mut Context) -> CommandResult {
    match verb {
        Verb::Show(args) => show::run(args, context).await,
        Verb::Enable(args) => enable::run(args, context).await,
        Verb::Set(args) => set::run(args, context).await,
    }
}

/// Returns the verified roster, which `action` needs.
pub async fn require_roster(action: &str, context: &Context) -> Result<Roster, Failure> {
    let status = fetch_roster(&context.client).await?;
    VerifiedRoster::new(&status)?;
    let off =
        || Failure::usage_hint(format!("cannot {action}: signed approvals are off"), ENABLE_HINT);
    status.current.ok_or_else(off)
}

/// Requests a change of the roster without signing it.
pub async fn open_change(
    change: &RosterChange,
    reason: Option<String>,
    context: &mut Context,
) -> Result<Accepted, Failure> {
    let (asked, diff) = (RuleAsked::Roster(change.clone()), RuleDiff::Roster(change.clone()));
    rules::open_once(asked, &diff, reason, context).await
}

/// Requests and signs a change of the roster, and prints the result.
pub async fn request_change(
    change: RosterChange,
    reason: Option<String>,
    context: &mut Context,
) -> CommandResult {
    check_key(context).await?;
    let (opened, what) = (open_change(&change, reason, context).await?, change.to_string());
    let signed = sign_rule(opened, RuleDiff::Roster(change), context).await?;
    let is_applied = rules::id_and_missing_approvals(&signed)?.1 == 0;
    rules::show_requested(
        &signed,
        &if is_applied { format!("done: {what}") } else { what },
        context,
    )
}

/// Sets up the caller's key, and offers it for the first roster.
pub async fn offer_key(
    ssh_key: Option<&str>,
    context: &mut Context,
) -> Result<(PublicKey, Accepted), Failure> {
    let file = context.key_file()?;
    let body = OfferKeyRequest { key: file.set_up(ssh_key).await? };
    context
        .screen
        .print_stderr(format_args!("your signing key is {}; keep it safe", file.path.display()));
    // Offering a key twice is harmless, so the idempotency key is left to a request that follows.
    let client = context.client.clone().with_request(None);
    let accepted = client.change(Method::Post, "/v1/roster/keys", &body).await?;
    Ok((body.key, accepted))
}

/// Formats roles, such as `reader, approver for warm`.
pub fn format_grants(grants: &[Grant]) -> String {
    list(grants.iter().map(|Grant { role, tier, region }| {
        let tier = tier.map(|tier| format!(" for {tier}")).unwrap_or_default();
        let region = region.as_ref().map(|region| format!(" in {region}")).unwrap_or_default();
        format!("{role}{tier}{region}")
    }))
}
