//! Loads the credential files and validates them together before any of them is used.

use std::collections::BTreeMap;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cryptorun_core::types::position::Hash;
use rustls::client::{Resumption, VerifierBuilderError, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{ClientConfig, InconsistentKeys, RootCertStore, ServerConfig};
use webpki::KeyUsage;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::identity::{IdentityClass, SpiffeId};
use crate::pem::{PemBlocks, PemError};

use super::revocation::{crl_layers, without_revoked};
use super::revoked::RevokedSet;
use super::verify::{
    AdmittedWorkers, ClientVerifier, IdentityCheck, ServerVerifier, not_after_unix_s, spiffe_of,
};
use super::{Expect, Mismatch, Protocol, RefusedHandshakes, TlsFiles, explain};

/// Workers' keys are derived with this text, so it must not change.
const KEY_SECRET_CONTEXT: &[u8] = b"cryptorun worker key 1\n";

#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error(transparent)]
    File(#[from] PemError),
    #[error(
        "private key {path} may be read by others (mode {mode:04o}): run chmod 600 {path}, or mount its \
         Secret with defaultMode: 0440"
    )]
    KeyMode { path: PathBuf, mode: u32 },
    #[error(
        "private key {path} is encrypted, and a service cannot prompt for a password: run openssl pkey \
         -in {path} -out FILE and chmod 600 FILE"
    )]
    KeyEncrypted { path: PathBuf },
    #[error("a root certificate in {path} cannot be used")]
    Root { path: PathBuf, source: rustls::Error },
    #[error(
        "{path} holds two CAs named {name}, so their revocation lists cannot be told apart; give the new \
         one another name"
    )]
    DuplicateCaName { path: PathBuf, name: String },
    #[error("{path} cannot be used with its revocation lists: {reason}")]
    Crl { path: PathBuf, reason: String },
    #[error(
        "{path} holds the certificate of {name}, not a revocation list; `pki revoke` or your CA writes one"
    )]
    MissingCrl { path: PathBuf, name: String },
    #[error("key {key} does not belong to certificate {cert}")]
    Key { key: PathBuf, cert: PathBuf },
    #[error("key {key} cannot be used: {why}")]
    KeyKind { key: PathBuf, why: String },
    #[error("certificate {path} has no valid identity")]
    Identity { path: PathBuf, source: Mismatch },
    #[error("certificate {cert} {why}")]
    NotValid { cert: PathBuf, why: String },
    #[error("certificate {path} is for {found}, this process is {current}: restart it to change")]
    OtherIdentity { path: PathBuf, found: Box<SpiffeId>, current: Box<SpiffeId> },
    #[error("the key and the certificate cannot be created: {0}")]
    Enrollment(String),
    #[error("tls cannot be configured")]
    Config(#[from] rustls::Error),
}

/// Inode, size and modification time of each credential file, used to detect changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Fingerprint(Vec<Option<(u64, u64, i64, i64)>>);

impl Fingerprint {
    pub fn of(files: &TlsFiles) -> Self {
        let enrollment = files.enrollment();
        let paths =
            [&files.cert, &files.key, &files.ca].into_iter().chain(&files.crl).chain(&enrollment);
        let state = |m: std::fs::Metadata| (m.ino(), m.len(), m.mtime(), m.mtime_nsec());
        Self(paths.map(|path| path.metadata().ok().map(state)).collect())
    }
}

#[derive(Clone)]
pub(super) struct LoadedCredentials {
    pub id: SpiffeId,
    pub not_after_unix_s: u64,
    /// This process's certificate chain and key.
    pub certified_key: Arc<CertifiedKey>,
    /// The CA certificates from which `roots` was built.
    pub trusted_cas: Vec<CertificateDer<'static>>,
    roots: Arc<RootCertStore>,
    pub crls: Vec<CertificateRevocationListDer<'static>>,
    pub revoked: Arc<RevokedSet>,
    /// The only workers that are accepted, if the roster lists them.
    pub workers: Option<Arc<AdmittedWorkers>>,
    /// A secret that follows from the private key, and does not reveal it.
    pub key_secret: [u8; 32],
    provider: Arc<CryptoProvider>,
    files: TlsFiles,
}

impl LoadedCredentials {
    pub fn load(files: &TlsFiles) -> Result<Self, TlsError> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let [cert, ca] = [PemBlocks::read(&files.cert)?, PemBlocks::read(&files.ca)?];
        for (blocks, path) in [(&cert, &files.cert), (&ca, &files.ca)] {
            require_non_empty(&blocks.certificates, path, "certificate")?;
        }
        let mut crls = match &files.crl {
            Some(path) => read_crls(path, &ca.certificates)?,
            None => Vec::new(),
        };
        // Some tools store revocation lists in the same file as certificates.
        for list in cert.crls.into_iter().chain(ca.crls) {
            if !crls.contains(&list) {
                crls.push(list);
            }
        }
        let trusted_cas = without_revoked(ca.certificates.clone(), &crls);
        if trusted_cas.is_empty() {
            let (path, reason) = (files.ca.clone(), "every CA in it is revoked".to_owned());
            return Err(TlsError::Crl { path, reason });
        }
        let mut roots = RootCertStore::empty();
        for root in &trusted_cas {
            let unusable = |source| TlsError::Root { path: files.ca.clone(), source };
            roots.add(root.clone()).map_err(unusable)?;
        }
        if let Some(name) = duplicate_ca_name(&trusted_cas).filter(|_| !crls.is_empty()) {
            return Err(TlsError::DuplicateCaName { path: files.ca.clone(), name });
        }
        let keys = read_keys(&files.key)?;
        let secrets: Vec<&[u8]> = keys.iter().map(PrivateKeyDer::secret_der).collect();
        let Hash(key_secret) = Hash::of(&[KEY_SECRET_CONTEXT, &secrets.concat()].concat());
        let certified_key = match_key_and_chain(cert.certificates, keys, &provider, files)?;

        let leaf = certified_key.end_entity_cert()?;
        let unnamed = |source| TlsError::Identity { path: files.cert.clone(), source };
        let id = spiffe_of(leaf).map_err(unnamed)?;
        let not_after_unix_s = not_after_unix_s(leaf).map_err(unnamed)?;
        let (roots, algorithms) = (Arc::new(roots), provider.signature_verification_algorithms);
        let revoked = RevokedSet::new(
            &ca.certificates,
            &certified_key.cert,
            &crls,
            Arc::clone(&roots),
            algorithms,
        );
        let material = Self {
            id,
            not_after_unix_s,
            certified_key: Arc::new(certified_key),
            trusted_cas,
            roots,
            crls,
            revoked: Arc::new(revoked),
            workers: None,
            key_secret,
            provider,
            files: files.clone(),
        };
        material.check_own_chain()?;
        Ok(material)
    }

    /// Returns this process's own certificate.
    pub fn leaf(&self) -> Option<&CertificateDer<'static>> {
        self.certified_key.cert.first()
    }

    /// Verifies this process's own chain. Peers would also reject a bad chain, but the error is more useful on the host
    /// where it must be fixed.
    fn check_own_chain(&self) -> Result<(), TlsError> {
        let Some((leaf, rest)) = self.certified_key.cert.split_first() else { return Ok(()) };
        let now = UnixTime::now();
        let mut found = Ok(());
        for verifier in self.chain_verifiers()? {
            found = found.and(verifier.verify_client_cert(leaf, rest, now).map(|_| ()));
        }
        // Nodes and workers also act as servers.
        if matches!(self.id.class, IdentityClass::Node | IdentityClass::Worker) {
            found = found.and_then(|()| {
                let algorithms = self.provider.signature_verification_algorithms.all;
                let leaf = ParsedCertificate::try_from(leaf)?;
                verify_server_cert_signed_by_trust_anchor(&leaf, &self.roots, rest, now, algorithms)
            });
        }
        let Self { certified_key, id, files, .. } = self;
        found.map_err(|error| TlsError::NotValid {
            cert: files.cert.clone(),
            why: explain::explain_certificate_error(&error, &certified_key.cert, id, files, now),
        })
    }

    /// Returns `self` if it has the same identity as `current` and may therefore replace it.
    pub fn ensure_same_identity(self, current: &LoadedCredentials) -> Result<Self, TlsError> {
        if self.id == current.id {
            return Ok(self);
        }
        Err(TlsError::OtherIdentity {
            path: self.files.cert,
            found: Box::new(self.id),
            current: Box::new(current.id.clone()),
        })
    }

    /// Adds the revocations of the credentials that these replace. Fails if they revoke this process's certificate.
    pub fn keep_revocations(mut self, current: &LoadedCredentials) -> Result<Self, TlsError> {
        Arc::make_mut(&mut self.revoked).inherit(&current.revoked);
        if let Some((leaf, rest)) = self.certified_key.cert.split_first()
            && self.revoked.check(leaf, rest, UnixTime::now(), KeyUsage::client_auth()).is_err()
        {
            let why = "is revoked, although its list does not say so: issue a new one".to_owned();
            return Err(TlsError::NotValid { cert: self.files.cert, why });
        }
        Ok(self)
    }

    /// Verifies a connected client's certificate chain against these CAs and revocation lists at the current time.
    pub fn verify_connected_client(
        &self,
        chain: &[CertificateDer<'_>],
        expect: &Expect,
        refusals: &Arc<RefusedHandshakes>,
    ) -> Result<(), rustls::Error> {
        let (leaf, rest) = chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
        let verifier = self
            .client_verifier(expect, refusals)
            .map_err(|error| rustls::Error::General(super::error_chain(&error)))?;
        verifier.verify_client_cert(leaf, rest, UnixTime::now()).map(|_| ())
    }

    pub fn server_config(
        &self,
        expect: &Expect,
        protocol: Protocol,
        refusals: &Arc<RefusedHandshakes>,
    ) -> Result<ServerConfig, TlsError> {
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(self.client_verifier(expect, refusals)?)
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&self.certified_key))));
        config.alpn_protocols = protocol.accepted();
        // A resumed session would skip the certificate checks.
        config.send_tls13_tickets = 0;
        Ok(config)
    }

    pub fn client_config(
        &self,
        expect: &Expect,
        protocol: Protocol,
    ) -> Result<ClientConfig, TlsError> {
        let verifier = ServerVerifier::new(
            Arc::clone(&self.roots),
            &self.crls,
            Arc::clone(&self.revoked),
            &self.provider,
            self.identity_check(expect),
        )
        .map_err(|error| self.crl_error(error))?;
        let mut config = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(
                &self.certified_key,
            ))));
        config.alpn_protocols = vec![protocol.alpn()];
        config.resumption = Resumption::disabled();
        config.enable_sni = false;
        Ok(config)
    }

    fn client_verifier(
        &self,
        expect: &Expect,
        refusals: &Arc<RefusedHandshakes>,
    ) -> Result<Arc<ClientVerifier>, TlsError> {
        let mut chains = self.chain_verifiers()?;
        Ok(Arc::new(ClientVerifier {
            chain: chains.remove(0),
            additional_chains: chains,
            revoked: Arc::clone(&self.revoked),
            identity: self.identity_check(expect),
            refusals: Arc::clone(refusals),
        }))
    }

    fn identity_check(&self, expect: &Expect) -> IdentityCheck {
        let (expect, trust_domain) = (expect.clone(), self.id.trust_domain.clone());
        IdentityCheck { expect, trust_domain, workers: self.workers.clone() }
    }

    /// Returns verifiers of the chain, validity period and revocation status, but not the identity. There is at least
    /// one, and a certificate must pass all of them.
    fn chain_verifiers(&self) -> Result<Vec<Arc<dyn ClientCertVerifier>>, TlsError> {
        let verifier = |lists| {
            WebPkiClientVerifier::builder_with_provider(self.roots.clone(), self.provider.clone())
                .with_crls(lists)
                // Accept certificates whose CA has no revocation list: during a CA rotation, one of the two CAs may not
                // have a list yet.
                .allow_unknown_revocation_status()
                .build()
                .map_err(|error| self.crl_error(error))
        };
        crl_layers(&self.crls).into_iter().map(verifier).collect()
    }

    fn crl_error(&self, error: VerifierBuilderError) -> TlsError {
        // The roots were validated on load, so the error must come from a revocation list.
        let path = self.files.crl.clone().unwrap_or_else(|| self.files.ca.clone());
        TlsError::Crl { path, reason: error.to_string() }
    }
}

/// Returns a subject name shared by two different CAs, if any. Revocation lists are matched by issuer name, so such CAs
/// are ambiguous.
fn duplicate_ca_name(trusted: &[CertificateDer<'_>]) -> Option<String> {
    let mut known = BTreeMap::new();
    for root in trusted {
        let Ok((_, parsed)) = X509Certificate::from_der(root) else { continue };
        let key = parsed.public_key().raw.to_vec();
        let name = parsed.subject().to_string();
        if known.insert(name.clone(), key.clone()).is_some_and(|other| other != key) {
            return Some(name);
        }
    }
    None
}

fn require_non_empty<T>(blocks: &[T], path: &Path, what: &'static str) -> Result<(), PemError> {
    match blocks {
        [] => Err(PemError::Empty { path: path.to_owned(), what }),
        _ => Ok(()),
    }
}

/// Reads a file of revocation lists. It may also contain the trusted CAs' certificates, but no others.
fn read_crls(
    path: &Path,
    authorities: &[CertificateDer<'_>],
) -> Result<Vec<CertificateRevocationListDer<'static>>, TlsError> {
    let blocks = PemBlocks::read(path)?;
    if let Some(other) = blocks.certificates.iter().find(|cert| !authorities.contains(cert)) {
        return Err(TlsError::MissingCrl { path: path.to_owned(), name: explain::name_of(other) });
    }
    require_non_empty(&blocks.crls, path, "revocation list")?;
    Ok(blocks.crls)
}

/// Returns whether a key's mode gives access to others. A group may read a key that root owns, because only root can
/// have chosen that group. Kubernetes mounts a Secret in this way for a pod that does not run as root.
fn is_key_exposed(owner: u32, mode: u32) -> bool {
    mode & if owner == 0 { 0o037 } else { 0o077 } != 0
}

fn read_keys(path: &Path) -> Result<Vec<PrivateKeyDer<'static>>, TlsError> {
    let meta = std::fs::metadata(path)
        .map_err(|source| PemError::Unreadable { path: path.to_owned(), source })?;
    let mode = meta.permissions().mode() & 0o7777;
    if is_key_exposed(meta.uid(), mode) {
        return Err(TlsError::KeyMode { path: path.to_owned(), mode });
    }
    let blocks = PemBlocks::read(path)?;
    if blocks.keys.is_empty() && blocks.has_encrypted_key {
        return Err(TlsError::KeyEncrypted { path: path.to_owned() });
    }
    require_non_empty(&blocks.keys, path, "private key")?;
    Ok(blocks.keys)
}

/// Finds the matching private key and leaf certificate, in whatever order their files list them.
fn match_key_and_chain(
    mut chain: Vec<CertificateDer<'static>>,
    keys: Vec<PrivateKeyDer<'static>>,
    provider: &CryptoProvider,
    files: &TlsFiles,
) -> Result<CertifiedKey, TlsError> {
    let mut unusable = None;
    for key in keys {
        let key = match provider.key_provider.load_private_key(key) {
            Ok(key) => key,
            Err(error) => {
                unusable = Some(error);
                continue;
            }
        };
        let belongs = |(_, cert): &(usize, &CertificateDer<'static>)| {
            let both = CertifiedKey::new(vec![(*cert).clone()], Arc::clone(&key)).keys_match();
            matches!(both, Ok(()) | Err(rustls::Error::InconsistentKeys(InconsistentKeys::Unknown)))
        };
        // A renewed certificate may be stored next to its predecessor for the same key, so pick the one that expires
        // last.
        let until =
            |(_, cert): &(usize, &CertificateDer<'static>)| not_after_unix_s(cert).unwrap_or(0);
        let newest = chain.iter().enumerate().filter(belongs).max_by_key(until);
        if let Some(at) = newest.map(|(at, _)| at) {
            let leaf = chain.remove(at);
            return Ok(CertifiedKey::new(order_chain(leaf, chain), key));
        }
    }
    let key = files.key.clone();
    Err(match unusable {
        Some(error) => TlsError::KeyKind { key, why: explain::explain_key_error(&error, &chain) },
        None => TlsError::Key { key, cert: files.cert.clone() },
    })
}

/// Orders a chain so that each certificate is followed by its issuer, as peers expect. Unrelated certificates come
/// last.
fn order_chain(
    leaf: CertificateDer<'static>,
    mut rest: Vec<CertificateDer<'static>>,
) -> Vec<CertificateDer<'static>> {
    let issued = |by: &CertificateDer<'_>, cert: &CertificateDer<'_>| match (
        X509Certificate::from_der(by),
        X509Certificate::from_der(cert),
    ) {
        (Ok((_, by)), Ok((_, cert))) => by.subject().as_raw() == cert.issuer().as_raw(),
        _ => false,
    };
    let mut ordered = vec![leaf];
    while let Some(at) = rest.iter().position(|by| ordered.last().is_some_and(|c| issued(by, c))) {
        ordered.push(rest.remove(at));
    }
    ordered.extend(rest);
    ordered
}

#[cfg(test)]
mod tests {
    use super::is_key_exposed;

    #[test]
    fn a_group_may_read_only_a_key_that_root_owns() {
        for (owner, mode) in [(0, 0o440), (0, 0o640), (0, 0o600), (1000, 0o400), (1000, 0o600)] {
            assert!(!is_key_exposed(owner, mode), "{owner} {mode:o}");
        }
        for (owner, mode) in [(0, 0o444), (0, 0o660), (0, 0o602), (1000, 0o440), (1000, 0o604)] {
            assert!(is_key_exposed(owner, mode), "{owner} {mode:o}");
        }
    }
}
