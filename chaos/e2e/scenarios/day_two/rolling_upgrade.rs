//! Upgrades a cluster from an earlier release to the current binary, one host at a time and under load.

use super::{check_no_write_lost, check_signed_switchover};
use crate::Arguments;
use crate::judge::run_case;
use crate::runbook::Runbook;
use crate::verdict::{check, check_ok, skip};
use crate::world::{LabConfig, World};
use cryptorun_core::model::config::CLUSTER_VERSION;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::ClusterStatus;
use cryptorun_lab::demo::REGIONS;
use cryptorun_lab::probe::{OrFail, Result, wait_for};
use cryptorun_lab::protocol::KillSignal;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

const NAME: &str = "rolling-upgrade";
const RUNBOOK: &str = include_str!("../../../../docs/runbooks/rolling-upgrade.md");
/// An older binary fails with one of these errors, depending on whether it first reads the new version or a new record.
const REFUSAL_MESSAGES: [&str; 2] =
    ["cluster version", "start the program that wrote it, or a newer one"];
const REFUSAL_TIMEOUT: Millis = Millis::secs(15);

pub async fn run(arguments: &Arguments) -> Result {
    let name = format!("day-two {NAME}");
    if !arguments.selects(&name) {
        return Ok(());
    }
    let Some(older) = &arguments.older else {
        skip(format!("{name}: pass --older FILE, the binary to upgrade from"));
        return Ok(());
    };
    let new = arguments.program.canonicalize()?;
    let bin = std::env::temp_dir().join(format!("cryptorun-{NAME}-{}", std::process::id()));
    fs::create_dir_all(&bin)?;
    let program = bin.join("cryptorun");
    install(older, &program)?;
    let with_older = Arguments { program: program.clone(), ..arguments.clone() };
    let mut config = LabConfig::default();
    let has_roster = Command::new(older).args(["roster", "--help"]).output()?.status.success();
    if has_roster {
        config.adjust_options = Some(|options| options.signed_approvals = true);
    }
    let result = run_case(&config, &name, &with_older, async |world| {
        let before = world.baseline().await?;
        let earlier_hash = if has_roster { Some(world.first_roster_hash().await?) } else { None };
        check_no_write_lost(world, NAME, &before, upgrade(world, &new)).await?;
        check_older_binary_refused(world, older, &new).await?;
        Runbook::new(world, NAME, RUNBOOK).follow(&["Turn on signed approvals"]).await?;
        let workers = world.roster().await?.workers().map_or(0, BTreeMap::len);
        check(
            "the roster lists the workers",
            workers == REGIONS.len(),
            format!("{workers} workers"),
        );
        let first_hash = earlier_hash.unwrap_or(world.first_roster_hash().await?);
        check_signed_switchover(world, first_hash).await
    })
    .await;
    fs::remove_dir_all(&bin)?;
    result
}

async fn upgrade(world: &World, new: &Path) -> Result {
    let book = Runbook::new(world, NAME, RUNBOOK).with_path("NEW", new);
    let book = book.with_path("BACKUP", "before-upgrade");
    book.follow(&["Preparation"]).await?;
    let before = cluster_version(world).await?;
    for (count, region) in (1..).zip(REGIONS) {
        let host = Runbook::new(world, NAME, RUNBOOK).with_path("NEW", new).only_on(region);
        host.follow(&["Upgrade each host"]).await?;
        check_transfers(world, count).await?;
    }
    let between = cluster_version(world).await?;
    let text = format!("cluster version {between} before finalizing, initially {before}");
    check("upgraded nodes keep the old cluster version", between == before, text);
    for _ in before..CLUSTER_VERSION {
        book.follow(&["Finalise"]).await?;
    }
    let after = cluster_version(world).await?;
    let text = format!("cluster version {after} after finalizing, initially {before}");
    check("finalizing raises the cluster version", after == CLUSTER_VERSION, text);
    Ok(())
}

/// Transfers leadership from each node to each other. A refused vote would show as a second election, or as another
/// leader.
async fn check_transfers(world: &World, upgraded: usize) -> Result {
    let transfer = async |to: usize| -> Result<(u64, bool)> {
        world.run_cli(&["cluster", "transfer-leader", "--to", REGIONS[to]], &[0]).await?;
        let status = world.ana().get_from_node::<ClusterStatus>(to, "/v1/cluster").await?;
        Ok((status.at.term, world.leader().await?.name == REGIONS[to]))
    };
    let (first, _) = transfer(0).await?;
    let mut seen = Vec::new();
    for to in [1, 2, 0, 2, 1, 0] {
        seen.push(transfer(to).await?);
    }
    let is_direct = (first + 1..).zip(&seen).all(|(term, seen)| *seen == (term, true));
    check(
        "each transfer takes one term",
        is_direct,
        format!("{upgraded} nodes upgraded: {seen:?}"),
    );
    Ok(())
}

async fn cluster_version(world: &World) -> Result<u32> {
    Ok(world.ana().get_from_node::<ClusterStatus>(0, "/v1/cluster").await?.version)
}

/// Checks that a node refuses to start with the older binary once the upgrade is finalized.
async fn check_older_binary_refused(world: &World, older: &Path, new: &Path) -> Result {
    let node = world.site(REGIONS[1])?.node_process_name();
    install(older, &world.lab.program)?;
    let before = world.log_of(&node).len();
    world.kill(&node, KillSignal::Term)?;
    let seen = wait_for("the older binary's refusal to start", REFUSAL_TIMEOUT, async || {
        let log = world.log_of(&node);
        let new = log.get(before..).unwrap_or(&log);
        let is_refusal = |line: &&str| REFUSAL_MESSAGES.iter().any(|text| line.contains(text));
        new.lines().find(is_refusal).map(str::to_owned).or_fail("nothing in its log")
    })
    .await;
    install(new, &world.lab.program)?;
    check_ok("the older binary refuses to start", seen);
    let before = world.baseline().await?;
    world.wait_until_healthy(&before).await.map(drop)
}

/// Replaces the binary by a rename, like `install(1)`, so that running processes keep the old file.
fn install(from: &Path, to: &Path) -> Result {
    let next = to.with_extension("next");
    fs::copy(from, &next)?;
    Ok(fs::rename(&next, to)?)
}
