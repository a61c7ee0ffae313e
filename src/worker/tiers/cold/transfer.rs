//! The protocol for transferring table files between regions, with many files in one stream.
//!
//! The client lists files, each with a start offset. The server sends them back to back in that order, so a small file
//! needs no round trip of its own and a large file can be resumed.

use bytes::Bytes;
use cryptorun_core::model::scope::ScopeId;
use serde::{Deserialize, Serialize};

/// The stream kind for file transfers. Must differ from the kinds in `hot/message.rs`.
pub const FILES_STREAM_KIND: u8 = 13;
/// Maximum number of files in one request.
pub const FILES_PER_REQUEST: usize = 256;
/// Bytes that the sender reads from a file at once.
pub const READ_BYTES: usize = 4 << 20;
/// Maximum size of one part. A receiver that is slower than the network buffers a few dozen parts.
pub const PART_BYTES_MAX: usize = 256 << 10;

/// A request for files. More requests may follow on the same stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FilesRequest {
    pub scope: ScopeId,
    pub files: Vec<WantedFile>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WantedFile {
    pub table: String,
    /// Path relative to the table's folder.
    pub file: String,
    /// The offset at which to start. The client already has the earlier bytes.
    pub from: u64,
}

/// The next response message for the file that is being transferred.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FilePart {
    /// File data, with more to follow.
    More(Bytes),
    /// The file's final bytes.
    Last(Bytes),
    /// The sender has deleted the file in a cleanup, because the file is no longer needed.
    Cleaned,
    /// The sender should have the file, but does not.
    Missing,
    /// The sender rejected the request or could not read the file, for the given reason.
    Refused(String),
}

impl FilePart {
    pub fn encode(&self) -> Bytes {
        let (tag, body): (u8, &[u8]) = match self {
            Self::More(bytes) => (0, bytes),
            Self::Last(bytes) => (1, bytes),
            Self::Cleaned => (2, b""),
            Self::Missing => (3, b""),
            Self::Refused(reason) => (4, reason.as_bytes()),
        };
        let mut out = Vec::with_capacity(1 + body.len());
        out.push(tag);
        out.extend_from_slice(body);
        out.into()
    }

    /// Decodes a part. Returns `None` if the message is empty or has an unknown tag.
    pub fn decode(part: &Bytes) -> Option<Self> {
        let (tag, body) = (*part.first()?, part.slice(1..));
        Some(match tag {
            0 => Self::More(body),
            1 => Self::Last(body),
            2 => Self::Cleaned,
            3 => Self::Missing,
            4 => Self::Refused(String::from_utf8_lossy(&body).into_owned()),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_round_trip_and_invalid_messages_are_rejected() {
        let bytes = Bytes::from_static(b"some");
        let parts = [
            FilePart::More(bytes.clone()),
            FilePart::Last(bytes),
            FilePart::Last(Bytes::new()),
            FilePart::Cleaned,
            FilePart::Missing,
            FilePart::Refused("no".to_owned()),
        ];
        for part in parts {
            assert_eq!(FilePart::decode(&part.encode()), Some(part));
        }
        assert_eq!(FilePart::decode(&Bytes::new()), None);
        assert_eq!(FilePart::decode(&Bytes::from_static(b"\x05x")), None);
    }
}
