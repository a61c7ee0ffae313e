//! Deletes and corrupts cold-tier files, and moves, kills and wipes their writer, following the runbooks to recover.
//! Afterwards all regions must have the same tables, with every trade exactly once.

use crate::Arguments;
use crate::judge;
use crate::runbook::Runbook;
use crate::verdict::Verdicts;
use crate::world::{LabConfig, ScenarioError, World, cold};
use cryptorun_core::model::promotion::State;
use cryptorun_core::types::time::Millis;
use cryptorun_core::types::token::Token;
use cryptorun_lab::demo::layout::REGIONS;
use cryptorun_lab::demo::stages::scope_of;
use cryptorun_lab::demo::tiers;
use cryptorun_lab::protocol::KillSignal;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

const NAME: &str = "history";
const RUNBOOK: &str = include_str!("../../../docs/runbooks/lost-history.md");
const IMPORT: &str = include_str!("../../../docs/runbooks/import-history.md");
const LOST_COPY: &str = include_str!("../../../docs/runbooks/lost-copy.md");
const SYNC_TIMEOUT: Millis = Millis::secs(60);
const FAILOVER_REQUEST_TIMEOUT: Millis = Millis::secs(90);
/// The maximum number of files per round that get each kind of damage.
const FILES_PER_DAMAGE_KIND: usize = 5;
const IMPORTED_TRADES: u64 = 5_000;

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    let rounds = if arguments.quick { 2 } else { 20 };
    // The writer is killed so often that the default regrant limit would require an approval.
    let config =
        LabConfig { limits: &[("regrant_max", "1000")], tables: true, ..LabConfig::default() };
    let act =
        async |world: &World, verdicts: &mut Verdicts| case_body(world, rounds, verdicts).await;
    judge::run_case(&config, NAME, arguments, verdicts, act).await
}

async fn case_body(
    world: &World,
    rounds: usize,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    wait_for_writer(world, REGIONS[0], Token::NONE).await?;
    let recorded = world.write_trades_csv(IMPORTED_TRADES)?.display().to_string();
    let variables = BTreeMap::from([("FILE", recorded), ("SOURCE", "kraken:SOL/USD".to_owned())]);
    for heading in ["Procedure", "Verification"] {
        let section = Runbook::section("import", IMPORT, heading)?;
        section.follow(world, &variables, verdicts).await?;
    }
    let (mut killed, mut damaged) = (Token::NONE, DamageCounts::default());
    for round in 1..=rounds {
        let (home, target) = (REGIONS[(round - 1) % 2], REGIONS[round % 2]);
        wait_for_writer(world, home, killed).await?;
        damaged.damage_region(world, home).await?;
        let variables =
            BTreeMap::from([("TARGET", target.to_owned()), ("PROMOTION", format!("P-{round}"))]);
        for heading in ["Procedure", "Verification"] {
            let section = Runbook::section(&format!("{NAME} {round}"), RUNBOOK, heading)?;
            section.follow(world, &variables, verdicts).await?;
        }
        // Kill the writer, possibly in the middle of a table commit.
        killed = world.baseline().await?.token(&cold());
        world.lab.supervisor.kill(&format!("worker-{target}"), KillSignal::Kill, false)?;
    }
    let writer = REGIONS[rounds % 2];
    wait_for_writer(world, writer, killed).await?;
    let DamageCounts { files, entries, checkpoints } = damaged;
    let text = format!("{files} files, {entries} log entries, {checkpoints} checkpoints");
    verdicts.check("data files and log entries were damaged", files > 2 && entries > 0, text);
    judge::check_cold_tables(world, verdicts).await;
    wipe_writer(world, writer, verdicts).await?;
    judge::check_cold_tables(world, verdicts).await;
    delete_file_everywhere(world, verdicts).await
}

/// Kills the writer and deletes its data. It restarts with an empty disk after the scope has failed over.
async fn wipe_writer(
    world: &World,
    writer: &str,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let process = world.site(writer)?.worker_process_name();
    let data = world.lab.folder.join(&process);
    let before = world.baseline().await?.token(&cold());
    world.lab.supervisor.kill(&process, KillSignal::Kill, true)?;
    std::fs::remove_dir_all(&data)?;
    let request = world.wait_for(
        "the controller's failover request",
        FAILOVER_REQUEST_TIMEOUT,
        async |world| {
            let all = world.ana().promotions().await?;
            let mut waiting =
                all.into_iter().map(|it| it.promotion).filter(|it| it.scope == cold());
            Ok(waiting.find(|it| it.state == State::Waiting))
        },
    );
    let request = request.await?;
    let target = request.to.to_string();
    let variables =
        BTreeMap::from([("TARGET", target.clone()), ("PROMOTION", request.id.to_string())]);
    let section = Runbook::section(NAME, RUNBOOK, "When the writer's disk is gone")?;
    section.follow(world, &variables, verdicts).await?;
    let variables = BTreeMap::from([("WORKER_DATA", data.display().to_string())]);
    let section = Runbook::section(NAME, LOST_COPY, "Procedure")?;
    section.follow(world, &variables, verdicts).await?;
    recover_other_scopes(world).await?;
    wait_for_writer(world, &target, before).await
}

/// Approves all waiting promotions until the cluster is healthy, so that the lost worker's other scopes get a writer.
async fn recover_other_scopes(world: &World) -> Result<(), ScenarioError> {
    let before = world.baseline().await?;
    let level = world.wait_for("a writer for every scope", SYNC_TIMEOUT, async |world| {
        for request in world.ana().promotions().await? {
            if request.promotion.state == State::Waiting {
                for user in [&world.users.ben, &world.users.eve] {
                    world.approve(user, request.promotion.id).await.map_err(|it| it.to_string())?;
                }
            }
        }
        world.check_healthy(&before).await.map(Some)
    });
    level.await.map(drop)
}

/// Deletes one file in every region, and checks that it is reported until an operator marks it as lost.
async fn delete_file_everywhere(
    world: &World,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let tables = tiers::trades_tables(&world.lab, world.ana()).await.map_err(ScenarioError::new)?;
    let folders: Vec<&Path> = tables.iter().map(|table| Path::new(&table.folder)).collect();
    let first = folders.first().ok_or_else(|| ScenarioError::new("there is no table"))?;
    let (file, _) =
        tiers::table_files(first)?.pop().ok_or_else(|| ScenarioError::new("there is no file"))?;
    let name = file.strip_prefix(first)?.to_owned();
    for folder in &folders {
        std::fs::remove_file(folder.join(&name))?;
    }
    let output = world.ana().run_cli(&["cold", "backfill"]).await?;
    let name = name.display().to_string();
    let named = output.code == 1 && output.stdout.contains(&name);
    let text = format!("exit {}; {name}", output.code);
    verdicts.check("a file that is missing in every region is reported", named, text);
    let variables = BTreeMap::from([("FILE", name)]);
    let section = Runbook::section(NAME, RUNBOOK, "When a file is gone everywhere")?;
    section.follow(world, &variables, verdicts).await?;
    let tables = tiers::tables_agree(&world.lab, world.ana()).await;
    verdicts.check(tables.name, tables.holds, tables.evidence);
    Ok(())
}

/// Waits until `writer` holds the cold scope with a token above `killed`, and every region has a table.
async fn wait_for_writer(world: &World, writer: &str, killed: Token) -> Result<(), ScenarioError> {
    let found = world.wait_for("tables in every region", SYNC_TIMEOUT, async |world| {
        let status = world.ana().status().await?;
        let scope = scope_of(&status, &cold()).filter(|scope| scope.token > killed);
        let holder = scope.and_then(|scope| scope.holder.clone());
        let tables = tiers::trades_tables(&world.lab, world.ana()).await?;
        let table_count = tables.iter().filter(|table| table.files > 0).count();
        let is_ready =
            holder.is_some_and(|it| it.as_str() == writer) && table_count == REGIONS.len();
        if is_ready {
            Ok(Some(()))
        } else {
            Err(format!("{table_count} tables, expected writer {writer}"))
        }
    });
    found.await
}

/// Counts of the files damaged over all rounds.
#[derive(Default)]
struct DamageCounts {
    files: usize,
    entries: usize,
    checkpoints: usize,
}

impl DamageCounts {
    /// Deletes, truncates and corrupts a region's data files, and damages its newest Delta log entry and checkpoint.
    async fn damage_region(&mut self, world: &World, region: &str) -> Result<(), ScenarioError> {
        let tables =
            tiers::trades_tables(&world.lab, world.ana()).await.map_err(ScenarioError::new)?;
        for table in tables.iter().filter(|table| table.region.as_str() == region) {
            let files = tiers::table_files(Path::new(&table.folder))?;
            for ((file, _), how) in files.iter().take(3 * FILES_PER_DAMAGE_KIND).zip((0..3).cycle())
            {
                match how {
                    0 => std::fs::remove_file(file)?,
                    1 => truncate_to_half(file)?,
                    _ => flip_middle_bit(file)?,
                }
                self.files += 1;
            }
            let log = std::fs::read_dir(Path::new(&table.folder).join("_delta_log"))?;
            let mut log: Vec<PathBuf> =
                log.map(|found| Ok(found?.path())).collect::<io::Result<_>>()?;
            log.sort();
            let named = |ending: &str| {
                let mut newest = log.iter().rev();
                newest.find(|path| path.to_string_lossy().ends_with(ending))
            };
            if let Some(entry) = named(".json") {
                truncate_to_half(entry)?;
                self.entries += 1;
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
    let bytes = std::fs::read(path)?;
    std::fs::write(path, &bytes[..bytes.len() / 2])
}

fn flip_middle_bit(path: &Path) -> io::Result<()> {
    let mut bytes = std::fs::read(path)?;
    let middle = bytes.len() / 2;
    if let Some(byte) = bytes.get_mut(middle) {
        *byte ^= 1;
    }
    std::fs::write(path, bytes)
}
