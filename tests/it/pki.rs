//! Tests of `cryptorun pki`.

use crate::program::run;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

const ANA_SPIFFE_ID: &str = "spiffe://trial.cryptorun/cryptorun/trial/person/us-east-1/ana";

/// A temporary folder with a CA in `ca`, and ana's certificate in `ana`.
pub struct PkiFolder(tempfile::TempDir);

impl PkiFolder {
    pub fn with_user() -> Self {
        let pki = Self(tempfile::tempdir().unwrap());
        assert_eq!(run(&["pki", "init", &pki.path_of("ca"), "--cluster", "trial"]).code, 0);
        assert_eq!(
            run(&["pki", "issue", &pki.path_of("ca"), ANA_SPIFFE_ID, &pki.path_of("ana")]).code,
            0
        );
        pki
    }

    pub fn path_of(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }
}

#[test]
fn issued_certificate_passes_the_check() {
    let pki = PkiFolder::with_user();
    let checked = run(&["pki", "check", &pki.path_of("ana")]);
    assert_eq!(checked.code, 0, "{}", checked.stderr);
    assert!(checked.stdout.starts_with(ANA_SPIFFE_ID), "{}", checked.stdout);
}

#[test]
fn world_readable_key_is_rejected_by_name() {
    let pki = PkiFolder::with_user();
    let key = pki.path_of("ana/key.pem");
    std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o644)).unwrap();
    let checked = run(&["pki", "check", &pki.path_of("ana")]);
    assert_eq!(checked.code, 1);
    assert!(checked.stderr.contains("key.pem"), "{}", checked.stderr);
}

#[test]
fn invalid_spiffe_id_is_a_usage_error() {
    let output = run(&["pki", "issue", "ca", "https://ana", "out"]);
    assert_eq!(output.code, 2, "{}", output.stderr);
}

/// Returns the contents of each file in a folder, by name.
fn folder_contents(folder: &Path) -> BTreeMap<OsString, Vec<u8>> {
    let entries = std::fs::read_dir(folder).unwrap().map(Result::unwrap);
    entries.map(|entry| (entry.file_name(), std::fs::read(entry.path()).unwrap())).collect()
}

#[test]
fn no_command_overwrites_an_existing_file() {
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name).display().to_string();
    let (ca, ana, request_folder, cert) = (at("ca"), at("ana"), at("asked"), at("asked/cert.pem"));
    let request = at("asked/request.pem");
    for (words, changes) in [
        (&["pki", "init", &ca, "--cluster", "trial"][..], "ca"),
        (&["pki", "issue", &ca, ANA_SPIFFE_ID, &ana], "ana"),
        (&["pki", "request", ANA_SPIFFE_ID, &request_folder], "asked"),
        (&["pki", "sign", &ca, ANA_SPIFFE_ID, &request, &cert], "asked"),
    ] {
        let first = run(words);
        assert_eq!(first.code, 0, "{}", first.stderr);
        let before = folder_contents(&folder.path().join(changes));
        let again = run(words);
        assert_eq!(again.code, 3, "{words:?}: {}", again.stderr);
        assert!(again.stderr.contains("already exists"), "{}", again.stderr);
        assert_eq!(folder_contents(&folder.path().join(changes)), before, "{words:?}");
    }
    // `pki issue` refuses to run if even one of its output files exists, and creates none of the other files.
    std::fs::create_dir(at("ben")).unwrap();
    std::fs::write(at("ben/ca.pem"), "mine").unwrap();
    assert_eq!(run(&["pki", "issue", &ca, ANA_SPIFFE_ID, &at("ben")]).code, 3);
    assert_eq!(folder_contents(&folder.path().join("ben")).len(), 1);
}

#[test]
fn check_reports_a_revoked_certificate() {
    let pki = PkiFolder::with_user();
    run(&["pki", "revoke", &pki.path_of("ca"), &pki.path_of("ana/cert.pem")]);
    assert_eq!(
        run(&["pki", "check", &pki.path_of("ana")]).code,
        0,
        "the folder has no revocation list yet"
    );
    std::fs::copy(pki.path_of("ca/crl.pem"), pki.path_of("ana/crl.pem")).unwrap();
    let checked = run(&["pki", "check", &pki.path_of("ana")]);
    assert_eq!(checked.code, 1);
    assert!(checked.stderr.contains("is revoked"), "{}", checked.stderr);
}
