//! Follows the runbooks for a worker restart, a switchover, a lost region and an isolated region, in one lab.

use super::{RunbookRunner, run_default_case};
use crate::Arguments;
use crate::verdict::Verdicts;
use crate::world::{ScenarioError, World};
use cryptorun_core::model::promotion::{Kind, PromotionId, State};
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::layout::REGIONS;

const WORKER_RESTART: &str = include_str!("../../../../docs/runbooks/worker-restart.md");
const SWITCHOVER: &str = include_str!("../../../../docs/runbooks/switchover.md");
const LOST_REGION: &str = include_str!("../../../../docs/runbooks/lost-region.md");
const FORKS: &str = include_str!("../../../../docs/runbooks/forks.md");
const PROOF: &str = include_str!("../../../../docs/runbooks/proof.md");
const LINK_CUT: &str = include_str!("../../../../docs/runbooks/link-cut.md");
/// The scope's initial primary region. The switchover moves the scope to [`TARGET`].
const HOME: &str = REGIONS[0];
const TARGET: &str = REGIONS[1];
/// Covers the failure detection time and the delay until the failure is reported.
const DETECTION_TIMEOUT: Millis = Millis::secs(90);

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    run_default_case("day-two incidents", arguments, verdicts, async |world, verdicts| {
        let restarted = RunbookRunner::new("worker-restart", WORKER_RESTART);
        restarted.follow("Planned restart", world, verdicts).await?;
        let moved = RunbookRunner::new("switchover", SWITCHOVER)
            .with("TARGET", TARGET)
            .with("PROMOTION", "P-1");
        moved.follow("Procedure", world, verdicts).await?;
        moved.follow("Verification", world, verdicts).await?;
        let proof = RunbookRunner::new("proof", PROOF).with("PROMOTION", "P-1");
        let proof = proof.with_path("FOLDER", &world.lab.folder);
        proof.follow("Procedure", world, verdicts).await?;
        lose_region(world, verdicts).await?;
        isolate_region(world, verdicts).await
    })
    .await
}

/// Loses the switchover's target region, fails over, and then brings the region back.
async fn lose_region(world: &World, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    // Freeze the region instead of killing it: when it resumes it writes briefly, and those writes become a fork.
    world.lab.supervisor.freeze(TARGET)?;
    let (id, to) = wait_for_failover_request(world).await?;
    let book = RunbookRunner::new("lost-region", LOST_REGION)
        .with("PROMOTION", id.to_string())
        .with("TARGET", to);
    book.follow("Fail over one scope", world, verdicts).await?;
    book.follow("Verification", world, verdicts).await?;
    world.lab.supervisor.thaw(TARGET)?;
    book.follow("When the region is back", world, verdicts).await?;
    let forks = RunbookRunner::new("forks", FORKS);
    forks.follow("Procedure", world, verdicts).await?;
    forks.follow("Verification", world, verdicts).await
}

/// Waits for the controller to request a failover. Returns the promotion's id and target region.
async fn wait_for_failover_request(world: &World) -> Result<(PromotionId, String), ScenarioError> {
    world
        .wait_for("the controller's failover request", DETECTION_TIMEOUT, async |world| {
            let all = world.ana().promotions().await?;
            let waiting = all.iter().map(|status| &status.promotion).find(|promotion| {
                promotion.state == State::Waiting && promotion.kind != Kind::Switchover
            });
            Ok(waiting.map(|promotion| (promotion.id, promotion.to.to_string())))
        })
        .await
}

/// Isolates a region from both others, and checks that it reports partition mode without a split brain.
///
/// The other nodes are frozen, because on a shared loopback a node finds another route seconds after a link is cut.
async fn isolate_region(world: &World, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    let site = world.site(HOME)?;
    let others = || world.lab.sites.iter().filter(|site| site.name != HOME);
    for other in others() {
        world.lab.supervisor.freeze(&other.node_process_name())?;
    }
    world
        .wait_for("partition mode", DETECTION_TIMEOUT, async |world| {
            let partition = world.partition(site.node_health).await?;
            Ok(partition.partition_mode.then_some(()))
        })
        .await?;
    let book = RunbookRunner::new("link-cut", LINK_CUT).with("INSIDE", site.node_api.to_string());
    book.follow("An isolated region", world, verdicts).await?;
    for other in others() {
        world.lab.supervisor.thaw(&other.node_process_name())?;
    }
    book.follow("Verification", world, verdicts).await
}
