//! Follows the runbooks for a worker restart, a switchover, a lost region and an isolated region, in one lab.

use crate::runbook::Runbook;
use crate::world::{HEALTH_TIMEOUT, World, is_partitioned};
use cryptorun_core::model::promotion::Kind;
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::REGIONS;
use cryptorun_lab::probe::{Result, ensure, wait_for};

const WORKER_RESTART_RUNBOOK: &str = include_str!("../../../../docs/runbooks/worker-restart.md");
const SWITCHOVER_RUNBOOK: &str = include_str!("../../../../docs/runbooks/switchover.md");
const LOST_REGION_RUNBOOK: &str = include_str!("../../../../docs/runbooks/lost-region.md");
const FORKS_RUNBOOK: &str = include_str!("../../../../docs/runbooks/forks.md");
const PROOF_RUNBOOK: &str = include_str!("../../../../docs/runbooks/proof.md");
const LINK_CUT_RUNBOOK: &str = include_str!("../../../../docs/runbooks/link-cut.md");
/// The scope's initial primary region. The switchover moves the scope to [`TARGET`].
const HOME: &str = REGIONS[0];
const TARGET: &str = REGIONS[1];
/// The timeout for detecting a failure. It includes the delay until the failure is reported.
const DETECTION_TIMEOUT: Millis = Millis::secs(90);

pub async fn run(world: &World) -> Result {
    Runbook::new(world, "worker-restart", WORKER_RESTART_RUNBOOK)
        .follow(&["Planned restart"])
        .await?;
    let book = Runbook::new(world, "switchover", SWITCHOVER_RUNBOOK).with("TARGET", TARGET);
    book.follow(&["Procedure", "Verification"]).await?;
    let switchover = book.last_promotion()?;
    let book =
        Runbook::new(world, "proof", PROOF_RUNBOOK).with("FOLDER", world.lab.folder.display());
    book.with("PROMOTION", switchover).follow(&["Procedure"]).await?;
    lose_region(world).await?;
    isolate_region(world).await
}

/// Simulates the loss of the switchover's target region, fails over, and then brings the region back.
async fn lose_region(world: &World) -> Result {
    // Freeze the region instead of killing it: when it resumes it writes briefly, and those writes become a fork.
    world.freeze(TARGET)?;
    let request =
        world.wait_for_request(DETECTION_TIMEOUT, |it| it.kind != Kind::Switchover).await?;
    let book = Runbook::new(world, "lost-region", LOST_REGION_RUNBOOK);
    let book = book.with("PROMOTION", request.id).with("TARGET", request.to);
    book.follow(&["Fail over one scope", "Verification"]).await?;
    world.heal()?;
    book.follow(&["When the region is back"]).await?;
    Runbook::new(world, "forks", FORKS_RUNBOOK).follow(&["Procedure", "Verification"]).await
}

/// Isolates a region from both others, and checks that it reports partition mode without a split brain.
///
/// The other nodes are frozen, because on a shared loopback a node finds another route seconds after a link is cut.
async fn isolate_region(world: &World) -> Result {
    let site = world.site(HOME)?;
    world.lab.other_sites(HOME).try_for_each(|other| world.freeze(&other.node_process_name()))?;
    let probe = async || ensure(is_partitioned(site.node_health, HEALTH_TIMEOUT).await?, "off");
    wait_for("partition mode", DETECTION_TIMEOUT, probe).await?;
    let book = Runbook::new(world, "link-cut", LINK_CUT_RUNBOOK).with("INSIDE", site.node_api);
    book.follow(&["An isolated region"]).await?;
    world.heal()?;
    book.follow(&["Verification"]).await
}
