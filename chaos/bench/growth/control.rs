//! Measures how the control plane's costs grow with its history.
//!
//! One cluster of three regions, with workers and a venue, is measured, given ten times the history, and measured
//! again. The history is generated through the API, from cancelled switchover requests and pauses.

use super::{AllowedGrowth, HistorySize, Options, Row, SIZES};
use crate::BenchError;
use crate::machine::resident_mib;
use crate::ours;
use crate::report::median;
use cryptorun_control::api::simulate_offline;
use cryptorun_control::history::{HistoryLine, LineBody, Records, ReportHistory};
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::scope::Tier;
use cryptorun_core::types::time::{LogTime, Millis, WallTime};
use cryptorun_core::wire::{
    Accepted, AuditPage, Incident, PauseRequest, PromotionRequest, PromotionStatus, ReasonRequest,
    ScopeStatus, SimulationRequest, Status,
};
use cryptorun_lab::demo::operator::Operator;
use cryptorun_lab::demo::{Lab, REGIONS};
use cryptorun_lab::protocol::KillSignal;
use cryptorun_platform::clock::{Clock, SystemClock};
use cryptorun_platform::disk::RealDisk;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const PAUSE: &str = "a switchover's write pause, ms";
const COMMAND: &str = "a command, ms";
const STATUS: &str = "status, ms";
const START: &str = "a node's start, ms";
const MEMORY: &str = "a node's memory, MB";
const SIMULATE: &str = "simulate a day, ms";
const VERIFY: &str = "audit verify, ms";
/// Each row's label and allowed growth.
const ROWS: [(&str, AllowedGrowth); 7] = [
    (PAUSE, AllowedGrowth::Constant),
    (COMMAND, AllowedGrowth::Constant),
    (STATUS, AllowedGrowth::Constant),
    (START, AllowedGrowth::Constant),
    (MEMORY, AllowedGrowth::Constant),
    (SIMULATE, AllowedGrowth::Linear),
    (VERIFY, AllowedGrowth::Linear),
];

/// Number of commands in flight while history is generated.
const CONCURRENCY: usize = 32;
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Wait after generating history, because snapshots and history files are still being written after the last response.
const SETTLE_DELAY: Duration = Duration::from_secs(10);
/// Wait after a restart until the node has freed the memory that it needed only for startup.
const STARTUP_DELAY: Duration = Duration::from_secs(3);

/// Measures each selected row at both [`SIZES`].
pub async fn measure_rows(options: &Options) -> Result<Vec<Row>, BenchError> {
    let wanted: Vec<_> = ROWS.into_iter().filter(|(label, _)| options.selects_row(label)).collect();
    if wanted.is_empty() {
        return Ok(Vec::new());
    }
    let lab = ours::start_full_lab(options.place.lab("growth")).await?;
    let measured = measure(&lab, options, &wanted).await;
    lab.stop().await;
    measured
}

async fn measure(
    lab: &Lab,
    options: &Options,
    wanted: &[(&'static str, AllowedGrowth)],
) -> Result<Vec<Row>, BenchError> {
    let driver =
        ClusterDriver { lab, ana: Operator::new(lab, "ana")?, ben: Operator::new(lab, "ben")? };
    let mut rows: Vec<Row> = Vec::new();
    for (label, grows) in wanted {
        rows.push(Row { label, values: [0.0; 2], allowed_growth: *grows });
    }
    for (at, size) in SIZES.iter().enumerate() {
        driver.generate_history(size).await?;
        tokio::time::sleep(SETTLE_DELAY).await;
        for row in &mut rows {
            let mut figures = Vec::new();
            for _ in 0..options.rounds {
                figures.push(driver.measure_row(row.label).await?);
            }
            row.values[at] = median(figures);
        }
    }
    Ok(rows)
}

/// Returns the next switchover target, alternating between the first two regions.
fn other_region(scope: &ScopeStatus) -> &'static str {
    let at_home = scope.holder.as_ref().is_some_and(|holder| holder.0 == REGIONS[0]);
    if at_home { REGIONS[1] } else { REGIONS[0] }
}

/// Drives the lab's cluster as two users, enough to approve a switchover.
struct ClusterDriver<'l> {
    lab: &'l Lab,
    ana: Operator,
    ben: Operator,
}

impl ClusterDriver<'_> {
    /// Adds promotions and audit entries until the cluster's history reaches `size`.
    async fn generate_history(&self, size: &HistorySize) -> Result<(), BenchError> {
        let existing =
            self.ana.promotions().await.map_err(|e| BenchError::bad_response("promotions", e))?;
        let to = other_region(&self.scope().await?);
        for _ in existing.len()..size.promotions {
            let id = self.request_switchover(to).await?;
            let body = ReasonRequest { reason: Some("not now".to_owned()) };
            let _: Accepted =
                post(&self.ana, &format!("/v1/promotions/{id}/cancel"), &body).await?;
        }
        let page: AuditPage = get(&self.ana, "/v1/audit?from=1&limit=1").await?;
        let missing = (size.audit as u64).saturating_sub(page.end.seq);
        let pauses = stream::iter(0..missing).map(|_| self.pause());
        pauses.buffer_unordered(CONCURRENCY).try_collect::<()>().await?;
        Ok(())
    }

    /// Runs a CLI command and returns an error unless it exits with 0.
    async fn run_cli(&self, words: &[&str]) -> Result<(), BenchError> {
        let output = self.ana.run_cli(words).await?;
        match output.code {
            0 => Ok(()),
            code => Err(BenchError::bad_response(
                words.join(" "),
                format!("exit {code}: {}", output.stderr),
            )),
        }
    }

    async fn pause(&self) -> Result<(), BenchError> {
        let pause = PauseRequest {
            tier: Tier::Warm,
            group: "global".to_owned(),
            reason: "a quiet hour".to_owned(),
            for_ms: 3_600_000,
        };
        post::<Accepted>(&self.ana, "/v1/pauses", &pause).await.map(drop)
    }

    /// Requests a switchover and returns the promotion id.
    async fn request_switchover(&self, to: &str) -> Result<String, BenchError> {
        let request = PromotionRequest {
            kind: None,
            tier: Tier::Warm,
            group: "global".to_owned(),
            from: None,
            to: to.to_owned(),
            reason: Some("a reason of some length, as people give one".to_owned()),
            plan: None,
            at: None,
            dry_run: false,
        };
        let accepted: Accepted = post(&self.ana, "/v1/promotions", &request).await?;
        match accepted.outcome {
            Outcome::Promotion { id, .. } => Ok(id.to_string()),
            other => Err(BenchError::bad_response("a request", format!("{other:?}"))),
        }
    }

    /// Takes one measurement of the row in [`ROWS`] with the given label.
    async fn measure_row(&self, label: &str) -> Result<f64, BenchError> {
        match label {
            PAUSE => self.switchover().await,
            COMMAND => median_of_runs(async || timed(self.pause()).await).await,
            STATUS => {
                median_of_runs(async || timed(get::<Status>(&self.ana, "/v1/status")).await).await
            }
            START => self.restart().await,
            MEMORY => self.memory().await,
            SIMULATE => self.simulate().await,
            _ => timed(self.run_cli(&["audit", "verify"])).await,
        }
    }

    async fn scope(&self) -> Result<ScopeStatus, BenchError> {
        get(&self.ana, "/v1/scopes/warm/global").await
    }

    /// Switches the scope over to the other region and returns the write pause in ms.
    async fn switchover(&self) -> Result<f64, BenchError> {
        let scope = self.scope().await?;
        if scope.pause.is_some() {
            self.run_cli(&["replication", "resume", "--tier", "warm"]).await?;
        }
        let id = self.request_switchover(other_region(&scope)).await?;
        let path = format!("/v1/promotions/{id}");
        let body = ReasonRequest::default();
        let _: Accepted = post(&self.ben, &format!("{path}/approve"), &body).await?;
        let begun = SystemClock.boot();
        loop {
            let now: PromotionStatus = get(&self.ana, &path).await?;
            let pause = now.promotion.measured.write_pause_ms;
            match pause.filter(|_| now.promotion.ended.is_some()) {
                Some(pause) => return Ok(pause as f64),
                None if SystemClock.boot() - begun > WAIT_TIMEOUT => {
                    return Err(BenchError::bad_response(
                        path,
                        "the scope did not move in a minute",
                    ));
                }
                None => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        }
    }

    /// Kills a follower node, restarts it, and returns the ms until it responds again.
    async fn restart(&self) -> Result<f64, BenchError> {
        let to_error = |e| BenchError::failed("a node", e);
        let process = self.lab.sites[2].node_process_name();
        self.lab.supervisor.kill(&process, KillSignal::Kill, true).map_err(to_error)?;
        let down = |now: &cryptorun_lab::protocol::ProcessStatus| now.pid.is_none();
        self.lab.supervisor.wait_until(&process, down).await.map_err(to_error)?;
        let begun = SystemClock.boot();
        self.lab.supervisor.start_again(&process).map_err(to_error)?;
        while self.ana.get_from_node::<Status>(2, "/v1/status?consistency=stale").await.is_err() {
            if SystemClock.boot() - begun > WAIT_TIMEOUT {
                return Err(BenchError::bad_response(process, "it does not answer after a minute"));
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Ok(millis(SystemClock.boot() - begun))
    }

    /// Returns a node's resident memory in MiB. Restarts the node first, to exclude memory left over from a burst of
    /// commands.
    async fn memory(&self) -> Result<f64, BenchError> {
        self.restart().await?;
        tokio::time::sleep(STARTUP_DELAY).await;
        let process = self.lab.sites[2].node_process_name();
        let children = self.lab.supervisor.status();
        let pid = children.into_iter().find(|child| child.name == process).and_then(|it| it.pid);
        pid.and_then(resident_mib)
            .ok_or_else(|| BenchError::bad_response(process, "it is not there"))
    }

    /// Returns the ms that this process takes to simulate an idle day, starting from the cluster's full state.
    async fn simulate(&self) -> Result<f64, BenchError> {
        let now = SystemClock.wall();
        let window = format!("since={}&until={now}", now - Millis::secs(2));
        let found: Incident = get(&self.ana, &format!("/v1/incident?{window}")).await?;
        let lines = found.days.values().flatten();
        let mut lines = lines.filter_map(|line| serde_json::from_str::<HistoryLine>(line).ok());
        let whole = lines.find_map(|line| match line.what {
            LineBody::Records(records) if records.whole && records.cluster.is_some() => {
                Some(*records)
            }
            _ => None,
        });
        let whole =
            whole.ok_or_else(|| BenchError::bad_response("an incident", "it has no records"))?;
        let folder = self.lab.folder.join("a-day");
        let to_error = |e| BenchError::failed("a day of history", e);
        let (start, end) = write_idle_day(&folder, whole).map_err(to_error)?;
        let request = SimulationRequest {
            tier: Tier::Warm,
            group: "global".to_owned(),
            from: REGIONS[0].to_owned(),
            to: REGIONS[1].to_owned(),
            start,
            end,
            policy: None,
        };
        let begun = SystemClock.boot();
        let found = simulate_offline(&folder, &request);
        let took = SystemClock.boot() - begun;
        found.map(|_| millis(took)).map_err(|cause| BenchError::bad_response("simulate", cause))
    }
}

/// Writes one day of history that has only reports and renewals, and returns its time range.
fn write_idle_day(folder: &Path, mut records: Records) -> std::io::Result<(WallTime, WallTime)> {
    const INTERVAL_MS: u64 = 5_000;
    const DAY_MS: u64 = 86_400_000;
    if folder.exists() {
        std::fs::remove_dir_all(folder)?;
    }
    std::fs::create_dir_all(folder)?;
    let history = ReportHistory::open(Arc::new(RealDisk::new(folder.to_owned())), u64::MAX)?;
    let start = WallTime(records.clock.now.wall.0 / DAY_MS * DAY_MS);
    for passed in (0..DAY_MS).step_by(INTERVAL_MS as usize) {
        let at = start + Millis(passed);
        let line = HistoryLine { at, what: LineBody::Records(Box::new(records.clone())) };
        history.append(&line)?;
        if records.whole {
            (records.whole, records.cluster) = (false, None);
            records.scopes.clear();
            records.promotions.clear();
        }
        records.index += 100;
        records.clock.now.log = later(records.clock.now.log, INTERVAL_MS);
        records.clock.now.wall = at;
        for region in &mut records.regions {
            region.report.wall = at;
            region.reported_at = region.reported_at.map(|last| later(last, INTERVAL_MS));
        }
        for session in &mut records.sessions {
            session.renew_seq += 10;
            session.renewed_at = later(session.renewed_at, INTERVAL_MS);
        }
    }
    Ok((start + Millis(1), start + Millis(DAY_MS - 1)))
}

fn later(at: LogTime, span: u64) -> LogTime {
    at + Millis(span)
}

fn millis(span: Duration) -> f64 {
    span.as_secs_f64() * 1e3
}

async fn timed<T>(work: impl Future<Output = Result<T, BenchError>>) -> Result<f64, BenchError> {
    let begun = SystemClock.boot();
    work.await?;
    Ok(millis(SystemClock.boot() - begun))
}

/// Returns the median of 25 runs, because a measurement of about a millisecond varies by as much.
async fn median_of_runs(
    work: impl AsyncFn() -> Result<f64, BenchError>,
) -> Result<f64, BenchError> {
    let mut figures = Vec::new();
    for _ in 0..25 {
        figures.push(work().await?);
    }
    Ok(median(figures))
}

async fn get<A: DeserializeOwned>(operator: &Operator, path: &str) -> Result<A, BenchError> {
    operator.get_from_node(0, path).await.map_err(|e| BenchError::bad_response(path, e))
}

async fn post<A: DeserializeOwned>(
    operator: &Operator,
    path: &str,
    body: &impl Serialize,
) -> Result<A, BenchError> {
    let to_error = |cause: String| BenchError::bad_response(path, cause);
    let key = format!("{:032x}", rand());
    let body = serde_json::to_vec(body).map_err(|e| to_error(e.to_string()))?;
    let (code, response) = operator.post(0, path, &key, body).await.map_err(to_error)?;
    match code {
        200..300 => serde_json::from_slice(&response).map_err(|e| to_error(e.to_string())),
        _ => Err(to_error(format!("{code} {}", String::from_utf8_lossy(&response)))),
    }
}

fn rand() -> u64 {
    use cryptorun_platform::random::{OsRandom, Random};
    OsRandom.next_u64()
}
