//! A recorded exchange with a venue, as lines of JSON (`docs/formats.md`).
//!
//! A recording has paths, selected headers, bodies and frames. It never has a configured address's query, a cookie or a
//! proxy's credentials.

use crate::feed::UnreadableFrame;
use crate::model::{Symbol, VenueId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const FORMAT: u32 = 1;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recording<V = VenueId> {
    pub venue: V,
    pub entries: Vec<Entry>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The recording host's time in milliseconds since 1970.
    pub at_ms: u64,
    #[serde(flatten)]
    pub event: Event,
}

/// `stream` is a connection's path below the venue's WebSocket address, which is empty at most venues.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum Event {
    Response(RecordedResponse),
    /// A request got no response.
    Failed {
        purpose: Purpose,
        path: String,
        error: String,
    },
    /// The precision at which the following frames of a pair were read.
    Pair {
        symbol: Symbol,
        price_scale: u8,
        qty_scale: u8,
    },
    Connected {
        stream: String,
    },
    /// A connection could not be opened, or ended early. `status` is that of a refused handshake.
    Closed {
        stream: String,
        error: String,
        status: Option<u16>,
    },
    Sent {
        stream: String,
        text: String,
    },
    Received {
        stream: String,
        text: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedResponse {
    pub purpose: Purpose,
    pub symbol: Option<Symbol>,
    pub path: String,
    pub status: u16,
    pub headers: BTreeMap<String, String>,
    /// The size of the body before it was decompressed.
    pub sent_bytes: usize,
    pub body: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Purpose {
    Pairs,
    Tickers,
    Trades,
    Book,
    MinuteCandles,
    HourCandles,
    /// One of many requests that test the venue's rate limit.
    Pace,
    FundingRates,
    OpenInterest,
}

/// The first line.
#[derive(Serialize, Deserialize)]
struct Header<V> {
    recording: u32,
    venue: V,
}

#[derive(Debug, thiserror::Error)]
pub enum RecordingError {
    #[error("it does not begin like a recording of `cryptorun venue check --record FILE`")]
    NoHeader,
    #[error("it has format {0}, and this program reads format {FORMAT}; use a newer release")]
    NewerFormat(u32),
    #[error("line {line} is unreadable: {cause}")]
    Line { line: usize, cause: serde_json::Error },
}

impl Recording {
    /// Returns a recording of frames that a worker could not decode, oldest first.
    pub fn of_unreadable_frames<'a>(
        venue: VenueId,
        frames: impl IntoIterator<Item = &'a UnreadableFrame>,
    ) -> Self {
        let mut entries = Vec::new();
        for UnreadableFrame { at, text, instrument } in frames {
            let pair = instrument.iter().map(|it| Event::Pair {
                symbol: it.symbol.clone(),
                price_scale: it.price_scale,
                qty_scale: it.qty_scale,
            });
            let frame = Event::Received { stream: String::new(), text: text.clone() };
            entries.extend(pair.chain([frame]).map(|event| Entry { at_ms: at.0, event }));
        }
        entries.sort_by_key(|it| it.at_ms);
        Self { venue, entries }
    }
}

impl<V: Copy + Serialize + DeserializeOwned> Recording<V> {
    /// Reads a recording, also after an editor has added carriage returns or empty lines.
    pub fn parse(text: &str) -> Result<Self, RecordingError> {
        let lines = (1..).zip(text.lines());
        let mut lines = lines.filter(|(_, text)| !text.trim().is_empty());
        let header = lines.next().and_then(|(_, text)| serde_json::from_str(text).ok());
        let Header { recording, venue } = header.ok_or(RecordingError::NoHeader)?;
        if recording != FORMAT {
            return Err(RecordingError::NewerFormat(recording));
        }
        let entry = |(line, text)| {
            serde_json::from_str(text).map_err(|cause| RecordingError::Line { line, cause })
        };
        Ok(Self { venue, entries: lines.map(entry).collect::<Result<_, _>>()? })
    }

    pub fn to_text(&self) -> String {
        let header = serde_json::to_string(&Header { recording: FORMAT, venue: self.venue });
        let lines = [header].into_iter().chain(self.entries.iter().map(serde_json::to_string));
        lines.flatten().map(|line| line + "\n").collect()
    }
}
