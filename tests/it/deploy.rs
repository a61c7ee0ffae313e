//! Tests of `cryptorun deploy`, `pki renew` and contexts.

use crate::deployment_folder::{DeploymentFolder, EAST_BUNDLE};
use cryptorun_platform::pki::IssuedCertificate;
use std::os::unix::fs::PermissionsExt;

fn certificate(site: &DeploymentFolder, path: &str) -> IssuedCertificate {
    IssuedCertificate::read(&site.path(path)).unwrap()
}

#[test]
fn rendered_bundles_are_consistent_and_exclude_the_ca_key() {
    let site = DeploymentFolder::rendered();
    assert!(site.read("deploy.yaml").lines().count() <= 25);
    let output = site.run_ok(&format!(
        "config check deploy.yaml deploy/cluster.yaml {EAST_BUNDLE}/node.yaml {EAST_BUNDLE}/worker.yaml"
    ));
    assert!(!output.contains("note"), "{output}");
    assert_eq!(
        certificate(&site, &format!("{EAST_BUNDLE}/node/enrollment.pem")).hosts,
        [format!("{}1", site.network)]
    );
    let (files, ca_key) = (site.files(), site.read("deploy/ca/ca.key").into_bytes());
    assert_eq!(files.values().filter(|content| **content == ca_key).count(), 1);
    assert!(
        !files
            .keys()
            .any(|it| it.starts_with(site.path("deploy/hosts")) && it.ends_with("key.pem"))
    );
    for path in files
        .keys()
        .filter(|path| ["key.pem", "ca.key", "enrollment.pem"].iter().any(|it| path.ends_with(it)))
    {
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o077, 0, "{path:?}");
    }
}

#[test]
fn second_render_rewrites_only_affected_files() {
    let site = DeploymentFolder::rendered();
    let before = site.files();
    assert!(site.run_ok("deploy render").contains("up to date"));
    assert_eq!(site.files(), before);
    site.run_expecting(3, "deploy init");

    site.edit("deploy.yaml", "ETH/USD", "ETH/USD, SOL/USD");
    assert!(site.run_ok("deploy render").contains("config apply"));
    let changed: Vec<_> =
        site.files().into_iter().filter(|(path, now)| before.get(path) != Some(now)).collect();
    assert_eq!(
        changed.iter().map(|it| &it.0).collect::<Vec<_>>(),
        [&site.path("deploy/cluster.yaml")]
    );
}

#[test]
fn the_ca_is_never_replaced() {
    let site = DeploymentFolder::rendered();
    site.edit("deploy.yaml", "cluster: prod", "cluster: other");
    let before = site.files();
    site.run_expecting(3, "deploy render");
    assert_eq!(site.files(), before);

    site.edit("deploy.yaml", "cluster: other", "cluster: prod");
    std::fs::remove_dir_all(site.path("deploy/ca")).unwrap();
    assert!(site.run_expecting(3, "deploy render").contains("restore it from your backup"));
    assert!(!site.path("deploy/ca").exists());
}

#[test]
fn pruning_a_replaced_region_revokes_it_and_retires_its_node_id() {
    let site = DeploymentFolder::rendered();
    site.run_ok(&format!("pki enroll {EAST_BUNDLE}/worker/enrollment.pem old"));
    site.edit("deploy.yaml", "us-east-1:", "ap-south-1:");
    let before = site.files();
    assert!(site.run_expecting(3, "deploy render").contains("--prune"));
    assert_eq!(site.files(), before);

    site.run_ok("deploy render --prune");
    assert!(!site.path(EAST_BUNDLE).exists());
    assert!(site.read("deploy/hosts/ap-south-1/node.yaml").contains("\nnode: 4\n"));
    for name in ["ca.pem", "crl.pem"] {
        site.copy(&format!("deploy/hosts/us-west-2/{name}"), &format!("old/{name}"));
    }
    let output = site.run_expecting(1, "pki check old");
    assert!(output.contains("revoked"), "{output}");
}

#[test]
fn renewal_extends_every_certificate_and_the_ca_and_keeps_the_keys() {
    let site = DeploymentFolder::new();
    site.append("deploy.yaml", "certificates: { lifetime: 2h, ca_lifetime: 3h }\n");
    site.run_expecting(3, "pki renew");
    site.run_ok("deploy render");
    let paths = [
        "deploy/ca/ca.pem",
        &format!("{EAST_BUNDLE}/worker/enrollment.pem"),
        "deploy/users/ben/cert.pem",
    ];
    let before = paths.map(|path| certificate(&site, path));
    assert_eq!((before[0].until_unix_s - before[1].until_unix_s + 1800) / 3600, 1);

    site.edit("deploy.yaml", "2h, ca_lifetime: 3h", "90d, ca_lifetime: 900d");
    site.run_ok("pki renew");
    for (path, old) in paths.iter().zip(before) {
        let new = certificate(&site, path);
        assert_eq!(new.public_key, old.public_key, "{path}");
        assert!(new.until_unix_s > old.until_unix_s + 80 * 86_400, "{path}");
    }
    site.run_ok("pki check deploy/users/ben");
}

#[test]
fn with_an_external_ca_the_bundles_wait_for_signed_requests() {
    let site = DeploymentFolder::new();
    site.run_ok("pki init company --cluster prod --trust-domain example.org");
    site.append("deploy.yaml", "certificates: { ca: company/ca.pem, trust_domain: example.org }\n");
    assert_eq!(site.run_expecting(6, "deploy render").matches("request.pem").count(), 3);
    assert!(!site.path("deploy/ca/ca.key").exists());

    let sign = |id: &str, folder: &str| {
        let id = format!("spiffe://example.org/cryptorun/prod/{id}");
        site.run_ok(&format!(
            "pki sign company {id} deploy/{folder}/request.pem deploy/{folder}/cert.pem"
        ));
    };
    for (node, region) in (1..).zip(["us-east-1", "us-west-2", "eu-west-1"]) {
        for (role, name) in [("node", node.to_string()), ("worker", format!("w-{region}"))] {
            // The host's install script makes this request.
            let folder = format!("hosts/{region}/{role}");
            let identity = site.read(&format!("deploy/{folder}/identity"));
            site.run_ok(&format!("pki request {} deploy/{folder}", identity.trim()));
            sign(&format!("{role}/{region}/{name}"), &folder);
        }
    }
    sign("person/any/ana", "users/ana");
    sign("service/any/prometheus", "prometheus");
    assert_eq!(site.run_expecting(6, "deploy render").matches("request.pem").count(), 1);
    sign("person/any/ben", "users/ben");
    site.run_ok("deploy render");
    site.run_ok(&format!("config check {EAST_BUNDLE}/node.yaml {EAST_BUNDLE}/worker.yaml"));
}

#[test]
fn a_context_supplies_the_endpoints_and_certificate() {
    let site = DeploymentFolder::new();
    site.run_ok("deploy render --as ana");
    site.run_ok("context add deploy/users/ben");
    let current = || {
        site.run_ok("context list").lines().find(|line| line.starts_with('*')).map(str::to_owned)
    };
    assert!(current().unwrap().contains("ana@prod"));
    assert!(site.run_expecting(4, "status").contains(&format!("{}3:7400", site.network)));
    assert!(site.run_expecting(2, "status --context bem").contains("known: ana@prod, ben@prod"));

    site.run_ok("context use ben@prod");
    assert!(current().unwrap().contains("ben@prod"));
    site.run_ok("context remove ben@prod");
    assert_eq!(current(), None);
    assert!(site.path("deploy/users/ben/context.yaml").exists());
}
