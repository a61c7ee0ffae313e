//! Deletes and corrupts cold-tier files, and moves, kills and wipes their writer, following the runbooks to recover.
//! Afterwards all regions must have the same tables, with every trade exactly once.

use crate::Arguments;
use crate::judge;
use crate::runbook::Runbook;
use crate::verdict::Verdicts;
use crate::world::{Trouble, Wish, World, cold};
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
const TEXT: &str = include_str!("../../../docs/runbooks/lost-history.md");
const IMPORT: &str = include_str!("../../../docs/runbooks/import-history.md");
const LOST_COPY: &str = include_str!("../../../docs/runbooks/lost-copy.md");
const LEVEL_WITHIN: Millis = Millis::secs(60);
const ASKED_WITHIN: Millis = Millis::secs(90);
/// The maximum number of files per round that get each kind of damage.
const DAMAGED: usize = 5;
const RECORDED: u64 = 5_000;

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    let rounds = if arguments.quick { 2 } else { 20 };
    // The writer is killed so often that the default regrant limit would require an approval.
    let wish = Wish { limits: &[("regrant_max", "1000")], tables: true, ..Wish::default() };
    let act = async |world: &World, verdicts: &mut Verdicts| case(world, rounds, verdicts).await;
    judge::case(&wish, NAME, arguments, verdicts, act).await
}

async fn case(world: &World, rounds: usize, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    level(world, REGIONS[0], Token::NONE).await?;
    let recorded = world.recorded_trades(RECORDED)?.display().to_string();
    let variables = BTreeMap::from([("FILE", recorded), ("SOURCE", "kraken:SOL/USD".to_owned())]);
    for heading in ["Procedure", "Verification"] {
        let section = Runbook::section("import", IMPORT, heading)?;
        section.follow(world, &variables, verdicts).await?;
    }
    let (mut killed, mut damaged) = (Token::NONE, Damaged::default());
    for round in 1..=rounds {
        let (home, target) = (REGIONS[(round - 1) % 2], REGIONS[round % 2]);
        level(world, home, killed).await?;
        damaged.add(world, home).await?;
        let variables =
            BTreeMap::from([("TARGET", target.to_owned()), ("PROMOTION", format!("P-{round}"))]);
        for heading in ["Procedure", "Verification"] {
            let section = Runbook::section(&format!("{NAME} {round}"), TEXT, heading)?;
            section.follow(world, &variables, verdicts).await?;
        }
        // Kill the writer, possibly in the middle of a table commit.
        killed = world.before().await?.token(&cold());
        world.lab.supervisor.kill(&format!("worker-{target}"), KillSignal::Kill, false)?;
    }
    let writer = REGIONS[rounds % 2];
    level(world, writer, killed).await?;
    let Damaged { files, entries, checkpoints } = damaged;
    let text = format!("{files} files, {entries} log entries, {checkpoints} checkpoints");
    verdicts.check("data files and log entries were damaged", files > 2 && entries > 0, text);
    judge::history(world, verdicts).await;
    lose_the_disk(world, writer, verdicts).await?;
    judge::history(world, verdicts).await;
    lose_everywhere(world, verdicts).await
}

/// Kills the writer and deletes its data. It restarts with an empty disk after the scope has failed over.
async fn lose_the_disk(
    world: &World,
    writer: &str,
    verdicts: &mut Verdicts,
) -> Result<(), Trouble> {
    let process = world.site(writer)?.worker_process();
    let data = world.lab.folder.join(&process);
    let before = world.before().await?.token(&cold());
    world.lab.supervisor.kill(&process, KillSignal::Kill, true)?;
    std::fs::remove_dir_all(&data)?;
    let asked = world.until("the controller's failover request", ASKED_WITHIN, async |world| {
        let all = world.ana().promotions().await?;
        let mut waiting = all.into_iter().map(|it| it.promotion).filter(|it| it.scope == cold());
        Ok(waiting.find(|it| it.state == State::Waiting))
    });
    let asked = asked.await?;
    let target = asked.to.to_string();
    let variables =
        BTreeMap::from([("TARGET", target.clone()), ("PROMOTION", asked.id.to_string())]);
    let section = Runbook::section(NAME, TEXT, "When the writer's disk is gone")?;
    section.follow(world, &variables, verdicts).await?;
    let variables = BTreeMap::from([("WORKER_DATA", data.display().to_string())]);
    let section = Runbook::section(NAME, LOST_COPY, "Procedure")?;
    section.follow(world, &variables, verdicts).await?;
    others_go_on(world).await?;
    level(world, &target, before).await
}

/// Approves all waiting promotions until the cluster is healthy, so that the lost worker's other scopes get a writer.
async fn others_go_on(world: &World) -> Result<(), Trouble> {
    let before = world.before().await?;
    let level = world.until("a writer for every scope", LEVEL_WITHIN, async |world| {
        for asked in world.ana().promotions().await? {
            if asked.promotion.state == State::Waiting {
                for who in [&world.people.ben, &world.people.eve] {
                    world.approve(who, asked.promotion.id).await.map_err(|it| it.to_string())?;
                }
            }
        }
        world.look(&before).await.map(Some)
    });
    level.await.map(drop)
}

/// Deletes one file in every region, and checks that it is reported until an operator marks it as lost.
async fn lose_everywhere(world: &World, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    let tables = tiers::tables_of_trades(&world.lab, world.ana()).await.map_err(Trouble::new)?;
    let folders: Vec<&Path> = tables.iter().map(|table| Path::new(&table.folder)).collect();
    let first = folders.first().ok_or_else(|| Trouble::new("there is no table"))?;
    let (file, _) = tiers::files(first)?.pop().ok_or_else(|| Trouble::new("there is no file"))?;
    let name = file.strip_prefix(first)?.to_owned();
    for folder in &folders {
        std::fs::remove_file(folder.join(&name))?;
    }
    let said = world.ana().types(&["cold", "backfill"]).await?;
    let name = name.display().to_string();
    let named = said.code == 1 && said.out.contains(&name);
    let text = format!("exit {}; {name}", said.code);
    verdicts.check("a file that is missing in every region is reported", named, text);
    let variables = BTreeMap::from([("FILE", name)]);
    let section = Runbook::section(NAME, TEXT, "When a file is gone everywhere")?;
    section.follow(world, &variables, verdicts).await?;
    let tables = tiers::tables_agree(&world.lab, world.ana()).await;
    verdicts.check(tables.name, tables.holds, tables.evidence);
    Ok(())
}

/// Waits until `writer` holds the cold scope with a token above `killed`, and every region has a table.
async fn level(world: &World, writer: &str, killed: Token) -> Result<(), Trouble> {
    let found = world.until("tables in every region", LEVEL_WITHIN, async |world| {
        let status = world.ana().status().await?;
        let scope = scope_of(&status, &cold()).filter(|scope| scope.token > killed);
        let holder = scope.and_then(|scope| scope.holder.clone());
        let tables = tiers::tables_of_trades(&world.lab, world.ana()).await?;
        let there = tables.iter().filter(|table| table.files > 0).count();
        let is_level = holder.is_some_and(|it| it.as_str() == writer) && there == REGIONS.len();
        if is_level {
            Ok(Some(()))
        } else {
            Err(format!("{there} tables, expected writer {writer}"))
        }
    });
    found.await
}

/// Counts of the files damaged over all rounds.
#[derive(Default)]
struct Damaged {
    files: usize,
    entries: usize,
    checkpoints: usize,
}

impl Damaged {
    /// Deletes, truncates and corrupts a region's data files, and damages its newest Delta log entry and checkpoint.
    async fn add(&mut self, world: &World, region: &str) -> Result<(), Trouble> {
        let tables =
            tiers::tables_of_trades(&world.lab, world.ana()).await.map_err(Trouble::new)?;
        for table in tables.iter().filter(|table| table.region.as_str() == region) {
            let files = tiers::files(Path::new(&table.folder))?;
            for ((file, _), how) in files.iter().take(3 * DAMAGED).zip((0..3).cycle()) {
                match how {
                    0 => std::fs::remove_file(file)?,
                    1 => tear(file)?,
                    _ => bend(file)?,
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
                tear(entry)?;
                self.entries += 1;
            }
            if let Some(checkpoint) = named(".checkpoint.parquet") {
                bend(checkpoint)?;
                self.checkpoints += 1;
            }
        }
        Ok(())
    }
}

fn tear(path: &Path) -> io::Result<()> {
    let bytes = std::fs::read(path)?;
    std::fs::write(path, &bytes[..bytes.len() / 2])
}

fn bend(path: &Path) -> io::Result<()> {
    let mut bytes = std::fs::read(path)?;
    let middle = bytes.len() / 2;
    if let Some(byte) = bytes.get_mut(middle) {
        *byte ^= 1;
    }
    std::fs::write(path, bytes)
}
