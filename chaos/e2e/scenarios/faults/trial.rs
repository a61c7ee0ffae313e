//! Runs one row of the fault table on a lab, and provides the operations that the faults share.

use super::warm::EditedCandle;
use super::indicator::{Indicator, Reading, error_counts};
use super::table::{Role, Row, Step};
use crate::candle_check::{check_trades_counted_once, minute};
use crate::world::time_shim::TimeShim;
use crate::reader::Reader;
use crate::stored;
use crate::verdict::Verdicts;
use crate::world::{ScenarioError, World, now, since};
use cryptorun_core::model::promotion::{Outcome, State};
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_lab::demo::layout::Site;
use cryptorun_lab::protocol::{KillSignal, ProcessState, ProcessStatus};
use cryptorun_platform::clock::{Clock, SystemClock};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// A generous timeout whose only purpose is to detect a hang.
pub const HANG_TIMEOUT: Millis = Millis::secs(150);
/// Pause between indicator readings, because most readings start a process.
const READING_INTERVAL: Duration = Duration::from_millis(700);

pub struct Trial<'a> {
    pub world: &'a World,
    pub shim: &'a TimeShim,
    pub verdicts: &'a mut Verdicts,
    pub scope: ScopeId,
    /// The holder when the row began. `replica` is never the third region, whose `warm/eu` has no other copy.
    pub holder: &'a Site,
    pub replica: &'a Site,
    pub watched: &'a Site,
    /// The baseline counts for `Indicator::Errors`.
    pub error_counts: BTreeMap<String, u64>,
    pub candle: Option<EditedCandle>,
    /// The history file that was damaged, relative to its table.
    pub file: PathBuf,
    audit_start: u64,
}

impl<'a> Trial<'a> {
    pub async fn run(
        world: &'a World,
        shim: &'a TimeShim,
        row: &Row,
        verdicts: &'a mut Verdicts,
    ) -> Result<(), ScenarioError> {
        let scope = ScopeId::new(row.tier.max(Tier::Warm), "global");
        let before = world.baseline().await?;
        let holder = world.site(&before.holder(&scope).unwrap_or_default())?;
        let replica = world.lab.sites.iter().find(|site| site.name != holder.name);
        let replica = replica.ok_or_else(|| ScenarioError::new("there is no replica"))?;
        let mut trial = Self {
            world,
            shim,
            verdicts,
            scope,
            holder,
            replica,
            watched: match row.watched {
                Role::Holder => holder,
                Role::Replica => replica,
            },
            error_counts: BTreeMap::new(),
            candle: None,
            file: PathBuf::new(),
            audit_start: before.audit_seq,
        };
        trial.expect_not_red("is silent", row, true).await?;
        trial.audit_start = world.audit_end().await?;
        trial.step(row.inject).await?;
        trial.expect_red(row).await;
        trial.step(row.remove).await?;
        trial.settle().await?;
        trial.expect_not_red("clears", row, false).await?;
        trial.step(row.verify).await?;
        trial.compare_with_venue(row.tier).await
    }

    async fn step(&mut self, step: Option<Step>) -> Result<(), ScenarioError> {
        match step {
            Some(step) => step(self).await,
            None => Ok(()),
        }
    }

    /// Waits for each indicator to fire, in the row's order, so that a general indicator is read only after a specific
    /// one.
    async fn expect_red(&mut self, row: &Row) {
        let begun = now();
        for indicator in row.indicators {
            let (has_fired, evidence) = loop {
                match indicator.has_fired(self).await {
                    Ok(evidence) => break (true, format!("after {}: {evidence}", since(begun))),
                    Err(seen) if since(begun) > row.fires_within => break (false, seen),
                    Err(_) => tokio::time::sleep(READING_INTERVAL).await,
                }
            };
            self.verdicts.check(&format!("{indicator} fires"), has_fired, evidence);
        }
    }

    /// Waits until each indicator is green, in the row's order. A counter is green once it stops increasing.
    async fn expect_not_red(
        &mut self,
        expectation: &str,
        row: &Row,
        may_be_unknown: bool,
    ) -> Result<(), ScenarioError> {
        for indicator in row.indicators {
            let begun = now();
            let (is_green, evidence) = loop {
                if let Indicator::Errors(_) = indicator {
                    self.error_counts = error_counts(self).await.map_err(ScenarioError::new)?;
                    tokio::time::sleep(READING_INTERVAL * 4).await;
                }
                match indicator.read(self).await {
                    Ok(Reading::Green(evidence)) => break (true, evidence),
                    Ok(Reading::Unknown(evidence)) if may_be_unknown => break (true, evidence),
                    Ok(Reading::Red(seen) | Reading::Unknown(seen)) | Err(seen)
                        if since(begun) > HANG_TIMEOUT =>
                    {
                        break (false, seen);
                    }
                    _ => tokio::time::sleep(READING_INTERVAL).await,
                }
            };
            self.verdicts.check(&format!("{indicator} {expectation}"), is_green, evidence);
        }
        Ok(())
    }

    /// Compares all regions' tables with the venue since the lab started, and for a warm row their candles too.
    async fn compare_with_venue(&mut self, tier: Tier) -> Result<(), ScenarioError> {
        let (world, end) = (self.world, SystemClock.wall());
        stored::check_tables(world, &(world.ready_at..end), self.verdicts).await?;
        if tier != Tier::Warm {
            return Ok(());
        }
        // Skip the first minute, which is incomplete. Comparing a minute that is still open takes an extra wait.
        let first = minute(world.ready_at) + 1;
        let last = first.max(minute(end) - u64::from(self.candle.is_some()));
        for symbol in world.options.symbols() {
            let read = async |region: &str, count| {
                Reader::new(world, region).map_err(|it| it.to_string())?.rows(symbol, count).await
            };
            check_trades_counted_once(world, symbol, first..=last, read, self.verdicts).await?;
        }
        Ok(())
    }

    /// Approves all waiting promotions until every scope has a writer and is in sync.
    pub async fn settle(&self) -> Result<(), ScenarioError> {
        let before = self.world.baseline().await?;
        let settled = self.world.wait_for("all scopes in sync", HANG_TIMEOUT, async |world| {
            for request in world.ana().promotions().await? {
                if request.promotion.state == State::Waiting {
                    for user in [&world.users.ben, &world.users.eve] {
                        world
                            .approve(user, request.promotion.id)
                            .await
                            .map_err(|it| it.to_string())?;
                    }
                }
            }
            world.check_healthy(&before).await.map(Some)
        });
        settled.await.map(drop)
    }

    /// Moves the scope to the replica by `switchover` or `failover`. Reuses a promotion that is already open.
    pub async fn promote_replica(&mut self, verb: &str) -> Result<(), ScenarioError> {
        let (world, tier, target) = (self.world, self.scope.tier.as_str(), self.replica.name);
        let args = [
            "replication",
            verb,
            "--tier",
            tier,
            "--to",
            target,
            "--execute",
            "--reason",
            "scenario",
        ];
        let opened = world.wait_for(verb, HANG_TIMEOUT, async |world| {
            let all = world.ana().promotions().await?.into_iter().map(|it| it.promotion);
            if let Some(open) = all.filter(|it| it.scope == self.scope).find(|it| it.is_open()) {
                return Ok(Some(open.id));
            }
            let output = world.ana().run_cli(&args).await.map_err(|it| it.to_string())?;
            tokio::time::sleep(READING_INTERVAL).await;
            Err(format!("exit {}: {}{}", output.code, output.stdout, output.stderr))
        });
        let id = opened.await?;
        for user in [&world.users.ben, &world.users.eve] {
            if world.promotion(id).await?.promotion.state == State::Waiting {
                world.approve(user, id).await?;
            }
        }
        let ended = world.wait_for_promotion_end(id, HANG_TIMEOUT).await?.promotion;
        let evidence = format!("{id} to {}: {:?}", ended.to, ended.state);
        self.verdicts.check(
            &format!("the {verb} is done"),
            ended.state == State::Ended(Outcome::Done),
            evidence,
        );
        Ok(())
    }

    /// Returns the scope's first audit entry since the row began that has `action` and whose detail contains `text`.
    pub async fn find_audit_entry(&self, action: &str, text: &str) -> Result<String, String> {
        let entries =
            self.world.audit_entries_after(self.audit_start).await.map_err(|it| it.to_string())?;
        let mut of_scope = entries.into_iter().filter(|it| it.subject == self.scope.to_string());
        let entry = of_scope.find(|it| it.action == action && it.detail.contains(text));
        let entry = entry.ok_or_else(|| format!("no `{action}` entry mentions {text}"))?;
        Ok(format!("{} {}: {}", entry.actor, entry.action, entry.detail))
    }

    pub async fn stop_worker(&self, site: &Site, signal: KillSignal) -> Result<(), ScenarioError> {
        let (supervisor, process) = (&self.world.lab.supervisor, site.worker_process_name());
        supervisor.kill(&process, signal, true)?;
        supervisor
            .wait_until(&process, |it: &ProcessStatus| it.state == ProcessState::Down)
            .await?;
        Ok(())
    }

    pub fn start_worker(&self, site: &Site) -> Result<(), ScenarioError> {
        Ok(self.world.lab.supervisor.start_again(&site.worker_process_name()).map(drop)?)
    }

    /// Returns the folder of the row's scope in a region's data folder.
    pub fn scope_folder(&self, site: &Site) -> PathBuf {
        let folder = format!("{}-{}", self.scope.tier.as_str(), self.scope.group.as_str());
        self.world.lab.folder.join(site.worker_process_name()).join(folder)
    }

    /// Waits until the current second of the minute is within `seconds`.
    pub async fn wait_for_second(&self, seconds: std::ops::Range<u64>) {
        let second = |WallTime(ms)| ms / 1_000 % 60;
        while !seconds.contains(&second(SystemClock.wall())) {
            tokio::time::sleep(READING_INTERVAL).await;
        }
    }
}
