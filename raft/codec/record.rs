//! Encoding of state machine records: ordered keys, and values with named fields.

use super::frame::{self, FrameKind, RaftCodecError};
use super::put;
use cryptorun_core::model::record::{Record, RecordKey, RecordRef};
use cryptorun_core::types::codec::{get_named, put_named};

const VERSION: u16 = 2;

pub fn encode<'a>(record: impl Into<RecordRef<'a>>) -> Result<Vec<u8>, RaftCodecError> {
    frame::frame(FrameKind::Record, VERSION, |out| Ok(put_named(out, &record.into())?))
}

/// # Errors
/// The bytes are not a record that this version can decode.
pub fn decode(bytes: &[u8]) -> Result<Record, RaftCodecError> {
    Ok(get_named(frame::open(bytes, FrameKind::Record, VERSION)?)?)
}

/// Encodes a record key. Distinct keys have distinct encodings, and numeric keys sort in numeric order.
pub fn encode_key(key: &RecordKey) -> Result<Vec<u8>, RaftCodecError> {
    let mut out = Vec::with_capacity(24);
    put_key(&mut out, key)?;
    Ok(out)
}

/// Appends the result of [`encode_key`] to `out`.
pub fn put_key(out: &mut Vec<u8>, key: &RecordKey) -> Result<(), RaftCodecError> {
    match key {
        RecordKey::Clock => out.push(1),
        RecordKey::Cluster => out.push(2),
        RecordKey::Region(name) => put_named_key(out, 3, name)?,
        RecordKey::Session(session) => put_named_key(out, 4, session)?,
        RecordKey::Scope(id) => put_named_key(out, 5, id)?,
        RecordKey::Promotion(id) => put_named_key(out, 6, id)?,
        RecordKey::Request(request) => put_named_key(out, 7, request)?,
        RecordKey::Review(id) => put_numbered_key(out, 8, *id),
        RecordKey::AuditHead => out.push(9),
        RecordKey::Audit(seq) => put_numbered_key(out, 10, *seq),
        RecordKey::Rule(id) => put_numbered_key(out, 11, id.0),
        RecordKey::Restored => out.push(12),
        RecordKey::Preference => out.push(13),
        RecordKey::Receipt(call) => put_named_key(out, 14, call)?,
        RecordKey::Drain(region) => put_named_key(out, 15, region)?,
        RecordKey::Glass(id) => put_numbered_key(out, 16, id.0),
        RecordKey::Scheduled(id) => put_named_key(out, 17, id)?,
        RecordKey::Reconciliation(id) => put_named_key(out, 18, id)?,
        RecordKey::AuditMarks => out.push(19),
        RecordKey::Retired(id) => put_named_key(out, 20, id)?,
        RecordKey::Incident(subject) => put_named_key(out, 21, subject)?,
        RecordKey::Roster(number) => put_numbered_key(out, 22, *number),
        RecordKey::Statement(id) => put_named_key(out, 23, id)?,
        RecordKey::Proof(id) => put_named_key(out, 24, id)?,
        RecordKey::Enrollment => out.push(25),
        RecordKey::Revocations => out.push(26),
        RecordKey::Universe(scope, venue) => put_named_key(out, 27, &(scope, venue))?,
        RecordKey::Job(scope) => put_named_key(out, 28, scope)?,
        RecordKey::Drill(scope) => put_named_key(out, 29, scope)?,
        RecordKey::WorkerKeys => out.push(30),
        RecordKey::LostSignatures => out.push(31),
        RecordKey::UserCertificates => out.push(32),
    }
    Ok(())
}

fn put_named_key<T: serde::Serialize>(
    out: &mut Vec<u8>,
    tag: u8,
    name: &T,
) -> Result<(), RaftCodecError> {
    out.push(tag);
    put(out, name)
}

fn put_numbered_key(out: &mut Vec<u8>, tag: u8, number: u64) {
    out.push(tag);
    out.extend_from_slice(&number.to_be_bytes());
}
