//! Certificate verifiers for TLS handshakes: rustls verifies the chain, then this module checks the peer's identity.

use std::collections::BTreeSet;
use std::error::Error as StdError;
use std::sync::Arc;

use cryptorun_core::model::session::worker_name;
use cryptorun_core::types::position::Hash;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{
    VerifierBuilderError, WebPkiServerVerifier, verify_server_cert_signed_by_trust_anchor,
};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, OtherError, PeerIncompatible,
    RootCertStore, SignatureScheme,
};
use webpki::KeyUsage;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::identity::{IdentityClass, SpiffeId};

use super::revocation::crl_layers;
use super::revoked::RevokedSet;
use super::{DeniedLogin, Expect, Mismatch, Reason, RefusedHandshakes};

/// Parses a certificate's identity from its URI name. There must be exactly one such name.
pub fn spiffe_of(cert: &CertificateDer<'_>) -> Result<SpiffeId, Mismatch> {
    let wrong = |text: String| Mismatch { reason: Reason::WrongId, text };
    let (_, parsed) =
        X509Certificate::from_der(cert).map_err(|_| wrong("certificate is damaged".into()))?;
    let names = parsed
        .subject_alternative_name()
        .map_err(|_| wrong("certificate's names are damaged".into()))?
        .map(|extension| &extension.value.general_names);
    let mut uris = names.into_iter().flatten().filter_map(|name| match name {
        GeneralName::URI(uri) => Some(*uri),
        _ => None,
    });
    match (uris.next(), uris.next()) {
        (Some(uri), None) => uri.parse().map_err(|e| wrong(format!("{e}"))),
        (None, _) => Err(wrong("certificate has no URI name".into())),
        (Some(_), Some(_)) => Err(wrong("certificate has more than one URI name".into())),
    }
}

/// Returns the identity of a chain. An enrollment is a CA for one identity, so any in the chain must name the same.
pub(super) fn spiffe_of_chain(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
) -> Result<SpiffeId, Mismatch> {
    let id = spiffe_of(leaf)?;
    match intermediates.iter().filter_map(|it| spiffe_of(it).ok()).find(|it| *it != id) {
        Some(other) => Err(Mismatch {
            reason: Reason::WrongId,
            text: format!("peer is {id}, certified by {other}"),
        }),
        None => Ok(id),
    }
}

pub(super) fn not_after_unix_s(cert: &CertificateDer<'_>) -> Result<u64, Mismatch> {
    let (_, parsed) = X509Certificate::from_der(cert)
        .map_err(|_| Mismatch { reason: Reason::WrongId, text: "certificate is damaged".into() })?;
    Ok(u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or(0))
}

/// Returns a certificate's serial number in hex.
pub(super) fn serial_of(cert: &CertificateDer<'_>) -> Option<String> {
    let (_, parsed) = X509Certificate::from_der(cert).ok()?;
    Some(super::credentials::hex(parsed.raw_serial()))
}

/// Returns the hash of a certificate's public key, or zero if the certificate is damaged.
pub(super) fn key_hash(cert: &CertificateDer<'_>) -> Hash {
    X509Certificate::from_der(cert).map_or(Hash::ZERO, |(_, it)| Hash::of(it.public_key().raw))
}

/// Finds the rustls error in an error's chain of sources.
pub(super) fn find_rustls<'e>(error: &'e (dyn StdError + 'static)) -> Option<&'e rustls::Error> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(found) = error.downcast_ref::<rustls::Error>() {
            return Some(found);
        }
        // `io::Error::source` skips the wrapped error, so use `get_ref` instead.
        next = match error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref) {
            Some(inner) => Some(inner as &(dyn StdError + 'static)),
            None => error.source(),
        };
    }
    None
}

/// The name and the hash of the TLS key of each worker that may connect.
pub type AdmittedWorkers = BTreeSet<(String, Hash)>;

/// The requirements on the identity in a certificate that the CA vouches for.
#[derive(Debug)]
pub(super) struct IdentityCheck {
    pub expect: Expect,
    pub trust_domain: String,
    /// `None` admits every worker.
    pub workers: Option<Arc<AdmittedWorkers>>,
}

impl IdentityCheck {
    fn check(
        &self,
        cert: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<(), rustls::Error> {
        let check = |id: SpiffeId| {
            self.expect.check(&self.trust_domain, &id)?;
            let admitted = self.workers.as_ref().filter(|_| id.class == IdentityClass::Worker);
            if admitted
                .is_none_or(|it| it.contains(&(worker_name(&id.region, &id.id), key_hash(cert))))
            {
                return Ok(());
            }
            let text = format!("peer is {id}, with a key that the roster does not admit");
            Err(Mismatch { reason: Reason::WrongId, text })
        };
        spiffe_of_chain(cert, intermediates)
            .and_then(check)
            .map_err(|mismatch| CertificateError::Other(OtherError(Arc::new(mismatch))).into())
    }
}

/// Maps a bad signature to an unknown issuer, because a CA with the same name but another key is a different CA. The
/// peer then receives an "unknown CA" alert instead of a decryption error.
fn map_bad_signature_to_unknown_issuer(error: rustls::Error) -> rustls::Error {
    match error {
        rustls::Error::InvalidCertificate(CertificateError::BadSignature) => {
            CertificateError::UnknownIssuer.into()
        }
        other => other,
    }
}

fn reject_tls12<T>() -> Result<T, rustls::Error> {
    Err(PeerIncompatible::ServerTlsVersionIsDisabledByOurConfig.into())
}

/// Server-side verifier of client certificates.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    pub chain: Arc<dyn ClientCertVerifier>,
    /// Additional verifiers for CAs that have more than one revocation list.
    pub additional_chains: Vec<Arc<dyn ClientCertVerifier>>,
    pub revoked: Arc<RevokedSet>,
    pub identity: IdentityCheck,
    /// Receives a report of each rejected certificate.
    pub refusals: Arc<RefusedHandshakes>,
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chain.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let mut verified = self.chain.verify_client_cert(end_entity, intermediates, now);
        for chain in &self.additional_chains {
            verified =
                verified.and_then(|_| chain.verify_client_cert(end_entity, intermediates, now));
        }
        let verified = verified.map_err(map_bad_signature_to_unknown_issuer).and_then(|verified| {
            self.revoked.check(end_entity, intermediates, now, KeyUsage::client_auth())?;
            self.identity.check(end_entity, intermediates).map(|()| verified)
        });
        verified.inspect_err(|error| {
            self.refusals.record_denial(DeniedLogin::refused(error, end_entity))
        })
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        reject_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chain.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}

/// Client-side verifier of server certificates. Checks the chain and the identity, but not the host name.
#[derive(Debug)]
pub(super) struct ServerVerifier {
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
    /// Verifiers used only for revocation checks. webpki reads one revocation list per CA, so a CA with several lists
    /// needs several verifiers.
    revocation: Vec<Arc<WebPkiServerVerifier>>,
    revoked: Arc<RevokedSet>,
    identity: IdentityCheck,
}

impl ServerVerifier {
    pub fn new(
        roots: Arc<RootCertStore>,
        crls: &[CertificateRevocationListDer<'static>],
        revoked: Arc<RevokedSet>,
        provider: &Arc<CryptoProvider>,
        identity: IdentityCheck,
    ) -> Result<Self, VerifierBuilderError> {
        let build_verifier = |lists| {
            WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone())
                .with_crls(lists)
                .allow_unknown_revocation_status()
                .build()
        };
        let lists = crl_layers(crls).into_iter().filter(|lists| !lists.is_empty());
        let revocation = lists.map(build_verifier).collect::<Result<_, _>>()?;
        let algorithms = provider.signature_verification_algorithms;
        Ok(Self { roots, algorithms, revocation, revoked, identity })
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let parsed = ParsedCertificate::try_from(end_entity)?;
        let (roots, algorithms) = (&self.roots, self.algorithms.all);
        verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, algorithms)
            .map_err(map_bad_signature_to_unknown_issuer)?;
        for revocation in &self.revocation {
            match revocation.verify_server_cert(end_entity, intermediates, server_name, ocsp, now) {
                Ok(_) => {}
                // The chain was verified above, and host names are not used, so ignore a name mismatch.
                Err(rustls::Error::InvalidCertificate(
                    CertificateError::NotValidForName
                    | CertificateError::NotValidForNameContext { .. },
                )) => {}
                Err(error) => return Err(error),
            }
        }
        self.revoked.check(end_entity, intermediates, now, KeyUsage::server_auth())?;
        self.identity.check(end_entity, intermediates)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        reject_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
