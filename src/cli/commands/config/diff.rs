//! `config diff`: compares a file with the replicated configuration.

use super::{diff_file, format_edits};
use crate::{CommandResult, Context, Exit, Host};
use clap::Args;
use cryptorun_core::model::config::edit::Edit;
use std::path::PathBuf;

#[derive(Clone, Debug, Args)]
pub struct Diff {
    /// A cluster.yaml or the output of `config show`; - for standard input
    file: PathBuf,
}

pub async fn run(args: Diff, host: &Host, context: &mut Context) -> CommandResult {
    let edits: Vec<_> =
        diff_file(&args.file, host, context).await?.iter().map(Edit::redacted).collect();
    context.show(&edits, |edits, _| match edits.is_empty() {
        true => "no difference\n".to_owned(),
        false => format_edits(edits),
    })?;
    Ok(if edits.is_empty() { Exit::Done } else { Exit::CheckFailed })
}
