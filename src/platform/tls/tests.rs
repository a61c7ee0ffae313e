//! Tests of loading certificates, keys and revocation lists written by other tools, and of the errors for invalid ones.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, PublicKeyData,
    RevokedCertParams, SanType, SerialNumber, date_time_ymd,
};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use tempfile::TempDir;

use super::*;
use crate::identity::IdentityClass;
use crate::testkit::{CLUSTER, TestPki, id, listen_for_nodes, one_hour_validity};

mod enrollment;
mod revoked;

/// A PKCS#1 key from `openssl genrsa -traditional`. The test issues its certificate.
const RSA: &str = include_str!("tests/rsa-pkcs1.pem");
/// Parameters and a SEC1 key from `openssl ecparam -name secp521r1 -genkey`, plus a certificate, in one file.
const P521: &str = include_str!("tests/secp521r1.pem");

/// A test CA without the restrictions of the built-in one. It can issue intermediates and invalid certificates.
struct Ca {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

fn authority(name: &str, by: Option<&Ca>, serial: u64) -> Ca {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.serial_number = Some(SerialNumber::from(serial));
    let key = KeyPair::generate().unwrap();
    let cert = match by {
        Some(by) => params.signed_by(&key, &by.issuer),
        None => params.self_signed(&key),
    };
    Ca { pem: cert.unwrap().pem(), issuer: Issuer::new(params, key) }
}

impl Ca {
    fn sign(
        &self,
        key: &impl PublicKeyData,
        change: impl FnOnce(&mut CertificateParams),
    ) -> String {
        let mut params = CertificateParams::default();
        let uri = id(IdentityClass::Node, "n1").to_string().try_into().unwrap();
        params.subject_alt_names = vec![SanType::URI(uri)];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];
        params.serial_number = Some(SerialNumber::from(77));
        change(&mut params);
        params.signed_by(key, &self.issuer).unwrap().pem()
    }

    fn revoke(&self, serials: &[u64]) -> String {
        let at = date_time_ymd(2026, 1, 1);
        let revoked = |serial: &u64| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: at,
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: at,
            next_update: date_time_ymd(2099, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.issuer).unwrap().pem().unwrap()
    }
}

/// Loads credential files with these contents, and returns the identity or the error message.
fn load(cert: &[u8], key: &[u8], ca: &str, crl: Option<&str>) -> Result<SpiffeId, String> {
    let folder = tempfile::tempdir().unwrap();
    let texts = [("cert.pem", cert), ("key.pem", key), ("ca.pem", ca.as_bytes())];
    for (name, text) in texts.into_iter().chain(crl.map(|text| ("crl.pem", text.as_bytes()))) {
        std::fs::write(folder.path().join(name), text).unwrap();
    }
    load_folder(folder.path())
}

fn load_folder(folder: &Path) -> Result<SpiffeId, String> {
    use std::os::unix::fs::PermissionsExt as _;
    let private = std::fs::Permissions::from_mode(0o600);
    std::fs::set_permissions(folder.join("key.pem"), private).unwrap();
    let loaded = TlsStore::load(TlsFiles::in_folder(folder));
    loaded.map(|store| store.id()).map_err(|error| error_chain(&error))
}

#[test]
fn certificate_and_key_formats_of_other_tools_are_accepted() {
    let (root, key) = (authority("root", None, 1), KeyPair::generate().unwrap());
    let issuing = authority("issuing", Some(&root), 2);
    let cert = issuing.sign(&key, |_| {});
    let pkcs8 = key.serialize_pem();
    // The last 109 bytes of a P-256 key in PKCS#8 are the same key in SEC1, without the curve.
    let der = key.serialize_der();
    let inner = der.windows(3).position(|at| at == [0x30, 0x6b, 0x02]).unwrap();
    let sec1 = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, &der[inner..]);
    let sec1 = format!(
        "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n\
         -----BEGIN EC PRIVATE KEY-----\n{sec1}\n-----END EC PRIVATE KEY-----\n"
    );
    let utf16 = |text: &str| -> Vec<u8> {
        format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
    };
    let chain = format!("{cert}{}", issuing.pem);
    let old = issuing.sign(&key, |params| {
        params.not_before = date_time_ymd(2020, 1, 1);
        params.not_after = date_time_ymd(2021, 1, 1);
    });
    let another = KeyPair::generate().unwrap().serialize_pem();
    for (form, cert, key) in [
        ("as made", chain.clone().into_bytes(), pkcs8.clone().into_bytes()),
        (
            "reversed, root included",
            [root.pem.clone(), issuing.pem.clone(), cert].concat().into(),
            pkcs8.clone().into(),
        ),
        ("Windows", utf16(&chain.replace('\n', "\r\n")), utf16(&pkcs8.replace('\n', "\r\n"))),
        ("SEC1 with its parameters", chain.clone().into(), sec1.into()),
        ("all in one file", format!("{pkcs8}{chain}").into(), format!("{pkcs8}{chain}").into()),
        ("behind the one it follows", format!("{old}{chain}").into(), pkcs8.clone().into()),
        ("another key before it", chain.clone().into(), format!("{another}{pkcs8}").into()),
    ] {
        let loaded = load(&cert, &key, &root.pem, None);
        assert_eq!(loaded, Ok(id(IdentityClass::Node, "n1")), "{form}");
    }
    let rsa = PrivateKeyDer::from_pem_slice(RSA.as_bytes()).unwrap();
    let rsa = rustls::crypto::ring::sign::any_supported_type(&rsa).unwrap();
    let rsa = rcgen::SubjectPublicKeyInfo::from_der(&rsa.public_key().unwrap()).unwrap();
    let loaded = load(root.sign(&rsa, |_| {}).as_bytes(), RSA.as_bytes(), &root.pem, None);
    assert_eq!(loaded, Ok(id(IdentityClass::Node, "n1")), "RSA in PKCS#1");
}

#[test]
fn invalid_certificates_and_keys_produce_specific_errors() {
    let (root, key) = (authority("root", None, 1), KeyPair::generate().unwrap());
    let (pem, good) = (key.serialize_pem(), root.sign(&key, |_| {}));
    let foreign = authority("other", None, 1).sign(&key, |_| {});
    let expired = root.sign(&key, |params| {
        params.not_before = date_time_ymd(2020, 1, 1);
        params.not_after = date_time_ymd(2021, 1, 1);
    });
    let early = root.sign(&key, |params| params.not_before = date_time_ymd(2999, 1, 1));
    let client = root.sign(&key, |params| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    });
    let server = root.sign(&key, |params| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    });
    let encrypted = pem.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY");
    let revoked = root.revoke(&[77]);
    for (cert, key, crl, expected) in [
        (&*expired, &*pem, None, "expired at 2021-01-01T00:00:00Z"),
        (&early, &pem, None, "is not valid before 2999-01-01T00:00:00Z"),
        (&client, &pem, None, "is for clients only"),
        (&server, &pem, None, "is not for clients"),
        (&foreign, &pem, None, "CN=other, is neither there"),
        (&good, &pem, Some(&*revoked), "is revoked"),
        (&good, &encrypted, None, "is encrypted"),
        (&good, P521, None, "P-256, P-384"),
        (P521, P521, None, "the curve secp521r1"),
        (&good, &KeyPair::generate().unwrap().serialize_pem(), None, "does not belong to"),
        (&good, &good, None, "holds no private key"),
        (&good, &pem, Some(&*good), "not a revocation list"),
    ] {
        let refused = load(cert.as_bytes(), key.as_bytes(), &root.pem, crl).expect_err(expected);
        assert!(refused.contains(expected), "{expected:?}: {refused}");
    }
}

#[test]
fn all_crls_apply_including_those_in_the_ca_file() {
    let (root, key) = (authority("root", None, 1), KeyPair::generate().unwrap());
    let (cert, key) = (root.sign(&key, |_| {}), key.serialize_pem());
    let (none, revoked) = (root.revoke(&[]), root.revoke(&[77]));
    let load = |ca: &str, crl: Option<&str>| load(cert.as_bytes(), key.as_bytes(), ca, crl);
    for lists in [format!("{none}{revoked}"), format!("{revoked}{none}")] {
        assert!(load(&root.pem, Some(&lists)).unwrap_err().contains("is revoked"));
        assert!(load(&format!("{}{lists}", root.pem), None).unwrap_err().contains("is revoked"));
    }
    assert!(load(&root.pem, Some(&format!("{none}{}", root.pem))).is_ok());
}

#[test]
fn revoking_an_intermediate_invalidates_its_certificates() {
    let (root, key) = (authority("root", None, 1), KeyPair::generate().unwrap());
    let issuing = authority("issuing", Some(&root), 2);
    let (cert, key) = (issuing.sign(&key, |_| {}), key.serialize_pem());
    let chain = format!("{cert}{}", issuing.pem);
    let load =
        |cert: &str, ca: &str, crl: &str| load(cert.as_bytes(), key.as_bytes(), ca, Some(crl));
    let (good, bad) = (root.revoke(&[3]), root.revoke(&[2]));
    let both = format!("{}{}", issuing.pem, root.pem);
    assert!(load(&chain, &root.pem, &good).is_ok());
    assert!(load(&chain, &root.pem, &bad).unwrap_err().contains("is revoked"));
    // An intermediate that is itself a trust anchor must also be checked for revocation.
    assert!(load(&cert, &both, &good).is_ok());
    assert!(load(&cert, &both, &bad).is_err());
}

#[tokio::test]
async fn server_revoked_in_a_second_crl_is_rejected() {
    let pki = TestPki::new();
    let server = pki.leaf(&id(IdentityClass::Node, "n1"));
    let store = pki.store_with_leaf("n1", &server);
    let listener = listen_for_nodes(&store, Default::default()).await;
    let folder = pki.write("n2", &pki.leaf(&id(IdentityClass::Node, "n2")));
    let list = |serials: &[Vec<u8>]| pki.authority.revoke(serials, one_hour_validity()).unwrap();
    std::fs::write(folder.join("crl.pem"), list(&[]) + &list(&[server.serial])).unwrap();
    let client = TlsStore::load(TlsFiles::in_folder(&folder)).unwrap();
    let client = client.client(Expect::nodes(CLUSTER), Protocol::Framed);
    let dialed = client.dial(&listener.addr().to_string(), Duration::from_secs(20)).await;
    assert!(
        matches!(dialed, Err(DialError::Untrusted { reason: Reason::Revoked, .. })),
        "{dialed:?}"
    );
}

/// Copies a folder of externally generated certificates from `CRYPTORUN_INPUTS` to a temporary directory.
fn copy_external_fixture(name: &str) -> TempDir {
    let root = std::env::var_os("CRYPTORUN_INPUTS").expect("CRYPTORUN_INPUTS names a folder");
    let entries = std::fs::read_dir(PathBuf::from(root).join("tls").join(name)).expect(name);
    let copy = tempfile::tempdir().unwrap();
    for entry in entries.filter_map(Result::ok) {
        let text = std::fs::read(entry.path()).unwrap();
        std::fs::write(copy.path().join(entry.file_name()), text).unwrap();
    }
    copy
}

#[test]
#[ignore = "needs external files: certificates in CRYPTORUN_INPUTS"]
fn external_fixtures_load_or_fail_as_expected() {
    for (name, expected) in [
        // The second list in the file revokes this certificate.
        ("tls-crl-joined", Some("is revoked")),
        ("tls-cert-bom", None),
        ("tls-chain-reversed", None),
        ("tls-client-only", Some("is for clients only")),
        ("tls-expired", Some("expired at 2021-01-01T00:00:00Z")),
        ("tls-key-encrypted", Some("is encrypted")),
    ] {
        let folder = copy_external_fixture(name);
        match (expected, load_folder(folder.path())) {
            // These fixtures expire some months after they were generated.
            (None, Err(error)) if error.contains("expired at 2027") => println!("{name}: {error}"),
            (None, found) => assert!(found.is_ok(), "{name}: {found:?}"),
            (Some(expected), found) => {
                assert!(found.as_ref().is_err_and(|e| e.contains(expected)), "{found:?}")
            }
        }
    }
}
