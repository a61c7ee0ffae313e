//! Slows the syncs of all nodes, which must end no lease, and then hangs a holder's disk, which must allow a failover.

use super::check_no_lease_moved;
use crate::Arguments;
use crate::judge::run_case;
use crate::runbook::Runbook;
use crate::verdict::check;
use crate::world::{LabConfig, RECOVERY_TIMEOUT, TimeShim, World};
use cryptorun_core::model::promotion::Kind;
use cryptorun_lab::demo::DemoOptions;
use cryptorun_lab::demo::stages::warm_scope;
use cryptorun_lab::probe::{OrFail, Result};
use std::time::Duration;

const NAME: &str = "slow-disk";
const RUNBOOK: &str = include_str!("../../../../docs/runbooks/slow-disk.md");
const SYNC_MS: u64 = 650;
const SLOW_FOR: Duration = Duration::from_secs(60);
const HANG_MS: u64 = 60_000;

pub async fn run(arguments: &Arguments) -> Result {
    let names = ["near", "wan", "holder"].map(|it| format!("day-two {NAME} {it}"));
    if !names.iter().any(|it| arguments.selects(it)) {
        return Ok(());
    }
    let shim @ Some(_) = TimeShim::build_or_skip() else { return Ok(()) };
    let near = LabConfig { shim: shim.clone(), ..LabConfig::default() };
    let use_wan: fn(&mut DemoOptions) = |options| options.shipped_timers = true;
    let wan = LabConfig { shim, adjust_options: Some(use_wan), ..LabConfig::default() };
    run_case(&near, &names[0], arguments, slow_down_nodes).await?;
    run_case(&wan, &names[1], arguments, slow_down_nodes).await?;
    run_case(&near, &names[2], arguments, hang_holder).await
}

async fn slow_down_nodes(world: &World) -> Result {
    let (before, book) = (world.baseline().await?, Runbook::new(world, NAME, RUNBOOK));
    for site in &world.lab.sites {
        world.slow_syncs(&site.node_process_name(), SYNC_MS)?;
    }
    tokio::time::sleep(SLOW_FOR).await;
    book.follow(&["A node's disk"]).await?;
    world.heal()?;
    book.follow(&["Verification"]).await?;
    check_no_lease_moved(world, &before).await
}

async fn hang_holder(world: &World) -> Result {
    let before = world.baseline().await?;
    let holder = before.holder(&warm_scope()).or_fail("no holder")?;
    world.slow_syncs(&world.site(holder)?.worker_process_name(), HANG_MS)?;
    let request = world.wait_for_request(RECOVERY_TIMEOUT, |it| it.kind == Kind::Failover).await?;
    let book = Runbook::new(world, NAME, RUNBOOK).with("PROMOTION", request.id);
    book.follow(&["A worker's disk"]).await?;
    world.check_moved("the scope leaves the hung holder", request.id).await?;
    let after = world.baseline().await?;
    let moved_to = after.holder(&warm_scope());
    check(
        "another region writes",
        moved_to.is_some_and(|it| it != holder),
        format!("{moved_to:?}"),
    );
    world.heal()?;
    book.follow(&["Verification"]).await
}
