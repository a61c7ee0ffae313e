//! Where a verb stands: the cluster it speaks to, the screen it writes on, the form of its answers.

use crate::commands::doctor::Finding;
use crate::output::screen::Screen;
use cryptorun_core::model::config::ClusterConfig;
use cryptorun_core::model::config::sources::SourceKey;
use cryptorun_core::wire::{Simulation, SimulationRequest};
use cryptorun_platform::settings::SettingsError;
use cryptorun_view::args::Format;
use cryptorun_view::client::Client;
use cryptorun_view::failure::Failure;
use futures_util::future::LocalBoxFuture;
use serde::Serialize;
use std::path::{Path, PathBuf};

/// What lives with the processes that obey it, and is of use without them; `main` brings it here: readers of
/// configuration files, a writer of one, the deciding code over recorded history.
pub trait Checker: Send + Sync {
    /// Checks one file and says what kind it is: `node.yaml`, `cluster.yaml`.
    fn check(&self, path: &Path) -> Result<String, SettingsError>;

    /// What files that are right by themselves say against each other: beside the one that holds, what
    /// another one says.
    fn compare(&self, _files: &[PathBuf]) -> Vec<(PathBuf, String)> {
        Vec::new()
    }

    /// Checks valid files against each other and against their certificates. A finding's subject is a path.
    fn cross_check(&self, _files: &[PathBuf]) -> Vec<Finding> {
        Vec::new()
    }

    /// Checks the processes that these files describe on this machine; without paths, the installed ones.
    fn inspect_host<'a>(&'a self, _paths: &'a [PathBuf]) -> LocalBoxFuture<'a, Vec<Finding>> {
        Box::pin(async { Vec::new() })
    }

    /// What each key of a `data_sources.yaml` does in a cluster.
    fn sources(
        &self,
        _file: &Path,
        _config: &ClusterConfig,
    ) -> Result<Vec<SourceKey>, SettingsError> {
        Ok(Vec::new())
    }

    /// Reads what a cluster starts from.
    fn cluster(&self, path: &Path) -> Result<ClusterConfig, SettingsError>;

    /// Writes what a cluster agreed on as such a file.
    fn written(&self, config: &ClusterConfig) -> String;

    /// Replays an incident that a node gave out.
    ///
    /// # Errors
    /// Why it cannot be, in a sentence.
    fn simulate(&self, folder: &Path, request: &SimulationRequest) -> Result<Simulation, String>;
}

/// What `main` knows and this crate must not: the whole grammar, the readers of files.
pub struct Host {
    /// The program's whole grammar, for completions.
    pub grammar: clap::Command,
    /// Readers of configuration files.
    pub checker: Box<dyn Checker>,
}

/// What every verb is handed.
pub struct Context {
    /// The cluster.
    pub client: Client,
    /// The terminal.
    pub screen: Screen,
    /// The form of results.
    pub format: Format,
    /// Certificates of the authorities that the caller trusts.
    pub ca: Option<PathBuf>,
}

impl Context {
    /// Prints a result: `table` makes the text for people.
    pub fn show<T: Serialize>(
        &mut self,
        value: &T,
        table: impl FnOnce(&T, &Screen) -> String,
    ) -> Result<(), Failure> {
        show(self.format, &mut self.screen, value, table)
    }

    /// Why somebody asks, where that may stay open: as given, or asked for on a terminal.
    pub fn reason(&mut self, given: Option<String>) -> Option<String> {
        given
            .filter(|reason| !reason.trim().is_empty())
            .or_else(|| self.screen.ask("reason (optional):"))
    }
}

/// The same for a verb that speaks to no cluster.
pub fn show<T: Serialize>(
    format: Format,
    screen: &mut Screen,
    value: &T,
    table: impl FnOnce(&T, &Screen) -> String,
) -> Result<(), Failure> {
    let text = match format {
        Format::Table => table(value, screen),
        Format::Csv => {
            let (header, rows) = crate::output::csv::of(value)?;
            screen.header_once(header) + &rows
        }
        Format::Json | Format::Yaml => crate::output::formats::data(format, value)?,
    };
    screen.result(&text)
}
