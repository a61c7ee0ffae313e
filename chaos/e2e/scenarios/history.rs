//! Deletes and corrupts cold-tier files, and moves, kills and wipes their writer, following the runbooks to recover.
//! Afterwards all regions must have the same tables, with every trade exactly once.

use crate::Arguments;
use crate::faults::flip_middle_bit;
use crate::judge::{self, run_case};
use crate::runbook::Runbook;
use crate::verdict::{check, check_invariant};
use crate::world::{LabConfig, World, cold_scope};
use cryptorun_core::types::time::Millis;
use cryptorun_core::types::token::Token;
use cryptorun_lab::demo::stages::scope_of;
use cryptorun_lab::demo::{REGIONS, tiers};
use cryptorun_lab::probe::{OrFail, Result, ensure, wait_for};
use cryptorun_lab::protocol::KillSignal;
use std::path::{Path, PathBuf};
use std::{fs, io};

const NAME: &str = "history";
const RUNBOOK: &str = include_str!("../../../docs/runbooks/lost-history.md");
const IMPORT_RUNBOOK: &str = include_str!("../../../docs/runbooks/import-history.md");
const LOST_COPY_RUNBOOK: &str = include_str!("../../../docs/runbooks/lost-copy.md");
const SYNC_TIMEOUT: Millis = Millis::secs(60);
const FAILOVER_REQUEST_TIMEOUT: Millis = Millis::secs(90);
/// In each round, at most this many files are deleted, this many truncated, and this many corrupted.
const FILES_PER_DAMAGE_KIND: usize = 5;
const IMPORTED_TRADES: u64 = 5_000;

pub async fn run(arguments: &Arguments) -> Result {
    let rounds = if arguments.quick { 2 } else { 20 };
    // Raise `regrant_max`. The writer is killed so often that, with the default limit, granting its lease again would
    // require an approval.
    let config =
        LabConfig { limits: &[("regrant_max", "1000")], cold_tables: true, ..LabConfig::default() };
    let act = async |world: &World| run_in_lab(world, rounds).await;
    run_case(&config, NAME, arguments, act).await
}

async fn run_in_lab(world: &World, rounds: usize) -> Result {
    wait_for_writer(world, REGIONS[0], Token::NONE).await?;
    let book = Runbook::new(world, "import", IMPORT_RUNBOOK).with("SOURCE", "kraken:SOL/USD");
    let book = book.with("FILE", world.write_trades_csv(IMPORTED_TRADES)?);
    book.follow(&["Procedure", "Verification"]).await?;
    let (mut killed, mut damaged) = (Token::NONE, DamageCounts::default());
    for round in 1..=rounds {
        let (home, target) = (REGIONS[(round - 1) % 2], REGIONS[round % 2]);
        wait_for_writer(world, home, killed).await?;
        damaged.damage_region(world, home).await?;
        let name = format!("{NAME} {round}");
        let book = Runbook::new(world, &name, RUNBOOK).with("TARGET", target);
        book.follow(&["Procedure", "Verification"]).await?;
        // Kill the writer, possibly in the middle of a table commit.
        killed = world.baseline().await?.token(&cold_scope());
        world.kill(&format!("worker-{target}"), KillSignal::Kill)?;
    }
    let writer = REGIONS[rounds % 2];
    wait_for_writer(world, writer, killed).await?;
    let DamageCounts { files, log_entries, checkpoints } = damaged;
    let text = format!("{files} files, {log_entries} log entries, {checkpoints} checkpoints");
    check("data files and log entries were damaged", files > 2 && log_entries > 0, text);
    judge::check_cold_tables(world).await;
    wipe_writer(world, writer).await?;
    judge::check_cold_tables(world).await;
    delete_file_everywhere(world).await
}

/// Kills the writer and deletes its data. It restarts with an empty disk after the scope has failed over.
async fn wipe_writer(world: &World, writer: &str) -> Result {
    let process = world.site(writer)?.worker_process_name();
    let before = world.baseline().await?.token(&cold_scope());
    world.lose_disk(&process).await?;
    let request =
        world.wait_for_request(FAILOVER_REQUEST_TIMEOUT, |it| it.scope == cold_scope()).await?;
    let book = Runbook::new(world, NAME, RUNBOOK).with("TARGET", &request.to);
    book.with("PROMOTION", request.id).follow(&["When the writer's disk is gone"]).await?;
    let book = Runbook::new(world, NAME, LOST_COPY_RUNBOOK).with_path("WORKER_DATA", &process);
    book.follow(&["Procedure"]).await?;
    // The lost worker's other scopes also need a writer.
    world.approve_until_healthy(SYNC_TIMEOUT).await?;
    wait_for_writer(world, request.to.as_str(), before).await
}

/// Deletes one file in every region, and checks that it is reported until an operator marks it as lost.
async fn delete_file_everywhere(world: &World) -> Result {
    let tables = tiers::trades_tables(&world.lab, world.ana()).await?;
    let folders: Vec<&Path> = tables.iter().map(|table| Path::new(&table.folder)).collect();
    let first = folders.iter().find(|it| it.is_absolute()).or_fail("there is no table")?;
    let (file, _) = tiers::table_files(first)?.pop().or_fail("there is no file")?;
    let name = file.strip_prefix(first)?.to_owned();
    for folder in &folders {
        world.delete_table_file(&folder.join(&name).to_string_lossy()).await?;
    }
    let output = world.ana().run_cli(&["cold", "backfill"]).await?;
    let name = name.display().to_string();
    let named = output.code == 1 && output.stdout.contains(&name);
    let text = format!("exit {}; {name}", output.code);
    check("a file that is missing in every region is reported", named, text);
    let book = Runbook::new(world, NAME, RUNBOOK).with("FILE", name);
    book.follow(&["When a file is gone everywhere"]).await?;
    check_invariant(tiers::tables_agree(&world.lab, world.ana()).await);
    Ok(())
}

/// Waits until `writer` holds the cold scope with a token higher than `killed`, the token of the killed writer, and
/// every region has a table.
async fn wait_for_writer(world: &World, writer: &str, killed: Token) -> Result {
    let found = wait_for("tables in every region", SYNC_TIMEOUT, async || {
        let status = world.ana().status().await?;
        let scope = scope_of(&status, &cold_scope()).filter(|scope| scope.token > killed);
        let holder = scope.and_then(|scope| scope.holder.clone());
        let tables = tiers::trades_tables(&world.lab, world.ana()).await?;
        let table_count = tables.iter().filter(|table| table.files > 0).count();
        let is_ready =
            holder.is_some_and(|it| it.as_str() == writer) && table_count == REGIONS.len();
        ensure(is_ready, format!("{table_count} tables, expected writer {writer}"))
    });
    found.await
}

/// Counts of the files damaged over all rounds.
#[derive(Default)]
struct DamageCounts {
    files: usize,
    log_entries: usize,
    checkpoints: usize,
}

impl DamageCounts {
    /// Deletes, truncates and corrupts a region's data files, and damages its newest Delta log entry and checkpoint.
    async fn damage_region(&mut self, world: &World, region: &str) -> Result {
        let tables = tiers::trades_tables(&world.lab, world.ana()).await?;
        for table in tables.iter().filter(|table| table.region.as_str() == region) {
            let files = tiers::table_files(Path::new(&table.folder))?;
            for ((file, _), damage) in
                files.iter().take(3 * FILES_PER_DAMAGE_KIND).zip((0..3).cycle())
            {
                match damage {
                    0 => fs::remove_file(file)?,
                    1 => truncate_to_half(file)?,
                    _ => flip_middle_bit(file)?,
                }
                self.files += 1;
            }
            let log = fs::read_dir(Path::new(&table.folder).join("_delta_log"))?;
            let mut log: Vec<PathBuf> =
                log.map(|found| Ok(found?.path())).collect::<io::Result<_>>()?;
            log.sort();
            let named = |ending: &str| {
                let mut newest = log.iter().rev();
                newest.find(|path| path.to_string_lossy().ends_with(ending))
            };
            if let Some(entry) = named(".json") {
                truncate_to_half(entry)?;
                self.log_entries += 1;
            }
            if let Some(checkpoint) = named(".checkpoint.parquet") {
                flip_middle_bit(checkpoint)?;
                self.checkpoints += 1;
            }
        }
        Ok(())
    }
}

fn truncate_to_half(path: &Path) -> io::Result<()> {
    let bytes = fs::read(path)?;
    fs::write(path, &bytes[..bytes.len() / 2])
}
