//! Proves that every indicator can turn red: each row of the table injects a fault, sees its indicators fire, removes
//! the fault, sees them clear, and compares the data with the venue's own list.
//!
//! Rows share a lab until one fails. Shipped alerts have their own table in `config/prometheus/alerts.test.yaml`.

use crate::Arguments;
use crate::faults::indicator;
use crate::judge;
use crate::world::time_shim::TimeShim;
use crate::verdict::Verdicts;
use crate::world::{LabConfig, ScenarioError, World};
use cryptorun_lab::demo::layout::Lab;
use std::rc::Rc;
use crate::faults::table::{ROWS, Row};
use crate::faults::trial::Trial;

const NAME: &str = "indicators";

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    verdicts.case(NAME);
    let required = indicator::required();
    let has_row = |indicator: &_| ROWS.iter().any(|row| row.indicators.contains(indicator));
    let without_row = required.iter().filter(|indicator| !has_row(indicator));
    verdicts.check_empty(
        "every indicator has a row",
        without_row,
        format!("{} indicators", required.len()),
    );

    let shim = TimeShim::build_or_skip()
        .ok_or_else(|| ScenarioError::new("the clock fault needs a C compiler"))?;
    let is_wanted = |row: &&Row| arguments.selects(row.name) && !(arguments.quick && row.is_slow);
    let mut rows = ROWS.iter().filter(is_wanted).peekable();
    while let Some(first) = rows.peek().copied() {
        let world =
            World::start(arguments, &format!("{NAME} {}", first.name), &lab_config(first, &shim))
                .await?;
        while let Some(row) = rows.next_if(|row| row.all_venues == first.all_venues) {
            verdicts.case(row.name);
            let done = Trial::run(&world, &shim, row, verdicts).await;
            verdicts.ok_or_fail("the row completes", done);
            if !verdicts.case_is_clean() {
                break;
            }
        }
        let end = judge::check_invariants(&world, verdicts).await;
        verdicts.ok_or_fail("the final checks complete", end);
        world.stop(verdicts).await;
    }
    shim.remove();
    Ok(())
}

fn lab_config(row: &Row, shim: &Rc<TimeShim>) -> LabConfig {
    let shim = Rc::clone(shim);
    LabConfig {
        // Holders are restarted more often than the default allows without approval.
        limits: &[("regrant_max", "1000")],
        tables: true,
        // The two busy pairs have a candle in every minute.
        options: Some(|options| options.pairs = 2),
        all_venues: row.all_venues,
        setup: Some(Rc::new(move |lab: &mut Lab| shim.preload_into(lab))),
        ..LabConfig::default()
    }
}
