//! A test fixture: a temporary operator's folder with a deployment file.

use crate::program::{ProgramOutput, closed_port, cryptorun};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU8, Ordering};

pub const EAST_BUNDLE: &str = "deploy/hosts/us-east-1";

pub struct DeploymentFolder {
    folder: tempfile::TempDir,
    /// The address prefix of the hosts, which append 1, 2 and 3. Each fixture has its own loopback addresses.
    pub network: String,
    /// A socket that reserves the port which the generated settings use as the venue's port.
    _venue: tokio::net::TcpSocket,
}

impl DeploymentFolder {
    /// Returns a deployment without signed approvals, for which `deploy render` creates every key.
    pub fn new() -> Self {
        let site = Self::signed();
        site.edit("deploy.yaml", "signed_approvals: true", "");
        site
    }

    /// Runs `deploy init` and fills in the hosts.
    pub fn signed() -> Self {
        static NEXT_NETWORK: AtomicU8 = AtomicU8::new(1);
        let fixture = NEXT_NETWORK.fetch_add(1, Ordering::Relaxed);
        let network = format!("127.{}.{fixture}.", 100 + std::process::id() % 100);
        let (_venue, port) = closed_port();
        let site = Self { folder: tempfile::tempdir().unwrap(), network, _venue };
        site.run_ok("deploy init");
        for host in 1..=3 {
            let address = format!("{}{host}", site.network);
            site.edit("deploy.yaml", &format!("host{host}.example.com"), &address);
        }
        // `doctor` must never reach a real venue.
        let venue =
            format!("{{ ws: 'ws://127.0.0.1:{port}/v2', rest: 'http://127.0.0.1:{port}' }}");
        site.append("deploy.yaml", &format!("worker: {{ venues: {{ kraken: {venue} }} }}\n"));
        site
    }

    pub fn rendered() -> Self {
        let site = Self::new();
        site.run_ok("deploy render");
        site
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
    }

    pub fn edit(&self, name: &str, old: &str, new: &str) {
        let text = self.read(name);
        assert!(text.contains(old), "{name} has no {old:?}:\n{text}");
        std::fs::write(self.path(name), text.replacen(old, new, 1)).unwrap();
    }

    pub fn append(&self, name: &str, lines: &str) {
        std::fs::write(self.path(name), self.read(name) + lines).unwrap();
    }

    pub fn copy(&self, from: &str, to: &str) {
        std::fs::copy(self.path(from), self.path(to)).unwrap();
    }

    pub fn run(&self, line: &str) -> ProgramOutput {
        let mut command = cryptorun(&line.split(' ').collect::<Vec<_>>());
        command.current_dir(self.folder.path()).env("XDG_CONFIG_HOME", self.path("config"));
        command.output().unwrap().into()
    }

    pub fn run_ok(&self, line: &str) -> String {
        self.run_expecting(0, line)
    }

    /// Runs a command, asserts its exit code, and returns stdout followed by stderr.
    pub fn run_expecting(&self, code: i32, line: &str) -> String {
        let output = self.run(line);
        assert_eq!(output.code, code, "{line}: {}{}", output.stdout, output.stderr);
        output.stdout + &output.stderr
    }

    /// Returns every rendered file with its content.
    pub fn files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        fn walk(path: &Path, files: &mut BTreeMap<PathBuf, Vec<u8>>) {
            match path.read_dir() {
                Ok(entries) => entries.for_each(|entry| walk(&entry.unwrap().path(), files)),
                Err(_) => drop(files.insert(path.to_owned(), std::fs::read(path).unwrap())),
            }
        }
        let mut files = BTreeMap::new();
        walk(&self.path("deploy"), &mut files);
        files
    }
}
