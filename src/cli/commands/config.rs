//! `cryptorun config`: manages the replicated configuration and validates settings files.

mod apply;
pub mod check;
mod diff;
mod explain;
mod history;
mod revert;
mod show;

use crate::commands::replication::rules;
use crate::{CommandResult, Context, Exit, Failure, Host};
use clap::Subcommand;
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::model::config::edit::Edit;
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
        let approvals = fetch(context).await?.approvals_for_rule_change();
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
    let request = RuleRequest { change: RuleAsked::Configuration { edits }, reason };
    rules::request(request, "change the configuration", context).await
}
