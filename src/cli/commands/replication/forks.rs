//! `forks`: lists forks, the records that an old holder wrote past the start of the next epoch.

use crate::CommandResult;
use crate::invocation::Context;
use clap::Subcommand;
use cryptorun_core::wire::{ForkStatus, Status};
use cryptorun_view::exit::Exit;
use cryptorun_view::render::table::Table;
use cryptorun_view::terminal::TerminalInfo;

#[derive(Clone, Debug, Subcommand)]
pub enum Forks {
    /// List forks with their region and size
    List,
}

pub async fn run(args: Forks, context: &mut Context) -> CommandResult {
    let Forks::List = args;
    let status: Status = context.client.get("/v1/status").await?;
    let forks: Vec<ForkStatus> = status.scopes.into_iter().flat_map(|s| s.forks).collect();
    context.show(&forks, |forks, screen| match forks.is_empty() {
        true => "no forks\n".to_owned(),
        false => table(forks, &screen.terminal),
    })?;
    Ok(Exit::Done)
}

fn table(forks: &[ForkStatus], facts: &TerminalInfo) -> String {
    let mut table = Table::default();
    for title in ["NAME", "SCOPE", "REGION", "TOKEN", "RECORDS", "ROWS", "BYTES"] {
        table = table.column(title);
    }
    for ForkStatus { region, scope, fork } in forks {
        table.row(vec![
            (&fork.name).into(),
            scope.to_string().into(),
            region.to_string().into(),
            fork.token.into(),
            format!("{}–{}", fork.from_seq, fork.to_seq).into(),
            fork.rows.into(),
            fork.bytes.into(),
        ]);
    }
    table.draw(facts)
}
