//! OpenSSH's keys and detached signatures (SSHSIG), as `ssh-keygen -Y sign` and `-Y verify` use them.
//!
//! Keys and signatures are stored as text and parsed when they are used, so that a stricter parser cannot make stored
//! records unreadable.

mod passkey;
#[cfg(test)]
mod tests;
mod verify;
mod wire;

use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde::{Deserialize, Serialize};
use ssh_key::private::{Ed25519Keypair, Ed25519PrivateKey};
use ssh_key::public::{EcdsaPublicKey, Ed25519PublicKey, KeyData};
use ssh_key::{Algorithm, HashAlg, LineEnding, SshSig};
use std::fmt;
use std::str::FromStr;

pub use passkey::{Assertion, challenge};

/// The SSHSIG namespace of approvals. It keeps a signature for another purpose, such as a git commit, from counting.
pub const NAMESPACE: &str = "cryptorun-approval";
/// The maximum length of a key or a signature as text. A signature by an RSA key of 8192 bits needs 3 kB.
pub const TEXT_BYTES_MAX: usize = 8192;
const RSA_BITS: std::ops::RangeInclusive<u32> = 2048..=8192;

/// The reason why a key or a signature is not accepted. The text is hashed into the audit chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum SshError {
    #[error("this is not a public key as in an OpenSSH .pub file")]
    NotAPublicKey,
    #[error("this is not an unencrypted Ed25519 private key in OpenSSH's format")]
    NotAPlainPrivateKey,
    #[error(
        "the key type is not supported; use Ed25519, ECDSA P-256 or P-384, or RSA of 2048 to 8192 bits"
    )]
    UnsupportedKey,
    #[error("this is not an SSH signature")]
    NotASignature,
    #[error("the signature was made for another purpose; its namespace must be {NAMESPACE}")]
    WrongNamespace,
    #[error("the signature is not for this statement")]
    Mismatch,
    #[error("the passkey was used on another site than its own")]
    WrongOrigin,
    #[error("the authenticator did not confirm its user")]
    UserNotConfirmed,
}

/// A public key as in an OpenSSH `.pub` file, without the comment.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PublicKey(String);

impl PublicKey {
    /// Returns the fingerprint that `ssh-keygen -l` prints, such as `SHA256:uNiV…`.
    pub fn fingerprint(&self) -> String {
        let key = ssh_key::PublicKey::from_openssh(&self.0);
        key.map_or("invalid".to_owned(), |key| key.fingerprint(HashAlg::Sha256).to_string())
    }

    /// Checks that a deserialized key is of a supported type and in its one canonical spelling.
    pub fn validate(&self) -> Result<(), SshError> {
        if self.0.parse::<Self>()? == *self { Ok(()) } else { Err(SshError::NotAPublicKey) }
    }

    fn from_data(data: KeyData) -> Result<Self, SshError> {
        let is_supported = match &data {
            KeyData::Rsa(key) => RSA_BITS.contains(&key.key_size()),
            KeyData::Ecdsa(key) => !matches!(key, EcdsaPublicKey::NistP521(_)),
            KeyData::Ed25519(_) | KeyData::SkEd25519(_) | KeyData::SkEcdsaSha2NistP256(_) => true,
            _ => false,
        };
        let text = ssh_key::PublicKey::from(data).to_openssh().ok().filter(|_| is_supported);
        text.map(Self).ok_or(SshError::UnsupportedKey)
    }
}

impl FromStr for PublicKey {
    type Err = SshError;

    /// Parses a line of a `.pub` file and drops its comment.
    fn from_str(text: &str) -> Result<Self, SshError> {
        let words: Vec<&str> = text.split_whitespace().take(2).collect();
        let line = Some(words.join(" ")).filter(|line| line.len() <= TEXT_BYTES_MAX);
        let key = line.and_then(|line| ssh_key::PublicKey::from_openssh(&line).ok());
        Self::from_data(key.ok_or(SshError::NotAPublicKey)?.into())
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A signature as `ssh-keygen -Y sign` writes it, from `-----BEGIN SSH SIGNATURE-----` on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Signature(pub String);

impl Signature {
    /// Returns the key that the signature names, without verifying the signature.
    pub fn claimed_key(&self) -> Result<PublicKey, SshError> {
        PublicKey::from_data(verify::Envelope::parse(&self.0)?.key().clone())
    }

    /// Verifies that this is a signature of `message`, and returns the key that made it.
    pub fn verify(&self, message: &str) -> Result<PublicKey, SshError> {
        let envelope = verify::Envelope::parse(&self.0)?;
        let key = PublicKey::from_data(envelope.key().clone())?;
        envelope.verify(message).map(|()| key)
    }
}

/// An Ed25519 key that signs in this process. Other keys sign through `ssh-keygen` or a browser.
pub struct PrivateKey {
    seed: [u8; 32],
    pair: Ed25519KeyPair,
}

impl PrivateKey {
    /// Derives a key from 32 random bytes.
    pub fn from_seed(seed: [u8; 32]) -> Self {
        let pair = Ed25519KeyPair::from_seed_unchecked(&seed).expect("the seed has 32 bytes");
        Self { seed, pair }
    }

    /// Reads the content of a private key file that has no passphrase.
    pub fn from_openssh(text: &str) -> Result<Self, SshError> {
        let key = ssh_key::PrivateKey::from_openssh(text).ok();
        let seed = key.and_then(|key| Some(key.key_data().ed25519()?.private.to_bytes()));
        seed.map(Self::from_seed).ok_or(SshError::NotAPlainPrivateKey)
    }

    /// Returns the content of a private key file that OpenSSH reads.
    pub fn to_openssh(&self) -> String {
        let private = Ed25519PrivateKey::from_bytes(&self.seed);
        let key = ssh_key::PrivateKey::from(Ed25519Keypair { public: self.point(), private });
        key.to_openssh(LineEnding::LF).expect("an Ed25519 key can be encoded").to_string()
    }

    pub fn public_key(&self) -> PublicKey {
        PublicKey::from_data(self.point().into()).expect("Ed25519 is supported")
    }

    pub fn sign(&self, message: &str) -> Signature {
        let bytes = self.pair.sign(&challenge(message));
        let armored = ssh_key::Signature::new(Algorithm::Ed25519, bytes.as_ref())
            .and_then(|it| SshSig::new(self.point().into(), NAMESPACE, HashAlg::Sha512, it))
            .and_then(|it| it.to_pem(LineEnding::LF));
        Signature(armored.expect("an Ed25519 signature can be encoded"))
    }

    fn point(&self) -> Ed25519PublicKey {
        let bytes = self.pair.public_key().as_ref().try_into();
        Ed25519PublicKey(bytes.expect("an Ed25519 public key has 32 bytes"))
    }
}
