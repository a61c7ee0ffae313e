//! Follows the runbooks for a feed that fails in one region and for a lost copy of a scope.

use crate::runbook::Runbook;
use crate::world::World;
use cryptorun_core::machine::diagnose::{Class, Diagnosis};
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::REGIONS;
use cryptorun_lab::demo::stages::{holder_of, summarize_status};
use cryptorun_lab::probe::{Result, ensure, wait_for};

const FEED_FAILS_RUNBOOK: &str = include_str!("../../../../docs/runbooks/feed-fails.md");
const LOST_COPY_RUNBOOK: &str = include_str!("../../../../docs/runbooks/lost-copy.md");
/// The scope's initial primary region. This region loses its copy of the data after the scope has moved to [`TARGET`].
const HOME: &str = REGIONS[0];
const TARGET: &str = REGIONS[1];
/// How long the feed is stalled, which leaves enough time to follow the runbook during the stall.
const STALL_DURATION: Millis = Millis::secs(60);
const DIAGNOSIS_TIMEOUT: Millis = Millis::secs(50);

pub async fn run(world: &World) -> Result {
    stall_holder_feed(world).await?;
    let data = world.site(HOME)?.worker_process_name();
    let book = Runbook::new(world, "lost-copy", LOST_COPY_RUNBOOK).with_path("WORKER_DATA", data);
    book.follow(&["Procedure", "Verification"]).await
}

async fn stall_holder_feed(world: &World) -> Result {
    world.venue.stall(Some(HOME), STALL_DURATION).await?;
    wait_for("the diagnosis of the stalled feed", DIAGNOSIS_TIMEOUT, async || {
        let status = world.status().await?;
        let is_stall = |it: &Diagnosis| matches!(it.class, Class::ProviderDegradedLocal { .. });
        ensure(
            status.diagnoses.iter().any(|it| it.confirmed && is_stall(it)),
            summarize_status(&status),
        )
    })
    .await?;
    wait_for("the failover to another region's feed", DIAGNOSIS_TIMEOUT, async || {
        let status = world.status().await?;
        let holder = holder_of(&status, &ScopeId::new(Tier::Hot, HOME));
        ensure(holder.is_some_and(|holder| holder != HOME), summarize_status(&status))
    })
    .await?;
    let book = Runbook::new(world, "feed-fails", FEED_FAILS_RUNBOOK).with("DEAF", HOME);
    book.with("TARGET", TARGET).follow(&["Procedure", "Verification"]).await
}
