//! Ids for imported trades that have none. They are derived from the time, in a range that no venue uses.

use cryptorun_core::types::market_time::Micros;
use cryptorun_core::types::trade_id::TradeId;
/// The lowest synthetic id, which is an id derived from the time of a trade that has no venue id. All venue ids are
/// lower. Synthetic ids are negative in the table's signed column.
const SYNTHETIC_ID_MIN: u64 = TradeId::VENUE_MAX.0 + 1;

/// The number of low bits of a synthetic id that distinguish rows of the same microsecond.
pub(crate) const SEQUENCE_BITS: u32 = 11;

/// Returns the first synthetic id for rows of the given time.
pub fn synthetic_id_at(at_us: Micros) -> TradeId {
    TradeId(SYNTHETIC_ID_MIN | at_us.0 << SEQUENCE_BITS)
}

/// Returns the time that a synthetic id was derived from.
pub fn synthetic_id_time(id: TradeId) -> Micros {
    Micros((id.0 & !SYNTHETIC_ID_MIN) >> SEQUENCE_BITS)
}

/// Returns whether an id is synthetic, derived from a time instead of issued by a venue.
pub fn is_synthetic_id(id: TradeId) -> bool {
    id.0 >= SYNTHETIC_ID_MIN
}
