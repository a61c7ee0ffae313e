//! Parses `node.yaml`: one host's identity, paths, listeners and peer addresses.

use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::Profile;
use cryptorun_platform::settings::{Field, Reader, SettingsError, SettingsProblems};
use cryptorun_platform::tls::TlsFiles;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// The validated contents of `node.yaml`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeSettings {
    /// This node's Raft id. A wiped node must rejoin under a new id.
    pub node: u64,
    /// This node's region, which must match its certificate.
    pub region: RegionName,
    /// The cluster's timing profile, repeated here because elections need it before the log is readable.
    pub profile: Profile,
    pub data: PathBuf,
    pub tls: TlsFiles,
    pub listen: NodeListeners,
    /// The other nodes. Behind a relay, their addresses differ from those in `cluster.yaml`.
    pub peers: Vec<PeerSettings>,
    /// The log filter, such as `info` or `info,cryptorun_raft=debug`.
    pub log: String,
    /// Whether to log JSON instead of text.
    pub log_json: bool,
    /// Maximum disk space for the recorded history.
    pub history_bytes_max: u64,
    /// The API rate limit per identity.
    pub requests_per_second: u32,
    /// The files and folders that `command` drivers may run on this host.
    pub programs: Vec<PathBuf>,
    /// A program and its arguments that correct this host's wall clock. If empty, an operator must correct it.
    pub set_clock: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeListeners {
    /// Admin API, mutual TLS.
    pub api: SocketAddr,
    /// Raft and calls between nodes, mutual TLS.
    pub raft: SocketAddr,
    /// Health and metrics, plain HTTP.
    pub health: SocketAddr,
}

/// Another node's entry in `node.yaml`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerSettings {
    pub node: u64,
    pub region: RegionName,
    /// The peer's Raft address as reached from this host, as `host:port`.
    pub raft: String,
    /// The peer's client-facing API address as `host:port`, used in redirects.
    pub api: String,
    /// Whether `raft` is a relay and the only route to any node in the peer's region.
    pub relay: bool,
}

/// The default size limit of the history. It is enough for 90 days: three regions record about 40 MB a day.
const HISTORY_BYTES_MAX: u64 = 4 << 30;
/// The default API rate limit per identity. A worker renews its session at most twice a second, so the remaining
/// allowance is for scripts.
const REQUESTS_PER_SECOND: u32 = 200;
/// The default folder for driver programs, which only the host's administrator can write to.
const DEFAULT_PROGRAMS_DIR: &str = "/etc/cryptorun";

/// Reads and validates `node.yaml`. The error lists every problem in the file.
pub fn read_node(path: &Path) -> Result<NodeSettings, SettingsError> {
    Ok(node_of(Reader::open(path)?, path)?)
}

/// Validates an open `node.yaml`. Relative paths are resolved against the folder of `path`.
pub fn node_of(file: Reader, path: &Path) -> Result<NodeSettings, SettingsProblems> {
    let base = path.parent().unwrap_or(Path::new("")).to_owned();
    file.build(|r| node(r, &base))
}

/// Parses and validates the text of a `node.yaml`, leaving relative paths unchanged.
pub fn read_node_text(file: &str, text: &str) -> Result<NodeSettings, SettingsProblems> {
    Reader::parse(file, text)?.build(|r| node(r, Path::new("")))
}

/// Reads the settings, resolving relative paths against `base`.
fn node(r: &Reader, base: &Path) -> Option<NodeSettings> {
    let from_base = |path: Option<PathBuf>| path.map(|path| base.join(path));
    let not_zero = |id: &u64| (*id == 0).then(|| "must be at least 1".to_owned());
    let node = r.integer("node").example("1").check(not_zero).required();
    let region = region_field(r, "region").required();
    let profile = r.parsed::<Profile>("profile").example("wan").default(Profile::Wan);
    let data = from_base(r.path("data").example("/var/lib/cryptorun").required());

    let tls = r.map("tls");
    tls.reject_empty("crl", "revoked certificates would be accepted");
    let tls_read = (
        from_base(tls.path("cert").example("node.pem").required()),
        from_base(tls.path("key").example("node-key.pem").required()),
        from_base(tls.path("ca").example("ca.pem").required()),
        from_base(tls.path("crl").example("revoked.pem").optional()),
    );

    let listen = r.map("listen");
    // Loopback by default, because the health port uses plain HTTP.
    let address = |key: &str, port: u16| {
        let default = SocketAddr::from(([127, 0, 0, 1], port));
        listen.listen(key).example(&default.to_string()).default(default)
    };
    let listen_read = NodeListeners {
        api: address("api", 7400),
        raft: address("raft", 7401),
        health: address("health", 7402),
    };
    let mut seen = vec![("api", listen_read.api)];
    for (key, address) in [("raft", listen_read.raft), ("health", listen_read.health)] {
        match seen.iter().find(|(_, other)| *other == address && address.port() != 0) {
            Some((other, _)) => {
                listen.problem(key, format!("is the same address as listen.{other}"), "");
            }
            None => seen.push((key, address)),
        }
    }

    let peers: Vec<Option<PeerSettings>> = r
        .maps("peers")
        .iter()
        .map(|p| {
            let id = p.integer("node").example("2").required();
            let region = region_field(p, "region").required();
            let raft = p.address("raft").example("10.0.2.1:7401").required();
            let api = p.address("api").example("10.0.2.1:7400").required();
            let relay = p.bool("relay").example("true").default(false);
            if id.is_some() && id == node {
                p.problem("node", "is this node's own number", "");
            }
            Some(PeerSettings { node: id?, region: region?, raft: raft?, api: api?, relay })
        })
        .collect();
    let numbers: Vec<u64> = peers.iter().flatten().map(|p| p.node).collect();
    if let Some(twice) = numbers.iter().enumerate().find(|(at, n)| numbers[..*at].contains(n)) {
        r.problem("peers", format!("node {} is listed twice", twice.1), "");
    }

    let (log, log_json) = r.log_settings();
    let history = r.map("history");
    let history_bytes_max = history.size("max").example("4GiB").default(HISTORY_BYTES_MAX);
    let limits = r.map("limits");
    let requests = limits
        .count("requests_per_second")
        .example("200")
        .check(|n| (!(1..=1_000_000).contains(n)).then(|| "must be from 1 to 1000000".to_owned()));
    let requests = requests.default(REQUESTS_PER_SECOND);

    r.reject_empty("programs", "programs under /etc/cryptorun could be run ([] allows none)");
    let mut programs: Vec<PathBuf> = r.strings("programs").iter().map(PathBuf::from).collect();
    if let Some(program) = programs.iter().find(|program| !program.is_absolute()) {
        let reason = format!("{} must be an absolute path", program.display());
        r.problem("programs", reason, "[/usr/local/bin/page]");
    }
    if !r.has("programs") {
        programs.push(DEFAULT_PROGRAMS_DIR.into());
    }

    let set_clock = r.strings("set_clock");
    if set_clock.first().is_some_and(|program| !Path::new(program).is_absolute()) {
        let reason = format!("{} must be an absolute path", set_clock[0]);
        r.problem("set_clock", reason, "[/usr/bin/chronyc, makestep]");
    }

    Some(NodeSettings {
        node: node?,
        region: region?,
        profile,
        data: data?,
        tls: TlsFiles { cert: tls_read.0?, key: tls_read.1?, ca: tls_read.2?, crl: tls_read.3 },
        listen: listen_read,
        peers: peers.into_iter().collect::<Option<_>>()?,
        log,
        log_json,
        history_bytes_max,
        requests_per_second: requests,
        programs,
        set_clock,
    })
}

/// Reads a region name that is valid in a certificate.
pub(super) fn region_field<'r>(r: &'r Reader, key: &str) -> Field<'r, RegionName> {
    r.string(key).example("us-east-1").map(|text| {
        is_name(&text).then_some(RegionName::from(text)).ok_or_else(|| {
            "may contain only A-Z a-z 0-9 . _ - and at most 64 characters".to_owned()
        })
    })
}

/// Returns whether a name is safe to use in certificates, paths and metric labels.
pub fn is_name(text: &str) -> bool {
    let plain = |b: u8| b.is_ascii_alphanumeric() || b"._-".contains(&b);
    !matches!(text, "" | "." | "..") && text.len() <= 64 && text.bytes().all(plain)
}
