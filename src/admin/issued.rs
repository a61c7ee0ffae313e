//! The copies of issued certificates in a CA's folder, from which a later command can revoke them.

use cryptorun_core::types::position::Hash;
use cryptorun_platform::disk::private;
use cryptorun_platform::identity::SpiffeId;
use cryptorun_platform::pki::{self, IssuedCertificate, PkiError};
use std::path::{Path, PathBuf};

#[derive(Clone, Copy)]
pub enum Origin {
    /// The certificate is for an identity of the deployment file.
    Deployment,
    ByHand,
}

/// Keeps a copy of a certificate in the folder of its CA, and returns the path of the copy.
pub fn record(
    ca: &Path,
    origin: Origin,
    id: &SpiffeId,
    cert_pem: &str,
) -> Result<PathBuf, PkiError> {
    let folder = origin.folder(ca);
    private::create_folder(&folder)
        .map_err(|source| PkiError::File { path: folder.clone(), source })?;
    let name = format!("{}-{}.pem", id.id, &Hash::of(cert_pem.as_bytes()).to_string()[..16]);
    let path = folder.join(name);
    pki::replace(&path, cert_pem, 0o644).map(|()| path)
}

pub fn list(ca: &Path, origin: Origin) -> Result<Vec<IssuedCertificate>, PkiError> {
    let files = origin.folder(ca).read_dir().into_iter().flatten().flatten().map(|it| it.path());
    let files = files.filter(|path| path.extension().is_some_and(|it| it == "pem"));
    files.map(|path| IssuedCertificate::read(&path)).collect()
}

impl Origin {
    fn folder(self, ca: &Path) -> PathBuf {
        match self {
            Self::Deployment => ca.join("issued"),
            Self::ByHand => ca.join("issued/by-hand"),
        }
    }
}
