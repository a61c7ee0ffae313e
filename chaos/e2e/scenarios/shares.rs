//! Adds a second worker to each region, which takes over some symbols; the first worker then restarts without them. The
//! handover must need no promotion and lose no trade, and readers must find the symbols of both workers.

use crate::Arguments;
use crate::candle_check::{check_trades_counted_once, unix_minute, wait_for_next_minute};
use crate::judge::{check_regranted, run_case};
use crate::runbook::{Runbook, spiffe_id};
use crate::verdict::{check, note};
use crate::world::{Baseline, LabConfig, World, replace_in_config};
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::time::Millis;
use cryptorun_core::wire::{CandleRow, Candles, HotStream, SessionStatus};
use cryptorun_lab::demo::stages::{scope_of, warm_scope};
use cryptorun_lab::demo::{Lab, REGIONS, Site};
use cryptorun_lab::probe::{Result, ensure, fail, wait_for};
use cryptorun_lab::protocol::KillSignal;
use cryptorun_platform::clock::{Clock, SystemClock};
use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;

const NAME: &str = "shares";
const RUNBOOK: &str = include_str!("../../../docs/runbooks/add-worker.md");
const SECOND_WORKER: &str = "second";
const MOVED_SYMBOL: &str = "ETH/USD";
const KEPT_SYMBOL: &str = "BTC/USD";
const TAKEOVER_TIMEOUT: Millis = Millis::secs(90);

fn moved_symbol_scope() -> ScopeId {
    ScopeId::new(Tier::Warm, "alts")
}

pub async fn run(arguments: &Arguments) -> Result {
    let config = LabConfig {
        feed_failover: true,
        adjust_options: Some(|options| options.pairs = 2),
        setup: Some(&split_scopes),
        ..LabConfig::default()
    };
    run_case(&config, NAME, arguments, run_in_lab).await
}

async fn run_in_lab(world: &World) -> Result {
    let first_minute = wait_for_next_minute().await;

    let before = world.baseline().await?;
    for site in &world.lab.sites {
        start_second_worker(world, site).await?;
    }
    let taken = wait_for("the second worker holds warm/alts", TAKEOVER_TIMEOUT, async || {
        let sessions = sessions(world).await?;
        let holder = sessions
            .iter()
            .find(|it| it.holds.iter().any(|held| held.scope == moved_symbol_scope()));
        match holder {
            Some(holder) if &*holder.session.worker == SECOND_WORKER => Ok(holder.region.clone()),
            holder => fail(format!("held by {:?}", holder.map(|it| &it.session))),
        }
    });
    let region = taken.await?;
    check_regranted(world, &before, &moved_symbol_scope()).await?;
    let check_name = "the takeover does not affect warm/global";
    check_token_unchanged(world, &before, &warm_scope(), check_name).await?;

    let before = world.baseline().await?;
    for site in &world.lab.sites {
        let name = site.worker_process_name();
        let path = world.lab.config_file(&name);
        let text = fs::read_to_string(&path)?;
        let rest = text.lines().filter(|line| !line.starts_with("  warm/alts:"));
        fs::write(path, rest.map(|line| format!("{line}\n")).collect::<String>())?;
        world.kill(&name, KillSignal::Term)?;
    }
    wait_for("the first workers' restart without warm/alts", TAKEOVER_TIMEOUT, async || {
        let sessions = sessions(world).await?;
        let keep = |it: &&SessionStatus| !it.barred && it.scopes.contains(&moved_symbol_scope());
        let keep: BTreeSet<&str> =
            sessions.iter().filter(keep).map(|it| &*it.session.worker).collect();
        let held = sessions.iter().any(|it| it.holds.iter().any(|held| held.scope == warm_scope()));
        let has_moved = held && keep == BTreeSet::from([SECOND_WORKER]);
        ensure(has_moved, format!("{keep:?} store warm/alts; warm/global is held: {held}"))
    })
    .await?;
    let check_name = "the first worker's restart does not affect warm/alts";
    check_token_unchanged(world, &before, &moved_symbol_scope(), check_name).await?;

    let last_minute = unix_minute(SystemClock.wall()).max(first_minute);
    for (symbol, group) in [(MOVED_SYMBOL, "alts"), (KEPT_SYMBOL, "global")] {
        let read = async |region: &str, count: usize| -> Result<Vec<CandleRow>> {
            let count = count.to_string();
            let args = ["warm", "get", "--group", group, "--symbol", symbol, "--region", region];
            Ok(world.cli_json::<Candles>(&[&args[..], &["--limit", &count]].concat()).await?.rows)
        };
        check_trades_counted_once(world, symbol, first_minute..=last_minute, read).await?;
    }
    check_all_symbols_listed(world).await?;
    Runbook::new(world, NAME, RUNBOOK).follow(&["Verification"]).await?;
    note(format!("warm/alts is held in {region}"));
    Ok(())
}

async fn sessions(world: &World) -> Result<Vec<SessionStatus>> {
    Ok(world.ana().get_from_node(0, "/v1/sessions").await?)
}

/// Checks that the scope's token has not changed since `before`.
async fn check_token_unchanged(
    world: &World,
    before: &Baseline,
    scope: &ScopeId,
    check_name: &str,
) -> Result {
    let status = world.status().await?;
    let now = scope_of(&status, scope).map(|it| it.token).unwrap_or_default();
    let then = before.token(scope);
    check(check_name, now == then, format!("{scope}: {then}, then {now}"));
    Ok(())
}

/// Checks that one `hot gaps` command lists the symbols of both workers in every region.
async fn check_all_symbols_listed(world: &World) -> Result {
    let output = world.ana().run_cli(&["hot", "gaps", "-o", "json"]).await?;
    let streams: Vec<HotStream> =
        serde_json::from_str(&output.stdout).or_else(|error| fail(format!("{error}: {output}")))?;
    let found: BTreeSet<(&str, &str)> =
        streams.iter().map(|it| (it.region.as_str(), it.symbol.as_str())).collect();
    let all: BTreeSet<(&str, &str)> = REGIONS
        .iter()
        .flat_map(|region| [MOVED_SYMBOL, KEPT_SYMBOL].map(|symbol| (*region, symbol)))
        .collect();
    let holds = found == all && streams.len() == all.len() && output.code == 0;
    let text = format!("exit {}, {} of {}", output.code, streams.len(), all.len());
    check("the symbols of both workers are listed in every region", holds, text);
    Ok(())
}

/// Splits the two symbols into two scopes with one symbol each. Also lists the other regions' second workers, which
/// start later, as peers of each worker.
fn split_scopes(lab: &Lab) -> Result {
    let scope =
        "  warm/alts:\n    primary: us-east-1\n    mode: approve\n    people: 2\n  warm/eu:\n";
    replace_in_config(lab, "cluster", "  warm/eu:\n", scope)?;
    let symbols = format!("warm/global: {{ symbols: [{KEPT_SYMBOL}, {MOVED_SYMBOL}]");
    let rest = format!(
        "warm/alts: {{ symbols: [{MOVED_SYMBOL}] }}\n  warm/global: {{ symbols: [{KEPT_SYMBOL}]"
    );
    for site in &lab.sites {
        let there = lab.other_sites(site.name).map(|other| {
            let [_, data, _] = second_worker_addresses(lab, other);
            format!("  {}/{SECOND_WORKER}: {{ data: \"{data}\" }}\n", other.name)
        });
        let peers = format!("peers:\n{}", there.collect::<String>());
        replace_in_config(lab, &site.worker_process_name(), &symbols, &rest)?;
        replace_in_config(lab, &site.worker_process_name(), "peers:\n", &peers)?;
    }
    Ok(())
}

/// Returns the API, data and health addresses of a region's second worker.
fn second_worker_addresses(lab: &Lab, site: &Site) -> [SocketAddr; 3] {
    let at = REGIONS.iter().position(|region| *region == site.name).unwrap_or_default() as u16;
    [0, 1, 2].map(|index| lab.spare_address(3 * at + index))
}

/// Starts a region's second worker. It copies the first worker's configuration, with its own name, data folder and
/// ports, and without `warm/global` and `warm/eu`.
async fn start_second_worker(world: &World, site: &Site) -> Result {
    let lab = &world.lab;
    let (first, name) = (site.worker_process_name(), format!("{SECOND_WORKER}-{}", site.name));
    let text = fs::read_to_string(lab.config_file(&first))?;
    let rest = text.lines().filter(|line| {
        let kept = line.trim_start();
        !kept.starts_with("warm/global:") && !kept.starts_with("warm/eu:")
    });
    let mut text: String = rest.map(|line| format!("{line}\n")).collect();
    text = text.replace(&format!("/{first}"), &format!("/{name}"));
    text = text.replace(&format!("/{name}/crl.pem"), &format!("/{first}/crl.pem"));
    let here = [site.worker_api, site.worker_data, site.worker_health];
    for (old, new) in here.into_iter().zip(second_worker_addresses(lab, site)) {
        text = text.replace(&old.to_string(), &new.to_string());
    }
    fs::write(lab.config_file(&name), text)?;
    let book = Runbook::new(world, NAME, RUNBOOK)
        .with_path("AUTHORITY", "pki/authority")
        .with("ID", spiffe_id(&format!("worker/{}/{SECOND_WORKER}", site.name)))
        .with("WORKER", format!("{}/{SECOND_WORKER}", site.name))
        .with_path("TLS", lab.identity_folder(&name))
        .with_path("CONFIG", lab.config_file(&name));
    book.follow(&["Procedure"]).await?;
    lab.supervisor.start(lab.process_settings(&name, "worker", site)).await?;
    book.follow(&["Admit the worker"]).await
}
