//! The folder with a user's own keys. It has the layout of a user bundle.

use super::{failed, refused};
use cryptorun_platform::identity::SpiffeId;
use cryptorun_platform::pki;
use cryptorun_platform::tls::{TlsFiles, TlsStore, error_chain};
use cryptorun_view::contexts::{BUNDLE_FILE, ContextFile};
use cryptorun_view::failure::Failure;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The name under which received files wait for their check.
const STAGED: &str = "received";

/// The public files of a user bundle, in PEM.
pub struct PublicFiles {
    pub cert: String,
    pub ca: String,
    pub crl: Option<String>,
}

impl PublicFiles {
    /// Writes the files into `folder`, if the certificate is valid, is for the folder's key, and names `user`.
    pub fn install(&self, folder: &Path, user: &SpiffeId) -> Result<Arc<TlsStore>, Failure> {
        let staged = folder.join(STAGED);
        let files = [
            ("ca.pem", Some(&self.ca)),
            ("crl.pem", self.crl.as_ref()),
            ("cert.pem", Some(&self.cert)),
        ];
        let files: Vec<_> = files
            .into_iter()
            .filter_map(|(name, text)| Some((name, text?.as_str(), 0o644)))
            .collect();
        drop(std::fs::remove_dir_all(&staged));
        pki::write_new(&staged, &files).map_err(failed)?;
        let loaded = TlsStore::load(TlsFiles {
            key: folder.join("key.pem"),
            ..TlsFiles::in_folder(&staged)
        });
        drop(std::fs::remove_dir_all(&staged));
        let unusable = |cause: String| {
            refused(
                format!("the certificate cannot be used, and was not installed: {cause}"),
                format!(
                    "ask the admin for the certificate of {}, or for a new invitation",
                    user.id
                ),
            )
        };
        let tls = loaded.map_err(|error| unusable(error_chain(&error)))?;
        // The admin decides the region.
        if (SpiffeId { region: user.region.clone(), ..tls.id() }) != *user {
            return Err(unusable(format!("it is for {}", tls.id())));
        }
        for (name, text, mode) in files {
            pki::replace(&folder.join(name), text, mode).map_err(failed)?;
        }
        Ok(tls)
    }
}

/// Writes the folder's context file.
pub fn write_context(
    folder: &Path,
    name: String,
    endpoints: Vec<String>,
    signing_key: Option<PathBuf>,
) -> Result<(), Failure> {
    let [ca, cert, key, crl] = ["ca.pem", "cert.pem", "key.pem", "crl.pem"].map(PathBuf::from);
    let crl = folder.join(&crl).exists().then_some(crl);
    let text =
        serde_yaml_ng::to_string(&ContextFile { name, endpoints, ca, cert, key, crl, signing_key });
    pki::replace(&folder.join(BUNDLE_FILE), &text.map_err(failed)?, 0o644).map_err(failed)
}
