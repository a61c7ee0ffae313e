//! What two regions say to each other about trades, one message at a time. Variants are only ever added at
//! the end: their numbers are sent.

use super::gained_ids::IdDeltas;
use crate::ingest::model::{IdRange, Quote, Source, Trade, VenueId};
use serde::{Deserialize, Serialize};

/// Of the kinds of streams, beside the calls of `replication/protocol.rs`, the one in which event logs are compared.
pub const COMPARE: u8 = 14;
/// The one before the first venue's.
const STREAMS: u8 = 15;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// Everything before it is forgotten.
    State(State),
    /// Ids gained since the last state.
    Have(IdDeltas),
    /// Trades that the other should have announced by now.
    Trades(Vec<Trade>),
    /// Of a source everything at or below that time has been sent.
    Complete { source: Source, at_us: u64 },
    /// Best bids and asks, for who hears no venue.
    Quotes(Vec<(Source, Quote)>),
}

/// What a region has and wants.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// What it has not announced so long after the other had it, it lacks.
    pub after_ms: u32,
    /// Whether it counts on this region before any other: what is at hand no longer comes from there alone.
    pub first: bool,
    pub sources: Vec<SourceState>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceState {
    pub source: Source,
    /// None where it has never had any: it wants what comes from now on.
    pub ids: Vec<IdRange>,
}

/// Each venue is spoken about in a stream of its own: a region may hear one and not the other.
pub fn stream_about(venue: VenueId) -> u8 {
    STREAMS + venue.code()
}

/// The venue that such a stream is about.
pub fn venue_of(stream: u8) -> Option<VenueId> {
    stream.checked_sub(STREAMS).and_then(VenueId::from_code)
}
