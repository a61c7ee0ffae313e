//! Files of tables on their way between regions: one stream for as many as are missing.
//!
//! The asker names files, and from which byte on it lacks each. The other side sends them in that order, one
//! behind the other: a small one costs no round trip of its own, and a large one goes on where it stopped.

use super::copier::Copier;
use crate::replication::protocol;
use crate::replication::server::{DataService, StreamHandler};
use async_trait::async_trait;
use bytes::Bytes;
use cryptorun_core::model::scope::ScopeId;
use cryptorun_platform::net::{Duplex, Peer};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Of the kinds of streams, beside those of `hot/message.rs`.
pub const FILES: u8 = 13;
/// Files that one question names.
pub const ASKED_TOGETHER: usize = 256;
/// Of a file at once, on its way out.
pub const READ_BYTES: usize = 4 << 20;
/// A reader that is slower than the network has some dozens of these in memory.
pub const PART_BYTES: usize = 256 << 10;

/// Some of the files that are asked for; more questions may follow on the same stream.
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
    /// In the table's folder.
    pub file: String,
    /// The bytes before are there.
    pub from: u64,
}

/// What comes next of the file whose turn it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    /// Bytes; more of it follow.
    More(Bytes),
    /// Its last bytes.
    Last(Bytes),
    /// It was cleaned up: nobody needs it any more.
    Cleaned,
    /// It is not there, and should be.
    Lacking,
    /// It is not given, and that is why.
    Refused(String),
}

impl Part {
    pub fn encode(&self) -> Bytes {
        let (tag, body): (u8, &[u8]) = match self {
            Self::More(bytes) => (0, bytes),
            Self::Last(bytes) => (1, bytes),
            Self::Cleaned => (2, b""),
            Self::Lacking => (3, b""),
            Self::Refused(why) => (4, why.as_bytes()),
        };
        let mut out = Vec::with_capacity(1 + body.len());
        out.push(tag);
        out.extend_from_slice(body);
        out.into()
    }

    /// None where it is none.
    pub fn decode(part: &Bytes) -> Option<Self> {
        let (tag, body) = (*part.first()?, part.slice(1..));
        Some(match tag {
            0 => Self::More(body),
            1 => Self::Last(body),
            2 => Self::Cleaned,
            3 => Self::Lacking,
            4 => Self::Refused(String::from_utf8_lossy(&body).into_owned()),
            _ => return None,
        })
    }
}

/// Serves the [`FILES`] stream from each scope's tables.
pub struct FileServer(pub BTreeMap<ScopeId, Arc<Copier>>);

#[async_trait]
impl StreamHandler for FileServer {
    async fn handle_stream(&self, port: &DataService, from: &Peer, _: u8, duplex: Duplex) {
        let Duplex { tx, mut rx } = duplex;
        while let Some(request) = rx.recv().await {
            let Ok(FilesRequest { scope, files }) = protocol::asked(&request) else { return };
            let copier = port.authorize(from, &scope).and_then(|()| {
                self.0.get(&scope).ok_or_else(|| format!("{scope} has no files").into())
            });
            for wanted in files {
                let is_sent = match &copier {
                    Ok(copier) => copier.send(wanted, &tx).await,
                    Err(error) => tx.send(Part::Refused(error.0.clone()).encode()).await.is_ok(),
                };
                if !is_sent {
                    return;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_reads_back_and_nothing_else_does() {
        let bytes = Bytes::from_static(b"some");
        let parts = [
            Part::More(bytes.clone()),
            Part::Last(bytes),
            Part::Last(Bytes::new()),
            Part::Cleaned,
            Part::Lacking,
            Part::Refused("no".to_owned()),
        ];
        for part in parts {
            assert_eq!(Part::decode(&part.encode()), Some(part));
        }
        assert_eq!(Part::decode(&Bytes::new()), None);
        assert_eq!(Part::decode(&Bytes::from_static(b"\x05x")), None);
    }
}
