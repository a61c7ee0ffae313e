//! Every host loses its disks, and the cluster and its data come back from one region's backup.

use crate::candle_check::wait_for_next_minute;
use crate::runbook::Runbook;
use crate::verdict::check;
use crate::world::{BUCKET_REGION, RECOVERY_TIMEOUT, World, fetch_page};
use cryptorun_lab::probe::{Result, fail, wait_for};
use rusqlite::{Connection, OpenFlags};
use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;
use tokio::time::sleep;

const NAME: &str = "lost-hosts";
const RUNBOOK: &str = include_str!("../../../../docs/runbooks/lost-hosts.md");
const LOST_COPY_RUNBOOK: &str = include_str!("../../../../docs/runbooks/lost-copy.md");
/// The number of imported trades. No venue has them, so only the backup can restore them.
const IMPORTED_TRADES: u64 = 500;
/// Time between the backup and the loss. Trades from this period must be fetched from the venue again.
const AFTER_BACKUP: Duration = Duration::from_secs(25);

pub async fn run(world: &World) -> Result {
    let site = world.site("us-east-1")?;
    let worker = site.worker_process_name();
    let book = Runbook::new(world, NAME, RUNBOOK)
        .with_path("WORKER_CONFIG", world.lab.config_file(&worker))
        .with_path("STATE", format!("{worker}/cluster.backup"))
        .with_path("FOLDER", "vault");
    fs::create_dir(world.lab.folder.join("vault"))?;
    let file = world.write_trades_csv(IMPORTED_TRADES)?;
    world.run_cli(&["cold", "import", &file, "--source", "kraken:SOL/USD"], &[0]).await?;
    let saved = export_trades(world).await?;
    book.follow(&["Back up a region"]).await?;
    let metrics = fetch_page(site.worker_health, "/metrics").await?;
    check("the backup's age is exported", metrics.contains("cryptorun_backup_age_seconds{"), "");
    if world.bucket.is_some() {
        // Only the bucket will have these trades.
        world.run_cli(&["cold", "import", &file, "--source", "kraken:LATE/USD"], &[0]).await?;
    }
    sleep(AFTER_BACKUP).await;
    Runbook::new(world, NAME, RUNBOOK).follow(&["See the state of the backups"]).await?;
    let before = without_times(&export_trades(world).await?);

    let processes =
        world.lab.sites.iter().flat_map(|it| [it.worker_process_name(), it.node_process_name()]);
    for process in processes.clone() {
        world.lose_disk(&process).await?;
    }
    for process in processes {
        world.start_process(&process).await?;
    }
    book.follow(&["By hand"]).await?;
    let book = book.with("SCOPE", "warm/eu").with("HOME_REGION", "eu-west-1");
    book.follow(&["A scope without a restored copy"]).await?;
    if world.bucket.is_some() {
        book.follow(&["Tables that are newer than the backup"]).await?;
    }
    let resident = world.lab.config_file(&world.site("eu-west-1")?.worker_process_name());
    let book = book.with_path("WORKER_CONFIG", resident);
    book.follow(&["Back up a region", "Verification"]).await?;
    let compare = async || {
        let after = export_trades(world).await?;
        let refetched = without_times(&after);
        let missing: Vec<_> =
            saved.difference(&after).chain(before.difference(&refetched)).collect();
        let Some(first) = missing.first() else { return Ok(()) };
        fail(format!("{} trades are missing or differ: {first}", missing.len()))
    };
    wait_for("every trade from before the loss", RECOVERY_TIMEOUT, compare).await?;
    let text = format!("{} trades, {IMPORTED_TRADES} of them imported", before.len());
    let has_live_trades = before.len() as u64 > IMPORTED_TRADES;
    check("every trade from before the loss is restored", has_live_trades, text);
    Ok(())
}

/// The only region of a resident scope loses its worker's disk, and restores it from its own backup.
pub async fn restore_resident_copy(world: &World) -> Result {
    let worker = world.site(BUCKET_REGION)?.worker_process_name();
    let (config, vault) = (world.lab.config_file(&worker), world.lab.folder.join("vault"));
    fs::create_dir(&vault)?;
    // The test's users are in another region, so the API does not give them these candles.
    let store = world.lab.folder.join(&worker).join("warm-eu/candles.sqlite");
    let first_candle = async || -> Result<i64> {
        let read = Connection::open_with_flags(&store, OpenFlags::SQLITE_OPEN_READ_ONLY)
            .and_then(|it| it.query_row("SELECT min(open_us) FROM candle", [], |row| row.get(0)));
        read.or_else(fail)
    };
    let first = wait_for("a resident candle", RECOVERY_TIMEOUT, &first_candle).await?;
    let [config_path, vault_path] = [&config, &vault].map(|it| it.display().to_string());
    world
        .run_cli(&["backup", "create", "--config", &config_path, "--to", &vault_path], &[0])
        .await?;
    // Without its backup, the scope would begin with a later minute.
    wait_for_next_minute().await;
    world.lose_disk(&worker).await?;
    world.start_process(&worker).await?;
    let book =
        Runbook::new(world, "lost-copy", LOST_COPY_RUNBOOK).with_path("WORKER_CONFIG", config);
    book.with_path("FOLDER", vault).follow(&["Restore a resident scope"]).await?;
    let book = Runbook::new(world, NAME, RUNBOOK)
        .with("SCOPE", "warm/eu")
        .with("HOME_REGION", BUCKET_REGION);
    book.follow(&["A scope without a restored copy", "Verification"]).await?;
    let restored = first_candle().await?;
    check("the first candle is back", restored == first, format!("{restored}, and {first} before"));
    Ok(())
}

/// Returns every stored trade as a line of CSV.
async fn export_trades(world: &World) -> Result<BTreeSet<String>> {
    let output = world.run_cli(&["cold", "export"], &[0]).await?;
    Ok(output.stdout.lines().skip(1).map(str::to_owned).collect())
}

/// Removes the timestamp columns. Kraken's history rounds times, so they may differ in a refetched trade.
fn without_times(trades: &BTreeSet<String>) -> BTreeSet<String> {
    let others = |line: &String| {
        line.split(',').filter(|it| !it.ends_with('Z')).collect::<Vec<_>>().join(",")
    };
    trades.iter().map(others).collect()
}
