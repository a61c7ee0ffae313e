//! `user suspend` and `user reinstate`.

use super::resolve_user;
use crate::commands::replication::rules;
use crate::commands::roster::{request_change, require_roster};
use crate::commands::signing::{Approval, refusal};
use crate::{CommandResult, Context, Exit, Failure};
use clap::Args;
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::model::roster::change::RosterChange;
use cryptorun_core::model::statement::{ProposalId, Purpose};
use cryptorun_core::model::users::{OperatorId, Role};
use cryptorun_core::wire::StatementStatus;
use cryptorun_view::signing::Terms;

#[derive(Clone, Debug, Args)]
pub struct Target {
    /// Name of the user
    user: String,
    /// Reason, for the audit log
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

#[derive(Clone, Debug, Args)]
pub struct Reinstate {
    #[command(flatten)]
    target: Target,
    /// Do not ask for confirmation when you sign your own reinstatement
    #[arg(long, short)]
    yes: bool,
}

pub async fn suspend(args: Target, context: &mut Context) -> CommandResult {
    let mut roster = require_roster("suspend a user", context).await?;
    let config: ClusterConfig = context.client.get("/v1/config").await?;
    let user = resolve_user(&args.user, config.people.keys())?;
    let missing_before = roster.approvers_missing();
    roster.suspended.insert(user.clone(), user.clone());
    let exit =
        request_change(RosterChange::Suspend { user: user.clone() }, args.reason, context).await?;
    if exit == Exit::Done && roster.approvers_missing() > missing_before {
        context.screen.print_stderr(format_args!(
            "warning: {} of the {} approvers that a request needs are left. The ways out:\n\
             \x20 if the key is safe, you and then {user} run:  cryptorun user reinstate {user}\n\
             \x20 if it is not, replace it after the recovery delay:  cryptorun user invite --recover {user}\n\
             \x20 if {user} has left, a successor takes over:  cryptorun user invite NAME --recover {user}{}",
            roster.active_with_role(Role::Approver).len(),
            roster.approvers_needed(),
            match roster.settings.break_glass {
                true => "\n  until then, one approver can move a lost scope with --break-glass",
                false => "",
            }
        ));
    }
    Ok(exit)
}

pub async fn reinstate(args: Reinstate, context: &mut Context) -> CommandResult {
    let roster = match require_roster("reinstate a user", context).await {
        Err(Failure::Refused(problem)) if problem.status == 403 => {
            // The name comes from the certificate, so that a node cannot lead an active user to sign without the chain.
            let typed = args.target.user.trim();
            let me = cryptorun_view::client::own_name(&context.args).unwrap_or(typed.to_owned());
            return match me.eq_ignore_ascii_case(typed) {
                true => sign_own_reinstatement(OperatorId(me), args, context).await,
                false => Err(Failure::Refused(problem)),
            };
        }
        other => other?,
    };
    let user = resolve_user(&args.target.user, roster.suspended.keys().chain(roster.users.keys()))?;
    let exit =
        request_change(RosterChange::Reinstate { user: user.clone() }, args.target.reason, context)
            .await?;
    if exit == Exit::Pending
        && roster.active_with_role(Role::Approver).len() < roster.quorum as usize
    {
        context.screen.print_stderr(format_args!(
            "too few other approvers are active, so {user} signs too: cryptorun user reinstate {user}"
        ));
    }
    Ok(exit)
}

/// Signs as a suspended user, who can reach only the statement of the own reinstatement.
async fn sign_own_reinstatement(
    user: OperatorId,
    args: Reinstate,
    context: &mut Context,
) -> CommandResult {
    let change = RosterChange::Reinstate { user: user.clone() };
    let waiting: Vec<StatementStatus> = context.client.get("/v1/statements").await?;
    let id = waiting.iter().find_map(|it| match it.request {
        ProposalId::Rule(id) if it.statement.says("change", &change) => Some((id, it)),
        _ => None,
    });
    let (id, status) = id.ok_or_else(|| {
        let next =
            format!("the admin who suspended you first runs: cryptorun user reinstate {user}");
        refusal("no_rule", format!("no request to {change} waits for you; {next}"))
    })?;
    if status.your_keys.is_empty() {
        let why = "your signature counts only if too few others are active and the admin who suspended you has signed";
        return Err(refusal("not_allowed", format!("{id} waits for other approvers: {why}")));
    }
    let approval =
        Approval::prepare(&Terms::OwnReinstatement(id, user.clone()), Purpose::Approve, context)
            .await?;
    if context.screen.terminal.interactive
        && !args.yes
        && !context.screen.confirm(&format!("sign {id}?"))
    {
        context.screen.print_stderr("nothing was changed");
        return Ok(Exit::Pending);
    }
    let reason = args.target.reason.or_else(|| Some("own reinstatement".to_owned()));
    let accepted = approval.send(reason, context).await?;
    rules::show_requested(&accepted, &change.to_string(), context)
}
