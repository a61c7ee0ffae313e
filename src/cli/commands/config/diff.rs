//! `config diff`: compares a file with the replicated configuration.

use super::{edits, lines};
use crate::Ended;
use crate::invocation::{Context, Host};
use clap::Args;
use cryptorun_core::model::config::edit::Edit;
use cryptorun_view::exit::Exit;
use std::path::PathBuf;

#[derive(Clone, Debug, Args)]
pub struct Diff {
    /// A cluster.yaml or the output of `config show`; - for standard input
    file: PathBuf,
}

pub async fn run(args: Diff, host: &Host, context: &mut Context) -> Ended {
    let edits: Vec<_> = edits(&args.file, host, context).await?.iter().map(Edit::shown).collect();
    context.show(&edits, |edits, _| match edits.is_empty() {
        true => "no difference\n".to_owned(),
        false => lines(edits),
    })?;
    Ok(if edits.is_empty() { Exit::Done } else { Exit::CheckFailed })
}
