//! Adds a second worker to each region, which takes over some symbols; the first worker then restarts without them. The
//! handover must need no approval and lose no trade, and readers must find the symbols of both workers.

use crate::Arguments;
use crate::candle_check::{MINUTE_MS, counted_once, minute};
use crate::judge::{self, by_regrant};
use crate::runbook::Runbook;
use crate::verdict::Verdicts;
use crate::world::{Before, Trouble, Wish, World};
use cryptorun_core::model::scope::{ScopeId, Tier};
use cryptorun_core::types::time::{Millis, WallTime};
use cryptorun_core::wire::{CandleRow, Candles, HotStream, SessionStatus};
use cryptorun_lab::demo::layout::{CLUSTER, Lab, REGIONS, Site, TRUST_DOMAIN};
use cryptorun_lab::demo::stages::{scope_of, warm};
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
const TEXT: &str = include_str!("../../../docs/runbooks/add-worker.md");
const JOINS: &str = "second";
const SHARE: &str = "ETH/USD";
const REST: &str = "BTC/USD";
const FREE_FROM: u16 = 50;
const TAKEN_WITHIN: Millis = Millis::secs(90);

fn alts() -> ScopeId {
    ScopeId::new(Tier::Warm, "alts")
}

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    let wish = Wish {
        feeds: true,
        options: Some(|options| options.pairs = 2),
        equip: Some(Rc::new(split)),
        ..Wish::default()
    };
    judge::case(&wish, NAME, arguments, verdicts, case).await
}

async fn case(world: &World, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    let first_minute = minute(SystemClock.wall()) + 1;
    let begins = WallTime(first_minute * MINUTE_MS);
    tokio::time::sleep(begins.since(SystemClock.wall()).to_duration()).await;

    let before = world.before().await?;
    for site in &world.lab.sites {
        join(world, site, verdicts).await?;
    }
    let taken = world.until("the second worker holds warm/alts", TAKEN_WITHIN, async |world| {
        let sessions = sessions(world).await?;
        let holder = sessions.iter().find(|it| it.holds.iter().any(|held| held.scope == alts()));
        match holder {
            Some(holder) if &*holder.session.worker == JOINS => Ok(Some(holder.region.clone())),
            holder => Err(format!("held by {:?}", holder.map(|it| &it.session))),
        }
    });
    let region = taken.await?;
    by_regrant(world, &before, &alts(), verdicts).await?;
    rest_is_untouched(
        world,
        &before,
        &warm(),
        "the takeover does not affect warm/global",
        verdicts,
    )
    .await?;

    let before = world.before().await?;
    for site in &world.lab.sites {
        let name = site.worker_process();
        let path = world.lab.folder.join(format!("{name}.yaml"));
        let text = fs::read_to_string(&path)?;
        let rest = text.lines().filter(|line| !line.starts_with("  warm/alts:"));
        fs::write(path, rest.map(|line| format!("{line}\n")).collect::<String>())?;
        world.lab.supervisor.kill(&name, KillSignal::Term, false)?;
    }
    world
        .until("the first workers' restart without warm/alts", TAKEN_WITHIN, async |world| {
            let sessions = sessions(world).await?;
            let keep = |it: &&SessionStatus| !it.barred && it.scopes.contains(&alts());
            let keep: BTreeSet<&str> =
                sessions.iter().filter(keep).map(|it| &*it.session.worker).collect();
            let held = sessions.iter().any(|it| it.holds.iter().any(|held| held.scope == warm()));
            match held && keep == BTreeSet::from([JOINS]) {
                true => Ok(Some(())),
                false => Err(format!("{keep:?} store warm/alts; warm/global is held: {held}")),
            }
        })
        .await?;
    let what = "the first worker's restart does not affect warm/alts";
    rest_is_untouched(world, &before, &alts(), what, verdicts).await?;

    let last_minute = minute(SystemClock.wall()).max(first_minute);
    for (symbol, group) in [(SHARE, "alts"), (REST, "global")] {
        let read = async |region: &str, count: usize| -> Result<Vec<CandleRow>, String> {
            let count = count.to_string();
            let words = ["warm", "get", "--group", group, "--symbol", symbol, "--region", region];
            let words = [&words[..], &["--limit", &count, "-o", "json"]].concat();
            let said = world.ana().types(&words).await.map_err(|error| error.to_string())?;
            let candles: Candles = serde_json::from_str(&said.out)
                .map_err(|error| format!("{error}: {}{}", said.out, said.err))?;
            Ok(candles.rows)
        };
        counted_once(world, symbol, first_minute..=last_minute, read, verdicts).await?;
    }
    everything_is_found(world, verdicts).await?;
    let section = Runbook::section(NAME, TEXT, "Verification")?;
    section.follow(world, &BTreeMap::new(), verdicts).await?;
    verdicts.note(format!("warm/alts is held in {region}"));
    Ok(())
}

async fn sessions(world: &World) -> Result<Vec<SessionStatus>, String> {
    world.ana().get_at(0, "/v1/sessions").await
}

/// Checks that the scope's token has not changed since `before`.
async fn rest_is_untouched(
    world: &World,
    before: &Before,
    scope: &ScopeId,
    what: &str,
    verdicts: &mut Verdicts,
) -> Result<(), Trouble> {
    let status = world.status().await?;
    let now = scope_of(&status, scope).map(|it| it.token).unwrap_or_default();
    let then = before.token(scope);
    verdicts.check(what, now == then, format!("{scope}: {then}, then {now}"));
    Ok(())
}

/// Checks that one `hot gaps` command lists the symbols of both workers in every region.
async fn everything_is_found(world: &World, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    let said = world.ana().types(&["hot", "gaps", "-o", "json"]).await?;
    let streams: Vec<HotStream> = serde_json::from_str(&said.out)
        .map_err(|error| Trouble::new(format!("{error}: {}{}", said.out, said.err)))?;
    let found: BTreeSet<(&str, &str)> =
        streams.iter().map(|it| (it.region.as_str(), it.symbol.as_str())).collect();
    let all: BTreeSet<(&str, &str)> =
        REGIONS.iter().flat_map(|region| [SHARE, REST].map(|symbol| (*region, symbol))).collect();
    let holds = found == all && streams.len() == all.len() && said.code == 0;
    let text = format!("exit {}, {} of {}", said.code, streams.len(), all.len());
    verdicts.check("the symbols of both workers are listed in every region", holds, text);
    Ok(())
}

/// Splits the symbols into two scopes with one symbol each, and adds the other regions' future second workers as peers.
fn split(lab: &mut Lab) -> Result<(), Trouble> {
    let change = |name: &str, pairs: &[(&str, &str)]| -> Result<(), Trouble> {
        let path = lab.folder.join(format!("{name}.yaml"));
        let mut text = fs::read_to_string(&path)?;
        for (before, after) in pairs {
            if !text.contains(before) {
                return Err(Trouble::new(format!("{name}.yaml has no '{before}'")));
            }
            text = text.replacen(before, after, 1);
        }
        Ok(fs::write(path, text)?)
    };
    let scope =
        "  warm/alts:\n    primary: us-east-1\n    mode: approve\n    people: 2\n  warm/eu:\n";
    change("cluster", &[("  warm/eu:\n", scope)])?;
    let symbols = format!("warm/global: {{ symbols: [{REST}, {SHARE}]");
    let rest = format!("warm/alts: {{ symbols: [{SHARE}] }}\n  warm/global: {{ symbols: [{REST}]");
    for site in &lab.sites {
        let others = lab.sites.iter().filter(|other| other.name != site.name);
        let there = others.map(|other| {
            let [_, data, _] = places(lab, other);
            format!("  {}/{JOINS}: {{ data: \"{data}\" }}\n", other.name)
        });
        let peers = format!("peers:\n{}", there.collect::<String>());
        change(&site.worker_process(), &[(&symbols, &rest), ("peers:\n", &peers)])?;
    }
    Ok(())
}

/// Returns the API, data and health addresses of a region's second worker.
fn places(lab: &Lab, site: &Site) -> [SocketAddr; 3] {
    let at = REGIONS.iter().position(|region| *region == site.name).unwrap_or_default() as u16;
    let port = |which: u16| lab.control.port() + FREE_FROM + 3 * at + which;
    [0, 1, 2].map(|which| SocketAddr::new(site.worker_api.ip(), port(which)))
}

/// Starts a region's second worker. It copies the first worker's configuration, with its own name, data folder and
/// ports, and without `warm/global` and `warm/eu`.
async fn join(world: &World, site: &Site, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    let lab = &world.lab;
    let (first, name) = (site.worker_process(), format!("{JOINS}-{}", site.name));
    let text = fs::read_to_string(lab.folder.join(format!("{first}.yaml")))?;
    let rest = text.lines().filter(|line| {
        let kept = line.trim_start();
        !kept.starts_with("warm/global:") && !kept.starts_with("warm/eu:")
    });
    let mut text: String = rest.map(|line| format!("{line}\n")).collect();
    text = text.replace(&format!("/{first}"), &format!("/{name}"));
    text = text.replace(&format!("/{name}/crl.pem"), &format!("/{first}/crl.pem"));
    let here = [site.worker_api, site.worker_data, site.worker_health];
    for (old, new) in here.into_iter().zip(places(lab, site)) {
        text = text.replace(&old.to_string(), &new.to_string());
    }
    let path = lab.folder.join(format!("{name}.yaml"));
    fs::write(&path, text)?;
    let id = SpiffeId::new(TRUST_DOMAIN, CLUSTER, Class::Worker, site.name, JOINS)?;
    let variables = BTreeMap::from([
        ("AUTHORITY", lab.folder.join("pki").join("authority").display().to_string()),
        ("ID", id.to_string()),
        ("TLS", lab.identity(&name).display().to_string()),
        ("CONFIG", path.display().to_string()),
    ]);
    Runbook::section(NAME, TEXT, "Procedure")?.follow(world, &variables, verdicts).await?;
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
