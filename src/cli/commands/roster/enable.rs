//! `roster enable`: requests the first roster of a running cluster, or completes one of an earlier release.

use super::{offer_key, request_change};
use crate::commands::signing::caller;
use crate::{CommandResult, Context, Exit};
use clap::Args;
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::model::roster::change::RosterChange;
use cryptorun_core::model::users::Role;
use cryptorun_core::wire::Accepted;
use cryptorun_view::render::text::list;
use cryptorun_view::signing::fetch_roster;

#[derive(Clone, Debug, Args)]
pub struct Enable {
    /// Use this SSH key, or ssh-agent's only key, instead of a generated one
    #[arg(long, value_name = "FILE|agent")]
    ssh_key: Option<String>,
    /// Reason, for the audit log
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

pub async fn run(args: Enable, context: &mut Context) -> CommandResult {
    let status = fetch_roster(&context.client).await?;
    if status.current.as_ref().is_some_and(|it| !it.is_complete()) {
        return request_change(RosterChange::Complete, args.reason, context).await;
    }
    if status.current.is_some() {
        let unchanged = Accepted { index: 0, outcome: Outcome::Done };
        context.show(&unchanged, |_, _| "signed approvals are already on\n".to_owned())?;
        return Ok(Exit::Done);
    }
    let (mut keys, me) = (status.offered_keys, caller(context).await?);
    keys.insert(me, offer_key(args.ssh_key.as_deref(), context).await?.0);
    let config: ClusterConfig = context.client.get("/v1/config").await?;
    keys.retain(|id, _| config.people.contains_key(id));
    let approvers = config
        .people
        .iter()
        .filter(|(id, it)| !id.is_service() && it.has_role(Role::Approver, None, None));
    let keyless: Vec<_> = approvers.map(|(id, _)| id).filter(|id| !keys.contains_key(id)).collect();
    if !keyless.is_empty() {
        context.screen.print_stderr(format_args!(
            "warning: no key is offered by {}, who cannot approve before running: cryptorun user add-key",
            list(keyless)
        ));
    }
    let exit = request_change(RosterChange::Start { keys }, args.reason, context).await?;
    context.screen.print_stderr(
        "each user must check their own key's fingerprint; see: cryptorun roster show",
    );
    Ok(exit)
}
