//! Adds a second worker to each region, which takes over some symbols; the first worker then restarts without them. The
//! handover must need no approval and lose no trade, and readers must find the symbols of both workers.

use crate::Arguments;
use crate::candle_check::{MINUTE_MS, check_trades_counted_once, minute};
use crate::judge::{self, check_regranted};
use crate::runbook::Runbook;
use crate::verdict::Verdicts;
use crate::world::{Baseline, LabConfig, ScenarioError, World};
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::wire::{CandleRow, Candles, HotStream, SessionStatus};
use cryptorun_lab::demo::layout::{CLUSTER, Lab, REGIONS, Site, TRUST_DOMAIN};
use cryptorun_lab::demo::stages::{scope_of, warm_scope};
use cryptorun_lab::protocol::{Addresses, KillSignal};
use cryptorun_lab::supervisor::ChildSettings;
use cryptorun_platform::clock::{Clock, SystemClock};
use cryptorun_platform::identity::{Class, SpiffeId};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

const NAME: &str = "shares";
const RUNBOOK: &str = include_str!("../../../docs/runbooks/add-worker.md");
const SECOND_WORKER: &str = "second";
const MOVED_SYMBOL: &str = "ETH/USD";
const KEPT_SYMBOL: &str = "BTC/USD";
const FIRST_FREE_PORT_OFFSET: u16 = 50;
const TAKEOVER_TIMEOUT: Millis = Millis::secs(90);

fn alts_scope() -> ScopeId {
    ScopeId::new(Tier::Warm, "alts")
}

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    let config = LabConfig {
        feeds: true,
        options: Some(|options| options.pairs = 2),
        setup: Some(Rc::new(split_scopes)),
        ..LabConfig::default()
    };
    judge::run_case(&config, NAME, arguments, verdicts, case_body).await
}

async fn case_body(world: &World, verdicts: &mut Verdicts) -> Result<(), ScenarioError> {
    let first_minute = minute(SystemClock.wall()) + 1;
    let begins = WallTime(first_minute * MINUTE_MS);
    tokio::time::sleep(begins.since(SystemClock.wall()).to_duration()).await;

    let before = world.baseline().await?;
    for site in &world.lab.sites {
        start_second_worker(world, site, verdicts).await?;
    }
    let taken =
        world.wait_for("the second worker holds warm/alts", TAKEOVER_TIMEOUT, async |world| {
            let sessions = sessions(world).await?;
            let holder =
                sessions.iter().find(|it| it.holds.iter().any(|held| held.scope == alts_scope()));
            match holder {
                Some(holder) if &*holder.session.worker == SECOND_WORKER => {
                    Ok(Some(holder.region.clone()))
                }
                holder => Err(format!("held by {:?}", holder.map(|it| &it.session))),
            }
        });
    let region = taken.await?;
    check_regranted(world, &before, &alts_scope(), verdicts).await?;
    check_token_unchanged(
        world,
        &before,
        &warm_scope(),
        "the takeover does not affect warm/global",
        verdicts,
    )
    .await?;

    let before = world.baseline().await?;
    for site in &world.lab.sites {
        let name = site.worker_process_name();
        let path = world.lab.folder.join(format!("{name}.yaml"));
        let text = fs::read_to_string(&path)?;
        let rest = text.lines().filter(|line| !line.starts_with("  warm/alts:"));
        fs::write(path, rest.map(|line| format!("{line}\n")).collect::<String>())?;
        world.lab.supervisor.kill(&name, KillSignal::Term, false)?;
    }
    world
        .wait_for("the first workers' restart without warm/alts", TAKEOVER_TIMEOUT, async |world| {
            let sessions = sessions(world).await?;
            let keep = |it: &&SessionStatus| !it.barred && it.scopes.contains(&alts_scope());
            let keep: BTreeSet<&str> =
                sessions.iter().filter(keep).map(|it| &*it.session.worker).collect();
            let held =
                sessions.iter().any(|it| it.holds.iter().any(|held| held.scope == warm_scope()));
            match held && keep == BTreeSet::from([SECOND_WORKER]) {
                true => Ok(Some(())),
                false => Err(format!("{keep:?} store warm/alts; warm/global is held: {held}")),
            }
        })
        .await?;
    let check_name = "the first worker's restart does not affect warm/alts";
    check_token_unchanged(world, &before, &alts_scope(), check_name, verdicts).await?;

    let last_minute = minute(SystemClock.wall()).max(first_minute);
    for (symbol, group) in [(MOVED_SYMBOL, "alts"), (KEPT_SYMBOL, "global")] {
        let read = async |region: &str, count: usize| -> Result<Vec<CandleRow>, String> {
            let count = count.to_string();
            let args = ["warm", "get", "--group", group, "--symbol", symbol, "--region", region];
            let args = [&args[..], &["--limit", &count, "-o", "json"]].concat();
            let output = world.ana().run_cli(&args).await.map_err(|error| error.to_string())?;
            let candles: Candles = serde_json::from_str(&output.stdout)
                .map_err(|error| format!("{error}: {}{}", output.stdout, output.stderr))?;
            Ok(candles.rows)
        };
        check_trades_counted_once(world, symbol, first_minute..=last_minute, read, verdicts)
            .await?;
    }
    check_all_symbols_listed(world, verdicts).await?;
    let section = Runbook::section(NAME, RUNBOOK, "Verification")?;
    section.follow(world, &BTreeMap::new(), verdicts).await?;
    verdicts.note(format!("warm/alts is held in {region}"));
    Ok(())
}

async fn sessions(world: &World) -> Result<Vec<SessionStatus>, String> {
    world.ana().get_from_node(0, "/v1/sessions").await
}

/// Checks that the scope's token has not changed since `before`.
async fn check_token_unchanged(
    world: &World,
    before: &Baseline,
    scope: &ScopeId,
    check_name: &str,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let status = world.status().await?;
    let now = scope_of(&status, scope).map(|it| it.token).unwrap_or_default();
    let then = before.token(scope);
    verdicts.check(check_name, now == then, format!("{scope}: {then}, then {now}"));
    Ok(())
}

/// Checks that one `hot gaps` command lists the symbols of both workers in every region.
async fn check_all_symbols_listed(
    world: &World,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let output = world.ana().run_cli(&["hot", "gaps", "-o", "json"]).await?;
    let streams: Vec<HotStream> = serde_json::from_str(&output.stdout).map_err(|error| {
        ScenarioError::new(format!("{error}: {}{}", output.stdout, output.stderr))
    })?;
    let found: BTreeSet<(&str, &str)> =
        streams.iter().map(|it| (it.region.as_str(), it.symbol.as_str())).collect();
    let all: BTreeSet<(&str, &str)> = REGIONS
        .iter()
        .flat_map(|region| [MOVED_SYMBOL, KEPT_SYMBOL].map(|symbol| (*region, symbol)))
        .collect();
    let holds = found == all && streams.len() == all.len() && output.code == 0;
    let text = format!("exit {}, {} of {}", output.code, streams.len(), all.len());
    verdicts.check("the symbols of both workers are listed in every region", holds, text);
    Ok(())
}

/// Splits the symbols into two scopes with one symbol each, and adds the other regions' future second workers as peers.
fn split_scopes(lab: &mut Lab) -> Result<(), ScenarioError> {
    let change = |name: &str, pairs: &[(&str, &str)]| -> Result<(), ScenarioError> {
        let path = lab.folder.join(format!("{name}.yaml"));
        let mut text = fs::read_to_string(&path)?;
        for (before, after) in pairs {
            if !text.contains(before) {
                return Err(ScenarioError::new(format!("{name}.yaml has no '{before}'")));
            }
            text = text.replacen(before, after, 1);
        }
        Ok(fs::write(path, text)?)
    };
    let scope =
        "  warm/alts:\n    primary: us-east-1\n    mode: approve\n    people: 2\n  warm/eu:\n";
    change("cluster", &[("  warm/eu:\n", scope)])?;
    let symbols = format!("warm/global: {{ symbols: [{KEPT_SYMBOL}, {MOVED_SYMBOL}]");
    let rest = format!(
        "warm/alts: {{ symbols: [{MOVED_SYMBOL}] }}\n  warm/global: {{ symbols: [{KEPT_SYMBOL}]"
    );
    for site in &lab.sites {
        let others = lab.sites.iter().filter(|other| other.name != site.name);
        let there = others.map(|other| {
            let [_, data, _] = second_worker_addresses(lab, other);
            format!("  {}/{SECOND_WORKER}: {{ data: \"{data}\" }}\n", other.name)
        });
        let peers = format!("peers:\n{}", there.collect::<String>());
        change(&site.worker_process_name(), &[(&symbols, &rest), ("peers:\n", &peers)])?;
    }
    Ok(())
}

/// Returns the API, data and health addresses of a region's second worker.
fn second_worker_addresses(lab: &Lab, site: &Site) -> [SocketAddr; 3] {
    let at = REGIONS.iter().position(|region| *region == site.name).unwrap_or_default() as u16;
    let port = |which: u16| lab.control.port() + FIRST_FREE_PORT_OFFSET + 3 * at + which;
    [0, 1, 2].map(|which| SocketAddr::new(site.worker_api.ip(), port(which)))
}

/// Starts a region's second worker. It copies the first worker's configuration, with its own name, data folder and
/// ports, and without `warm/global` and `warm/eu`.
async fn start_second_worker(
    world: &World,
    site: &Site,
    verdicts: &mut Verdicts,
) -> Result<(), ScenarioError> {
    let lab = &world.lab;
    let (first, name) = (site.worker_process_name(), format!("{SECOND_WORKER}-{}", site.name));
    let text = fs::read_to_string(lab.folder.join(format!("{first}.yaml")))?;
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
    let path = lab.folder.join(format!("{name}.yaml"));
    fs::write(&path, text)?;
    let id = SpiffeId::new(TRUST_DOMAIN, CLUSTER, Class::Worker, site.name, SECOND_WORKER)?;
    let variables = BTreeMap::from([
        ("AUTHORITY", lab.folder.join("pki").join("authority").display().to_string()),
        ("ID", id.to_string()),
        ("TLS", lab.identity_folder(&name).display().to_string()),
        ("CONFIG", path.display().to_string()),
    ]);
    Runbook::section(NAME, RUNBOOK, "Procedure")?.follow(world, &variables, verdicts).await?;
    let worker = ChildSettings {
        name,
        role: "worker".to_owned(),
        region: Some(site.name.to_owned()),
        program: lab.program.clone(),
        args: vec!["worker".into(), "--config".into(), path.display().to_string()],
        env: Vec::new(),
        addresses: Addresses::new(),
        restart: true,
        stop_order: 0,
        grace: Duration::from_secs(10),
    };
    Ok(lab.supervisor.start(worker).await?)
}
