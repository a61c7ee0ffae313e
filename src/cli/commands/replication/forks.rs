//! `forks`: lists forks, the records that an old holder wrote past the start of the next epoch.

use crate::{CommandResult, Context, Exit};
use clap::Subcommand;
use cryptorun_core::wire::{ForkStatus, Status};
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

fn table(forks: &[ForkStatus], terminal: &TerminalInfo) -> String {
    let mut table = Table::new(&["NAME", "SCOPE", "REGION", "TOKEN", "RECORDS", "ROWS", "BYTES"]);
    for ForkStatus { region, scope, fork } in forks {
        table.row(&[
            &fork.name,
            &scope,
            &region,
            &fork.token,
            &format!("{}–{}", fork.from_seq, fork.to_seq),
            &fork.rows,
            &fork.bytes,
        ]);
    }
    table.draw(terminal)
}
