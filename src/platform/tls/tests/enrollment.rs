//! Tests of the keys that hosts create from enrollments.

use super::*;
use crate::pem::PemBlocks;
use crate::pki::{Enrollment, IssuedCertificate};

/// Writes a node's bundle, with a new enrollment key or the earlier one.
fn write_bundle(pki: &TestPki, name: &str, keeps_key: bool) -> TlsFiles {
    let folder = pki.dir.path().join(name);
    let path = folder.join(ENROLLMENT_FILE);
    let (id, earlier) = (id(IdentityClass::Node, name), keeps_key.then_some(path.as_path()));
    let Enrollment { key_pem, cert_pem } = pki
        .authority
        .issue_enrollment(&id, &["east.internal"], earlier, one_hour_validity())
        .unwrap();
    std::fs::create_dir_all(&folder).unwrap();
    std::fs::write(folder.join("ca.pem"), pki.authority.cert_pem()).unwrap();
    crate::pki::replace(&path, &(key_pem + &cert_pem), 0o600).unwrap();
    TlsFiles::in_folder(&folder)
}

fn verify(store: &TlsStore, chain_pem: &str) -> Result<(), Reason> {
    let chain = PemBlocks::parse(chain_pem.as_bytes()).unwrap().certificates;
    let verified = store.current.load().verify_connected_client(
        &chain,
        &Expect::nodes(CLUSTER),
        &store.refusals,
    );
    verified.map_err(|error| Reason::of(&error))
}

#[test]
fn host_keeps_its_key_for_as_long_as_its_enrollment_does() {
    let pki = TestPki::new();
    let store = TlsStore::enroll_and_load(write_bundle(&pki, "n1", false)).unwrap();
    let after = |keeps_key| {
        write_bundle(&pki, "n1", keeps_key);
        assert!(store.reload_if_changed().unwrap());
        store.presents().unwrap().certificate
    };
    let (first, renewed, replaced) =
        (store.presents().unwrap().certificate, after(true), after(false));
    assert!(store.is_enrolled() && first.serial != renewed.serial);
    assert_eq!([renewed.key == first.key, replaced.key == first.key], [true, false]);
    assert_eq!(first.authority, store.credentials().trusts[0].authority);
}

#[test]
fn enrollment_certifies_no_other_identity_or_host_and_can_be_revoked() {
    let pki = TestPki::new();
    let path = write_bundle(&pki, "n1", false).enrollment().unwrap();
    let held = PemBlocks::read(&path).unwrap();
    let issuer =
        Issuer::from_ca_cert_der(&held.certificates[0], KeyPair::try_from(&held.keys[0]).unwrap())
            .unwrap();
    let chain = |name: &str, host: &str| {
        let mut params = CertificateParams::new([host.to_owned()]).unwrap();
        params
            .subject_alt_names
            .push(SanType::URI(id(IdentityClass::Node, name).to_string().try_into().unwrap()));
        let leaf = params.signed_by(&KeyPair::generate().unwrap(), &issuer).unwrap();
        leaf.pem() + &std::fs::read_to_string(&path).unwrap()
    };
    let folder = pki.write_node("n3", &[]);
    let peer = crate::testkit::load_store(&folder);
    assert_eq!(verify(&peer, &chain("n1", "east.internal")), Ok(()));
    assert_eq!(verify(&peer, &chain("n2", "east.internal")), Err(Reason::WrongId));
    for host in ["west.internal", "10.0.0.1", "::1"] {
        assert!(verify(&peer, &chain("n1", host)).is_err(), "{host}");
    }

    let serial = IssuedCertificate::read(&path).unwrap().serial;
    std::fs::write(
        folder.join("crl.pem"),
        pki.authority.revoke(&[serial], one_hour_validity()).unwrap(),
    )
    .unwrap();
    peer.reload().unwrap();
    assert_eq!(verify(&peer, &chain("n1", "east.internal")), Err(Reason::Revoked));
}
