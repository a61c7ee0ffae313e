//! What an operator is notified for, and what is done on purpose before it: a worker restarted, a switchover; a
//! lost region, a region cut off from both others. One after the other in one lab, each by its runbook.

use super::{Book, case};
use crate::Arguments;
use crate::verdict::Verdicts;
use crate::world::{Trouble, World};
use cryptorun_core::model::promotion::{Kind, PromotionId, State};
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::layout::REGIONS;

const WORKER_RESTART: &str = include_str!("../../../../docs/runbooks/worker-restart.md");
const SWITCHOVER: &str = include_str!("../../../../docs/runbooks/switchover.md");
const LOST_REGION: &str = include_str!("../../../../docs/runbooks/lost-region.md");
const FORKS: &str = include_str!("../../../../docs/runbooks/forks.md");
const PROOF: &str = include_str!("../../../../docs/runbooks/proof.md");
const LINK_CUT: &str = include_str!("../../../../docs/runbooks/link-cut.md");
/// Where the scope is at home, and where it is moved on purpose.
const HOME: &str = REGIONS[0];
const TARGET: &str = REGIONS[1];
/// Detection, and what it takes to notice.
const SAID_WITHIN: Millis = Millis::secs(90);

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    case("day-two incidents", arguments, verdicts, async |world, verdicts| {
        let restarted = Book::new("worker-restart", WORKER_RESTART);
        restarted.follow("Planned restart", world, verdicts).await?;
        let moved =
            Book::new("switchover", SWITCHOVER).with("TARGET", TARGET).with("PROMOTION", "P-1");
        moved.follow("Procedure", world, verdicts).await?;
        moved.follow("Verification", world, verdicts).await?;
        let proof = Book::new("proof", PROOF).with("PROMOTION", "P-1");
        let proof = proof.with_path("FOLDER", &world.lab.folder);
        proof.follow("Procedure", world, verdicts).await?;
        lost_region(world, verdicts).await?;
        cut_off(world, verdicts).await
    })
    .await
}

/// The region that it was moved to is lost, and comes back later.
async fn lost_region(world: &World, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    // It stands still, so that it writes on for a moment when it is back, and that is cut off.
    world.lab.supervisor.freeze(TARGET)?;
    let (id, to) = asked(world).await?;
    let book =
        Book::new("lost-region", LOST_REGION).with("PROMOTION", id.to_string()).with("TARGET", to);
    book.follow("Fail over one scope", world, verdicts).await?;
    book.follow("Verification", world, verdicts).await?;
    world.lab.supervisor.thaw(TARGET)?;
    book.follow("When the region is back", world, verdicts).await?;
    let forks = Book::new("forks", FORKS);
    forks.follow("Procedure", world, verdicts).await?;
    forks.follow("Verification", world, verdicts).await
}

/// What the controller asks people for, and where to.
async fn asked(world: &World) -> Result<(PromotionId, String), Trouble> {
    world
        .until("a request of the controller", SAID_WITHIN, async |world| {
            let all = world.ana().promotions().await?;
            let waits = all.iter().map(|status| &status.promotion).find(|promotion| {
                promotion.state == State::Waiting && promotion.kind != Kind::Switchover
            });
            Ok(waits.map(|promotion| (promotion.id, promotion.to.to_string())))
        })
        .await
}

/// A region is cut off from both others: it says so itself, and nothing is split. Their nodes stand still:
/// on one loopback a node whose link is cut finds another way after some seconds.
async fn cut_off(world: &World, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    let site = world.site(HOME)?;
    let others = || world.lab.sites.iter().filter(|site| site.name != HOME);
    for other in others() {
        world.lab.supervisor.freeze(&other.node_process())?;
    }
    world
        .until("partition mode", SAID_WITHIN, async |world| {
            let partition = world.partition(site.node_health).await?;
            Ok(partition.partition_mode.then_some(()))
        })
        .await?;
    let book = Book::new("link-cut", LINK_CUT).with("INSIDE", site.node_api.to_string());
    book.follow("An isolated region", world, verdicts).await?;
    for other in others() {
        world.lab.supervisor.thaw(&other.node_process())?;
    }
    book.follow("Verification", world, verdicts).await
}
