//! `config apply`: submits the changes in a file for approval.

use super::{diff_file, request_edits};
use crate::commands::roster::ENABLE_HINT;
use crate::commands::signing::current_roster;
use crate::{CommandResult, Context, Exit, Host};
use clap::Args;
use cryptorun_view::args::shell_quote;
use std::path::PathBuf;

#[derive(Clone, Debug, Args)]
pub struct Apply {
    /// A cluster.yaml or the output of `config show`; - for standard input
    file: PathBuf,
    /// Submit the request; without it, this is a dry run
    #[arg(long)]
    execute: bool,
    /// Reason, for the audit log
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

pub async fn run(args: Apply, host: &Host, context: &mut Context) -> CommandResult {
    let edits = diff_file(&args.file, host, context).await?;
    // Standard input cannot be read a second time.
    let wants_signed = args.file.is_file()
        && host.checker.read_with_signing(&args.file).is_ok_and(|(_, signed)| signed);
    if wants_signed && current_roster(context).await?.is_none() {
        context.screen.print_stderr(format_args!(
            "note: signed_approvals has no effect on a running cluster; to turn them on, {ENABLE_HINT}"
        ));
    }
    if edits.is_empty() {
        context.show(&edits, |_, _| "no difference: nothing to request\n".to_owned())?;
        return Ok(Exit::Done);
    }
    let command = format!("cryptorun config apply {}", shell_quote(args.file.display()));
    request_edits(edits, (args.execute, args.reason), &command, context).await
}
