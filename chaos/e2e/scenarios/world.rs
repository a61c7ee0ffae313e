//! Starts, inspects and stops the lab (a local three-region cluster) that a scenario runs against.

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
use cryptorun_lab::demo::stages::{self, People, diagnostics, is_in_sync, warm};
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

pub const LOOK: Duration = Duration::from_millis(100);
/// How long the cluster may take to become healthy again after a fault.
pub const LEVEL_WITHIN: Millis = Millis::secs(60);
/// A short timeout is enough, because health endpoints respond from memory.
const HEALTH_WITHIN: Duration = Duration::from_millis(1500);
/// Sinks count as caught up if their positions differ by at most this many records, which may be in flight.
const RECORDS_APART: u64 = 3;
/// Reports are sent at most once a second, and every five seconds if nothing changes.
const REPORT_AGE_MAX: Millis = Millis::secs(6);

/// An error that prevents a scenario from continuing.
#[derive(Debug)]
pub struct Trouble(String);

impl Trouble {
    pub fn new(what: impl Into<String>) -> Self {
        Self(what.into())
    }
}

impl Display for Trouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl<E: std::error::Error> From<E> for Trouble {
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

pub async fn until_after(then: BootTime, span: Millis) {
    tokio::time::sleep(span.to_duration().saturating_sub(now() - then)).await;
}

/// The settings in which a scenario's lab differs from the demo.
#[derive(Clone, Default)]
pub struct Wish {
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
    pub venues: bool,
    /// Adjusts the lab's options before the lab is prepared.
    pub options: Option<fn(&mut DemoOptions)>,
    /// A hook that modifies the prepared lab before any process starts.
    pub equip: Option<Equip>,
}

pub type Equip = Rc<dyn Fn(&mut Lab) -> Result<(), Trouble>>;

pub struct World {
    pub lab: Lab,
    pub people: People,
    pub options: DemoOptions,
    /// When every region was in sync for the first time.
    pub ready_at: WallTime,
    keep: bool,
}

/// A snapshot of the cluster before an action, for comparison afterwards.
#[derive(Clone, Debug)]
pub struct Before {
    pub at: BootTime,
    pub status: Status,
    pub promotions: Vec<PromotionId>,
    pub audit: u64,
}

impl Before {
    pub fn token(&self, scope: &ScopeId) -> Token {
        stages::scope_of(&self.status, scope).map(|s| s.token).unwrap_or_default()
    }

    pub fn holder(&self, scope: &ScopeId) -> Option<String> {
        stages::scope_of(&self.status, scope)?.holder.as_ref().map(ToString::to_string)
    }

    fn newest(&self, scope: &ScopeId) -> u64 {
        ends(&self.status, scope).map(|end| end.seq).max().unwrap_or(0)
    }
}

fn ends<'a>(status: &'a Status, scope: &ScopeId) -> impl Iterator<Item = Position> + use<'a> {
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
    pub async fn up(arguments: &Arguments, name: &str, wish: &Wish) -> Result<Self, Trouble> {
        let name: String =
            name.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
        let data = match &arguments.data {
            Some(data) => data.join(&name),
            None => std::env::temp_dir()
                .join(format!("cryptorun-scenarios-{}", std::process::id()))
                .join(&name),
        };
        let program = arguments.program.canonicalize().map_err(|error| {
            Trouble::new(format!("cannot find {}: {error}", arguments.program.display()))
        })?;
        let mut options = DemoOptions {
            fast: !arguments.real_times,
            hold: true,
            rtt: None,
            json: true,
            requests_per_second: wish.requests_per_second.unwrap_or(REQUESTS_PER_SECOND),
            tables: wish.tables,
            feeds: wish.feeds,
            all_venues: wish.venues,
            namespaces: wish.namespaces.clone(),
            ..DemoOptions::lab(program, data, arguments.base_port)
        };
        if arguments.is_released {
            (options.is_released, options.pairs) = (true, RELEASED_PAIRS);
        }
        wish.options.iter().for_each(|change| change(&mut options));
        let mut lab = Lab::prepare(&options).await?;
        if !wish.limits.is_empty() {
            adjust(&lab.folder.join("cluster.yaml"), wish)?;
        }
        if let Some(every) = wish.seal_every {
            for site in &lab.sites {
                let path = lab.folder.join(format!("{}.yaml", site.worker_process()));
                let usual = format!("seal_every: {}ms", options.seal_every().0);
                let text = std::fs::read_to_string(&path)?;
                std::fs::write(path, text.replace(&usual, &format!("seal_every: {every}")))?;
            }
        }
        if let Some(equip) = &wish.equip {
            equip(&mut lab)?;
        }
        let mut teller = StagePrinter::new(true, String::new(), Vec::new());
        match stages::bring_up(&lab, &options, &mut teller).await {
            Ok(people) => Ok(Self {
                lab,
                people,
                options,
                ready_at: SystemClock.wall(),
                keep: arguments.keep,
            }),
            Err(error) => {
                let logs = lab.folder.join("logs");
                lab.stop().await;
                let Trouble(error) = error.into();
                Err(Trouble::new(format!("{error}; logs: {}", logs.display())))
            }
        }
    }

    /// Stops the lab and checks that no process survives. Deletes the lab's folder if the case passed, unless `--keep`
    /// is set.
    pub async fn down(self, verdicts: &mut Verdicts) {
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
        if verdicts.case_is_clean() && !self.keep {
            let _ = std::fs::remove_dir_all(&self.lab.folder);
        } else {
            verdicts.note(format!("logs: {}", self.lab.folder.join("logs").display()));
        }
    }

    pub fn ana(&self) -> &Operator {
        &self.people.ana
    }

    pub fn site(&self, region: &str) -> Result<&Site, Trouble> {
        self.lab.site(region).ok_or_else(|| Trouble::new(format!("no region {region}")))
    }

    /// Polls `probe` until it returns a value. The timeout error includes the probe's last error.
    pub async fn until<T>(
        &self,
        what: &str,
        within: Millis,
        mut see: impl AsyncFnMut(&Self) -> Result<Option<T>, String>,
    ) -> Result<T, Trouble> {
        let begun = now();
        let mut seen = String::from("nothing");
        loop {
            match see(self).await {
                Ok(Some(found)) => return Ok(found),
                Ok(None) => {}
                Err(why) => seen = why,
            }
            if since(begun) > within {
                return Err(Trouble::new(format!(
                    "{what}: not within {within}; last seen: {seen}"
                )));
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Returns a quorum-confirmed status from any node.
    pub async fn status(&self) -> Result<Status, Trouble> {
        self.until("a status", Millis::secs(20), async |world| world.ana().status().await.map(Some))
            .await
    }

    pub async fn before(&self) -> Result<Before, Trouble> {
        let status = self.status().await?;
        let promotions = self.promotions().await?.iter().map(|p| p.promotion.id).collect();
        let audit = self.audit_end().await?;
        Ok(Before { at: now(), status, promotions, audit })
    }

    pub async fn promotions(&self) -> Result<Vec<PromotionStatus>, Trouble> {
        self.until("the promotions", Millis::secs(20), async |world| {
            world.ana().promotions().await.map(Some)
        })
        .await
    }

    pub async fn promotion(&self, id: PromotionId) -> Result<PromotionStatus, Trouble> {
        let found = self.promotions().await?.into_iter().find(|p| p.promotion.id == id);
        found.ok_or_else(|| Trouble::new(format!("promotion {id} does not exist")))
    }

    pub async fn audit_end(&self) -> Result<u64, Trouble> {
        let page = self
            .until("the audit", Millis::secs(20), async |world| world.ana().audit().await.map(Some))
            .await?;
        Ok(page.end.seq)
    }

    /// Returns the audit entries with a sequence number above `after`.
    pub async fn audited(
        &self,
        after: u64,
    ) -> Result<Vec<cryptorun_core::model::audit::AuditEntry>, Trouble> {
        let page = self
            .until("the audit", Millis::secs(20), async |world| world.ana().audit().await.map(Some))
            .await?;
        Ok(page.entries.into_iter().filter(|entry| entry.seq > after).collect())
    }

    /// Returns the journals of a scope's sinks, by region.
    pub async fn journals(&self, scope: &ScopeId) -> Result<BTreeMap<String, Journal>, Trouble> {
        let mut journals = BTreeMap::new();
        for site in &self.lab.sites {
            if *scope == warm_eu() && site.name != "eu-west-1" {
                continue;
            }
            let worker = site.worker_api.to_string();
            let journal = self
                .until("a journal", Millis::secs(20), async |world| {
                    world.ana().journal(&worker, scope).await.map(Some)
                })
                .await?;
            journals.insert(site.name.to_owned(), journal);
        }
        Ok(journals)
    }

    /// Returns the partition state that a node or worker reports on its health port.
    pub async fn partition(&self, health: SocketAddr) -> Result<PartitionState, String> {
        http::get(health, "/partition", HEALTH_WITHIN).await.map_err(|e| e.to_string())
    }

    /// Returns the status if the cluster is healthy: all processes respond, all feeds are live, and every sink is
    /// caught up and has advanced since `before`. Only reports made after `before` count.
    pub async fn look(&self, before: &Before) -> Result<Status, String> {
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
            let seqs: Vec<u64> = ends(&status, &scope.scope).map(|end| end.seq).collect();
            let (least, most) = (seqs.iter().min(), seqs.iter().max());
            let apart = most.zip(least).map_or(0, |(most, least)| most - least);
            if apart > RECORDS_APART {
                return Err(format!("{} sinks {apart} records apart", scope.scope));
            }
            let was = before.newest(&scope.scope);
            if least.is_none_or(|least| *least <= was) {
                return Err(format!("{} at {seqs:?}, was at {was}", scope.scope));
            }
            if let Some(seq) = diverged(ends(&status, &scope.scope)) {
                return Err(format!("{} DIVERGED at record {seq}", scope.scope));
            }
        }
        self.feeds_live().await?;
        self.everyone_answers().await?;
        Ok(status)
    }

    async fn feeds_live(&self) -> Result<(), String> {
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

    async fn everyone_answers(&self) -> Result<(), String> {
        for site in &self.lab.sites {
            let at = |what: &str| format!("{what} of {}", site.name);
            let api = site.node_api.to_string();
            self.ana()
                .cluster_at(&api, Consistency::Stale)
                .await
                .map_err(|e| format!("{}: {e}", at("node")))?;
            for (who, health) in [("node", site.node_health), ("worker", site.worker_health)] {
                let state =
                    self.partition(health).await.map_err(|e| format!("{}: {e}", at(who)))?;
                if state.partition_mode {
                    return Err(format!("{} is in partition mode", at(who)));
                }
            }
            let api = site.worker_api.to_string();
            self.ana()
                .journal(&api, &warm())
                .await
                .map_err(|e| format!("{}: {e}", at("worker")))?;
        }
        if let Some(venue) = self.lab.venue_control {
            http::get::<VenueStatus>(venue, "/status", HEALTH_WITHIN)
                .await
                .map_err(|e| format!("venue: {e}"))?;
        }
        Ok(())
    }

    /// Waits until the cluster is healthy. Returns the time elapsed since `before`.
    pub async fn level_again(&self, before: &Before, within: Millis) -> Result<Millis, Trouble> {
        self.until("a healthy cluster", within, async |world| world.look(before).await.map(Some))
            .await?;
        Ok(since(before.at))
    }

    /// Requests a switchover of the warm scope as ana, and returns its id without waiting for a second approval.
    /// Retries while the cluster has no leader.
    pub async fn ask_switchover(&self, to: &str) -> Result<PromotionId, Trouble> {
        let known: Vec<_> = self.promotions().await?.iter().map(|p| p.promotion.id).collect();
        let words = [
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
        let said = self.types(self.ana(), &words, &[6]).await?;
        let newest = self.promotions().await?.into_iter().map(|p| p.promotion.id).max();
        newest.filter(|id| !known.contains(id)).ok_or_else(|| {
            Trouble::new(format!("no promotion was created: {}{}", said.out, said.err))
        })
    }

    /// Runs a CLI command as `user`, and expects one of the exit `codes`. Retries on 4 (unreachable) and 5 (outcome
    /// unknown).
    pub async fn types(
        &self,
        who: &Operator,
        words: &[&str],
        codes: &[i32],
    ) -> Result<CommandOutput, Trouble> {
        const TRIES: usize = 10;
        for _ in 0..TRIES {
            let said = who.types(words).await?;
            match said.code {
                code if codes.contains(&code) => return Ok(said),
                4 | 5 => tokio::time::sleep(LOOK * 5).await,
                code => {
                    let text = format!("exit {code} of {words:?}\n{}{}", said.out, said.err);
                    return Err(Trouble::new(text));
                }
            }
        }
        Err(Trouble::new(format!("no response to {words:?}")))
    }

    /// Approves a promotion as `user`. A refused, pending or rolled-back promotion is not an error.
    pub async fn approve(&self, who: &Operator, id: PromotionId) -> Result<CommandOutput, Trouble> {
        let id = id.to_string();
        let words = ["replication", "approve", &id, "--yes", "--reason", "scenario"];
        self.types(who, &words, &[0, 3, 6, 7]).await
    }

    pub async fn ended(&self, id: PromotionId, within: Millis) -> Result<PromotionStatus, Trouble> {
        self.until(&format!("the end of {id}"), within, async |world| {
            let found = world.ana().promotions().await?.into_iter().find(|p| p.promotion.id == id);
            match found {
                Some(p) if !p.promotion.is_open() => Ok(Some(p)),
                Some(p) if p.promotion.state == State::Waiting => {
                    Err(format!("waiting for {} more approvals", p.people_missing))
                }
                Some(p) => Err(format!("at {:?}", p.promotion.current())),
                None => Err("the promotion does not exist".to_owned()),
            }
        })
        .await
    }

    /// Kills a process without restarting it, and deletes its data folder.
    pub async fn lose_disk(&self, process: &str) -> Result<(), Trouble> {
        self.lab.supervisor.kill(process, KillSignal::Kill, true)?;
        let down = |status: &ProcessStatus| status.state == ProcessState::Down;
        self.lab.supervisor.until(process, down).await?;
        Ok(std::fs::remove_dir_all(self.lab.folder.join(process))?)
    }

    /// Writes a CSV file with `rows` synthetic trades to import, and returns its path.
    pub fn recorded_trades(&self, rows: u64) -> std::io::Result<PathBuf> {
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
pub async fn page(address: SocketAddr, path: &str) -> Result<String, String> {
    let exchange = async {
        let mut stream = TcpStream::connect(address).await?;
        let request =
            format!("GET {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut text = String::new();
        stream.read_to_string(&mut text).await?;
        Ok::<_, std::io::Error>(text)
    };
    match tokio::time::timeout(HEALTH_WITHIN, exchange).await {
        Ok(done) => done.map_err(|error| error.to_string()),
        Err(_) => Err(format!("{address} does not respond")),
    }
}

/// Returns a sequence number at which two sinks end with different chain hashes, if there is one.
fn diverged(ends: impl Iterator<Item = Position>) -> Option<u64> {
    let mut known: BTreeMap<u64, Position> = BTreeMap::new();
    for end in ends {
        if *known.entry(end.seq).or_insert(end) != end {
            return Some(end.seq);
        }
    }
    None
}

/// Writes the configured limits to `cluster.yaml`. Assumes that `limits:` is the file's last section.
fn adjust(path: &std::path::Path, wish: &Wish) -> Result<(), Trouble> {
    let mut text = std::fs::read_to_string(path)?;
    for (key, value) in wish.limits {
        let lines: Vec<&str> = text
            .lines()
            .filter(|line| !line.trim_start().starts_with(&format!("{key}:")))
            .collect();
        text = format!("{}\n  {key}: {value}\n", lines.join("\n"));
    }
    std::fs::write(path, text)?;
    Ok(())
}
