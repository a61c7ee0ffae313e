//! The checks behind `config check` and `doctor` that need the settings of nodes and workers.

mod certificates;
mod consistency;
mod host;
mod peers;
mod tables;
mod time;
mod venues;

use crate::deploy::{self, Location};
use crate::settings_files::{SettingsChecker, SettingsFileKind};
use cryptorun_cli::Checker;
use cryptorun_cli::commands::doctor::{Finding, FindingBuilder, FindingLevel};
use cryptorun_control::settings::{NodeSettings, read_cluster, read_node};
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::types::region::RegionName;
use cryptorun_platform::identity::IdentityClass;
use cryptorun_platform::settings::Reader;
use cryptorun_platform::tls::{TlsFiles, error_chain};
use cryptorun_worker::app::settings::{WorkerSettings, read_worker};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// The folder that a bundle is installed into.
const INSTALL_FOLDER: &str = "/etc/cryptorun";
const SETTINGS_FILE_NAMES: [&str; 3] = ["node.yaml", "worker.yaml", "cluster.yaml"];

/// The settings files that were parsed successfully.
#[derive(Default)]
struct Settings {
    cluster: Option<(PathBuf, ClusterConfig)>,
    nodes: Vec<(PathBuf, NodeSettings)>,
    workers: Vec<(PathBuf, WorkerSettings)>,
}

/// The settings that a node and a worker have in common.
struct Process<'a> {
    file: &'a Path,
    class: IdentityClass,
    region: &'a RegionName,
    /// The node id, or `None` for a worker.
    node: Option<u64>,
    tls: TlsFiles,
    data: &'a Path,
    /// The listen addresses with their settings keys. The API address is first.
    listeners: [(&'static str, SocketAddr); 3],
}

/// Checks settings files against each other and against their certificates. The files need not belong to this host.
pub fn check_files(paths: &[PathBuf]) -> Vec<Finding> {
    let settings = Settings::read(paths);
    let mut findings = consistency::check(&settings);
    for process in settings.processes() {
        findings.extend(match certificates::find_unreadable_file(&process) {
            Some(finding) => vec![Finding { level: FindingLevel::Warning, ..finding }],
            None => certificates::check(&process, &settings).0,
        });
    }
    findings
}

/// Adds the variables of the worker's service, such as its proxy and a bucket's keys, to the environment, so that
/// [`check_host`] connects as the worker does. Call this before any thread starts.
pub fn load_worker_environment(given: &[PathBuf]) {
    let default = [PathBuf::from(INSTALL_FOLDER)];
    let paths = if given.is_empty() { &default } else { given };
    for path in paths.iter().flat_map(|path| settings_files_at(path)) {
        // The file is optional, and usually only root can read it.
        drop(dotenvy::from_path_override(path.with_file_name("worker.env")));
    }
}

/// Checks the processes that are configured for this machine, and a deployment's bundles.
pub async fn check_host(given: &[PathBuf]) -> Vec<Finding> {
    let defaults = [INSTALL_FOLDER, deploy::DEFAULT_FILE_NAME]
        .map(PathBuf::from)
        .into_iter()
        .filter(|path| path.exists());
    let paths: Vec<PathBuf> = if given.is_empty() { defaults.collect() } else { given.to_vec() };
    let mut findings = Vec::new();
    for folder in given.iter().filter(|path| settings_files_at(path).is_empty()) {
        let probe = FindingBuilder::new("settings", folder.display());
        findings.push(probe.fail("has no settings file", "name the files to check"));
    }
    let paths: Vec<PathBuf> = paths.iter().flat_map(|path| settings_files_at(path)).collect();
    for path in &paths {
        let probe = FindingBuilder::new("settings", path.display());
        findings.push(match SettingsChecker.check(path) {
            Ok(kind) => probe.ok(format!("is a valid {kind}")),
            Err(error) => probe.fail(error_chain(&error), "correct the file"),
        });
        if detect_kind(path) == Some(SettingsFileKind::Deployment) {
            findings.extend(check_bundles(path));
        }
    }
    let settings = Settings::read(&paths);
    findings.extend(consistency::check(&settings));
    for process in settings.processes() {
        let (found, tls) = match certificates::find_unreadable_file(&process) {
            Some(finding) => (vec![finding], None),
            None => certificates::check(&process, &settings),
        };
        findings.extend(found);
        findings.extend(host::check_disk(&process));
        findings.extend(host::check_ports(&process, tls.as_ref()).await);
        if let Some(tls) = &tls {
            findings.extend(peers::check(process.file, &settings, tls).await);
        }
    }
    if !(settings.nodes.is_empty() && settings.workers.is_empty()) {
        findings.push(time::check(Path::new("/")));
    }
    for (_, worker) in &settings.workers {
        findings.extend(tables::check(worker).await);
        findings.extend(venues::check(worker).await);
    }
    findings
}

/// Checks the rendered settings and certificates of a deployment's hosts.
fn check_bundles(file: &Path) -> Vec<Finding> {
    let out = Location { file: file.to_owned(), out: None }.folder();
    let hosts =
        out.join("hosts").read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    let mut paths: Vec<PathBuf> =
        hosts.chain([out.clone()]).flat_map(|path| settings_files_at(&path)).collect();
    paths.retain(|path| path.is_file());
    paths.sort();
    let (probe, mut findings) =
        (FindingBuilder::new("settings", out.display()), check_files(&paths));
    findings.retain(|finding| finding.level != FindingLevel::Ok);
    match paths.is_empty() {
        true => vec![probe.warn("has no bundles", "run: cryptorun deploy render")],
        false if findings.is_empty() => {
            vec![probe.ok("the bundles and their certificates fit together")]
        }
        false => findings,
    }
}

fn settings_files_at(path: &Path) -> Vec<PathBuf> {
    if !path.is_dir() {
        return vec![path.to_owned()];
    }
    SETTINGS_FILE_NAMES.iter().map(|name| path.join(name)).filter(|path| path.exists()).collect()
}

/// Detects the kind of a regular file. Returns `None` for a pipe, which can be read only once.
fn detect_kind(path: &Path) -> Option<SettingsFileKind> {
    path.is_file().then(|| Reader::open(path).ok())?.map(|file| SettingsFileKind::of(&file, path))
}

impl Settings {
    fn read(paths: &[PathBuf]) -> Self {
        let mut all = Self::default();
        let mut clusters = Vec::new();
        for path in paths {
            match detect_kind(path) {
                Some(SettingsFileKind::Node) => {
                    all.nodes.extend(read_node(path).map(|it| (path.clone(), it)))
                }
                Some(SettingsFileKind::Worker) => {
                    all.workers.extend(read_worker(path).map(|it| (path.clone(), it)))
                }
                Some(SettingsFileKind::Cluster) => {
                    clusters.extend(read_cluster(path).map(|it| (path.clone(), it)))
                }
                _ => {}
            }
        }
        // With several cluster files, there is no way to tell which one a process belongs to.
        all.cluster = clusters.pop().filter(|_| clusters.is_empty());
        all
    }

    fn processes(&self) -> Vec<Process<'_>> {
        let nodes = self.nodes.iter().map(|(file, it @ NodeSettings { listen, .. })| Process {
            file,
            class: IdentityClass::Node,
            region: &it.region,
            node: Some(it.node),
            tls: it.tls.clone(),
            data: &it.data,
            listeners: [("api", listen.api), ("raft", listen.raft), ("health", listen.health)],
        });
        let workers =
            self.workers.iter().map(|(file, it @ WorkerSettings { listen, .. })| Process {
                file,
                class: IdentityClass::Worker,
                region: &it.region,
                node: None,
                tls: it.tls.clone(),
                data: &it.data,
                listeners: [("api", listen.api), ("data", listen.data), ("health", listen.health)],
            });
        nodes.chain(workers).collect()
    }
}
