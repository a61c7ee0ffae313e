//! Encoding of state machine records: ordered keys, and values with stable tags.

use super::frame::{self, FieldReader, FrameKind, RaftCodecError};
use super::{get, put};
use cryptorun_core::model::record::{Record, RecordKey, RecordRef};

const VERSION: u16 = 1;

macro_rules! tags {
    ($($tag:literal $name:ident),* $(,)?) => {
        fn tag(record: RecordRef<'_>) -> u8 {
            match record { $(RecordRef::$name(_) => $tag,)* }
        }

        fn put_body(out: &mut Vec<u8>, record: RecordRef<'_>) -> Result<(), RaftCodecError> {
            match record { $(RecordRef::$name(body) => put(out, &body),)* }
        }

        fn get_body(tag: u8, bytes: &[u8]) -> Result<Record, RaftCodecError> {
            match tag {
                $($tag => Ok(Record::$name(get(bytes)?)),)*
                tag => Err(RaftCodecError::Newer { what: "record", tag: tag.into() }),
            }
        }

        /// Every tag with its record's name, for the golden test.
        pub const TAGS: &[(u8, &str)] = &[$(($tag, stringify!($name)),)*];
    };
}

tags! {
    1 Clock, 2 Cluster, 3 Region, 4 Session, 5 Scope, 6 Promotion, 7 Request, 8 Review,
    9 AuditHead, 10 Audit, 11 Rule, 12 Restored, 13 Preference, 14 Receipt, 15 Drain,
    16 Glass, 17 Scheduled, 18 Reconciliation, 19 AuditMarks, 20 Retired, 21 Incident,
    22 Roster, 23 Statement, 24 Proof, 25 Enrollment, 26 Revocations, 27 Universe, 28 Job,
    29 Drill, 30 WorkerKeys, 31 LostSignatures, 32 UserCertificates,
}

pub fn encode<'a>(record: impl Into<RecordRef<'a>>) -> Result<Vec<u8>, RaftCodecError> {
    let mut out = Vec::with_capacity(256); // The capacity is enough for a session record, so encoding one needs no reallocation.
    put_record(&mut out, record.into())?;
    Ok(out)
}

/// Appends the result of [`encode`] to `out`.
pub fn put_record(out: &mut Vec<u8>, record: RecordRef<'_>) -> Result<(), RaftCodecError> {
    frame::put_frame(out, FrameKind::Record, VERSION, |out| {
        out.push(tag(record));
        put_body(out, record)
    })
}

/// # Errors
/// The bytes are not a record that this version can decode.
pub fn decode(bytes: &[u8]) -> Result<Record, RaftCodecError> {
    let mut fields = FieldReader(frame::open(bytes, FrameKind::Record, VERSION)?);
    let tag = fields.u8()?;
    get_body(tag, fields.rest())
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
