use super::verify::authenticator_message;
use super::*;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING as P256, EcdsaKeyPair};

/// The fingerprint, the public key and a signature of [`MESSAGE`] for several keys, all from `ssh-keygen`.
const OPENSSH: &str = include_str!("openssh.txt");
const MESSAGE: &str = "a statement\n";

#[test]
fn signatures_of_ssh_keygen_verify_only_for_their_message() {
    use SshError::{UnsupportedKey, WrongNamespace};
    // Ed25519, P-256, P-384, RSA 2048, P-521, RSA 1024, and Ed25519 in the namespace `git`.
    let errors =
        [None, None, None, None, Some(UnsupportedKey), Some(UnsupportedKey), Some(WrongNamespace)];
    assert_eq!(OPENSSH.split("\n\n").count(), errors.len());
    for (sample, error) in OPENSSH.split("\n\n").zip(errors) {
        let [fingerprint, key, signature] = sample.splitn(3, '\n').collect::<Vec<_>>()[..] else {
            panic!("{sample}")
        };
        let signature = Signature(signature.to_owned());
        if let Some(error) = error {
            assert_eq!(signature.verify(MESSAGE), Err(error), "{key}");
            continue;
        }
        let key: PublicKey = key.parse().unwrap();
        assert_eq!(key.fingerprint(), fingerprint);
        assert_eq!(signature.verify(MESSAGE), Ok(key));
        assert_eq!(signature.verify("another statement\n"), Err(SshError::Mismatch));
    }
}

#[test]
fn own_key_round_trips_and_signs_only_its_message() {
    let key = PrivateKey::from_openssh(&PrivateKey::from_seed([7; 32]).to_openssh()).unwrap();
    assert_eq!(key.public_key(), PrivateKey::from_seed([7; 32]).public_key());
    assert_eq!(key.sign("a").verify("a"), Ok(key.public_key()));
    assert_eq!(key.sign("a").verify("b"), Err(SshError::Mismatch));
}

#[test]
fn key_has_one_spelling() {
    let key = PrivateKey::from_seed([7; 32]).public_key();
    assert_eq!(format!("  {key}  ana@laptop\r\n").parse(), Ok(key.clone()));
    assert_eq!(PublicKey(format!("{key} ana@laptop")).validate(), Err(SshError::NotAPublicKey));
}

/// Returns a new passkey for `approve.example.org` and its signature of [`MESSAGE`].
fn passkey_signature(origin: &str, flags: u8) -> (PublicKey, Signature) {
    let (random, site) = (SystemRandom::new(), "approve.example.org");
    let document = EcdsaKeyPair::generate_pkcs8(&P256, &random).unwrap();
    let pair = EcdsaKeyPair::from_pkcs8(&P256, document.as_ref(), &random).unwrap();
    let challenge = URL_SAFE_NO_PAD.encode(challenge(MESSAGE));
    let client_data = format!(
        r#"{{"type":"webauthn.get","challenge":"{challenge}","origin":"{origin}","crossOrigin":false}}"#
    );
    let signed = authenticator_message(site, &[flags, 0, 0, 0, 1], client_data.as_bytes());
    let assertion = Assertion {
        origin: origin.to_owned(),
        authenticator_data: signed[..37].to_vec(),
        client_data_json: client_data.into_bytes(),
        signature: pair.sign(&random, &signed).unwrap().as_ref().to_vec(),
    };
    let key = PublicKey::of_passkey(pair.public_key().as_ref(), site).unwrap();
    let signature = assertion.to_signature(&key).unwrap();
    (key, signature)
}

#[test]
fn passkey_counts_only_on_its_own_site_and_with_a_verified_user() {
    let (key, signature) = passkey_signature("https://approve.example.org:8443", 0x1d);
    assert_eq!(key.passkey_site().as_deref(), Some("approve.example.org"));
    assert_eq!(signature.verify(MESSAGE), Ok(key));
    assert_eq!(signature.verify("another statement\n"), Err(SshError::Mismatch));
    for (origin, flags, error) in [
        ("https://approve.example.org", 0x01, SshError::UserNotConfirmed),
        ("http://approve.example.org", 0x05, SshError::WrongOrigin),
        ("https://a.approve.example.org", 0x05, SshError::WrongOrigin),
        ("https://approve.example.org.test", 0x05, SshError::WrongOrigin),
    ] {
        assert_eq!(passkey_signature(origin, flags).1.verify(MESSAGE), Err(error), "{origin}");
    }
}
