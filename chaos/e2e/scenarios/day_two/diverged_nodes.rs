//! Restores a node's folder while the only witness is away, which loses a committed pause. Then saves both histories,
//! and continues with either.

use super::{replace_node, restore_backup};
use crate::runbook::Runbook;
use crate::verdict::check;
use crate::world::{RECOVERY_TIMEOUT, World};
use cryptorun_lab::demo::REGIONS;
use cryptorun_lab::probe::{Result, ensure, wait_for};
use cryptorun_lab::protocol::KillSignal;
use std::fs;
use std::process::Command;
use std::time::Duration;

const NAME: &str = "diverged-nodes";
const RUNBOOK: &str = include_str!("../../../../docs/runbooks/diverged-nodes.md");
const RESTORED: &str = REGIONS[0];
const WITNESS: &str = REGIONS[1];
const AWAY: &str = REGIONS[2];
const REASON: &str = "only the witness has this";

pub async fn keep_majority(world: &World) -> Result {
    diverge_and_save(world).await?;
    replace_node::follow_runbook(world).await?;
    verify(world, false).await
}

pub async fn keep_minority(world: &World) -> Result {
    diverge_and_save(world).await?;
    let book = Runbook::new(world, "restore-backup", restore_backup::RUNBOOK);
    book.with_path("BACKUP", "histories/minority").follow(&["Procedure", "Verification"]).await?;
    verify(world, true).await
}

async fn diverge_and_save(world: &World) -> Result {
    let [restored, witness, away] = [RESTORED, WITNESS, AWAY].map(|it| format!("node-{it}"));
    let (folder, image) = (world.lab.folder.join(&restored), world.lab.folder.join("image"));
    world.stop_process(&away, KillSignal::Term).await?;
    world.stop_process(&restored, KillSignal::Term).await?;
    ensure(Command::new("cp").arg("-a").args([&folder, &image]).status()?.success(), "cp failed")?;
    world.start_process(&restored).await?;
    wait_for("a quorum", RECOVERY_TIMEOUT, async || world.status().await).await?;
    let pause = ["replication", "pause", "--tier", "warm/eu", "--for", "1s", "--reason", REASON];
    world.run_cli(&pause, &[0]).await?;
    tokio::time::sleep(Duration::from_secs(2)).await;
    world.stop_process(&witness, KillSignal::Term).await?;
    world.stop_process(&restored, KillSignal::Term).await?;
    fs::remove_dir_all(&folder)?;
    fs::rename(&image, &folder)?;
    world.start_process(&restored).await?;
    world.start_process(&away).await?;
    wait_for("a quorum without the witness", RECOVERY_TIMEOUT, async || world.status().await)
        .await?;
    world.start_process(&witness).await?;
    wait_for("the page", RECOVERY_TIMEOUT, async || {
        let pages = fs::read_to_string(world.lab.folder.join("pages.jsonl"))?;
        ensure(pages.contains("is contradicted by other nodes"), "no such page")
    })
    .await?;
    let book = Runbook::new(world, NAME, RUNBOOK).with_path("FOLDER", "histories");
    let book = book.with("DIVERGED", world.site(WITNESS)?.node_api);
    book.with("OTHER", world.site(AWAY)?.node_api)
        .follow(&["Save both histories", "Compare them"])
        .await
}

async fn verify(world: &World, expects_pause: bool) -> Result {
    Runbook::new(world, NAME, RUNBOOK).follow(&["Verification"]).await?;
    let has_pause = world.audit().await?.entries.iter().any(|it| it.detail.contains(REASON));
    check(
        "the chosen history continues",
        has_pause == expects_pause,
        format!("has the pause: {has_pause}"),
    );
    Ok(())
}
