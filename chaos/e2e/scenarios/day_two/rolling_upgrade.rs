//! Upgrades a cluster from the last release to the current binary, one host at a time and under load.

use super::{check_no_write_lost, check_signed_switchover};
use crate::Arguments;
use crate::judge::{check_cold_tables, run_case};
use crate::runbook::Runbook;
use crate::verdict::{check, check_ok, skip};
use crate::world::{LabConfig, World};
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_lab::demo::REGIONS;
use cryptorun_lab::demo::stages::warm_scope;
use cryptorun_lab::probe::{OrFail, Result, wait_for};
use std::fs;
use std::path::Path;

const NAME: &str = "rolling-upgrade";
const RUNBOOK: &str = include_str!("../../../../docs/runbooks/rolling-upgrade.md");
const USERS_RUNBOOK: &str = include_str!("../../../../docs/runbooks/users.md");
const PAUSE_MAX: Millis = Millis::secs(30);
/// The holder, region 0, is upgraded first, second and third. The last host is late unless it is the holder.
const ORDERS: [[usize; 3]; 3] = [[0, 1, 2], [2, 0, 1], [1, 2, 0]];

pub async fn run(arguments: &Arguments) -> Result {
    for order in ORDERS {
        let name = format!("day-two {NAME} from {}", REGIONS[order[0]]);
        match &arguments.older {
            _ if !arguments.selects(&name) => {}
            Some(older) => run_in_order(&name, older, order, arguments).await?,
            None => skip(format!("{name}: pass --older FILE, the binary to upgrade from")),
        }
    }
    Ok(())
}

async fn run_in_order(
    name: &str,
    older: &Path,
    order: [usize; 3],
    arguments: &Arguments,
) -> Result {
    let new = arguments.program.canonicalize()?;
    let bin = std::env::temp_dir().join(format!("cryptorun-{NAME}-{}", std::process::id()));
    fs::create_dir_all(&bin)?;
    let program = bin.join("cryptorun");
    fs::copy(older, &program)?;
    let is_signed = order[2] != 0;
    let config =
        LabConfig { cold_tables: true, unsigned_approvals: !is_signed, ..LabConfig::default() };
    let result =
        run_case(&config, name, &Arguments { program, ..arguments.clone() }, async |world| {
            let before = world.baseline().await?;
            let earlier_hash =
                if is_signed { Some(world.first_roster_hash().await?) } else { None };
            check_no_write_lost(world, NAME, &before, upgrade(world, &new, order)).await?;
            check_pause(world).await?;
            check_cold_tables(world).await;
            if !is_signed {
                Runbook::new(world, NAME, USERS_RUNBOOK)
                    .follow(&["Turn signed approvals on"])
                    .await?;
            }
            let first_hash = earlier_hash.unwrap_or(world.first_roster_hash().await?);
            check_signed_switchover(world, first_hash).await
        })
        .await;
    fs::remove_dir_all(&bin)?;
    result
}

async fn upgrade(world: &World, new: &Path, order: [usize; 3]) -> Result {
    let book = || Runbook::new(world, NAME, RUNBOOK).with_path("NEW", new);
    book().with_path("BACKUP", "before-upgrade").follow(&["Preparation"]).await?;
    for host in order {
        if host == order[2] && host != 0 {
            check_late_host_is_refused(world, REGIONS[host]).await?;
        }
        book().only_on(REGIONS[host]).follow(&["Upgrade each host"]).await?;
    }
    book().follow(&["Verification"]).await
}

/// Waits until the upgraded hosts write, and the third has been told why it is left out.
async fn check_late_host_is_refused(world: &World, region: &str) -> Result {
    let worker = world.site(region)?.worker_process_name();
    let refusal = wait_for("the late worker's refusal", Millis::secs(60), async || {
        let log = world.log_of(&worker);
        let line = log.lines().find(|it| it.contains("upgrade its host"));
        line.map(str::to_owned).or_fail("nothing in its log")
    });
    check_ok("a worker of the last release is refused", refusal.await);
    tokio::time::sleep(PAUSE_MAX.to_duration()).await;
    Ok(())
}

/// Checks the longest time between two epochs of the candles.
async fn check_pause(world: &World) -> Result {
    let journals = world.journals(&warm_scope()).await?;
    let ranges = journals.values().flat_map(|it| &it.ranges);
    let mut spans: Vec<(WallTime, WallTime)> = ranges.map(|it| (it.first, it.last)).collect();
    spans.sort_unstable();
    let (mut written, mut pause) = (spans.first().or_fail("no write")?.0, Millis::ZERO);
    for (first, last) in spans {
        (pause, written) = (pause.max(first.since(written)), written.max(last));
    }
    check("candles pause briefly", pause <= PAUSE_MAX, format!("for {pause}"));
    Ok(())
}
