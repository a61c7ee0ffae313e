//! Signing and verification of audit checkpoints with this process's certificate. Verification needs only the CA
//! certificate, and still works after the signer's certificate has expired.

use std::path::Path;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cryptorun_core::model::audit::{Checkpoint, Signed};
use rustls::SignatureScheme;
use rustls::pki_types::{CertificateDer, UnixTime};
use webpki::{EndEntityCert, KeyUsage, anchor_from_trusted_cert};

use crate::identity::{IdentityClass, SpiffeId};
use crate::pem::PemBlocks;

use super::verify::spiffe_of_chain;
use super::{TlsStore, error_chain};

/// Domain separation prefix. The messages signed in a TLS handshake never start with it.
const CONTEXT: &[u8] = b"cryptorun, not TLS\n";

/// Reason why a checkpoint's signature cannot be verified.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SignatureError {
    #[error("cannot load the trusted CAs: {0}")]
    Authorities(String),
    #[error("its certificate cannot be read: {0}")]
    Certificate(String),
    #[error("its certificate is not from a CA in {path}: {why}")]
    Untrusted { path: String, why: String },
    #[error("it is signed by {0}, which is not a node")]
    NotANode(String),
    #[error("the signature does not match this checkpoint")]
    Signature,
}

fn message(checkpoint: &Checkpoint) -> Vec<u8> {
    [CONTEXT, &checkpoint.message()].concat()
}

impl TlsStore {
    /// Signs a checkpoint. Returns `None` if the key cannot sign with any supported scheme.
    pub fn sign(&self, checkpoint: Checkpoint) -> Option<Signed> {
        let material = self.current.load();
        let own = &material.certified_key;
        let schemes: Vec<SignatureScheme> =
            algorithms().mapping.iter().map(|(scheme, _)| *scheme).collect();
        let signer = own.key.choose_scheme(&schemes)?;
        let signature = signer.sign(&message(&checkpoint)).ok()?;
        Some(Signed {
            checkpoint,
            certificates: own.cert.iter().map(|cert| STANDARD.encode(cert)).collect(),
            scheme: signer.scheme().into(),
            signature: STANDARD.encode(signature),
        })
    }
}

/// Verifies a signed checkpoint and returns the node that signed it. The certificate must have been valid at the
/// checkpoint's time.
///
/// # Errors
/// The signature is invalid, or the signer is not a node certified by a CA in `ca`.
pub fn signer(signed: &Signed, ca: &Path) -> Result<SpiffeId, SignatureError> {
    let path = ca.display().to_string();
    let roots =
        PemBlocks::read(ca).map_err(|error| SignatureError::Authorities(error_chain(&error)))?;
    let roots = roots.certificates;
    let anchors: Vec<_> =
        roots.iter().filter_map(|root| anchor_from_trusted_cert(root).ok()).collect();
    let unread = |why: String| SignatureError::Certificate(why);
    let decoded = signed.certificates.iter().map(|text| STANDARD.decode(text));
    let chain: Vec<CertificateDer<'_>> = decoded
        .map(|cert| cert.map(CertificateDer::from))
        .collect::<Result<_, _>>()
        .map_err(|error| unread(error.to_string()))?;
    let (leaf, rest) = chain.split_first().ok_or_else(|| unread("there is none".to_owned()))?;
    let cert = EndEntityCert::try_from(leaf).map_err(|error| unread(error.to_string()))?;
    let then = UnixTime::since_unix_epoch(Duration::from_millis(signed.checkpoint.at.0));
    let usage = KeyUsage::client_auth();
    cert.verify_for_usage(algorithms().all, &anchors, rest, then, usage, None, None)
        .map_err(|error| SignatureError::Untrusted { path, why: error.to_string() })?;
    let id = spiffe_of_chain(leaf, rest).map_err(|error| unread(error.text))?;
    if id.class != IdentityClass::Node {
        return Err(SignatureError::NotANode(id.to_string()));
    }
    let signature = STANDARD.decode(&signed.signature).map_err(|_| SignatureError::Signature)?;
    let scheme = SignatureScheme::from(signed.scheme);
    let fits = algorithms()
        .mapping
        .iter()
        .filter(|(known, _)| *known == scheme)
        .flat_map(|(_, algorithms)| algorithms.iter())
        .any(|algorithm| {
            cert.verify_signature(*algorithm, &message(&signed.checkpoint), &signature).is_ok()
        });
    if fits { Ok(id) } else { Err(SignatureError::Signature) }
}

fn algorithms() -> rustls::crypto::WebPkiSupportedAlgorithms {
    rustls::crypto::ring::default_provider().signature_verification_algorithms
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testkit::TestPki;
    use cryptorun_core::model::config::ClusterId;
    use cryptorun_core::types::position::{Hash, Position};
    use cryptorun_core::types::time::WallTime;

    fn checkpoint() -> Checkpoint {
        let at = UnixTime::now().as_secs() * 1000;
        let end = Position { seq: 7, hash: Hash([7; 32]) };
        Checkpoint { cluster: ClusterId(5), end, root: Hash([9; 32]), at: WallTime(at) }
    }

    #[test]
    fn signature_verifies_with_the_ca_and_covers_every_field() {
        let (pki, others) = (TestPki::new(), TestPki::new());
        let signed = pki.store(IdentityClass::Node, "n1").sign(checkpoint()).unwrap();
        let ca = pki.dir.path().join("n1").join("ca.pem");
        assert_eq!(signer(&signed, &ca).unwrap().id, "n1");

        let changes: [fn(&mut Checkpoint); 5] = [
            |it| it.cluster = ClusterId(6),
            |it| it.end.seq += 1,
            |it| it.end.hash.0[0] ^= 1,
            |it| it.root.0[0] ^= 1,
            |it| it.at.0 += 1,
        ];
        for change in changes {
            let mut other = signed.clone();
            change(&mut other.checkpoint);
            assert_eq!(signer(&other, &ca), Err(SignatureError::Signature), "{other:?}");
        }
        others.store(IdentityClass::Node, "n1");
        let untrusted = signer(&signed, &others.dir.path().join("n1").join("ca.pem"));
        assert!(matches!(untrusted, Err(SignatureError::Untrusted { .. })), "{untrusted:?}");
        let late = Checkpoint { at: WallTime(checkpoint().at.0 + 7_200_000), ..checkpoint() };
        let late = pki.store(IdentityClass::Node, "n1").sign(late).unwrap();
        assert!(
            matches!(signer(&late, &ca), Err(SignatureError::Untrusted { .. })),
            "the certificate had expired"
        );
    }

    #[test]
    fn checkpoint_signed_by_a_worker_is_rejected() {
        let pki = TestPki::new();
        let signed = pki.store(IdentityClass::Worker, "w1").sign(checkpoint()).unwrap();
        let found = signer(&signed, &pki.dir.path().join("w1").join("ca.pem"));
        assert!(matches!(found, Err(SignatureError::NotANode(_))), "{found:?}");
    }
}
