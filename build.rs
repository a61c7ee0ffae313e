//! Records the commit for `--version`. Only the binary depends on it, so a commit rebuilds no library.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let commit = git_commit().unwrap_or_else(|| "unknown".to_owned());
    println!("cargo::rustc-env=CRYPTORUN_COMMIT={commit}");
}

fn git_commit() -> Option<String> {
    // Ignore Git unless this folder is the repository's root, because a source archive may be unpacked inside an
    // unrelated repository.
    git(&["rev-parse", "--show-prefix"]).filter(String::is_empty)?;
    let branch = git(&["symbolic-ref", "--quiet", "HEAD"]);
    for name in ["HEAD"].into_iter().chain(branch.as_deref()) {
        let path = git(&["rev-parse", "--git-path", name])?;
        // Watch the nearest path that exists. A branch in Git's `packed-refs` has no file of its own until its next
        // commit, and Cargo reruns this script on every build if a watched path is missing.
        let watched = Path::new(&path).ancestors().find(|it| it.exists())?;
        println!("cargo::rerun-if-changed={}", watched.display());
    }
    git(&["rev-parse", "--short=7", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
