//! Faults of the cold tier, and of the event log that feeds it.

use super::trial::{HANG_TIMEOUT, Trial};
use crate::world::{ScenarioError, fetch_page};
use cryptorun_archive::trades;
use cryptorun_lab::demo::layout::Site;
use cryptorun_lab::demo::stages::scope_of;
use cryptorun_lab::demo::tiers;
use cryptorun_lab::protocol::KillSignal;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

const ALL_SYMBOLS: &str = "cold/global: { symbols: [BTC/USD, ETH/USD]";
const FEWER_SYMBOLS: &str = "cold/global: { symbols: [BTC/USD]";
const IMPORTED_TRADES: u64 = 1_000;
const IMPORTED_SOURCE: &str = "kraken:SOL/USD";

pub async fn omit_symbol(trial: &mut Trial<'_>) -> Result<(), ScenarioError> {
    reconfigure_holder(trial, ALL_SYMBOLS, FEWER_SYMBOLS).await
}

pub async fn restore_symbol(trial: &mut Trial<'_>) -> Result<(), ScenarioError> {
    reconfigure_holder(trial, FEWER_SYMBOLS, ALL_SYMBOLS).await
}

pub async fn import_without_followers(trial: &mut Trial<'_>) -> Result<(), ScenarioError> {
    let (world, holder) = (trial.world, trial.holder.name);
    let followers = || world.lab.sites.iter().filter(|site| site.name != holder);
    for site in followers() {
        trial.stop_worker(site, KillSignal::Kill).await?;
    }
    // Once the followers' sessions have expired, the holder's directive lists no peer.
    let alone = world.wait_for("the followers' sessions expired", HANG_TIMEOUT, async |world| {
        let status = world
            .ana()
            .run_cli(&["replication", "status"])
            .await
            .map_err(|it| it.to_string())?
            .stdout;
        let is_down = |site: &Site| status.contains(&format!("worker_down {}", site.name));
        followers().all(is_down).then_some(Some(())).ok_or(status)
    });
    alone.await?;
    let file = world.write_trades_csv(IMPORTED_TRADES)?.display().to_string();
    let output =
        world.ana().run_cli(&["cold", "import", &file, "--source", IMPORTED_SOURCE]).await?;
    let evidence = format!("exit {}: {}", output.code, output.stderr.trim());
    trial.verdicts.check("an import with one copy is not acknowledged", output.code != 0, evidence);
    followers().try_for_each(|site| trial.start_worker(site))
}

pub async fn import_survives_failover(trial: &mut Trial<'_>) -> Result<(), ScenarioError> {
    let world = trial.world;
    let file = world.write_trades_csv(IMPORTED_TRADES)?.display().to_string();
    world
        .run_cli(world.ana(), &["cold", "import", &file, "--source", IMPORTED_SOURCE], &[0])
        .await?;
    trial.stop_worker(trial.holder, KillSignal::Kill).await?;
    expect_audited(trial, "import", "SOL/USD").await;
    // Wait for the lease to expire. An earlier request would start by draining the dead holder.
    let vacant = world.wait_for("the lease expired", HANG_TIMEOUT, async |world| {
        let status = world.ana().status().await?;
        Ok(scope_of(&status, &trial.scope).filter(|scope| scope.holder.is_none()).map(drop))
    });
    vacant.await?;
    trial.promote_replica("failover").await?;
    trial.start_worker(trial.holder)?;
    trial.settle().await?;
    for site in &world.lab.sites {
        let table = trades_table(trial, site);
        let found = world.wait_for("the imported trades", HANG_TIMEOUT, async |_| {
            let mut ids = Vec::new();
            for (file, hash) in tiers::table_files(&table).map_err(|it| it.to_string())? {
                let bytes = fs::read(file).map_err(|it| it.to_string())?;
                let rows = trades::read(bytes.into(), hash).map_err(|it| it.to_string())?;
                ids.extend(
                    rows.iter().filter(|row| row.symbol.as_str() == "SOL/USD").map(|row| row.id),
                );
            }
            ids.sort_unstable();
            let count = ids.len();
            ids.into_iter()
                .eq(1..=IMPORTED_TRADES)
                .then_some(Some(count))
                .ok_or(format!("{count} trades"))
        });
        let count = found.await?;
        trial.verdicts.check(
            "the acknowledged import is kept",
            true,
            format!("{count} in {}", site.name),
        );
    }
    Ok(())
}

/// Replaces the staging folder with a file. Unlike permissions, this also blocks writes by root.
pub async fn block_writes(trial: &mut Trial<'_>) -> Result<(), ScenarioError> {
    let stage = trial.scope_folder(trial.holder).join(".stage");
    while_frozen(trial, trial.holder, || {
        fs::rename(&stage, stage.with_extension("aside"))?;
        fs::write(&stage, "")
    })
}

pub async fn fail_over_and_unblock(trial: &mut Trial<'_>) -> Result<(), ScenarioError> {
    let health =
        fetch_page(trial.holder.worker_health, "/health").await.map_err(ScenarioError::new)?;
    let status = trial.world.ana().run_cli(&["replication", "status"]).await?.stdout;
    for (name, text) in [("/health", health), ("status", status)] {
        let cause = "Not a directory";
        let evidence = if text.contains(cause) { cause } else { &text };
        trial.verdicts.check(&format!("{name} names the cause"), text.contains(cause), evidence);
    }
    trial.promote_replica("failover").await?;
    let stage = trial.scope_folder(trial.holder).join(".stage");
    while_frozen(trial, trial.holder, || {
        fs::remove_file(&stage)?;
        fs::rename(stage.with_extension("aside"), &stage)
    })
}

pub async fn flip_bit(trial: &mut Trial<'_>) -> Result<(), ScenarioError> {
    // Corrupt every file, because compaction may replace any single file before the scrub reaches it.
    let table = trades_table(trial, trial.replica);
    while_frozen(trial, trial.replica, || {
        for (file, _) in tiers::table_files(&table)? {
            let mut bytes = fs::read(&file)?;
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
            fs::write(file, bytes)?;
        }
        Ok(())
    })
}

/// Corrupts the newest `add` action in the table's Delta log, which hides a file from readers.
pub async fn flip_bit_in_log(trial: &mut Trial<'_>) -> Result<(), ScenarioError> {
    let log = trades_table(trial, trial.replica).join("_delta_log");
    while_frozen(trial, trial.replica, || {
        for entry in files_in(&log, "json")?.into_iter().rev() {
            let text = fs::read_to_string(&entry)?;
            if text.contains(r#"{"add""#) {
                return fs::write(entry, text.replacen(r#"{"add""#, r#"{"ade""#, 1));
            }
        }
        Err(io::Error::other("no entry adds a file"))
    })
}

pub async fn flip_bit_in_event_log(trial: &mut Trial<'_>) -> Result<(), ScenarioError> {
    let event_log = trial.world.lab.folder.join(trial.replica.worker_process_name()).join("queue");
    while_frozen(trial, trial.replica, || {
        let segment = files_in(&event_log, "seg")?.into_iter().next();
        let segment = segment.ok_or_else(|| io::Error::other("the event log has no segment"))?;
        let bytes = fs::read(&segment)?;
        // Segments are preallocated, so skip the zeros at the end.
        let middle = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) / 2;
        let file = fs::OpenOptions::new().write(true).open(segment)?;
        file.write_all_at(&[bytes[middle] ^ 1], middle as u64)
    })
}

/// Returns the files in `folder` that have `extension`, sorted by name.
fn files_in(folder: &Path, extension: &str) -> io::Result<BTreeSet<PathBuf>> {
    let mut files: BTreeSet<_> =
        fs::read_dir(folder)?.map(|it| Ok(it?.path())).collect::<io::Result<_>>()?;
    files.retain(|file| file.extension().is_some_and(|it| it == extension));
    Ok(files)
}

/// Deletes the largest file of live trades from every region.
pub async fn delete_everywhere(trial: &mut Trial<'_>) -> Result<(), ScenarioError> {
    let (world, table) = (trial.world, trades_table(trial, trial.holder));
    let tables: Vec<PathBuf> =
        world.lab.sites.iter().map(|site| trades_table(trial, site)).collect();
    let common = world.wait_for("a file in every region", HANG_TIMEOUT, async |_| {
        let files = tiers::table_files(&table).map_err(|it| it.to_string())?;
        let names = files.iter().filter_map(|(file, _)| file.strip_prefix(&table).ok());
        let names = names.filter(|name| tables.iter().all(|table| table.join(name).exists()));
        let day_and_size = |name: &&Path| {
            (
                name.parent().map(PathBuf::from),
                fs::metadata(table.join(name)).map_or(0, |it| it.len()),
            )
        };
        Ok(names.max_by_key(day_and_size).map(PathBuf::from))
    });
    trial.file = common.await?;
    Ok(tables.iter().try_for_each(|table| fs::remove_file(table.join(&trial.file)))?)
}

pub async fn mark_lost(trial: &mut Trial<'_>) -> Result<(), ScenarioError> {
    let file = trial.file.display().to_string();
    trial.world.run_cli(trial.world.ana(), &["cold", "mark-lost", &file, "--yes"], &[0]).await?;
    expect_audited(trial, "mark_lost", "").await;
    Ok(())
}

async fn expect_audited(trial: &mut Trial<'_>, action: &str, text: &str) {
    let entry = trial.find_audit_entry(action, text).await.unwrap_or_else(|missing| missing);
    trial.verdicts.check(
        &format!("the audit log names the requester of the {action}"),
        entry.contains("ana"),
        entry,
    );
}

async fn reconfigure_holder(trial: &Trial<'_>, from: &str, to: &str) -> Result<(), ScenarioError> {
    let path = trial.world.lab.folder.join(format!("{}.yaml", trial.holder.worker_process_name()));
    let text = fs::read_to_string(&path)?;
    if !text.contains(from) {
        return Err(ScenarioError::new(format!("{} lacks `{from}`", path.display())));
    }
    fs::write(path, text.replace(from, to))?;
    trial.stop_worker(trial.holder, KillSignal::Term).await?;
    trial.start_worker(trial.holder)
}

/// Runs `change` while the site's worker is frozen, so that the worker cannot touch its files.
fn while_frozen(
    trial: &Trial<'_>,
    site: &Site,
    change: impl FnOnce() -> io::Result<()>,
) -> Result<(), ScenarioError> {
    let (supervisor, process) = (&trial.world.lab.supervisor, site.worker_process_name());
    supervisor.freeze(&process)?;
    let changed = change();
    supervisor.thaw(&process)?;
    Ok(changed?)
}

fn trades_table(trial: &Trial<'_>, site: &Site) -> PathBuf {
    trial.scope_folder(site).join(trades::TABLE)
}
