//! `config revert`: submits the inverse of an applied configuration change for approval.

use super::request_edits;
use crate::commands::replication::rules;
use crate::{CommandResult, Context, Failure};
use clap::Args;
use cryptorun_core::model::config::edit::Edit;
use cryptorun_core::model::rules::{RuleDiff, RuleId, RuleOutcome, RuleState};

#[derive(Clone, Debug, Args)]
pub struct Revert {
    /// Change to revert, from `config history`
    #[arg(value_name = "R-n")]
    rule: RuleId,
    /// Submit the request; without it, this is a dry run
    #[arg(long)]
    execute: bool,
    /// Reason, for the audit log
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

pub async fn run(args: Revert, context: &mut Context) -> CommandResult {
    let status = rules::fetch(args.rule, None, context).await?;
    let applied = status.rule.state == RuleState::Ended(RuleOutcome::Applied);
    let RuleDiff::Configuration { edits } = status.rule.change else {
        return Err(not_revertible_error(args.rule, "is not a configuration change"));
    };
    if !applied {
        return Err(not_revertible_error(args.rule, "did not take effect"));
    }
    let edits = edits.into_iter().rev().map(Edit::inverse).collect();
    let command = format!("cryptorun config revert {}", args.rule);
    request_edits(edits, (args.execute, args.reason), &command, context).await
}

fn not_revertible_error(rule: RuleId, reason: &str) -> Failure {
    Failure::usage_hint(
        format!("{rule} {reason}"),
        "list the changes with: cryptorun config history",
    )
}
