//! Passkeys as SSH keys: a WebAuthn assertion in the SSHSIG form that OpenSSH verifies (its `PROTOCOL.u2f`).

use super::verify::{FLAGS_AND_COUNTER_BYTES, USER_PRESENT, authenticator_message, is_p256};
use super::wire::{strings, take, take_string};
use super::{NAMESPACE, PublicKey, Signature, SshError};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use ssh_key::public::KeyData;
use ssh_key::{HashAlg, SshSig};

const KEY_TYPE: &str = "sk-ecdsa-sha2-nistp256@openssh.com";
const SIGNATURE_TYPE: &str = "webauthn-sk-ecdsa-sha2-nistp256@openssh.com";
const PREAMBLE: &[u8] = b"SSHSIG\0\0\0\x01";
const BEGIN: &str = "-----BEGIN SSH SIGNATURE-----\n";
const END: &str = "-----END SSH SIGNATURE-----";
const ARMOR_WIDTH: usize = 70;
/// The length of the hash of the site's name, with which authenticator data begins.
const SITE_HASH_BYTES: usize = 32;
/// The bit of an authenticator's flags that says that it checked a PIN, a fingerprint or a face.
const USER_VERIFIED: u8 = 0x04;
/// The bit that announces attested credential data, which an assertion never has.
const ATTESTED_DATA: u8 = 0x40;
/// The bit that announces extension data.
const EXTENSION_DATA: u8 = 0x80;

/// Returns the bytes that a key signs for a message. A browser passes them to WebAuthn as the challenge.
pub fn challenge(message: &str) -> Vec<u8> {
    SshSig::signed_data(NAMESPACE, HashAlg::Sha512, message.as_bytes())
        .expect("the namespace is not empty")
}

/// The response of `navigator.credentials.get` to a [`challenge`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assertion {
    /// The origin of the page, such as `https://approve.example.org`.
    pub origin: String,
    pub authenticator_data: Vec<u8>,
    pub client_data_json: Vec<u8>,
    /// The ECDSA signature in DER.
    pub signature: Vec<u8>,
}

impl Assertion {
    /// Encodes the assertion as a signature by `key`, without verifying it.
    pub fn to_signature(&self, key: &PublicKey) -> Result<Signature, SshError> {
        let key = ssh_key::PublicKey::from_openssh(&key.0).and_then(|key| key.to_bytes());
        let key = key.map_err(|_| SshError::NotAPublicKey)?;
        let state = self.authenticator_data.get(SITE_HASH_BYTES..);
        let state = state.and_then(|it| it.split_at_checked(FLAGS_AND_COUNTER_BYTES));
        let ((flags_and_counter, extensions), (r, s)) =
            state.zip(der_integers(&self.signature)).ok_or(SshError::NotASignature)?;
        let body = [
            &strings([SIGNATURE_TYPE.as_bytes(), &strings([r, s])]),
            flags_and_counter,
            &strings([self.origin.as_bytes(), &self.client_data_json, extensions]),
        ];
        let fields = strings([&key, NAMESPACE.as_bytes(), b"", b"sha512", &body.concat()]);
        let encoded = STANDARD.encode([PREAMBLE, &fields].concat());
        let lines = encoded.as_bytes().chunks(ARMOR_WIDTH).map(String::from_utf8_lossy);
        Ok(Signature(format!("{BEGIN}{}\n{END}\n", lines.collect::<Vec<_>>().join("\n"))))
    }
}

impl PublicKey {
    /// Returns the key of a passkey, from its uncompressed P-256 point and the host name for which it was created.
    pub fn of_passkey(point: &[u8], site: &str) -> Result<Self, SshError> {
        let blob = strings([KEY_TYPE.as_bytes(), b"nistp256", point, site.as_bytes()]);
        format!("{KEY_TYPE} {}", STANDARD.encode(blob)).parse()
    }

    /// Returns the host name of a passkey, or `None` for any other key.
    pub fn passkey_site(&self) -> Option<String> {
        let key = ssh_key::PublicKey::from_openssh(&self.0).ok()?;
        let site = key.key_data().sk_ecdsa_p256()?.application();
        (!site.starts_with("ssh:")).then(|| site.to_owned())
    }
}

/// A decoded signature of a passkey.
pub struct PasskeySignature {
    pub key: KeyData,
    namespace: Vec<u8>,
    integers: Vec<u8>,
    /// The authenticator's flags, counter and extensions.
    state: Vec<u8>,
    origin: String,
    client_data: Vec<u8>,
}

impl PasskeySignature {
    /// Returns `None` if the text is not the signature of a passkey.
    pub fn parse(armored: &str) -> Option<Self> {
        let encoded = armored.trim_end().strip_prefix(BEGIN)?.strip_suffix(END)?;
        let bytes = STANDARD.decode(encoded.replace('\n', "")).ok()?;
        let mut outer = bytes.strip_prefix(PREAMBLE)?;
        let [key, namespace, reserved, hash, body] = [(); 5].map(|()| take_string(&mut outer));
        let mut body = body?;
        let (kind, integers) = (take_string(&mut body)?, take_string(&mut body)?);
        let flags_and_counter = take(&mut body, FLAGS_AND_COUNTER_BYTES)?;
        let [origin, client_data, extensions] = [(); 3].map(|()| take_string(&mut body));
        let flags = flags_and_counter[0];
        let is_well_formed = kind == SIGNATURE_TYPE.as_bytes()
            && hash? == b"sha512"
            && [reserved?, outer, body].iter().all(|rest| rest.is_empty())
            && flags & ATTESTED_DATA == 0
            && (flags & EXTENSION_DATA == 0) == extensions?.is_empty();
        is_well_formed.then_some(Self {
            key: ssh_key::PublicKey::from_bytes(key?).ok()?.into(),
            namespace: namespace?.to_vec(),
            integers: integers.to_vec(),
            state: [flags_and_counter, extensions?].concat(),
            origin: String::from_utf8(origin?.to_vec()).ok()?,
            client_data: client_data?.to_vec(),
        })
    }

    pub fn verify(&self, message: &str) -> Result<(), SshError> {
        let key = self.key.sk_ecdsa_p256().ok_or(SshError::NotASignature)?;
        if self.namespace != NAMESPACE.as_bytes() {
            return Err(SshError::WrongNamespace);
        }
        // WebAuthn fixes the order of these members, so that verifiers need no JSON parser.
        let expected = format!(
            r#"{{"type":"webauthn.get","challenge":"{}","origin":"{}""#,
            URL_SAFE_NO_PAD.encode(challenge(message)),
            self.origin
        );
        let signed = authenticator_message(key.application(), &self.state, &self.client_data);
        if !self.client_data.starts_with(expected.as_bytes())
            || !is_p256(key.ec_point().as_bytes(), &signed, &self.integers)
        {
            return Err(SshError::Mismatch);
        }
        if !is_origin_of(&self.origin, key.application()) {
            return Err(SshError::WrongOrigin);
        }
        match self.state[0] & (USER_PRESENT | USER_VERIFIED) == USER_PRESENT | USER_VERIFIED {
            true => Ok(()),
            false => Err(SshError::UserNotConfirmed),
        }
    }
}

/// Returns whether an origin has exactly this host name. Browsers would also let its subdomains use the passkey.
fn is_origin_of(origin: &str, site: &str) -> bool {
    let plain = || origin.strip_prefix("http://").filter(|_| site == "localhost");
    let rest = origin.strip_prefix("https://").or_else(plain).and_then(|it| it.strip_prefix(site));
    rest.is_some_and(|rest| {
        rest.is_empty() || rest.strip_prefix(':').is_some_and(|port| port.parse::<u16>().is_ok())
    })
}

/// Returns the two integers of a P-256 signature in DER. They are short enough for one-byte lengths.
fn der_integers(der: &[u8]) -> Option<(&[u8], &[u8])> {
    const SEQUENCE: u8 = 0x30;
    const INTEGER: u8 = 0x02;
    fn element<'a>(input: &mut &'a [u8], tag: u8) -> Option<&'a [u8]> {
        let header = take(input, 2).filter(|header| header[0] == tag)?;
        take(input, usize::from(header[1]))
    }
    let mut sequence = element(&mut &*der, SEQUENCE)?;
    Some((element(&mut sequence, INTEGER)?, element(&mut sequence, INTEGER)?))
}
