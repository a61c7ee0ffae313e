//! Faults of the cold tier, and of the event log that feeds it.

use super::{HANG_TIMEOUT, Trial};
use crate::verdict::check;
use crate::world::{fetch_page, replace_in_config};
use cryptorun_archive::delta::version::Version;
use cryptorun_archive::tables::trades;
use cryptorun_lab::demo::stages::scope_of;
use cryptorun_lab::demo::{Site, tiers};
use cryptorun_lab::probe::{OrFail, Result, ensure, wait_for};
use cryptorun_lab::protocol::KillSignal;
use std::collections::BTreeSet;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

const ALL_SYMBOLS: &str = "cold/global: { symbols: [BTC/USD, ETH/USD]";
const FEWER_SYMBOLS: &str = "cold/global: { symbols: [BTC/USD]";
const IMPORTED_TRADES: u64 = 1_000;
const IMPORTED_SOURCE: &str = "kraken:SOL/USD";

pub async fn omit_symbol(trial: &mut Trial<'_>) -> Result {
    reconfigure_holder(trial, ALL_SYMBOLS, FEWER_SYMBOLS).await
}

pub async fn restore_symbol(trial: &mut Trial<'_>) -> Result {
    reconfigure_holder(trial, FEWER_SYMBOLS, ALL_SYMBOLS).await
}

pub async fn import_without_followers(trial: &mut Trial<'_>) -> Result {
    let (world, holder) = (trial.world, trial.holder.name);
    let followers = || world.lab.other_sites(holder);
    for site in followers() {
        trial.stop_worker(site, KillSignal::Kill).await?;
    }
    // Wait until the followers' sessions have expired. The control plane then gives the holder no peer to replicate to.
    let alone = wait_for("the followers' sessions expired", HANG_TIMEOUT, async || {
        let status = world.ana().run_cli(&["replication", "status", "--symptoms"]).await?.stdout;
        let is_down = |site: &Site| status.contains(&format!("worker_down {}", site.name));
        ensure(followers().all(is_down), &status)
    });
    alone.await?;
    let file = world.write_trades_csv(IMPORTED_TRADES)?;
    let output =
        world.ana().run_cli(&["cold", "import", &file, "--source", IMPORTED_SOURCE]).await?;
    let evidence = format!("exit {}: {}", output.code, output.stderr.trim());
    check("an import with one copy is not acknowledged", output.code != 0, evidence);
    world.heal()
}

pub async fn import_survives_failover(trial: &mut Trial<'_>) -> Result {
    let world = trial.world;
    let file = world.write_trades_csv(IMPORTED_TRADES)?;
    world.run_cli(&["cold", "import", &file, "--source", IMPORTED_SOURCE], &[0]).await?;
    trial.stop_worker(trial.holder, KillSignal::Kill).await?;
    expect_audited(trial, "import", "SOL/USD").await;
    // Wait for the lease to expire. A failover requested earlier would first try to drain the dead holder.
    let vacant = wait_for("the lease expired", HANG_TIMEOUT, async || {
        let status = world.ana().status().await?;
        ensure(scope_of(&status, &trial.scope).is_some_and(|it| it.holder.is_none()), "still held")
    });
    vacant.await?;
    trial.promote_replica("failover").await?;
    world.heal()?;
    world.approve_until_healthy(HANG_TIMEOUT).await?;
    for site in &world.lab.sites {
        let table = trades_table(trial, site);
        let found = wait_for("the imported trades", HANG_TIMEOUT, async || {
            let mut rows = tiers::read_trades(&table)?;
            rows.retain(|row| row.symbol.as_str() == "SOL/USD");
            rows.sort_unstable_by_key(|row| row.id);
            let is_whole = rows.iter().map(|row| row.id).eq(1..=IMPORTED_TRADES);
            ensure(is_whole, format!("{} trades", rows.len()))
        });
        found.await?;
        check(
            "the acknowledged import is kept",
            true,
            format!("{IMPORTED_TRADES} in {}", site.name),
        );
    }
    Ok(())
}

/// Replaces the staging folder with a file. Unlike permissions, this also blocks writes by root.
pub async fn block_writes(trial: &mut Trial<'_>) -> Result {
    let stage = trial.scope_folder(trial.holder).join(".stage");
    trial.while_frozen(trial.holder, || {
        fs::rename(&stage, stage.with_extension("aside"))?;
        fs::write(&stage, "")
    })
}

pub async fn fail_over_and_unblock(trial: &mut Trial<'_>) -> Result {
    let health = fetch_page(trial.holder.worker_health, "/health").await?;
    let status = trial.world.ana().run_cli(&["replication", "status"]).await?.stdout;
    for (name, text) in [("/health", health), ("status", status)] {
        let cause = "Not a directory";
        let evidence = if text.contains(cause) { cause } else { &text };
        check(&format!("{name} names the cause"), text.contains(cause), evidence);
    }
    trial.promote_replica("failover").await?;
    let stage = trial.scope_folder(trial.holder).join(".stage");
    trial.while_frozen(trial.holder, || {
        fs::remove_file(&stage)?;
        fs::rename(stage.with_extension("aside"), &stage)
    })
}

pub async fn flip_bit_in_data_files(trial: &mut Trial<'_>) -> Result {
    // Corrupt every file, because compaction may replace any single file before the scrub reaches it.
    let table = trades_table(trial, trial.replica);
    trial.while_frozen(trial.replica, || {
        tiers::table_files(&table)?.iter().try_for_each(|(file, _)| flip_middle_bit(file))
    })
}

/// Corrupts the newest `add` action in the table's Delta log, which hides a file from readers.
pub async fn flip_bit_in_log(trial: &mut Trial<'_>) -> Result {
    let log = trades_table(trial, trial.replica).join("_delta_log");
    trial.while_frozen(trial.replica, || {
        for entry in files_in(&log, "json")?.into_iter().rev() {
            let text = fs::read_to_string(&entry)?;
            if text.contains(r#"{"add""#) {
                return fs::write(entry, text.replacen(r#"{"add""#, r#"{"ade""#, 1));
            }
        }
        Err(io::Error::other("no entry adds a file"))
    })
}

pub async fn flip_bit_in_event_log(trial: &mut Trial<'_>) -> Result {
    let event_log = trial.world.lab.folder.join(trial.replica.worker_process_name()).join("queue");
    trial.while_frozen(trial.replica, || {
        let segment = files_in(&event_log, "seg")?.into_iter().next();
        let segment = segment.ok_or_else(|| io::Error::other("the event log has no segment"))?;
        let bytes = fs::read(&segment)?;
        // Segments are preallocated, so skip the zeros at the end.
        let middle = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) / 2;
        let file = fs::OpenOptions::new().write(true).open(segment)?;
        file.write_all_at(&[bytes[middle] ^ 1], middle as u64)
    })
}

pub fn flip_middle_bit(path: &Path) -> io::Result<()> {
    let mut bytes = fs::read(path)?;
    let middle = bytes.len() / 2;
    if let Some(byte) = bytes.get_mut(middle) {
        *byte ^= 1;
    }
    fs::write(path, bytes)
}

/// Returns the files in `folder` that have `extension`, sorted by name.
fn files_in(folder: &Path, extension: &str) -> io::Result<BTreeSet<PathBuf>> {
    let mut files: BTreeSet<_> =
        fs::read_dir(folder)?.map(|it| Ok(it?.path())).collect::<io::Result<_>>()?;
    files.retain(|file| file.extension().is_some_and(|it| it == extension));
    Ok(files)
}

/// Returns the paths of the files that compaction has written, relative to the table.
fn compacted_files(table: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let mut compacted = BTreeSet::new();
    for entry in files_in(&table.join("_delta_log"), "json")? {
        let version = Version::parse(0, &fs::read(entry)?).map_err(io::Error::other)?;
        if !version.replaced.is_empty() {
            compacted.extend(version.files.iter().map(|file| PathBuf::from(file.path())));
        }
    }
    Ok(compacted)
}

/// Deletes a file of live trades from every region. It is not a compacted file, which a worker would rebuild from the
/// files that it replaced.
pub async fn delete_file_in_all_regions(trial: &mut Trial<'_>) -> Result {
    let (world, table) = (trial.world, trades_table(trial, trial.holder));
    let tables: Vec<PathBuf> =
        world.lab.sites.iter().map(|site| trades_table(trial, site)).collect();
    let common = wait_for("a file in every region", HANG_TIMEOUT, async || {
        let (files, compacted) = (tiers::table_files(&table)?, compacted_files(&table)?);
        let names = files.iter().filter_map(|(file, _)| file.strip_prefix(&table).ok());
        let names = names.filter(|name| !compacted.contains(*name));
        let names = names.filter(|name| tables.iter().all(|table| table.join(name).exists()));
        let size = |name: &Path| fs::metadata(table.join(name)).map_or(0, |it| it.len());
        let newest_and_largest =
            names.max_by_key(|name| (name.parent().map(Path::to_owned), size(name)));
        newest_and_largest.map(PathBuf::from).or_fail("no common file")
    });
    trial.damaged_file = common.await?;
    Ok(tables.iter().try_for_each(|table| fs::remove_file(table.join(&trial.damaged_file)))?)
}

pub async fn mark_file_lost(trial: &mut Trial<'_>) -> Result {
    let file = trial.damaged_file.display().to_string();
    let mark = ["cold", "mark-lost", &file, "--yes", "--reason", "no region has it"];
    trial.world.request_and_approve(&mark).await?;
    expect_audited(trial, "mark_lost", "").await;
    Ok(())
}

async fn expect_audited(trial: &Trial<'_>, action: &str, text: &str) {
    let entry = trial.find_audit_entry(action, text).await.unwrap_or_else(|it| it.to_string());
    let name = format!("the audit log names the requester of the {action}");
    check(&name, entry.contains("ana"), entry);
}

async fn reconfigure_holder(trial: &Trial<'_>, from: &str, to: &str) -> Result {
    replace_in_config(&trial.world.lab, &trial.holder.worker_process_name(), from, to)?;
    trial.stop_worker(trial.holder, KillSignal::Term).await?;
    trial.world.heal()
}

fn trades_table(trial: &Trial<'_>, site: &Site) -> PathBuf {
    trial.scope_folder(site).join(trades::TABLE)
}
