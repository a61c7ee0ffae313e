//! The replication protocol between the sinks of one scope, on the data port.
//!
//! - `PING` checks that the data path is open.
//! - `POSITION` returns the end of a sink's chain.
//! - `FETCH` long-polls for the records after a position; `TAIL` reads them from a sealed sink.
//! - `FORKS` returns a sink's fork records.
//! - `ROWS` pages through a snapshot of all rows, for a sink that needs records which were deleted.
//!
//! Requests and response headers are JSON. Records follow in one zstd frame, as the exact bytes that are hashed.
//! Files that records refer to are sent in streams (`cold/transfer.rs`).

use crate::storage::fenced_log::record::{BatchHeader, RecordError, decode_header};
use bytes::Bytes;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::token::Token;
use cryptorun_platform::net::ServiceError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::Read;

pub const PING: u8 = 1;
pub const POSITION: u8 = 2;
pub const FETCH: u8 = 3;
pub const TAIL: u8 = 4;
pub const FORKS: u8 = 5;
pub const ROWS: u8 = 6;
/// The request kind for exchanging summaries of which trade ids each region has (`coverage/exchange.rs`).
pub const COVERAGE: u8 = 9;
/// The request kind for fetching trades by id from another region's event log.
pub const TRADES: u8 = 10;
/// The request kind for comparing a part of a scope's rows with another region's copy (`scope/validation.rs`).
pub const COMPARE_ROWS: u8 = 11;
/// The request kind for fetching what the venues have told another region about each source, such as its latest trade
/// and skipped ids (`coverage/facts.rs`).
pub const VENUE_FACTS: u8 = 12;

/// Size limit for the records in one response. The frame limit is 16 MiB.
pub const RESPONSE_BYTES_MAX: usize = 4 << 20;
/// The most bytes that a response may decompress to.
const RECORDS_BYTES_MAX: u64 = 32 << 20;
/// Candles shrink to a third at this level, and higher ones would delay them.
const ZSTD_LEVEL: i32 = 1;
/// The longest time that a fetch waits for new records.
pub const WAIT_MS_MAX: u64 = 5_000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PositionRequest {
    pub scope: ScopeId,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FetchRequest {
    pub scope: ScopeId,
    /// The end of the requester's chain.
    pub after: Position,
    /// How long to wait for new records before responding with none.
    pub wait_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TailRequest {
    pub scope: ScopeId,
    /// The responding sink must be sealed under this fencing token, because only then can it gain no further records.
    pub token: Token,
    pub after: Position,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ForksRequest {
    pub scope: ScopeId,
    /// The number of records received in earlier responses.
    pub skip: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RowsRequest {
    pub scope: ScopeId,
    /// The snapshot id and cursor to continue from; `None` starts a new snapshot.
    pub copy: Option<(u64, String)>,
}

/// The header of one page of a row snapshot. In the response it is followed by the header of the record at position
/// `at`, and then by the rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowsHead {
    pub copy: u64,
    pub at: Position,
    /// The total number of rows in the chain up to `at`.
    pub count: u64,
    /// The cursor of the next page; `None` on the last page.
    pub next: Option<String>,
}

/// The state of the responding sink, sent at the start of every response about a scope.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SinkHead {
    pub region: RegionName,
    pub end: Position,
    pub rows: u64,
    /// When the writer closed the batch that is the sink's last record.
    pub sealed_at: WallTime,
    pub highest: Token,
    /// The responder's wall clock.
    pub wall: WallTime,
    /// The sequence number of the oldest record that the sink still has. Set only if the requester needs older records.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest: Option<u64>,
    /// Whether the sink has another record at the requester's position.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub differs: bool,
}

/// A request or response that cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// A JSON part is invalid; `context` says which.
    #[error("{context}: {cause}")]
    Json { context: &'static str, cause: String },
    #[error("a response of {len} bytes is truncated at {at}")]
    Truncated { len: usize, at: usize },
    #[error("cannot decompress the records: {0}")]
    Compression(String),
    #[error("{0} without a header")]
    NoHeader(&'static str),
    #[error(transparent)]
    Record(#[from] RecordError),
}

impl From<ProtocolError> for ServiceError {
    fn from(error: ProtocolError) -> Self {
        Self(error.to_string())
    }
}

fn decode_json<T: DeserializeOwned>(
    json: &[u8],
    context: &'static str,
) -> Result<T, ProtocolError> {
    serde_json::from_slice(json)
        .map_err(|it| ProtocolError::Json { context, cause: it.to_string() })
}

pub fn encode_request(request: &impl Serialize) -> Bytes {
    serde_json::to_vec(request).map(Bytes::from).unwrap_or_default()
}

pub fn decode_request<T: DeserializeOwned>(body: &Bytes) -> Result<T, ProtocolError> {
    decode_json(body, "cannot decode the request")
}

pub fn encode_response(head: &SinkHead, records: &[Bytes]) -> Bytes {
    let head = Bytes::from(serde_json::to_vec(head).unwrap_or_default());
    let compress = || zstd::bulk::compress(&join(records), ZSTD_LEVEL).unwrap_or_default().into();
    join(&Vec::from_iter([head].into_iter().chain((!records.is_empty()).then(compress))))
}

pub fn decode_response(body: &Bytes) -> Result<(SinkHead, Vec<Bytes>), ProtocolError> {
    let mut parts = split(body)?.into_iter();
    let head = parts.next().ok_or(ProtocolError::NoHeader("a response"))?;
    let mut records = Vec::new();
    if let Some(frame) = parts.next() {
        zstd::Decoder::with_buffer(&*frame)
            .and_then(|it| it.take(RECORDS_BYTES_MAX).read_to_end(&mut records))
            .map_err(|error| ProtocolError::Compression(error.to_string()))?;
    }
    Ok((decode_json(&head, "invalid response header")?, split(&records.into())?))
}

/// Puts each part after its length.
fn join(parts: &[Bytes]) -> Bytes {
    let mut out = Vec::with_capacity(parts.iter().map(|it| 4 + it.len()).sum());
    for part in parts {
        out.extend(u32::try_from(part.len()).unwrap_or(u32::MAX).to_le_bytes());
        out.extend_from_slice(part);
    }
    out.into()
}

fn split(body: &Bytes) -> Result<Vec<Bytes>, ProtocolError> {
    let (mut parts, mut at) = (Vec::new(), 0);
    while at < body.len() {
        let broken = || ProtocolError::Truncated { len: body.len(), at };
        let len = body.get(at..at + 4).and_then(|b| b.try_into().ok()).map(u32::from_le_bytes);
        let len = len.ok_or_else(broken)? as usize;
        let end = at.checked_add(4 + len).filter(|end| *end <= body.len()).ok_or_else(broken)?;
        parts.push(body.slice(at + 4..end));
        at = end;
    }
    Ok(parts)
}

pub fn encode_page(
    head: &SinkHead,
    rows: &RowsHead,
    last: &BatchHeader,
    page: Vec<Vec<u8>>,
) -> Bytes {
    let last = last.encode();
    let rows = serde_json::to_vec(rows).unwrap_or_default();
    let blocks: Vec<Bytes> = [rows, last].into_iter().chain(page).map(Bytes::from).collect();
    encode_response(head, &blocks)
}

/// Decodes a response's blocks as a page of rows.
pub fn decode_page(
    blocks: Vec<Bytes>,
) -> Result<(RowsHead, BatchHeader, Vec<Bytes>), ProtocolError> {
    let mut blocks = blocks.into_iter();
    let (Some(head), Some(last)) = (blocks.next(), blocks.next()) else {
        return Err(ProtocolError::NoHeader("a page of rows"));
    };
    Ok((decode_json(&head, "a page's head")?, decode_header(&last)?, blocks.collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_round_trips_and_truncated_response_is_rejected() {
        let head = SinkHead {
            region: RegionName::from("us-east-1"),
            end: Position::START,
            rows: 3,
            sealed_at: WallTime(5),
            highest: Token::NONE,
            wall: WallTime(6),
            oldest: None,
            differs: false,
        };
        let records = vec![Bytes::from_static(b"one"), Bytes::new(), Bytes::from_static(b"three")];
        let body = encode_response(&head, &records);
        assert_eq!(decode_response(&body), Ok((head, records)));
        assert!(decode_response(&body.slice(..body.len() - 1)).is_err());
        assert!(decode_response(&Bytes::new()).is_err());
    }
}
