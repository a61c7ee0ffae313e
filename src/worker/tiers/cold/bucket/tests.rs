//! Bucket tests against a fake store and against `moto_server`, which must be on the PATH.

mod fake_store;

use super::{BucketCredentials, BucketSettings};
use crate::tiers::cold::folder::Folder;
use crate::tiers::cold::storage::PART_BYTES;
use crate::tiers::cold::tests::data_file;
use cryptorun_platform::segments::Owner;
use fake_store::{Behaviour, FakeStore};
use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;
use tempfile::TempDir;

const BUCKET: &str = "history";
const OWN: Owner = Owner([7; 16]);

pub struct Server {
    child: Child,
    port: u16,
}

impl Drop for Server {
    fn drop(&mut self) {
        drop((self.child.kill(), self.child.wait()));
    }
}

/// Starts `moto_server` with an empty bucket.
fn start_server() -> Server {
    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let mut command = Command::new("moto_server");
    command.args(["--host", "127.0.0.1", "--port", &port.to_string()]);
    command.stdout(Stdio::null()).stderr(Stdio::null());
    let mut server = Server { child: command.spawn().expect("moto_server is on the PATH"), port };
    let mut stream = loop {
        match TcpStream::connect(("127.0.0.1", port)) {
            Ok(stream) => break stream,
            Err(_) => assert!(server.child.try_wait().unwrap().is_none(), "moto_server exited"),
        }
        thread::sleep(Duration::from_millis(20));
    };
    write!(stream, "PUT /{BUCKET} HTTP/1.1\r\nhost: 127.0.0.1\r\ncontent-length: 0\r\n\r\n")
        .unwrap();
    let mut message = String::new();
    BufReader::new(stream).read_line(&mut message).unwrap();
    assert!(message.contains(" 200 "), "{message}");
    server
}

/// Returns settings with dummy credentials and a loopback endpoint, so that tests contact no other host.
fn settings(dir: &Path, port: u16) -> BucketSettings {
    let keys = dir.join("keys");
    let text = "[other]\naws_access_key_id = x\n[default]\naws_access_key_id = trial\n\
                aws_secret_access_key = trial\n";
    std::fs::write(&keys, text).unwrap();
    BucketSettings {
        bucket: BUCKET.to_owned(),
        prefix: "trial/east".to_owned(),
        region: "us-east-1".to_owned(),
        is_region_declared: true,
        endpoint: Some(format!("http://127.0.0.1:{port}")),
        ca: None,
        credentials: BucketCredentials::File(keys),
        kms_key: None,
        worker_region: "us-east-1".into(),
    }
}

fn open(dir: &TempDir, port: u16, owner: Owner) -> io::Result<Folder> {
    let storage = settings(dir.path(), port).open(Path::new("cold-global"), owner)?;
    Folder::with_storage(dir.path(), storage)
}

/// Runs `test` on an empty folder in a bucket, for tests that apply to every storage backend.
pub fn with_folder(test: impl Fn(&Folder)) {
    let server = start_server();
    let dir = tempfile::tempdir().unwrap();
    test(&open(&dir, server.port, OWN).unwrap());
}

#[test]
#[ignore = "needs moto_server on the PATH"]
fn multipart_files_round_trip_and_other_workers_are_rejected() {
    let server = start_server();
    let dir = tempfile::tempdir().unwrap();
    let folder = open(&dir, server.port, OWN).unwrap();
    assert_eq!(folder.table_address("trades"), "s3://history/trial/east/cold-global/trades");
    // Test a size slightly over two upload parts, and exactly two parts.
    for len in [(16 << 20) + 5, 16 << 20] {
        let bytes: Vec<u8> = (0..len).map(|at: u32| (at / 3) as u8).collect();
        let file = data_file(&bytes);
        folder.put("trades", &file, &bytes).unwrap();
        assert!(folder.has_file("trades", &file).unwrap());
        assert!(folder.verify_file("trades", &file).unwrap());
        folder.put("trades", &file, &bytes).unwrap();
        let end = folder.read("trades", &file.path(), file.bytes - 2, 9).unwrap();
        assert_eq!(end, bytes[bytes.len() - 2..]);
        assert_eq!(folder.read("trades", &file.path(), file.bytes, 9).unwrap(), b"");
    }
    drop(folder);
    open(&dir, server.port, OWN).unwrap();
    let other = open(&dir, server.port, Owner([8; 16])).err().unwrap().to_string();
    assert!(other.contains("another worker"), "{other}");
}

#[test]
fn store_without_conditional_writes_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let refused =
        open(&dir, FakeStore::start(Behaviour::Overwrites).port, OWN).err().unwrap().to_string();
    assert!(refused.contains("If-None-Match"), "{refused}");
}

#[test]
fn unresponsive_store_returns_errors_and_does_not_block_close() {
    let dir = tempfile::tempdir().unwrap();
    // This listener never accepts, so requests to it hang.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let folder = open(&dir, silent.local_addr().unwrap().port(), OWN).unwrap();
    let file = data_file(b"x");
    thread::scope(|scope| {
        let request = scope.spawn(|| folder.has_file("trades", &file));
        folder.close();
        assert!(request.join().unwrap().is_err());
    });
    assert!(folder.find_missing_files("trades", vec![file]).is_err());
}

#[test]
fn missing_credentials_are_reported_on_open() {
    let dir = tempfile::tempdir().unwrap();
    let settings = settings(dir.path(), 9);
    std::fs::write(dir.path().join("keys"), "[default]\naws_access_key_id = half\n").unwrap();
    let message = settings.open(Path::new("cold-global"), OWN).err().unwrap().to_string();
    assert!(message.contains("keys has no aws_access_key_id"), "{message}");
}

#[test]
fn a_worker_with_the_same_name_in_another_region_is_refused() {
    let (dir, store) = (tempfile::tempdir().unwrap(), FakeStore::start(Behaviour::Correct));
    // Simulate the ownership marker of an older release, which did not record the region.
    let (owner, claim) =
        ("/history/trial/east/cold-global/owner", format!("{}\n", "07".repeat(16)));
    store.objects.lock().unwrap().entry(owner.to_owned()).or_default().body = claim.clone().into();
    open(&dir, store.port, OWN).unwrap();

    let namesake =
        BucketSettings { worker_region: "us-west-2".into(), ..settings(dir.path(), store.port) };
    let error = namesake.open(Path::new("cold-global"), OWN).err().unwrap().to_string();
    assert!(error.contains("another worker"), "{error}");
    open(&dir, store.port, OWN).unwrap();
    let stored = store.objects.lock().unwrap()[owner].body.clone();
    assert_eq!(stored, claim.as_bytes(), "a rollback still opens it");
}

#[test]
fn objects_are_encrypted_with_the_configured_kms_key() {
    let (dir, store) = (tempfile::tempdir().unwrap(), FakeStore::start(Behaviour::Correct));
    let kms_key = Some("alias/history".to_owned());
    let settings = BucketSettings { kms_key, ..settings(dir.path(), store.port) };
    let staged = dir.path().join("staged");
    std::fs::write(&staged, "rows").unwrap();
    assert!(settings.open(Path::new("cold-global"), OWN).unwrap().create(&staged, "file").unwrap());
    let headers = &store.objects.lock().unwrap()["/history/trial/east/cold-global/file"].headers;
    assert_eq!(headers["x-amz-server-side-encryption"], "aws:kms");
    assert_eq!(headers["x-amz-server-side-encryption-aws-kms-key-id"], "alias/history");
}

#[test]
fn transfers_on_a_slow_link_outlast_the_request_timeout() {
    let (dir, store) = (tempfile::tempdir().unwrap(), FakeStore::start(Behaviour::Slow));
    let storage = settings(dir.path(), store.port).open(Path::new("cold-global"), OWN).unwrap();
    let (bytes, staged) = (vec![7; PART_BYTES], dir.path().join("staged"));
    std::fs::write(&staged, &bytes).unwrap();
    let existing = "/history/trial/east/cold-global/old".to_owned();
    store.objects.lock().unwrap().entry(existing).or_default().body = bytes.clone();
    thread::scope(|scope| {
        scope.spawn(|| assert!(storage.create(&staged, "new").unwrap()));
        assert!(storage.read("old", 0, PART_BYTES).unwrap() == bytes);
    });
}
