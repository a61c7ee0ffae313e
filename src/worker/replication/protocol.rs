//! What sinks of one scope say to each other over the data port.
//!
//! The calls about a chain are *ping* (is the data path open), *position* (where do you stand), *fetch* (what
//! follows this position; waits a while for it), *tail* (the same from a sink that is sealed), *forks*
//! (what was cut off there), *rows* (all rows as they stand there, page by page: for a sink that lacks
//! records which are gone everywhere). Files that records name come in streams (`cold/transfer.rs`).
//! Questions and the heads of answers are JSON, records follow as they are hashed.

use crate::storage::fenced_log::record::{Header, Record, decode_header};
use bytes::Bytes;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_core::types::position::Position;
use cryptorun_core::types::region::RegionName;
use cryptorun_core::types::time::WallTime;
use cryptorun_core::types::token::Token;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub const PING: u8 = 1;
pub const POSITION: u8 = 2;
pub const FETCH: u8 = 3;
pub const TAIL: u8 = 4;
pub const FORKS: u8 = 5;
pub const ROWS: u8 = 6;
/// Exchanges coverage summaries (`coverage/exchange.rs`).
pub const COVERAGE: u8 = 9;
/// Searches the event log for trades by id.
pub const TRADES: u8 = 10;
/// Compares a part of a scope's rows (`validation.rs`).
pub const COMPARE_ROWS: u8 = 11;
/// Returns the venues' answers to another region (`coverage/facts.rs`).
pub const FACTS: u8 = 12;

/// Records in one answer; the frame is 16 MiB.
pub const ANSWER_BYTES_MAX: usize = 4 << 20;
/// The longest a fetch waits for something new.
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
    /// Where the asker's chain ends.
    pub after: Position,
    /// Answer empty after this long.
    pub wait_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TailRequest {
    pub scope: ScopeId,
    /// The sink must be sealed under it: only then is a tail final.
    pub token: Token,
    pub after: Position,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ForksRequest {
    pub scope: ScopeId,
    /// Records that earlier answers brought.
    pub skip: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RowsRequest {
    pub scope: ScopeId,
    /// Goes on with a copy, behind a cursor; none begins one.
    pub copy: Option<(u64, String)>,
}

/// What comes before the rows of a page: this, then the header of the record that they stand at.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowsHead {
    pub copy: u64,
    pub at: Position,
    /// In the chain up to there.
    pub count: u64,
    /// The cursor to go on with; none after the last page.
    pub next: Option<String>,
}

/// The head of every answer about a scope: where the answering sink stands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SinkHead {
    pub region: RegionName,
    pub end: Position,
    pub rows: u64,
    /// Seal time of its last record.
    pub sealed_at: WallTime,
    pub highest: Token,
    /// Its wall clock.
    pub wall: WallTime,
    /// The oldest record it has, where the asker lacks older ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest: Option<u64>,
}

pub fn ask(request: &impl Serialize) -> Bytes {
    serde_json::to_vec(request).map(Bytes::from).unwrap_or_default()
}

pub fn asked<T: DeserializeOwned>(body: &Bytes) -> Result<T, String> {
    serde_json::from_slice(body).map_err(|error| format!("cannot decode the request: {error}"))
}

pub fn answer(head: &SinkHead, records: &[Bytes]) -> Bytes {
    let head = serde_json::to_vec(head).unwrap_or_default();
    let size = 4 + head.len() + records.iter().map(|r| 4 + r.len()).sum::<usize>();
    let mut out = Vec::with_capacity(size);
    for part in std::iter::once(head.as_slice()).chain(records.iter().map(|r| r.as_ref())) {
        out.extend(u32::try_from(part.len()).unwrap_or(u32::MAX).to_le_bytes());
        out.extend_from_slice(part);
    }
    out.into()
}

pub fn answered(body: &Bytes) -> Result<(SinkHead, Vec<Bytes>), String> {
    let mut parts = Vec::new();
    let mut at = 0;
    while at < body.len() {
        let broken = || format!("a response of {} bytes is truncated at {at}", body.len());
        let len = body.get(at..at + 4).and_then(|b| b.try_into().ok()).map(u32::from_le_bytes);
        let len = len.ok_or_else(broken)? as usize;
        let end = at.checked_add(4 + len).filter(|end| *end <= body.len()).ok_or_else(broken)?;
        parts.push(body.slice(at + 4..end));
        at = end;
    }
    let (head, records) = parts.split_first().ok_or("a response without a header")?;
    let head = serde_json::from_slice(head)
        .map_err(|error| format!("invalid response header: {error}"))?;
    Ok((head, records.to_vec()))
}

pub fn page(head: &SinkHead, rows: &RowsHead, last: &Header, page: Vec<Vec<u8>>) -> Bytes {
    let last = Record { header: *last, proofs: Vec::new(), rows: Vec::new() }.encode();
    let rows = serde_json::to_vec(rows).unwrap_or_default();
    let blocks: Vec<Bytes> = [rows, last].into_iter().chain(page).map(Bytes::from).collect();
    answer(head, &blocks)
}

/// What an answer's blocks say, if they are a page.
pub fn paged(blocks: Vec<Bytes>) -> Result<(RowsHead, Header, Vec<Bytes>), String> {
    let mut blocks = blocks.into_iter();
    let (Some(head), Some(last)) = (blocks.next(), blocks.next()) else {
        return Err("a page of rows without a header".to_owned());
    };
    let head = serde_json::from_slice(&head).map_err(|error| format!("a page's head: {error}"))?;
    Ok((head, decode_header(&last).map_err(|error| error.to_string())?, blocks.collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_reads_back_and_a_broken_one_is_refused() {
        let head = SinkHead {
            region: RegionName::from("us-east-1"),
            end: Position::START,
            rows: 3,
            sealed_at: WallTime(5),
            highest: Token::NONE,
            wall: WallTime(6),
            oldest: None,
        };
        let records = vec![Bytes::from_static(b"one"), Bytes::new(), Bytes::from_static(b"three")];
        let body = answer(&head, &records);
        assert_eq!(answered(&body), Ok((head, records)));
        assert!(answered(&body.slice(..body.len() - 1)).is_err());
        assert!(answered(&Bytes::new()).is_err());
    }
}
