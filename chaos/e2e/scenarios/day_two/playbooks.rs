//! Follows the runbooks for a feed that fails in one region and for a lost copy of a scope.

use super::RunbookRunner;
use crate::Arguments;
use crate::judge;
use crate::verdict::Verdicts;
use crate::world::{LabConfig, ScenarioError, World};
use cryptorun_core::machine::diagnose::{Class, Diagnosis};
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::layout::REGIONS;
use cryptorun_lab::demo::stages::scope_of;
use cryptorun_lab::http;
use cryptorun_lab::protocol::{VenueFault, VenueFaultResponse};
use std::time::Duration;

const FEED_FAILS: &str = include_str!("../../../../docs/runbooks/feed-fails.md");
const LOST_COPY: &str = include_str!("../../../../docs/runbooks/lost-copy.md");
/// The scope's initial primary region. It loses its copy after the scope has moved to [`TARGET`].
const HOME: &str = REGIONS[0];
const TARGET: &str = REGIONS[1];
/// Long enough to follow the runbook while the feed is still stalled.
const STALL_DURATION: Millis = Millis::secs(60);
const DIAGNOSIS_TIMEOUT: Millis = Millis::secs(50);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    let config = LabConfig { feeds: true, ..LabConfig::default() };
    judge::run_case(&config, "day-two playbooks", arguments, verdicts, async |world, verdicts| {
        stall_holder_feed(world, verdicts).await?;
        let data = world.lab.folder.join(world.site(HOME)?.worker_process_name());
        let book = RunbookRunner::new("lost-copy", LOST_COPY).with_path("WORKER_DATA", &data);
        book.follow("Procedure", world, verdicts).await?;
        book.follow("Verification", world, verdicts).await
    })
    .await
}

async fn stall_holder_feed(world: &World, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    let control = world.lab.venue_control.ok_or_else(|| ScenarioError::new("no venue"))?;
    let fault = VenueFault::Stall { ms: STALL_DURATION.0, client: Some(HOME.to_owned()) };
    let _: VenueFaultResponse = http::post(control, "/fault", &fault, REQUEST_TIMEOUT).await?;
    world
        .wait_for("the diagnosis of the stalled feed", DIAGNOSIS_TIMEOUT, async |world| {
            let status = world.status().await.map_err(|error| error.to_string())?;
            let deaf = |found: &Diagnosis| {
                found.confirmed && matches!(found.class, Class::ProviderDegradedLocal { .. })
            };
            Ok(status.diagnoses.iter().any(deaf).then_some(()))
        })
        .await?;
    let feed = ScopeId::new(Tier::Hot, HOME);
    world
        .wait_for("the failover to another region's feed", DIAGNOSIS_TIMEOUT, async |world| {
            let status = world.status().await.map_err(|error| error.to_string())?;
            let feed = scope_of(&status, &feed);
            let holder = feed.and_then(|scope| scope.holder.as_ref());
            Ok(holder.filter(|holder| holder.as_str() != HOME).map(drop))
        })
        .await?;
    let next = format!("P-{}", world.promotions().await?.len() + 1);
    let book = RunbookRunner::new("feed-fails", FEED_FAILS)
        .with("DEAF", HOME)
        .with("TARGET", TARGET)
        .with("PROMOTION", next);
    book.follow("Procedure", world, verdicts).await?;
    book.follow("Verification", world, verdicts).await
}
