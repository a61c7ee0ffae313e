//! `cryptorun config`: manages the replicated configuration and validates settings files.

mod apply;
pub mod check;
mod diff;
mod explain;
mod history;
mod revert;
mod show;

use crate::commands::replication::rules;
use crate::commands::signing::current_roster;
use crate::{CommandResult, Context, Exit, Failure, Host};
use clap::Subcommand;
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::model::config::edit::Edit;
use cryptorun_core::model::roster::Roster;
use cryptorun_core::model::rules::RuleDiff;
use cryptorun_core::model::users::Role;
use cryptorun_core::wire::{RuleAsked, RuleRequest};
use cryptorun_view::failure::settings_failure;
use std::path::Path;

#[derive(Clone, Debug, Subcommand)]
pub enum Verb {
    /// Check settings files individually and for consistency with each other
    Check(check::Check),
    /// Print the replicated configuration as an editable file
    Show,
    /// Compare a file with the replicated configuration; exits 1 if they differ
    Diff(diff::Diff),
    /// Request the changes in a file
    Apply(apply::Apply),
    /// List configuration changes, newest first
    History,
    /// Request that a change be reverted
    Revert(revert::Revert),
    /// Show the timeline that follows the loss of a scope's holder
    Explain(explain::Explain),
}

pub async fn run(verb: Verb, host: &Host, context: &mut Context) -> CommandResult {
    match verb {
        Verb::Check(args) => check::run(args, context.format, host, &mut context.screen),
        Verb::Show => show::run(host, context).await,
        Verb::Diff(args) => diff::run(args, host, context).await,
        Verb::Apply(args) => apply::run(args, host, context).await,
        Verb::History => history::run(context).await,
        Verb::Revert(args) => revert::run(args, context).await,
        Verb::Explain(args) => explain::run(args, host, context).await,
    }
}

async fn fetch(context: &Context) -> Result<ClusterConfig, Failure> {
    context.client.get("/v1/config").await
}

/// Returns the edits that would turn the replicated configuration into the one in `file`.
async fn diff_file(file: &Path, host: &Host, context: &Context) -> Result<Vec<Edit>, Failure> {
    let wanted = host.checker.read_cluster_config(file).map_err(settings_failure)?;
    let config = fetch(context).await?;
    let edits = config.edits_to(&wanted.clone().comparable_to(&config)).map_err(|fixed| {
        let lines = fixed.iter().map(|line| format!("\n  {line}")).collect::<String>();
        Failure::usage_hint(
            format!(
                "{} changes settings that are fixed for the life of the cluster{lines}",
                file.display()
            ),
            "start from a copy of: cryptorun config show",
        )
    })?;
    if config.first_redacted_driver().is_none() {
        return Ok(edits);
    }
    // Let the server compute the differences: the CLI receives secrets redacted, so it cannot tell whether a secret
    // changed.
    let edits: Vec<Edit> = context.client.ask("/v1/config/diff", &wanted).await?;
    Ok(edits.into_iter().map(|edit| edit.with_addresses_of(&wanted)).collect())
}

/// Renders edits with one line per changed value.
fn format_edits(edits: &[Edit]) -> String {
    edits.iter().flat_map(Edit::describe_changes).map(|line| format!("  {line}\n")).collect()
}

/// Requests the edits or, without `execute`, shows them along with the command that would request them.
async fn request_edits(
    edits: Vec<Edit>,
    (execute, reason): (bool, Option<String>),
    command: &str,
    context: &mut Context,
) -> CommandResult {
    if !execute {
        let edits: Vec<Edit> = edits.iter().map(Edit::redacted).collect();
        let config = fetch(context).await?;
        let approvals = config.approvals_for_rule_change();
        let roster = current_roster(context).await?;
        if let Some(why) = roster.and_then(|roster| lockout_reason(&edits, config, &roster)) {
            context.show(&edits, |edits, _| {
                format!("dry run: nothing was changed\n{}", format_edits(edits))
            })?;
            context.screen.print_stderr(format_args!(
                "refused: {why}\nhint: first add the successor to the configuration and apply it, then run `cryptorun user invite NAME`, and then repeat this change"
            ));
            return Ok(Exit::Refused);
        }
        context.show(&edits, |edits, _| {
            format!(
                "dry run: nothing was changed\n{}needs {approvals} approvals, including yours\nto do it:  \
                 {command} --execute --reason \"…\"\n",
                format_edits(edits)
            )
        })?;
        return Ok(Exit::Done);
    }
    let reason = context.optional_reason(reason);
    let change = RuleDiff::Configuration { edits: edits.clone() };
    let request = RuleRequest { change: RuleAsked::Configuration { edits }, reason };
    rules::request(request, change, "change the configuration", context).await
}

/// Returns why the edits would leave too few users with keys. The cluster makes the binding check.
fn lockout_reason(edits: &[Edit], mut config: ClusterConfig, roster: &Roster) -> Option<String> {
    // An edit of a hidden address may not apply here, and concerns no user.
    edits.iter().for_each(|edit| drop(edit.apply(&mut config)));
    let with_key = |role| {
        let users = roster.active_users().filter_map(|(id, _)| config.people.get(id));
        users.filter(|roles| roles.has_global_role(role)).count()
    };
    let (has, needs) = (with_key(Role::Approver), config.approvals_for_rule_change() as usize);
    if needs.saturating_sub(has) > roster.approvers_missing() as usize {
        return Some(format!(
            "{has} of the {needs} approvers that a request needs would have a key"
        ));
    }
    let loses_admin =
        with_key(Role::Admin) == 0 && !roster.active_with_role(Role::Admin).is_empty();
    loses_admin.then(|| "no admin would have a key".to_owned())
}
