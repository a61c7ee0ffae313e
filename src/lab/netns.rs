//! Runs each region in a network namespace with its own address, firewall rules and veth interface.
//!
//! ```text
//!   us-east-1 10.77.1.2 ──veth── 10.77.1.1 ┐
//!   us-west-2 10.77.2.2 ──veth── 10.77.2.1 ├─ hub 10.77.0.1: links, venue, users
//!   eu-west-1 10.77.3.2 ──veth── 10.77.3.1 ┘
//! ```
//!
//! The hub does not forward packets, so regions reach each other only through the link relays, which listen at the hub.
//! The relays add the delay, because netem is not available everywhere. Packets are dropped by nftables, below TCP.
//!
//! Invariant: nothing is left behind, however the run ends. The hub has its own network and mount namespaces
//! ([`reexec_in_namespace`]), which the kernel removes when their last process exits.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// The environment variable that marks a process as already re-executed in the lab's own network namespace.
const IN_NAMESPACE_VARIABLE: &str = "CRYPTORUN_OWN_NETWORK";
/// The folder in which `ip netns` keeps named namespaces.
const NETNS_FOLDER: &str = "/run/netns";
/// The name of the nftables table that [`Namespaces::drop_packets`] creates. A region can have only one such table at a
/// time.
const FIREWALL_TABLE: &str = "chaos";
const HUB: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);
const REQUIRED_TOOLS: [&str; 5] = ["unshare", "nsenter", "ip", "nft", "mount"];

#[derive(Debug, thiserror::Error)]
pub enum NetnsError {
    #[error("{program} cannot be run")]
    NoProgram { program: String, source: io::Error },
    #[error("{line}: {stderr}")]
    Failed { line: String, stderr: String },
    #[error("no region '{0}' has a namespace")]
    UnknownRegion(String),
    #[error("there is no {0} on this machine")]
    MissingTool(&'static str),
    #[error("this user may not make network namespaces here")]
    NotPermitted,
    #[error("unshare: {0}")]
    Reexec(io::Error),
}

/// Re-executes this program in new network and mount namespaces. Returns `Ok` in the re-executed process. Must be
/// called before any thread is started.
///
/// # Errors
/// Fails if a required tool is missing, or if the user may not create namespaces.
pub fn reexec_in_namespace() -> Result<(), NetnsError> {
    if std::env::var_os(IN_NAMESPACE_VARIABLE).is_some() {
        return Ok(());
    }
    for tool in REQUIRED_TOOLS {
        let found = Command::new("sh").args(["-c", &format!("command -v {tool}")]).output();
        if !found.is_ok_and(|found| found.status.success()) {
            return Err(NetnsError::MissingTool(tool));
        }
    }
    let as_root = ["--net", "--mount", "--propagation", "private"];
    let as_user = ["--user", "--map-root-user"];
    let tries = [as_root.to_vec(), [&as_user[..], &as_root[..]].concat()];
    let words = tries.into_iter().find(|words| {
        // Also check that mounting, creating a veth pair and using nftables are permitted.
        let probe =
            "mount -t tmpfs none /run && ip link add name probe type veth && nft list ruleset";
        let tried = Command::new("unshare").args(words).args(["sh", "-c", probe]).output();
        tried.is_ok_and(|tried| tried.status.success())
    });
    let words = words.ok_or(NetnsError::NotPermitted)?;
    let program = std::env::current_exe().map_err(NetnsError::Reexec)?;
    let error = Command::new("unshare")
        .args(words)
        .arg(program)
        .args(std::env::args_os().skip(1))
        .env(IN_NAMESPACE_VARIABLE, "1")
        .exec();
    Err(NetnsError::Reexec(error))
}

/// The network namespaces of a lab's regions.
#[derive(Clone, Debug)]
pub struct Namespaces {
    regions: Vec<String>,
}

impl Namespaces {
    /// Creates a network namespace for each region, replacing any that an earlier lab in this process created. Call
    /// [`reexec_in_namespace`] first.
    pub fn create(regions: &[&str]) -> Result<Self, NetnsError> {
        if !PathBuf::from(NETNS_FOLDER).join(".hub").exists() {
            // Mount a private tmpfs, so that the names of these network namespaces are not shared with the rest of the
            // host.
            run("mkdir", &["-p", NETNS_FOLDER])?;
            run("mount", &["-t", "tmpfs", "none", NETNS_FOLDER])?;
            run("touch", &[&format!("{NETNS_FOLDER}/.hub")])?;
            run("ip", &["link", "set", "lo", "up"])?;
            run("ip", &["addr", "add", &format!("{HUB}/32"), "dev", "lo"])?;
        }
        let namespaces =
            Self { regions: regions.iter().map(|&region| region.to_owned()).collect() };
        for (region, n) in namespaces.regions.iter().zip(1..) {
            if PathBuf::from(NETNS_FOLDER).join(region).exists() {
                run("ip", &["link", "delete", &format!("hub{n}")])?;
                run("ip", &["netns", "delete", region])?;
            }
            let (near, far) = (format!("hub{n}"), format!("region{n}"));
            let (gate, address) = (format!("10.77.{n}.1/24"), format!("10.77.{n}.2/24"));
            run("ip", &["netns", "add", region])?;
            let pair =
                ["link", "add", &near, "type", "veth", "peer", "name", &far, "netns", region];
            run("ip", &pair)?;
            run("ip", &["addr", "add", &gate, "dev", &near])?;
            run("ip", &["link", "set", &near, "up"])?;
            run("ip", &["-n", region, "link", "set", "lo", "up"])?;
            run("ip", &["-n", region, "addr", "add", &address, "dev", &far])?;
            namespaces.set_link_up(region, true)?;
        }
        Ok(namespaces)
    }

    /// Returns the address of the hub, the central network namespace in which the link relays, the venue and the users
    /// run.
    pub fn hub(&self) -> IpAddr {
        HUB.into()
    }

    /// Returns a region's address. For an unknown region, returns the address of the central (hub) namespace.
    pub fn address(&self, region: &str) -> IpAddr {
        match self.subnet_number(region) {
            Ok(n) => Ipv4Addr::new(10, 77, n, 2).into(),
            Err(_) => self.hub(),
        }
    }

    /// Returns the command line that runs a program in a region's namespace, without changing its pid.
    pub fn wrap_command(
        &self,
        region: &str,
        program: PathBuf,
        args: Vec<String>,
    ) -> (PathBuf, Vec<String>) {
        let mut line =
            vec![format!("--net={NETNS_FOLDER}/{region}"), program.display().to_string()];
        line.extend(args);
        ("nsenter".into(), line)
    }

    /// Brings a region's network interface up or down.
    pub fn set_link_up(&self, region: &str, is_up: bool) -> Result<(), NetnsError> {
        let n = self.subnet_number(region)?;
        let far = format!("region{n}");
        if !is_up {
            return run("ip", &["-n", region, "link", "set", &far, "down"]).map(drop);
        }
        run("ip", &["-n", region, "link", "set", &far, "up"])?;
        // Taking the interface down deletes its routes.
        run("ip", &["-n", region, "route", "add", "default", "via", &format!("10.77.{n}.1")])?;
        Ok(())
    }

    /// Adds an nftables table to a region that counts and drops all inbound and outbound packets that satisfy one of
    /// `matches`.
    pub fn drop_packets(&self, region: &str, matches: &[String]) -> Result<(), NetnsError> {
        let rules: String = matches.iter().map(|m| format!("    {m} counter drop\n")).collect();
        let chain = |hook: &str| {
            format!("  chain {hook} {{\n    type filter hook {hook} priority 0;\n{rules}  }}\n")
        };
        let text =
            format!("table inet {FIREWALL_TABLE} {{\n{}{}}}\n", chain("input"), chain("output"));
        self.run_in_region(region, &["nft", &text]).map(drop)
    }

    /// Returns the number of packets dropped since [`Self::drop_packets`].
    pub fn dropped_packets(&self, region: &str) -> Result<u64, NetnsError> {
        let listed =
            self.run_in_region(region, &["nft", "list", "table", "inet", FIREWALL_TABLE])?;
        Ok(sum_packet_counters(&listed))
    }

    pub fn stop_dropping_packets(&self, region: &str) -> Result<(), NetnsError> {
        self.run_in_region(region, &["nft", "delete", "table", "inet", FIREWALL_TABLE]).map(drop)
    }

    fn run_in_region(&self, region: &str, words: &[&str]) -> Result<String, NetnsError> {
        self.subnet_number(region)?;
        let entry = format!("--net={NETNS_FOLDER}/{region}");
        run("nsenter", &[&[entry.as_str()], words].concat())
    }

    fn subnet_number(&self, region: &str) -> Result<u8, NetnsError> {
        let unknown = || NetnsError::UnknownRegion(region.to_owned());
        let at = self.regions.iter().position(|name| name == region).ok_or_else(unknown)?;
        u8::try_from(at + 1).map_err(|_| unknown())
    }
}

/// Sums the packet counters in the output of `nft list`.
fn sum_packet_counters(listing: &str) -> u64 {
    let mut words = listing.split_whitespace();
    let mut sum = 0;
    while words.any(|word| word == "packets") {
        sum += words.next().and_then(|count| count.parse::<u64>().ok()).unwrap_or(0);
    }
    sum
}

fn run(program: &str, words: &[&str]) -> Result<String, NetnsError> {
    let output = Command::new(program).args(words).stdin(Stdio::null()).output();
    let output =
        output.map_err(|source| NetnsError::NoProgram { program: program.to_owned(), source })?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(NetnsError::Failed { line: format!("{program} {}", words.join(" ")), stderr })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_of_all_rules_are_counted_together() {
        let listing = "table inet t {\n chain input {\n  tcp dport 1 counter packets 12 bytes 9 drop\n \
                       }\n chain output {\n  tcp sport 1 counter packets 30 bytes 1 drop\n }\n}\n";
        assert_eq!(sum_packet_counters(listing), 42);
        assert_eq!(sum_packet_counters("table inet t {\n}\n"), 0);
    }

    #[test]
    fn wrapped_command_keeps_its_arguments() {
        let namespaces = Namespaces { regions: vec!["a".into(), "b".into()] };
        let (program, line) = namespaces.wrap_command("b", "x".into(), vec!["node".into()]);
        assert_eq!(program, PathBuf::from("nsenter"));
        assert_eq!(line, ["--net=/run/netns/b", "x", "node"]);
        assert_eq!(namespaces.address("b"), IpAddr::from([10, 77, 2, 2]));
        assert!(matches!(namespaces.set_link_up("c", true), Err(NetnsError::UnknownRegion(_))));
    }
}
