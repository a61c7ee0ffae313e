//! Messages of the trade replication protocol. Variants are sent by index, so add new ones only at the end.

use super::id_deltas::IdDeltas;
use crate::ingest::model::{IdRange, Quote, Source, Trade, VenueId};
use cryptorun_core::types::market_time::Micros;
use serde::{Deserialize, Serialize};

/// The stream kind for event log comparisons. It must differ from the call numbers in `replication/protocol.rs`.
pub const COMPARE_STREAM_KIND: u8 = 14;
/// A venue's stream kind is this number plus the venue's code.
const VENUE_STREAM_BASE: u8 = 15;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkMessage {
    /// The sender's full state, which replaces all earlier states and announcements.
    State(LinkState),
    /// Ids that the sender has received since its last state or announcement.
    Have(IdDeltas),
    /// Trades that the receiver seems to lack, because it has not announced their ids in time.
    Trades(Vec<Trade>),
    /// All trades of `source` up to and including `at_us` have been sent.
    Complete { source: Source, at_us: Micros },
    /// Best bids and asks, for a receiver without a working feed.
    Quotes(Vec<(Source, Quote)>),
}

/// The trade ids that a region has, and when it wants missing trades pushed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkState {
    /// How long the receiver of this message waits for the sender to announce a trade's id, before it pushes that trade
    /// to the sender.
    pub after_ms: u32,
    pub sources: Vec<SourceState>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceState {
    pub source: Source,
    /// The ids held. Empty if the sender has never had a trade of this source, and wants only future ones.
    pub ids: Vec<IdRange>,
}

/// Returns a venue's stream kind. Each venue has its own stream, because feeds fail independently.
pub fn venue_stream_kind(venue: VenueId) -> u8 {
    VENUE_STREAM_BASE + venue.code()
}

/// Returns all stream kinds that the hot tier serves.
pub fn stream_kinds() -> impl Iterator<Item = u8> {
    VenueId::ALL.map(venue_stream_kind).into_iter().chain([COMPARE_STREAM_KIND])
}

/// Returns the venue of a stream kind.
pub fn venue_of(stream: u8) -> Option<VenueId> {
    stream.checked_sub(VENUE_STREAM_BASE).and_then(VenueId::from_code)
}
