//! Starts, inspects and stops the lab (a local three-region cluster) that a scenario runs against.

pub mod disks;
pub mod outages;
pub mod time_shim;

use crate::Arguments;
use crate::verdict::Verdicts;
use cryptorun_core::model::promotion::{PromotionId, State};
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::position::Position;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::types::token::Token;
use cryptorun_core::wire::{Consistency, Journal, PartitionState, PromotionStatus, Status};
use cryptorun_lab::demo::layout::{Lab, RELEASED_PAIRS, Site};
use cryptorun_lab::demo::operator::{CommandOutput, Operator};
use cryptorun_lab::demo::report::StagePrinter;
use cryptorun_lab::demo::stages::{self, DemoUsers, diagnostics, is_in_sync, warm_scope};
use cryptorun_lab::demo::{DemoOptions, REQUESTS_PER_SECOND};
use cryptorun_lab::http;
use cryptorun_lab::netns::Namespaces;
use cryptorun_lab::protocol::{KillSignal, ProcessState, ProcessStatus, VenueStatus};
use cryptorun_platform::clock::{BootTime, Clock, SystemClock};
use rustix::process::{Pid, test_kill_process};
use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

pub const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the cluster may take to become healthy again after a fault.
pub const RECOVERY_TIMEOUT: Millis = Millis::secs(60);
/// A short timeout is enough, because health endpoints respond from memory.
const HEALTH_TIMEOUT: Duration = Duration::from_millis(1500);
/// Sinks count as caught up if their positions differ by at most this many records, which may be in flight.
const MAX_RECORD_LAG: u64 = 3;
/// Reports are sent at most once a second, and every five seconds if nothing changes.
const REPORT_AGE_MAX: Millis = Millis::secs(6);

/// An error that prevents a scenario from continuing.
#[derive(Debug)]
pub struct ScenarioError(String);

impl ScenarioError {
    pub fn new(what: impl Into<String>) -> Self {
        Self(what.into())
    }
}

impl Display for ScenarioError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl<E: std::error::Error> From<E> for ScenarioError {
    fn from(error: E) -> Self {
        let mut text = error.to_string();
        let mut cause = error.source();
        while let Some(inner) = cause {
            text.push_str(&format!(": {inner}"));
            cause = inner.source();
        }
        Self(text)
    }
}

pub fn now() -> BootTime {
    SystemClock.boot()
}

pub fn since(then: BootTime) -> Millis {
    (now() - then).into()
}

pub async fn sleep_until_elapsed(then: BootTime, span: Millis) {
    tokio::time::sleep(span.to_duration().saturating_sub(now() - then)).await;
}

/// The settings in which a scenario's lab differs from the demo.
#[derive(Clone, Default)]
pub struct LabConfig {
    /// Keys and values to set under `limits:` in `cluster.yaml`.
    pub limits: &'static [(&'static str, &'static str)],
    /// The rate limit per user. Defaults to the demo's limit.
    pub requests_per_second: Option<u32>,
    /// The network namespaces to run the regions in.
    pub namespaces: Option<Namespaces>,
    /// How often primaries seal a batch. Defaults to the demo's interval.
    pub seal_every: Option<&'static str>,
    /// Whether to enable the cold tier's tables.
    pub tables: bool,
    pub feeds: bool,
    /// Whether to simulate all four venues instead of only Kraken.
    pub all_venues: bool,
    /// Adjusts the lab's options before the lab is prepared.
    pub options: Option<fn(&mut DemoOptions)>,
    /// A hook that modifies the prepared lab before any process starts.
    pub setup: Option<SetupHook>,
}

pub type SetupHook = Rc<dyn Fn(&mut Lab) -> Result<(), ScenarioError>>;

pub struct World {
    pub lab: Lab,
    pub users: DemoUsers,
    pub options: DemoOptions,
    /// When every region was in sync for the first time.
    pub ready_at: WallTime,
    keep_folder: bool,
}

/// A snapshot of the cluster before an action, for comparison afterwards.
#[derive(Clone, Debug)]
pub struct Baseline {
    pub at: BootTime,
    pub status: Status,
    pub promotions: Vec<PromotionId>,
    pub audit_seq: u64,
}

impl Baseline {
    pub fn token(&self, scope: &ScopeId) -> Token {
        stages::scope_of(&self.status, scope).map(|s| s.token).unwrap_or_default()
    }

    pub fn holder(&self, scope: &ScopeId) -> Option<String> {
        stages::scope_of(&self.status, scope)?.holder.as_ref().map(ToString::to_string)
    }

    fn highest_seq(&self, scope: &ScopeId) -> u64 {
        sink_positions(&self.status, scope).map(|end| end.seq).max().unwrap_or(0)
    }
}

fn sink_positions<'a>(
    status: &'a Status,
    scope: &ScopeId,
) -> impl Iterator<Item = Position> + use<'a> {
    stages::scope_of(status, scope).into_iter().flat_map(|s| s.regions.values().map(|r| r.end))
}

pub fn warm_eu() -> ScopeId {
    ScopeId::new(Tier::Warm, "eu")
}

pub fn cold() -> ScopeId {
    ScopeId::new(Tier::Cold, "global")
}

impl World {
    /// Starts a new lab, and waits until all regions are in sync.
    pub async fn start(
        arguments: &Arguments,
        name: &str,
        config: &LabConfig,
    ) -> Result<Self, ScenarioError> {
        let name: String =
            name.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
        let data = match &arguments.data {
            Some(data) => data.join(&name),
            None => std::env::temp_dir()
                .join(format!("cryptorun-scenarios-{}", std::process::id()))
                .join(&name),
        };
        let program = arguments.program.canonicalize().map_err(|error| {
            ScenarioError::new(format!("cannot find {}: {error}", arguments.program.display()))
        })?;
        let mut options = DemoOptions {
            fast: !arguments.real_times,
            hold: true,
            rtt: None,
            json: true,
            requests_per_second: config.requests_per_second.unwrap_or(REQUESTS_PER_SECOND),
            tables: config.tables,
            feeds: config.feeds,
            all_venues: config.all_venues,
            namespaces: config.namespaces.clone(),
            ..DemoOptions::lab(program, data, arguments.base_port)
        };
        if arguments.is_released {
            (options.is_old_release, options.pairs) = (true, RELEASED_PAIRS);
        }
        config.options.iter().for_each(|change| change(&mut options));
        let mut lab = Lab::prepare(&options).await?;
        if !config.limits.is_empty() {
            apply_limits(&lab.folder.join("cluster.yaml"), config)?;
        }
        if let Some(every) = config.seal_every {
            for site in &lab.sites {
                let path = lab.folder.join(format!("{}.yaml", site.worker_process_name()));
                let usual = format!("seal_every: {}ms", options.seal_every().0);
                let text = std::fs::read_to_string(&path)?;
                std::fs::write(path, text.replace(&usual, &format!("seal_every: {every}")))?;
            }
        }
        if let Some(equip) = &config.setup {
            equip(&mut lab)?;
        }
        let mut printer = StagePrinter::new(true, String::new(), Vec::new());
        match stages::bring_up(&lab, &options, &mut printer).await {
            Ok(users) => Ok(Self {
                lab,
                users,
                options,
                ready_at: SystemClock.wall(),
                keep_folder: arguments.keep,
            }),
            Err(error) => {
                let logs = lab.folder.join("logs");
                lab.stop().await;
                let ScenarioError(error) = error.into();
                Err(ScenarioError::new(format!("{error}; logs: {}", logs.display())))
            }
        }
    }

    /// Stops the lab and checks that no process survives. Deletes the lab's folder if the case passed, unless `--keep`
    /// is set.
    pub async fn stop(self, verdicts: &mut Verdicts) {
        let pids: Vec<(String, i32)> = self
            .lab
            .supervisor
            .status()
            .into_iter()
            .filter_map(|process| Some((process.name, process.pid?)))
            .collect();
        self.lab.stop().await;
        let alive: Vec<&str> = pids
            .iter()
            .filter(|(_, pid)| {
                Pid::from_raw(*pid).is_some_and(|pid| test_kill_process(pid).is_ok())
            })
            .map(|(name, _)| name.as_str())
            .collect();
        let text = match alive.is_empty() {
            true => format!("{} processes stopped", pids.len()),
            false => format!("still running: {}", alive.join(", ")),
        };
        verdicts.check("no process is left behind", alive.is_empty(), text);
        if verdicts.case_is_clean() && !self.keep_folder {
            let _ = std::fs::remove_dir_all(&self.lab.folder);
        } else {
            verdicts.note(format!("logs: {}", self.lab.folder.join("logs").display()));
        }
    }

    pub fn ana(&self) -> &Operator {
        &self.users.ana
    }

    pub fn site(&self, region: &str) -> Result<&Site, ScenarioError> {
        self.lab.site(region).ok_or_else(|| ScenarioError::new(format!("no region {region}")))
    }

    /// Polls `probe` until it returns a value. The timeout error includes the probe's last error.
    pub async fn wait_for<T>(
        &self,
        what: &str,
        within: Millis,
        mut probe: impl AsyncFnMut(&Self) -> Result<Option<T>, String>,
    ) -> Result<T, ScenarioError> {
        let begun = now();
        let mut last_error = String::from("nothing");
        loop {
            match probe(self).await {
                Ok(Some(found)) => return Ok(found),
                Ok(None) => {}
                Err(error) => last_error = error,
            }
            if since(begun) > within {
                return Err(ScenarioError::new(format!(
                    "{what}: not within {within}; last seen: {last_error}"
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns a quorum-confirmed status from any node.
    pub async fn status(&self) -> Result<Status, ScenarioError> {
        self.wait_for("a status", Millis::secs(20), async |world| {
            world.ana().status().await.map(Some)
        })
        .await
    }

    pub async fn baseline(&self) -> Result<Baseline, ScenarioError> {
        let status = self.status().await?;
        let promotions = self.promotions().await?.iter().map(|p| p.promotion.id).collect();
        let audit_seq = self.audit_end().await?;
        Ok(Baseline { at: now(), status, promotions, audit_seq })
    }

    pub async fn promotions(&self) -> Result<Vec<PromotionStatus>, ScenarioError> {
        self.wait_for("the promotions", Millis::secs(20), async |world| {
            world.ana().promotions().await.map(Some)
        })
        .await
    }

    pub async fn promotion(&self, id: PromotionId) -> Result<PromotionStatus, ScenarioError> {
        let found = self.promotions().await?.into_iter().find(|p| p.promotion.id == id);
        found.ok_or_else(|| ScenarioError::new(format!("promotion {id} does not exist")))
    }

    pub async fn audit_end(&self) -> Result<u64, ScenarioError> {
        let page = self
            .wait_for("the audit", Millis::secs(20), async |world| {
                world.ana().audit().await.map(Some)
            })
            .await?;
        Ok(page.end.seq)
    }

    /// Returns the audit entries with a sequence number above `after`.
    pub async fn audit_entries_after(
        &self,
        after: u64,
    ) -> Result<Vec<cryptorun_core::model::audit::AuditEntry>, ScenarioError> {
        let page = self
            .wait_for("the audit", Millis::secs(20), async |world| {
                world.ana().audit().await.map(Some)
            })
            .await?;
        Ok(page.entries.into_iter().filter(|entry| entry.seq > after).collect())
    }

    /// Returns the journals of a scope's sinks, by region.
    pub async fn journals(
        &self,
        scope: &ScopeId,
    ) -> Result<BTreeMap<String, Journal>, ScenarioError> {
        let mut journals = BTreeMap::new();
        for site in &self.lab.sites {
            if *scope == warm_eu() && site.name != "eu-west-1" {
                continue;
            }
            let worker = site.worker_api.to_string();
            let journal = self
                .wait_for("a journal", Millis::secs(20), async |world| {
                    world.ana().journal(&worker, scope).await.map(Some)
                })
                .await?;
            journals.insert(site.name.to_owned(), journal);
        }
        Ok(journals)
    }

    /// Returns the partition state that a node or worker reports on its health port.
    pub async fn partition(&self, health: SocketAddr) -> Result<PartitionState, String> {
        http::get(health, "/partition", HEALTH_TIMEOUT).await.map_err(|e| e.to_string())
    }

    /// Returns the status if the cluster is healthy: all processes respond, all feeds are live, and every sink is
    /// caught up and has advanced since `before`. Only reports made after `before` count.
    pub async fn check_healthy(&self, before: &Baseline) -> Result<Status, String> {
        for process in self.lab.supervisor.status() {
            if process.pid.is_none() {
                return Err(format!("{} is not running", process.name));
            }
        }
        let status = self.ana().status().await?;
        if !is_in_sync(&status) {
            return Err(diagnostics(&status));
        }
        if status.at.voters_up != status.at.voters {
            return Err(format!("{} of {} voters", status.at.voters_up, status.at.voters));
        }
        for scope in &status.scopes {
            for (region, sink) in &scope.regions {
                let fresh = Millis(since(before.at).0.min(REPORT_AGE_MAX.0));
                if sink.reported.is_none_or(|age| age > fresh) {
                    return Err(format!("no fresh report of {} in {region}", scope.scope));
                }
            }
            let seqs: Vec<u64> = sink_positions(&status, &scope.scope).map(|end| end.seq).collect();
            let (least, most) = (seqs.iter().min(), seqs.iter().max());
            let lag = most.zip(least).map_or(0, |(most, least)| most - least);
            if lag > MAX_RECORD_LAG {
                return Err(format!("{} sinks {lag} records apart", scope.scope));
            }
            let previous_seq = before.highest_seq(&scope.scope);
            if least.is_none_or(|least| *least <= previous_seq) {
                return Err(format!("{} at {seqs:?}, was at {previous_seq}", scope.scope));
            }
            if let Some(seq) = find_divergence(sink_positions(&status, &scope.scope)) {
                return Err(format!("{} DIVERGED at record {seq}", scope.scope));
            }
        }
        self.check_feeds_live().await?;
        self.check_processes_respond().await?;
        Ok(status)
    }

    async fn check_feeds_live(&self) -> Result<(), String> {
        for region in self.ana().regions().await? {
            let live = region.report.as_ref().is_some_and(|report| {
                !report.feeds.is_empty() && report.feeds.values().all(|feed| feed.live)
            });
            if !live || region.reported.is_none_or(|age| age > REPORT_AGE_MAX) {
                return Err(format!("no live feed is reported in {}", region.region));
            }
        }
        Ok(())
    }

    async fn check_processes_respond(&self) -> Result<(), String> {
        for site in &self.lab.sites {
            let at = |what: &str| format!("{what} of {}", site.name);
            let api = site.node_api.to_string();
            self.ana()
                .cluster_at(&api, Consistency::Stale)
                .await
                .map_err(|e| format!("{}: {e}", at("node")))?;
            for (user, health) in [("node", site.node_health), ("worker", site.worker_health)] {
                let state =
                    self.partition(health).await.map_err(|e| format!("{}: {e}", at(user)))?;
                if state.partition_mode {
                    return Err(format!("{} is in partition mode", at(user)));
                }
            }
            let api = site.worker_api.to_string();
            self.ana()
                .journal(&api, &warm_scope())
                .await
                .map_err(|e| format!("{}: {e}", at("worker")))?;
        }
        if let Some(venue) = self.lab.venue_control {
            http::get::<VenueStatus>(venue, "/status", HEALTH_TIMEOUT)
                .await
                .map_err(|e| format!("venue: {e}"))?;
        }
        Ok(())
    }

    /// Waits until the cluster is healthy. Returns the time elapsed since `before`.
    pub async fn wait_until_healthy(
        &self,
        before: &Baseline,
        within: Millis,
    ) -> Result<Millis, ScenarioError> {
        self.wait_for("a healthy cluster", within, async |world| {
            world.check_healthy(before).await.map(Some)
        })
        .await?;
        Ok(since(before.at))
    }

    /// Requests a switchover of the warm scope as ana, and returns its id without waiting for a second approval.
    /// Retries while the cluster has no leader.
    pub async fn request_switchover(&self, to: &str) -> Result<PromotionId, ScenarioError> {
        let known: Vec<_> = self.promotions().await?.iter().map(|p| p.promotion.id).collect();
        let args = [
            "replication",
            "switchover",
            "--tier",
            "warm",
            "--to",
            to,
            "--execute",
            "--reason",
            "scenario",
        ];
        let output = self.run_cli(self.ana(), &args, &[6]).await?;
        let newest = self.promotions().await?.into_iter().map(|p| p.promotion.id).max();
        newest.filter(|id| !known.contains(id)).ok_or_else(|| {
            ScenarioError::new(format!(
                "no promotion was created: {}{}",
                output.stdout, output.stderr
            ))
        })
    }

    /// Runs a CLI command as `user`, and expects one of the exit `codes`. Retries on 4 (unreachable) and 5 (outcome
    /// unknown).
    pub async fn run_cli(
        &self,
        user: &Operator,
        args: &[&str],
        codes: &[i32],
    ) -> Result<CommandOutput, ScenarioError> {
        const TRIES: usize = 10;
        for _ in 0..TRIES {
            let output = user.run_cli(args).await?;
            match output.code {
                code if codes.contains(&code) => return Ok(output),
                4 | 5 => tokio::time::sleep(POLL_INTERVAL * 5).await,
                code => {
                    let text =
                        format!("exit {code} of {args:?}\n{}{}", output.stdout, output.stderr);
                    return Err(ScenarioError::new(text));
                }
            }
        }
        Err(ScenarioError::new(format!("no response to {args:?}")))
    }

    /// Approves a promotion as `user`. A refused, pending or rolled-back promotion is not an error.
    pub async fn approve(
        &self,
        user: &Operator,
        id: PromotionId,
    ) -> Result<CommandOutput, ScenarioError> {
        let id = id.to_string();
        let args = ["replication", "approve", &id, "--yes", "--reason", "scenario"];
        self.run_cli(user, &args, &[0, 3, 6, 7]).await
    }

    pub async fn wait_for_promotion_end(
        &self,
        id: PromotionId,
        within: Millis,
    ) -> Result<PromotionStatus, ScenarioError> {
        self.wait_for(&format!("the end of {id}"), within, async |world| {
            let found = world.ana().promotions().await?.into_iter().find(|p| p.promotion.id == id);
            match found {
                Some(p) if !p.promotion.is_open() => Ok(Some(p)),
                Some(p) if p.promotion.state == State::Waiting => {
                    Err(format!("waiting for {} more approvals", p.people_missing))
                }
                Some(p) => Err(format!("at {:?}", p.promotion.current_step())),
                None => Err("the promotion does not exist".to_owned()),
            }
        })
        .await
    }

    /// Kills a process without restarting it, and deletes its data folder.
    pub async fn lose_disk(&self, process: &str) -> Result<(), ScenarioError> {
        self.lab.supervisor.kill(process, KillSignal::Kill, true)?;
        let down = |status: &ProcessStatus| status.state == ProcessState::Down;
        self.lab.supervisor.wait_until(process, down).await?;
        Ok(std::fs::remove_dir_all(self.lab.folder.join(process))?)
    }

    /// Writes a CSV file with `rows` synthetic trades to import, and returns its path.
    pub fn write_trades_csv(&self, rows: u64) -> std::io::Result<PathBuf> {
        let path = self.lab.folder.join("recorded.csv");
        let row = |id: u64| format!("{id},{},48613.5279,0.25,buy\n", 1_766_000_000 + id);
        let rows: String = (1..=rows).map(row).collect();
        std::fs::write(&path, format!("id,time,price,quantity,side\n{rows}"))?;
        Ok(path)
    }

    /// Returns a process's log, or an empty string if the log cannot be read.
    pub fn log_of(&self, process: &str) -> String {
        let path: PathBuf = self.lab.folder.join("logs").join(format!("{process}.log"));
        std::fs::read_to_string(path).unwrap_or_default()
    }
}

/// Sends a plain HTTP GET, and returns the raw response including its headers.
pub async fn fetch_page(address: SocketAddr, path: &str) -> Result<String, String> {
    let exchange = async {
        let mut stream = TcpStream::connect(address).await?;
        let request =
            format!("GET {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut text = String::new();
        stream.read_to_string(&mut text).await?;
        Ok::<_, std::io::Error>(text)
    };
    match tokio::time::timeout(HEALTH_TIMEOUT, exchange).await {
        Ok(done) => done.map_err(|error| error.to_string()),
        Err(_) => Err(format!("{address} does not respond")),
    }
}

/// Returns a sequence number at which two sinks end with different chain hashes, if there is one.
fn find_divergence(ends: impl Iterator<Item = Position>) -> Option<u64> {
    let mut known: BTreeMap<u64, Position> = BTreeMap::new();
    for end in ends {
        if *known.entry(end.seq).or_insert(end) != end {
            return Some(end.seq);
        }
    }
    None
}

/// Writes the configured limits to `cluster.yaml`. Assumes that `limits:` is the file's last section.
fn apply_limits(path: &std::path::Path, config: &LabConfig) -> Result<(), ScenarioError> {
    let mut text = std::fs::read_to_string(path)?;
    for (key, value) in config.limits {
        let lines: Vec<&str> = text
            .lines()
            .filter(|line| !line.trim_start().starts_with(&format!("{key}:")))
            .collect();
        text = format!("{}\n  {key}: {value}\n", lines.join("\n"));
    }
    std::fs::write(path, text)?;
    Ok(())
}
