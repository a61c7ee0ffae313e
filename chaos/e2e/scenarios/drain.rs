//! Repeatedly drains, restarts and undrains a region by its runbook. Checks that no user is paged, and that the only
//! promotions are the drain's own switchovers.

use crate::Arguments;
use crate::judge;
use crate::runbook::Runbook;
use crate::verdict::Verdicts;
use crate::world::{LabConfig, ScenarioError, World};
use cryptorun_core::model::promotion::{Outcome, State};
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::NoticeSent;
use std::collections::BTreeMap;

const NAME: &str = "drain";
const RUNBOOK: &str = include_str!("../../../docs/runbooks/drain-region.md");
/// The region to drain: the warm scope's primary, where the runbook's commands run.
const REGION: &str = "us-east-1";

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    let rounds = if arguments.quick { 2 } else { 20 };
    let act =
        async |world: &World, verdicts: &mut Verdicts| case_body(world, rounds, verdicts).await;
    judge::run_case(&LabConfig::default(), NAME, arguments, verdicts, act).await
}

async fn case_body(
    world: &World,
    rounds: usize,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    // Stay down for longer than it takes to declare a region lost and request a failover.
    let downtime = Millis(world.options.detection().0 + 5_000);
    for round in 1..=rounds {
        let variables =
            BTreeMap::from([("REGION", REGION.to_owned()), ("RULE", format!("R-{round}"))]);
        for heading in ["Procedure", "When the machines are back", "Verification"] {
            let section = Runbook::section(&format!("{NAME} {round}"), RUNBOOK, heading)?;
            section.follow(world, &variables, verdicts).await?;
            if heading == "Procedure" {
                tokio::time::sleep(downtime.to_duration()).await;
            }
        }
    }
    // The scope has moved back, but the last promotion may still be running its remaining steps.
    let promotions = world
        .wait_for("the end of the last promotion", Millis::secs(30), async |world| {
            let promotions = world.ana().promotions().await?;
            let all_ended = promotions.iter().all(|p| matches!(p.promotion.state, State::Ended(_)));
            Ok(all_ended.then_some(promotions))
        })
        .await?;
    let (own, others): (Vec<_>, Vec<_>) =
        promotions.iter().map(|status| &status.promotion).partition(|promotion| {
            promotion.is_preapproved() && promotion.state == State::Ended(Outcome::Done)
        });
    let text =
        format!("{} of {} are completed switchovers of a drain", own.len(), promotions.len());
    others.iter().for_each(|other| verdicts.note(format!("{}: {:?}", other.id, other.state)));
    verdicts.check(
        "the only promotions are the drain's switchovers",
        others.is_empty() && own.len() == 2 * rounds,
        text,
    );
    let pages = std::fs::read_to_string(world.lab.pager_log()).unwrap_or_default();
    let mut unexpected_pages = Vec::new();
    for line in pages.lines() {
        let notice: NoticeSent = serde_json::from_str(line)
            .map_err(|error| ScenarioError::new(format!("the pager received '{line}': {error}")))?;
        if !notice.subject.starts_with("R-") {
            unexpected_pages.push(notice.text);
        }
    }
    let calls = pages.lines().count();
    let text = format!(
        "{} of {calls} notifications are not approval requests for a drain",
        unexpected_pages.len()
    );
    verdicts.check("no user is paged", unexpected_pages.is_empty(), text);
    unexpected_pages.iter().for_each(|text| verdicts.note(text.clone()));
    Ok(())
}
