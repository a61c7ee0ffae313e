//! `audit prove`: proves that an entry is in the audit log, to a verifier without access to the log or the cluster.
//!
//! A node produces a short proof: the entry, about twenty hashes and a signed checkpoint. Verifying it requires the CA
//! certificate. An export also serves as an unsigned proof, if it has the entry and all later ones up to a trusted head
//! hash.

use super::file::{DamagedLine, ExportReadError, open};
use crate::invocation::{Context, show};
use crate::output::audit as render;
use crate::output::screen::Screen;
use crate::{CommandResult, Exit, Failure};
use clap::Args;
use cryptorun_core::model::audit::{AuditEntry, Proof as ShortProof, Signed};
use cryptorun_core::types::position::{Hash, Position};
use cryptorun_platform::disk::private;
use cryptorun_platform::identity::SpiffeId;
use cryptorun_platform::tls::{self, SignatureError};
use cryptorun_view::args::{ClientArgs, Format};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::path::{Path, PathBuf};
use std::str::FromStr;

#[derive(Clone, Debug, Args)]
pub struct Prove {
    /// Number of the entry
    #[arg(value_name = "SEQ")]
    seq: u64,
    /// Save the proof to this file
    #[arg(long, value_name = "FILE", conflicts_with_all = ["proof", "file"])]
    out: Option<PathBuf>,
    /// Verify a saved proof offline, against the CAs in --ca
    #[arg(long, value_name = "FILE", conflicts_with = "file")]
    proof: Option<PathBuf>,
    /// Prove the entry offline from an export that contains it
    #[arg(long, value_name = "FILE", requires = "head")]
    file: Option<PathBuf>,
    /// Hash of a later entry in the export, from a trusted source
    #[arg(long, value_name = "HASH", value_parser = Hash::from_str, requires = "file")]
    head: Option<Hash>,
}

impl Prove {
    /// Returns whether the command runs without contacting a cluster.
    pub fn is_offline(&self) -> bool {
        self.proof.is_some() || self.file.is_some()
    }
}

/// Result of proving an entry from an export.
#[derive(Clone, Debug, Serialize)]
pub struct ExportProof {
    pub file: PathBuf,
    pub seq: u64,
    pub head: Hash,
    /// The entry to prove, if the file contains it.
    pub entry: Option<AuditEntry>,
    /// The position of the entry whose hash was given with `--head`, if the file contains that entry.
    pub head_at: Option<Position>,
    /// Whether the file contains the entry, and the hash chain leads from that entry to the trusted `--head` hash.
    pub proven: bool,
    /// The first damaged line before the entry with the trusted `--head` hash, if any.
    pub damage: Option<Box<DamagedLine>>,
}

/// Fetches a proof from a node and verifies it locally.
pub async fn run(args: Prove, context: &mut Context) -> CommandResult {
    let seq = args.seq;
    let proof: ShortProof = context.client.get(&format!("/v1/audit/{seq}/proof")).await?;
    if let Some(out) = &args.out {
        let text = serde_json::to_string_pretty(&proof).map_err(Failure::usage)? + "\n";
        private::write(out, text.as_bytes())
            .map_err(|error| Failure::usage(format!("cannot write {}: {error}", out.display())))?;
    }
    let ca = context.ca.clone();
    verify_proof(seq, &proof, ca.as_deref(), context.format, &mut context.screen)
}

/// Verifies a saved proof, or proves the entry from an export.
pub fn run_offline(args: Prove, client: &ClientArgs, screen: &mut Screen) -> CommandResult {
    let Prove { seq, file, head, proof, .. } = args;
    if let Some(path) = proof {
        let proof = read_json_file(&path)?;
        return verify_proof(seq, &proof, client.ca.as_deref(), client.output, screen);
    }
    let (file, head) = (file.unwrap_or_default(), head.unwrap_or_default());
    prove_from_export(seq, file, head, client.output, screen)
}

/// Reads a JSON file written by another `audit` command.
pub(super) fn read_json_file<T: DeserializeOwned>(path: &Path) -> Result<T, Failure> {
    let failed = |why: String| Failure::usage(format!("cannot read {}: {why}", path.display()));
    let text = std::fs::read_to_string(path).map_err(|error| failed(error.to_string()))?;
    serde_json::from_str(&text).map_err(|error| failed(error.to_string()))
}

fn verify_proof(
    seq: u64,
    proof: &ShortProof,
    ca: Option<&Path>,
    format: Format,
    screen: &mut Screen,
) -> CommandResult {
    let problem = match proof.verify_inclusion() {
        _ if proof.entry.seq != seq => Some(format!("it is of entry {}", proof.entry.seq)),
        Err(why) => Some(why.to_owned()),
        Ok(()) => None,
    };
    let signer = verify_checkpoint_signature(&proof.under, ca)?;
    let problem = problem.or_else(|| signer.as_ref().err().map(ToString::to_string));
    show(format, screen, proof, |proof, screen| {
        render::short_proof(proof, signer.ok().as_ref(), problem.as_deref(), &screen.terminal)
    })?;
    Ok(if problem.is_none() { Exit::Done } else { Exit::CheckFailed })
}

/// Verifies a checkpoint's signature against the CAs in `ca` and returns the signing node.
pub(super) fn verify_checkpoint_signature(
    signed: &Signed,
    ca: Option<&Path>,
) -> Result<Result<SpiffeId, SignatureError>, Failure> {
    let ca = ca.ok_or_else(|| {
        Failure::usage_hint(
            "no trusted CA is given",
            "name the CA certificate with --ca FILE or CRYPTORUN_CA",
        )
    })?;
    Ok(tls::signer(signed, ca))
}

fn prove_from_export(
    seq: u64,
    file: PathBuf,
    head: Hash,
    format: Format,
    screen: &mut Screen,
) -> CommandResult {
    let mut proof =
        ExportProof { file, seq, head, entry: None, head_at: None, proven: false, damage: None };
    match read_to_head(&mut proof) {
        Ok(()) => {}
        Err(ExportReadError::Damaged(damage)) => proof.damage = Some(damage),
        Err(ExportReadError::Unreadable(failure)) => return Err(failure),
    }
    show(format, screen, &proof, |proof, screen| render::proof(proof, &screen.terminal))?;
    Ok(if proof.proven { Exit::Done } else { Exit::CheckFailed })
}

/// Reads the export up to the entry with the trusted `--head` hash. That hash does not cover later entries, so they are
/// not read.
fn read_to_head(proof: &mut ExportProof) -> Result<(), ExportReadError> {
    let mut reader = open(&proof.file)?;
    while let Some(entry) = reader.next_entry()? {
        let at = Position { seq: entry.seq, hash: entry.hash };
        if entry.seq == proof.seq {
            proof.entry = Some(entry);
        }
        if at.hash == proof.head {
            proof.head_at = Some(at);
            proof.proven = proof.entry.is_some();
            return Ok(());
        }
    }
    Ok(())
}
