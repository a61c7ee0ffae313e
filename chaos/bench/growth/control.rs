//! Measures how the control plane's costs grow with its history.
//!
//! One cluster of three regions, with workers and a venue, is measured, given ten times the history, and measured
//! again. The history is generated through the API, from cancelled switchover requests and pauses.

use super::{AllowedGrowth, HistorySize, Options, Row, RowSpec, SIZES};
use crate::host::{elapsed_ms, resident_mib};
use crate::report::median;
use crate::{BenchError, ResultExt, cluster};
use cryptorun_control::history::{HistoryLine, LineBody, Records, ReportHistory};
use cryptorun_control::service::simulate_offline;
use cryptorun_core::model::command::Outcome;
use cryptorun_core::model::scope::Tier;
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::wire::{
    Accepted, AuditPage, Incident, PauseRequest, PromotionRequest, PromotionStatus, ReasonRequest,
    ScopeStatus, SimulationRequest, Status,
};
use cryptorun_lab::demo::operator::Operator;
use cryptorun_lab::demo::{Lab, REGIONS};
use cryptorun_lab::protocol::KillSignal;
use cryptorun_platform::clock::{Clock, SystemClock};
use cryptorun_platform::disk::RealDisk;
use cryptorun_platform::random::{OsRandom, Random};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The quantity that a row of the results table measures.
#[derive(Clone, Copy)]
enum Metric {
    WritePause,
    Command,
    Status,
    NodeStart,
    NodeMemory,
    Simulate,
    AuditVerify,
}

const ROWS: [RowSpec<Metric>; 7] = [
    ("a switchover's write pause, ms", AllowedGrowth::Constant, Metric::WritePause),
    ("a command, ms", AllowedGrowth::Constant, Metric::Command),
    ("status, ms", AllowedGrowth::Constant, Metric::Status),
    ("a node's start, ms", AllowedGrowth::Constant, Metric::NodeStart),
    ("a node's memory, MB", AllowedGrowth::Constant, Metric::NodeMemory),
    ("simulate a day, ms", AllowedGrowth::Linear, Metric::Simulate),
    ("audit verify, ms", AllowedGrowth::Linear, Metric::AuditVerify),
];

/// Number of commands in flight while history is generated.
const CONCURRENCY: usize = 32;
/// How often a short operation is repeated for one measurement. Such an operation takes about a millisecond, and its
/// duration varies by about as much.
const SHORT_OPERATION_RUNS: usize = 25;
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait after generating history, because snapshots and history files are still being written after the
/// last response.
const SETTLE_DELAY: Duration = Duration::from_secs(10);
/// How long to wait after a restart, so that the node has freed the memory that it needed only for startup.
const STARTUP_DELAY: Duration = Duration::from_secs(3);

/// Measures each selected row at both [`SIZES`].
pub async fn measure_rows(options: &Options) -> Result<Vec<Row>, BenchError> {
    let wanted = options.select(&ROWS);
    if wanted.is_empty() {
        return Ok(Vec::new());
    }
    let lab = cluster::start_full_lab(options.lab_args.lab_options("growth")).await?;
    let measured = measure(&lab, options, &wanted).await;
    lab.stop().await;
    measured
}

async fn measure(
    lab: &Lab,
    options: &Options,
    wanted: &[RowSpec<Metric>],
) -> Result<Vec<Row>, BenchError> {
    let driver =
        ClusterDriver { lab, ana: Operator::new(lab, "ana")?, ben: Operator::new(lab, "ben")? };
    let row = |&(label, allowed_growth, _): &RowSpec<Metric>| Row {
        label,
        values: [0.0; 2],
        allowed_growth,
    };
    let mut rows: Vec<Row> = wanted.iter().map(row).collect();
    for (at, size) in SIZES.iter().enumerate() {
        driver.generate_history(size).await?;
        tokio::time::sleep(SETTLE_DELAY).await;
        for (row, (.., metric)) in rows.iter_mut().zip(wanted) {
            row.values[at] =
                median_of(options.rounds, async || driver.measure(*metric).await).await?;
        }
    }
    Ok(rows)
}

/// Returns the next switchover target, alternating between the first two regions.
fn next_switchover_target(scope: &ScopeStatus) -> &'static str {
    let at_home = scope.holder.as_ref().is_some_and(|holder| holder.0 == REGIONS[0]);
    if at_home { REGIONS[1] } else { REGIONS[0] }
}

/// Drives the lab's cluster as two users, because approving a switchover takes two.
struct ClusterDriver<'l> {
    lab: &'l Lab,
    ana: Operator,
    ben: Operator,
}

impl ClusterDriver<'_> {
    /// Adds promotions and audit entries until the cluster's history reaches `size`.
    async fn generate_history(&self, size: &HistorySize) -> Result<(), BenchError> {
        let existing = self.ana.promotions().await.response_context("promotions")?;
        let to = next_switchover_target(&self.scope_status().await?);
        for _ in existing.len()..size.promotions {
            let id = self.request_switchover(to).await?;
            let body = ReasonRequest { reason: Some("not now".to_owned()) };
            let _: Accepted =
                post(&self.ana, &format!("/v1/promotions/{id}/cancel"), &body).await?;
        }
        let page: AuditPage = get(&self.ana, "/v1/audit?from=1&limit=1").await?;
        let missing = (size.audit_entries as u64).saturating_sub(page.end.seq);
        let pauses = stream::iter(0..missing).map(|_| self.pause());
        pauses.buffer_unordered(CONCURRENCY).try_collect::<()>().await?;
        Ok(())
    }

    /// Runs a CLI command and returns an error unless it exits with 0.
    async fn run_cli(&self, words: &[&str]) -> Result<(), BenchError> {
        let output = self.ana.run_cli(words).await?;
        if output.code == 0 {
            return Ok(());
        }
        let cause = format!("exit {}: {}", output.code, output.stderr);
        Err(BenchError::bad_response(words.join(" "), cause))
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
            every: None,
            window: None,
            dry_run: false,
        };
        let accepted: Accepted = post(&self.ana, "/v1/promotions", &request).await?;
        match accepted.outcome {
            Outcome::Promotion { id, .. } => Ok(id.to_string()),
            other => Err(BenchError::bad_response("a request", format!("{other:?}"))),
        }
    }

    /// Takes one measurement.
    async fn measure(&self, metric: Metric) -> Result<f64, BenchError> {
        let status = async || timed(get::<Status>(&self.ana, "/v1/status")).await;
        match metric {
            Metric::WritePause => self.measure_switchover_pause().await,
            Metric::Command => {
                median_of(SHORT_OPERATION_RUNS, async || timed(self.pause()).await).await
            }
            Metric::Status => median_of(SHORT_OPERATION_RUNS, status).await,
            Metric::NodeStart => self.time_node_restart().await,
            Metric::NodeMemory => self.measure_node_memory().await,
            Metric::Simulate => self.time_offline_simulation().await,
            Metric::AuditVerify => timed(self.run_cli(&["audit", "verify"])).await,
        }
    }

    async fn scope_status(&self) -> Result<ScopeStatus, BenchError> {
        get(&self.ana, "/v1/scopes/warm/global").await
    }

    /// Switches the scope over to the other region and returns the write pause in ms.
    async fn measure_switchover_pause(&self) -> Result<f64, BenchError> {
        let scope = self.scope_status().await?;
        if scope.pause.is_some() {
            self.run_cli(&["replication", "resume", "--tier", "warm"]).await?;
        }
        let id = self.request_switchover(next_switchover_target(&scope)).await?;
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
                    let cause = "the scope did not move in a minute";
                    return Err(BenchError::bad_response(path, cause));
                }
                None => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        }
    }

    /// Kills a follower node, restarts it, and returns the ms until it responds again.
    async fn time_node_restart(&self) -> Result<f64, BenchError> {
        let (supervisor, process) = (&self.lab.supervisor, self.lab.sites[2].node_process_name());
        supervisor.kill(&process, KillSignal::Kill, true).context("a node")?;
        supervisor.wait_until(&process, |now| now.pid.is_none()).await.context("a node")?;
        let begun = SystemClock.boot();
        supervisor.start_again(&process).context("a node")?;
        while self.ana.get_from_node::<Status>(2, "/v1/status?consistency=stale").await.is_err() {
            if SystemClock.boot() - begun > WAIT_TIMEOUT {
                return Err(BenchError::bad_response(process, "it does not answer after a minute"));
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Ok(elapsed_ms(begun))
    }

    /// Returns a node's resident memory in MiB. Restarts the node first, to exclude memory left over from a burst of
    /// commands.
    async fn measure_node_memory(&self) -> Result<f64, BenchError> {
        self.time_node_restart().await?;
        tokio::time::sleep(STARTUP_DELAY).await;
        let process = self.lab.sites[2].node_process_name();
        let children = self.lab.supervisor.status();
        let pid = children.into_iter().find(|child| child.name == process).and_then(|it| it.pid);
        pid.and_then(resident_mib)
            .ok_or_else(|| BenchError::bad_response(process, "it is not there"))
    }

    /// Returns how many milliseconds the offline `simulate` analysis takes for a day without incidents, starting from
    /// the cluster's full state.
    async fn time_offline_simulation(&self) -> Result<f64, BenchError> {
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
        let (start, end) = write_idle_day(&folder, whole).context("a day of history")?;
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
        let took = elapsed_ms(begun);
        found.map(|_| took).response_context("simulate")
    }
}

/// Writes one day of history that has only health reports and session renewals, and returns its time range.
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
        records.clock.now.log = records.clock.now.log + Millis(INTERVAL_MS);
        records.clock.now.wall = at;
        for region in &mut records.regions {
            region.report.wall = at;
            region.reported_at = region.reported_at.map(|last| last + Millis(INTERVAL_MS));
        }
        for session in &mut records.sessions {
            session.renew_seq += 10;
            session.renewed_at = session.renewed_at + Millis(INTERVAL_MS);
        }
    }
    Ok((start + Millis(1), start + Millis(DAY_MS - 1)))
}

async fn timed<T>(work: impl Future<Output = Result<T, BenchError>>) -> Result<f64, BenchError> {
    let begun = SystemClock.boot();
    work.await?;
    Ok(elapsed_ms(begun))
}

async fn median_of(
    runs: usize,
    work: impl AsyncFn() -> Result<f64, BenchError>,
) -> Result<f64, BenchError> {
    let mut figures = Vec::new();
    for _ in 0..runs {
        figures.push(work().await?);
    }
    Ok(median(figures))
}

async fn get<A: DeserializeOwned>(operator: &Operator, path: &str) -> Result<A, BenchError> {
    operator.get_from_node(0, path).await.response_context(path)
}

async fn post<A: DeserializeOwned>(
    operator: &Operator,
    path: &str,
    body: &impl Serialize,
) -> Result<A, BenchError> {
    let key = format!("{:032x}", OsRandom.next_u64());
    let body = serde_json::to_vec(body).response_context(path)?;
    let (code, response) = operator.post(0, path, &key, body).await.response_context(path)?;
    match code {
        200..300 => serde_json::from_slice(&response).response_context(path),
        _ => Err(format!("{code} {}", String::from_utf8_lossy(&response))).response_context(path),
    }
}
