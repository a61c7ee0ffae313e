//! Skews one region's clocks, and checks that the skew is reported, does no harm, and clears once it is corrected.

use super::RunbookRunner;
use crate::Arguments;
use crate::judge;
use crate::world::time_shim::TimeShim;
use crate::verdict::Verdicts;
use crate::world::{LabConfig, ScenarioError, World};
use cryptorun_core::machine::diagnose::{Class, Diagnosis};
use cryptorun_core::model::severity::Severity;
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::layout::{Lab, REGIONS};
use std::fs::OpenOptions;
use std::io::Write as _;
use std::rc::Rc;

const NAME: &str = "clock-drift";
const RUNBOOK: &str = include_str!("../../../../docs/runbooks/clock-drift.md");
const SKEWED_REGION: &str = REGIONS[2];
const AHEAD_MS: i64 = 3000;
const DIAGNOSIS_TIMEOUT: Millis = Millis::secs(60);
const SET_CLOCK_TIMEOUT: Millis = Millis::secs(20);
/// The file that the stub `set_clock` command creates in the lab's folder when the node runs it.
const SET_CLOCK_MARKER: &str = "set-clock";

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    let name = format!("day-two {NAME}");
    if !arguments.selects(&name) {
        return Ok(());
    }
    let Some(shim) = TimeShim::build_or_skip() else { return Ok(()) };
    let setup_shim = shim.clone();
    let equip = Rc::new(move |lab: &mut Lab| {
        setup_shim.preload_into(lab)?;
        add_set_clock_command(lab)
    });
    let config = LabConfig { setup: Some(equip), ..LabConfig::default() };
    let done = judge::run_case(&config, &name, arguments, verdicts, async |world, verdicts| {
        let book = RunbookRunner::new(NAME, RUNBOOK);
        set_clock_offset(world, &shim, AHEAD_MS)?;
        world.wait_for("the clock diagnosis", DIAGNOSIS_TIMEOUT, skew_is_reported).await?;
        let marker = world.lab.folder.join(SET_CLOCK_MARKER);
        let marker_exists = async |_: &World| Ok(marker.exists().then_some(()));
        world
            .wait_for("the call of the set_clock command", SET_CLOCK_TIMEOUT, marker_exists)
            .await?;
        book.follow("Procedure", world, verdicts).await?;
        set_clock_offset(world, &shim, 0)?;
        book.follow("Verification", world, verdicts).await
    })
    .await;
    shim.remove();
    done
}

fn add_set_clock_command(lab: &Lab) -> Result<(), ScenarioError> {
    let marker = lab.folder.join(SET_CLOCK_MARKER);
    let node = lab.folder.join(format!("node-{SKEWED_REGION}.yaml"));
    let mut node = OpenOptions::new().append(true).open(node)?;
    Ok(writeln!(node, "set_clock: [/bin/sh, -c, 'cat > {}']", marker.display())?)
}

/// Sets the wall clock offset of the region's node and worker, which share a time source.
fn set_clock_offset(world: &World, shim: &TimeShim, ahead_ms: i64) -> Result<(), ScenarioError> {
    let site = world.site(SKEWED_REGION)?;
    shim.set_clock(&site.node_process_name(), 0, ahead_ms)?;
    shim.set_clock(&site.worker_process_name(), 0, ahead_ms)
}

async fn skew_is_reported(world: &World) -> Result<Option<()>, String> {
    let status = world.status().await.map_err(|error| error.to_string())?;
    let bad = |found: &&Diagnosis| matches!(found.class, Class::ClockBad { .. });
    let found = status.diagnoses.iter().find(bad);
    // The second line of `status` omits unconfirmed and informational diagnoses.
    let shown = |found: &Diagnosis| found.confirmed && found.severity == Severity::Page;
    Ok(found.is_some_and(shown).then_some(()))
}
