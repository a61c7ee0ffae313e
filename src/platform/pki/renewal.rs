//! Renewal of certificates and of the CA itself.
//!
//! A renewal keeps the key, so a process never sees a certificate beside the wrong key, and certificates that the CA
//! signed earlier stay valid.

use super::{
    Authority, PkiError, Validity, authority_params, generate_serial, leaf_params, read_key,
    replace, set_validity, subject_alt_names_for,
};
use crate::identity::SpiffeId;
use crate::pem::{PemBlocks, PemError};
use crate::tls::{host_names, spiffe_of};
use rcgen::SubjectPublicKeyInfo;
use rustls::pki_types::CertificateDer;
use std::path::Path;
use x509_parser::prelude::{FromDer, X509Certificate};

/// The parts of a certificate that a renewal needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IssuedCertificate {
    /// The certificate's SPIFFE identity. `None` for a CA certificate.
    pub id: Option<SpiffeId>,
    pub hosts: Vec<String>,
    pub serial: Vec<u8>,
    pub public_key: Vec<u8>,
    pub from_unix_s: u64,
    pub until_unix_s: u64,
    /// Whether it may issue certificates to further CAs, such as enrollments.
    pub may_delegate: bool,
}

impl IssuedCertificate {
    /// Reads the first certificate in a file.
    pub fn read(path: &Path) -> Result<Self, PkiError> {
        let certificates = PemBlocks::read(path)?.certificates;
        let empty = || PemError::Empty { path: path.to_owned(), what: "certificate" }.into();
        certificates.first().and_then(Self::parse).ok_or_else(empty)
    }

    pub(super) fn parse(der: &CertificateDer<'_>) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(der).ok()?;
        let (validity, constraints) =
            (parsed.validity(), parsed.basic_constraints().ok().flatten());
        Some(Self {
            id: spiffe_of(der).ok(),
            hosts: host_names(der),
            serial: parsed.raw_serial().to_vec(),
            public_key: parsed.public_key().raw.to_vec(),
            from_unix_s: u64::try_from(validity.not_before.timestamp()).unwrap_or(0),
            until_unix_s: u64::try_from(validity.not_after.timestamp()).unwrap_or(0),
            may_delegate: constraints
                .is_some_and(|it| it.value.ca && it.value.path_len_constraint != Some(0)),
        })
    }
}

impl Authority {
    /// Returns a new certificate in PEM that certifies the same public key as the `earlier` certificate.
    pub fn renew(
        &self,
        earlier: &IssuedCertificate,
        id: &SpiffeId,
        hosts: &[&str],
        validity: Validity,
    ) -> Result<String, PkiError> {
        let key = SubjectPublicKeyInfo::from_der(&earlier.public_key)?;
        let mut params = leaf_params(id, subject_alt_names_for(hosts)?)?;
        self.finish_leaf_params(&mut params, validity)?;
        Ok(params.signed_by(&key, &self.issuer)?.pem())
    }

    /// Renews the CA's own certificate: signs the folder's `ca.pem` again with the same name and key, and a new
    /// validity period.
    pub fn extend(&mut self, folder: &Path, validity: Validity) -> Result<(), PkiError> {
        let path = folder.join("ca.pem");
        if PemBlocks::read(&path)?.certificates.len() > 1 {
            let reason = "it holds other certificates as well";
            return Err(PkiError::NotAuthority { path, reason });
        }
        let mut params = authority_params(&self.name, &self.trust_domain, &self.cluster);
        set_validity(&mut params, validity);
        params.serial_number = Some(generate_serial()?.into());
        self.cert_pem = params.self_signed(self.issuer.key())?.pem();
        replace(&path, &self.cert_pem, 0o644)
    }
}

/// Returns a signing request in PEM for the key in a file.
pub fn request_with_key(key: &Path, id: &SpiffeId, hosts: &[&str]) -> Result<String, PkiError> {
    let params = leaf_params(id, subject_alt_names_for(hosts)?)?;
    Ok(params.serialize_request(&read_key(key)?)?.pem()?)
}
