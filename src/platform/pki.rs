//! A small certificate authority. Its folder holds `ca.pem`, `ca.key` and `crl.pem`.
//!
//! It issues, signs, renews and revokes certificates. Any other CA works as well if its certificates carry the same
//! URI name. Keys are readable by their owner only, and a key file is never overwritten.

mod enrollment;
mod renewal;

pub use enrollment::{Enrollment, enroll};
pub use renewal::{IssuedCertificate, request_with_key};

use std::io::{self, Write as _};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams,
    CertificateSigningRequestParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, PublicKeyData, RevocationReason,
    RevokedCertParams, SanType, SerialNumber, date_time_ymd,
};
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate};
use x509_parser::x509::SubjectPublicKeyInfo;

use crate::identity::{IdentityError, SpiffeId};
use crate::pem::{PemBlocks, PemError};
use crate::text::{self, InvalidBytes};

/// Certificates are backdated by this much, because the verifier's clock may be behind ours.
const BACKDATE_MARGIN: Duration = Duration::from_secs(300);
/// The default lifetime of a CA, of its certificates and of its revocation list. The roster and revocation end an
/// identity's access, so an expiry would only stop a cluster that no one tends.
pub const LIFETIME: Duration = Duration::from_secs(36_500 * 86_400);
/// Length of a serial number. RFC 5280 allows 20 octets, and 16 random ones make collisions negligible.
const SERIAL_BYTES: usize = 16;

#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    #[error("invalid identity")]
    Identity(#[from] IdentityError),
    #[error("cannot create the certificate")]
    Generate(#[from] rcgen::Error),
    #[error("the request is for {}, not for {expected}", found.join(", "))]
    RequestIdentityMismatch { expected: String, found: Vec<String> },
    #[error("no randomness for a serial number: {0}")]
    Random(getrandom::Error),
    #[error("{path} is not a CA created by cryptorun: {reason}")]
    NotAuthority { path: PathBuf, reason: &'static str },
    #[error("{path} holds no certificate of this CA")]
    NotIssuedByThisCa { path: PathBuf },
    #[error("{path} holds a revocation list of another CA: keep each in its own folder")]
    ForeignCrl { path: PathBuf },
    #[error("the request cannot be read: {0}")]
    Request(String),
    #[error(
        "{path} already exists and was not changed; choose another folder, then move the files into place"
    )]
    Exists { path: PathBuf },
    #[error(transparent)]
    Pem(#[from] PemError),
    #[error("cannot use {path}")]
    File { path: PathBuf, source: io::Error },
}

/// The latest Unix time that a certificate can represent (the end of the year 9999).
const UNIX_S_MAX: u64 = 253_402_300_799;

/// Converts Unix seconds to rcgen's date type. This is a macro because rcgen does not re-export that type.
macro_rules! date {
    ($unix_s:expr) => {
        date_time_ymd(1970, 1, 1) + Duration::from_secs($unix_s.min(UNIX_S_MAX))
    };
}

/// A validity period in Unix seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    pub from_unix_s: u64,
    pub to_unix_s: u64,
}

impl Validity {
    /// Returns a period that ends `lifetime` from now. Its start is backdated to allow for clock skew.
    pub fn from_now(lifetime: Duration) -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self {
            from_unix_s: now.saturating_sub(BACKDATE_MARGIN).as_secs(),
            to_unix_s: now.saturating_add(lifetime).as_secs(),
        }
    }
}

/// An end-entity certificate with its private key.
#[derive(Clone)]
pub struct Leaf {
    pub id: SpiffeId,
    pub cert_pem: String,
    pub key_pem: String,
    /// The serial number, which identifies the certificate in revocation lists.
    pub serial: Vec<u8>,
}

impl Leaf {
    /// Writes `cert.pem`, `key.pem` and the CA's `ca.pem` to `folder`, in the layout that `TlsFiles::in_folder` reads.
    /// Creates the folder if needed, and fails if any file exists. The caller must copy the revocation list, which
    /// changes independently of the certificate.
    pub fn write(&self, authority: &Authority, folder: &Path) -> Result<(), PkiError> {
        let key = ("key.pem", self.key_pem.as_str(), 0o600);
        let cert = ("cert.pem", self.cert_pem.as_str(), 0o644);
        write_new(folder, &[key, cert, ("ca.pem", authority.cert_pem(), 0o644)])
    }
}

/// A certificate authority for one cluster in one trust domain.
pub struct Authority {
    name: String,
    trust_domain: String,
    cluster: String,
    cert_pem: String,
    key_pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    pub fn new(trust_domain: &str, cluster: &str) -> Result<Self, PkiError> {
        Self::with_lifetime(trust_domain, cluster, LIFETIME)
    }

    /// Creates a CA with the given lifetime.
    pub fn with_lifetime(
        trust_domain: &str,
        cluster: &str,
        lifetime: Duration,
    ) -> Result<Self, PkiError> {
        let key = KeyPair::generate()?;
        let serial = generate_serial()?;
        let suffix: String = serial.iter().take(4).map(|byte| format!("{byte:02x}")).collect();
        let name = format!("cryptorun {cluster} authority {suffix}");
        let mut params = authority_params(&name, trust_domain, cluster);
        set_validity(&mut params, Validity::from_now(lifetime));
        params.serial_number = Some(serial.into());
        let cert_pem = params.self_signed(&key)?.pem();
        Ok(Self::with_key(&name, trust_domain, cluster, cert_pem, key))
    }

    /// Loads a CA saved by [`Authority::write`].
    pub fn load(folder: &Path) -> Result<Self, PkiError> {
        let path = folder.join("ca.pem");
        let broken = |reason| PkiError::NotAuthority { path: path.clone(), reason };
        let keys = PemBlocks::read(&folder.join("ca.key"))?.keys;
        let key = keys.first().ok_or_else(|| broken("ca.key holds no key, or an encrypted one"))?;
        let key = KeyPair::try_from(key)?;
        let held = PemBlocks::read(&path)?.certificates;
        let certs: Vec<_> =
            held.iter().filter_map(|der| X509Certificate::from_der(der).ok()).collect();
        let public = key.subject_public_key_info();
        let own = certs.iter().find(|(_, cert)| cert.public_key().raw == public);
        let (_, cert) = own.ok_or_else(|| broken("ca.key does not belong to it"))?;
        let cert_pem = text::read(&path, InvalidBytes::Replace).map_err(file_error(&path))?;
        let subject = cert.subject();
        let name = subject.iter_common_name().find_map(|it| it.as_str().ok());
        let domain = subject.iter_organization().find_map(|it| it.as_str().ok());
        let cluster = subject.iter_organizational_unit().find_map(|it| it.as_str().ok());
        let (Some(name), Some(domain), Some(cluster)) = (name, domain, cluster) else {
            return Err(broken("its subject lacks a name, a trust domain or a cluster"));
        };
        Ok(Self::with_key(name, domain, cluster, cert_pem, key))
    }

    fn with_key(
        name: &str,
        trust_domain: &str,
        cluster: &str,
        cert_pem: String,
        key: KeyPair,
    ) -> Self {
        Self {
            name: name.to_owned(),
            trust_domain: trust_domain.to_owned(),
            cluster: cluster.to_owned(),
            cert_pem,
            key_pem: key.serialize_pem(),
            issuer: Issuer::new(authority_params(name, trust_domain, cluster), key),
        }
    }

    pub fn trust_domain(&self) -> &str {
        &self.trust_domain
    }

    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    pub fn cert_pem(&self) -> &str {
        &self.cert_pem
    }

    /// Writes `ca.pem`, `ca.key` and an empty `crl.pem` to `folder`. Creates the folder if needed, and fails if any
    /// file exists.
    pub fn write(&self, folder: &Path) -> Result<(), PkiError> {
        let nothing = self.revoke(&[], Validity::from_now(LIFETIME))?;
        let key = ("ca.key", self.key_pem.as_str(), 0o600);
        let cert = ("ca.pem", self.cert_pem.as_str(), 0o644);
        write_new(folder, &[key, cert, ("crl.pem", &nothing, 0o644)])
    }

    /// Revokes the certificates in the file `cert` by adding them to the folder's `crl.pem`. Returns the total number
    /// of revoked certificates.
    pub fn add_to_crl(&self, folder: &Path, cert: &Path) -> Result<usize, PkiError> {
        let serials = self.with_public_key(folder, |own| read_issued_serials(cert, own))?;
        self.update_crl(folder, &serials, LIFETIME)
    }

    /// Adds these serial numbers to the folder's `crl.pem` and signs it again. Returns the total number of revoked
    /// certificates.
    pub fn update_crl(
        &self,
        folder: &Path,
        added: &[Vec<u8>],
        lifetime: Duration,
    ) -> Result<usize, PkiError> {
        let key = folder.join("ca.key");
        // Lock the CA's key file. Otherwise two concurrent updates would each write the revocation list without the
        // other's certificate.
        let lock = std::fs::File::open(&key).and_then(|file| file.lock().map(|()| file));
        let _lock = lock.map_err(|source| PkiError::File { path: key, source })?;
        let mut serials = self.revoked(folder)?;
        for serial in added {
            if !serials.contains(serial) {
                serials.push(serial.clone());
            }
        }
        let list = self.revoke(&serials, Validity::from_now(lifetime))?;
        replace(&folder.join("crl.pem"), &list, 0o644)?;
        Ok(serials.len())
    }

    /// Returns the serial numbers in the folder's `crl.pem`.
    pub fn revoked(&self, folder: &Path) -> Result<Vec<Vec<u8>>, PkiError> {
        self.with_public_key(folder, |own| read_revoked_serials(&folder.join("crl.pem"), own))
    }

    fn with_public_key<T>(
        &self,
        folder: &Path,
        with: impl FnOnce(&SubjectPublicKeyInfo<'_>) -> Result<T, PkiError>,
    ) -> Result<T, PkiError> {
        let own = self.issuer.key().subject_public_key_info();
        let (_, own) = SubjectPublicKeyInfo::from_der(&own)
            .map_err(|_| PkiError::NotIssuedByThisCa { path: folder.join("ca.key") })?;
        with(&own)
    }

    pub fn issue(&self, id: &SpiffeId, validity: Validity) -> Result<Leaf, PkiError> {
        self.issue_with_hosts(id, &[], validity)
    }

    /// Issues a certificate that also lists host names and IP addresses, for clients that verify them, such as
    /// browsers, curl and Prometheus.
    pub fn issue_with_hosts(
        &self,
        id: &SpiffeId,
        hosts: &[&str],
        validity: Validity,
    ) -> Result<Leaf, PkiError> {
        let key = KeyPair::generate()?;
        let mut params = leaf_params(id, subject_alt_names_for(hosts)?)?;
        let serial = self.finish_leaf_params(&mut params, validity)?;
        let cert_pem = params.signed_by(&key, &self.issuer)?.pem();
        Ok(Leaf { id: id.clone(), cert_pem, key_pem: key.serialize_pem(), serial })
    }

    /// Signs a certificate request from [`request`] or another tool, and returns the certificate in PEM. The request
    /// must name exactly `id`, so that the signer decides which identity is certified.
    pub fn sign(
        &self,
        csr_pem: impl AsRef<[u8]>,
        id: &SpiffeId,
        validity: Validity,
    ) -> Result<String, PkiError> {
        let mut csr = read_request(csr_pem.as_ref())?;
        let (mut found, mut hosts) = (Vec::new(), Vec::new());
        for name in csr.params.subject_alt_names {
            match name {
                SanType::URI(uri) => found.push(uri.to_string()),
                host => hosts.push(host),
            }
        }
        if found != [id.to_string()] {
            return Err(PkiError::RequestIdentityMismatch { expected: id.to_string(), found });
        }
        // Take only the key and names from the request; the CA sets the key usages.
        csr.params = leaf_params(id, hosts)?;
        self.finish_leaf_params(&mut csr.params, validity)?;
        Ok(csr.signed_by(&self.issuer)?.pem())
    }

    /// Certifies a request's public key as the client `id`, and returns the certificate in PEM. All names in the
    /// request are ignored.
    pub fn sign_key(
        &self,
        csr_pem: &str,
        id: &SpiffeId,
        validity: Validity,
    ) -> Result<String, PkiError> {
        let mut csr = read_request(csr_pem.as_bytes())?;
        csr.params = leaf_params(id, Vec::new())?;
        self.finish_leaf_params(&mut csr.params, validity)?;
        Ok(csr.signed_by(&self.issuer)?.pem())
    }

    fn finish_leaf_params(
        &self,
        params: &mut CertificateParams,
        validity: Validity,
    ) -> Result<Vec<u8>, PkiError> {
        params.use_authority_key_identifier_extension = true;
        set_validity(params, validity);
        let serial = generate_serial()?;
        params.serial_number = Some(serial.clone().into());
        Ok(serial)
    }

    /// Returns a signed revocation list of these serial numbers, in PEM.
    pub fn revoke(&self, serials: &[Vec<u8>], validity: Validity) -> Result<String, PkiError> {
        let at = date!(validity.from_unix_s);
        let revoked = |serial: &Vec<u8>| RevokedCertParams {
            serial_number: SerialNumber::from_slice(serial),
            revocation_time: at,
            reason_code: Some(RevocationReason::Unspecified),
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: at,
            next_update: date!(validity.to_unix_s),
            // A CRL number only has to increase, so use the issue time.
            crl_number: SerialNumber::from(validity.from_unix_s),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        Ok(list.signed_by(&self.issuer)?.pem()?)
    }
}

/// A private key and its certificate signing request, so that the key need not leave its host.
pub struct CertificateRequest {
    pub csr_pem: String,
    pub key_pem: String,
}

/// Generates a key and a signing request for `id`, which any CA can sign.
pub fn request(id: &SpiffeId, hosts: &[&str]) -> Result<CertificateRequest, PkiError> {
    let key = KeyPair::generate()?;
    let csr_pem = leaf_params(id, subject_alt_names_for(hosts)?)?.serialize_request(&key)?.pem()?;
    Ok(CertificateRequest { csr_pem, key_pem: key.serialize_pem() })
}

impl CertificateRequest {
    /// Writes `key.pem` and `request.pem` to `folder`. Creates the folder if needed, and fails if either file exists.
    pub fn write(&self, folder: &Path) -> Result<(), PkiError> {
        let key = ("key.pem", self.key_pem.as_str(), 0o600);
        write_new(folder, &[key, ("request.pem", &self.csr_pem, 0o644)])
    }
}

/// Returns the public key of a signing request, in the form of [`IssuedCertificate::public_key`].
pub fn requested_key(csr_pem: &str) -> Result<Vec<u8>, PkiError> {
    Ok(read_request(csr_pem.as_bytes())?.public_key.subject_public_key_info())
}

/// Parses the only signing request in `csr_pem`, and verifies that the requester holds its private key.
fn read_request(csr_pem: &[u8]) -> Result<CertificateSigningRequestParams, PkiError> {
    let blocks = PemBlocks::parse(csr_pem);
    let requests = blocks.map_err(|defect| PkiError::Request(defect.to_string()))?.requests;
    let [request] = &requests[..] else {
        let count = requests.len();
        return Err(PkiError::Request(format!("it holds {count} requests, not one")));
    };
    Ok(CertificateSigningRequestParams::from_der(request)?)
}

fn subject_alt_names_for(hosts: &[&str]) -> Result<Vec<SanType>, PkiError> {
    let name = |host: &&str| match host.parse::<IpAddr>() {
        Ok(addr) => Ok(SanType::IpAddress(addr)),
        Err(_) => Ok(SanType::DnsName((*host).try_into()?)),
    };
    hosts.iter().map(name).collect()
}

fn leaf_params(id: &SpiffeId, hosts: Vec<SanType>) -> Result<CertificateParams, PkiError> {
    id.check()?;
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, id.id.as_str());
    params.subject_alt_names = vec![SanType::URI(id.to_string().try_into()?)];
    params.subject_alt_names.extend(hosts);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    // Nodes and workers act as both clients and servers.
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];
    Ok(params)
}

/// Returns the certificate parameters of a CA. `name` must be unique, because revocation lists are matched to CAs by
/// name.
fn authority_params(name: &str, trust_domain: &str, cluster: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    // `Authority::load` reads the trust domain and cluster from these fields.
    params.distinguished_name.push(DnType::OrganizationName, trust_domain);
    params.distinguished_name.push(DnType::OrganizationalUnitName, cluster);
    // The one level below it is for enrollments.
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn set_validity(params: &mut CertificateParams, validity: Validity) {
    params.not_before = date!(validity.from_unix_s);
    params.not_after = date!(validity.to_unix_s);
}

/// Generates a random positive serial number.
fn generate_serial() -> Result<Vec<u8>, PkiError> {
    let mut bytes = [0; SERIAL_BYTES];
    getrandom::fill(&mut bytes).map_err(PkiError::Random)?;
    // Make the number positive, and avoid a leading zero that DER would strip.
    bytes[0] = (bytes[0] & 0x7f) | 0x40;
    Ok(bytes.to_vec())
}

/// Returns the serial numbers of the certificates in the file that the CA with the public key `own` has issued to others.
fn read_issued_serials(
    path: &Path,
    own: &SubjectPublicKeyInfo<'_>,
) -> Result<Vec<Vec<u8>>, PkiError> {
    let held = PemBlocks::read(path)?.certificates;
    let serials: Vec<_> = held
        .iter()
        .filter_map(|der| X509Certificate::from_der(der).ok())
        .filter(|(_, cert)| cert.public_key() != own && cert.verify_signature(Some(own)).is_ok())
        .map(|(_, cert)| cert.raw_serial().to_vec())
        .collect();
    if serials.is_empty() {
        Err(PkiError::NotIssuedByThisCa { path: path.to_owned() })
    } else {
        Ok(serials)
    }
}

/// Returns the revoked serial numbers in a CRL file, or an empty list if the file does not exist.
fn read_revoked_serials(
    path: &Path,
    own: &SubjectPublicKeyInfo<'_>,
) -> Result<Vec<Vec<u8>>, PkiError> {
    let lists = match PemBlocks::read(path) {
        Err(PemError::Unreadable { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
            return Ok(Vec::new());
        }
        held => held?.crls,
    };
    if lists.is_empty() {
        return Err(PemError::Empty { path: path.to_owned(), what: "revocation list" }.into());
    }
    let mut serials = Vec::new();
    for list in &lists {
        let list = CertificateRevocationList::from_der(list.as_ref()).ok();
        let ours = list.filter(|(_, list)| list.verify_signature(own).is_ok());
        let (_, list) = ours.ok_or_else(|| PkiError::ForeignCrl { path: path.to_owned() })?;
        serials.extend(list.iter_revoked_certificates().map(|one| one.raw_serial().to_vec()));
    }
    Ok(serials)
}

fn read_key(path: &Path) -> Result<KeyPair, PkiError> {
    let keys = PemBlocks::read(path)?.keys;
    let missing = PemError::Empty { path: path.to_owned(), what: "private key" };
    Ok(KeyPair::try_from(keys.first().ok_or(missing)?)?)
}

fn file_error(path: &Path) -> impl FnOnce(io::Error) -> PkiError {
    |source| PkiError::File { path: path.to_owned(), source }
}

/// Creates all of the files or none, failing if any exists. All files are created before any is written, so one of two
/// concurrent callers fails. Each file has its mode from creation, so a key is never exposed.
pub fn write_new(folder: &Path, files: &[(impl AsRef<Path>, &str, u32)]) -> Result<(), PkiError> {
    std::fs::create_dir_all(folder).map_err(file_error(folder))?;
    let mut created = Vec::new();
    let write = |created: &mut Vec<(PathBuf, std::fs::File)>| {
        for (name, _, mode) in files {
            let path = folder.join(name);
            let mut options = std::fs::OpenOptions::new();
            match options.write(true).create_new(true).mode(*mode).open(&path) {
                Ok(file) => created.push((path, file)),
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                    return Err(PkiError::Exists { path });
                }
                Err(source) => return Err(PkiError::File { path, source }),
            }
        }
        for ((path, file), (_, text, _)) in created.iter_mut().zip(files) {
            file.write_all(text.as_bytes())
                .and_then(|()| file.sync_all())
                .map_err(file_error(path))?;
        }
        Ok(())
    };
    write(&mut created).inspect_err(|_| {
        for (path, _) in &created {
            let _ = std::fs::remove_file(path); // If this fails, the next attempt reports the file.
        }
    })
}

/// Replaces a file atomically. The new file has `mode` from the start.
pub fn replace(path: &Path, text: &str, mode: u32) -> Result<(), PkiError> {
    let temporary = path.with_extension("new");
    let write = || {
        drop(std::fs::remove_file(&temporary)); // A leftover file would keep its old permissions.
        let mut file =
            std::fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(&temporary)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        std::fs::rename(&temporary, path)
    };
    write().map_err(file_error(path))
}
