//! `audit prove`: that an entry is in the audit, for whoever has neither the audit nor the cluster.
//!
//! A node makes a short proof: the entry, some twenty hashes, and a checkpoint with its signature. To check it
//! takes the authority's certificate. Without a signature an export does: the entry with every one that
//! follows it, up to a head that somebody trusts.

use super::file::{Damage, ReadError, open};
use crate::Ended;
use crate::invocation::{Context, show};
use crate::output::audit as render;
use crate::output::screen::Screen;
use clap::Args;
use cryptorun_core::model::audit::{AuditEntry, Proof as ShortProof, Signed};
use cryptorun_core::types::position::{Hash, Position};
use cryptorun_platform::disk::private;
use cryptorun_platform::identity::SpiffeId;
use cryptorun_platform::tls::{self, SignatureError};
use cryptorun_view::args::{ClientArgs, Format};
use cryptorun_view::exit::Exit;
use cryptorun_view::failure::Failure;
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
    /// Whether it speaks to no cluster.
    pub fn is_offline(&self) -> bool {
        self.proof.is_some() || self.file.is_some()
    }
}

/// Whether an export proves it. Plain data.
#[derive(Clone, Debug, Serialize)]
pub struct Proof {
    pub file: PathBuf,
    pub seq: u64,
    pub head: Hash,
    /// The entry, where the file holds it.
    pub entry: Option<AuditEntry>,
    /// Where the head stands in the file, where it does.
    pub head_at: Option<Position>,
    /// The entry is there, and the chain leads from it to the head.
    pub proven: bool,
    /// What does not hold on the way.
    pub damage: Option<Box<Damage>>,
}

/// By a node, and checked here.
pub async fn run(args: Prove, context: &mut Context) -> Ended {
    let seq = args.seq;
    let proof: ShortProof = context.client.get(&format!("/v1/audit/{seq}/proof")).await?;
    if let Some(out) = &args.out {
        let text = serde_json::to_string_pretty(&proof).map_err(Failure::usage)? + "\n";
        private::write(out, text.as_bytes())
            .map_err(|error| Failure::usage(format!("cannot write {}: {error}", out.display())))?;
    }
    let ca = context.ca.clone();
    judge(seq, &proof, ca.as_deref(), context.format, &mut context.screen)
}

/// Verbs that read a file.
pub fn offline(args: Prove, client: &ClientArgs, screen: &mut Screen) -> Ended {
    let Prove { seq, file, head, proof, .. } = args;
    if let Some(path) = proof {
        let proof = read(&path)?;
        return judge(seq, &proof, client.ca.as_deref(), client.output, screen);
    }
    by_export(seq, file.unwrap_or_default(), head.unwrap_or_default(), client.output, screen)
}

/// A file of JSON that another command of ours wrote.
pub(super) fn read<T: DeserializeOwned>(path: &Path) -> Result<T, Failure> {
    let failed = |why: String| Failure::usage(format!("cannot read {}: {why}", path.display()));
    let text = std::fs::read_to_string(path).map_err(|error| failed(error.to_string()))?;
    serde_json::from_str(&text).map_err(|error| failed(error.to_string()))
}

fn judge(
    seq: u64,
    proof: &ShortProof,
    ca: Option<&Path>,
    format: Format,
    screen: &mut Screen,
) -> Ended {
    let wrong = match proof.leads_to_root() {
        _ if proof.entry.seq != seq => Some(format!("it is of entry {}", proof.entry.seq)),
        Err(why) => Some(why.to_owned()),
        Ok(()) => None,
    };
    let signer = signer(&proof.under, ca)?;
    let wrong = wrong.or_else(|| signer.as_ref().err().map(ToString::to_string));
    show(format, screen, proof, |proof, screen| {
        render::short_proof(proof, signer.ok().as_ref(), wrong.as_deref(), &screen.facts)
    })?;
    Ok(if wrong.is_none() { Exit::Done } else { Exit::CheckFailed })
}

/// Which node signed, by the authorities that the caller trusts.
pub(super) fn signer(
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

fn by_export(seq: u64, file: PathBuf, head: Hash, format: Format, screen: &mut Screen) -> Ended {
    let mut proof =
        Proof { file, seq, head, entry: None, head_at: None, proven: false, damage: None };
    match follow(&mut proof) {
        Ok(()) => {}
        Err(ReadError::Damaged(damage)) => proof.damage = Some(damage),
        Err(ReadError::Unread(failure)) => return Err(failure),
    }
    show(format, screen, &proof, |proof, screen| render::proof(proof, &screen.facts))?;
    Ok(if proof.proven { Exit::Done } else { Exit::CheckFailed })
}

/// Up to the head; what follows it in the file proves nothing and is not read.
fn follow(proof: &mut Proof) -> Result<(), ReadError> {
    let mut reader = open(&proof.file)?;
    while let Some(entry) = reader.entry()? {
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
