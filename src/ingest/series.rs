//! Id series, which keep stored trade ids increasing when a venue restarts its numbering.
//!
//! A venue numbers a pair's trades upwards, but may skip ids, and may start again from a low id. Each restart begins a
//! new series. A stored id is `series * SERIES_SPAN + venue id`, so stored ids always grow with time, and the jump
//! between two series is a range of ids that were not issued.

use crate::model::Trade;
use crate::sequence::TradeIdAndTime;
use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;

/// The number of stored ids reserved for each series, that is, for each restart of a venue's trade numbering. It
/// exceeds any venue's ids. Nine series stay below 2^53, above which most JSON readers lose digits.
pub const SERIES_SPAN: u64 = 1_000_000_000_000_000;

/// Times of neighbouring ids may step back by this much, because venues stamp trades on several machines.
const TIME_JITTER_US: Micros = Micros::SECOND;
/// The maximum distance between ids for which [`TIME_JITTER_US`] is tolerated.
const NEIGHBOUR_IDS: u64 = 100_000;

/// Returns the amount that was added to the venue's trade id to form the stored id `id`.
pub fn offset(id: TradeId) -> u64 {
    id - venue_id(id)
}

/// Converts a stored id to the venue's id.
pub fn venue_id(id: TradeId) -> TradeId {
    TradeId(id.0 % SERIES_SPAN)
}

/// Returns whether the trade with the lower id is so much later than the other trade that the venue must have restarted
/// its numbering between them.
pub fn is_out_of_order(a: TradeIdAndTime, b: TradeIdAndTime) -> bool {
    let (lower, higher) = if a.id <= b.id { (a, b) } else { (b, a) };
    let jitter_us =
        if higher.id - lower.id <= NEIGHBOUR_IDS { TIME_JITTER_US } else { Micros::ZERO };
    lower.at_us > higher.at_us.saturating_add(jitter_us)
}

/// Converts a trade's id from the venue's id to a stored id, by adding the same offset that the stored id `known` has.
pub fn in_series_of(known: TradeId, trade: Trade) -> Trade {
    match offset(trade.id) {
        0 => Trade { id: trade.id.saturating_add(offset(known)), ..trade },
        _ => trade,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_neighbouring_ids_may_step_back_in_time() {
        let mark = |id, at_ms: u64| TradeIdAndTime { id, at_us: Micros(at_ms * 1000) };
        assert!(!is_out_of_order(mark(TradeId(7), 5_000), mark(TradeId(8), 9_000)));
        assert!(!is_out_of_order(mark(TradeId(7), 5_900), mark(TradeId(8), 5_000)));
        assert!(is_out_of_order(mark(TradeId(8), 5_000), mark(TradeId(7), 6_001)));
        assert!(is_out_of_order(mark(TradeId(1), 5_001), mark(TradeId(9_000_000), 5_000)));
    }
}
