//! Tests of `cryptorun pki`.

use crate::program::run;
use std::os::unix::fs::PermissionsExt;

const ANA: &str = "spiffe://trial.cryptorun/cryptorun/trial/person/us-east-1/ana";

#[test]
fn an_authority_issues_a_certificate_that_checks() {
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name).display().to_string();
    assert_eq!(run(&["pki", "init", &at("ca"), "--cluster", "trial"]).code, 0);
    assert_eq!(run(&["pki", "issue", &at("ca"), ANA, &at("ana")]).code, 0);
    let checked = run(&["pki", "check", &at("ana")]);
    assert_eq!(checked.code, 0, "{}", checked.err);
    assert!(checked.out.starts_with(ANA), "{}", checked.out);
}

#[test]
fn a_key_that_others_may_read_is_refused_by_name() {
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name).display().to_string();
    run(&["pki", "init", &at("ca"), "--cluster", "trial"]);
    run(&["pki", "issue", &at("ca"), ANA, &at("ana")]);
    let key = folder.path().join("ana/key.pem");
    std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o644)).unwrap();
    let checked = run(&["pki", "check", &at("ana")]);
    assert_eq!(checked.code, 1);
    assert!(checked.err.contains("key.pem"), "{}", checked.err);
}

#[test]
fn a_name_that_is_no_identity_is_a_usage_error() {
    let ran = run(&["pki", "issue", "ca", "https://ana", "out"]);
    assert_eq!(ran.code, 2, "{}", ran.err);
}

/// Returns the contents of each file in a folder, by name.
fn held(folder: &std::path::Path) -> std::collections::BTreeMap<std::ffi::OsString, Vec<u8>> {
    let entries = std::fs::read_dir(folder).unwrap().map(Result::unwrap);
    entries.map(|entry| (entry.file_name(), std::fs::read(entry.path()).unwrap())).collect()
}

#[test]
fn no_command_takes_another_files_place() {
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name).display().to_string();
    let (ca, ana, asked, cert) = (at("ca"), at("ana"), at("asked"), at("asked/cert.pem"));
    let request = at("asked/request.pem");
    for (words, changes) in [
        (&["pki", "init", &ca, "--cluster", "trial"][..], "ca"),
        (&["pki", "issue", &ca, ANA, &ana], "ana"),
        (&["pki", "request", ANA, &asked], "asked"),
        (&["pki", "sign", &ca, ANA, &request, &cert], "asked"),
    ] {
        let first = run(words);
        assert_eq!(first.code, 0, "{}", first.err);
        let before = held(&folder.path().join(changes));
        let again = run(words);
        assert_eq!(again.code, 3, "{words:?}: {}", again.err);
        assert!(again.err.contains("already exists"), "{}", again.err);
        assert_eq!(held(&folder.path().join(changes)), before, "{words:?}");
    }
    // A single existing file causes the refusal, and none of the other files is created.
    std::fs::create_dir(at("ben")).unwrap();
    std::fs::write(at("ben/ca.pem"), "mine").unwrap();
    assert_eq!(run(&["pki", "issue", &ca, ANA, &at("ben")]).code, 3);
    assert_eq!(held(&folder.path().join("ben")).len(), 1);
}

#[test]
fn a_check_says_what_is_wrong_and_what_to_do() {
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name).display().to_string();
    run(&["pki", "init", &at("ca"), "--cluster", "trial"]);
    run(&["pki", "issue", &at("ca"), ANA, &at("ana")]);
    run(&["pki", "revoke", &at("ca"), &at("ana/cert.pem")]);
    assert_eq!(run(&["pki", "check", &at("ana")]).code, 0, "the folder has no revocation list yet");
    std::fs::copy(at("ca/crl.pem"), at("ana/crl.pem")).unwrap();
    let checked = run(&["pki", "check", &at("ana")]);
    assert_eq!(checked.code, 1);
    assert!(checked.err.contains("is revoked"), "{}", checked.err);
}
