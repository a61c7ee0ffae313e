//! Verification of SSHSIG signatures. `ssh-key` decodes them, and `ring` does the arithmetic.

use super::passkey::PasskeySignature;
use super::wire::{fixed_width_pair, magnitude};
use super::{NAMESPACE, SshError, TEXT_BYTES_MAX};
use ring::digest::{SHA256, digest};
use ring::signature::{self as scheme, RsaPublicKeyComponents, UnparsedPublicKey};
use ssh_key::public::{EcdsaPublicKey, KeyData};
use ssh_key::{Algorithm, HashAlg, SshSig};

/// The bit of an authenticator's flags that says that it was touched.
pub const USER_PRESENT: u8 = 0x01;
/// The length of an authenticator's flags and counter.
pub const FLAGS_AND_COUNTER_BYTES: usize = 5;

/// A decoded signature.
pub enum Envelope {
    Ssh(SshSig),
    /// `ssh-key` cannot decode this kind.
    Passkey(PasskeySignature),
}

impl Envelope {
    pub fn parse(armored: &str) -> Result<Self, SshError> {
        if armored.len() > TEXT_BYTES_MAX {
            return Err(SshError::NotASignature);
        }
        match PasskeySignature::parse(armored) {
            Some(signature) => Ok(Self::Passkey(signature)),
            None => SshSig::from_pem(armored).map(Self::Ssh).map_err(|_| SshError::NotASignature),
        }
    }

    pub fn key(&self) -> &KeyData {
        match self {
            Self::Ssh(signature) => signature.public_key(),
            Self::Passkey(signature) => &signature.key,
        }
    }

    pub fn verify(&self, message: &str) -> Result<(), SshError> {
        match self {
            Self::Passkey(signature) => signature.verify(message),
            Self::Ssh(signature) if signature.namespace() != NAMESPACE => {
                Err(SshError::WrongNamespace)
            }
            Self::Ssh(signature) => {
                let signed =
                    SshSig::signed_data(NAMESPACE, signature.hash_alg(), message.as_bytes());
                verify_bytes(signature, &signed.map_err(|_| SshError::NotASignature)?)
            }
        }
    }
}

fn verify_bytes(signature: &SshSig, signed: &[u8]) -> Result<(), SshError> {
    let (key, bytes) = (signature.public_key(), signature.signature_bytes());
    let is_valid = match (key, signature.algorithm()) {
        (KeyData::Rsa(key), Algorithm::Rsa { hash: Some(hash) }) => {
            let parameters = match hash {
                HashAlg::Sha256 => &scheme::RSA_PKCS1_2048_8192_SHA256,
                _ => &scheme::RSA_PKCS1_2048_8192_SHA512,
            };
            let (n, e) = (magnitude(key.n().as_bytes()), magnitude(key.e().as_bytes()));
            RsaPublicKeyComponents { n, e }.verify(parameters, signed, bytes).is_ok()
        }
        (_, algorithm) if algorithm != key.algorithm() => false,
        (KeyData::Ed25519(key), _) => is_ed25519(&key.0, signed, bytes),
        (KeyData::Ecdsa(key @ EcdsaPublicKey::NistP256(_)), _) => {
            is_p256(key.as_sec1_bytes(), signed, bytes)
        }
        (KeyData::Ecdsa(key @ EcdsaPublicKey::NistP384(_)), _) => {
            let key = UnparsedPublicKey::new(&scheme::ECDSA_P384_SHA384_FIXED, key.as_sec1_bytes());
            fixed_width_pair(bytes, 48).is_some_and(|pair| key.verify(signed, &pair).is_ok())
        }
        (KeyData::SkEd25519(key), _) => {
            let (bytes, signed) = split_security_key(key.application(), bytes, signed)?;
            is_ed25519(&key.public_key().0, &signed, bytes)
        }
        (KeyData::SkEcdsaSha2NistP256(key), _) => {
            let (bytes, signed) = split_security_key(key.application(), bytes, signed)?;
            is_p256(key.ec_point().as_bytes(), &signed, bytes)
        }
        _ => false,
    };
    if is_valid { Ok(()) } else { Err(SshError::Mismatch) }
}

/// Splits the signature of a FIDO security key into the signature proper and the data that the key signed.
fn split_security_key<'a>(
    application: &str,
    signature: &'a [u8],
    signed: &[u8],
) -> Result<(&'a [u8], Vec<u8>), SshError> {
    let (bytes, flags_and_counter) =
        signature.split_last_chunk::<FLAGS_AND_COUNTER_BYTES>().ok_or(SshError::NotASignature)?;
    if flags_and_counter[0] & USER_PRESENT == 0 {
        return Err(SshError::UserNotConfirmed);
    }
    Ok((bytes, authenticator_message(application, flags_and_counter, signed)))
}

/// Returns the bytes that a FIDO authenticator signs.
pub fn authenticator_message(application: &str, state: &[u8], client_data: &[u8]) -> Vec<u8> {
    let hashes = [application.as_bytes(), client_data].map(|it| digest(&SHA256, it));
    [hashes[0].as_ref(), state, hashes[1].as_ref()].concat()
}

fn is_ed25519(key: &[u8], signed: &[u8], signature: &[u8]) -> bool {
    UnparsedPublicKey::new(&scheme::ED25519, key).verify(signed, signature).is_ok()
}

pub fn is_p256(point: &[u8], signed: &[u8], integers: &[u8]) -> bool {
    let key = UnparsedPublicKey::new(&scheme::ECDSA_P256_SHA256_FIXED, point);
    fixed_width_pair(integers, 32).is_some_and(|pair| key.verify(signed, &pair).is_ok())
}
