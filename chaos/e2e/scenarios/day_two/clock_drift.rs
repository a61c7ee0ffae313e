//! Skews one region's clocks, and checks that the skew is reported, does no harm, and clears once it is corrected.

use super::Book;
use crate::Arguments;
use crate::judge;
use crate::random_faults::time_shim::Bends;
use crate::verdict::Verdicts;
use crate::world::{Trouble, Wish, World};
use cryptorun_core::machine::diagnose::{Class, Diagnosis};
use cryptorun_core::model::severity::Severity;
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::layout::{Lab, REGIONS};
use std::fs::OpenOptions;
use std::io::Write as _;
use std::rc::Rc;

const NAME: &str = "clock-drift";
const TEXT: &str = include_str!("../../../../docs/runbooks/clock-drift.md");
const WRONG: &str = REGIONS[2];
const AHEAD_MS: i64 = 3000;
const SAID_WITHIN: Millis = Millis::secs(60);
const ASKED_WITHIN: Millis = Millis::secs(20);
/// The file that the stub `set_clock` command creates in the lab's folder when the node runs it.
const ASKED: &str = "set-clock";

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    let name = format!("day-two {NAME}");
    if !arguments.wants(&name) {
        return Ok(());
    }
    let Some(bends) = Bends::of_this_run() else { return Ok(()) };
    let equipped = bends.clone();
    let equip = Rc::new(move |lab: &mut Lab| {
        equipped.equip(lab)?;
        has_a_program(lab)
    });
    let wish = Wish { equip: Some(equip), ..Wish::default() };
    let done = judge::case(&wish, &name, arguments, verdicts, async |world, verdicts| {
        let book = Book::new(NAME, TEXT);
        set(world, &bends, AHEAD_MS)?;
        world.until("the clock diagnosis", SAID_WITHIN, is_said).await?;
        let asked = world.lab.folder.join(ASKED);
        let is_asked = async |_: &World| Ok(asked.exists().then_some(()));
        world.until("the call of the set_clock command", ASKED_WITHIN, is_asked).await?;
        book.follow("Procedure", world, verdicts).await?;
        set(world, &bends, 0)?;
        book.follow("Verification", world, verdicts).await
    })
    .await;
    bends.remove();
    done
}

fn has_a_program(lab: &Lab) -> Result<(), Trouble> {
    let asked = lab.folder.join(ASKED);
    let node = lab.folder.join(format!("node-{WRONG}.yaml"));
    let mut node = OpenOptions::new().append(true).open(node)?;
    Ok(writeln!(node, "set_clock: [/bin/sh, -c, 'cat > {}']", asked.display())?)
}

/// Sets the wall clock offset of the region's node and worker, which share a time source.
fn set(world: &World, bends: &Bends, ahead_ms: i64) -> Result<(), Trouble> {
    let site = world.site(WRONG)?;
    bends.clock(&site.node_process(), 0, ahead_ms)?;
    bends.clock(&site.worker_process(), 0, ahead_ms)
}

async fn is_said(world: &World) -> Result<Option<()>, String> {
    let status = world.status().await.map_err(|why| why.to_string())?;
    let bad = |found: &&Diagnosis| matches!(found.class, Class::ClockBad { .. });
    let found = status.diagnoses.iter().find(bad);
    // The second line of `status` omits unconfirmed and informational diagnoses.
    let shown = |found: &Diagnosis| found.confirmed && found.severity == Severity::Page;
    Ok(found.is_some_and(shown).then_some(()))
}
