//! The CA that certifies an invited user: a deployment's, or one from `pki init`.

use super::{failed, refused};
use crate::deploy::file::Deployment;
use crate::deploy::{self, Location, NO_REGION};
use crate::issued::{self, Origin};
use clap::Args;
use cryptorun_core::model::enrollment::PEM_BYTES_MAX;
use cryptorun_platform::disk::private;
use cryptorun_platform::identity::{IdentityClass, SpiffeId};
use cryptorun_platform::pki::{self, Authority, IssuedCertificate, Validity};
use cryptorun_platform::settings::Reader;
use cryptorun_view::args::{ClientArgs, shell_quote};
use cryptorun_view::client::{self, CliClient};
use cryptorun_view::contexts::cannot_write;
use cryptorun_view::failure::{Failure, settings_failure};
use std::path::{Path, PathBuf};
use std::time::Duration;

#[derive(Clone, Debug, Args)]
pub struct IssuerArgs {
    /// Deployment file [default: deploy.yaml]
    #[arg(long, value_name = "FILE")]
    deployment: Option<PathBuf>,
    /// Output folder of the deployment [default: the file's path without its extension]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// With a CA's folder as --ca: the region in the user's identity [default: any]
    #[arg(long, conflicts_with_all = ["deployment", "out"])]
    region: Option<String>,
}

pub struct Issuer {
    pub authority: Authority,
    /// The invited user's identity.
    pub identity: SpiffeId,
    /// The client options, in which `ca` is a file.
    pub client_args: ClientArgs,
    /// The options that make another command use this CA, each with a leading space.
    pub options: String,
    folder: PathBuf,
    /// The user's bundle in the deployment; absent without a deployment.
    bundle: Option<PathBuf>,
    lifetime: Duration,
}

impl Issuer {
    pub fn open(args: &IssuerArgs, client: ClientArgs, user: &str) -> Result<Self, Failure> {
        let path = |path: &Option<PathBuf>| path.as_ref().map(|it| it.display().to_string());
        let given = [
            ("--deployment", path(&args.deployment)),
            ("--out", path(&args.out)),
            ("--region", args.region.clone()),
        ];
        let given = given
            .into_iter()
            .filter_map(|(name, it)| Some(format!(" {name} {}", shell_quote(it?))));
        let options = client.explicit_options() + &given.collect::<String>();
        let Some(folder) = client.ca.clone().filter(|path| path.is_dir()) else {
            return Self::of_deployment(args, client, user, options);
        };
        let authority = Authority::load(&folder).map_err(failed)?;
        let (domain, region) =
            (authority.trust_domain(), args.region.as_deref().unwrap_or(NO_REGION));
        let identity =
            SpiffeId::new(domain, authority.cluster(), IdentityClass::Person, region, user)
                .map_err(Failure::usage)?;
        let client_args = ClientArgs { ca: Some(folder.join("ca.pem")), ..client };
        let lifetime = pki::LIFETIME;
        Ok(Self { authority, identity, client_args, options, folder, bundle: None, lifetime })
    }

    /// Connects to the cluster, which must be that of the CA.
    pub fn connect(&self) -> Result<CliClient, Failure> {
        let own = client::credentials(&self.client_args)?.1.id();
        if (&own.trust_domain, &own.cluster)
            != (&self.identity.trust_domain, &self.identity.cluster)
        {
            return Err(Failure::usage_hint(
                format!(
                    "the CA in {} is for cluster {}, but you are {own}",
                    self.folder.display(),
                    self.identity.cluster
                ),
                "choose that cluster's context: cryptorun context use NAME",
            ));
        }
        client::connect(&self.client_args)
    }

    /// Issues the user's certificate for the key of a signing request, and records it so that it can be revoked.
    pub fn certify(&self, request: &str) -> Result<String, Failure> {
        let validity = Validity::from_now(self.lifetime);
        let pem = self.authority.sign_key(request, &self.identity, validity).map_err(failed)?;
        let origin = if self.bundle.is_some() { Origin::Deployment } else { Origin::ByHand };
        issued::record(&self.folder, origin, &self.identity, &pem).map_err(failed)?;
        Ok(pem)
    }

    /// Returns whether the user's bundle already certifies the key of a signing request, or there is no bundle.
    pub fn has_in_bundle(&self, request: &str) -> bool {
        self.bundle.as_ref().is_none_or(|bundle| {
            let held = IssuedCertificate::read(&bundle.join("cert.pem"));
            held.is_ok_and(|it| pki::requested_key(request).is_ok_and(|key| key == it.public_key))
        })
    }

    /// Puts a certificate into the user's bundle, where `pki renew` finds it, unless the bundle holds a private key
    /// that is still in use. Returns a warning if the bundle's earlier certificate is not revoked.
    pub fn keep_in_bundle(&self, cert_pem: &str) -> Result<Option<String>, Failure> {
        let Some(bundle) = &self.bundle else { return Ok(None) };
        let (user, cert, key) =
            (&self.identity.id, bundle.join("cert.pem"), bundle.join("key.pem"));
        let revoked = self.authority.revoked(&self.folder).map_err(failed)?;
        let mut warning = None;
        if IssuedCertificate::read(&cert).is_ok_and(|it| !revoked.contains(&it.serial)) {
            if key.exists() {
                return Ok(Some(format!(
                    "renewals cover only {user}'s earlier key; to cover the new one, delete {} and run: cryptorun user confirm {user}{}",
                    key.display(),
                    self.options
                )));
            }
            let earlier = std::fs::read_to_string(&cert).map_err(cannot_write(&cert))?;
            let copy = issued::record(&self.folder, Origin::Deployment, &self.identity, &earlier);
            let [ca, copy] =
                [&self.folder, &copy.map_err(failed)?].map(|it| shell_quote(it.display()));
            warning = Some(format!(
                "{user}'s earlier certificate stays valid; if its key is lost, run: cryptorun pki revoke {ca} {copy}"
            ));
        }
        if key.exists() {
            std::fs::remove_file(&key).map_err(cannot_write(&key))?;
        }
        private::create_folder(bundle).map_err(cannot_write(bundle))?;
        pki::replace(&cert, cert_pem, 0o644).map_err(failed)?;
        Ok(warning)
    }

    /// Appends the revocation list to a certificate, if the cluster accepts that length.
    pub fn with_revocation_list(&self, cert_pem: &str) -> String {
        let list = std::fs::read_to_string(self.folder.join("crl.pem")).unwrap_or_default();
        let fits = cert_pem.len() + list.len() <= PEM_BYTES_MAX;
        format!("{cert_pem}{}", if fits { list.as_str() } else { "" })
    }

    fn of_deployment(
        args: &IssuerArgs,
        client_args: ClientArgs,
        user: &str,
        options: String,
    ) -> Result<Self, Failure> {
        let file = args.deployment.as_deref().unwrap_or(Path::new(deploy::DEFAULT_FILE_NAME));
        let (out, name) =
            (Location { file: file.into(), out: args.out.clone() }.folder(), file.display());
        if !file.exists() || args.region.is_some() {
            let cause = match args.region {
                Some(_) => "--region applies only to a CA without a deployment".to_owned(),
                None => format!("the certificate of {user} needs the CA, and there is no {name}"),
            };
            return Err(Failure::usage_hint(
                cause,
                "run this in the deployment's folder, or give the CA's folder as --ca",
            ));
        }
        let reader = Reader::open(file).map_err(settings_failure)?;
        let deployment = Deployment::read(reader, file).map_err(Failure::usage)?;
        let Some(found) = deploy::find_user(&deployment, &out, user).map_err(failed)? else {
            let users = deployment.read_users.iter().map(|it| it.name.as_str());
            let users: Vec<_> = users.filter(|it| !it.contains(':')).collect();
            return Err(Failure::usage_hint(
                format!("{name} has no user {user}; it has {}", users.join(", ")),
                "add the user there, render, and apply the configuration",
            ));
        };
        let (identity, folder) = (found.id, out.join("ca"));
        if deployment.certificates.own_ca.is_some() {
            return Err(refused(
                format!("an invitation needs the CA's key, and {name} names your own CA"),
                format!(
                    "send {} to {user}, who runs `cryptorun pki request {identity} FOLDER` on that copy, saves your CA's certificate there as cert.pem, and runs `cryptorun context add FOLDER` and `cryptorun user add-key`",
                    found.folder.display()
                ),
            ));
        }
        if !folder.exists() {
            return Err(Failure::usage_hint(
                format!("{} has no CA", out.display()),
                "run: cryptorun deploy render",
            ));
        }
        let (authority, lifetime) =
            (Authority::load(&folder).map_err(failed)?, deployment.certificates.lifetime);
        Ok(Self {
            authority,
            identity,
            client_args,
            options,
            folder,
            bundle: Some(found.folder),
            lifetime,
        })
    }
}
