//! `user renew`: installs the public files that `pki renew` or `deploy render` has written for a user.

use super::folder::{PublicFiles, write_context};
use super::{failed, refused};
use crate::pki::wall_time;
use clap::Args;
use cryptorun_cli::invocation::show;
use cryptorun_cli::output::screen::Screen;
use cryptorun_platform::pem::PemBlocks;
use cryptorun_platform::pki::IssuedCertificate;
use cryptorun_platform::text::{self, InvalidBytes};
use cryptorun_view::args::ClientArgs;
use cryptorun_view::contexts::{self, BUNDLE_FILE};
use cryptorun_view::exit::Exit;
use cryptorun_view::failure::Failure;
use serde_json::json;
use std::path::{Path, PathBuf};

#[derive(Clone, Debug, Args)]
pub struct RenewArgs {
    /// Your folder from the deployment's users/, or only its cert.pem
    bundle: PathBuf,
}

pub fn run(args: &RenewArgs, client: &ClientArgs, screen: &mut Screen) -> Result<Exit, Failure> {
    let key = contexts::resolve(client)?.key.unwrap_or_default();
    let Some(folder) =
        key.parent().filter(|it| key.ends_with("key.pem") && it.join(BUNDLE_FILE).exists())
    else {
        return Err(Failure::usage_hint(
            "the current context is neither from `cryptorun user join` nor from a bundle",
            "choose one with --context, or replace the certificate file yourself",
        ));
    };
    let own = contexts::read(&folder.join(BUNDLE_FILE))?;
    let user = IssuedCertificate::read(&own.cert).map_err(failed)?.id;
    let user =
        user.ok_or_else(|| Failure::check(format!("{} names no user", own.cert.display())))?;
    let new = match args.bundle.is_dir() {
        true => contexts::read(&args.bundle.join(BUNDLE_FILE))?,
        false => contexts::ContextFile { cert: args.bundle.clone(), ..own.clone() },
    };
    let crl = new.crl.as_deref().map(read).transpose()?;
    let files = PublicFiles { cert: read(&new.cert)?, ca: read(&new.ca)?, crl };
    // The folder may arrive by mail, so it must not bring another CA.
    if files.ca != read(&own.ca)? && !is_same_authority(&own.ca, &new.ca)? {
        return Err(refused(
            format!("{} is not the CA of {}", new.ca.display(), own.name),
            "check the context and the sender; after a change of the CA, ask for a new invitation",
        ));
    }
    let until = wall_time(files.install(folder, &user)?.not_after());
    write_context(folder, own.name.clone(), new.endpoints, own.signing_key.clone())?;
    show(client.output, screen, &json!({ "context": own.name, "until": until }), |_, _| {
        format!("the certificate of {} is valid until {until}\n", own.name)
    })?;
    Ok(Exit::Done)
}

/// Returns whether the file `new` holds a single certificate, which has the key of the first one in `own`.
fn is_same_authority(own: &Path, new: &Path) -> Result<bool, Failure> {
    let key = |path| IssuedCertificate::read(path).map(|it| it.public_key).map_err(failed);
    Ok(PemBlocks::read(new).map_err(failed)?.certificates.len() == 1 && key(own)? == key(new)?)
}

fn read(path: &Path) -> Result<String, Failure> {
    let unreadable = |error| Failure::usage(format!("cannot read {}: {error}", path.display()));
    text::read(path, InvalidBytes::Replace).map_err(unreadable)
}
