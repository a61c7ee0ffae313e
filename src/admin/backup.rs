//! `cryptorun backup`: takes, lists, verifies and restores the backups of this host's worker.

mod summary;

use crate::process::runtime;
use clap::{Args, Subcommand};
use cryptorun_cli::invocation::show;
use cryptorun_cli::output::screen::Screen;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::Platform;
use cryptorun_platform::tls::{TlsStore, error_chain};
use cryptorun_view::args::ClientArgs;
use cryptorun_view::failure::Failure;
use cryptorun_worker::app::assignment::KnownAssignment;
use cryptorun_worker::app::backup::{
    BackupAccess, BackupOwner, BackupRequest, Backups, CLUSTER_STATE, Catalog, DefaultBackup,
    Destination, Manifest,
};
use cryptorun_worker::app::settings::{WorkerSettings, read_worker};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use summary::{CreatedSummary, RestoredSummary, Summary, VerifiedSummary};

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
        /// Leave out the cluster's state
        #[arg(long)]
        data_only: bool,
        /// Go on although the destination has lost this worker's backups
        #[arg(long)]
        afresh: bool,
        /// Run as the worker's child: also check the kept backups, and print only the cause of a failure
        #[arg(long, hide = true)]
        scheduled: bool,
    },
    /// List the backups, oldest first, with the data that each holds
    List,
    /// Read a backup back, and name its damaged files
    Verify {
        /// The backup's name; the last complete one by default
        name: Option<String>,
    },
    /// Restore a backup into the data folder of the stopped worker
    Restore {
        /// The backup's name; the last complete one by default, unless another has data that it lacks
        name: Option<String>,
        /// Move the folder's present contents aside
        #[arg(long)]
        replace: bool,
    },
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
        Verb::Create { data_only, afresh, .. } => job.create(*data_only, *afresh),
        Verb::List => job.list(),
        Verb::Verify { name } => job.verify(name.as_deref()),
        Verb::Restore { name, replace } => job.restore(name.as_deref(), *replace),
    });
    let Err(failure) = result else { return ExitCode::SUCCESS };
    match args.is_scheduled() {
        true => println!("{failure}"),
        false => cryptorun_platform::telemetry::write_error(&failure.text()),
    }
    failure.exit().into()
}

impl BackupArgs {
    fn is_scheduled(&self) -> bool {
        matches!(self.verb, Verb::Create { scheduled: true, .. })
    }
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
        let access = match args.verb {
            Verb::Create { scheduled: true, .. } => BackupAccess::CreateScheduled,
            Verb::Create { .. } => BackupAccess::Create,
            Verb::Restore { .. } => BackupAccess::Restore,
            Verb::List | Verb::Verify { .. } => BackupAccess::Read,
        };
        if access != BackupAccess::Read && belongs_to_another_user(&settings) {
            let problem = format!("{} belongs to another user", settings.data.display());
            let hint = "run this as the worker's user, for example with sudo -u";
            return Err(Failure::usage_hint(problem, hint));
        }
        let tls = TlsStore::enroll_and_load(settings.tls.clone())
            .map_err(|it| Failure::usage(error_chain(&it)))?;
        let platform = Platform::real(settings.data.clone());
        let (known, region) = (KnownAssignment::load(&*platform.disk), &settings.region);
        let is_allowed = match access {
            BackupAccess::Create => {
                settings.may_copy_folder_to(&settings.backup_outlet(&destination), known.as_ref())
            }
            BackupAccess::CreateScheduled => {
                settings.may_schedule_backups_to(&destination, known.as_ref())
            }
            BackupAccess::Read | BackupAccess::Restore => true,
        };
        if !is_allowed {
            return Err(Failure::usage_hint(
                format!(
                    "this worker has rows that must stay in {region}, and the backups are not declared to be there"
                ),
                format!(
                    "give this worker a bucket in {region} and set backup.s3.region, or a folder and backup.region"
                ),
            ));
        }
        let owner = BackupOwner {
            cluster: known.map(|it| it.assignment.cluster),
            authorities: tls.credentials().trusts.into_iter().map(|it| it.authority).collect(),
        };
        let backups = Backups::open(&settings.data, &destination, &tls.id(), owner, access)
            .map_err(Failure::check)?;
        let now = platform.clock.wall();
        Ok(Self { args, settings, backups, now, screen: Screen::of_process() })
    }

    /// Takes a backup.
    ///
    /// The cluster's state is saved before the worker's data, because a restored cluster grants no lease to a copy of
    /// the data that is older than the cluster expects. If saving the cluster's state fails, the data is still saved,
    /// but the backup is not marked complete.
    fn create(&mut self, data_only: bool, starts_afresh: bool) -> Result<(), Failure> {
        if self.args.is_scheduled() {
            // Ingestion comes first. A backup at the usual priority is no failure.
            _ = rustix::process::nice(10);
        }
        let file = self.backups.cluster_state_file().map_err(Failure::check)?;
        let state = match data_only {
            true => Ok(()),
            false => runtime()
                .map_err(Failure::check)?
                .block_on(cryptorun_cli::save_cluster_state(&self.client_args(), &file)),
        };
        let problems = state.is_err().then(|| "the cluster's state could not be read".to_owned());
        let request = BackupRequest {
            at: self.now,
            problems: problems.into_iter().collect(),
            has_bucket: self.settings.bucket.is_some(),
            starts_afresh,
        };
        let created = self.backups.create(request, &mut progress_reporter(&mut self.screen));
        let (created, address) = (created.map_err(Failure::check)?, self.backups.address());
        let summary = CreatedSummary::of(&created);
        if !self.args.is_scheduled() {
            show(self.args.client.output, &mut self.screen, &summary, |it, _| {
                it.to_text(&address)
            })?;
        }
        state?;
        self.backups.finish(&created, self.settings.backup.keep).map_err(Failure::check)?;
        match created.manifest.problems().first() {
            Some(problem) => Err(Failure::check_hint(
                format!("the backup is not complete: {problem}"),
                "no backup was deleted; on a new host, restore first: cryptorun backup list",
            )),
            None if self.args.is_scheduled() => {
                let tried = self.backups.try_restore(&created.manifest, self.now, &mut |_| {});
                tried
                    .and_then(|()| self.backups.verify_older(&created.manifest, &mut |_| {}))
                    .map_err(Failure::check)
            }
            None => Ok(()),
        }
    }

    /// Returns the options with which the cluster's state is read: the worker's identity, unless the user names one.
    fn client_args(&self) -> ClientArgs {
        let (given, tls) = (self.args.client.clone(), self.settings.tls.clone());
        if !self.args.is_scheduled() && (given.context.is_some() || given.cert.is_some()) {
            return given;
        }
        let endpoints = self.settings.control_addresses.clone();
        let (ca, cert, key) = (Some(tls.ca), Some(tls.cert), Some(tls.key));
        ClientArgs { context: None, endpoints, ca, crl: tls.crl, cert, key, ..given }
    }

    fn list(&mut self) -> Result<(), Failure> {
        let catalog = self.catalog()?;
        let all: Vec<Summary> = catalog.backups.values().map(Summary::of).collect();
        show(self.args.client.output, &mut self.screen, &all, |all, _| {
            all.iter().map(|it| it.to_line() + "\n" + &it.contents()).collect()
        })?;
        self.warn_of_unusable(&catalog);
        match all.is_empty() {
            true => Err(no_own_backup(&catalog)),
            false => Ok(()),
        }
    }

    fn verify(&mut self, name: Option<&str>) -> Result<(), Failure> {
        let catalog = self.catalog()?;
        self.warn_of_unusable(&catalog);
        let manifest =
            self.manifest(&catalog, name.or(catalog.newest().map(|it| it.0.as_str())))?;
        let damaged = self.backups.verify(&manifest, &mut progress_reporter(&mut self.screen));
        let damaged = damaged.map_err(Failure::check)?;
        let recorded = match belongs_to_another_user(&self.settings) {
            true => Ok(false),
            false => self.backups.record_verification(&manifest, &damaged, self.now),
        };
        if let Err(error) = &recorded {
            self.screen
                .print_stderr(format_args!("warning: the result could not be recorded: {error}"));
        }
        let (count, summary) = (damaged.len(), VerifiedSummary::of(&manifest, damaged, self.now));
        show(self.args.client.output, &mut self.screen, &summary, |it, _| it.to_text())?;
        let hint = match recorded {
            Ok(true) => "a new backup replaces what the worker still has: cryptorun backup create",
            _ => {
                "verify it as the worker's user on its host, so that the next backup replaces these files"
            }
        };
        match (count, manifest.problems().first()) {
            (0, None) => Ok(()),
            (0, Some(problem)) => {
                Err(Failure::check(format!("the backup is intact, but not complete: {problem}")))
            }
            _ => Err(Failure::check_hint(
                format!("backup {} has damaged files: {count}", manifest.name()),
                hint,
            )),
        }
    }

    fn restore(&mut self, name: Option<&str>, replace: bool) -> Result<(), Failure> {
        let catalog = self.catalog()?;
        self.warn_of_unusable(&catalog);
        let name = match (name, catalog.default_backup()) {
            (Some(name), _) => Some(name.to_owned()),
            (None, DefaultBackup::Is(name)) => Some(name),
            (None, DefaultBackup::None) => None,
            (None, DefaultBackup::Unclear { newest, other, why }) => {
                return Err(Failure::check_hint(
                    format!("backup {other} has {why}, which the default backup {newest} lacks"),
                    format!(
                        "compare them with `cryptorun backup list`, and name one: cryptorun backup restore {other}"
                    ),
                ));
            }
        };
        let manifest = self.manifest(&catalog, name.as_deref())?;
        let restored = self.backups.restore(
            &manifest,
            replace,
            self.now,
            &mut progress_reporter(&mut self.screen),
        );
        let restored = restored.map_err(Failure::check)?;
        let is_whole = restored.is_whole(&manifest);
        let (summary, state) =
            (RestoredSummary::of(&manifest, restored), self.settings.data.join(CLUSTER_STATE));
        show(self.args.client.output, &mut self.screen, &summary, |it, _| it.to_text(&state))?;
        match is_whole {
            true => Ok(()),
            false => Err(Failure::check_hint(
                format!("backup {} is restored only in part", manifest.name()),
                "start the worker, which repairs what other regions or the venues still have",
            )),
        }
    }

    fn catalog(&self) -> Result<Catalog, Failure> {
        let catalog = self.backups.catalog().map_err(Failure::check)?;
        if catalog.names().is_empty() {
            let hint = "check the address and that its disk is mounted, or name another folder with --from";
            let problem = format!("{} has no backup", self.backups.address());
            return Err(Failure::check_hint(problem, hint));
        }
        Ok(catalog)
    }

    fn manifest(&self, catalog: &Catalog, name: Option<&str>) -> Result<Manifest, Failure> {
        let (name, names) = (name.ok_or_else(|| no_own_backup(catalog))?, catalog.names());
        if !names.contains(name) {
            let hint = format!("choose from {}", Vec::from_iter(names).join(", "));
            return Err(Failure::usage_hint("there is no such backup", hint));
        }
        self.backups.manifest(name).map_err(Failure::check)
    }

    fn warn_of_unusable(&mut self, catalog: &Catalog) {
        for error in catalog.unreadable.values() {
            self.screen.print_stderr(format_args!("warning: {error}"));
        }
        for name in catalog.foreign.keys() {
            self.screen
                .print_stderr(format_args!("warning: backup {name} belongs to another cluster"));
        }
    }
}

fn no_own_backup(catalog: &Catalog) -> Failure {
    match catalog.foreign.keys().next_back() {
        Some(name) => Failure::check_hint(
            "these backups belong to another cluster, which has another id and another CA",
            format!("if they are yours, name one: cryptorun backup restore {name}"),
        ),
        None => Failure::check("no backup is readable"),
    }
}

/// Only the owner of the data folder may write to it, because the worker could not use files of another user.
fn belongs_to_another_user(settings: &WorkerSettings) -> bool {
    cryptorun_platform::disk::private::ensure_own_folder(&settings.data, "lock").is_err()
}

fn progress_reporter(screen: &mut Screen) -> impl FnMut(&str) {
    let (mut shown, mut steps) = (Instant::now(), 0_u64);
    move |path| {
        steps += 1;
        if shown.elapsed() >= PROGRESS_INTERVAL {
            shown = Instant::now();
            screen.print_stderr(format_args!("step {steps}: {path}"));
        }
    }
}
