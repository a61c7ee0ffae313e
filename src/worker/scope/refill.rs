//! Trades that reach a tier's writer from a repair instead of the event log.

use crate::ingest::model::Trade;
use crate::scope::conflict::Conflict;

/// Trades for a tier's writer that do not come through the event log.
#[derive(Debug)]
pub enum Refill {
    /// Trades that the tier lacks.
    Missing(Vec<Trade>),
    /// A trade whose stored payload may be wrong, with those of [`StoredIds::needed_to_correct`].
    Corrected { conflict: Box<Conflict>, neighbours: Vec<Trade> },
}
