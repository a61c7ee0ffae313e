//! `audit checkpoint`: prints the end of the audit log, signed by a node. Stored out of reach of the cluster's
//! operators, the checkpoint later proves that no earlier entry was modified.

use super::prove;
use crate::{CommandResult, Context, Exit};
use cryptorun_core::model::audit::Signed;

pub async fn run(context: &mut Context) -> CommandResult {
    let signed: Signed = context.client.get("/v1/audit/checkpoint").await?;
    let signer = prove::verify_checkpoint_signature(&signed, context.ca.as_deref())?;
    context.show(&signed, |signed, _| {
        let end = signed.checkpoint.end;
        match &signer {
            Ok(signer) => format!(
                "entry {} with {}, signed by {}\nto save it: cryptorun audit checkpoint -o json > \
                 FILE\nto check later: cryptorun audit verify --checkpoint FILE\n",
                end.seq, end.hash, signer.id
            ),
            Err(why) => format!("entry {} with {}, NO VALID SIGNATURE: {why}\n", end.seq, end.hash),
        }
    })?;
    Ok(if signer.is_ok() { Exit::Done } else { Exit::CheckFailed })
}
