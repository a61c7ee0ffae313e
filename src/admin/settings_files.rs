//! Recognizes and checks the settings files, for `config check` and `doctor`.

use crate::{deploy, inspect};
use cryptorun_cli::Checker;
use cryptorun_cli::commands::doctor::Finding;
use cryptorun_control::service::simulate_offline;
use cryptorun_control::settings::{
    DataSources, cluster_of, node_of, read_cluster, read_sources, sources_beside, sources_of,
    write_cluster,
};
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::model::config::sources::SourceKey;
use cryptorun_core::wire::{Simulation, SimulationRequest};
use cryptorun_platform::settings::{Reader, SettingsError};
use cryptorun_view::failure::Failure;
use cryptorun_worker::app::settings::read_worker_from;
use futures_util::future::LocalBoxFuture;
use std::path::{Path, PathBuf};

/// The [`Checker`] for all kinds of settings files.
pub struct SettingsChecker;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingsFileKind {
    Deployment,
    Node,
    Worker,
    Cluster,
    Sources,
}

/// Top-level keys that identify the kind of a settings file. The first match wins.
const IDENTIFYING_KEYS: [(&str, SettingsFileKind); 16] = [
    ("hosts", SettingsFileKind::Deployment),
    ("users", SettingsFileKind::Deployment),
    ("cluster", SettingsFileKind::Cluster),
    ("regions", SettingsFileKind::Cluster),
    ("people", SettingsFileKind::Cluster),
    ("node", SettingsFileKind::Node),
    ("control", SettingsFileKind::Worker),
    ("advertise", SettingsFileKind::Worker),
    ("seal_every", SettingsFileKind::Worker),
    ("queue", SettingsFileKind::Worker),
    ("programs", SettingsFileKind::Node),
    ("history", SettingsFileKind::Node),
    ("cold", SettingsFileKind::Sources),
    ("tiers", SettingsFileKind::Sources),
    ("datasets", SettingsFileKind::Sources),
    ("region", SettingsFileKind::Node),
];

impl SettingsFileKind {
    /// Detects a file's kind from its keys, or from its name if no key identifies it.
    pub fn of(file: &Reader, path: &Path) -> Self {
        let has = |key: &str| file.raw().is_some_and(|value| value.get(key).is_some());
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        match IDENTIFYING_KEYS.iter().find(|(key, _)| has(key)) {
            Some((_, kind)) => *kind,
            None if name.contains("deploy") => Self::Deployment,
            None if name.contains("node") => Self::Node,
            None if name.contains("worker") => Self::Worker,
            None if name.contains("sources") => Self::Sources,
            None => Self::Cluster,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Deployment => deploy::DEFAULT_FILE_NAME,
            Self::Node => "node.yaml",
            Self::Worker => "worker.yaml",
            Self::Cluster => "cluster.yaml",
            Self::Sources => "data_sources.yaml",
        }
    }
}

impl Checker for SettingsChecker {
    fn check(&self, path: &Path) -> Result<String, SettingsError> {
        let file = Reader::open(path)?;
        let kind = SettingsFileKind::of(&file, path);
        match kind {
            SettingsFileKind::Deployment => deploy::check(file, path)?,
            SettingsFileKind::Node => drop(node_of(file, path)?),
            SettingsFileKind::Worker => drop(read_worker_from(file, path)?),
            SettingsFileKind::Sources => drop(sources_of(file)?),
            SettingsFileKind::Cluster => {
                let beside =
                    sources_beside(path).map(|beside| read_sources(&beside)).transpose()?;
                drop(cluster_of(file, beside.as_ref())?);
            }
        }
        Ok(kind.name().to_owned())
    }

    fn find_overrides(&self, paths: &[PathBuf]) -> Vec<(PathBuf, String)> {
        let of_kind = |path: &&PathBuf, kind: SettingsFileKind| {
            path.is_file()
                && Reader::open(path).is_ok_and(|file| SettingsFileKind::of(&file, path) == kind)
        };
        let given = paths.iter().find(|path| of_kind(path, SettingsFileKind::Sources));
        let mut found = Vec::new();
        for path in paths.iter().filter(|path| of_kind(path, SettingsFileKind::Cluster)) {
            let Some(sources) = given.cloned().or_else(|| sources_beside(path)) else { continue };
            // Errors in either file alone have already been reported by that file's own check.
            let Ok(read) = read_sources(&sources) else { continue };
            let Ok(file) = Reader::open(path) else { continue };
            let name = sources.display();
            match cluster_of(file, Some(&read)) {
                Ok(cluster) => found.extend(
                    contradictions(&read, &cluster)
                        .map(|text| (path.clone(), format!("{name}: {text}"))),
                ),
                Err(problems) => found.push((path.clone(), format!("with {name}: {problems}"))),
            }
        }
        found
    }

    fn cross_check(&self, paths: &[PathBuf]) -> Vec<Finding> {
        inspect::check_files(paths)
    }

    fn inspect_host<'a>(&'a self, paths: &'a [PathBuf]) -> LocalBoxFuture<'a, Vec<Finding>> {
        Box::pin(inspect::check_host(paths))
    }

    fn explain_sources(
        &self,
        path: &Path,
        config: &ClusterConfig,
    ) -> Result<Vec<SourceKey>, SettingsError> {
        Ok(read_sources(path)?.effects(config))
    }

    fn read_cluster_config(&self, path: &Path) -> Result<ClusterConfig, SettingsError> {
        read_cluster(path)
    }

    fn read_with_signing(&self, path: &Path) -> Result<(ClusterConfig, bool), SettingsError> {
        let sources = sources_beside(path).map(|beside| read_sources(&beside)).transpose()?;
        let file = Reader::open(path)?;
        let is_signed = file.bool("signed_approvals").default(false);
        Ok((cluster_of(file, sources.as_ref())?, is_signed))
    }

    fn format_cluster_config(&self, config: &ClusterConfig) -> String {
        write_cluster(config)
    }

    fn simulate(&self, folder: &Path, request: &SimulationRequest) -> Result<Simulation, Failure> {
        simulate_offline(folder, request).map_err(Failure::usage)
    }
}

fn contradictions(sources: &DataSources, cluster: &ClusterConfig) -> impl Iterator<Item = String> {
    let lines = sources.effects(cluster).into_iter().filter(|line| line.contradicted);
    lines.map(|line| format!("{}: {} is {}", line.key, line.value, line.effect))
}
