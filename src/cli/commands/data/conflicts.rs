//! `data conflicts`: trades for which two regions had different values.

use super::RegionArgs;
use crate::{CommandResult, Context, Exit};
use cryptorun_core::wire::{HotTrade, TradeConflict};
use cryptorun_view::render::table::Table;
use cryptorun_view::workers::query_all_regions;

pub async fn run(args: RegionArgs, context: &mut Context) -> CommandResult {
    let mut responses = query_all_regions::<TradeConflict>(
        "/v1/data/conflicts",
        args.region.as_ref(),
        &context.client,
    )
    .await?;
    responses.rows.sort_by_key(|it| (it.kept.at, it.venue.clone(), it.symbol.clone(), it.kept.id));
    responses.rows.dedup();
    context.show(&responses.rows, |conflicts, screen| {
        if conflicts.is_empty() {
            return "no conflicts\n".to_owned();
        }
        let mut table = Table::new(&["VENUE", "SYMBOL", "ID", "KEPT", "OTHER", "DECIDED BY"]);
        let trade =
            |it: &HotTrade| format!("{} {} at {}, {}", it.taker, it.quantity, it.price, it.at);
        for it in conflicts {
            let (kept, other) = (trade(&it.kept), trade(&it.other));
            table.row(&[&it.venue, &it.symbol, &it.kept.id, &kept, &other, &it.decided_by]);
        }
        table.draw(&screen.terminal)
    })?;
    responses.require_all()?;
    Ok(Exit::Done)
}
