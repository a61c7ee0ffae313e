//! Fetches and verifies the roster that belongs to a range of the audit log.

use crate::{Context, Failure};
use cryptorun_core::machine::AUDIT_ROSTER;
use cryptorun_core::model::audit::{AuditEntry, AuditFilter};
use cryptorun_core::model::roster::chain::{ChainError, EntryBasis, RosterChain};
use cryptorun_core::model::statement::SignedStatement;
use cryptorun_core::model::users::OperatorId;
use cryptorun_core::types::position::Hash;
use cryptorun_view::audit::find;
use cryptorun_view::render::text::list;
use serde::{Deserialize, Serialize};

/// The whole roster, which outlives the audit entries, and its place in a range of them.
#[derive(Clone, Debug)]
pub struct RosterHistory {
    pub span: RosterSpan,
    pub entries: Vec<SignedStatement>,
}

/// The roster entries that were in force during a range of the audit log. Number 0 means that there was no roster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RosterSpan {
    /// The number of all entries of the roster.
    pub entries: u64,
    /// The entry in force before the range.
    pub before: u64,
    /// The entry in force at the end of the range.
    pub last: u64,
}

/// A roster entry that a quorum did not sign.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct WeakEntry {
    pub number: u64,
    /// `suspension`, `reinstatement`, `recovery`, or `trusted` if only the hash given with `--roster` vouches for it.
    pub basis: &'static str,
    pub change: String,
    /// The users whose signatures the entry has.
    pub signed_by: Vec<OperatorId>,
}

/// Fetches the roster for the audit entries after `before` up to `last`. Returns `None` while signed approvals are off.
pub async fn fetch(
    before: u64,
    last: u64,
    context: &Context,
) -> Result<Option<RosterHistory>, Failure> {
    let entries = cryptorun_view::signing::fetch_roster(&context.client).await?.entries;
    if entries.is_empty() {
        return Ok(None);
    }
    let hashes: Vec<Hash> = entries.iter().map(|signed| signed.statement.hash()).collect();
    let filter =
        AuditFilter { search: Some(format!("{AUDIT_ROSTER} signed")), ..AuditFilter::default() };
    let found = find(&filter, 1, None, &context.client).await?.entries;
    let number_of = |entry: &AuditEntry| {
        let hash = installed_hash(entry)?;
        (1u64..)
            .zip(&hashes)
            .find(|(_, known)| **known == hash)
            .map(|(number, _)| (entry.seq, number))
    };
    let installed: Vec<(u64, u64)> = found.iter().filter_map(number_of).collect();
    let count = entries.len() as u64;
    // The audit entries of the oldest roster entries may have been pruned.
    let oldest = installed.first().map_or(count, |(_, number)| number - 1);
    let in_force =
        |seq| installed.iter().rfind(|(at, _)| *at <= seq).map_or(oldest, |(_, number)| *number);
    let span = RosterSpan { entries: count, before: in_force(before), last: in_force(last) };
    Ok(Some(RosterHistory { span, entries }))
}

/// Returns the hash of the roster entry that an audit entry puts into force.
pub fn installed_hash(entry: &AuditEntry) -> Option<Hash> {
    (entry.action == AUDIT_ROSTER).then(|| entry.detail.split_once(": ")?.0.parse().ok())?
}

/// Verifies every entry's link and signatures, and returns the chain with its entries that lack a quorum. The entry
/// with the hash `trusted` vouches for itself and for the entries before it, whatever their signatures.
pub fn verify(
    entries: &[SignedStatement],
    trusted: Option<Hash>,
) -> Result<(RosterChain, Vec<WeakEntry>), ChainError> {
    let position = |hash| {
        let found = entries.iter().position(|signed| signed.statement.hash() == hash);
        found.ok_or(ChainError::UnknownAnchor(hash))
    };
    let trusted = trusted.map(position).transpose()?;
    let (mut chain, mut weak) = (RosterChain::default(), Vec::new());
    for (at, signed) in entries.iter().enumerate() {
        let basis = match chain.push(signed.clone()) {
            Ok(EntryBasis::Quorum) => continue,
            Ok(EntryBasis::Suspension) => "suspension",
            Ok(EntryBasis::Reinstatement) => "reinstatement",
            Ok(EntryBasis::Recovery) => "recovery",
            Err(ChainError::TooFewSigners { .. }) if trusted.is_some_and(|last| at <= last) => {
                chain.push_trusted(signed.clone())?;
                "trusted"
            }
            Err(error) => return Err(error),
        };
        weak.push(WeakEntry {
            number: chain.last_number(),
            basis,
            change: list(signed.statement.all("change")),
            signed_by: signed.signatures.keys().cloned().collect(),
        });
    }
    Ok((chain, weak))
}
