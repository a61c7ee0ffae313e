//! `cryptorun deploy`: turns one deployment file into a bundle for each host and each user.
//!
//! `render` only writes files; `apply`, Ansible or Helm installs them. The CA key stays in the output folder, and the
//! keys of hosts and of other users never enter it.

mod alertmanager;
mod apply;
mod bundles;
mod certificates;
mod departure;
pub mod file;
mod kubernetes;
mod settings;
mod state;

use crate::process::{EXIT_CANNOT_START, EXIT_USAGE, fail};
use bundles::Bundles;
pub(crate) use bundles::Identity;
use certificates::IssueOptions;
use clap::{Args, Subcommand};
pub(crate) use cryptorun_core::model::tls_key::NO_REGION;
use cryptorun_platform::disk::private;
use cryptorun_platform::identity::IdentityClass;
use cryptorun_platform::pki::{self, PkiError};
use cryptorun_platform::settings::{Reader, SettingsError, SettingsProblems};
use cryptorun_view::contexts;
use cryptorun_view::exit::Exit;
use cryptorun_view::failure::Failure;
use file::Deployment;
pub(crate) use settings::ordered_mapping;
use state::RenderState;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

pub const DEFAULT_FILE_NAME: &str = "deploy.yaml";
const TEMPLATE: &str = include_str!("../../config/deploy.yaml");

#[derive(Clone, Debug, Args)]
pub struct DeployArgs {
    #[command(subcommand)]
    verb: DeployVerb,
}

#[derive(Clone, Debug, Subcommand)]
enum DeployVerb {
    /// Write a deployment file to edit
    Init {
        /// File to create
        #[arg(default_value = DEFAULT_FILE_NAME)]
        file: PathBuf,
    },
    /// Write or update the bundles of all hosts and users, and the Prometheus settings
    Render {
        #[command(flatten)]
        deployment: Location,
        /// Make this user's bundle your current context; with signed approvals, only this user gets a key
        #[arg(long = "as", value_name = "USER")]
        user: Option<String>,
        /// Revoke the certificates and delete the bundles of hosts and users that left the file
        #[arg(long)]
        prune: bool,
        /// Prune even if too few approvers remain to approve the change, as for a stolen key
        #[arg(long, requires = "prune")]
        force: bool,
    },
    /// Render, install the hosts over SSH, and request any change of the configuration
    Apply(apply::Apply),
}

/// A deployment file and its output folder.
#[derive(Clone, Debug, Args)]
pub struct Location {
    /// Deployment file
    #[arg(default_value = DEFAULT_FILE_NAME)]
    pub file: PathBuf,
    /// Output folder [default: the file's path without its extension]
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
pub enum DeployError {
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// The command was refused before it changed any file.
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Pki(#[from] PkiError),
    #[error("cannot use {path}")]
    File { path: PathBuf, source: std::io::Error },
    #[error("cannot install {region}: {program} ended with {status}; later hosts were not changed")]
    Host { region: String, program: PathBuf, status: std::process::ExitStatus },
    #[error(transparent)]
    Context(#[from] Failure),
}

pub fn run(args: &DeployArgs) -> ExitCode {
    exit_code(match &args.verb {
        DeployVerb::Init { file } => init(file),
        DeployVerb::Apply(args) => apply(args),
        DeployVerb::Render { deployment, user, prune, force } => {
            let (prune, force, own_user) = (*prune, *force, user.as_deref());
            render(deployment, IssueOptions { renew: false, prune, force, own_user })
        }
    })
}

/// Runs `cryptorun pki renew` for a deployment.
pub fn renew(location: &Location) -> ExitCode {
    exit_code(render(
        location,
        IssueOptions { renew: true, prune: false, force: false, own_user: None },
    ))
}

/// Renders a deployment for `cryptorun start`, which needs no instructions and chooses the context itself.
pub(crate) fn render_quietly(
    location: &Location,
    user: &str,
    renew: bool,
) -> Result<(), DeployError> {
    let issuance = IssueOptions { renew, prune: false, force: false, own_user: Some(user) };
    let deployment = Deployment::read(Reader::open(&location.file)?, &location.file)?;
    write_bundles(&deployment, &location.folder(), issuance).map(drop)
}

/// Checks a deployment file and the settings that it would render, and writes nothing.
pub fn check(file: Reader, path: &Path) -> Result<(), SettingsError> {
    let deployment = Deployment::read(file, path)?;
    settings::render(&deployment, &RenderState::default().updated(&deployment)).map(drop)
}

/// Returns the identity and the bundle that a deployment gives a user, or `None` if it has no such user.
pub(crate) fn find_user(
    deployment: &Deployment,
    out: &Path,
    name: &str,
) -> Result<Option<Identity>, DeployError> {
    let bundles = Bundles::new(deployment, &RenderState::default().updated(deployment), out)?;
    let is_named = |it: &Identity| it.id.class == IdentityClass::Person && it.id.id == name;
    Ok(bundles.identities.into_iter().find(is_named))
}

impl Location {
    pub fn folder(&self) -> PathBuf {
        let beside = || match self.file.extension() {
            Some(_) => self.file.with_extension(""),
            None => self.file.with_file_name("deploy-bundles"),
        };
        self.out.clone().unwrap_or_else(beside)
    }
}

impl From<SettingsProblems> for DeployError {
    fn from(problems: SettingsProblems) -> Self {
        Self::Settings(problems.into())
    }
}

fn exit_code(result: Result<Exit, DeployError>) -> ExitCode {
    match result {
        Ok(exit) => exit.into(),
        Err(error @ (DeployError::Settings(_) | DeployError::Context(_))) => {
            fail(&error, EXIT_USAGE)
        }
        Err(error @ DeployError::Refused(_)) => fail(&error, Exit::Refused.code()),
        Err(error) => fail(&error, EXIT_CANNOT_START),
    }
}

fn init(file: &Path) -> Result<Exit, DeployError> {
    let name = file.display();
    if file.exists() {
        let reason = format!("{name} already exists; edit it, or name another file");
        return Err(DeployError::Refused(reason));
    }
    pki::write_new(Path::new(""), &[(file, TEMPLATE, 0o644)])?;
    let is_default = file == Path::new(DEFAULT_FILE_NAME);
    let argument = if is_default { String::new() } else { format!(" {name}") };
    say!("wrote {name}; edit it, then run: cryptorun deploy render{argument} --as USER");
    Ok(Exit::Done)
}

fn apply(args: &apply::Apply) -> Result<Exit, DeployError> {
    let (file, out) = (&args.deployment.file, args.deployment.folder());
    let deployment = Deployment::read(Reader::open(file)?, file)?;
    let unrendered = || {
        DeployError::Refused(
            "first create the CA and your key: cryptorun deploy render --as USER".into(),
        )
    };
    let state = RenderState::load(&out)?.ok_or_else(unrendered)?.updated(&deployment);
    let issuance = IssueOptions { renew: false, prune: false, force: false, own_user: None };
    if !write_bundles(&deployment, &out, issuance)?.1.is_empty() {
        return render(&args.deployment, issuance);
    }
    args.run(&deployment, &settings::render(&deployment, &state)?)
}

fn render(location: &Location, issuance: IssueOptions<'_>) -> Result<Exit, DeployError> {
    let user = issuance.own_user;
    let (deployment, out) =
        (Deployment::read(Reader::open(&location.file)?, &location.file)?, location.folder());
    if let Some(name) =
        user.filter(|name| deployment.read_users.iter().all(|user| user.name != *name))
    {
        let reason = format!("--as {name}: {} has no such user", location.file.display());
        return Err(Failure::usage(reason).into());
    }
    let had_ca = out.join("ca").exists();
    let (bundles, unsigned, is_first) = write_bundles(&deployment, &out, issuance)?;
    if !had_ca && out.join("ca").exists() {
        let (ca, out) = (out.join("ca"), out.display());
        say!("created the CA in {}; back up {out} and keep it secret", ca.display());
    }
    match user.map(|name| (name, bundles.user_folder(name))) {
        // A user who has joined has a context with their own key, which a bundle without a key must not replace.
        Some((name, folder)) if deployment.signed_approvals && !folder.join("key.pem").exists() => {
            say!("{name}'s key is not in {}, so the current context is unchanged", folder.display())
        }
        Some((_, folder)) => {
            say!("{}", contexts::make_current(&contexts::add_from_bundle(&folder, None)?)?)
        }
        None => {}
    }
    let mut users = bundles.identities.iter().filter(|it| it.id.class == IdentityClass::Person);
    if users.all(|it| bundles.keyless.contains(&it.folder)) {
        say!("no user has a key yet; to create yours, run: cryptorun deploy render --as USER");
    }
    if !unsigned.is_empty() {
        say!(
            "have your CA sign these requests, save each result as cert.pem beside it, and run `deploy render`:"
        );
        unsigned.iter().for_each(|request| say!("  {}", request.display()));
        return Ok(Exit::Pending);
    }
    say!("{}", bundles.summary(is_first).trim_end());
    Ok(Exit::Done)
}

/// Writes all bundles. Also returns the signing requests that are still open, and whether this was the first render.
fn write_bundles<'a>(
    deployment: &'a Deployment,
    out: &'a Path,
    issuance: IssueOptions<'_>,
) -> Result<(Bundles<'a>, Vec<PathBuf>, bool), DeployError> {
    let earlier = RenderState::load(out)?;
    if issuance.renew && earlier.is_none() {
        let reason =
            format!("{} has no deployment to renew; run: cryptorun deploy render", out.display());
        return Err(DeployError::Refused(reason));
    }
    let state = earlier.clone().unwrap_or_default().updated(deployment);
    let rendered = settings::render(deployment, &state)?;

    private::create_folder(out).map_err(file_error(out))?;
    let _lock =
        std::fs::File::open(out).and_then(|it| it.lock().map(|()| it)).map_err(file_error(out))?;
    let mut bundles = Bundles::new(deployment, &state, out)?;
    let signer = certificates::Signer::open(&bundles, earlier.is_some(), issuance)?;
    state.save(out)?;
    let unsigned = signer.issue(&mut bundles)?;
    bundles.write(&rendered)?;
    Ok((bundles, unsigned, earlier.is_none()))
}

fn file_error(path: &Path) -> impl FnOnce(std::io::Error) -> DeployError {
    move |source| DeployError::File { path: path.to_owned(), source }
}
