//! `cryptorun slo`: shows each service level objective, with its worst current value and where that was measured.

use crate::{CommandResult, Context, Exit};
use clap::Args;
use cryptorun_core::model::slo::Level;
use cryptorun_view::args::ClientArgs;
use cryptorun_view::render::table::{Cell, Table};
use cryptorun_view::render::text::NONE;
use cryptorun_view::slo::{SloStatus, measure};

#[derive(Clone, Debug, Args)]
pub struct Slo {
    #[command(flatten)]
    pub client: ClientArgs,
    /// Exit 1 if an objective is past its warning level or a region does not respond
    #[arg(long)]
    check: bool,
}

pub(crate) async fn run(args: Slo, context: &mut Context) -> CommandResult {
    let objectives = measure(&context.client).await?;
    let is_failing =
        objectives.iter().any(|it| it.level > Some(Level::Ok) || !it.unmeasured.is_empty());
    context.show(&objectives, |objectives, screen| {
        let mut table = Table::new(&[
            "TIER", "WHAT", "NOW", "LEVEL", "TARGET", "WARNING", "CRITICAL", "RECOVERY",
        ]);
        objectives.iter().for_each(|it| table.push(row(it)));
        table.draw(&screen.terminal)
    })?;
    Ok(if args.check && is_failing { Exit::CheckFailed } else { Exit::Done })
}

fn row(it: &SloStatus) -> Vec<Cell> {
    let now: Vec<String> = it.value().into_iter().chain(it.at.clone()).collect();
    vec![
        it.tier.into(),
        it.what.into(),
        if now.is_empty() { NONE.into() } else { now.join(" ").into() },
        it.verdict_cell(),
        (&it.target).into(),
        (&it.warning).into(),
        (&it.critical).into(),
        it.breach_cell().unwrap_or_else(|| (&it.recovery).into()),
    ]
}
