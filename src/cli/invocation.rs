//! The environment of a command: the cluster client, the terminal and the output format.

use crate::commands::doctor::Finding;
use crate::output::screen::Screen;
use cryptorun_client::api::transport::Method;
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::model::config::sources::SourceKey;
use cryptorun_core::wire::{Accepted, Simulation, SimulationRequest};
use cryptorun_platform::settings::SettingsError;
use cryptorun_view::args::{ClientArgs, Format};
use cryptorun_view::client::CliClient;
use cryptorun_view::failure::Failure;
use cryptorun_view::signing::KeyFile;
use futures_util::future::LocalBoxFuture;
use serde::Serialize;
use std::path::{Path, PathBuf};

/// Functions that the binary supplies, so that this crate need not depend on the servers: reading and writing settings
/// files, and replaying recorded history.
pub trait Checker: Send + Sync {
    /// Validates one settings file and returns its kind, such as `node.yaml` or `cluster.yaml`.
    fn check(&self, path: &Path) -> Result<String, SettingsError>;

    /// Compares individually valid files. Returns each file that overrides another's setting, with a description.
    fn find_overrides(&self, _files: &[PathBuf]) -> Vec<(PathBuf, String)> {
        Vec::new()
    }

    /// Checks valid settings files against each other and against their certificates. The `subject` of each returned
    /// finding is a file's path.
    fn cross_check(&self, _files: &[PathBuf]) -> Vec<Finding> {
        Vec::new()
    }

    /// Runs the `doctor` checks for the local processes that these settings files describe. If no paths are given, uses
    /// the installed settings files.
    fn inspect_host<'a>(&'a self, _paths: &'a [PathBuf]) -> LocalBoxFuture<'a, Vec<Finding>> {
        Box::pin(async { Vec::new() })
    }

    /// Explains the effect of each key of a `data_sources.yaml` in a cluster.
    fn explain_sources(
        &self,
        _file: &Path,
        _config: &ClusterConfig,
    ) -> Result<Vec<SourceKey>, SettingsError> {
        Ok(Vec::new())
    }

    /// Reads a `cluster.yaml`.
    fn read_cluster_config(&self, path: &Path) -> Result<ClusterConfig, SettingsError>;

    /// Reads a `cluster.yaml`, and whether it asks for signed approvals. It is read once, because it may be a pipe.
    fn read_with_signing(&self, path: &Path) -> Result<(ClusterConfig, bool), SettingsError> {
        Ok((self.read_cluster_config(path)?, false))
    }

    /// Renders a configuration as a `cluster.yaml`.
    fn format_cluster_config(&self, config: &ClusterConfig) -> String;

    /// Replays an exported incident.
    fn simulate(&self, folder: &Path, request: &SimulationRequest) -> Result<Simulation, Failure>;
}

/// The parts of the binary that commands need, but that this crate must not depend on.
pub struct Host {
    /// The binary's full command definition, for shell completions.
    pub command_definition: clap::Command,
    pub checker: Box<dyn Checker>,
}

/// The state passed to every command that contacts a cluster.
pub struct Context {
    pub client: CliClient,
    pub screen: Screen,
    pub format: Format,
    /// File with the CA certificates that the caller trusts.
    pub ca: Option<PathBuf>,
    /// The client options as they were given.
    pub args: ClientArgs,
}

impl Context {
    /// Prints a result in the selected format. `table` renders the human-readable form.
    pub fn show<T: Serialize>(
        &mut self,
        value: &T,
        table: impl FnOnce(&T, &Screen) -> String,
    ) -> Result<(), Failure> {
        show(self.format, &mut self.screen, value, table)
    }

    /// Returns the place of the caller's signing key.
    pub fn key_file(&self) -> Result<KeyFile, Failure> {
        Ok(KeyFile { may_prompt: self.screen.terminal.interactive, ..KeyFile::locate(&self.args)? })
    }

    /// Sends a change to the cluster.
    pub async fn post(&self, path: &str, body: &impl Serialize) -> Result<Accepted, Failure> {
        self.client.change(Method::Post, path, body).await
    }

    /// Returns the reason for the audit log: `given` if it is set, and otherwise what the user types at a prompt on a
    /// terminal.
    pub fn optional_reason(&mut self, given: Option<String>) -> Option<String> {
        given
            .filter(|reason| !reason.trim().is_empty())
            .or_else(|| self.screen.prompt("reason (optional):"))
    }
}

/// Prints a result like [`Context::show`], for commands that run without a cluster.
pub fn show<T: Serialize>(
    format: Format,
    screen: &mut Screen,
    value: &T,
    table: impl FnOnce(&T, &Screen) -> String,
) -> Result<(), Failure> {
    let text = match format {
        Format::Table => table(value, screen),
        Format::Csv => {
            let (header, rows) = crate::output::csv::to_csv(value)?;
            screen.csv_header_if_new(header) + &rows
        }
        Format::Json | Format::Yaml => crate::output::formats::serialize_result(format, value)?,
    };
    screen.write_result(&text)
}
