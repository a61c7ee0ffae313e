//! `cryptorun pki`: creates a CA, and issues, renews, revokes and checks certificates.

use crate::deploy::{self, Location};
use crate::issued::{self, Origin};
use crate::process::{EXIT_CANNOT_START, fail};
use clap::{Args, Subcommand};
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::identity::SpiffeId;
use cryptorun_platform::pki::{self, Authority, IssuedCertificate, LIFETIME, PkiError, Validity};
use cryptorun_platform::tls::{TlsError, TlsFiles, TlsStore, error_chain};
use cryptorun_view::exit::Exit;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

const DAY_SECONDS: u64 = 86_400;
const DAYS_MAX: u64 = LIFETIME.as_secs() / DAY_SECONDS;

#[derive(Clone, Debug, Args)]
pub struct PkiArgs {
    #[command(subcommand)]
    verb: PkiVerb,
}

#[derive(Clone, Debug, Subcommand)]
enum PkiVerb {
    /// Renew every certificate and the revocation list of a deployment, and extend its CA if needed
    Renew {
        #[command(flatten)]
        deployment: Location,
        /// Renew only the revocation list of the CA in this folder, for a setup without deploy.yaml
        #[arg(long, value_name = "DIR", conflicts_with_all = ["file", "out"])]
        ca: Option<PathBuf>,
        /// With --ca: also extend the CA to this many days from now, keeping its key
        #[arg(long, requires = "ca", value_parser = clap::value_parser!(u64).range(1..=DAYS_MAX))]
        days: Option<u64>,
    },
    /// Create a CA
    Init {
        /// Folder for ca.pem, ca.key and crl.pem, which must not exist yet
        folder: PathBuf,
        /// Trust domain of all identities
        #[arg(long, default_value = "trial.cryptorun")]
        trust_domain: String,
        /// Cluster name of all identities
        #[arg(long)]
        cluster: String,
        /// Lifetime of the CA in days
        #[arg(long, default_value_t = DAYS_MAX, value_parser = clap::value_parser!(u64).range(1..=DAYS_MAX))]
        days: u64,
    },
    /// Issue a key and a certificate
    Issue {
        /// Folder of the CA
        authority: PathBuf,
        /// Identity: spiffe://DOMAIN/cryptorun/CLUSTER/CLASS/REGION/ID
        id: SpiffeId,
        /// Folder for cert.pem, key.pem and ca.pem, which must not exist yet
        folder: PathBuf,
        #[command(flatten)]
        hosts: HostNames,
        #[command(flatten)]
        lifetime: Lifetime,
    },
    /// Create a key and a certificate from a bundle's enrollment, unless they exist
    Enroll {
        /// File enrollment.pem of the bundle
        enrollment: PathBuf,
        /// Folder for cert.pem and key.pem
        folder: PathBuf,
    },
    /// Create a key and a signing request, so that the key never leaves this machine
    Request {
        /// Identity: spiffe://DOMAIN/cryptorun/CLUSTER/CLASS/REGION/ID
        id: SpiffeId,
        /// Folder for key.pem and request.pem, which must not exist yet
        folder: PathBuf,
        #[command(flatten)]
        hosts: HostNames,
    },
    /// Sign a request, if it is for exactly this identity
    Sign {
        /// Folder of the CA
        authority: PathBuf,
        /// Expected identity
        id: SpiffeId,
        /// Signing request, or an earlier certificate whose key to keep
        request: PathBuf,
        /// File for the certificate, which must not exist yet
        cert: PathBuf,
        #[command(flatten)]
        lifetime: Lifetime,
    },
    /// Add a certificate to the CA's revocation list, crl.pem
    Revoke {
        /// Folder of the CA
        authority: PathBuf,
        /// Certificate or enrollment to revoke
        cert: PathBuf,
    },
    /// Check that a certificate, its key and its CA match, and print its identity
    Check {
        /// Folder with cert.pem, key.pem and ca.pem
        folder: PathBuf,
    },
}

#[derive(Clone, Debug, Args)]
struct HostNames {
    /// DNS name or IP address of a server, for clients such as curl; can be repeated
    #[arg(long = "host", value_name = "NAME")]
    names: Vec<String>,
}

#[derive(Clone, Debug, Args)]
struct Lifetime {
    /// Lifetime of the certificate in days
    #[arg(long, default_value_t = DAYS_MAX, value_parser = clap::value_parser!(u64).range(1..=DAYS_MAX))]
    days: u64,
}

/// Runs a `pki` command. Exits 1 for an invalid certificate, 3 if a file exists, and 8 if a write fails.
pub fn run(args: &PkiArgs) -> ExitCode {
    let result = match &args.verb {
        PkiVerb::Renew { deployment, ca: None, .. } => return deploy::renew(deployment),
        PkiVerb::Renew { ca: Some(folder), days, .. } => renew_ca(folder, *days),
        PkiVerb::Init { folder, trust_domain, cluster, days } => {
            init(folder, trust_domain, cluster, *days)
        }
        PkiVerb::Issue { authority, id, folder, hosts, lifetime } => {
            issue(authority, id, folder, hosts, lifetime)
        }
        PkiVerb::Enroll { enrollment, folder } => {
            pki::enroll(enrollment, &folder.join("cert.pem"), &folder.join("key.pem"))
        }
        PkiVerb::Request { id, folder, hosts } => request(id, folder, hosts),
        PkiVerb::Sign { authority, id, request, cert, lifetime } => {
            sign(authority, id, request, cert, lifetime)
        }
        PkiVerb::Revoke { authority, cert } => revoke(authority, cert),
        PkiVerb::Check { folder } => return check(folder),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error @ PkiError::Exists { .. }) => fail(&error, Exit::Refused.code()),
        Err(error) => fail(&error, EXIT_CANNOT_START),
    }
}

/// Converts a certificate timestamp in Unix seconds to a `WallTime`.
pub fn wall_time(unix_s: u64) -> WallTime {
    WallTime(unix_s.saturating_mul(1000))
}

fn init(folder: &Path, trust_domain: &str, cluster: &str, days: u64) -> Result<(), PkiError> {
    Authority::with_lifetime(trust_domain, cluster, in_days(days))?.write(folder)?;
    say!("CA of {cluster} in {}, valid for {days} days", folder.display());
    Ok(())
}

fn renew_ca(folder: &Path, days: Option<u64>) -> Result<(), PkiError> {
    let mut authority = Authority::load(folder)?;
    if let Some(days) = days {
        authority.extend(folder, Validity::from_now(in_days(days)))?;
        say!("extended {}; copy it to every host and user", folder.join("ca.pem").display());
    }
    authority.update_crl(folder, &[], LIFETIME)?;
    say!("renewed {}; copy it to every host", folder.join("crl.pem").display());
    Ok(())
}

fn issue(
    authority: &Path,
    id: &SpiffeId,
    folder: &Path,
    hosts: &HostNames,
    lifetime: &Lifetime,
) -> Result<(), PkiError> {
    let (ca, validity) = (Authority::load(authority)?, Validity::from_now(in_days(lifetime.days)));
    let leaf = ca.issue_with_hosts(id, &hosts.list(), validity)?;
    leaf.write(&ca, folder)?;
    record(authority, id, &leaf.cert_pem);
    say!("{id} in {}, valid until {}", folder.display(), wall_time(validity.to_unix_s));
    Ok(())
}

fn request(id: &SpiffeId, folder: &Path, hosts: &HostNames) -> Result<(), PkiError> {
    pki::request(id, &hosts.list())?.write(folder)?;
    say!("request for {id} in {}", folder.join("request.pem").display());
    Ok(())
}

fn sign(
    authority: &Path,
    id: &SpiffeId,
    request: &Path,
    cert: &Path,
    lifetime: &Lifetime,
) -> Result<(), PkiError> {
    let request_pem = std::fs::read(request)
        .map_err(|source| PkiError::File { path: request.to_owned(), source })?;
    let validity = Validity::from_now(in_days(lifetime.days));
    let ca = Authority::load(authority)?;
    let signed = match IssuedCertificate::read(request).ok().filter(|it| it.id.as_ref() == Some(id))
    {
        Some(earlier) => ca.renew(
            &earlier,
            id,
            &earlier.hosts.iter().map(String::as_str).collect::<Vec<_>>(),
            validity,
        )?,
        None => ca.sign(&request_pem, id, validity)?,
    };
    pki::write_new(Path::new(""), &[(cert, &signed, 0o644)])?;
    record(authority, id, &signed);
    say!("{id} in {}, valid until {}", cert.display(), wall_time(validity.to_unix_s));
    Ok(())
}

/// Records a certificate in the CA's folder. That folder may be read-only, so a failure is only a warning.
fn record(authority: &Path, id: &SpiffeId, cert_pem: &str) {
    if let Err(error) = issued::record(authority, Origin::ByHand, id, cert_pem) {
        let cause = error_chain(&error);
        eprintln!("warning: the certificate is not recorded, so keep a copy to revoke it: {cause}");
    }
}

fn revoke(folder: &Path, cert: &Path) -> Result<(), PkiError> {
    let revoked = Authority::load(folder)?.add_to_crl(folder, cert)?;
    say!("{revoked} on the list in {}", folder.join("crl.pem").display());
    Ok(())
}

fn check(folder: &Path) -> ExitCode {
    match load_on_trial(TlsFiles::in_folder(folder)) {
        Ok(store) => {
            say!("{} until {}", store.id(), wall_time(store.not_after()));
            store.expiry_warnings().iter().for_each(|warning| eprintln!("warning: the {warning}"));
            ExitCode::SUCCESS
        }
        Err(error) => fail(&error, Exit::CheckFailed.code()),
    }
}

/// Loads credentials for a check. If they would be created from an enrollment, it uses a key that it then discards.
pub(crate) fn load_on_trial(files: TlsFiles) -> Result<Arc<TlsStore>, TlsError> {
    let Some(enrollment) = files.enrollment().filter(|_| !files.cert.exists()) else {
        return TlsStore::load(files);
    };
    let failed = |error: &dyn std::error::Error| TlsError::Enrollment(error_chain(error));
    let folder = tempfile::tempdir().map_err(|it| failed(&it))?;
    let TlsFiles { cert, key, .. } = TlsFiles::in_folder(folder.path());
    pki::enroll(&enrollment, &cert, &key).map_err(|it| failed(&it))?;
    TlsStore::load(TlsFiles { cert, key, ..files }).map_err(|error| match error {
        TlsError::NotValid { why, .. } => TlsError::NotValid { cert: enrollment, why },
        other => other,
    })
}

fn in_days(days: u64) -> Duration {
    Duration::from_secs(days * DAY_SECONDS)
}

impl HostNames {
    fn list(&self) -> Vec<&str> {
        self.names.iter().map(String::as_str).collect()
    }
}
