//! Slows the syncs of all nodes, which must end no lease, and then hangs a holder's disk, which must allow a failover.

use super::check_no_lease_moved;
use crate::Arguments;
use crate::judge::run_case;
use crate::runbook::Runbook;
use crate::verdict::{check, note};
use crate::world::{LabConfig, RECOVERY_TIMEOUT, TimeShim, World, fetch_page, is_done};
use cryptorun_core::model::promotion::Kind;
use cryptorun_lab::demo::DemoOptions;
use cryptorun_lab::demo::stages::warm_scope;
use cryptorun_lab::probe::{OrFail, Result, fail};
use std::time::Duration;

const NAME: &str = "slow-disk";
const RUNBOOK: &str = include_str!("../../../../docs/runbooks/slow-disk.md");
const SYNC_MS: u64 = 650;
const SLOWER_MS: [u64; 9] = [800, 1000, 1250, 1500, 2000, 2500, 3000, 4000, 5000];
const SLOW_FOR: Duration = Duration::from_secs(40);
const HANG_MS: u64 = 60_000;

pub async fn run(arguments: &Arguments) -> Result {
    let names = ["near", "wan", "holder"].map(|it| format!("day-two {NAME} {it}"));
    if !names.iter().any(|it| arguments.selects(it)) {
        return Ok(());
    }
    let shim @ Some(_) = TimeShim::build_or_skip() else { return Ok(()) };
    let near: fn(&mut DemoOptions) = |options| options.fast = false;
    let wan: fn(&mut DemoOptions) =
        |options| (options.fast, options.shipped_timers) = (false, true);
    let config =
        |adjust_options| LabConfig { shim: shim.clone(), adjust_options, ..LabConfig::default() };
    for (name, profile) in names.iter().zip([near, wan]) {
        let act = async |world: &World| slow_down_nodes(world, arguments.quick).await;
        run_case(&config(Some(profile)), name, arguments, act).await?;
    }
    run_case(&config(None), &names[2], arguments, hang_holder).await
}

async fn slow_down_nodes(world: &World, is_quick: bool) -> Result {
    let (before, book) = (world.baseline().await?, Runbook::new(world, NAME, RUNBOOK));
    delay_syncs(world, SYNC_MS).await?;
    book.follow(&["A node's disk"]).await?;
    check_no_lease_moved(world, &before).await?;
    if !is_quick {
        find_limit(world).await?;
    }
    world.heal()?;
    book.follow(&["Verification"]).await?;
    let (old, new) = (before.promotions.len(), world.promotions().await?.len());
    check("no move was requested", new == old, format!("{new} promotions"));
    Ok(())
}

/// Delays every sync of every node for a while. Returns whether a lease has ever expired.
async fn delay_syncs(world: &World, by_ms: u64) -> Result<bool> {
    let sites = &world.lab.sites;
    sites.iter().try_for_each(|site| world.slow_syncs(&site.node_process_name(), by_ms))?;
    tokio::time::sleep(SLOW_FOR).await;
    Ok(sites.iter().any(|site| world.log_of(&site.worker_process_name()).contains("lease expired")))
}

/// Makes the syncs slower until a lease expires, and checks that `status` then blames the disks.
async fn find_limit(world: &World) -> Result {
    let mut limit = SYNC_MS;
    for by_ms in SLOWER_MS {
        if delay_syncs(world, by_ms).await? {
            note(format!("leases last with syncs of {limit} ms, and expire with {by_ms} ms"));
            let status = world.run_cli(&["replication", "status", "--local"], &[0]).await?.stdout;
            let first =
                status.lines().nth(1).into_iter().chain(status.lines().nth(2)).collect::<String>();
            check(
                "the first incident names the disks",
                first.contains("the disks of the nodes"),
                status,
            );
            return Ok(());
        }
        limit = by_ms;
    }
    fail("no lease expired, so the syncs were not delayed")
}

async fn hang_holder(world: &World) -> Result {
    let before = world.baseline().await?;
    let holder = before.holder(&warm_scope()).or_fail("no holder")?;
    world.slow_syncs(&world.site(holder)?.worker_process_name(), HANG_MS)?;
    let request = world.wait_for_request(RECOVERY_TIMEOUT, |it| it.kind == Kind::Failover).await?;
    let book = Runbook::new(world, NAME, RUNBOOK).with("PROMOTION", request.id);
    book.follow(&["A worker's disk"]).await?;
    let ended = world.wait_for_promotion_end(request.id, RECOVERY_TIMEOUT).await?;
    check("the failover is done", is_done(&ended), format!("{:?}", ended.state));
    let after = world.baseline().await?;
    let moved_to = after.holder(&warm_scope());
    check(
        "another region writes",
        moved_to.is_some_and(|it| it != holder),
        format!("{moved_to:?}"),
    );
    // The former holder now tries to save its last records as a fork.
    tokio::time::sleep(Duration::from_secs(10)).await;
    let health = world.site(holder)?.worker_health;
    let answer = fetch_page(health, "/partition").await;
    check("the worker with the hung disk still responds", answer.is_ok(), format!("{answer:?}"));
    world.heal()?;
    book.follow(&["Verification"]).await
}
