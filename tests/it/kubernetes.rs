//! Tests of the files that `deploy render` writes for Kubernetes, and of credentials in a mounted Secret.

use crate::deployment_folder::{DeploymentFolder, EAST_BUNDLE};
use cryptorun_view::args::ClientArgs;
use cryptorun_view::contexts;
use serde_yaml_ng::Value;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

const IMAGE: &str = "kubernetes: { image: 'cryptorun:1' }\n";

fn yaml(site: &DeploymentFolder, name: &str) -> Value {
    serde_yaml_ng::from_str(&site.read(name)).unwrap()
}

#[test]
fn values_hold_the_settings_and_only_private_files_hold_keys() {
    let site = DeploymentFolder::new();
    site.append("deploy.yaml", IMAGE);
    site.append("deploy.yaml", "scopes: { app/scan: { services: [Scan_1] } }\n");
    assert_eq!(site.run_ok("deploy render").matches("helm upgrade --install").count(), 3);

    let values = yaml(&site, &format!("{EAST_BUNDLE}/values.yaml"));
    let secrets = yaml(&site, &format!("{EAST_BUNDLE}/secrets.yaml"));
    for role in ["node", "worker"] {
        assert_eq!(values[role]["settings"], site.read(&format!("{EAST_BUNDLE}/{role}.yaml")));
        let enrollment = site.read(&format!("{EAST_BUNDLE}/{role}/enrollment.pem"));
        assert_eq!(secrets["secrets"][role]["enrollment.pem"], enrollment);
        assert!(secrets["secrets"][role].get("key.pem").is_none());
    }
    assert_eq!([&values["region"], &secrets["secretsRegion"]], ["us-east-1"; 2]);
    assert_eq!(secrets["secrets"].as_mapping().unwrap().len(), 2);
    let service = yaml(&site, "deploy/services/Scan_1@us-east-1/secret.yaml");
    assert_eq!(service["metadata"]["name"], "cryptorun-scan-1");
    for (path, content) in site.files() {
        let is_private = path.metadata().unwrap().permissions().mode() & 0o077 == 0;
        assert!(
            is_private || !String::from_utf8_lossy(&content).contains("PRIVATE KEY"),
            "{path:?}"
        );
    }

    assert!(site.run_ok("deploy render").contains("up to date"));
    site.run_ok("pki renew");
    assert_eq!(yaml(&site, &format!("{EAST_BUNDLE}/values.yaml")), values);
    assert_ne!(yaml(&site, &format!("{EAST_BUNDLE}/secrets.yaml")), secrets);
}

#[test]
fn the_rendered_chart_is_the_whole_chart_of_this_version() {
    let site = DeploymentFolder::new();
    site.append("deploy.yaml", IMAGE);
    site.run_ok("deploy render");
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging/chart");
    for folder in ["", "templates"] {
        for entry in source.join(folder).read_dir().unwrap() {
            let rendered = site.path("deploy/chart").join(folder).join(entry.unwrap().file_name());
            assert!(rendered.exists(), "{rendered:?}");
        }
    }
    assert_eq!(yaml(&site, "deploy/chart/Chart.yaml")["appVersion"], env!("CARGO_PKG_VERSION"));
}

#[test]
fn one_region_can_run_on_kubernetes_beside_hosts() {
    let site = DeploymentFolder::new();
    let address = format!("{}1", site.network);
    site.edit("deploy.yaml", &address, &format!("{{ address: {address}, {} }}", IMAGE.trim()));
    site.run_ok("deploy render");
    for (region, is_chart) in [("us-east-1", true), ("us-west-2", false)] {
        let has = |name: &str| site.path(&format!("deploy/hosts/{region}/{name}")).exists();
        assert_eq!((has("values.yaml"), has("install")), (is_chart, !is_chart), "{region}");
    }
}

#[test]
fn settings_that_the_chart_cannot_run_are_refused_with_the_remedy() {
    let site = DeploymentFolder::new();
    site.append("deploy.yaml", "kubernetes: {}\nnode: { data: /data }\n");
    site.append("deploy.yaml", "scopes: { app/scan: { services: [Worker, a_b, a.b] } }\n");
    site.edit("deploy.yaml", "worker: {", "worker: { backup: { folder: backups },");
    for (refusal, old, new) in [
        ("`node.data`", "node: { data: /data }", ""),
        ("rename the service Worker", "Worker, ", ""),
        ("rename the service a_b", "a_b, ", ""),
        (
            "`kubernetes.image`",
            "kubernetes: {}",
            &IMAGE.replace(" }", ", node: { storag: 1Gi, pod: { any: 1 } } }"),
        ),
        ("kubernetes.node.storag", "storag:", "storage:"),
        ("`kubernetes.backup.claim`", "{ image:", "{ backup: { claim: backups }, image:"),
        ("absolute path", "folder: backups", "folder: /backups"),
    ] {
        let output = site.run_expecting(2, "deploy render");
        assert!(output.contains(refusal) && !site.path("deploy").exists(), "{output}");
        site.edit("deploy.yaml", old, new);
    }
    site.run_ok("deploy render");
    let values = yaml(&site, &format!("{EAST_BUNDLE}/values.yaml"));
    assert_eq!(values["backup"]["claim"], "backups");
}

#[test]
fn a_context_in_a_mounted_secret_outlives_its_rotation() {
    let site = DeploymentFolder::rendered();
    let mount = site.path("mount");
    std::fs::create_dir(&mount).unwrap();
    std::fs::rename(site.path("deploy/users/ana"), mount.join("..first")).unwrap();
    symlink("..first", mount.join("..data")).unwrap();
    for name in ["context.yaml", "key.pem"] {
        symlink(format!("..data/{name}"), mount.join(name)).unwrap();
    }
    let given = ClientArgs { context: Some(mount.display().to_string()), ..ClientArgs::default() };
    let key = contexts::resolve(&given).unwrap().key.unwrap();
    site.run_ok("context add mount");

    std::fs::rename(mount.join("..first"), mount.join("..second")).unwrap();
    std::fs::remove_file(mount.join("..data")).unwrap();
    symlink("..second", mount.join("..data")).unwrap();
    assert!(key.exists(), "{key:?}");
    site.run_ok("context use ana@prod");
}
