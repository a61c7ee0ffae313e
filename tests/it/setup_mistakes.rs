//! Tests that `config check` or `doctor` names the cause of each common setup mistake.

use crate::deployment_folder::{DeploymentFolder, EAST_BUNDLE};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;

const NODE_FILE: &str = "deploy/hosts/us-east-1/node.yaml";
const WORKER_FILE: &str = "deploy/hosts/us-east-1/worker.yaml";
const CLUSTER_FILE: &str = "deploy/cluster.yaml";
const CHECK_COMMAND: &str = "config check deploy.yaml deploy/cluster.yaml deploy/hosts/us-east-1/node.yaml \
                     deploy/hosts/us-east-1/worker.yaml";
const DOCTOR_COMMAND: &str = "doctor deploy/hosts/us-east-1";

/// Makes a mistake in a rendered deployment, and asserts the command's exit code and a part of its output.
#[track_caller]
fn assert_detected(command: &str, code: i32, cause: &str, mistake: impl FnOnce(&DeploymentFolder)) {
    let site = DeploymentFolder::rendered();
    for folder in ["us-east-1/node", "us-east-1/worker", "us-west-2/node"] {
        site.run_ok(&format!(
            "pki enroll deploy/hosts/{folder}/enrollment.pem deploy/hosts/{folder}"
        ));
    }
    mistake(&site);
    let output = site.run(command);
    let is_named = output.code == code && output.stdout.contains(cause);
    assert!(is_named, "exit {}:\n{}{}", output.code, output.stdout, output.stderr);
}

/// Asserts that `config check` fails with `cause` after `old` is replaced with `new` in a file.
#[track_caller]
fn assert_edit_detected(file: &str, old: &str, new: &str, cause: &str) {
    assert_detected(CHECK_COMMAND, 1, cause, |site| site.edit(file, old, new));
}

fn copy_certificate_to_node(site: &DeploymentFolder, folder: &str) {
    for name in ["cert.pem", "key.pem"] {
        site.copy(&format!("deploy/hosts/{folder}/{name}"), &format!("{EAST_BUNDLE}/node/{name}"));
    }
}

#[test]
fn mistakes_in_settings_are_named() {
    for (file, line, code, cause) in [
        ("deploy.yaml", "symbol: [SOL/USD]\n", 1, "symbol: is not a known key"),
        (
            WORKER_FILE,
            "scopes: { warm/globl: {} }\n",
            1,
            "warm/globl: the cluster has no such scope",
        ),
        (WORKER_FILE, "scopes: { warm/global: {} }\n", 0, "cold/global is missing"),
        (WORKER_FILE, "log: cryptorun_wroker=debug\n", 1, "cryptorun_wroker"),
    ] {
        assert_detected(CHECK_COMMAND, code, cause, |site| site.append(file, line));
    }
    for (host, cause) in
        [("host2.example.com", "is a placeholder"), ("https://b.test", "without a scheme")]
    {
        assert_detected(CHECK_COMMAND, 1, cause, |site| {
            site.edit("deploy.yaml", &format!("{}2", site.network), host)
        });
    }
    assert_edit_detected("deploy.yaml", "ben: approver", "ben: reader", "needs 2");
    assert_edit_detected("deploy.yaml", "[kraken]", "[krakn]", "krakn");
    let new_scope = "scopes:\n  warm/us: { primary: us-east-1 }\n";
    assert_edit_detected(CLUSTER_FILE, "scopes:\n", new_scope, "warm/us has no symbols");
    let cause = "profile is near here and wan in cluster.yaml";
    assert_edit_detected(NODE_FILE, "profile: wan", "profile: near", cause);
    assert_edit_detected(NODE_FILE, "node: 1", "node: 7", "us-east-1 is node 7 here and node 1");
    assert_edit_detected(WORKER_FILE, ":7411", ":7401", "also uses port 7401");
    assert_edit_detected(WORKER_FILE, "cryptorun/worker", "cryptorun/node", "uses the same folder");
    assert_detected(DOCTOR_COMMAND, 1, "is not a folder", |site| {
        site.edit(NODE_FILE, "/var/lib/cryptorun/node", "ca.pem")
    });
    assert_detected(DOCTOR_COMMAND, 1, "Raft port of us-west-2", |_| {});
}

#[test]
fn folders_that_the_services_cannot_see_are_refused() {
    for (key, setting) in [
        ("worker.data", "data: /home/ana/data"),
        ("worker.backup.folder", "backup: { folder: /root/backups }"),
    ] {
        let site = DeploymentFolder::new();
        site.edit("deploy.yaml", &format!("{}2", site.network), "west.test");
        site.edit("deploy.yaml", &format!("{}1", site.network), "east.test");
        site.edit("deploy.yaml", &format!("{}3", site.network), "europe.test");
        site.edit("deploy.yaml", "worker: { venues", &format!("worker: {{ {setting}, venues"));
        let output = site.run("deploy render");
        let cause = format!("{key} is under");
        assert!(output.code != 0 && output.stderr.contains(&cause), "{}", output.stderr);
    }
}

#[test]
fn doctor_connects_with_the_workers_environment() {
    assert_detected(DOCTOR_COMMAND, 1, "use an http:// proxy", |site| {
        site.edit(WORKER_FILE, "ws://127.0.0.1", "ws://venue.test");
        site.append(WORKER_FILE, "scopes: { warm/global: { symbols: [BTC/USD] } }\n");
        let file = site.path(&format!("{EAST_BUNDLE}/worker.env"));
        std::fs::write(file, "HTTP_PROXY=https://127.0.0.1:1\n").unwrap();
    });
}

#[test]
fn mistakes_in_certificates_are_named() {
    let east = |name: &str| format!("{EAST_BUNDLE}/{name}");
    for (folder, cause) in [
        ("us-west-2/node", "node/us-west-2/2, not for node 1 in us-east-1"),
        ("us-east-1/worker", "w-us-east-1, not for node 1 in us-east-1"),
    ] {
        assert_detected(CHECK_COMMAND, 1, cause, |site| copy_certificate_to_node(site, folder));
    }
    assert_detected(CHECK_COMMAND, 1, "node/key.pem", |site| {
        site.copy(&east("worker/key.pem"), &east("node/key.pem"))
    });
    for (command, code) in [(CHECK_COMMAND, 0), (DOCTOR_COMMAND, 1)] {
        assert_detected(command, code, "tls.cert: cannot read", |site| {
            site.edit(NODE_FILE, "node/cert.pem", "node.pem")
        });
    }
    assert_detected(CHECK_COMMAND, 1, "ca.pem", |site| {
        site.run_ok("pki init other --cluster prod");
        site.copy("other/ca.pem", &east("ca.pem"));
        site.copy("other/crl.pem", &east("crl.pem"));
    });
    assert_detected(CHECK_COMMAND, 1, "chmod", |site| {
        let readable = std::fs::Permissions::from_mode(0o644);
        std::fs::set_permissions(site.path(&east("node/key.pem")), readable).unwrap();
    });
}

#[test]
fn busy_port_error_suggests_how_to_find_the_process() {
    let site = DeploymentFolder::rendered();
    let other_program = TcpListener::bind(format!("{}1:0", site.network)).unwrap();
    let address = other_program.local_addr().unwrap();
    site.edit(NODE_FILE, "1:7401", &format!("1:{}", address.port()));
    let output = site.run_expecting(1, DOCTOR_COMMAND);
    assert!(output.contains(&format!("listen.raft: cannot listen on {address}")), "{output}");
    assert!(output.contains("ss -ltnp"), "{output}");
}
