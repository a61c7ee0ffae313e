//! Tests that `config check` or `doctor` names the cause of each common setup mistake.

use crate::site::{DeploymentFolder, EAST_BUNDLE};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;

const NODE: &str = "deploy/hosts/us-east-1/node.yaml";
const WORKER: &str = "deploy/hosts/us-east-1/worker.yaml";
const CLUSTER: &str = "deploy/cluster.yaml";
const CHECK: &str = "config check deploy.yaml deploy/cluster.yaml deploy/hosts/us-east-1/node.yaml \
                     deploy/hosts/us-east-1/worker.yaml";
const DOCTOR: &str = "doctor deploy/hosts/us-east-1";

/// A function that makes the mistake, the command that detects it, and the expected exit code and message.
type Mistake = (fn(&DeploymentFolder), &'static str, i32, &'static str);

fn copy_certificate_to_node(site: &DeploymentFolder, folder: &str) {
    for name in ["cert.pem", "key.pem"] {
        site.copy(&format!("deploy/hosts/{folder}/{name}"), &format!("{EAST_BUNDLE}/node/{name}"));
    }
}

const MISTAKES: &[Mistake] = &[
    (
        |site| site.append("deploy.yaml", "symbol: [SOL/USD]\n"),
        CHECK,
        1,
        "symbol: is not a known key",
    ),
    (
        |site| site.edit("deploy.yaml", &format!("{}2", site.network), "host2.example.com"),
        CHECK,
        1,
        "is a placeholder",
    ),
    (
        |site| site.edit("deploy.yaml", &format!("{}2", site.network), "https://b.test"),
        CHECK,
        1,
        "without a scheme",
    ),
    (|site| site.edit("deploy.yaml", "ben: approver", "ben: reader"), CHECK, 1, "needs 2"),
    (|site| site.edit("deploy.yaml", "[kraken]", "[krakn]"), CHECK, 1, "krakn"),
    (
        |site| site.append(WORKER, "scopes: { warm/globl: {} }\n"),
        CHECK,
        1,
        "warm/globl: the cluster has no such scope",
    ),
    (
        |site| site.append(WORKER, "scopes: { warm/global: {} }\n"),
        CHECK,
        0,
        "cold/global is missing",
    ),
    (
        |site| site.edit(CLUSTER, "scopes:\n", "scopes:\n  warm/us: { primary: us-east-1 }\n"),
        CHECK,
        1,
        "warm/us has no symbols",
    ),
    (
        |site| site.edit(NODE, "profile: wan", "profile: near"),
        CHECK,
        1,
        "profile is near here and wan in cluster.yaml",
    ),
    (|site| site.edit(NODE, "node: 1", "node: 7"), CHECK, 1, "us-east-1 is node 7 here and node 1"),
    (|site| site.edit(WORKER, ":7411", ":7401"), CHECK, 1, "also uses port 7401"),
    (
        |site| site.edit(WORKER, "cryptorun/worker", "cryptorun/node"),
        CHECK,
        1,
        "uses the same folder",
    ),
    (|site| site.append(WORKER, "log: cryptorun_wroker=debug\n"), CHECK, 1, "cryptorun_wroker"),
    (
        |site| copy_certificate_to_node(site, "us-west-2/node"),
        CHECK,
        1,
        "node/us-west-2/2, not for node 1 in us-east-1",
    ),
    (
        |site| copy_certificate_to_node(site, "us-east-1/worker"),
        CHECK,
        1,
        "w-us-east-1, not for node 1 in us-east-1",
    ),
    (
        |site| {
            site.copy(
                &format!("{EAST_BUNDLE}/worker/key.pem"),
                &format!("{EAST_BUNDLE}/node/key.pem"),
            )
        },
        CHECK,
        1,
        "node/key.pem",
    ),
    (|site| site.edit(NODE, "node/cert.pem", "node.pem"), CHECK, 0, "tls.cert: cannot read"),
    (|site| site.edit(NODE, "node/cert.pem", "node.pem"), DOCTOR, 1, "tls.cert: cannot read"),
    (
        |site| {
            site.run_ok("pki init other --cluster prod");
            site.copy("other/ca.pem", &format!("{EAST_BUNDLE}/ca.pem"));
            site.copy("other/crl.pem", &format!("{EAST_BUNDLE}/crl.pem"));
        },
        CHECK,
        1,
        "ca.pem",
    ),
    (
        |site| {
            let readable = std::fs::Permissions::from_mode(0o644);
            std::fs::set_permissions(site.path(&format!("{EAST_BUNDLE}/node/key.pem")), readable)
                .unwrap();
        },
        CHECK,
        1,
        "chmod",
    ),
    (|site| site.edit(NODE, "/var/lib/cryptorun/node", "ca.pem"), DOCTOR, 1, "is not a folder"),
    (|_| {}, DOCTOR, 1, "Raft port of us-west-2"),
];

#[test]
fn each_mistake_is_named() {
    let mut missed = String::new();
    for (mistake, command, code, cause) in MISTAKES {
        let site = DeploymentFolder::rendered();
        mistake(&site);
        let output = site.run(command);
        if output.code != *code || !output.stdout.contains(cause) {
            missed += &format!(
                "expected exit {code} and {cause:?}, got exit {}:\n{}{}\n",
                output.code, output.stdout, output.stderr
            );
        }
    }
    assert!(missed.is_empty(), "{missed}");
}

#[test]
fn busy_port_error_suggests_how_to_find_the_process() {
    let site = DeploymentFolder::rendered();
    let other_program = TcpListener::bind(format!("{}1:0", site.network)).unwrap();
    let address = other_program.local_addr().unwrap();
    site.edit(NODE, "1:7401", &format!("1:{}", address.port()));
    let output = site.run_expecting(1, DOCTOR);
    assert!(
        output.contains(&format!("listen.raft: cannot listen on {address}"))
            && output.contains("ss -ltnp"),
        "{output}"
    );
}
