//! The invitation as one word that survives being pasted through chat and mail.
//!
//! After the prefix comes base64 of: three bytes with the length of the rest, a checksum, and length-prefixed fields.
//! The fields are the terms in JSON, then the guest's key, the guest's certificate and the CA certificates in DER.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use cryptorun_core::types::position::Hash;
use cryptorun_platform::pem::PemBlocks;
use cryptorun_platform::pki::Leaf;
use serde::{Deserialize, Serialize};

/// The beginning of every token. The digit is the version of the format.
pub const PREFIX: &str = "invitation1.";
/// The limit for a token with the text around it.
pub const TEXT_BYTES_MAX: u64 = 64 * 1024;
const CHECKSUM_BYTES: usize = 4;
const PEM_LINE_BYTES: usize = 48;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvitationToken {
    pub terms: Terms,
    key: Vec<u8>,
    certificate: Vec<u8>,
    authorities: Vec<Vec<u8>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    pub endpoints: Vec<String>,
    /// The invited user's SPIFFE id.
    pub identity: String,
    /// The hash of the roster's first entry; absent while signed approvals are off.
    pub roster: Option<Hash>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error("the text holds no invitation, which begins with {PREFIX}")]
    Missing,
    #[error("the invitation is cut short: it has {has} of {needs} characters")]
    Truncated { has: usize, needs: usize },
    #[error("the invitation was changed on its way: its checksum is wrong")]
    Damaged,
}

impl InvitationToken {
    /// Returns `None` if the PEM texts lack a key or a certificate.
    pub fn new(terms: Terms, guest: &Leaf, ca_pem: &str) -> Option<Self> {
        let blocks = |pem: &str| PemBlocks::parse(pem.as_bytes()).ok();
        Some(Self {
            terms,
            key: blocks(&guest.key_pem)?.keys.first()?.secret_der().to_vec(),
            certificate: blocks(&guest.cert_pem)?.certificates.first()?.to_vec(),
            authorities: blocks(ca_pem)?.certificates.iter().map(|it| it.to_vec()).collect(),
        })
    }

    /// Returns `None` if a field is too long.
    pub fn encode(&self) -> Option<String> {
        let (terms, mut fields) = (serde_json::to_vec(&self.terms).ok()?, Vec::new());
        for field in [&terms, &self.key, &self.certificate].into_iter().chain(&self.authorities) {
            fields.extend(u16::try_from(field.len()).ok()?.to_be_bytes());
            fields.extend(field);
        }
        let length = u32::try_from(CHECKSUM_BYTES + fields.len()).ok()?.to_be_bytes();
        let bytes = [&length[1..], &Hash::of(&fields).0[..CHECKSUM_BYTES], &fields].concat();
        Some(format!("{PREFIX}{}", STANDARD_NO_PAD.encode(bytes)))
    }

    /// Reads the first token in a text. Line breaks, quotes and other marks within it are skipped.
    pub fn decode(text: &str) -> Result<Self, TokenError> {
        let text: String =
            text.chars().filter(|c| c.is_ascii_alphanumeric() || "+/.".contains(*c)).collect();
        let digits = text.split_once(PREFIX).ok_or(TokenError::Missing)?.1.replace('.', "");
        let decode = |digits: &str| STANDARD_NO_PAD.decode(digits).map_err(|_| TokenError::Damaged);
        let (length, digits) = digits.split_at_checked(4).ok_or(TokenError::Damaged)?;
        let length = decode(length)?.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte));
        let (needs, head) = ((length * 4).div_ceil(3), PREFIX.len() + 4);
        let truncated = TokenError::Truncated { has: head + digits.len(), needs: head + needs };
        let bytes = decode(digits.get(..needs).ok_or(truncated)?)?;
        Self::from_bytes(&bytes).ok_or(TokenError::Damaged)
    }

    /// Returns a short name that differs between invitations.
    pub fn tag(&self) -> String {
        Hash::of(&self.certificate).to_string()[..8].to_owned()
    }

    pub fn key_pem(&self) -> String {
        pem("PRIVATE KEY", &self.key)
    }

    pub fn cert_pem(&self) -> String {
        pem("CERTIFICATE", &self.certificate)
    }

    pub fn ca_pem(&self) -> String {
        self.authorities.iter().map(|der| pem("CERTIFICATE", der)).collect()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (checksum, mut rest) = bytes.split_at_checked(CHECKSUM_BYTES)?;
        Hash::of(rest).0.starts_with(checksum).then_some(())?;
        let mut fields = std::iter::from_fn(|| {
            let (length, after) = rest.split_first_chunk()?;
            let (field, after) =
                after.split_at_checked(usize::from(u16::from_be_bytes(*length)))?;
            rest = after;
            Some(field.to_vec())
        });
        let terms = serde_json::from_slice(&fields.next()?).ok()?;
        let (key, certificate) = (fields.next()?, fields.next()?);
        Some(Self { terms, key, certificate, authorities: fields.collect() })
    }
}

fn pem(label: &str, der: &[u8]) -> String {
    let lines: String = der.chunks(PEM_LINE_BYTES).map(|it| STANDARD.encode(it) + "\n").collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptorun_platform::pki::{Authority, Validity};

    fn sample() -> (InvitationToken, String) {
        let authority = Authority::new("cryptorun", "prod").unwrap();
        let id = "spiffe://cryptorun/cryptorun/prod/service/any/invitation-1".parse().unwrap();
        let guest = authority.issue(&id, Validity::from_now(crate::users::LIFETIME)).unwrap();
        let terms = Terms {
            endpoints: ["east", "west", "europe"].map(|it| format!("{it}.internal:7400")).into(),
            identity: "spiffe://cryptorun/cryptorun/prod/person/any/ben".to_owned(),
            roster: Some(Hash::of(b"roster")),
        };
        let token = InvitationToken::new(terms, &guest, authority.cert_pem()).unwrap();
        assert_eq!((token.key_pem(), token.cert_pem()), (guest.key_pem, guest.cert_pem));
        assert_eq!(token.ca_pem(), authority.cert_pem());
        let text = token.encode().unwrap();
        (token, text)
    }

    #[test]
    fn token_is_read_as_people_paste_it() {
        let (token, text) = sample();
        assert!(text.len() < 2_000, "a chat message has 2,000 characters, not {}", text.len());
        let wrapped = |separator: &str| {
            let lines = text.as_bytes().chunks(9).map(String::from_utf8_lossy);
            lines.collect::<Vec<_>>().join(separator)
        };
        for pasted in [
            format!("\u{feff}“{text}”\n"),
            format!("Hi ben, please run `cryptorun user join '{text}'`. Thanks, ana"),
            format!("{{\"invitation\": \"{text}\", \"user\": \"ben\"}}"),
            wrapped("\r\n> "),
            wrapped(" \\\n"),
            wrapped("\u{200b}"),
        ] {
            assert_eq!(InvitationToken::decode(&pasted).as_ref(), Ok(&token), "{pasted}");
        }
    }

    #[test]
    fn every_cut_and_every_changed_character_is_refused() {
        let (_, text) = sample();
        for at in 0..text.len() {
            assert!(InvitationToken::decode(&text[..at]).is_err(), "cut at {at}");
            let other = if &text[at..=at] == "A" { "B" } else { "A" };
            let changed = format!("{}{other}{}", &text[..at], &text[at + 1..]);
            assert!(InvitationToken::decode(&changed).is_err(), "changed at {at}");
        }
        let expected = TokenError::Truncated { has: 500, needs: text.len() };
        assert_eq!(InvitationToken::decode(&text[..500]), Err(expected));
    }
}
