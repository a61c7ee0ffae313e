//! Repeatedly drains, restarts and undrains a region by its runbook. Checks that no user is paged, and that the only
//! promotions are the drain's own switchovers.

use crate::Arguments;
use crate::judge::run_case;
use crate::runbook::Runbook;
use crate::verdict::{check, check_empty, note};
use crate::world::{LabConfig, World, is_done};
use cryptorun_core::model::promotion::State;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::NoticeSent;
use cryptorun_lab::probe::{OrFail, Result, fail, wait_for};
use std::fs;
use tokio::time::sleep;

const NAME: &str = "drain";
const RUNBOOK: &str = include_str!("../../../docs/runbooks/drain-region.md");
/// The region to drain: the warm scope's primary, where the runbook's commands run.
const REGION: &str = "us-east-1";

pub async fn run(arguments: &Arguments) -> Result {
    let rounds = if arguments.quick { 2 } else { 20 };
    let act = async |world: &World| run_in_lab(world, rounds).await;
    run_case(&LabConfig::default(), NAME, arguments, act).await
}

async fn run_in_lab(world: &World, rounds: usize) -> Result {
    // Keep the region down for longer than the controller needs to declare a region lost and request a failover.
    let downtime = Millis(world.options.detection_time().0 + 5_000);
    for round in 1..=rounds {
        let name = format!("{NAME} {round}");
        let book = Runbook::new(world, &name, RUNBOOK).with("REGION", REGION);
        book.follow(&["Procedure"]).await?;
        sleep(downtime.to_duration()).await;
        book.follow(&["When the machines are back", "Verification"]).await?;
    }
    // The scope has moved back, but the last promotion may still be running its remaining steps.
    let promotions = wait_for("the end of the last promotion", Millis::secs(30), async || {
        let promotions = world.try_promotions().await?;
        let all_ended = promotions.iter().all(|p| matches!(p.state, State::Ended(_)));
        all_ended.then_some(promotions).or_fail("a promotion is open")
    })
    .await?;
    let (own, others): (Vec<_>, Vec<_>) =
        promotions.iter().partition(|it| it.is_preapproved() && is_done(it));
    let text =
        format!("{} of {} are completed switchovers of a drain", own.len(), promotions.len());
    others.iter().for_each(|other| note(format!("{}: {:?}", other.id, other.state)));
    let holds = others.is_empty() && own.len() == 2 * rounds;
    check("the only promotions are the drain's switchovers", holds, text);
    let pages = fs::read_to_string(world.lab.pager_log()).unwrap_or_default();
    let mut unexpected_pages = Vec::new();
    for line in pages.lines() {
        let notice: NoticeSent = serde_json::from_str(line)
            .or_else(|error| fail(format!("the pager received '{line}': {error}")))?;
        if !notice.subject.starts_with("R-") {
            unexpected_pages.push(notice.text);
        }
    }
    let text =
        format!("{} notifications, all approval requests for a drain", pages.lines().count());
    check_empty("no user is paged", unexpected_pages, text);
    Ok(())
}
