//! Runs `cryptorun start --simulated` in an empty home folder: the first ten minutes, then crashes and restarts.

mod laptop;

use crate::Arguments;
use crate::verdict::{
    begin_case, begin_part, check, check_empty, check_ok, has_case_failed, note, ok_or_fail,
};
use cryptorun_archive::responses::{DataCandle, DataCandles, DataFactors, FactorRow};
use cryptorun_archive::tables::candles::CandleOrigin;
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::HotFeed;
use cryptorun_lab::http;
use cryptorun_lab::ports::reserve_free_block;
use cryptorun_lab::probe::{OrFail, Result, ensure, now, since, wait_for};
use cryptorun_lab::protocol::{ListedCandle, VenueStatus};
use cryptorun_platform::clock::{Clock, SystemClock};
use laptop::{Laptop, Started};
use rustix::process::{Signal, kill_process};
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

/// The number of pairs that `start` follows by default.
const DEFAULT_PAIRS: usize = 200;
const FIRST_ROWS_MAX: Millis = Millis::secs(60);
const ALL_FACTORS_MAX: Millis = Millis::secs(600);
const RECOVERY_TIMEOUT: Millis = Millis::secs(240);
const HTTP_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause between scans, which would otherwise take the processor from the cluster that they time.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// Longer than a lease.
const SLEEP_TIME: Duration = Duration::from_secs(15);
const PORT_COUNT: u16 = 20;
const VENUE_CONTROL_OFFSET: u16 = 17;
const READY: &str = "next, in another terminal: ";

pub async fn run(arguments: &Arguments) -> Result {
    begin_case("start");
    let (port, _reservation) = match arguments.base_port {
        Some(port) => (port, None),
        None => reserve_free_block(2 * PORT_COUNT).map(|(port, held)| (port, Some(held)))?,
    };
    let parent = arguments.data.clone().unwrap_or_else(std::env::temp_dir);
    let home = parent.join(format!("cryptorun start {}", std::process::id()));
    let laptop = Laptop::new(&arguments.program, home)?;
    let pairs = arguments.pairs.unwrap_or(DEFAULT_PAIRS);
    let case = async {
        let started = first_ten_minutes(&laptop, port, pairs).await?;
        let started = restart(&laptop, started, port, pairs).await?;
        survive_faults(&laptop, &started, port).await?;
        change_options(&laptop, started, port + PORT_COUNT, pairs.div_ceil(2)).await
    };
    ok_or_fail("the case completes", case.await);
    match arguments.keep || has_case_failed() {
        true => note(format!("the home folder is kept: {}", laptop.home.display())),
        false => fs::remove_dir_all(&laptop.home)?,
    }
    Ok(())
}

async fn first_ten_minutes(laptop: &Laptop, port: u16, pairs: usize) -> Result<Started> {
    let top = if pairs == DEFAULT_PAIRS { String::new() } else { format!(" --top {pairs}") };
    let (begun, started) = (now(), laptop.start(&format!("--port {port}{top}"))?);
    let next = started.printed(READY, 1).await?;
    check(
        "it names the next command",
        next == "cryptorun warm scan",
        format!("{next}, after {}", since(begun)),
    );

    wait_for("the first rows", ALL_FACTORS_MAX, async || {
        ensure(!scan(laptop).await?.is_empty(), "no row")
    })
    .await?;
    check("the first rows appear within a minute", since(begun) <= FIRST_ROWS_MAX, since(begun));
    let rows = wait_for_factors(laptop, pairs, ALL_FACTORS_MAX).await?;
    let text = format!("{pairs} pairs after {}", since(begun));
    check("every factor is there within ten minutes", since(begun) <= ALL_FACTORS_MAX, text);
    let symbols = rows.iter().map(|row| row.symbol.as_str());
    let unwanted =
        symbols.filter(|it| !it.ends_with("/USD") || ["USDT/USD", "USDC/USD"].contains(it));
    check_empty("only USD pairs, and no stablecoin", unwanted, "none");
    let (table, _) = laptop.run("warm scan", 0).await?;
    check(
        "a bare scan prints a table",
        table.contains("/USD"),
        format!("{} lines", table.lines().count()),
    );

    check_ok(
        "it reports the end of the look-back",
        started.printed("history: fetched for ", 1).await,
    );
    check_console(&started.printed("console: http://", 1).await?).await?;
    check_healthy(laptop, "status and doctor are clean").await;
    let (_, error) = laptop.run("start --simulated", 8).await?;
    let names_first = error.contains(&format!("pid {}", started.pid.as_raw_nonzero()));
    check("a second start is refused", names_first, error.lines().next().unwrap_or_default());
    check_limits(port).await?;
    Ok(started)
}

async fn restart(laptop: &Laptop, started: Started, port: u16, pairs: usize) -> Result<Started> {
    begin_part("start again");
    let recorded = wait_for("a candle from live trades", RECOVERY_TIMEOUT, async || {
        let mut all = candles(laptop).await?;
        all.retain(|it| it.origin == CandleOrigin::Trades);
        ensure(!all.is_empty(), "none").map(|()| all)
    });
    let recorded = recorded.await?;
    let imports = import_ids(laptop).await?;
    let code = started.stop(Signal::INT).await?;
    check("Ctrl-C stops all processes", code == Some(0), format!("exit {code:?}"));

    let (begun, started) = (now(), laptop.start("")?);
    started.printed(READY, 1).await?;
    let (ids, all) = (import_ids(laptop).await?, candles(laptop).await?);
    let lost = recorded.iter().filter(|it| !all.contains(it)).map(|it| format!("{it:?}"));
    check_empty(
        "recorded candles are kept",
        lost,
        format!("{}, after {}", recorded.len(), since(begun)),
    );
    let is_kept = !imports.is_empty() && imports.iter().all(|id| ids.contains(id));
    check("fetched history is kept", is_kept, imports.join(", "));
    wait_for_factors(laptop, pairs, RECOVERY_TIMEOUT).await?;
    check_limits(port).await?;
    Ok(started)
}

async fn survive_faults(laptop: &Laptop, started: &Started, port: u16) -> Result {
    begin_part("start under faults");
    kill_process(*started.children()?.get("worker").or_fail("no worker")?, Signal::KILL)?;
    check_ok(
        "a crashed worker is reported",
        started.printed("warning: the worker ended ", 1).await,
    );
    check_healthy(laptop, "the worker recovers").await;

    let all: Vec<_> = started.children()?.into_values().chain([started.pid]).collect();
    all.iter().try_for_each(|pid| kill_process(*pid, Signal::STOP))?;
    tokio::time::sleep(SLEEP_TIME).await;
    all.iter().try_for_each(|pid| kill_process(*pid, Signal::CONT))?;
    check_ok(
        "candles across the restart, the crash and a sleep equal the venue's",
        compare_with_venue(laptop, port).await,
    );
    check_healthy(laptop, "it recovers from the sleep").await;

    // Certificates of 365 days, as earlier releases issued, are past their half once the lifetime is 800 days.
    let file = laptop.data_folder().join("deploy.yaml");
    let settings = fs::read_to_string(&file)?;
    fs::write(&file, format!("{settings}certificates: {{ lifetime: 365d }}\n"))?;
    let renewal = laptop.command("pki renew").arg(&file).output().await?;
    ensure(renewal.status.success(), format!("{renewal:?}"))?;
    fs::write(&file, format!("{settings}certificates: {{ lifetime: 800d }}\n"))?;
    check_ok("old certificates are renewed", started.printed("renewed ", 1).await);
    check_console(&started.printed("console: http://", 2).await?).await
}

async fn change_options(laptop: &Laptop, started: Started, port: u16, pairs: usize) -> Result {
    begin_part("start with other options");
    check_ok(
        "kill -9 leaves no process",
        started.stop(Signal::KILL).await.map(|_| "all four have ended"),
    );
    // Another cluster's context has become the current one.
    let config = laptop.home.join(".config/cryptorun");
    let other =
        "name: prod\nendpoints: ['127.0.0.1:1']\nca: ca.pem\ncert: cert.pem\nkey: key.pem\n";
    fs::write(config.join("contexts/prod.yaml"), other)?;
    laptop.run("context use prod", 0).await?;

    let started = laptop.start(&format!("--port {port} --top {pairs}"))?;
    let next = started.printed(READY, 1).await?;
    let is_kept = fs::read_to_string(config.join("current-context"))?.trim() == "prod";
    check(
        "another cluster's context stays current",
        is_kept && next.ends_with("--context ana@simulated"),
        next,
    );
    laptop.run("context use ana@simulated", 0).await?;
    let followed = wait_for("the smaller universe", RECOVERY_TIMEOUT, async || {
        let feeds = laptop.json::<Vec<HotFeed>>("hot feeds").await?;
        let count: usize =
            feeds.iter().filter(|it| it.venue == "kraken").map(|it| it.pairs as usize).sum();
        ensure(count == pairs, format!("{count} pairs")).map(|()| format!("{count} pairs"))
    });
    check_ok("a new --top and --port take effect", followed.await);
    check_healthy(laptop, "status and doctor are clean").await;
    let code = started.stop(Signal::TERM).await?;
    check("SIGTERM stops all processes", code == Some(0), format!("exit {code:?}"));
    Ok(())
}

async fn scan(laptop: &Laptop) -> Result<Vec<FactorRow>> {
    tokio::time::sleep(SCAN_INTERVAL).await;
    Ok(laptop.json::<DataFactors>("warm scan --limit 1000").await?.rows)
}

/// Waits until the scan has `pairs` rows without a missing value.
async fn wait_for_factors(laptop: &Laptop, pairs: usize, within: Millis) -> Result<Vec<FactorRow>> {
    wait_for("every factor", within, async || {
        let rows = scan(laptop).await?;
        ensure(rows.len() == pairs, format!("{} of {pairs} rows", rows.len()))?;
        for row in &rows {
            let values = serde_json::to_value(row)?;
            let missing = values.as_object().into_iter().flatten().filter(|(_, it)| it.is_null());
            // Only past rows have `known_at`, and not every pair has a perpetual contract.
            let is_funding =
                |name: &str| name.starts_with("funding") || name.starts_with("open_interest");
            let is_due =
                |name: &&str| *name != "known_at" && (row.funding_venues > 0 || !is_funding(name));
            let missing: Vec<&str> =
                missing.map(|(name, _)| name.as_str()).filter(is_due).collect();
            ensure(missing.is_empty(), format!("{} lacks {}", row.symbol, missing.join(", ")))?;
        }
        Ok(rows)
    })
    .await
}

/// Returns the last hour's complete candles of one pair.
async fn candles(laptop: &Laptop) -> Result<Vec<DataCandle>> {
    tokio::time::sleep(SCAN_INTERVAL).await;
    let all: DataCandles =
        laptop.json("warm get --symbol BTC/USD --interval 1m --since 1h").await?;
    Ok(all.rows.into_iter().filter(|it| it.closed && it.complete).collect())
}

/// Waits for the current minute's candle, and compares the hour before it with the venue's own list.
async fn compare_with_venue(laptop: &Laptop, port: u16) -> Result<String> {
    let last = SystemClock.wall().0 / 60_000 * 60_000;
    let first = last - 50 * 60_000;
    let span = format!("from_us={}&to_us={}", first * 1_000, (last + 60_000) * 1_000);
    let path = format!("/candles?venue=kraken&symbol=BTC/USD&{span}&seconds=60");
    wait_for("equal candles", RECOVERY_TIMEOUT, async || {
        let stored = candles(laptop).await?;
        ensure(stored.iter().any(|it| it.time.0 >= last), "the current minute is not complete")?;
        let listed: Vec<ListedCandle> = http::get(venue_control(port), &path, HTTP_TIMEOUT).await?;
        for truth in &listed {
            let candle = stored.iter().find(|it| it.time.0 * 1_000 == truth.start_us);
            let candle = candle.or_fail(format!("no complete candle for {truth:?}"))?;
            let values = [(&candle.close, &truth.close), (&candle.volume, &truth.volume)];
            let is_equal = values.iter().all(|(a, b)| a.parse::<f64>() == b.parse());
            ensure(is_equal, format!("{candle:?} is not {truth:?}"))?;
        }
        ensure(!listed.is_empty(), "the venue lists no candle")?;
        Ok(format!("{} minutes", listed.len()))
    })
    .await
}

async fn import_ids(laptop: &Laptop) -> Result<Vec<String>> {
    let list = async || Ok(laptop.run("cold imports", 0).await?.0);
    let text = wait_for("the list of imports", RECOVERY_TIMEOUT, list).await?;
    Ok(text.split_whitespace().filter(|it| it.starts_with("I-")).map(str::to_owned).collect())
}

async fn check_healthy(laptop: &Laptop, name: &str) {
    let clean = wait_for("no problem", RECOVERY_TIMEOUT, async || {
        tokio::time::sleep(SCAN_INTERVAL).await;
        laptop.run("status --check", 0).await?;
        let (report, _) = laptop.run("doctor", 0).await?;
        let total = report.lines().find(|line| line.ends_with(" 0 warnings, 0 failed"));
        total.map(str::to_owned).or_fail(&report)
    });
    check_ok(name, clean.await);
}

async fn check_console(address: &str) -> Result {
    let (host, path) = address.split_at(address.find('/').or_fail(address)?);
    let host: SocketAddr = host.parse()?;
    let (status, _) = http::get_text(host, path, HTTP_TIMEOUT).await?;
    check("the printed address opens the scan", path.ends_with("/market"), path);
    check("the console answers on loopback", status == 200 && host.ip().is_loopback(), status);
    Ok(())
}

async fn check_limits(port: u16) -> Result {
    let status: VenueStatus = http::get(venue_control(port), "/status", HTTP_TIMEOUT).await?;
    let exceeded = status.limits_exceeded.iter().map(|(limit, count)| format!("{limit}: {count}"));
    check_empty("no limit of the venue is exceeded", exceeded, format!("{:?}", status.requests));
    Ok(())
}

fn venue_control(base_port: u16) -> SocketAddr {
    ([127, 0, 0, 1], base_port + VENUE_CONTROL_OFFSET).into()
}
