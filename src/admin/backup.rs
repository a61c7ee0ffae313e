//! `cryptorun backup`: takes, lists and restores the backups of this host's worker.

use crate::process::runtime;
use clap::{Args, Subcommand};
use cryptorun_cli::invocation::show;
use cryptorun_cli::output::screen::Screen;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::Platform;
use cryptorun_platform::tls::{TlsStore, error_chain};
use cryptorun_view::args::{ClientArgs, shell_quote};
use cryptorun_view::failure::Failure;
use cryptorun_worker::app::backup::{Backups, CLUSTER_STATE, Destination, Manifest};
use cryptorun_worker::app::settings::{WorkerSettings, read_worker};
use serde::Serialize;
use std::fmt::Display;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Args)]
pub struct BackupArgs {
    /// The worker's settings file
    #[arg(
        long,
        short,
        global = true,
        value_name = "FILE",
        default_value = "/etc/cryptorun/worker.yaml"
    )]
    config: PathBuf,
    /// Folder that holds the backups, instead of `backup` in the settings
    #[arg(long, global = true, value_name = "FOLDER", visible_aliases = ["to", "from"])]
    folder: Option<PathBuf>,
    #[command(flatten)]
    client: ClientArgs,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Clone, Debug, Subcommand)]
enum Verb {
    /// Take a backup while the worker runs, and delete the oldest ones
    Create {
        /// Leave out the cluster's state, which needs the role `backup`
        #[arg(long)]
        data_only: bool,
    },
    /// List the backups, oldest first
    List,
    /// Restore a backup into the data folder of the stopped worker
    Restore {
        /// The backup's name; the newest by default
        name: Option<String>,
        /// Move the folder's present contents aside
        #[arg(long)]
        replace: bool,
    },
}

/// The summary of a backup that the commands print.
#[derive(Serialize)]
struct Summary {
    name: String,
    at: WallTime,
    files: usize,
    bytes: u64,
    has_cluster_state: bool,
}

struct BackupCommand<'a> {
    args: &'a BackupArgs,
    settings: WorkerSettings,
    backups: Backups,
    now: WallTime,
    screen: Screen,
}

pub fn run(args: &BackupArgs) -> ExitCode {
    let result = BackupCommand::open(args).and_then(|mut job| match &args.verb {
        Verb::Create { data_only } => job.create(*data_only),
        Verb::List => job.list(),
        Verb::Restore { name, replace } => job.restore(name.as_deref(), *replace),
    });
    let Err(failure) = result else { return ExitCode::SUCCESS };
    cryptorun_platform::telemetry::write_error(&failure.text());
    failure.exit().into()
}

impl<'a> BackupCommand<'a> {
    fn open(args: &'a BackupArgs) -> Result<Self, Failure> {
        let settings = read_worker(&args.config).map_err(|it| Failure::usage(error_chain(&it)))?;
        let destination =
            args.folder.clone().map(Destination::Folder).or(settings.backup.destination.clone());
        let destination = destination.ok_or_else(|| {
            let hint = format!(
                "add --folder FOLDER, or set backup.folder or backup.s3 in {}",
                args.config.display()
            );
            Failure::usage_hint("no place for backups is set", hint)
        })?;
        // Only the owner of the data folder may run this command, because the worker could not use files that another
        // user has created.
        if std::fs::metadata(&settings.data)
            .is_ok_and(|it| it.uid() != rustix::process::geteuid().as_raw())
        {
            let problem = format!("{} belongs to another user", settings.data.display());
            let hint = "run this as the worker's user, for example with sudo -u";
            return Err(Failure::usage_hint(problem, hint));
        }
        let tls =
            TlsStore::load(settings.tls.clone()).map_err(|it| Failure::usage(error_chain(&it)))?;
        let backups = Backups::open(&settings.data, &destination, &tls.id()).map_err(io_failure)?;
        let now = Platform::real(settings.data.clone()).clock.wall();
        Ok(Self { args, settings, backups, now, screen: Screen::of_process() })
    }

    /// Takes a backup.
    ///
    /// The cluster's state is saved before the worker's data, because a restored cluster grants no lease to a copy of
    /// the data that is older than the cluster expects. If saving the cluster's state fails, the data is still saved,
    /// but the backup is not marked complete.
    fn create(&mut self, data_only: bool) -> Result<(), Failure> {
        let file = self.backups.cluster_state_file().map_err(io_failure)?;
        let state = match data_only {
            true => Ok(()),
            false => runtime()
                .map_err(io_failure)?
                .block_on(cryptorun_cli::save_cluster_state(&self.args.client, &file)),
        };
        let created = self.backups.create(self.now, &mut progress_reporter(&mut self.screen));
        let (manifest, new_bytes) = created.map_err(io_failure)?;
        let address = self.backups.address();
        show(self.args.client.output, &mut self.screen, &Summary::of(&manifest), |it, _| {
            format!("{}, {} new\nin {address}\n", it.to_line(), megabytes(new_bytes))
        })?;
        state?;
        self.backups
            .mark_complete_and_prune(&manifest, self.settings.backup.keep)
            .map_err(io_failure)
    }

    fn list(&mut self) -> Result<(), Failure> {
        let read = |name: &String| self.backups.manifest(name).map(|it| Summary::of(&it));
        let all: Vec<Summary> =
            self.backup_names()?.iter().map(read).collect::<Result<_, _>>().map_err(io_failure)?;
        show(self.args.client.output, &mut self.screen, &all, |all, _| {
            all.iter().map(|it| it.to_line() + "\n").collect()
        })
    }

    fn restore(&mut self, name: Option<&str>, replace: bool) -> Result<(), Failure> {
        let names = self.backup_names()?;
        let Some(name) = names.iter().rfind(|it| name.is_none_or(|name| name == *it)) else {
            let hint = format!("choose from {}", names.join(", "));
            return Err(Failure::usage_hint("there is no such backup", hint));
        };
        let manifest = self.backups.manifest(name).map_err(io_failure)?;
        let aside = self.backups.restore(
            &manifest,
            replace,
            self.now,
            &mut progress_reporter(&mut self.screen),
        );
        let (aside, state) = (aside.map_err(io_failure)?, self.settings.data.join(CLUSTER_STATE));
        show(self.args.client.output, &mut self.screen, &Summary::of(&manifest), |it, _| {
            let mut text = format!("restored {}\n", it.to_line());
            if let Some(folder) = aside {
                text += &format!("the earlier contents are in {}\n", folder.display());
            }
            if it.has_cluster_state {
                let path = state.to_string_lossy();
                text += &format!("the cluster's state is in {}\n", shell_quote(&path));
            }
            text
        })
    }

    fn backup_names(&self) -> Result<Vec<String>, Failure> {
        let names = self.backups.backup_names().map_err(io_failure)?;
        if names.is_empty() {
            return Err(io_failure(format!("{} has no backup", self.backups.address())));
        }
        Ok(names)
    }
}

impl Summary {
    fn of(manifest: &Manifest) -> Self {
        Self {
            name: manifest.name(),
            at: manifest.at,
            files: manifest.files.len(),
            bytes: manifest.bytes(),
            has_cluster_state: manifest.has_cluster_state(),
        }
    }

    fn to_line(&self) -> String {
        let with = if self.has_cluster_state { "with" } else { "without" };
        let (name, files, size) = (&self.name, self.files, megabytes(self.bytes));
        format!("backup {name}: {files} files {with} the cluster's state, {size}")
    }
}

fn progress_reporter(screen: &mut Screen) -> impl FnMut(&str) {
    let (mut shown, mut files) = (Instant::now(), 0_u64);
    move |path| {
        files += 1;
        if shown.elapsed() >= PROGRESS_INTERVAL {
            shown = Instant::now();
            screen.print_stderr(format_args!("file {files}: {path}"));
        }
    }
}

fn megabytes(bytes: u64) -> String {
    format!("{} MB", bytes.div_ceil(1_000_000))
}

fn io_failure(error: impl Display) -> Failure {
    Failure::Check { message: error.to_string(), hint: None }
}
