//! Tests the output of `--version`.

use crate::program::run;
use cryptorun_core::model::config::CLUSTER_VERSION;
use cryptorun_platform::tls::FRAMED_PROTOCOL;
use std::path::Path;
use std::process::Command;

#[test]
fn the_version_names_the_release_the_commit_and_the_cluster_version() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let head = Command::new("git").args(["rev-parse", "--short=7", "HEAD"]).output();
    let commit = match head.ok().filter(|it| it.status.success() && root.join(".git").exists()) {
        Some(head) => String::from_utf8(head.stdout).unwrap().trim().to_owned(),
        None => "unknown".to_owned(),
    };
    let release = env!("CARGO_PKG_VERSION");
    assert_eq!(FRAMED_PROTOCOL, format!("cryptorun-framed/{CLUSTER_VERSION}"));
    assert_eq!(
        run(&["--version"]).stdout,
        format!("cryptorun {release} (commit {commit}, cluster version {CLUSTER_VERSION})\n")
    );
    let read = |page: &str| std::fs::read_to_string(root.join(page)).unwrap();
    assert!(read("CHANGELOG.md").contains(&format!("\n## {release}")));
    assert!(read("docs/formats.md").contains(&format!("| {CLUSTER_VERSION} |")));
}
