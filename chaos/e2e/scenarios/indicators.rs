//! Proves that every indicator can turn red: each row of the table injects a fault, sees its indicators fire, removes
//! the fault, sees them clear, and compares the data with the venue's own list.
//!
//! Rows share a lab until one fails. Shipped alerts have their own table in `config/prometheus/alerts.test.yaml`.

mod candles;
mod indicator;
mod network;
mod table;
mod tables;
mod trial;

use crate::Arguments;
use crate::judge;
use crate::random_faults::time_shim::Bends;
use crate::verdict::Verdicts;
use crate::world::{Trouble, Wish, World};
use cryptorun_lab::demo::layout::Lab;
use std::rc::Rc;
use table::{ROWS, Row};
use trial::Trial;

const NAME: &str = "indicators";

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    verdicts.case(NAME);
    let required = indicator::required();
    let has_row = |indicator: &_| ROWS.iter().any(|row| row.indicators.contains(indicator));
    let without_row = required.iter().filter(|indicator| !has_row(indicator));
    verdicts.none(
        "every indicator has a row",
        without_row,
        format!("{} indicators", required.len()),
    );

    let bends =
        Bends::of_this_run().ok_or_else(|| Trouble::new("the clock fault needs a C compiler"))?;
    let is_wanted = |row: &&Row| arguments.wants(row.name) && !(arguments.quick && row.is_slow);
    let mut rows = ROWS.iter().filter(is_wanted).peekable();
    while let Some(first) = rows.peek().copied() {
        let world =
            World::up(arguments, &format!("{NAME} {}", first.name), &wish(first, &bends)).await?;
        while let Some(row) = rows.next_if(|row| row.all_venues == first.all_venues) {
            verdicts.case(row.name);
            let done = Trial::run(&world, &bends, row, verdicts).await;
            verdicts.result("the row completes", done);
            if !verdicts.case_is_clean() {
                break;
            }
        }
        let end = judge::the_end(&world, verdicts).await;
        verdicts.result("the final checks complete", end);
        world.down(verdicts).await;
    }
    bends.remove();
    Ok(())
}

fn wish(row: &Row, bends: &Rc<Bends>) -> Wish {
    let bends = Rc::clone(bends);
    Wish {
        // Holders are restarted more often than the default allows without approval.
        limits: &[("regrant_max", "1000")],
        tables: true,
        // The two busy pairs have a candle in every minute.
        options: Some(|options| options.pairs = 2),
        venues: row.all_venues,
        equip: Some(Rc::new(move |lab: &mut Lab| bends.equip(lab))),
        ..Wish::default()
    }
}
