//! Checks that a real HAProxy and a real DNS server route clients to the current holder. Covers switchovers, a balancer
//! that is down during a switchover, and a balancer that restarts and loses its state.

use crate::Arguments;
use crate::judge;
use crate::runbook::Runbook;
use crate::verdict::Verdicts;
use crate::world::{Trouble, Wish, World, now, page, since};
use cryptorun_core::model::promotion::{Outcome, State};
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::layout::REGIONS;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use tokio::process::{Child, Command};

const NAME: &str = "traffic";
const TEXT: &str = include_str!("../../../docs/runbooks/traffic.md");
const NEEDS: [&str; 6] = ["haproxy", "socat", "knotd", "keymgr", "nsupdate", "dig"];
const ALIAS: &str = "warm.trading.test";
const ENDS_WITHIN: Millis = Millis::secs(60);
/// Covers one call of a traffic driver and the polling delay.
const FOLLOWS_WITHIN: Millis = Millis::secs(5);
/// Covers a traffic driver's longest retry or refresh interval, and one call.
const MENDED_WITHIN: Millis = Millis::secs(70);

pub async fn run(arguments: &Arguments, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    let lacking: Vec<&str> = NEEDS.into_iter().filter(|program| !is_there(program)).collect();
    if arguments.wants(NAME) && !lacking.is_empty() {
        crate::verdict::skip(format!("{NAME}: not installed: {}", lacking.join(", ")));
        return Ok(());
    }
    let act = async |world: &World, verdicts: &mut Verdicts| case(world, verdicts).await;
    judge::case(&Wish::default(), NAME, arguments, verdicts, act).await
}

fn is_there(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|folder| folder.join(program).exists())
}

async fn case(world: &World, verdicts: &mut Verdicts) -> Result<(), Trouble> {
    let mut outside = Outside::start(world).await?;
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../config/traffic");
    let path = |path: &Path| path.display().to_string();
    let variables = BTreeMap::from([
        ("FILE", path(&outside.folder.join("edited.yaml"))),
        ("TRAFFIC", path(&scripts.canonicalize()?)),
        ("SOCKET", path(&outside.folder.join("haproxy.sock"))),
        ("HOLD", path(&outside.folder.join("hold"))),
        ("KEY", path(&outside.folder.join("update.key"))),
        ("DNS", outside.dns.to_string()),
        ("RULE", "R-1".to_owned()),
    ]);
    for heading in ["Procedure", "Verification"] {
        Runbook::section(NAME, TEXT, heading)?.follow(world, &variables, verdicts).await?;
    }
    outside.leads_to(REGIONS[0], FOLLOWS_WITHIN, world, verdicts).await?;
    let kept = Runbook::section(NAME, TEXT, "Block moves")?;
    kept.follow(world, &variables, verdicts).await?;
    for round in 0..4 {
        let to = REGIONS[(round + 1) % 3];
        moved(world, to).await?;
        outside.leads_to(to, FOLLOWS_WITHIN, world, verdicts).await?;
    }
    // The balancer is down during the move, so after its restart it routes wrongly until the driver retries.
    outside.balancer.kill().await?;
    let to = REGIONS[2];
    moved(world, to).await?;
    outside.balancer = balancer(&outside.folder)?;
    outside.leads_to(to, MENDED_WITHIN, world, verdicts).await?;
    outside.balancer.kill().await?;
    outside.balancer = balancer(&outside.folder)?;
    outside.alone(to, world).await
}

async fn moved(world: &World, to: &str) -> Result<(), Trouble> {
    let id = world.ask_switchover(to).await?;
    world.approve(&world.people.ben, id).await?;
    let state = world.ended(id, ENDS_WITHIN).await?.promotion.state;
    match state == State::Ended(Outcome::Done) {
        true => Ok(()),
        false => Err(Trouble::new(format!("{id} to {to}: {state:?}"))),
    }
}

/// The third-party servers between clients and regions: HAProxy and Knot DNS.
struct Outside {
    folder: PathBuf,
    front: SocketAddr,
    dns: SocketAddr,
    balancer: Child,
    _names: Child,
}

impl Outside {
    async fn start(world: &World) -> Result<Self, Trouble> {
        let folder = world.lab.folder.join("outside");
        for name in ["run", "db"] {
            std::fs::create_dir_all(folder.join(name))?;
        }
        let local = |port| SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port);
        // Use ports at the end of the lab's block, which the lab leaves free.
        let (front, dns) =
            (local(world.options.base_port + 62), local(world.options.base_port + 63));
        std::fs::write(folder.join("haproxy.cfg"), haproxy(world, &folder, front))?;
        let key = Command::new("keymgr").args(["-t", "traffic", "hmac-sha256"]).output().await?;
        let key = String::from_utf8_lossy(&key.stdout).into_owned();
        let secret = key.lines().find_map(|line| line.trim().strip_prefix("secret: "));
        let secret =
            secret.ok_or_else(|| Trouble::new(format!("keymgr printed no secret: '{key}'")))?;
        std::fs::write(
            folder.join("update.key"),
            format!("key \"traffic\" {{ algorithm hmac-sha256; secret \"{secret}\"; }};\n"),
        )?;
        std::fs::write(folder.join("knot.conf"), knot(&folder, dns, secret))?;
        std::fs::write(folder.join("zone"), ZONE)?;
        let names = child("knotd", &["-c".into(), folder.join("knot.conf")])?;
        Ok(Self { front, dns, balancer: balancer(&folder)?, _names: names, folder })
    }

    /// Waits until HAProxy routes a request to the holder, and the DNS alias points to `region`.
    async fn leads_to(
        &self,
        region: &str,
        within: Millis,
        world: &World,
        verdicts: &mut Verdicts,
    ) -> Result<(), Trouble> {
        let begun = now();
        world
            .until("HAProxy routes to the holder", within, async |_| {
                let said = page(self.front, "/holder?scope=warm/global").await?;
                let head = said.lines().next().unwrap_or_default().to_owned();
                head.contains(" 200 ").then_some(Some(())).ok_or(head)
            })
            .await?;
        let balancer = since(begun);
        let wanted = format!("{region}.{ALIAS}.");
        world
            .until("the DNS alias points to the holder", within, async |_| {
                let said = self.asked().await.map_err(|error| error.to_string())?;
                (said == wanted).then_some(Some(())).ok_or(said)
            })
            .await?;
        let text = format!("HAProxy after {balancer}, DNS after {}", since(begun));
        verdicts.check(&format!("clients are routed to {region}"), true, text);
        Ok(())
    }

    /// Waits until HAProxy has every server except `region` in maintenance. A single successful request could be luck.
    async fn alone(&self, region: &str, world: &World) -> Result<(), Trouble> {
        let socket = format!("UNIX-CONNECT:{}", self.folder.join("haproxy.sock").display());
        let states = async |_: &World| {
            let ask = format!("echo show servers state warm | socat -t 2 STDIO {socket}");
            let said = Command::new("sh").args(["-c", &ask]).output().await;
            let said = said.map_err(|error| error.to_string())?;
            let said = String::from_utf8_lossy(&said.stdout).into_owned();
            let fields = said.lines().map(|line| line.split(' ').collect::<Vec<_>>());
            let open: Vec<&str> = fields
                .filter(|fields| fields.len() > 6 && fields[6] == "0")
                .map(|fields| fields[3])
                .collect();
            (open == [region]).then_some(Some(())).ok_or_else(|| open.join(", "))
        };
        world.until("a single enabled server after a restart", MENDED_WITHIN, states).await
    }

    async fn asked(&self) -> std::io::Result<String> {
        let (server, port) = (format!("@{}", self.dns.ip()), self.dns.port().to_string());
        let words = ["+short", "+time=1", "+tries=1", &server, "-p", &port, ALIAS, "CNAME"];
        let said = Command::new("dig").args(words).output().await?;
        Ok(String::from_utf8_lossy(&said.stdout).trim().to_owned())
    }
}

fn child(program: &str, args: &[PathBuf]) -> std::io::Result<Child> {
    let mut command = Command::new(program);
    command.args(args).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command.kill_on_drop(true).spawn()
}

fn balancer(folder: &Path) -> std::io::Result<Child> {
    child("haproxy", &["-db".into(), "-f".into(), folder.join("haproxy.cfg")])
}

fn haproxy(world: &World, folder: &Path, front: SocketAddr) -> String {
    let socket = folder.join("haproxy.sock");
    let servers = world
        .lab
        .sites
        .iter()
        .map(|site| format!("  server {} {}\n", site.name, site.worker_health));
    format!(
        // The extra server has no address yet, which HAProxy also treats as maintenance.
        "global\n  stats socket {} mode 600 level admin\ndefaults\n  mode tcp\n  timeout connect 1s\n  \
         timeout client 5s\n  timeout server 5s\nfrontend clients\n  bind {front}\n  default_backend \
         warm\nbackend warm\n  server to-come nowhere.invalid:1 init-addr none\n{}",
        socket.display(),
        servers.collect::<String>()
    )
}

fn knot(folder: &Path, at: SocketAddr, secret: &str) -> String {
    let folder = folder.display();
    format!(
        "server:\n  listen: {}@{}\n  rundir: {folder}/run\ndatabase:\n  storage: {folder}/db\nkey:\n  - id: \
         traffic\n    algorithm: hmac-sha256\n    secret: {secret}\nacl:\n  - id: update\n    key: traffic\n    \
         action: update\nzone:\n  - domain: trading.test\n    storage: {folder}\n    file: zone\n    acl: \
         update\n    zonefile-sync: -1\n    journal-content: all\n",
        at.ip(),
        at.port()
    )
}

const ZONE: &str = "\
$ORIGIN trading.test.
$TTL 5
@ SOA ns hostmaster 1 60 60 600 5
@ NS ns
ns A 127.0.0.1
us-east-1.warm A 127.0.0.1
us-west-2.warm A 127.0.0.2
eu-west-1.warm A 127.0.0.3
";
