//! Tests of signed checkpoints and short proofs, which are verified with the CA certificate.

mod approvals;

use super::audit::entry;
use super::harness::{assert_contains, run, run_offline};
use cryptorun_core::model::audit::{
    AuditEntry, AuditHead, Checkpoint, MerkleTree, Proof, ProofBuilder, Signed,
};
use cryptorun_core::model::config::ClusterId;
use cryptorun_core::types::position::Hash;
use cryptorun_core::types::time::WallTime;
use cryptorun_platform::identity::{IdentityClass, SpiffeId};
use cryptorun_platform::pki::{Authority, Validity};
use cryptorun_platform::tls::{TlsFiles, TlsStore};
use cryptorun_view::exit::Exit;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

fn build_audit_chain(detail: &str) -> (Vec<AuditEntry>, AuditHead) {
    let mut head = AuditHead::default();
    let entries =
        (0..20).map(|n| head.append(entry(n, n, "ana", ["approve", &format!("P-{n}"), detail])));
    (entries.collect(), head)
}

/// Signs a checkpoint as a node of a new cluster, and writes its certificate and CA to `folder`.
fn sign_checkpoint(head: &AuditHead, folder: &Path) -> Signed {
    let authority = Authority::new("test.example", "demo").unwrap();
    let id = SpiffeId::new("test.example", "demo", IdentityClass::Node, "us-east-1", "n1").unwrap();
    let validity = Validity::from_now(Duration::from_secs(3600));
    authority.issue(&id, validity).unwrap().write(&authority, folder).unwrap();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let at = WallTime(u64::try_from(now.as_millis()).unwrap());
    let checkpoint =
        Checkpoint { cluster: ClusterId(7), end: head.end, root: head.tree.root(), at };
    TlsStore::load(TlsFiles::in_folder(folder)).unwrap().sign(checkpoint).unwrap()
}

fn proof(entries: &[AuditEntry], seq: u64, under: Signed) -> Proof {
    let mut builder = ProofBuilder::of(seq, 0, &MerkleTree::default());
    entries.iter().for_each(|entry| builder.push(entry.hash));
    let of = |seq: u64| entries.iter().find(|entry| entry.seq == seq).cloned();
    let before = of(seq - 1).map_or(Hash::ZERO, |entry| entry.hash);
    Proof { entry: of(seq).unwrap(), before, beside: builder.finish().unwrap(), under }
}

#[tokio::test]
async fn saved_proof_verifies_against_the_ca_certificate() {
    let folder = tempfile::tempdir().unwrap();
    let (entries, head) = build_audit_chain("seen");
    let proof = proof(&entries, 7, sign_checkpoint(&head, folder.path()));
    let file = folder.path().join("p.json").display().to_string();
    let ca = folder.path().join("ca.pem").display().to_string();
    let check = async |proof: &Proof, seq: u64, ca: &str| {
        std::fs::write(&file, serde_json::to_string(proof).unwrap()).unwrap();
        run_offline(&format!("cryptorun audit prove {seq} --proof {file} --ca {ca}")).await
    };
    let ran = check(&proof, 7, &ca).await;
    assert_eq!(ran.exit, Exit::Done, "{ran:?}");
    let expected = "proven: entry 7 is among the 20 that n1 of us-east-1 signed on ";
    assert_contains(&ran.out, expected);

    let mut edited = proof.clone();
    edited.entry.detail = "never".to_owned();
    let mut moved = proof.clone();
    moved.beside.swap(0, 1);
    let other = tempfile::tempdir().unwrap();
    let strange = Proof { under: sign_checkpoint(&head, other.path()), ..proof.clone() };
    for (proof, seq, expected) in [
        (&edited, 7, "the entry's content does not match its hash"),
        (&moved, 7, "the entry does not lead to the root that was signed"),
        (&strange, 7, "is not from a CA in"),
        (&proof, 8, "it is of entry 7"),
    ] {
        let ran = check(proof, seq, &ca).await;
        assert!(ran.exit == Exit::CheckFailed && ran.out.contains(expected), "{ran:?}");
    }
}

#[tokio::test]
async fn saved_checkpoint_detects_a_rewritten_audit_log() {
    let folder = tempfile::tempdir().unwrap();
    let (_, head) = build_audit_chain("seen");
    let kept = folder.path().join("kept.json").display().to_string();
    let signed = sign_checkpoint(&head, folder.path());
    std::fs::write(&kept, serde_json::to_string(&signed).unwrap()).unwrap();
    let line = format!(
        "cryptorun audit verify --checkpoint {kept} --ca {}",
        folder.path().join("ca.pem").display()
    );
    for (detail, exit, expected) in [
        ("seen", Exit::Done, "it extends entry 20, which n1 on "),
        // A rewritten chain is consistent in itself, but does not match the checkpoint.
        ("never", Exit::CheckFailed, "entry 20 IS NOT THE ONE that n1 on "),
    ] {
        let (entries, head) = build_audit_chain(detail);
        let ran = run(&super::files::node(entries, head), &line).await;
        assert!(ran.exit == exit && ran.err.contains(expected), "{ran:?}");
    }
}
