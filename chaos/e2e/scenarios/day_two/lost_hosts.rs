//! Every host loses its disks, and the cluster and its data come back from one region's backup.

use super::RunbookRunner;
use crate::Arguments;
use crate::judge::run_case;
use crate::verdict::Verdicts;
use crate::world::{LabConfig, RECOVERY_TIMEOUT, ScenarioError, World, fetch_page};
use cryptorun_lab::protocol::ProcessState;
use std::collections::BTreeSet;
use std::time::Duration;

const NAME: &str = "lost-hosts";
const RUNBOOK: &str = include_str!("../../../../docs/runbooks/lost-hosts.md");
/// The number of imported trades. No venue has them, so only the backup can restore them.
const IMPORTED_TRADES: u64 = 500;
/// Time between the backup and the loss. Trades from this period must be fetched from the venue again.
const AFTER_BACKUP: Duration = Duration::from_secs(25);

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    let config = LabConfig { tables: true, ..LabConfig::default() };
    run_case(&config, &format!("day-two {NAME}"), arguments, verdicts, async |world, verdicts| {
        let (folder, site) = (&world.lab.folder, world.site("us-east-1")?);
        let book = RunbookRunner::new(NAME, RUNBOOK)
            .with_path(
                "WORKER_CONFIG",
                &folder.join(format!("{}.yaml", site.worker_process_name())),
            )
            .with_path("STATE", &folder.join(site.worker_process_name()).join("cluster.backup"))
            .with_path("FOLDER", &folder.join("vault"));
        std::fs::create_dir(folder.join("vault"))?;
        let file = world.write_trades_csv(IMPORTED_TRADES)?.display().to_string();
        world
            .run_cli(world.ana(), &["cold", "import", &file, "--source", "kraken:SOL/USD"], &[0])
            .await?;
        let saved = export_trades(world).await?;
        book.follow("Back up a region", world, verdicts).await?;
        let metrics =
            fetch_page(site.worker_health, "/metrics").await.map_err(ScenarioError::new)?;
        verdicts.check(
            "the backup's age is exported",
            metrics.contains("cryptorun_backup_age_seconds{"),
            "",
        );
        tokio::time::sleep(AFTER_BACKUP).await;
        let before = without_times(&export_trades(world).await?);

        let processes = world
            .lab
            .sites
            .iter()
            .flat_map(|it| [it.worker_process_name(), it.node_process_name()]);
        for process in processes.clone() {
            world.lose_disk(&process).await?;
        }
        for process in processes {
            world.lab.supervisor.start_again(&process)?;
            world
                .lab
                .supervisor
                .wait_until(&process, |it| it.state == ProcessState::Running)
                .await?;
        }
        book.follow("Procedure", world, verdicts).await?;
        let book =
            book.with("SCOPE", "warm/eu").with("HOME_REGION", "eu-west-1").with("PROMOTION", "P-1");
        book.follow("A scope without a restored copy", world, verdicts).await?;
        book.follow("Verification", world, verdicts).await?;
        let compare = async |world: &World| {
            let after = export_trades(world).await.map_err(|it| it.to_string())?;
            let refetched = without_times(&after);
            let missing: Vec<&String> =
                saved.difference(&after).chain(before.difference(&refetched)).collect();
            match missing.first() {
                None => Ok(Some(())),
                Some(first) => {
                    Err(format!("{} trades are missing or differ: {first}", missing.len()))
                }
            }
        };
        world.wait_for("every trade from before the loss", RECOVERY_TIMEOUT, compare).await?;
        let text = format!("{} trades, {IMPORTED_TRADES} of them imported", before.len());
        verdicts.check(
            "every trade from before the loss is restored",
            before.len() as u64 > IMPORTED_TRADES,
            text,
        );
        Ok(())
    })
    .await
}

/// Returns every stored trade as a line of CSV.
async fn export_trades(world: &World) -> Result<BTreeSet<String>, ScenarioError> {
    let output = world.run_cli(world.ana(), &["cold", "export"], &[0]).await?;
    Ok(output.stdout.lines().skip(1).map(str::to_owned).collect())
}

/// Removes the timestamp columns. Kraken's history rounds times, so they may differ in a refetched trade.
fn without_times(trades: &BTreeSet<String>) -> BTreeSet<String> {
    let others = |line: &String| {
        line.split(',').filter(|it| !it.ends_with('Z')).collect::<Vec<_>>().join(",")
    };
    trades.iter().map(others).collect()
}
