//! The demo's hot and cold tier stages and checks: a region loses its venue feed, and then its table files.

use super::DemoError;
use super::layout::Lab;
use super::operator::{Operator, OperatorError};
use super::report::Invariant;
use super::stages::{Scenario, stage_error};
use crate::http;
use crate::probe::{OrFail, POLL_INTERVAL, Result, ensure, fail, now};
use crate::protocol::{VenueFault, VenueFaultResponse};
use cryptorun_archive::delta::checkpoint;
use cryptorun_archive::delta::version::Version;
use cryptorun_archive::tables::trades::{self, TABLE as TRADES};
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{ColdTable, HotStream, HotTraffic};
use cryptorun_platform::boxed;
use cryptorun_platform::clock::{Clock, SystemClock};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long to wait for all regions to be at the same table version.
const SAME_VERSION_TIMEOUT: Duration = Duration::from_secs(60);

impl Scenario<'_> {
    /// Stalls one region's venue connection, and checks that trades still arrive through the other regions.
    pub(super) async fn feed_cut(&mut self) -> Result<(), DemoError> {
        const STAGE: &str = "feed cut";
        const REGION: &str = "us-west-2";
        let Some(venue) = self.lab.venue_control else { return Ok(()) }; // Faults cannot be injected into the live venue.
        let span = if self.options.fast { Millis::secs(5) } else { Millis::secs(20) };
        let (started, since) = (now(), SystemClock.wall());
        let fault = VenueFault::Stall { ms: span.0, client: Some(REGION.to_owned()) };
        let response: Result<VenueFaultResponse, _> =
            http::post(venue, "/fault", &fault, Duration::from_secs(5)).await;
        response.map_err(|error| stage_error(STAGE, error))?;
        let worker = self.lab.site(REGION).map(|site| site.worker_api.to_string());
        let worker = worker.unwrap_or_default();
        let mut received: BTreeMap<String, BTreeSet<(String, u64)>> = BTreeMap::new();
        while now() - started < span.to_duration() {
            for symbol in ["BTC/USD", "ETH/USD"] {
                let path = format!("/v1/hot/trades?symbol={symbol}&limit=500");
                let Ok(stream) = self.users.ana.get_from_worker::<HotStream>(&worker, &path).await
                else {
                    continue;
                };
                for trade in stream.rows.into_iter().filter(|trade| trade.at >= since) {
                    received.entry(trade.via).or_default().insert((symbol.to_owned(), trade.id));
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let path = "/v1/hot/streams";
        let whole =
            self.poll_until(STAGE, "every trade in us-west-2", Millis::secs(30), async |ana| {
                let streams: Vec<HotStream> = ana.get_from_worker(&worker, path).await?;
                let missing: usize = streams.iter().map(|stream| stream.missing.len()).sum();
                ensure(missing == 0, format!("{missing} gaps"))
            });
        whole.await?;
        let regions: Vec<String> = received
            .iter()
            .filter(|(via, _)| self.lab.site(via).is_some())
            .map(|(via, trades)| format!("{} from {via}", trades.len()))
            .collect();
        if regions.is_empty() {
            return Err(stage_error(
                STAGE,
                format!("nothing came from other regions: {received:?}"),
            ));
        }
        let line = format!(
            "{REGION} gets no venue data for {span}: trades {} · none missing",
            regions.join(", ")
        );
        let counts: BTreeMap<&String, usize> =
            received.iter().map(|(via, all)| (via, all.len())).collect();
        self.printer.stage(STAGE, vec![line], &[("trades", json!(counts))]);
        Ok(())
    }

    /// Deletes the data files of one region's trades table, and checks that they are restored from the other regions.
    pub(super) async fn files_lost(&mut self) -> Result<(), DemoError> {
        const STAGE: &str = "files lost";
        const REGION: &str = "eu-west-1";
        let lab = self.lab;
        let agreed =
            self.poll_until(STAGE, "a table in every region", Millis::secs(90), async |ana| {
                let tables = trades_tables(lab, ana).await?;
                let there = tables.iter().filter(|table| table.files > 0).count();
                let here = tables.into_iter().find(|table| table.region.as_str() == REGION);
                let all = lab.sites.len();
                here.filter(|_| there == all).or_fail(format!("{there} of {all} regions have one"))
            });
        let table = agreed.await?;
        let files =
            table_files(Path::new(&table.folder)).map_err(|error| stage_error(STAGE, error))?;
        for (file, _) in &files {
            std::fs::remove_file(file).map_err(|error| stage_error(STAGE, error))?;
        }
        let started = now();
        let back = self.poll_until(STAGE, "its files again", Millis::secs(60), async |_| {
            let missing = files.iter().filter(|(file, _)| !file.exists()).count();
            ensure(missing == 0, format!("{missing} are missing"))
        });
        back.await?;
        let took = now() - started;
        let line = format!(
            "{} of {REGION} deleted: {} files back from other regions after {:.1} s",
            table.table,
            files.len(),
            took.as_secs_f64()
        );
        let measured = [("files", json!(files.len())), ("back_after_ms", json!(took.as_millis()))];
        self.printer.stage(STAGE, vec![line], &measured);
        Ok(())
    }
}

/// Returns the bytes of events stored and the bytes of hot tier traffic sent, summed over all regions.
pub async fn stored_and_sent_bytes(lab: &Lab, ana: &Operator) -> (u64, u64) {
    let (mut stored, mut sent) = (0, 0);
    for site in &lab.sites {
        let worker = site.worker_api.to_string();
        if let Ok(of) = ana.get_from_worker::<HotTraffic>(&worker, "/v1/hot/traffic").await {
            stored += of.stored;
            sent += of.sent.values().sum::<u64>();
        }
    }
    (stored, sent)
}

/// Returns the cold tables of every region.
pub async fn tables(lab: &Lab, ana: &Operator) -> Result<Vec<ColdTable>, OperatorError> {
    let mut all = Vec::new();
    for site in &lab.sites {
        let of: Vec<ColdTable> =
            ana.get_from_worker(&site.worker_api.to_string(), "/v1/cold/tables").await?;
        all.extend(of);
    }
    Ok(all)
}

/// Returns the trades table of every region.
pub async fn trades_tables(lab: &Lab, ana: &Operator) -> Result<Vec<ColdTable>, OperatorError> {
    let mut tables = tables(lab, ana).await?;
    tables.retain(|table| table.table == TRADES);
    Ok(tables)
}

/// Returns a table's current data files with their hashes, by replaying its log from the last checkpoint.
pub fn table_files(table: &Path) -> std::io::Result<Vec<(PathBuf, Hash)>> {
    let other = std::io::Error::other::<Box<dyn std::error::Error + Send + Sync>>;
    let log = std::fs::read_dir(table.join("_delta_log"))?;
    let mut log: Vec<PathBuf> =
        log.map(|found| Ok(found?.path())).collect::<std::io::Result<_>>()?;
    log.sort(); // Sort the log files by version. A checkpoint sorts before the log entry of the same version.
    let of = |path: &PathBuf, ending: &str| path.to_string_lossy().ends_with(ending);
    let last = log.iter().rposition(|path| of(path, ".checkpoint.parquet"));
    let mut files = BTreeMap::new();
    if let Some(last) = last {
        let named = checkpoint::parse_data_files(std::fs::read(&log[last])?.into());
        files.extend(
            named.map_err(|it| other(it.into()))?.into_iter().map(|it| (it.path(), it.hash)),
        );
    }
    // The checkpoint already includes the log entry of its own version, but applying that entry again is harmless.
    for path in log[last.unwrap_or(0)..].iter().filter(|path| of(path, ".json")) {
        let version = Version::parse(0, &std::fs::read(path)?).map_err(|it| other(it.into()))?;
        for file in &version.replaced {
            files.remove(&file.path());
        }
        files.extend(version.files.iter().map(|file| (file.path(), file.hash)));
    }
    Ok(files.into_iter().map(|(path, hash)| (table.join(path), hash)).collect())
}

/// Reads all rows of a trades table from its files.
pub fn read_trades(table: &Path) -> Result<Vec<trades::TableTrade>> {
    let mut rows = Vec::new();
    for (file, hash) in table_files(table)? {
        rows.extend(trades::read(std::fs::read(file)?.into(), hash)?);
    }
    Ok(rows)
}

/// For each region, the hash of the newest entry in a table's log, and the number of missing files.
type LogHeadsByRegion = BTreeMap<RegionName, (Hash, u64)>;

/// Checks that, at a common version of each table, all regions have the same hash of the newest log entry and no
/// missing files.
#[boxed]
pub async fn tables_agree(lab: &Lab, ana: &Operator) -> Invariant {
    let name = "history is the same everywhere";
    let mut seen: BTreeMap<String, BTreeMap<u64, LogHeadsByRegion>> = BTreeMap::new();
    let started = now();
    while now() - started < SAME_VERSION_TIMEOUT {
        for table in tables(lab, ana).await.unwrap_or_default() {
            let at = seen.entry(table.table).or_default().entry(table.versions).or_default();
            at.insert(table.region, (table.head, table.missing));
        }
        let agreed = seen.iter().map(|(table, versions)| {
            let (versions, regions) =
                versions.iter().rev().find(|(_, regions)| regions.len() == lab.sites.len())?;
            let heads: BTreeSet<_> = regions.values().map(|(head, _)| head.short()).collect();
            let missing: u64 = regions.values().map(|(_, missing)| missing).sum();
            let heads_shown = heads.iter().cloned().collect::<Vec<_>>().join(" ");
            let last = versions.saturating_sub(1);
            let text = format!("{table} version {last}: {heads_shown}, {missing} files missing");
            Some((heads.len() == 1 && missing == 0, text))
        });
        let agreed: Option<Vec<(bool, String)>> = agreed.collect();
        if let Some(agreed) = agreed.filter(|agreed| !agreed.is_empty()) {
            let holds = agreed.iter().all(|(holds, _)| *holds);
            let texts: Vec<String> = agreed.into_iter().map(|(_, text)| text).collect();
            return Invariant { name, holds, evidence: texts.join(" · ") };
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let evidence = "the regions were never seen at one version".to_owned();
    Invariant { name, holds: false, evidence }
}

/// Checks that the table files contain each trade exactly once. The venue's trade ids have no gaps, so the stored ids
/// must be consecutive.
#[boxed]
pub async fn trades_stored_exactly_once(lab: &Lab, ana: &Operator) -> Invariant {
    let name = "no trade lost or counted twice";
    let counted = async {
        let mut summaries = Vec::new();
        // A table in a bucket is compared by its head only.
        for table in
            trades_tables(lab, ana).await?.into_iter().filter(|it| !it.folder.starts_with("s3://"))
        {
            let mut ids: BTreeMap<String, Vec<u64>> = BTreeMap::new();
            for trade in read_trades(Path::new(&table.folder))? {
                ids.entry(format!("{} {}", trade.venue, trade.symbol))
                    .or_default()
                    .push(trade.id.0);
            }
            let mut rows = 0;
            for (source, mut ids) in ids {
                ids.sort_unstable();
                rows += ids.len();
                let next = |pair: &&[u64]| pair[1] != pair[0] + 1;
                if let Some(pair) = ids.windows(2).find(next) {
                    let (region, before, after) = (&table.region, pair[0], pair[1]);
                    return fail(format!("{region}: {source} has {before} then {after}"));
                }
            }
            summaries.push(format!("{} {rows}", table.region));
        }
        Ok(summaries.join(", "))
    };
    match counted.await {
        Ok(rows) => Invariant { name, holds: !rows.is_empty(), evidence: format!("rows: {rows}") },
        Err(failure) => Invariant { name, holds: false, evidence: failure.to_string() },
    }
}
