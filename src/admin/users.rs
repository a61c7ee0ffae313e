//! `cryptorun user`, and those of its commands that handle certificates: `invite`, `join`, `confirm` and `renew`.
//!
//! An invitation is a short-lived certificate without a role. With it, the invited user sends a signing request and a
//! public signing key through the cluster, and receives a certificate. Private keys stay on that user's machine.

mod confirm;
mod folder;
mod invite;
mod issuer;
mod join;
mod renew;
mod token;

use crate::process::runtime;
use clap::{Args, Subcommand};
use cryptorun_cli::output::screen::Screen;
use cryptorun_core::model::enrollment::INVITATION_LIFETIME;
use cryptorun_core::wire::Problem;
use cryptorun_platform::tls::error_chain;
use cryptorun_view::args::ClientArgs;
use cryptorun_view::exit::Exit;
use cryptorun_view::failure::Failure;
use std::time::{Duration, Instant};

const LIFETIME: Duration = Duration::from_millis(INVITATION_LIFETIME.0);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Args)]
pub struct UserArgs {
    #[command(flatten)]
    client: ClientArgs,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Clone, Debug, Subcommand)]
enum Verb {
    #[command(flatten)]
    Certificates(CertificateVerb),
    #[command(flatten)]
    Keys(cryptorun_cli::UserVerb),
}

#[derive(Clone, Debug, Subcommand)]
enum CertificateVerb {
    /// Invite a user to create their own keys; without a deployment file, give the CA's folder as --ca
    Invite(invite::InviteArgs),
    /// Accept an invitation: create your keys, get your certificate and set up your context
    Join(join::JoinArgs),
    /// Check an invited user's fingerprint, approve their key and issue their certificate
    Confirm(confirm::ConfirmArgs),
    /// Install your renewed certificate and the cluster's current endpoints
    Renew(renew::RenewArgs),
}

pub fn run(UserArgs { client, verb }: UserArgs) -> Exit {
    let verb = match verb {
        Verb::Keys(verb) => return cryptorun_cli::run_user(verb, client),
        Verb::Certificates(verb) => verb,
    };
    // These commands make several changes and are safe to repeat, so one idempotency key does not apply.
    let (client, screen) = (ClientArgs { request: None, ..client }, &mut Screen::of_process());
    let command = async {
        match verb {
            CertificateVerb::Invite(args) => invite::run(args, client, screen).await,
            CertificateVerb::Join(args) => join::run(args, client, screen).await,
            CertificateVerb::Confirm(args) => confirm::run(args, client, screen).await,
            CertificateVerb::Renew(args) => renew::run(&args, &client, screen),
        }
    };
    let result = runtime().map_err(failed).and_then(|runtime| runtime.block_on(command));
    result.unwrap_or_else(|failure| {
        screen.print_failure(&failure);
        failure.exit()
    })
}

/// Repeats `read` until it returns a value, also while the cluster is unreachable, for the lifetime of an invitation.
async fn wait_for<T>(
    read: impl AsyncFn() -> Result<Option<T>, Failure>,
) -> Result<Option<T>, Failure> {
    let begun = Instant::now();
    loop {
        match read().await {
            Ok(None) | Err(Failure::Unreachable { .. }) if begun.elapsed() < LIFETIME => {
                tokio::time::sleep(POLL_INTERVAL).await
            }
            result => return result,
        }
    }
}

/// Creates a refusal that this program makes, and not the cluster.
fn refused(detail: impl Into<String>, hint: impl Into<String>) -> Failure {
    let (detail, hint) = (detail.into(), Some(hint.into()));
    Failure::Refused(Box::new(Problem { detail, hint, ..Problem::default() }))
}

/// Converts an error of a local file or certificate, with its causes.
fn failed(error: impl std::error::Error) -> Failure {
    Failure::check(error_chain(&error))
}
