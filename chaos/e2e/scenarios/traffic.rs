//! Checks that a real HAProxy and a real DNS server route clients to the current holder. Covers switchovers, a balancer
//! that is down during a switchover, and a balancer that restarts and loses its state.

use crate::Arguments;
use crate::judge::run_case;
use crate::runbook::Runbook;
use crate::verdict::{check, skip};
use crate::world::{HEALTH_TIMEOUT, LabConfig, World, is_done};
use cryptorun_core::types::time::Millis;
use cryptorun_lab::demo::REGIONS;
use cryptorun_lab::http;
use cryptorun_lab::probe::{OrFail, Result, ensure, now, since, wait_for};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use tokio::process::{Child, Command};

const NAME: &str = "traffic";
const RUNBOOK: &str = include_str!("../../../docs/runbooks/traffic.md");
const REQUIRED_PROGRAMS: [&str; 6] = ["haproxy", "socat", "knotd", "keymgr", "nsupdate", "dig"];
const DNS_ALIAS: &str = "warm.trading.test";
/// How long clients may take to be routed to a new holder. It allows for one call of the script that updates the load
/// balancer or DNS, and for the polling delay.
const REDIRECT_TIMEOUT: Millis = Millis::secs(5);
/// How long routing may stay wrong after a load balancer outage. It allows for the longest interval before the update
/// script is called again, and for one call.
const DRIVER_RETRY_TIMEOUT: Millis = Millis::secs(70);

pub async fn run(arguments: &Arguments) -> Result {
    let missing: Vec<&str> =
        REQUIRED_PROGRAMS.into_iter().filter(|program| !is_installed(program)).collect();
    if arguments.selects(NAME) && !missing.is_empty() {
        skip(format!("{NAME}: not installed: {}", missing.join(", ")));
        return Ok(());
    }
    run_case(&LabConfig::default(), NAME, arguments, run_in_lab).await
}

fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|folder| folder.join(program).exists())
}

async fn run_in_lab(world: &World) -> Result {
    let mut external = ExternalServers::start(world).await?;
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../config/traffic");
    let book = Runbook::new(world, NAME, RUNBOOK)
        .with_path("FILE", external.folder.join("edited.yaml"))
        .with_path("TRAFFIC", scripts.canonicalize()?)
        .with_path("SOCKET", external.folder.join("haproxy.sock"))
        .with_path("HOLD", external.folder.join("hold"))
        .with_path("KEY", external.folder.join("update.key"))
        .with("DNS", external.dns);
    book.follow(&["Procedure", "Verification"]).await?;
    external.check_routes_to(REGIONS[0], REDIRECT_TIMEOUT).await?;
    book.follow(&["Block moves"]).await?;
    for round in 0..4 {
        let to = REGIONS[(round + 1) % 3];
        switch_over(world, to).await?;
        external.check_routes_to(to, REDIRECT_TIMEOUT).await?;
    }
    // The load balancer is down during the switchover, so after its restart it routes to the wrong region until the
    // script that updates it is retried.
    external.haproxy_process.kill().await?;
    let to = REGIONS[2];
    switch_over(world, to).await?;
    external.haproxy_process = start_haproxy(&external.folder)?;
    external.check_routes_to(to, DRIVER_RETRY_TIMEOUT).await?;
    external.haproxy_process.kill().await?;
    external.haproxy_process = start_haproxy(&external.folder)?;
    external.wait_for_sole_server(to).await
}

async fn switch_over(world: &World, to: &str) -> Result {
    let ended = world.switch_over(to).await?;
    ensure(is_done(&ended), format!("{} to {to}: {:?}", ended.id, ended.state))
}

/// The third-party servers between clients and regions: HAProxy and Knot DNS.
struct ExternalServers {
    folder: PathBuf,
    frontend: SocketAddr,
    dns: SocketAddr,
    haproxy_process: Child,
    _dns_server: Child,
}

impl ExternalServers {
    async fn start(world: &World) -> Result<Self> {
        let folder = world.lab.folder.join("outside");
        for name in ["run", "db"] {
            fs::create_dir_all(folder.join(name))?;
        }
        let (frontend, dns) = (world.lab.spare_address(0), world.lab.spare_address(1));
        fs::write(folder.join("haproxy.cfg"), haproxy_config(world, &folder, frontend))?;
        let key = Command::new("keymgr").args(["-t", "traffic", "hmac-sha256"]).output().await?;
        let key = String::from_utf8_lossy(&key.stdout).into_owned();
        let secret = key.lines().find_map(|line| line.trim().strip_prefix("secret: "));
        let secret = secret.or_fail(format!("keymgr printed no secret: '{key}'"))?;
        fs::write(
            folder.join("update.key"),
            format!("key \"traffic\" {{ algorithm hmac-sha256; secret \"{secret}\"; }};\n"),
        )?;
        fs::write(folder.join("knot.conf"), knot_config(&folder, dns, secret))?;
        fs::write(folder.join("zone"), ZONE)?;
        let dns_server = spawn_quietly("knotd", &["-c".into(), folder.join("knot.conf")])?;
        Ok(Self {
            frontend,
            dns,
            haproxy_process: start_haproxy(&folder)?,
            _dns_server: dns_server,
            folder,
        })
    }

    /// Waits until HAProxy routes a request to the holder, and the DNS alias points to `region`.
    async fn check_routes_to(&self, region: &str, within: Millis) -> Result {
        let begun = now();
        let is_routed = async || {
            let path = "/holder?scope=warm/global";
            let (status, _) = http::get_text(self.frontend, path, HEALTH_TIMEOUT).await?;
            ensure(status == 200, format!("status {status}"))
        };
        wait_for("HAProxy routes to the holder", within, is_routed).await?;
        let balancer = since(begun);
        let wanted = format!("{region}.{DNS_ALIAS}.");
        wait_for("the DNS alias points to the holder", within, async || {
            let output = self.resolve_alias().await?;
            ensure(output == wanted, &output)
        })
        .await?;
        let text = format!("HAProxy after {balancer}, DNS after {}", since(begun));
        check(&format!("clients are routed to {region}"), true, text);
        Ok(())
    }

    /// Waits until HAProxy has put every server except the one for `region` into maintenance mode. Checking one request
    /// would not be enough, because it could reach the right server by chance.
    async fn wait_for_sole_server(&self, region: &str) -> Result {
        let socket = format!("UNIX-CONNECT:{}", self.folder.join("haproxy.sock").display());
        let states = async || {
            let query = format!("echo show servers state warm | socat -t 2 STDIO {socket}");
            let output = Command::new("sh").args(["-c", &query]).output().await?;
            let output = String::from_utf8_lossy(&output.stdout).into_owned();
            let fields = output.lines().map(|line| line.split(' ').collect::<Vec<_>>());
            let open: Vec<&str> = fields
                .filter(|fields| fields.len() > 6 && fields[6] == "0")
                .map(|fields| fields[3])
                .collect();
            ensure(open == [region], open.join(", "))
        };
        wait_for("a single enabled server after a restart", DRIVER_RETRY_TIMEOUT, states).await
    }

    async fn resolve_alias(&self) -> std::io::Result<String> {
        let (server, port) = (format!("@{}", self.dns.ip()), self.dns.port().to_string());
        let args = ["+short", "+time=1", "+tries=1", &server, "-p", &port, DNS_ALIAS, "CNAME"];
        let output = Command::new("dig").args(args).output().await?;
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }
}

fn spawn_quietly(program: &str, args: &[PathBuf]) -> std::io::Result<Child> {
    let mut command = Command::new(program);
    command.args(args).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command.kill_on_drop(true).spawn()
}

fn start_haproxy(folder: &Path) -> std::io::Result<Child> {
    spawn_quietly("haproxy", &["-db".into(), "-f".into(), folder.join("haproxy.cfg")])
}

fn haproxy_config(world: &World, folder: &Path, front: SocketAddr) -> String {
    let socket = folder.join("haproxy.sock");
    let servers = world
        .lab
        .sites
        .iter()
        .map(|site| format!("  server {} {}\n", site.name, site.worker_health));
    format!(
        // The placeholder server `to-come` has no address yet, so HAProxy treats it as being in maintenance too.
        "global\n  stats socket {} mode 600 level admin\ndefaults\n  mode tcp\n  timeout connect 1s\n  \
         timeout client 5s\n  timeout server 5s\nfrontend clients\n  bind {front}\n  default_backend \
         warm\nbackend warm\n  server to-come nowhere.invalid:1 init-addr none\n{}",
        socket.display(),
        servers.collect::<String>()
    )
}

fn knot_config(folder: &Path, at: SocketAddr, secret: &str) -> String {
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
