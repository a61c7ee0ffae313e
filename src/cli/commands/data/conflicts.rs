//! `data conflicts`: trades for which two regions had different values.

use super::RegionArgs;
use crate::CommandResult;
use crate::invocation::Context;
use cryptorun_core::wire::{HotTrade, TradeConflict};
use cryptorun_view::exit::Exit;
use cryptorun_view::render::table::Table;
use cryptorun_view::workers::query_members;

pub async fn run(args: RegionArgs, context: &mut Context) -> CommandResult {
    let mut answers =
        query_members::<TradeConflict>("/v1/data/conflicts", args.region.as_ref(), &context.client)
            .await?;
    answers.rows.sort_by_key(|it| (it.kept.at, it.venue.clone(), it.symbol.clone(), it.kept.id));
    answers.rows.dedup();
    context.show(&answers.rows, |conflicts, screen| {
        if conflicts.is_empty() {
            return "no conflicts\n".to_owned();
        }
        let mut table = Table::default();
        for title in ["VENUE", "SYMBOL", "ID", "KEPT", "OTHER", "DECIDED BY"] {
            table = table.column(title);
        }
        let trade =
            |it: &HotTrade| format!("{} {} at {}, {}", it.taker, it.quantity, it.price, it.at);
        for it in conflicts {
            let (kept, other) = (trade(&it.kept).into(), trade(&it.other).into());
            table.row(vec![
                (&it.venue).into(),
                (&it.symbol).into(),
                it.kept.id.into(),
                kept,
                other,
                (&it.decided_by).into(),
            ]);
        }
        table.draw(&screen.terminal)
    })?;
    answers.require_all()?;
    Ok(Exit::Done)
}
