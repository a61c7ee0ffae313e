//! Day-two scenarios: maintenance and recovery of a running cluster, each performed by following its runbook.

mod adopt;
mod clock_drift;
mod configuration;
mod incidents;
mod lost_hosts;
mod lost_quorum;
mod playbooks;
mod replace_node;
mod restore_backup;
mod rolling_upgrade;
mod rotate_certificates;

use crate::Arguments;
use crate::judge;
use crate::runbook::Runbook;
use crate::verdict::Verdicts;
use crate::world::{Baseline, LabConfig, RECOVERY_TIMEOUT, ScenarioError, World};
use crate::writes::{AcknowledgedWrites, Pace, check_writes_durable, run_writers};
use cryptorun_lab::demo::stages::{scope_of, warm_scope};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

/// Pause between background writes. At this rate a user's idempotency keys are retained for several minutes.
const WRITE_PACE: Pace = Pace::Every(Duration::from_millis(300));

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    configuration::run(arguments, verdicts).await?;
    incidents::run(arguments, verdicts).await?;
    playbooks::run(arguments, verdicts).await?;
    clock_drift::run(arguments, verdicts).await?;
    replace_node::run(arguments, verdicts).await?;
    rotate_certificates::run(arguments, verdicts).await?;
    restore_backup::run(arguments, verdicts).await?;
    lost_hosts::run(arguments, verdicts).await?;
    lost_quorum::run(arguments, verdicts).await?;
    adopt::run(arguments, verdicts).await?;
    rolling_upgrade::run(arguments, verdicts).await
}

/// A runbook and the shell variables that its commands need in a lab.
struct RunbookRunner<'a> {
    name: &'static str,
    text: &'static str,
    variables: BTreeMap<&'a str, String>,
}

impl<'a> RunbookRunner<'a> {
    fn new(name: &'static str, text: &'static str) -> Self {
        Self { name, text, variables: BTreeMap::new() }
    }

    fn with(mut self, name: &'a str, value: impl Into<String>) -> Self {
        self.variables.insert(name, value.into());
        self
    }

    fn with_path(self, name: &'a str, path: &Path) -> Self {
        self.with(name, path.display().to_string())
    }

    async fn follow(
        &self,
        heading: &str,
        world: &World,
        verdicts: &mut Verdicts,
    ) -> Result<(), ScenarioError> {
        let section = Runbook::section(self.name, self.text, heading)?;
        section.follow(world, &self.variables, verdicts).await
    }
}

async fn run_default_case(
    name: &str,
    arguments: &Arguments,
    verdicts: &mut Verdicts,
    act: impl AsyncFnOnce(&World, &mut Verdicts) -> Result<(), ScenarioError>,
) -> Result<(), ScenarioError> {
    judge::run_case(&LabConfig::default(), name, arguments, verdicts, act).await
}

/// Runs `act` while a client writes continuously. Returns the acknowledged writes.
async fn under_load(
    world: &World,
    name: &str,
    act: impl Future<Output = Result<(), ScenarioError>>,
) -> Result<AcknowledgedWrites, ScenarioError> {
    let finished = Cell::new(false);
    let act = async {
        let done = act.await;
        finished.set(true);
        done
    };
    let (acknowledged, done) =
        tokio::join!(run_writers(world.ana(), name, WRITE_PACE, &finished), act);
    done?;
    acknowledged
}

/// Waits for the cluster to recover, and checks that all three nodes have every acknowledged write.
async fn check_no_write_lost(
    world: &World,
    before: &Baseline,
    acknowledged: &AcknowledgedWrites,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let recovery_time = world.wait_until_healthy(before, RECOVERY_TIMEOUT).await?;
    verdicts.note(format!("recovered after {recovery_time}"));
    check_writes_durable(world, acknowledged, verdicts).await
}

/// Checks that no lease has ended and no promotion was created since `before`.
async fn check_no_lease_moved(
    world: &World,
    before: &Baseline,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let ended = world.audit_entries_after(before.audit_seq).await?;
    let ended = ended.iter().filter(|entry| entry.action == "vacant").count();
    let status = world.status().await?;
    let token = scope_of(&status, &warm_scope()).map(|scope| scope.token).unwrap_or_default();
    let promotions = world.promotions().await?.len() - before.promotions.len();
    let text =
        format!("warm/global at {token} as before, {ended} leases ended, {promotions} promotions");
    let same = token == before.token(&warm_scope()) && ended == 0 && promotions == 0;
    verdicts.check("no lease moved", same, text);
    Ok(())
}
