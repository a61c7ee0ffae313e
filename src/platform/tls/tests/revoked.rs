//! Tests that revocations only grow, and that they name a CA by its key.

use rustls::pki_types::CertificateDer;

use super::*;
use crate::testkit::{HANG_TIMEOUT, load_store, wait_until};

fn der(pem: &str) -> CertificateDer<'static> {
    CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()
}

fn entry(ca: &Ca, serial: u8) -> RevokedCertificate {
    let issuer = issuer_id(&der(&ca.pem)).unwrap();
    RevokedCertificate { issuer, serial: format!("{serial:02x}") }
}

/// Loads a store whose own certificate `root` has issued with the serial number 1000.
fn store(root: &Ca, trusted: &str, crl: &str) -> (TempDir, Arc<TlsStore>) {
    let (folder, key) = (tempfile::tempdir().unwrap(), KeyPair::generate().unwrap());
    let cert = root.sign(&key, |it| it.serial_number = Some(SerialNumber::from(1000)));
    let key = key.serialize_pem();
    let files = [("cert.pem", &*cert), ("key.pem", &key), ("ca.pem", trusted), ("crl.pem", crl)];
    crate::pki::write_new(folder.path(), &files.map(|(name, text)| (name, text, 0o600))).unwrap();
    let store = load_store(folder.path());
    (folder, store)
}

fn verify(store: &TlsStore, chain: &[&str]) -> Result<(), Reason> {
    let chain: Vec<_> = chain.iter().map(|pem| der(pem)).collect();
    let material = store.current.load();
    let verified =
        material.verify_connected_client(&chain, &Expect::nodes(CLUSTER), &store.refusals);
    verified.map_err(|error| Reason::of(&error))
}

#[test]
fn older_list_undoes_no_revocation() {
    let root = authority("root", None, 1);
    let key = KeyPair::generate().unwrap();
    // DER writes this serial number with a leading zero byte.
    let stolen = root.sign(&key, |it| it.serial_number = Some(SerialNumber::from(200)));
    let (folder, store) = store(&root, &root.pem, &root.revoke(&[]));
    let install = |serials: &[u64]| {
        std::fs::write(folder.path().join("crl.pem"), root.revoke(serials)).unwrap();
        store.reload().unwrap();
        (store.dropped_revocations().len(), store.credentials().unlisted)
    };
    assert_eq!(verify(&store, &[&stolen]), Ok(()));
    assert_eq!(install(&[200]), (0, 0));
    for _ in 0..2 {
        assert_eq!(install(&[]), (1, 1));
        assert_eq!(verify(&store, &[&stolen]), Err(Reason::Revoked));
    }
    assert_eq!(verify(&store, &[&root.sign(&key, |_| {})]), Ok(()));
    assert_eq!(store.credentials().revoked, [entry(&root, 200)].into());
    assert_eq!(install(&[200]), (0, 0));
}

#[test]
fn ca_with_the_same_name_revokes_nothing() {
    let (root, namesake) = (authority("root", None, 1), authority("root", None, 1));
    let cert = root.sign(&KeyPair::generate().unwrap(), |_| {});
    let (_folder, store) = store(&root, &root.pem, &authority("other", None, 1).revoke(&[77]));
    assert!(store.revoked().is_empty(), "no trusted CA has signed the list");
    store.revoke([entry(&namesake, 77)]);
    assert_eq!(verify(&store, &[&cert]), Ok(()));
    store.revoke([entry(&root, 77)]);
    assert_eq!(verify(&store, &[&cert]), Err(Reason::Revoked));
    assert_eq!(store.credentials().unlisted, 1);
    assert!(store.dropped_revocations().is_empty(), "no list here has named it");
}

#[test]
fn replicated_revocation_applies_to_an_intermediate_and_below_it() {
    let root = authority("root", None, 1);
    let issuing = authority("issuing", Some(&root), 2);
    let cert = issuing.sign(&KeyPair::generate().unwrap(), |_| {});
    let both = format!("{}{}", issuing.pem, root.pem);
    for (trusted, chain) in [(&root.pem, &[&*cert, &issuing.pem][..]), (&both, &[&*cert])] {
        for revoked in [entry(&root, 2), entry(&issuing, 77)] {
            let (_folder, store) = store(&root, trusted, &root.revoke(&[]));
            store.revoke([entry(&root, 77), entry(&issuing, 2)]);
            assert_eq!(verify(&store, chain), Ok(()));
            store.revoke([revoked]);
            assert_eq!(verify(&store, chain), Err(Reason::Revoked));
        }
    }
}

#[test]
fn reload_does_not_take_a_revoked_certificate_as_its_own() {
    let (root, key) = (authority("root", None, 1), KeyPair::generate().unwrap());
    let (folder, store) = store(&root, &root.pem, &root.revoke(&[77]));
    let (cert, key, crl) = (root.sign(&key, |_| {}), key.serialize_pem(), root.revoke(&[]));
    for (name, text) in [("cert.pem", cert), ("key.pem", key), ("crl.pem", crl)] {
        std::fs::write(folder.path().join(name), text).unwrap();
    }
    assert!(store.reload().unwrap_err().to_string().contains("is revoked"));
}

#[tokio::test]
async fn replicated_revocation_closes_connections_and_applies_to_servers() {
    let pki = TestPki::new();
    let leaves = ["n1", "n2"].map(|name| pki.leaf(&id(IdentityClass::Node, name)));
    let (server, client) =
        (pki.store_with_leaf("n1", &leaves[0]), pki.store_with_leaf("n2", &leaves[1]));
    let revoked = |leaf| load_store(&pki.write_node("n3", &[leaf])).revoked();
    let listener = listen_for_nodes(&server, Default::default()).await;
    let (address, tls) =
        (listener.addr().to_string(), client.client(Expect::nodes(CLUSTER), Protocol::Framed));
    let _open = tls.dial(&address, HANG_TIMEOUT).await.unwrap();
    wait_until("the server has accepted", || !server.credentials().peers.is_empty()).await;

    let mut logins = server.refusals().logins();
    server.revoke(revoked(&leaves[1]));
    let denied = tokio::time::timeout(HANG_TIMEOUT, logins.recv()).await.unwrap().unwrap();
    assert_eq!(denied.reason, Reason::Revoked);

    client.revoke(revoked(&leaves[0]));
    let dialed = tls.dial(&address, HANG_TIMEOUT).await;
    assert!(
        matches!(dialed, Err(DialError::Untrusted { reason: Reason::Revoked, .. })),
        "{dialed:?}"
    );
}

#[test]
fn list_of_workers_refuses_another_key_in_a_listed_name_and_survives_a_reload() {
    let pki = TestPki::new();
    let name = id(IdentityClass::Worker, "w2");
    let [listed, forged] = [(); 2].map(|()| der(&pki.leaf(&name).cert_pem));
    let store = pki.store(IdentityClass::Worker, "w1");
    let accepted = || {
        let (material, expect) = (store.current.load(), Expect::workers(CLUSTER));
        [&listed, &forged].map(|it| {
            material
                .verify_connected_client(std::slice::from_ref(it), &expect, &store.refusals)
                .is_ok()
        })
    };
    assert_eq!(accepted(), [true, true]);
    let worker = format!("{}/{}", name.region, name.id);
    store.admit_workers(Some([(worker, crate::tls::verify::key_hash(&listed))].into()));
    assert_eq!(accepted(), [true, false]);
    pki.write("w1", &pki.leaf(&id(IdentityClass::Worker, "w1")));
    store.reload().unwrap();
    assert_eq!(accepted(), [true, false]);
}
