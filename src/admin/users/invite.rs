//! `user invite`: records an invitation and prints its token.

use super::confirm::{self, Comparison};
use super::issuer::{Issuer, IssuerArgs};
use super::token::{InvitationToken, Terms};
use super::{LIFETIME, failed};
use crate::deploy::NO_REGION;
use clap::Args;
use cryptorun_cli::invocation::show;
use cryptorun_cli::output::screen::Screen;
use cryptorun_client::api::transport::Method;
use cryptorun_core::model::enrollment::{GUEST_PREFIX, Invite};
use cryptorun_platform::identity::{IdentityClass, SpiffeId};
use cryptorun_platform::pki::Validity;
use cryptorun_platform::random::{OsRandom, Random};
use cryptorun_view::args::ClientArgs;
use cryptorun_view::exit::Exit;
use cryptorun_view::failure::Failure;
use cryptorun_view::signing::VerifiedRoster;
use serde_json::json;

#[derive(Clone, Debug, Args)]
pub struct InviteArgs {
    /// User to invite
    #[arg(required_unless_present = "recover")]
    user: Option<String>,
    /// Replace all keys of this user, or by default of the invited user, after the recovery delay
    #[arg(long, value_name = "LOST_USER", num_args = 0..=1)]
    recover: Option<Option<String>>,
    /// Recover without any signature, because no approver has a key left
    #[arg(long)]
    all_keys_lost: bool,
    #[command(flatten)]
    comparison: Comparison,
    #[command(flatten)]
    issuer: IssuerArgs,
}

pub async fn run(
    args: InviteArgs,
    client: ClientArgs,
    screen: &mut Screen,
) -> Result<Exit, Failure> {
    let lost = args.recover.clone().flatten();
    let user =
        args.user.or(lost.clone()).ok_or_else(|| Failure::usage("name the user to invite"))?;
    // A captured token cannot be sent on while this command waits for its use.
    let waits =
        args.comparison.wait || (screen.terminal.interactive && screen.terminal.stdout_terminal);
    if waits {
        args.comparison.require_possible(screen)?;
    }
    let (format, issuer) = (client.output, Issuer::open(&args.issuer, client, &user)?);
    let client = issuer.connect()?;
    let roster = confirm::read_roster(&client, None).await?;
    let terms = Terms {
        endpoints: client.endpoints().to_vec(),
        identity: issuer.identity.to_string(),
        roster: VerifiedRoster::new(&roster)?.chain.first_hash(),
    };
    let guest = SpiffeId {
        class: IdentityClass::Service,
        region: NO_REGION.to_owned(),
        id: format!("{GUEST_PREFIX}{:016x}", OsRandom.next_u64()),
        ..issuer.identity.clone()
    };
    let leaf = issuer.authority.issue(&guest, Validity::from_now(LIFETIME)).map_err(failed)?;
    let token =
        InvitationToken::new(terms, &leaf, issuer.authority.cert_pem()).and_then(|it| it.encode());
    let token = token
        .ok_or_else(|| Failure::check("the CA's certificates do not fit into an invitation"))?;
    let is_recovery = args.recover.is_some() || args.all_keys_lost;
    let invite = Invite {
        guest: guest.id,
        user: user.as_str().into(),
        recovers: is_recovery.then(|| lost.as_deref().unwrap_or(&user).into()),
        unsigned: args.all_keys_lost,
    };
    let index = client.change(Method::Post, "/v1/invitations", &invite).await?.index;

    screen.print_stderr(format_args!(
        "send this invitation to {user} alone; it works once, for 24 hours:"
    ));
    show(format, screen, &json!({ "user": user, "invitation": token }), |_, _| {
        format!("{token}\n")
    })?;
    screen.print_stderr(format_args!("{user} runs: cryptorun user join INVITATION"));
    if !waits {
        screen.print_stderr(format_args!(
            "then run: cryptorun user confirm {user}{}",
            issuer.options
        ));
        return Ok(Exit::Done);
    }
    let comparison = Comparison { wait: true, ..args.comparison };
    let confirmed = confirm::confirm(&issuer, &client, &comparison, Some(index), screen).await?;
    screen.print_stderr(confirmed.text.trim_end());
    Ok(confirmed.exit)
}
