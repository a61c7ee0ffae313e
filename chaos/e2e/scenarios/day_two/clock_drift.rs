//! Skews one region's clocks, and checks that the skew is reported, does no harm, and clears once it is corrected.

use crate::Arguments;
use crate::judge::run_case;
use crate::runbook::Runbook;
use crate::world::{LabConfig, TimeShim, World};
use cryptorun_core::machine::diagnose::{Class, Diagnosis};
use cryptorun_core::model::severity::Severity;
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::stages::summarize_status;
use cryptorun_lab::demo::{Lab, REGIONS};
use cryptorun_lab::probe::{Result, ensure, wait_for};
use std::fs::OpenOptions;
use std::io::Write as _;

const NAME: &str = "clock-drift";
const RUNBOOK: &str = include_str!("../../../../docs/runbooks/clock-drift.md");
const SKEWED_REGION: &str = REGIONS[2];
const CLOCK_AHEAD_MS: i64 = 3000;
const DIAGNOSIS_TIMEOUT: Millis = Millis::secs(60);
const SET_CLOCK_TIMEOUT: Millis = Millis::secs(20);
/// The file that the stub `set_clock` command creates in the lab's folder when the node runs it.
const SET_CLOCK_MARKER: &str = "set-clock";

pub async fn run(arguments: &Arguments) -> Result {
    let name = format!("day-two {NAME}");
    if !arguments.selects(&name) {
        return Ok(());
    }
    let shim @ Some(_) = TimeShim::build_or_skip() else { return Ok(()) };
    let config = LabConfig { shim, setup: Some(&add_set_clock_command), ..LabConfig::default() };
    run_case(&config, &name, arguments, async |world| {
        let book = Runbook::new(world, NAME, RUNBOOK);
        world.skew_region_clocks(world.site(SKEWED_REGION)?, CLOCK_AHEAD_MS)?;
        wait_for("the clock diagnosis", DIAGNOSIS_TIMEOUT, async || {
            ensure_skew_diagnosed(world).await
        })
        .await?;
        let marker = world.lab.folder.join(SET_CLOCK_MARKER);
        let was_called = async || ensure(marker.exists(), "no call");
        wait_for("the call of the set_clock command", SET_CLOCK_TIMEOUT, was_called).await?;
        book.follow(&["Procedure"]).await?;
        world.heal()?;
        book.follow(&["Verification"]).await
    })
    .await
}

fn add_set_clock_command(lab: &Lab) -> Result {
    let marker = lab.folder.join(SET_CLOCK_MARKER);
    let node = lab.config_file(&format!("node-{SKEWED_REGION}"));
    let mut node = OpenOptions::new().append(true).open(node)?;
    Ok(writeln!(node, "set_clock: [/bin/sh, -c, 'cat > {}']", marker.display())?)
}

async fn ensure_skew_diagnosed(world: &World) -> Result {
    let status = world.status().await?;
    let bad = |found: &&Diagnosis| matches!(found.class, Class::ClockBad { .. });
    let found = status.diagnoses.iter().find(bad);
    // Wait until the diagnosis is confirmed and severe enough to page, because the summary line of `status` omits
    // unconfirmed and informational diagnoses.
    let shown = |found: &Diagnosis| found.confirmed && found.severity == Severity::Page;
    ensure(found.is_some_and(shown), summarize_status(&status))
}
