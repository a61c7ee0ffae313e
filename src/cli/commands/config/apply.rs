//! `config apply`: submits the changes in a file for approval.

use super::{ask, edits};
use crate::Ended;
use crate::invocation::{Context, Host};
use clap::Args;
use cryptorun_view::exit::Exit;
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

pub async fn run(args: Apply, host: &Host, context: &mut Context) -> Ended {
    let edits = edits(&args.file, host, context).await?;
    if edits.is_empty() {
        context.show(&edits, |_, _| "no difference: nothing to request\n".to_owned())?;
        return Ok(Exit::Done);
    }
    let again = format!("cryptorun config apply {}", args.file.display());
    ask(edits, (args.execute, args.reason), &again, context).await
}
