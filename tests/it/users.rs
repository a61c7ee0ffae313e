//! Tests of the keys that a deployment holds for its users, of departures, and of the `user` commands that need no
//! cluster. `chaos/e2e/install` takes invitations through a cluster.

use crate::deployment_folder::DeploymentFolder;
use cryptorun_platform::pki::{Authority, IssuedCertificate};

const BEN: &str = "spiffe://cryptorun/cryptorun/prod/person/any/ben";

fn signed() -> DeploymentFolder {
    let site = DeploymentFolder::signed();
    site.run_ok("deploy render --as ana");
    site
}

/// Leaves the files as an invitation does: the user's key in the folder `name`, and the certificate in the bundle.
fn enroll(site: &DeploymentFolder, name: &str) {
    let id = BEN.replace("ben", name);
    site.run_ok(&format!("pki request {id} {name}"));
    site.run_ok(&format!(
        "pki sign deploy/ca {id} {name}/request.pem deploy/users/{name}/cert.pem"
    ));
    for file in ["cert.pem", "ca.pem", "crl.pem", "context.yaml"] {
        site.copy(&format!("deploy/users/{name}/{file}"), &format!("{name}/{file}"));
    }
}

fn certificate(site: &DeploymentFolder, folder: &str) -> IssuedCertificate {
    IssuedCertificate::read(&site.path(folder).join("cert.pem")).unwrap()
}

fn is_revoked(site: &DeploymentFolder, folder: &str) -> bool {
    let ca = site.path("deploy/ca");
    Authority::load(&ca).unwrap().revoked(&ca).unwrap().contains(&certificate(site, folder).serial)
}

fn users_with_keys(site: &DeploymentFolder) -> Vec<String> {
    let is_key = |text: &[u8]| String::from_utf8_lossy(text).contains("PRIVATE KEY");
    let keys = site.files().into_iter().filter(|(_, text)| is_key(text));
    let user = |path: &std::path::Path| {
        Some(path.parent()?.strip_prefix(site.path("deploy/users")).ok()?.display().to_string())
    };
    keys.filter_map(|(path, _)| user(&path)).collect()
}

#[test]
fn render_creates_no_key_for_another_user() {
    let site = DeploymentFolder::signed();
    assert!(site.run_ok("deploy render").contains("deploy render --as USER"));
    assert!(users_with_keys(&site).is_empty());
    let output = site.run_ok("deploy render --as ana");
    assert!(output.contains("user invite ben") && !output.contains("invite ana"), "{output}");
    assert!(site.read("deploy/cluster.yaml").contains("\nsigned_approvals: true\n"));
    assert!(site.run_ok("pki renew").contains("renewed 8 certificates"));
    assert_eq!(users_with_keys(&site), ["ana"]);

    enroll(&site, "ben");
    assert!(site.run_ok("deploy render --as ben").contains("context is unchanged"));
    site.run_ok("pki revoke deploy/ca ben/cert.pem");
    assert!(site.run_ok("deploy render").contains("user invite ben"));
    assert_eq!(users_with_keys(&site), ["ana"]);
}

#[test]
fn only_user_needs_no_invitation() {
    let site = DeploymentFolder::signed();
    site.edit("deploy.yaml", "  ben: approver", "approvals: 1");
    assert!(!site.run_ok("deploy render").contains("invite"));
    site.run_ok("pki check deploy/users/ana");
}

#[test]
fn with_an_external_ca_users_request_their_own_certificates() {
    let site = DeploymentFolder::signed();
    site.run_ok("pki init company --cluster prod --trust-domain cryptorun");
    site.append("deploy.yaml", "certificates: { ca: company/ca.pem }\n");
    assert_eq!(site.run_expecting(6, "deploy render --as ana").matches("request.pem").count(), 2);
    assert_eq!(users_with_keys(&site), ["ana"]);
    let output = site.run_expecting(3, "user invite ben");
    assert!(
        output.contains(&format!("pki request {BEN}")) && output.contains("add-key"),
        "{output}"
    );
}

#[test]
fn renewed_certificate_is_installed_only_for_the_own_key_and_ca() {
    let site = signed();
    enroll(&site, "ben");
    site.run_ok("context add ben");
    let before = certificate(&site, "ben");
    assert!(site.run_ok("pki renew").contains("user renew"));
    site.run_expecting(3, "user renew deploy/users/ana --context ben@prod");

    site.run_ok("pki init other --cluster prod --trust-domain cryptorun");
    site.run_ok(&format!("pki sign other {BEN} ben/request.pem other/cert.pem"));
    site.copy("ben/context.yaml", "other/context.yaml");
    assert!(site.run_expecting(3, "user renew other --context ben@prod").contains("is not the CA"));
    site.run_expecting(3, "user renew other/cert.pem --context ben@prod");
    assert_eq!(certificate(&site, "ben"), before);

    site.run_ok("user renew deploy/users/ben --context ben@prod");
    let after = certificate(&site, "ben");
    assert!(after.public_key == before.public_key && after.serial != before.serial);
    site.run_ok("pki check ben");
}

#[test]
fn prune_keeps_an_approver_whose_approval_it_needs() {
    let site = DeploymentFolder::rendered();
    site.run_ok(&format!("pki issue deploy/ca {} second", BEN.replace("any", "eu-west-1")));
    site.run_ok("pki issue deploy/ca spiffe://cryptorun/cryptorun/prod/worker/us-east-1/w2 w2");
    site.edit("deploy.yaml", "ben:", "eve:");
    let before = site.files();
    assert!(site.run_expecting(3, "deploy render --prune").contains("The safe order"));
    assert_eq!(site.files(), before);

    site.edit("deploy.yaml", "eve:", "ben: approver\n  eve:");
    site.run_ok("deploy render");
    site.edit("deploy.yaml", "  ben: approver\n", "");
    assert!(
        site.run_ok("deploy render --prune").contains("2 approvals, which ana and eve can give")
    );
    assert!(is_revoked(&site, "second") && !is_revoked(&site, "w2"));
    assert!(site.run_ok("deploy render").contains("up to date"));
}

#[test]
fn successor_counts_only_after_joining() {
    let site = signed();
    // ben has not joined, so his approval is not needed.
    site.edit("deploy.yaml", "ben:", "eve:");
    site.run_ok("deploy render --prune");
    enroll(&site, "eve");
    site.edit("deploy.yaml", "eve:", "ben: approver\n  eve:");
    site.run_ok("deploy render");
    site.edit("deploy.yaml", "  eve: approver\n", "");
    assert!(site.run_expecting(3, "deploy render --prune").contains("user invite"));
    assert!(!is_revoked(&site, "eve"));
    assert!(site.run_ok("deploy render --prune --force").contains("warning: the removal of eve"));
    assert!(is_revoked(&site, "eve"));
}

#[test]
fn invitation_commands_name_the_mistake() {
    let site = signed();
    site.run_ok("pki init other --cluster staging");
    for (line, code, cause) in [
        ("user invite bem", 2, "has no user bem; it has ana, ben"),
        ("user invite ben --deployment missing.yaml", 2, "--ca"),
        ("user invite ben --ca other", 2, "error"),
        ("user invite ben --wait", 2, "--fingerprint or --yes"),
        ("user invite ben", 4, "no endpoint could serve the request"),
        ("user confirm ben --fingerprint SHA256:abc", 2, "43 characters"),
        ("user join deploy.yaml", 2, "holds no invitation"),
        ("user join /dev/zero", 2, "has a zero byte"),
        ("user join invitation1.AAUAabcd", 2, "cut short"),
    ] {
        let output = site.run(line);
        assert!(
            output.code == code && output.stderr.contains(cause),
            "{line}: {} {}",
            output.code,
            output.stderr
        );
        assert_eq!(output.stdout, "", "{line}");
    }
    assert!(!site.path("config/cryptorun/users").exists());
}
