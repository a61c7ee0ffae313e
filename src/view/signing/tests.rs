//! Tests of the key file. The checks of statements are tested through the commands, in the CLI's tests.

use super::{ExistingKey, KEY_FILE, KeyFile};
use crate::args::ClientArgs;
use cryptorun_core::types::ssh::PrivateKey;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

fn file_in(folder: &Path, name: &str) -> KeyFile {
    KeyFile { path: folder.join(name), may_prompt: false }
}

#[test]
fn the_key_is_beside_the_tls_key_unless_it_is_named() {
    let (cert, key) = (Some("ana/cert.pem".into()), Some("ana/key.pem".into()));
    let args = ClientArgs { cert, key, ..ClientArgs::default() };
    assert_eq!(KeyFile::locate(&args).unwrap().path, Path::new("ana/signing_key"));
    let args = ClientArgs { signing_key: Some("id".into()), ..args };
    assert_eq!(KeyFile::locate(&args).unwrap().path, Path::new("id"));
}

#[tokio::test]
async fn a_key_is_created_once_and_never_overwritten() {
    let folder = tempfile::tempdir().unwrap();
    let (file, other) = (file_in(folder.path(), KEY_FILE), file_in(folder.path(), "other"));
    let key = file.ensure().unwrap();
    assert_eq!(file.path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(file.ensure().unwrap(), key);
    other.ensure().unwrap();
    let refusal = file.set_up(other.path.to_str()).await.unwrap_err();
    assert!(refusal.to_string().contains("already holds the key"), "{refusal}");
    assert_eq!(file.load().unwrap().public, key);
}

#[tokio::test]
async fn a_public_key_file_links_to_the_private_key_beside_it() {
    let folder = tempfile::tempdir().unwrap();
    let (file, own) = (file_in(folder.path(), KEY_FILE), file_in(folder.path(), "id_ed25519"));
    let (key, public) = (own.ensure().unwrap(), own.path.with_extension("pub"));
    std::fs::write(&public, format!("{key} ana@laptop\r\n")).unwrap();
    assert_eq!(file.set_up(public.to_str()).await.unwrap(), key);
    assert_eq!(file.path.read_link().unwrap(), own.path.canonicalize().unwrap());
}

#[test]
fn pasted_keys_are_read_and_other_input_is_refused() {
    let key = PrivateKey::from_seed([1; 32]);
    let pasted = format!(" \"{} ana@laptop\"\n", key.public_key());
    assert_eq!(ExistingKey::find(&pasted).unwrap().public, key.public_key());
    let folder = tempfile::tempdir().unwrap();
    for (text, cause) in [
        (key.to_openssh().as_str(), "not its content"),
        ("ssh-ed25519 AAAAC3", "not a public key"),
        (folder.path().to_str().unwrap(), "not a file"),
        ("~/no such key", "No such file"),
    ] {
        let refusal = ExistingKey::find(text).unwrap_err().to_string();
        assert!(refusal.contains(cause) && !refusal.contains('~'), "{refusal}");
    }
}

#[test]
fn no_key_is_created_in_a_deployment_folder() {
    let root = tempfile::tempdir().unwrap();
    let (bundle, config) = (root.path().join("deploy/users/ana"), root.path().join("config"));
    std::fs::create_dir_all(&bundle).unwrap();
    std::fs::write(root.path().join("deploy/state.json"), "{}").unwrap();
    let context =
        "{ name: ana@prod, endpoints: [east:7400], ca: ca.pem, cert: cert.pem, key: key.pem }";
    std::fs::write(bundle.join("context.yaml"), context).unwrap();
    let path = super::key::default_path(&bundle.join("key.pem"), Some(config.clone()));
    assert_eq!(path, config.join("users/ana@prod/signing_key"));
    KeyFile::at(path).ensure().unwrap();
}
