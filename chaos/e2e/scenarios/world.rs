//! A running lab (a local three-region cluster), with the reads and commands that scenarios share.

mod bucket;
mod disks;
mod health;
mod inject;
mod launch;
mod outages;
mod promotions;
mod roster;
mod time_shim;

pub use bucket::BUCKET_REGION;
pub use disks::Disk;
pub use health::{Baseline, RECOVERY_TIMEOUT};
pub use inject::WorkerExit;
pub use launch::{LabConfig, launch, replace_in_config};
pub use promotions::{is_done, promotion_command};
pub use time_shim::TimeShim;

use crate::venue::Venue;
use cryptorun_core::model::audit::AuditEntry;
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::wire::{AuditPage, Journal, PartitionState, Status};
use cryptorun_lab::demo::operator::{CommandOutput, Operator};
use cryptorun_lab::demo::stages::DemoUsers;
use cryptorun_lab::demo::{DemoOptions, Lab, Site};
use cryptorun_lab::http;
use cryptorun_lab::probe::{OrFail, POLL_INTERVAL, Result, fail, wait_for};
use cryptorun_lab::protocol::ProcessStatus;
use cryptorun_platform::random::SeededRandom;
use disks::Disks;
use inject::Undo;
use outages::OutageLog;
use serde::de::DeserializeOwned;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

/// A short timeout is enough, because health endpoints respond from memory.
pub const HEALTH_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long a read is retried, for example during an election.
const READ_TIMEOUT: Millis = Millis::secs(20);

pub struct World {
    /// The URL of the S3 server, if the lab has a bucket and a scheduled job.
    pub bucket: Option<String>,
    next_job_at: std::cell::Cell<tokio::time::Instant>,
    pub lab: Lab,
    pub users: DemoUsers,
    pub options: DemoOptions,
    pub venue: Venue,
    /// When every region was in sync for the first time.
    pub ready_at: WallTime,
    /// The source of the random choices that `--seed` reproduces.
    pub random: SeededRandom,
    pub outages: OutageLog,
    pub worker_exits: RefCell<Vec<WorkerExit>>,
    shim: Option<Rc<TimeShim>>,
    disks: Option<Disks>,
    /// The actions that heal the injected faults, in the order of injection.
    undo_actions: RefCell<Vec<Undo>>,
}

pub fn warm_eu_scope() -> ScopeId {
    ScopeId::new(Tier::Warm, "eu")
}

pub fn cold_scope() -> ScopeId {
    ScopeId::new(Tier::Cold, "global")
}

impl World {
    pub fn ana(&self) -> &Operator {
        &self.users.ana
    }

    pub fn site(&self, region: &str) -> Result<&Site> {
        self.lab.site(region).or_fail(format!("no region {region}"))
    }

    pub fn process(&self, name: &str) -> Option<ProcessStatus> {
        self.lab.supervisor.status().into_iter().find(|process| process.name == name)
    }

    /// Returns a quorum-confirmed status from any node.
    pub async fn status(&self) -> Result<Status> {
        wait_for("a status", READ_TIMEOUT, async || Ok(self.ana().status().await?)).await
    }

    /// Returns the site of the Raft leader.
    pub async fn leader(&self) -> Result<&Site> {
        self.site(self.status().await?.at.leader.or_fail("no leader")?.as_str())
    }

    pub async fn audit(&self) -> Result<AuditPage> {
        wait_for("the audit", READ_TIMEOUT, async || Ok(self.ana().audit().await?)).await
    }

    /// Returns the audit entries with a sequence number above `after`.
    pub async fn audit_entries_after(&self, after: u64) -> Result<Vec<AuditEntry>> {
        Ok(self.audit().await?.entries.into_iter().filter(|entry| entry.seq > after).collect())
    }

    /// Returns the journals of a scope's sinks, by region.
    pub async fn journals(&self, scope: &ScopeId) -> Result<BTreeMap<String, Journal>> {
        let (path, mut journals) = (format!("/v1/journal?scope={scope}"), BTreeMap::new());
        for site in
            self.lab.sites.iter().filter(|it| *scope != warm_eu_scope() || it.name == "eu-west-1")
        {
            let journal = wait_for("a journal", READ_TIMEOUT, async || self.get(site, &path).await);
            journals.insert(site.name.to_owned(), journal.await?);
        }
        Ok(journals)
    }

    /// Sends one GET request to a site's worker, as the admin user ana.
    pub async fn get<T: DeserializeOwned>(&self, site: &Site, path: &str) -> Result<T> {
        Ok(self.ana().get_from_worker(&site.worker_api.to_string(), path).await?)
    }

    /// Runs a CLI command as the admin user ana, and fails unless its exit code is one of `codes`.
    pub async fn run_cli(&self, args: &[&str], codes: &[i32]) -> Result<CommandOutput> {
        run_cli_as(self.ana(), args, codes).await
    }

    /// Runs a CLI command once with `-o json`, and parses its output, whatever its exit code is.
    pub async fn cli_json<T: DeserializeOwned>(&self, args: &[&str]) -> Result<T> {
        let output = self.ana().run_cli(&[args, &["-o", "json"]].concat()).await?;
        serde_json::from_str(&output.stdout).or_else(|error| fail(format!("{error}: {output}")))
    }

    /// Writes a CSV file with `rows` synthetic trades to import, and returns its path.
    pub fn write_trades_csv(&self, rows: u64) -> Result<String> {
        let path = self.lab.folder.join("recorded.csv");
        let row = |id: u64| format!("{id},{},48613.5279,0.25,buy\n", 1_766_000_000 + id);
        let rows: String = (1..=rows).map(row).collect();
        fs::write(&path, format!("id,time,price,quantity,side\n{rows}"))?;
        Ok(path.display().to_string())
    }

    /// Returns a process's log, or an empty string if the log cannot be read.
    pub fn log_of(&self, process: &str) -> String {
        fs::read_to_string(self.lab.folder.join(format!("logs/{process}.log"))).unwrap_or_default()
    }
}

/// Fetches `path` from a process's health port and returns the body, regardless of the HTTP status.
pub async fn fetch_page(health: SocketAddr, path: &str) -> Result<String> {
    Ok(http::get_text(health, path, HEALTH_TIMEOUT).await?.1)
}

/// Returns whether the node or worker with this health port reports partition mode.
pub async fn is_partitioned(health: SocketAddr, timeout: Duration) -> Result<bool> {
    Ok(http::get::<PartitionState>(health, "/partition", timeout).await?.partition_mode)
}

/// Runs a CLI command, and expects one of the exit `codes`. Retries on 4 (unreachable) and 5 (outcome unknown).
async fn run_cli_as(user: &Operator, args: &[&str], codes: &[i32]) -> Result<CommandOutput> {
    const TRIES: usize = 10;
    for _ in 0..TRIES {
        let output = user.run_cli(args).await?;
        match output.code {
            code if codes.contains(&code) => return Ok(output),
            4 | 5 => sleep(POLL_INTERVAL * 5).await,
            _ => return fail(format!("{args:?}: {output}")),
        }
    }
    fail(format!("no response to {args:?}"))
}
