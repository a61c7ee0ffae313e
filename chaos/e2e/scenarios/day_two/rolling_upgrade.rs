//! Upgrades a cluster from an earlier release to the current binary, one host at a time and under load.

use super::{Book, case, nothing_is_lost, under_load};
use crate::Arguments;
use crate::verdict::Verdicts;
use crate::world::{Trouble, World};
use cryptorun_core::model::config::CLUSTER_VERSION;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::ClusterStatus;
use cryptorun_lab::demo::layout::REGIONS;
use cryptorun_lab::protocol::KillSignal;
use std::path::Path;

const NAME: &str = "rolling-upgrade";
const TEXT: &str = include_str!("../../../../docs/runbooks/rolling-upgrade.md");
/// An older binary fails with one of these errors, depending on whether it first reads the new version or a new record.
const REFUSALS: [&str; 2] = ["cluster version", "start the program that wrote it, or a newer one"];
const REFUSED_WITHIN: Millis = Millis::secs(15);

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    let name = format!("day-two {NAME}");
    if !arguments.wants(&name) {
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
    let ran = case(&name, &with_older, verdicts, async |world, verdicts| {
        let before = world.before().await?;
        let told = under_load(world, NAME, upgrade(world, &new, verdicts)).await?;
        nothing_is_lost(world, &before, &told, verdicts).await?;
        older_is_refused(world, older, &new, verdicts).await
    })
    .await;
    std::fs::remove_dir_all(&bin)?;
    ran
}

async fn upgrade(world: &World, new: &Path, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    let book = Book::new(NAME, TEXT)
        .with_path("NEW", new)
        .with_path("BACKUP", &world.lab.folder.join("before-upgrade"));
    book.follow("Preparation", world, verdicts).await?;
    let before = cluster_version(world).await?;
    book.follow("Upgrade each host", world, verdicts).await?;
    let between = cluster_version(world).await?;
    let text = format!("cluster version {between} before finalizing, initially {before}");
    verdicts.check("upgraded nodes keep the old cluster version", between == before, text);
    for rule in 1..=CLUSTER_VERSION - before {
        let book = Book::new(NAME, TEXT).with("RULE", format!("R-{rule}"));
        book.follow("Finalise", world, verdicts).await?;
    }
    let after = cluster_version(world).await?;
    let text = format!("cluster version {after} after finalizing, initially {before}");
    verdicts.check("finalizing raises the cluster version", after == CLUSTER_VERSION, text);
    Ok(())
}

async fn cluster_version(world: &World) -> Result<u32, Trouble> {
    let status: ClusterStatus = world.ana().get_at(0, "/v1/cluster").await.map_err(Trouble::new)?;
    Ok(status.version)
}

/// Checks that a node refuses to start with the older binary once the upgrade is finalized.
async fn older_is_refused(
    world: &World,
    older: &Path,
    new: &Path,
    verdicts: &mut Verdicts,
) -> Result<(), Trouble> {
    let node = world.site(REGIONS[1])?.node_process();
    install(older, &world.lab.program)?;
    let before = world.log_of(&node).len();
    world.lab.supervisor.kill(&node, KillSignal::Term, false)?;
    let seen = world
        .until("the older binary's refusal to start", REFUSED_WITHIN, async |world| {
            let log = world.log_of(&node);
            let new = log.get(before..).unwrap_or(&log);
            let is_refusal = |line: &&str| REFUSALS.iter().any(|text| line.contains(text));
            Ok(new.lines().find(is_refusal).map(str::to_owned))
        })
        .await;
    install(new, &world.lab.program)?;
    if let Some(line) = verdicts.result("the older binary refuses to start", seen) {
        verdicts.check("the older binary refuses to start", true, line.trim());
    }
    let before = world.before().await?;
    world.level_again(&before, crate::world::LEVEL_WITHIN).await.map(drop)
}

/// Replaces the binary by a rename, like `install(1)`, so that running processes keep the old file.
fn install(from: &Path, to: &Path) -> Result<(), Trouble> {
    let next = to.with_extension("next");
    std::fs::copy(from, &next)?;
    Ok(std::fs::rename(&next, to)?)
}

fn tempdir(name: &str) -> Result<std::path::PathBuf, Trouble> {
    let name = name.replace(' ', "-");
    let folder = std::env::temp_dir().join(format!("cryptorun-{name}-{}", std::process::id()));
    std::fs::create_dir_all(&folder)?;
    Ok(folder)
}
