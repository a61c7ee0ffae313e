//! Operator-facing explanations of why this process's certificate or key is unusable. Each text continues a message
//! that names the file.

use cryptorun_core::types::time::WallTime;
use rustls::CertificateError as CertError;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::objects::{oid_registry, oid2sn};
use x509_parser::oid_registry::Oid;
use x509_parser::prelude::{ASN1Time, FromDer, X509Certificate};
use x509_parser::public_key::PublicKey;

use crate::identity::SpiffeId;

use super::credentials::wall_time;
use super::{TlsFiles, spiffe_of};

/// Lists the key types that ring supports for signing and verification.
const SUPPORTED_KEYS: &str = "P-256, P-384, Ed25519 and RSA of 2048 to 4096 bits are supported";

/// Explains why this process's certificate chain (leaf first) failed verification.
pub fn explain_certificate_error(
    error: &rustls::Error,
    chain: &[CertificateDer<'_>],
    id: &SpiffeId,
    files: &TlsFiles,
    now: UnixTime,
) -> String {
    let parsed: Vec<X509Certificate<'_>> = chain
        .iter()
        .filter_map(|cert| X509Certificate::from_der(cert).ok())
        .map(|(_, cert)| cert)
        .collect();
    let (ca, class) = (files.ca.display(), id.class);
    let rustls::Error::InvalidCertificate(cause) = error else { return error.to_string() };
    match cause {
        CertError::Expired | CertError::ExpiredContext { .. } => {
            let ended = |cert: &&X509Certificate<'_>| {
                unix_seconds(cert.validity().not_after) < now.as_secs()
            };
            let Some(cert) = parsed.iter().find(ended) else { return error.to_string() };
            let until = cert.validity().not_after;
            let days = (now.as_secs() - unix_seconds(until)) / 86_400;
            format!(
                "{}expired at {}, {days} days ago: renew it",
                issuer_prefix(cert),
                wall_time(until)
            )
        }
        CertError::NotValidYet | CertError::NotValidYetContext { .. } => {
            let early = |cert: &&X509Certificate<'_>| {
                unix_seconds(cert.validity().not_before) > now.as_secs()
            };
            let Some(cert) = parsed.iter().find(early) else { return error.to_string() };
            let (from, clock) =
                (wall_time(cert.validity().not_before), WallTime(now.as_secs() * 1000));
            format!(
                "{}is not valid before {from}; this machine's clock says {clock}",
                issuer_prefix(cert)
            )
        }
        CertError::Revoked => {
            let list = files.crl.as_ref().unwrap_or(&files.ca).display();
            format!("or its issuer is revoked by a list in {list}: have a new one issued")
        }
        CertError::InvalidPurpose | CertError::InvalidPurposeContext { .. } => {
            let usage = parsed.first().and_then(|leaf| leaf.extended_key_usage().ok().flatten());
            match usage.is_some_and(|usage| usage.value.client_auth) {
                true => format!(
                    "is for clients only, and a {class} is a server too: its extended key usage needs \
                     serverAuth beside clientAuth"
                ),
                false => format!(
                    "is not for clients, and a {class} calls others: its extended key usage needs \
                     clientAuth"
                ),
            }
        }
        CertError::UnknownIssuer | CertError::BadSignature => {
            let issuer = parsed.last().map(|cert| cert.issuer().to_string()).unwrap_or_default();
            format!(
                "cannot be verified against {ca}: its issuer, {issuer}, is neither there with that name \
                 and key nor in its own file"
            )
        }
        CertError::UnsupportedSignatureAlgorithmContext { .. }
        | CertError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            let by: Vec<String> =
                parsed.iter().map(|cert| oid_name(&cert.signature_algorithm.algorithm)).collect();
            format!(
                "is signed in a way that is not supported ({}): {SUPPORTED_KEYS}",
                by.join(", ")
            )
        }
        other => format!("cannot be verified against {ca}: {other}"),
    }
}

/// Explains why a parsed key cannot sign, using its certificate to identify the key type.
pub fn explain_key_error(error: &rustls::Error, chain: &[CertificateDer<'_>]) -> String {
    let leaf = chain
        .iter()
        .filter_map(|cert| X509Certificate::from_der(cert).ok())
        .find(|(_, cert)| !cert.is_ca());
    match leaf.and_then(|(_, leaf)| unsupported_key_type(&leaf)) {
        Some(kind) => format!("it is of {kind}: {SUPPORTED_KEYS}"),
        None => format!("{error}: {SUPPORTED_KEYS}"),
    }
}

fn unsupported_key_type(cert: &X509Certificate<'_>) -> Option<String> {
    let spki = cert.public_key();
    match spki.parsed().ok()? {
        PublicKey::EC(_) => {
            let curve = spki.algorithm.parameters.as_ref()?.as_oid().ok()?;
            let known =
                ["1.2.840.10045.3.1.7", "1.3.132.0.34"].contains(&curve.to_id_string().as_str());
            (!known).then(|| format!("the curve {}", oid_name(&curve)))
        }
        PublicKey::RSA(key) => {
            let bits = key.key_size();
            (!(2048..=4096).contains(&bits)).then(|| format!("RSA with {bits} bits"))
        }
        _ => None,
    }
}

/// Returns a certificate's SPIFFE identity, or its subject if it has none.
pub fn name_of(cert: &CertificateDer<'_>) -> String {
    let subject = || X509Certificate::from_der(cert).map(|(_, cert)| cert.subject().to_string());
    spiffe_of(cert).map_or_else(|_| subject().unwrap_or_default(), |id| id.to_string())
}

/// Returns a message prefix that names a CA certificate. It is empty for the leaf, which the file name already
/// identifies.
fn issuer_prefix(cert: &X509Certificate<'_>) -> String {
    match cert.is_ca() {
        true => format!("was issued by {}, whose certificate ", cert.subject()),
        false => String::new(),
    }
}

fn oid_name(oid: &Oid<'_>) -> String {
    oid2sn(oid, oid_registry()).map_or_else(|_| oid.to_id_string(), str::to_owned)
}

fn unix_seconds(at: ASN1Time) -> u64 {
    u64::try_from(at.timestamp()).unwrap_or(0)
}
