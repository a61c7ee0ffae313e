//! Upgrades a cluster from an earlier release to the current binary, one host at a time and under load.

use super::{RunbookRunner, check_no_write_lost, run_default_case, under_load};
use crate::Arguments;
use crate::verdict::Verdicts;
use crate::world::{ScenarioError, World};
use cryptorun_core::model::config::CLUSTER_VERSION;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::ClusterStatus;
use cryptorun_lab::demo::layout::REGIONS;
use cryptorun_lab::protocol::KillSignal;
use std::path::Path;

const NAME: &str = "rolling-upgrade";
const RUNBOOK: &str = include_str!("../../../../docs/runbooks/rolling-upgrade.md");
/// An older binary fails with one of these errors, depending on whether it first reads the new version or a new record.
const REFUSAL_MESSAGES: [&str; 2] =
    ["cluster version", "start the program that wrote it, or a newer one"];
const REFUSAL_TIMEOUT: Millis = Millis::secs(15);

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    let name = format!("day-two {NAME}");
    if !arguments.selects(&name) {
        return Ok(());
    }
    let Some(older) = &arguments.older else {
        crate::verdict::skip(format!("{name}: pass --older FILE, the binary to upgrade from"));
        return Ok(());
    };
    let new = arguments.program.canonicalize()?;
    let bin = tempdir(&name)?;
    let program = bin.join("cryptorun");
    install(older, &program)?;
    let with_older = Arguments { program: program.clone(), is_released: true, ..arguments.clone() };
    let result = run_default_case(&name, &with_older, verdicts, async |world, verdicts| {
        let before = world.baseline().await?;
        let acknowledged = under_load(world, NAME, upgrade(world, &new, verdicts)).await?;
        check_no_write_lost(world, &before, &acknowledged, verdicts).await?;
        check_older_binary_refused(world, older, &new, verdicts).await
    })
    .await;
    std::fs::remove_dir_all(&bin)?;
    result
}

async fn upgrade(world: &World, new: &Path, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    let book = RunbookRunner::new(NAME, RUNBOOK)
        .with_path("NEW", new)
        .with_path("BACKUP", &world.lab.folder.join("before-upgrade"));
    book.follow("Preparation", world, verdicts).await?;
    let before = cluster_version(world).await?;
    book.follow("Upgrade each host", world, verdicts).await?;
    let between = cluster_version(world).await?;
    let text = format!("cluster version {between} before finalizing, initially {before}");
    verdicts.check("upgraded nodes keep the old cluster version", between == before, text);
    for rule in 1..=CLUSTER_VERSION - before {
        let book = RunbookRunner::new(NAME, RUNBOOK).with("RULE", format!("R-{rule}"));
        book.follow("Finalise", world, verdicts).await?;
    }
    let after = cluster_version(world).await?;
    let text = format!("cluster version {after} after finalizing, initially {before}");
    verdicts.check("finalizing raises the cluster version", after == CLUSTER_VERSION, text);
    Ok(())
}

async fn cluster_version(world: &World) -> Result<u32, ScenarioError> {
    let status: ClusterStatus =
        world.ana().get_from_node(0, "/v1/cluster").await.map_err(ScenarioError::new)?;
    Ok(status.version)
}

/// Checks that a node refuses to start with the older binary once the upgrade is finalized.
async fn check_older_binary_refused(
    world: &World,
    older: &Path,
    new: &Path,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let node = world.site(REGIONS[1])?.node_process_name();
    install(older, &world.lab.program)?;
    let before = world.log_of(&node).len();
    world.lab.supervisor.kill(&node, KillSignal::Term, false)?;
    let seen = world
        .wait_for("the older binary's refusal to start", REFUSAL_TIMEOUT, async |world| {
            let log = world.log_of(&node);
            let new = log.get(before..).unwrap_or(&log);
            let is_refusal = |line: &&str| REFUSAL_MESSAGES.iter().any(|text| line.contains(text));
            Ok(new.lines().find(is_refusal).map(str::to_owned))
        })
        .await;
    install(new, &world.lab.program)?;
    if let Some(line) = verdicts.ok_or_fail("the older binary refuses to start", seen) {
        verdicts.check("the older binary refuses to start", true, line.trim());
    }
    let before = world.baseline().await?;
    world.wait_until_healthy(&before, crate::world::RECOVERY_TIMEOUT).await.map(drop)
}

/// Replaces the binary by a rename, like `install(1)`, so that running processes keep the old file.
fn install(from: &Path, to: &Path) -> Result<(), ScenarioError> {
    let next = to.with_extension("next");
    std::fs::copy(from, &next)?;
    Ok(std::fs::rename(&next, to)?)
}

fn tempdir(name: &str) -> Result<std::path::PathBuf, ScenarioError> {
    let name = name.replace(' ', "-");
    let folder = std::env::temp_dir().join(format!("cryptorun-{name}-{}", std::process::id()));
    std::fs::create_dir_all(&folder)?;
    Ok(folder)
}
